mod properties;

use bytes::Bytes;
use secrecy::SecretString;
use tailpost_config::pipeline::{self, MaskAction, MaskValue};
use tailpost_core::event::{ChangeOrigin, Operation, OversizedChange, SelectedAs};
use tailpost_core::report::Failure;

use super::*;
use crate::ProcessorChain;
use crate::error::ProcessErrorKind;
use crate::tests::sample;
use crate::tests::sample::*;

pub(super) fn rule(path: &str, action: MaskAction) -> MaskRule {
    MaskRule {
        path: EventPath::parse(path).unwrap(),
        action,
        is_optional: false,
    }
}

pub(super) fn replaced_by(text: &str) -> MaskAction {
    MaskAction::Replace(MaskValue::Text(text.to_owned()))
}

pub(super) fn hash() -> MaskAction {
    MaskAction::Hash(SecretString::from("0123456789abcdef"))
}

pub(super) fn mask(rules: Vec<MaskRule>) -> pipeline::MaskConfig {
    pipeline::MaskConfig {
        id: "mask".to_owned(),
        tables: Vec::new(),
        rules,
        on_mismatch: OnMismatch::Reject,
    }
}

fn masked(config: &pipeline::MaskConfig, event: ChangeEvent) -> ChangeEvent {
    match MaskProcessor::new(config).process(event).expect("an event") {
        StepOutcome::Pass(event) => event,
        other => panic!("{other:?}"),
    }
}

fn refused(config: &pipeline::MaskConfig, event: ChangeEvent) -> ProcessError {
    let error = MaskProcessor::new(config).process(event).expect_err("an error");
    assert_eq!(error.kind(), ProcessErrorKind::Invalid);
    assert_eq!(error.dead_letter_reason().label(), "poison_message");
    error
}

fn content(event: &ChangeEvent) -> &str {
    match &event.change {
        Change::Message(message) => std::str::from_utf8(&message.content).unwrap(),
        other => panic!("{other:?}"),
    }
}

fn message_after(rules: Vec<MaskRule>, text: &str) -> String {
    content(&masked(&mask(rules), message(text.to_owned()))).to_owned()
}

/// Applies a rule to the column `c`, and returns its cell.
fn cell_after(action: MaskAction, value: CellValue, kind: ColumnKind) -> CellValue {
    let event = masked(&mask(vec![rule("c", action)]), outbox_row(&[("c", kind, value)]));
    after(&event)[0].clone()
}

/// Builds a text cell, for tests in which a variable shadows `text`.
fn cell(of: &str) -> CellValue {
    text(of)
}

fn after(event: &ChangeEvent) -> &[CellValue] {
    match &event.change {
        Change::Row(row) => &row.after.as_ref().unwrap().values,
        other => panic!("{other:?}"),
    }
}

/// HMAC-SHA-256 of `ada@example.com` with [`hash`]'s key, computed by another implementation.
const HASH: &str = "512383176ce1b4c279ee430548cf07ec0b58efa588517b611c1f0da6d2b9e577";

#[test]
fn each_mask_action_changes_only_the_targeted_value() {
    let text = "{ \"event_type\":\"created\", \"payload\" : {\"email\": \"ada@example.com\", \"n\":1.50e0, \"total\":12.345,\n\"pin\":1234} }";
    for (path, action, from, to) in [
        ("payload.pin", MaskAction::Remove, ",\n\"pin\":1234", ""),
        ("payload.email", replaced_by("*\"*"), "\"ada@example.com\"", r#""*\"*""#),
        (
            "payload.email",
            MaskAction::Replace(MaskValue::Null),
            "\"ada@example.com\"",
            "null",
        ),
        (
            "payload.pin",
            MaskAction::Replace(MaskValue::Number("0.0".to_owned())),
            "1234}",
            "0.0}",
        ),
        (
            "$.payload",
            MaskAction::Replace(MaskValue::Boolean(false)),
            &text[text.find("{\"email").unwrap()..text.len() - 2],
            "false",
        ),
        ("payload.email", hash(), "ada@example.com", HASH),
        ("payload.total", MaskAction::Round(1), "12.345", "12.3"),
        ("payload.n", MaskAction::Round(1), "1.50e0", "1.5"),
        ("payload.total", MaskAction::Round(3), "", ""),
        ("payload.none", MaskAction::Remove, "", ""),
        ("payload.none.x", hash(), "", ""),
    ] {
        let expected = text.replacen(from, to, 1);
        assert_eq!(
            message_after(vec![rule(path, action.clone())], text),
            expected,
            "{path} {action:?}"
        );
    }
}

#[test]
fn a_value_has_the_same_hash_in_json_and_in_a_column() {
    let by_json = message_after(vec![rule("a", hash())], r#"{"a":"\u0061da@example.com"}"#);
    assert_eq!(by_json, format!(r#"{{"a":"{HASH}"}}"#));
    for (value, kind, expected) in [
        (text("ada@example.com"), ColumnKind::Text, HASH.to_owned()),
        (text(" \"ada@example.com\" "), ColumnKind::Json, format!("\"{HASH}\"")),
    ] {
        assert_eq!(cell_after(hash(), value, kind), text(&expected));
    }
    let number = message_after(vec![rule("a", hash())], r#"{"a":1.50}"#);
    let hash_of_number = &number[6..number.len() - 2];
    assert_eq!(
        cell_after(hash(), text("1.50"), ColumnKind::Numeric),
        text(hash_of_number)
    );
    assert_eq!(message_after(vec![rule("a", hash())], r#"{"a":"1.50"}"#), number);
    let flag = message_after(vec![rule("a", hash())], r#"{"a":true}"#);
    assert_eq!(
        cell_after(hash(), text("t"), ColumnKind::Boolean),
        text(&flag[6..flag.len() - 2])
    );
}

#[test]
fn a_masked_value_is_encoded_for_its_column_type() {
    let replaced = |value: MaskValue, kind| cell_after(MaskAction::Replace(value), text("1"), kind);
    let word = || MaskValue::Text("***".to_owned());
    assert_eq!(replaced(word(), ColumnKind::Text), text("***"));
    assert_eq!(replaced(word(), ColumnKind::Json), text("\"***\""));
    assert_eq!(replaced(word(), ColumnKind::Integer), text("***"));
    assert_eq!(replaced(MaskValue::Boolean(true), ColumnKind::Boolean), text("t"));
    assert_eq!(replaced(MaskValue::Boolean(true), ColumnKind::Json), text("true"));
    assert_eq!(
        replaced(MaskValue::Number("0".to_owned()), ColumnKind::Numeric),
        text("0")
    );
    assert_eq!(replaced(MaskValue::Null, ColumnKind::Text), CellValue::Null);
    let bytes = || CellValue::Bytes(Bytes::from_static(b"\x00\xff"));
    assert_eq!(
        cell_after(MaskAction::Remove, bytes(), ColumnKind::Binary),
        CellValue::Null
    );
    assert_eq!(
        cell_after(hash(), bytes(), ColumnKind::Binary),
        cell_after(hash(), text("00ff"), ColumnKind::Text)
    );
    for kind in [ColumnKind::Float, ColumnKind::Numeric, ColumnKind::Json] {
        assert_eq!(cell_after(MaskAction::Round(0), text("2.5"), kind), text("3"));
    }
    for action in [hash(), MaskAction::Round(1)] {
        assert_eq!(
            cell_after(action.clone(), CellValue::Null, ColumnKind::Text),
            CellValue::Null
        );
        assert_eq!(cell_after(action, text("null"), ColumnKind::Json), text("null"));
    }
    for action in [hash(), MaskAction::Remove, replaced_by("x"), MaskAction::Round(1)] {
        for unknown in [CellValue::Unchanged, CellValue::Absent] {
            assert_eq!(cell_after(action.clone(), unknown.clone(), ColumnKind::Text), unknown);
        }
    }
}

#[test]
fn the_old_and_new_row_of_a_table_change_are_both_masked() {
    let table = table(
        "customers",
        &[
            ("id", ColumnKind::Integer),
            ("email", ColumnKind::Text),
            ("doc", ColumnKind::Json),
        ],
    );
    let cells = |email: &str, doc: &str| Some(vec![text("7"), text(email), text(doc)]);
    let rules = vec![
        rule("email", MaskAction::Remove),
        rule("doc.phones[*].number", replaced_by("x")),
    ];
    let config = mask(rules);
    for operation in [Operation::Insert, Operation::Update, Operation::Delete] {
        let before = (operation != Operation::Insert).then(|| cells("old", r#"{"phones": [{"number": 1}]}"#));
        let new =
            (operation != Operation::Delete).then(|| cells("new", r#"{ "phones": [{"number":2 }, {"number":3}]}"#));
        let event = masked(
            &config,
            row(SelectedAs::Table, operation, &table, before.flatten(), new.flatten()),
        );
        let Change::Row(row) = &event.change else {
            panic!("a row")
        };
        let values = |row: &Option<tailpost_core::row::Row>| row.as_ref().map(|row| row.values.clone());
        let null_and = |doc: &str| vec![text("7"), CellValue::Null, text(doc)];
        assert_eq!(
            values(&row.before),
            (operation != Operation::Insert).then(|| null_and(r#"{"phones": [{"number": "x"}]}"#))
        );
        assert_eq!(
            values(&row.after),
            (operation != Operation::Delete).then(|| null_and(r#"{ "phones": [{"number":"x" }, {"number":"x"}]}"#))
        );
    }
}

#[test]
fn json_is_masked_in_a_column_of_any_type() {
    let config = mask(vec![rule("payload.email", MaskAction::Remove)]);
    for (value, kind, expected) in [
        (text(r#" {"email":1, "a":2}"#), ColumnKind::Text, text(r#" {"a":2}"#)),
        (text(r#"{"email":1}"#), ColumnKind::Json, text("{}")),
        (
            CellValue::Bytes(Bytes::from_static(br#"{"email":1}"#)),
            ColumnKind::Binary,
            CellValue::Bytes(Bytes::from_static(b"{}")),
        ),
        (text(""), ColumnKind::Text, text("")),
        (text("null"), ColumnKind::Json, text("null")),
        (CellValue::Null, ColumnKind::Text, CellValue::Null),
    ] {
        let event = masked(
            &config,
            outbox_row(&[("id", ColumnKind::Integer, text("1")), ("payload", kind, value)]),
        );
        assert_eq!(after(&event), [text("1"), expected], "{kind:?}");
    }
}

#[test]
fn only_events_of_the_configured_tables_are_masked() {
    let config = pipeline::MaskConfig {
        tables: vec![pattern("outbox"), pattern("public.customers")],
        ..mask(vec![rule("a", MaskAction::Remove)])
    };
    let text_of = |event| content(&masked(&config, event)).to_owned();
    assert_eq!(text_of(message_to("outbox", r#"{"a":1}"#)), "{}");
    assert_eq!(text_of(message_to("other", r#"{"a":1}"#)), r#"{"a":1}"#);
    for (name, expected) in [("customers", CellValue::Null), ("orders", text("1"))] {
        let table = table(name, &[("a", ColumnKind::Text)]);
        let event = row(
            SelectedAs::Table,
            Operation::Insert,
            &table,
            None,
            Some(vec![text("1")]),
        );
        assert_eq!(after(&masked(&config, event)), [expected], "{name}");
    }
}

#[test]
fn masking_accepts_outbox_updates_and_deletes_truncates_and_oversized_events() {
    let config = mask(vec![rule("payload.a", MaskAction::Remove)]);
    let table = table("orders_outbox", &[("payload", ColumnKind::Text)]);
    let no_json = || Some(vec![text("no json")]);
    for operation in [Operation::Update, Operation::Delete, Operation::Truncate] {
        masked(&config, row(SelectedAs::Outbox, operation, &table, no_json(), None));
    }
    masked(&config, row(SelectedAs::Table, Operation::Truncate, &table, None, None));
    let oversized = OversizedChange {
        outline: None,
        origin: ChangeOrigin::Prefix("outbox".to_owned()),
        bytes: 2,
        limit: 1,
    };
    masked(&config, event(SelectedAs::Outbox, Change::Oversized(oversized)));
}

#[test]
fn a_value_that_its_rule_cannot_be_applied_to_rejects_its_event() {
    for (path, action, text, expected) in [
        (
            "a",
            MaskAction::Round(2),
            r#"{"a":"12.345"}"#,
            "`a` cannot be masked: it is text; expected a number",
        ),
        (
            "a",
            MaskAction::Round(2),
            r#"{"a":true}"#,
            "it is a boolean; expected a number",
        ),
        (
            "a",
            hash(),
            r#"{"a":{"b":1}}"#,
            "it is an object; expected text in UTF-8, a number or a boolean",
        ),
        (
            "a[*]",
            hash(),
            r#"{"a":[[2]]}"#,
            "`a[*]` cannot be masked: it is a list",
        ),
        ("a", hash(), r#"{"a":"\ud800"}"#, "it is text; expected text in UTF-8"),
        (
            "a.b",
            MaskAction::Remove,
            r#"{"a":"{\"b\":1}"}"#,
            "`a.b` cannot be masked: it is text; expected the rest of the path inside this value",
        ),
        (
            "a.b",
            MaskAction::Remove,
            r#"{"a":[{"b":1}]}"#,
            "it is a list; expected the rest of the path",
        ),
        (
            "a[0]",
            MaskAction::Remove,
            r#"{"a":{"0":1}}"#,
            "it is an object; expected the rest of the path",
        ),
        (
            "a",
            MaskAction::Remove,
            "5",
            "it is a number; expected the rest of the path",
        ),
    ] {
        let rejecting = mask(vec![rule(path, action)]);
        let error = refused(&rejecting, message(text)).diagnosis().line();
        assert!(
            error.contains(expected) && error.contains("`on_mismatch: ignore`"),
            "{text}: {error}"
        );
        let ignoring = pipeline::MaskConfig {
            on_mismatch: OnMismatch::Ignore,
            ..rejecting
        };
        assert_eq!(content(&masked(&ignoring, message(text))), text);
    }
    let error = refused(
        &mask(vec![rule("c", MaskAction::Round(1))]),
        outbox_row(&[("c", ColumnKind::Float, text("NaN"))]),
    );
    assert!(
        error
            .diagnosis()
            .line()
            .contains("it is not a finite number; expected a number"),
        "{error}"
    );
}

#[test]
fn masking_a_path_in_invalid_json_rejects_the_event_even_if_mismatches_are_ignored() {
    for on_mismatch in [OnMismatch::Reject, OnMismatch::Ignore] {
        let config = pipeline::MaskConfig {
            on_mismatch,
            ..mask(vec![rule("payload.email", MaskAction::Remove)])
        };
        for content in [&b"secret"[..], b"{\"payload\":{\"email\":\"secret\"}", b"\xff"] {
            let error = refused(&config, message(content));
            assert!(
                error.diagnosis().line().ends_with(
                    "`payload.email` cannot be masked: the message is not JSON; expected JSON, or no mask rule for a \
                     path inside it"
                ),
                "{error}"
            );
        }
        let error = refused(&config, outbox_row(&[("payload", ColumnKind::Text, text("secret"))]));
        assert!(error.diagnosis().line().contains("the column is not JSON"), "{error}");
        let whole = pipeline::MaskConfig {
            rules: vec![rule("payload", MaskAction::Remove)],
            ..config
        };
        let event = masked(&whole, outbox_row(&[("payload", ColumnKind::Text, text("secret"))]));
        assert_eq!(after(&event), [CellValue::Null], "a whole column need not be JSON");
    }
}

#[test]
fn a_rejected_event_is_still_masked_by_every_applicable_rule() {
    let rules = || {
        vec![
            rule("payload.total", MaskAction::Round(1)),
            rule("payload.email", MaskAction::Remove),
            rule("payload.customer.name", MaskAction::Remove),
            rule("note.email", MaskAction::Remove),
        ]
    };
    let text = r#"{"payload":{"total":"secret 1","email":"secret 2", "customer":"kept","b":1}}"#;
    let error = refused(&mask(rules()), message(text));
    assert_eq!(
        content(&error.change),
        r#"{"payload":{"total":"secret 1", "customer":"kept","b":1}}"#
    );
    assert!(
        error.diagnosis().line().contains("`payload.total`"),
        "the first: {error}"
    );

    let cells = [
        ("payload", ColumnKind::Json, cell(r#"{"email":"secret", "total":1.25}"#)),
        ("note", ColumnKind::Text, cell("kept")),
    ];
    let error = refused(&mask(rules()), outbox_row(&cells));
    assert_eq!(after(&error.change), [cell(r#"{"total":1.3}"#), cell("kept")]);
    let error = refused(
        &mask(vec![rule("c", MaskAction::Round(1))]),
        outbox_row(&[("c", ColumnKind::Text, cell("secret"))]),
    );
    assert_eq!(after(&error.change), [cell("secret")], "a replay needs the value");
}

/// A chain of the mask, then an outbox processor and a sink that accept everything.
fn chain_of(config: pipeline::MaskConfig, outbox: pipeline::OutboxConfig) -> ProcessorChain {
    let processors = [
        pipeline::ProcessorConfig::Mask(Box::new(config)),
        pipeline::ProcessorConfig::Outbox(Box::new(outbox)),
    ];
    sample::chain_of(&processors, &sink(Some("t"), None))
}

#[test]
fn later_processors_see_only_the_masked_event() {
    let config = mask(vec![
        rule("aggregate_id", replaced_by("m")),
        rule("payload.email", MaskAction::Remove),
        rule("topic", MaskAction::Remove),
    ]);
    let text = r#"{"aggregate_id":"secret","topic":"secret","payload":{"email":"secret","b":1}}"#;
    let record = published(chain_of(config.clone(), outbox()).process(message(text)));
    assert_eq!(
        (&*record.topic, record.key.as_deref()),
        ("events.default", Some(&b"m"[..]))
    );
    assert_eq!(record.value.as_deref(), Some(&br#"{"b":1}"#[..]));
    assert!(!format!("{record:?}").contains("secret"));

    // If a later processor refuses the event, the dead letter has the masked event.
    let strict = pipeline::OutboxConfig {
        strict: true,
        ..outbox()
    };
    let error = chain_of(config, strict).process(message(text)).unwrap_err();
    assert_eq!(content(&error.change), r#"{"aggregate_id":"m","payload":{"b":1}}"#);
    assert!(!format!("{error:?}").contains("secret"), "{error:?}");
}

#[test]
fn a_rejected_event_keeps_its_topic_key_and_headers() {
    let config = mask(vec![rule("payload.total", MaskAction::Round(1))]);
    let text = r#"{"aggregate_id":"5","id":"e1","event_type":"created","payload":{"total":"x"}}"#;
    let error = chain_of(config.clone(), outbox()).process(message(text)).unwrap_err();
    assert_eq!(error.partial_record.key.as_deref(), Some(&b"5"[..]));
    assert_eq!(error.partial_record.topic.as_deref(), Some("events.default"));
    let names: Vec<_> = error
        .partial_record
        .headers
        .iter()
        .map(|header| &*header.name)
        .collect();
    assert_eq!(names, ["df-event-id", "df-aggregate-id", "df-event-type"]);

    let table = table("orders", &[("id", ColumnKind::Integer), ("payload", ColumnKind::Text)]);
    let cells = Some(vec![cell("7"), cell("no json")]);
    let change = row(SelectedAs::Table, Operation::Insert, &table, None, cells);
    let error = chain_of(config, outbox()).process(change).unwrap_err();
    assert_eq!(error.partial_record.topic.as_deref(), Some("t"));
    assert_eq!(error.partial_record.key.as_deref(), Some(&br#"{"id":7}"#[..]));
}

#[test]
fn events_changed_by_masking_are_counted() {
    let mut mask = MaskProcessor::new(&mask(vec![rule("a", MaskAction::Remove)]));
    for text in [r#"{"a":1}"#, r#"{"b":1}"#, r#"{"a":2}"#] {
        mask.process(message(text)).unwrap();
    }
    assert_eq!((mask.take_masked_count(), &*mask.id), (2, "mask"));
    assert_eq!((mask.take_masked_count(), &*mask.id), (0, "mask"));
}

#[test]
fn debug_output_does_not_show_the_hash_key() {
    let config = mask(vec![rule("a", hash())]);
    let shown = format!("{config:?} {:?}", MaskProcessor::new(&config));
    assert!(!shown.contains("0123456789abcdef"), "{shown}");
}

#[test]
fn an_event_with_nothing_to_mask_is_not_copied() {
    let bytes = Bytes::from_static(br#"{"b":1}"#);
    let event = masked(&mask(vec![rule("a", MaskAction::Remove)]), message(bytes.clone()));
    assert_eq!(content(&event).as_ptr(), bytes.as_ptr());
}
