//! `tailpost check` says for each outbox what a gap will bring.

use super::REFILL;
use crate::support::beds::kept_rows;
use crate::support::{ANY_OUTBOX, Bed, Db, EditText};

/// The output's only line about a refill.
fn refill_line(output: &str) -> &str {
    let lines = Vec::from_iter(output.lines().filter(|line| line.contains(" refill: a gap")));
    assert_eq!(lines.len(), 1, "{output}");
    lines[0].trim_start()
}

#[test]
fn the_line_names_what_a_table_lacks() {
    for (change, expected) in [
        (
            "ADD other int",
            "ok    refill: a gap in `public.events` heals by itself",
        ),
        ("DROP seq, ADD PRIMARY KEY (id)", "has no counter"),
        ("DROP created_at", "has no time column"),
        ("ALTER created_at DROP DEFAULT", "or change its column `created_at` to"),
        ("DROP id", "has no id column"),
        (
            "DROP seq",
            "a gap cannot be filled: table `public.events` has no primary key",
        ),
    ] {
        let bed = kept_rows::bed(Db::Postgres);
        bed.app().run(&format!("ALTER TABLE events {change}"));
        let output = kept_rows::relay(&bed, "", REFILL).checked(0, &[]);
        let line = refill_line(&output);
        assert!(line.contains(expected), "{line}");
        assert_eq!(line.starts_with("warn"), !expected.contains("heals"), "{line}");
    }
}

#[test]
#[ignore = "make test-all"]
fn a_file_without_the_key_gets_no_line() {
    let bed = Bed::new(Db::Postgres);
    let output = bed.relay(ANY_OUTBOX).checked(0, &[]);
    assert!(!output.contains(" refill: "), "{output}");
}

#[test]
#[ignore = "make test-all"]
fn one_outbox_in_doubt_keeps_the_others_from_healing() {
    let bed = kept_rows::bed(Db::Postgres);
    bed.app()
        .run("CREATE TABLE events_2 (id uuid PRIMARY KEY, aggregate_id text, payload text)");
    let pipeline = kept_rows::pipeline(&bed, "", REFILL).edit("<schema>.events", "'<schema>.events*'");
    let texts = [
        "`public.events` may wait for --refill, because another outbox",
        "`public.events_2` may wait",
    ];
    assert!(!bed.relay(&pipeline).checked(0, &texts).contains("heals"));
}
