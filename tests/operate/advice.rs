//! A message about a failure says only what is true, and advises a command that helps.

use crate::support::{ANY_OUTBOX, Bed, Db, Event};

#[test]
fn the_log_line_of_a_stub_does_not_advise_dlq_replay() {
    let bed = Bed::new(Db::Postgres);
    let pipeline = ANY_OUTBOX.replace("<source>", "<source>, max_message_bytes: 1024")
        + "  dead_letter: {type: sqlite, config: {path: dead.sqlite, oversized: stub}}\n";
    let mut relay = bed.relay(&pipeline);
    relay.start_ready();
    bed.app().emit(&Event::of("1".repeat(5000)));
    let line = relay.wait_log("event dead-lettered");
    assert!(
        line.contains("`tailpost replay`") && !line.contains("dlq replay"),
        "{line}"
    );
}

#[test]
fn a_failed_dry_run_says_that_no_event_was_sent() {
    let bed = Bed::new(Db::Postgres);
    let mut relay = bed.relay(ANY_OUTBOX);
    relay.start_ready();
    // The running pipeline has no slot for replays.
    relay.rewrite(&bed.fill(&format!("{ANY_OUTBOX}  replay: {{keep: 1h}}\n")));
    let ended = relay.command(&["replay"], &["--since", "1m", "--dry-run"]);
    assert!(
        ended.code == 1 && ended.stderr.contains("no event was sent"),
        "{ended:?}"
    );
}
