//! Sequence numbers that increase by one in each aggregate. Each fault is reported once, and a restart reports no false
//! faults.

use crate::support::relay::Relay;
use crate::support::{Bed, DEADLINE, Db, EditText, Event, eventually, over_each};

const PIPELINE: &str = "
apiVersion: tailpost/v1
kind: Pipeline
metadata: {name: <name>}
spec:
  source: {type: <type>, config: {<source>, outbox: {<outbox>}}}
  processors:
    - {type: validate, sequence: {field: payload.n, on_repeat: dead_letter, on_backwards: ignore}}
    - {type: outbox, topic: '<topic>', raw_payload: true}
  sinks: [{type: kafka, config: {id: k1, brokers: '<brokers>'}}]
  dead_letter: {type: kafka, config: {topic: '<name>.dead'}}
";

fn event(key: &str, number: usize) -> Event {
    Event::of(format!(r#"{{"n": {number}}}"#)).key(key)
}

/// For each number, writes one transaction with an event of that number for each of three keys.
fn write(bed: &Bed, numbers: std::ops::Range<usize>) {
    let mut app = bed.app();
    for number in numbers {
        app.begin();
        let events: Vec<Event> = ["a", "b", "c"].map(|key| event(key, number)).into();
        app.emit_all(&events).unwrap();
        app.commit();
    }
}

fn faults(relay: &Relay) -> [u64; 3] {
    let count = |kind| relay.metric("tailpost_sequence_faults_total", &[("kind", kind)]) as u64;
    ["repeat", "gap", "backwards"].map(count)
}

over_each!(an_out_of_sequence_number_is_counted_and_handled_by_its_policy:
    postgres, #[ignore] mysql, #[ignore] mariadb);
fn an_out_of_sequence_number_is_counted_and_handled_by_its_policy(db: Db) {
    let bed = Bed::new(db);
    let mut relay = bed.relay(PIPELINE);
    relay.start();
    relay.wait_ready();
    let mut app = bed.app();
    for (key, number) in [("a", 7), ("b", 1), ("a", 8), ("a", 8), ("b", 3), ("a", 2), ("a", 9)] {
        app.emit(&event(key, number));
    }
    relay.wait_settled(7);
    assert_eq!(relay.published(), 6);
    assert_eq!(relay.dead_lettered("schema_validation_failed"), 1);
    let mut dead = bed.kafka.reader(&[format!("{}.dead", bed.name)]);
    let error = dead.exactly(1)[0].header("tailpost-dlq-error").unwrap().to_owned();
    let expected = "the sequence number `payload.n` is 8, which is a duplicate: expected 9, the next number for this \
        aggregate (`sequence.on_repeat`)";
    assert!(error.ends_with(expected), "{error}");
    eventually(DEADLINE, "counts of three kinds", || faults(&relay) == [1, 1, 1]);
    assert_eq!(relay.count_log("out of sequence"), 1, "the gap alone");
}

/// Kills one run at each of these failpoints, and then checks which faults the next run reports.
fn survives(bed: &Bed, pipeline: &str, moments: &[&str]) {
    let mut relay = bed.relay(pipeline);
    relay.start();
    relay.wait_ready();
    write(bed, 0..20);
    bed.wait_done_to_the_end(&relay);
    relay.sigkill();
    let mut next = 20;
    for moment in moments {
        write(bed, next..next + 20);
        next += 20;
        relay.arm(Some(moment));
        relay.start();
        relay.wait_killed();
    }
    relay.arm(None);
    relay.start();
    relay.wait_ready();
    bed.wait_done_to_the_end(&relay);
    assert_eq!(faults(&relay), [0; 3]);
    assert_eq!(relay.count_log("out of sequence"), 0);
    assert_eq!(relay.count_log("sequence numbers are learned again"), 0);
    // A new run remembers the numbers that the previous run saw.
    relay.sigterm();
    assert_eq!(relay.wait_exit(DEADLINE), 0);
    relay.start();
    relay.wait_ready();
    let mut app = bed.app();
    app.emit(&event("a", next + 1));
    app.emit(&event("b", next));
    app.emit(&event("b", next));
    eventually(DEADLINE, "a gap and a repeat", || faults(&relay) == [1, 1, 0]);
}

over_each!(events_redelivered_after_a_restart_are_not_reported_as_sequence_repeats:
    postgres, #[ignore] mysql, #[ignore] mariadb);
fn events_redelivered_after_a_restart_are_not_reported_as_sequence_repeats(db: Db) {
    let bed = Bed::new(db);
    survives(
        &bed,
        PIPELINE,
        &["send:17", "ack:1", "before_save:1", "after_numbers:1", "after_save:1"],
    );
}

#[test]
fn a_restart_with_exactly_once_reports_no_false_repeat() {
    let bed = Bed::new(Db::Postgres);
    let checkpoint = "  checkpoint: {type: kafka, config: {topic: '<name>.positions', replication_factor: 1}}\n";
    let pipeline = PIPELINE.edit("id: k1", "id: k1, exactly_once: true") + checkpoint;
    survives(
        &bed,
        &pipeline,
        &["send:17", "before_commit:1", "after_commit:1", "ack:1"],
    );
}

#[test]
fn sequence_numbers_are_relearned_if_their_file_is_older_than_the_checkpoint() {
    let bed = Bed::new(Db::Postgres);
    let mut relay = bed.relay(PIPELINE);
    relay.start();
    relay.wait_ready();
    write(&bed, 0..5);
    bed.wait_done_to_the_end(&relay);
    relay.sigterm();
    assert_eq!(relay.wait_exit(DEADLINE), 0);
    // Restore an old file later, to imitate a pipeline that continued on another machine in between.
    let numbers = relay.state_dir().join(format!("{}.sequences.sqlite", bed.name));
    let old = std::fs::read(&numbers).expect("numbers");
    relay.start();
    relay.wait_ready();
    write(&bed, 5..10);
    bed.wait_done_to_the_end(&relay);
    relay.sigterm();
    assert_eq!(relay.wait_exit(DEADLINE), 0);
    std::fs::write(&numbers, old).expect("the numbers of before");
    relay.start();
    relay.wait_ready();
    write(&bed, 10..12);
    bed.wait_done_to_the_end(&relay);
    assert_eq!(relay.count_log("sequence numbers are learned again"), 1);
    assert_eq!(faults(&relay), [0; 3]);
}

over_each!(an_idempotency_key_with_another_payload_is_refused_also_after_a_restart:
    postgres, #[ignore] mysql, #[ignore] mariadb);
fn an_idempotency_key_with_another_payload_is_refused_also_after_a_restart(db: Db) {
    let bed = Bed::new(db);
    let mut relay = bed.relay(&unique("dead_letter"));
    relay.start_ready();
    let mut app = bed.app();
    for (key, number) in [("a", 1), ("a", 1), ("b", 2), ("a", 2)] {
        app.emit(&event(key, number));
    }
    bed.wait_done_to_the_end(&relay);
    relay.stop();
    relay.start_ready();
    app.emit(&event("b", 3));
    app.emit(&event("b", 2));
    relay.wait_published(1);
    let mut dead = bed.kafka.reader(&[format!("{}.dead", bed.name)]);
    let dead = dead.exactly(2);
    let mut keys: Vec<_> = dead.iter().map(|record| record.key_text().unwrap()).collect();
    keys.sort_unstable();
    assert_eq!(keys, ["a", "b"]);
    let error = dead[0].header("tailpost-dlq-error").unwrap();
    assert!(error.contains("the same idempotency key in `aggregate_id`"), "{error}");
    assert_eq!(relay.metric("tailpost_idempotency_conflicts_total", &[]), 1.0);
}

#[test]
fn an_idempotency_key_conflict_warns_or_halts_as_configured() {
    let bed = Bed::new(Db::Postgres);
    let mut relay = bed.relay(&unique("warn"));
    relay.start_ready();
    let mut app = bed.app();
    app.emit(&event("a", 1));
    app.emit(&event("a", 2));
    relay.wait_published(2);
    relay.wait_log("idempotency key used twice");
    relay.stop();
    relay.rewrite(&bed.fill(&unique("halt")));
    app.emit(&event("a", 3));
    relay.start();
    relay.wait_halted(&["the same idempotency key", "policy on_conflict: halt"]);
}

over_each!(a_replay_refuses_a_key_conflict_until_the_file_permits_it: postgres, #[ignore] mysql, #[ignore] mariadb, #[ignore] mongodb);
fn a_replay_refuses_a_key_conflict_until_the_file_permits_it(db: Db) {
    let bed = Bed::new(db);
    let with_default_action = unique("warn").edit(", on_conflict: warn", "");
    let mut relay = bed.relay(&with_default_action);
    relay.run_once();
    let mut app = bed.app();
    app.emit(&event("a", 1));
    app.emit(&event("a", 2));
    relay.run_once();
    let mut replay = |pipeline: &str, options: &[&str]| {
        relay.rewrite(&bed.fill(pipeline));
        relay.command(&["dlq", "replay"], &[&["--all"], options].concat())
    };
    for pipeline in [&with_default_action, &unique("dead_letter"), &unique("halt")] {
        let refused = replay(pipeline, &[]);
        assert_eq!(refused.code, 1, "{refused:?}");
        assert!(refused.stdout.contains("set `unique.on_conflict: warn`"), "{refused:?}");
    }
    assert_eq!(bed.values(1).len(), 1);
    let with_other_key = with_default_action.edit("[aggregate_id]", "[aggregate_id, payload.n]");
    assert_eq!(replay(&with_other_key, &["--dry-run"]).code, 0);
    assert_eq!(replay(&unique("warn"), &[]).code, 0);
    assert_eq!(bed.values(2).len(), 2);
}

fn unique(action: &str) -> String {
    PIPELINE.edit(
        "sequence: {field: payload.n, on_repeat: dead_letter, on_backwards: ignore}",
        &format!("unique: {{key: [aggregate_id], on_conflict: {action}}}"),
    )
}
