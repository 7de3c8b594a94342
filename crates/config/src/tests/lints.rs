//! Lints of whole files.

use super::*;

#[test]
fn a_template_that_names_a_field_without_reading_it_is_refused() {
    for (setting, corrected) in [
        ("key: aggregate_id", "${aggregate_id}"),
        ("key: customer\n      columns: {aggregate_id: customer}", "${customer}"),
    ] {
        let line = violation(&processor_with(setting));
        assert!(line.contains(&format!("write `{corrected}`")), "{line}");
    }
}

#[test]
fn a_lint_in_a_valid_template_is_one_note_with_the_corrected_text() {
    for (text, corrected) in [
        (
            processor_with("additional_headers: {h: {template: 'shop.$kind'}}"),
            "shop.${kind}",
        ),
        (sink_with("payload_template: '${jsno:a}'"), "${json:a}"),
    ] {
        let notes = notes(&text);
        assert!(
            matches!(&notes[..], [note] if note.ends_with(&format!("write `{corrected}`"))),
            "{notes:?}"
        );
    }
}

#[test]
fn a_refused_template_gets_its_corrected_text() {
    let found = violation(&with("${aggregate_type}.${event_type}", "$a.{b}"));
    assert!(found.ends_with("; write `${a}.${b}`"), "{found}");
}

#[test]
fn an_invisible_character_or_missing_quotes_are_named() {
    for (line, expected) in [
        ("\tstrict: true", "column 7 has a tab"),
        ("strict:\u{a0}true", "column 14 has a no-break space"),
        ("\u{a0}strict: true", "column 7 has a no-break space"),
        ("key: {{id}}", "write `${id}`"),
        ("key: {{a}}-{{b}}", "write `${a}-${b}`"),
        ("additional_headers: {h: {template: ${id}}}", "needs quotes"),
    ] {
        let found = violations(&processor_with(line));
        assert!(
            found
                .iter()
                .any(|text| text.starts_with("19:") && text.contains(expected)),
            "{found:?}"
        );
    }
}

#[test]
fn a_field_in_a_fixed_header_is_pointed_to_the_template_form() {
    let found = violation(&processor_with("fixed_headers: {h: 'shop.${event_type}'}"));
    assert!(found.contains("{template: ") && !found.contains("without"), "{found}");
}
