//! `tailpost dlq replay` passes an event that never became a record through the processors of the corrected pipeline
//! file.

use serde_json::Value;

use crate::support::cli::Ended;
use crate::support::kafka::Record;
use crate::support::relay::Relay;
use crate::support::target::{Answer, Target};
use crate::support::{
    ANY_OUTBOX, Bed, DEAD_LETTERS, DEADLINE, Db, EditText, Event, eventually, ordinary_tables, over_each,
};

const IN_TOPIC: &str = "  dead_letter: {type: kafka, config: {topic: '<name>.dead'}}\n";

/// The envelope shows the event's position and time. The mask would change a value again if it were applied twice.
const MENDED: &str = "
apiVersion: tailpost/v1
kind: Pipeline
metadata: {name: <name>}
spec:
  source: {type: <type>, config: {<source>, outbox: {<outbox>}}}
  processors:
    - type: mask
      rules: [{path: payload.email, action: hash, key: 0123456789abcdef0123}, {path: 'payload.items[0]', action: remove}]
    - {type: validate, require_fields: [aggregate_id]}
    - {type: outbox, topic: '<topic>', additional_headers: {kind: aggregate_type}}
  sinks: [{type: kafka, config: {id: k1, brokers: '<brokers>'}}]
";

fn replay(relay: &Relay, options: &[&str], code: i32, summary: &str) -> Ended {
    let ended = relay.command(&["dlq", "replay"], options);
    assert!(ended.code == code && ended.stdout.contains(summary), "{ended:?}");
    ended
}

fn assert_is_replay_of(replayed: &Record, first: &Record) {
    let (own, added) = replayed.headers.split_at(replayed.headers.len() - 2);
    assert_eq!(
        (replayed.key_text(), replayed.value_text(), own, replayed.timestamp_ms),
        (
            first.key_text(),
            first.value_text(),
            &first.headers[..],
            first.timestamp_ms
        )
    );
    assert_eq!(
        [&added[0].0, &added[1].0],
        ["tailpost-replay-of", "tailpost-replayed-at"]
    );
}

/// The pipeline's second sink accepts the events that the first cannot route. This gives a first delivery to compare
/// the replay with.
fn a_replay_equals_a_first_delivery(bed: &Bed, outbox: &str, store: &str, write: fn(&Bed, &[Event])) {
    let sinks = |topic: &str| {
        format!(
            "brokers: '<brokers>'{topic}}}}}, {{type: kafka, config: {{id: k2, brokers: '<brokers>', topic: '<name>.first'}}}}]"
        )
    };
    let file = |topic: &str| {
        let pipeline = MENDED.edit("topic: '<topic>', ", "").edit("<outbox>", outbox);
        bed.fill(&(pipeline.edit("brokers: '<brokers>'}}]", &sinks(topic)) + store))
    };
    let mut relay = bed.relay(&file(""));
    relay.start_ready();
    let event = Event::of(r#"{"email": "a@example.org", "items": [1, 2, 3.50]}"#).aggregate_type("Order");
    write(
        bed,
        &[event.clone().key("a"), event.clone().key("b").id("own-id"), event],
    );
    let mut first = bed.reader(&["first"]);
    let first = first.exactly(2);
    assert!(!first[0].value_text().unwrap().contains("example.org"));
    let sink = ["--sink", "k1"];
    eventually(DEADLINE, "three dead letters", || {
        relay.command(&["dlq", "export"], &sink).stdout.lines().count() == 3
    });
    relay.stop();

    replay(&relay, &sink, 1, "0 published, 3 failed, 0 left out");
    relay.rewrite(&file(", topic: '<topic>'").edit("[aggregate_id]", "[aggregate_type, aggregate_id]"));
    replay(
        &relay,
        &["--sink", "k1", "--dry-run"],
        1,
        "2 would be sent, 1 would fail, 0 left out",
    );
    replay(&relay, &sink, 1, "2 published, 1 failed, 0 left out");
    let mut replayed = bed.reader(&["events"]);
    for (replayed, first) in replayed.exactly(2).iter().zip(first) {
        assert_is_replay_of(replayed, first);
        assert_eq!(replayed.header("tailpost-replay-of"), first.header("df-event-id"));
    }

    // The event without a key remains a dead letter, with the reason from the last attempt.
    relay.rewrite(&file(", topic: '<topic>'").edit("[aggregate_id]", "[event_type]"));
    replay(&relay, &sink, 1, "0 published, 1 failed, 0 left out");
    let left = relay
        .command(&["dlq", "export"], &["--sink", "k1", "--replayed", "no"])
        .stdout;
    let left: Value = serde_json::from_str(&left).unwrap();
    let outcome = left["replay_outcome"].as_str().unwrap();
    assert!(
        outcome.starts_with("failed: schema_validation_failed: ") && outcome.contains("lacks `event_type`"),
        "{left}"
    );
}

fn emit(bed: &Bed, events: &[Event]) {
    bed.app().emit_all(events).unwrap();
}

over_each!(a_dead_letter_replayed_from_a_file_gives_the_same_record_as_a_normal_delivery:
    #[ignore] postgres, #[ignore] mysql, #[ignore] mariadb);
fn a_dead_letter_replayed_from_a_file_gives_the_same_record_as_a_normal_delivery(db: Db) {
    a_replay_equals_a_first_delivery(&Bed::new(db), "<outbox>", DEAD_LETTERS, emit);
}

over_each!(a_dead_letter_replayed_from_a_topic_gives_the_same_record_as_a_normal_delivery:
    #[ignore] postgres, #[ignore] mysql, #[ignore] mariadb);
fn a_dead_letter_replayed_from_a_topic_gives_the_same_record_as_a_normal_delivery(db: Db) {
    a_replay_equals_a_first_delivery(&Bed::new(db), "<outbox>", IN_TOPIC, emit);
}

#[test]
#[ignore = "make test-all"]
fn a_replayed_dead_letter_of_a_postgres_row_gives_the_same_record_as_a_normal_delivery() {
    for store in [DEAD_LETTERS, IN_TOPIC] {
        let bed = Bed::new(Db::Postgres);
        bed.app().run("CREATE TABLE outbox (id text, aggregate_type text, aggregate_id text, event_type text, topic text, payload json)");
        a_replay_equals_a_first_delivery(&bed, "tables: [public.outbox]", store, |bed, events| {
            bed.app().insert_all(events).unwrap();
        });
    }
}

#[test]
#[ignore = "make test-all"]
fn a_replay_to_another_topic_sends_the_unprocessed_event_only_with_the_as_is_flag() {
    let bed = Bed::new(Db::Postgres);
    let mut relay = bed.relay(&(ANY_OUTBOX.edit("<topic>", "<name>.${aggregate_type}") + DEAD_LETTERS));
    relay.start_ready();
    let event = Event::of("[1, 2]").key("a");
    bed.app().emit(&event);
    relay.wait_settled(1);
    let to = ["1", "--again", "--to", &bed.events()];
    replay(&relay, &to, 0, "1 published");
    replay(&relay, &[&to[..], &["--as-is"]].concat(), 0, "1 published");
    assert_eq!(bed.values(2), ["[1, 2]", &event.message()]);

    let filter = "processors:\n    - {type: filter, outboxes: true, where: {aggregate_id: {in: [b]}}}";
    relay.rewrite(&bed.fill(&(ANY_OUTBOX.edit("processors:", filter) + DEAD_LETTERS)));
    replay(
        &relay,
        &["--all", "--again"],
        1,
        "left out: the pipeline file skips its event",
    );
}

#[test]
#[ignore = "make test-all"]
fn a_change_of_an_ordinary_table_is_replayed_in_its_envelope() {
    let bed = Bed::new(Db::Postgres);
    bed.app().run("CREATE TABLE orders (id int PRIMARY KEY, region text)");
    let mended = ordinary_tables("public.orders") + DEAD_LETTERS;
    let mut relay = bed.relay(&mended.edit("<topic>", "<name>.${after.region}"));
    relay.start_ready();
    bed.app().run("INSERT INTO orders VALUES (1, NULL); DELETE FROM orders");
    relay.wait_settled(2);
    relay.rewrite(&bed.fill(&mended));
    replay(&relay, &["--all"], 0, "2 published");
    let mut reader = bed.reader(&["events"]);
    let records = reader.until("both changes", |records| records.len() >= 2);
    for (record, kept) in records.iter().zip(relay.letters("dead.sqlite")) {
        assert_eq!(
            (record.key.as_deref(), record.value.as_deref()),
            (kept.letter.key.as_deref(), kept.letter.value.as_deref())
        );
    }
}

#[test]
#[ignore = "make test-all"]
fn dlq_replay_validates_events_against_a_schema_registered_after_they_failed() {
    let registry = Target::new(|request, _| {
        if request.path.ends_with("/types") {
            Answer::Full(200, String::new(), r#"["JSON"]"#.to_owned())
        } else {
            Answer::Full(
                404,
                String::new(),
                r#"{"error_code": 40401, "message": "no such subject"}"#.to_owned(),
            )
        }
    });
    let validate = format!(
        "processors:\n    - {{type: validate, schemas: {{registry: {{url: '{}', subject: orders}}}}}}",
        registry.url()
    );
    let bed = Bed::new(Db::Postgres);
    let mut relay = bed.relay(&(ANY_OUTBOX.edit("processors:", &validate) + DEAD_LETTERS));
    relay.start_ready();
    bed.app().emit_all(&[Event::of("1"), Event::of("true")]).unwrap();
    relay.wait_settled(2);
    relay.stop();
    registry.behave(|_, _| Answer::Hold);
    let ended = replay(&relay, &["--all", "--timeout", "300ms"], 1, "0 published");
    assert!(ended.stderr.contains("the schema registry gave no answer"), "{ended:?}");
    registry.let_go();
    let schema =
        r#"{"subject": "orders", "version": 1, "id": 1, "schemaType": "JSON", "schema": "{\"type\": \"integer\"}"}"#;
    registry.behave(|_, _| Answer::Full(200, String::new(), schema.to_owned()));
    replay(&relay, &["--all"], 1, "1 published, 1 failed");
    assert_eq!(bed.values(1), ["1"]);
}

#[test]
fn a_refused_record_is_not_replayed_past_a_newer_mask() {
    let bed = Bed::new(Db::Postgres);
    bed.kafka
        .create_topic(&bed.events(), 1, &[("max.message.bytes", "1000")]);
    let unmasked = format!("{ANY_OUTBOX}{DEAD_LETTERS}");
    let mask = "processors:\n    - {type: mask, rules: [{path: payload.email, action: replace, value: hidden}]}";
    let mut relay = bed.relay(&unmasked);
    let event = Event::of(format!(
        r#"{{"email": "a@example.org", "pad": "{}"}}"#,
        "x".repeat(2000)
    ));
    relay.run_once();
    bed.app().emit(&event.clone().key("a"));
    relay.run_once();
    relay.rewrite(&bed.fill(&unmasked.edit("processors:", mask)));
    bed.app().emit(&event.key("b"));
    relay.run_once();

    let to = ["--all", "--to", &bed.topic("again")];
    let ended = replay(&relay, &to, 1, "1 published, 1 failed, 0 left out");
    assert!(format!("{ended:?}").contains("`replace payload.email`"), "{ended:?}");
    let mut reader = bed.reader(&["again"]);
    assert!(reader.exactly(1)[0].value_text().unwrap().contains("hidden"));
    replay(
        &relay,
        &[&to[..], &["--masked", "yes"]].concat(),
        0,
        "0 failed, 0 left out",
    );
}
