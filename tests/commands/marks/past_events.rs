//! A refill, `replay` and `verify` choose the same rows in the same order with and without marks, or refuse by name.

use super::assert_succeeds;
use crate::support::beds::kept_rows;
use crate::support::beds::marked_rows::{self, MARKS, bed, count_with};
use crate::support::faults::remedy;
use crate::support::kafka::Record;
use crate::support::server::OwnServer;
use crate::support::{Bed, DEAD_LETTERS, DEADLINE, Db, EditText, over_each};

const BACKFILL: &str = "{backfill: {where: \"status = 'NEW'\"}}";

/// The values in their order. All events of these tests have one key.
fn values(records: &[Record]) -> Vec<String> {
    Vec::from_iter(records.iter().map(|record| record.value_text().unwrap().to_owned()))
}

fn insert(bed: &Bed, payloads: impl IntoIterator<Item = u32>) {
    let rows = Vec::from_iter(payloads.into_iter().map(|n| format!("('e{n}', 'k', '{{\"n\":{n}}}')")));
    bed.app().run(&format!(
        "INSERT INTO events (id, aggregate_id, payload) VALUES {}",
        rows.join(", ")
    ));
}

fn events(numbers: impl IntoIterator<Item = u32>) -> Vec<String> {
    Vec::from_iter(numbers.into_iter().map(|n| format!("{{\"n\":{n}}}")))
}

over_each!(replay_and_verify_do_not_guess_which_marked_rows_the_backfill_has_sent: postgres, mysql, #[ignore] mariadb);
fn replay_and_verify_do_not_guess_which_marked_rows_the_backfill_has_sent(db: Db) {
    for marks in ["", MARKS] {
        let bed = bed(db);
        insert(&bed, 0..6);
        bed.app().run(
            "UPDATE events SET created_at = '2026-01-01 00:00:00'; \
             UPDATE events SET status = 'SENT', sent_at = '2026-01-02 00:00:00' WHERE id IN ('e0', 'e2', 'e4')",
        );
        let mut relay = kept_rows::relay(&bed, BACKFILL, marks);
        relay.run_once();
        insert(&bed, 6..8);
        relay.run_once();
        assert_eq!(count_with(&bed, "NEW"), if marks.is_empty() { 5 } else { 0 });
        let range = ["--since", "2025-12-31T00:00:00Z", "--from", "rows"];
        for command in ["verify", "replay"] {
            let ended = relay.command(&[command], &range);
            if marks.is_empty() {
                assert_eq!(ended.code, 0, "{ended:?}");
                continue;
            }
            let told = ended.stdout.clone() + &ended.stderr;
            assert!(
                ended.code != 0 && told.contains("a mark has changed") && told.contains("--before-start"),
                "{ended:?}"
            );
            assert_ne!(
                relay.command(&[command], &[&range[..], &["--id", "e1"]].concat()).code,
                0
            );
            assert_succeeds(&relay, &[command], &[&range[..], &["--id", "e7"]].concat());
            let since = told
                .split_once("with --since ")
                .unwrap()
                .1
                .split_whitespace()
                .next()
                .unwrap();
            assert_succeeds(&relay, &[command], &["--since", since, "--from", "rows"]);
        }
        let again: &[u32] = if marks.is_empty() { &[1, 3, 5, 6, 7] } else { &[7, 6, 7] };
        assert_eq!(
            values(bed.reader(&["events"]).all()),
            events([&[1, 3, 5, 6, 7], again].concat())
        );
    }
}

#[test]
fn a_replay_of_marked_rows_with_one_time_and_no_counter_needs_an_order() {
    let bed = bed(Db::Postgres);
    bed.app().run(
        "ALTER TABLE events DROP seq, ADD key uuid PRIMARY KEY DEFAULT gen_random_uuid(), ALTER created_at SET DEFAULT now()",
    );
    let mut relay = kept_rows::relay(&bed, "", MARKS);
    relay.run_once();
    // One transaction has more rows than one batch of marks.
    insert(&bed, 0..700);
    insert(&bed, 700..710);
    relay.run_once();
    assert_eq!(count_with(&bed, "SENT"), 710);
    let range = ["--since", "1h", "--from", "rows"];
    assert_succeeds(&relay, &["verify"], &range);
    let ended = relay.command(&["replay"], &range);
    assert!(
        ended.code != 0 && ended.stderr.contains("--order-by created_at"),
        "{ended:?}"
    );
    assert_succeeds(
        &relay,
        &["replay"],
        &[&range[..], &["--order-by", "created_at"]].concat(),
    );
    assert_eq!(values(bed.reader(&["events"]).all()), events((0..710).chain(0..710)));
}

over_each!(a_refill_after_the_late_mark_of_an_old_row_sends_only_the_gap: postgres, #[ignore] mysql, #[ignore] mariadb);
fn a_refill_after_the_late_mark_of_an_old_row_sends_only_the_gap(db: Db) {
    let server = db.flavor().map(|_| OwnServer::of(db, ""));
    for marks in ["", MARKS] {
        let bed = marked_rows::with_table(Bed::with(db, server.as_ref(), None));
        kept_rows::grant_on_mysql(&bed, "PROCESS ON *.*");
        insert(&bed, 0..3);
        bed.app()
            .run("UPDATE events SET status = 'SENT', sent_at = '2026-01-02 00:00:00' WHERE id = 'e0'");
        let file = kept_rows::pipeline(&bed, BACKFILL, marks) + DEAD_LETTERS;
        let refusing = "processors: [{type: validate, require: [{paths: [n]}]}, ";
        let mut relay = bed.relay(&file.edit("processors: [", refusing));
        relay.start_ready();
        relay.wait_published(2);
        bed.app()
            .run("INSERT INTO events (id, aggregate_id, payload) VALUES ('old', 'k', '{}')");
        insert(&bed, 3..6);
        kept_rows::wait_for_horizon(&bed, &relay);
        relay.stop();
        relay.rewrite(&bed.fill(&file));
        assert_succeeds(&relay, &["dlq", "replay"], &["--all"]);
        assert_eq!(count_with(&bed, "SENT"), if marks.is_empty() { 1 } else { 7 });
        let mut reader = bed.reader(&["events"]);
        let before = reader.all().len();
        insert(&bed, 6..9);
        bed.drop_log();
        relay.start_with(&["--refill", "--once"]);
        assert_eq!(relay.wait_exit(DEADLINE), 0);
        assert_eq!(values(&reader.all()[before..]), events(6..9), "{marks}");
        assert_eq!(count_with(&bed, "SENT"), if marks.is_empty() { 1 } else { 10 });
    }
}

#[test]
fn with_a_cleanup_a_replay_of_the_kept_rows_sends_none_that_a_poller_has_marked() {
    let bed = bed(Db::Postgres);
    insert(&bed, 0..3);
    bed.app()
        .run("UPDATE events SET status = 'SENT', sent_at = now() WHERE id <> 'e1'");
    let mut relay = kept_rows::relay(&bed, kept_rows::FROM_NOW, &format!("{MARKS}\n  cleanup: {{after: 0s}}"));
    relay.start_ready();
    remedy::run_command(&relay.wait_alert("kept_rows"), "tailpost replay");
    kept_rows::wait_rows(&bed, "events", 2);
    assert_eq!(values(bed.reader(&["events"]).all()), events([1]));
}
