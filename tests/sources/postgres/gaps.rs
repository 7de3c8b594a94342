//! If the server does not match the checkpoint at a start, the pipeline halts and names both sides. It continues only
//! with an operator's flag.

use std::fs;

use crate::support::cli::tailpost;
use crate::support::relay::Relay;
use crate::support::{DEADLINE, EditText, Emit, OUTBOX, TestBed};

/// A pipeline that has relayed one event and was stopped.
fn stopped() -> (TestBed, Relay) {
    let bed = TestBed::new();
    let mut relay = bed.relay(OUTBOX);
    relay.start();
    relay.wait_ready();
    bed.app().emit("outbox", r#"{"payload": "before"}"#);
    relay.wait_settled(1);
    relay.sigterm();
    assert_eq!(relay.wait_exit(DEADLINE), 0);
    (bed, relay)
}

fn drop_slot(bed: &TestBed) {
    bed.admin()
        .execute("SELECT pg_drop_replication_slot($1)", &[&bed.slot])
        .unwrap();
}

fn make_slot(bed: &TestBed) {
    bed.admin()
        .execute(
            "SELECT pg_create_logical_replication_slot($1, 'pgoutput')",
            &[&bed.slot],
        )
        .unwrap();
}

/// Checks that a start with this flag relays new events, and that a later start needs no flag.
fn goes_on_by(bed: &TestBed, relay: &mut Relay, word: &str, values: &[&str]) {
    relay.start_with(&[word]);
    relay.wait_ready();
    relay.wait_log("a gap was accepted by the operator");
    assert_eq!(relay.metric("tailpost_accepted_gaps_total", &[]), 1.0);
    bed.app().emit("outbox", r#"{"payload": "after"}"#);
    relay.wait_settled(1);
    relay.sigterm();
    assert_eq!(relay.wait_exit(DEADLINE), 0);
    relay.start_with(&["--once"]);
    assert_eq!(relay.wait_exit(DEADLINE), 0, "{}", relay.log());
    assert!(!relay.log().contains("gap"), "{}", relay.log());
    let mut reader = bed.reader(&["events"]);
    let records = reader.exactly(values.len());
    let found: Vec<_> = records.iter().map(|record| record.value_text().unwrap()).collect();
    assert_eq!(found, values);
}

#[test]
fn a_slot_that_was_dropped_and_made_again_halts_and_names_both_positions() {
    let (bed, mut relay) = stopped();
    drop_slot(&bed);
    bed.app().emit("outbox", r#"{"payload": "missed"}"#);
    make_slot(&bed);
    let saved = relay.saved().unwrap().base.to_string();
    let confirmed = bed.confirmed().unwrap().to_string();
    relay.start();
    relay.wait_halted(&[&bed.slot, &saved, &confirmed, "--accept-gap"]);
    // A second start without the flag halts too.
    relay.start();
    relay.wait_halted(&[&saved, &confirmed]);
    goes_on_by(&bed, &mut relay, "--accept-gap", &[r#""before""#, r#""after""#]);
}

#[test]
fn a_slot_that_is_gone_halts_and_names_the_saved_position() {
    let (bed, mut relay) = stopped();
    drop_slot(&bed);
    let saved = relay.saved().unwrap().base.to_string();
    relay.start();
    relay.wait_halted(&[&bed.slot, "is gone", &saved, "--accept-gap"]);
    assert_eq!(bed.confirmed(), None, "no slot was made");
    goes_on_by(&bed, &mut relay, "--accept-gap", &[r#""before""#, r#""after""#]);
}

#[test]
fn from_slot_ignores_the_checkpoint_and_continues_at_the_slot() {
    let (bed, mut relay) = stopped();
    drop_slot(&bed);
    make_slot(&bed);
    bed.app().emit("outbox", r#"{"payload": "in the new slot"}"#);
    goes_on_by(
        &bed,
        &mut relay,
        "--from-slot",
        &[r#""before""#, r#""in the new slot""#, r#""after""#],
    );
}

#[test]
fn the_pipeline_halts_if_another_client_advanced_its_slot() {
    let (bed, mut relay) = stopped();
    let mut app = bed.app();
    let passed = app.emit("outbox", r#"{"payload": "passed over"}"#);
    app.emit("outbox", r#"{"payload": "after"}"#);
    bed.admin()
        .execute(
            "SELECT pg_replication_slot_advance($1, $2::text::pg_lsn)",
            &[&bed.slot, &passed.to_string()],
        )
        .unwrap();
    let saved = relay.saved().unwrap().base;
    let confirmed = bed.confirmed().unwrap();
    assert!(confirmed > saved);
    relay.start();
    relay.wait_halted(&[&saved.to_string(), &confirmed.to_string()]);
}

#[test]
fn a_checkpoint_of_another_server_halts_and_names_both_system_identifiers() {
    let (bed, mut relay) = stopped();
    let own = relay.saved().unwrap().system_identifier.to_string();
    let text = fs::read_to_string(relay.checkpoint_file()).unwrap();
    fs::write(relay.checkpoint_file(), text.edit(&own, "7000000000000000001")).unwrap();
    relay.start();
    relay.wait_halted(&[&own, "7000000000000000001", "--from-slot"]);
    // `--accept-gap` accepts a gap in the same server's log, not another server.
    relay.start_with(&["--accept-gap"]);
    relay.wait_halted(&[&own, "7000000000000000001"]);
    goes_on_by(&bed, &mut relay, "--from-slot", &[r#""before""#, r#""after""#]);
}

#[test]
fn a_damaged_or_foreign_checkpoint_halts_and_names_its_file() {
    let (_bed, mut relay) = stopped();
    let file = relay.checkpoint_file();
    let name = file.display().to_string();
    let text = fs::read_to_string(&file).unwrap();
    for (content, reason) in [
        (text[..text.len() / 2].to_owned(), "is damaged"),
        (String::new(), "is damaged"),
        (text.edit("\"base\": \"", "\"base\": \"x"), "is damaged"),
        (text.edit("\"pg1\"", "\"pg2\""), "source `pg2`"),
        (text.edit("\"version\": 1", "\"version\": 2"), "version 2"),
    ] {
        assert_ne!(content, text);
        fs::write(&file, &content).unwrap();
        relay.start();
        relay.wait_halted(&[&name, reason]);
        assert_eq!(fs::read_to_string(&file).unwrap(), content, "it was left as it was");
    }
}

#[test]
fn a_second_process_with_the_same_state_folder_is_refused_while_the_first_continues() {
    let bed = TestBed::new();
    let mut relay = bed.relay(OUTBOX);
    relay.start();
    relay.wait_ready();
    let (pipeline, state) = (relay.pipeline_file(), relay.state_dir());
    let second = tailpost([
        "run".as_ref(),
        pipeline.as_os_str(),
        "--http".as_ref(),
        "off".as_ref(),
        "--state-dir".as_ref(),
        state.as_os_str(),
    ]);
    assert_eq!(second.code, 1);
    let folder = state.display().to_string();
    assert!(
        second.stderr.contains("already runs") && second.stderr.contains(&folder),
        "{second:?}"
    );
    bed.app().emit("outbox", r#"{"payload": 1}"#);
    relay.wait_settled(1);
}

#[test]
fn rows_written_before_the_publication_existed_halt_the_pipeline_with_cause_and_fix() {
    let bed = TestBed::new();
    let mut app = bed.app();
    app.batch_execute("CREATE TABLE o (id serial PRIMARY KEY, payload text)")
        .unwrap();
    make_slot(&bed);
    app.batch_execute("INSERT INTO o (payload) VALUES ('older')").unwrap();
    bed.admin()
        .batch_execute(&format!("CREATE PUBLICATION {} FOR TABLE o", bed.publication))
        .unwrap();
    let mut relay = bed.relay(&OUTBOX.edit("prefixes: [outbox]", "tables: [o]"));
    let cause = [&bed.publication, &bed.slot, "did not exist yet", "--accept-gap"];
    relay.checked(1, &cause);
    relay.start();
    relay.wait_halted(&cause);
    app.batch_execute("INSERT INTO o (payload) VALUES ('after')").unwrap();
    relay.start_with(&["--accept-gap"]);
    relay.wait_settled(1);
    assert_eq!(bed.reader(&["events"]).exactly(1)[0].value_text(), Some("after"));
}

#[test]
fn a_start_at_latest_with_accept_gap_skips_the_backlog_of_the_slot() {
    let bed = TestBed::new();
    make_slot(&bed);
    let mut app = bed.app();
    app.emit("outbox", r#"{"payload": "older"}"#);
    let mut relay = bed.relay(&OUTBOX.edit("slot: <slot>", "start: latest, slot: <slot>"));
    relay.start_with(&["--accept-gap"]);
    relay.wait_ready();
    app.emit("outbox", r#"{"payload": "newer"}"#);
    relay.wait_settled(1);
    relay.sigterm();
    assert_eq!(relay.wait_exit(DEADLINE), 0);
    // The `start` setting applies only to the first start.
    app.emit("outbox", r#"{"payload": "while it was away"}"#);
    relay.start();
    relay.wait_settled(1);
    let mut reader = bed.reader(&["events"]);
    let values: Vec<_> = reader
        .exactly(2)
        .iter()
        .map(|record| record.value_text().unwrap())
        .collect();
    assert_eq!(values, [r#""newer""#, r#""while it was away""#]);
}

#[test]
fn a_start_at_an_lsn_skips_earlier_events() {
    let bed = TestBed::new();
    make_slot(&bed);
    let mut app = bed.app();
    app.emit("outbox", r#"{"payload": "before"}"#);
    // This message is not an event. Its LSN lies after the commit of the first event.
    let start = app.emit("other", "");
    app.emit("outbox", r#"{"payload": "behind"}"#);
    let mut relay = bed.relay(&OUTBOX.edit("slot: <slot>", &format!("start: {{lsn: {start}}}, slot: <slot>")));
    relay.start_with(&["--once"]);
    assert_eq!(relay.wait_exit(DEADLINE), 0);
    assert_eq!(bed.reader(&["events"]).exactly(1)[0].value_text(), Some(r#""behind""#));
}

#[test]
fn a_start_beyond_the_end_of_the_log_halts() {
    let bed = TestBed::new();
    let mut relay = bed.relay(&OUTBOX.edit("slot: <slot>", "start: {lsn: FFFF/0}, slot: <slot>"));
    relay.checked(1, &["the server's log ends at"]);
    relay.start();
    relay.wait_halted(&["FFFF/0", "would be skipped"]);
}

#[test]
fn a_start_before_the_slot_halts_and_names_both_positions() {
    let bed = TestBed::new();
    let mut app = bed.app();
    let start = app.emit("outbox", r#"{"payload": "gone"}"#);
    make_slot(&bed);
    let confirmed = bed.confirmed().unwrap();
    let mut relay = bed.relay(&OUTBOX.edit("slot: <slot>", &format!("start: {{lsn: {start}}}, slot: <slot>")));
    relay.start();
    relay.wait_halted(&[&start.to_string(), &confirmed.to_string(), &bed.slot]);
}
