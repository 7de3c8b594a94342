//! An event that cannot be delivered is dead-lettered with its bytes and the reason, and the other events are
//! delivered. If a dead letter cannot be stored, the pipeline stops and loses nothing.

use std::collections::HashSet;

use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use crate::support::kafka::Record;
use crate::support::kafka::acl::{self, AUTHORIZER};
use crate::support::relay::Relay;
use crate::support::server::OwnServer;
use crate::support::{Bed, DEADLINE, Db, EditText, Event, eventually, over_each};

const PIPELINE: &str = "
apiVersion: tailpost/v1
kind: Pipeline
metadata: {name: <name>}
spec:
  source: {type: <type>, config: {<source>, outbox: {<outbox>}, max_message_bytes: 256KiB}}
  processors:
    - {type: outbox, topic: '<name>.${event_type}', raw_payload: true, strict: true, additional_headers: {x-topic: topic}}
  sinks:
    - {type: kafka, config: {id: k1, brokers: '<brokers>', client_conf: {<client_conf>}}}
  dead_letter: {type: kafka, config: {topic: '<name>.dead', oversized: <oversized>}}
";

/// Records over this are too large for the bed's topic of events.
const TOPIC_LIMIT: usize = 60_000;

fn good(number: usize) -> Event {
    Event::of(number.to_string())
        .aggregate_type("Order")
        .event_type("events")
        .key((number % 10).to_string())
}

fn payload(size: usize) -> String {
    // Text that lz4 does not make smaller.
    let noise: String = (0..size).map(|_| char::from(rand::random_range(b'a'..=b'z'))).collect();
    format!(r#""cell-1 {noise}""#)
}

/// An event whose topic name is not valid in Kafka.
fn unroutable() -> Event {
    Event {
        topic: Some("kept".to_owned()),
        ..Event::of(r#"{"cell-1": 1}"#)
            .id("event-1")
            .aggregate_type("Order")
            .event_type("sold out")
            .key("5")
    }
}

/// An event that lacks a field that `strict` requires.
fn invalid() -> Event {
    Event::of(r#"{"cell-1": 2}"#).event_type("events").key("5")
}

fn too_large() -> Event {
    Event::of(payload(TOPIC_LIMIT + 10_000))
        .aggregate_type("Order")
        .event_type("events")
        .key("5")
}

fn too_large_for_the_source() -> Event {
    Event::of(payload(300_000))
        .aggregate_type("Order")
        .event_type("events")
        .key("5")
}

/// Writes events in one transaction.
fn write(bed: &Bed, events: &[Event]) {
    let mut app = bed.app();
    app.begin();
    app.emit_all(events).unwrap();
    app.commit();
}

fn pipeline(bed: &Bed, oversized: &str, client_conf: &str) -> String {
    bed.fill(PIPELINE)
        .edit("<oversized>", oversized)
        .edit("<client_conf>", client_conf)
}

/// Changes a pipeline to write records, dead letters and position in one transaction.
fn transactional(bed: &Bed, pipeline: &str) -> String {
    let checkpoint = "  checkpoint: {type: kafka, config: {topic: '<name>.positions', replication_factor: 1}}\n";
    pipeline.edit("id: k1", "id: k1, exactly_once: true") + &bed.fill(checkpoint)
}

/// The records' numbers in the order of their first delivery, and the number of repeated deliveries.
fn first_times(records: &[Record], number: impl Fn(&Record) -> usize) -> (Vec<usize>, usize) {
    let mut seen = HashSet::new();
    let numbers = records.iter().map(number);
    let first_times: Vec<usize> = numbers.filter(|number| seen.insert(*number)).collect();
    let again = records.len() - first_times.len();
    (first_times, again)
}

fn payload_number(record: &Record) -> usize {
    record.value_text().unwrap().parse().expect("a number")
}

/// Creates the event topic and the dead-letter topic with these size limits, and starts the relay.
fn started(bed: &Bed, limits: [usize; 2], pipeline: &str) -> Relay {
    for (topic, limit) in ["events", "dead"].into_iter().zip(limits) {
        let limit = limit.to_string();
        bed.kafka
            .create_topic(&bed.topic(topic), 1, &[("max.message.bytes", &limit)]);
    }
    let mut relay = bed.relay(pipeline);
    relay.start();
    relay.wait_ready();
    relay
}

const ROOMY: usize = 1_000_000;

/// The payloads that arrived, parsed as numbers.
fn arrived(bed: &Bed, count: usize) -> Vec<usize> {
    let mut reader = bed.reader(&["events"]);
    reader.exactly(count).iter().map(payload_number).collect()
}

/// The dead letters, of which there must be exactly `count`.
fn letters(bed: &Bed, count: usize) -> Vec<Record> {
    bed.reader(&["dead"]).exactly(count).to_vec()
}

/// The values of these `tailpost-dlq-` headers.
fn said<'a, const N: usize>(letter: &'a Record, names: [&str; N]) -> [Option<&'a str>; N] {
    names.map(|name| letter.header(&format!("tailpost-dlq-{name}")))
}

/// Checks the headers that every dead letter has, and returns the text of its error header.
fn assert_common<'a>(bed: &Bed, letter: &'a Record, why: [&str; 3]) -> &'a str {
    let [reason, detail, attempts] = why.map(Some);
    assert_eq!(
        said(letter, ["reason", "detail", "attempts", "pipeline", "source"]),
        [reason, detail, attempts, Some(&bed.name), Some("src1")]
    );
    let [time, position, event_id, error] = said(letter, ["time", "position", "event-id", "error"]).map(Option::unwrap);
    assert!(
        time.len() == 24 && time.starts_with("20") && time.ends_with('Z'),
        "{time}"
    );
    assert!(!position.is_empty());
    // The same id that the record has, or would have had.
    assert_eq!(letter.header("df-event-id"), Some(event_id));
    assert!(!error.contains("cell-"), "the payload is in the error: {error}");
    assert!(letter.timestamp_ms > 1_600_000_000_000, "{}", letter.timestamp_ms);
    error
}

/// Checks that the dead letter contains the whole event, as it must if the event never became a record.
fn assert_whole(bed: &Bed, letter: &Record, event: &Event) {
    let value = letter.value_text().unwrap();
    match bed.db() {
        Db::Postgres => {
            assert_eq!(value, event.message());
            assert_eq!(said(letter, ["prefix", "table"]), [Some("outbox"), None]);
        }
        _ => {
            let mut row: Value = serde_json::from_str(value).expect("an object");
            row.as_object_mut().unwrap().remove("number").expect("the row's number");
            let payload = event.payload.as_deref().unwrap();
            let expected = json!({
                "id": event.id, "aggregate_type": event.aggregate_type, "aggregate_id": event.aggregate_id,
                "event_type": event.event_type, "topic": event.topic,
                // MariaDB's JSON is text.
                "payload": match bed.db() {
                    Db::Mariadb => json!(payload),
                    _ => serde_json::from_str(payload).unwrap(),
                },
            });
            assert_eq!(row, expected);
            let table = format!("{}.outbox", bed.name);
            assert_eq!(said(letter, ["prefix", "table"]), [None, Some(table.as_str())]);
        }
    }
    assert_eq!(letter.key_text(), event.aggregate_id.as_deref());
}

over_each!(three_poison_messages_among_ten_thousand_are_dead_lettered_and_the_others_arrive_in_order:
    #[ignore] postgres, #[ignore] mysql, #[ignore] mariadb);
fn three_poison_messages_among_ten_thousand_are_dead_lettered_and_the_others_arrive_in_order(db: Db) {
    const COUNT: usize = 9_997;
    let bed = Bed::new(db);
    let mut relay = started(&bed, [TOPIC_LIMIT, ROOMY], &pipeline(&bed, "halt", ""));
    let large = too_large();
    let mut events: Vec<Event> = (0..COUNT).map(good).collect();
    events.insert(7_500, invalid());
    events.insert(5_000, large.clone());
    events.insert(2_500, unroutable());
    for events in events.chunks(1000) {
        write(&bed, events);
    }
    relay.wait_settled(COUNT as u64 + 3);
    assert_eq!(relay.published(), COUNT as u64);
    let reasons = ["poison_message", "permanent_failure", "schema_validation_failed"];
    assert_eq!(reasons.map(|reason| relay.dead_lettered(reason)), [1, 1, 1]);
    // The large record was detected before it was sent, so no batch was refused.
    assert_eq!(relay.metric("tailpost_restarts_total", &[]), 0.0);
    assert_eq!(arrived(&bed, COUNT), (0..COUNT).collect::<Vec<_>>());

    let letters = letters(&bed, 3);
    let events = bed.events();
    let error = assert_common(&bed, &letters[0], ["poison_message", "unroutable", "0"]);
    assert!(error.contains("kafka does not allow"), "{error}");
    assert_whole(&bed, &letters[0], &unroutable());
    assert_eq!(said(&letters[0], ["event-id", "topic"]), [Some("event-1"), None]);
    let kept = ["df-aggregate-type", "df-aggregate-id", "df-event-type", "x-topic"];
    assert_eq!(
        kept.map(|name| letters[0].header(name)),
        ["Order", "5", "sold out", "kept"].map(Some)
    );

    let error = assert_common(&bed, &letters[1], ["permanent_failure", "too_large", "1"]);
    assert!(error.contains("over its max.message.bytes of 60000"), "{error}");
    assert_eq!(letters[1].value_text(), large.payload.as_deref());
    assert_eq!(letters[1].key_text(), Some("5"));
    assert_eq!(said(&letters[1], ["topic", "stub"]), [Some(events.as_str()), None]);
    assert_eq!(letters[1].header("df-event-type"), Some("events"));

    let error = assert_common(&bed, &letters[2], ["schema_validation_failed", "invalid", "0"]);
    assert!(error.contains("`aggregate_type`"), "{error}");
    assert_whole(&bed, &letters[2], &invalid());
    assert_eq!(said(&letters[2], ["topic"]), [Some(events.as_str())]);
    // The event has no id of its own, so its id is its position.
    let [position, event_id] = said(&letters[2], ["position", "event-id"]);
    assert_eq!(position, event_id);

    assert_eq!(relay.count_log("event dead-lettered"), 3);
    assert!(!relay.log().contains("cell-"), "a payload is in the log");
    relay.sigterm();
    assert_eq!(relay.wait_exit(DEADLINE), 0);
    relay.start_with(&["--once"]);
    assert_eq!(relay.wait_exit(DEADLINE), 0);
    assert_eq!(bed.reader(&["events", "dead"]).exactly(COUNT + 3).len(), COUNT + 3);
}

over_each!(changes_of_non_outbox_tables_are_dead_lettered_as_full_change_events:
    #[ignore] postgres, #[ignore] mysql, #[ignore] mariadb);
fn changes_of_non_outbox_tables_are_dead_lettered_as_full_change_events(db: Db) {
    let bed = Bed::new(db);
    bed.app()
        .run("CREATE TABLE orders (id INT PRIMARY KEY, region VARCHAR(20))");
    let pipeline = PIPELINE.edit("outbox: {<outbox>}", "tables: [<schema>.orders]").edit(
        "brokers: '<brokers>'",
        "brokers: '<brokers>', topic: '<name>.${after.region}'",
    );
    let pipeline = bed
        .fill(&pipeline)
        .edit("<oversized>", "halt")
        .edit("<client_conf>", "");
    let mut relay = started(&bed, [ROOMY, ROOMY], &pipeline);
    bed.app().run(
        "INSERT INTO orders VALUES (1, 'events');
         INSERT INTO orders VALUES (2, NULL);
         UPDATE orders SET region = 'not allowed' WHERE id = 1;
         DELETE FROM orders WHERE id = 1;
         INSERT INTO orders VALUES (3, 'events')",
    );
    relay.wait_settled(5);
    bed.reader(&["events"]).exactly(2);
    let letters = letters(&bed, 3);
    let shown: Vec<Value> = letters
        .iter()
        .map(|letter| {
            let value: Value = serde_json::from_str(letter.value_text().unwrap()).unwrap();
            let table = letter.header("tailpost-dlq-table").unwrap();
            let table = table.rsplit_once('.').unwrap().1;
            json!([value["op"], value["after"], letter.key_text(), table])
        })
        .collect();
    assert_eq!(
        shown,
        [
            json!(["c", {"id": 2, "region": null}, r#"{"id":2}"#, "orders"]),
            json!(["u", {"id": 1, "region": "not allowed"}, r#"{"id":1}"#, "orders"]),
            json!(["d", null, r#"{"id":1}"#, "orders"]),
        ]
    );
    assert!(
        letters
            .iter()
            .all(|letter| letter.header("tailpost-dlq-detail") == Some("unroutable"))
    );
}

/// The broker refuses some of many records, and with them the rest of their batches. `meanwhile` runs once the relay
/// knows the topic.
fn refused_in_batches(bed: &Bed, relay: &mut Relay, meanwhile: impl FnOnce(), culprit: fn() -> Event, why: [&str; 2]) {
    const COUNT: usize = 1000;
    write(bed, &[good(0)]);
    relay.wait_published(1);
    meanwhile();
    let mut events: Vec<Event> = (1..COUNT).map(good).collect();
    // One refused record alone and two in a row, surrounded by other records of their key.
    let culprits = [culprit(), culprit(), culprit()];
    for (at, event) in [800, 500, 500].into_iter().zip(&culprits) {
        events.insert(at, event.clone());
    }
    write(bed, &events);
    relay.wait_settled(COUNT as u64 + 3);
    assert_eq!(relay.published(), COUNT as u64);
    assert_eq!(relay.dead_lettered("permanent_failure"), 3);
    assert!(
        relay.metric("tailpost_events_failed_total", &[]) > 3.0,
        "no batch was refused"
    );
    // Records that were acknowledged since the last boundary are repeated, but the first deliveries are in order.
    let (numbers, _) = first_times(bed.reader(&["events"]).all(), payload_number);
    assert_eq!(numbers, (0..COUNT).collect::<Vec<_>>());
    let letters = letters(bed, 3);
    for (letter, event) in letters.iter().zip([2, 1, 0].map(|at: usize| &culprits[at])) {
        assert_common(bed, letter, ["permanent_failure", why[0], why[1]]);
        assert_eq!(letter.value_text(), event.payload.as_deref());
        assert_eq!(letter.key_text(), event.aggregate_id.as_deref());
    }
    // The search has ended: later records are sent in batches again.
    let restarts = relay.metric("tailpost_restarts_total", &[]);
    // Each refused record can fail four times: in its batch, in two rounds of square-root-sized groups, and alone.
    assert!(restarts <= 12.0, "{restarts} sessions for three culprits");
    write(bed, &(0..COUNT).map(good).collect::<Vec<_>>());
    relay.wait_published(2 * COUNT as u64);
    assert_eq!(relay.metric("tailpost_restarts_total", &[]), restarts);
}

/// A setting that makes batches hold more than one record.
const GATHERING: &str = "linger.ms: 5";

#[test]
#[ignore = "make test-all"]
fn compressed_records_that_are_too_large_are_dead_lettered_without_a_restart() {
    let bed = Bed::new(Db::Postgres);
    let pipeline = pipeline(&bed, "halt", &format!("{GATHERING}, compression.type: lz4"));
    let mut relay = started(&bed, [TOPIC_LIMIT, ROOMY], &pipeline);
    write(
        &bed,
        &[good(0), too_large(), too_large(), good(1), too_large(), good(2)],
    );
    relay.wait_settled(6);
    assert_eq!(bed.values(3), ["0", "1", "2"]);
    for letter in letters(&bed, 3) {
        assert_common(&bed, &letter, ["permanent_failure", "too_large", "1"]);
    }
    assert_eq!(relay.metric("tailpost_restarts_total", &[]), 0.0);
}

over_each!(a_record_that_is_too_large_since_its_topic_was_altered_is_found_and_dead_lettered:
    #[ignore] postgres, #[ignore] mysql);
fn a_record_that_is_too_large_since_its_topic_was_altered_is_found_and_dead_lettered(db: Db) {
    let bed = Bed::new(db);
    let mut relay = started(&bed, [ROOMY, ROOMY], &pipeline(&bed, "halt", GATHERING));
    let limit = TOPIC_LIMIT.to_string();
    let lower = || {
        bed.kafka.alter_topic(&bed.events(), &[("max.message.bytes", &limit)]);
    };
    // One attempt only: by the time the record is sent alone, the relay has read the new limit.
    refused_in_batches(&bed, &mut relay, lower, too_large, ["too_large", "1"]);
}

#[test]
#[ignore = "make test-all"]
fn a_record_that_the_broker_refuses_is_found_and_dead_lettered() {
    let broker = OwnServer::kafka(AUTHORIZER);
    let bed = Bed::with(Db::Postgres, None, Some(&broker));
    let pipeline = pipeline(&bed, "halt", &format!("{GATHERING}, batch.size: {}", TOPIC_LIMIT / 2));
    acl::create_with_hidden_setting(
        &bed.kafka,
        &bed.events(),
        ("max.message.bytes", &TOPIC_LIMIT.to_string()),
    );
    bed.kafka.create_topic(&bed.topic("dead"), 1, &[]);
    let mut relay = bed.relay(&pipeline);
    relay.start();
    relay.wait_ready();
    // One attempt only: the refusals lower the assumed limit, until the sink itself tries the record alone.
    refused_in_batches(&bed, &mut relay, || (), too_large, ["too_large", "1"]);
}

fn a_partition_that_is_missing_is_dead_lettered(exactly_once: bool) {
    let bed = Bed::new(Db::Postgres);
    let named = "strict: true, columns: {partition: aggregate_id}";
    let mut pipeline = pipeline(&bed, "halt", GATHERING).edit("strict: true", named);
    if exactly_once {
        pipeline = transactional(&bed, &pipeline);
    }
    // Each topic has one partition.
    let mut relay = started(&bed, [ROOMY, ROOMY], &pipeline);
    let mut events: Vec<Event> = (0..100).map(|number| good(number).key("0")).collect();
    events.insert(50, good(1000).key("1"));
    write(&bed, &events);
    relay.wait_settled(101);
    assert_eq!(relay.published(), 100);
    assert_eq!(relay.dead_lettered("permanent_failure"), 1);
    let (numbers, _) = first_times(bed.committed_reader(&["events"]).all(), payload_number);
    assert_eq!(numbers, (0..100).collect::<Vec<_>>());
    let letters = letters(&bed, 1);
    let [detail, error] = said(&letters[0], ["detail", "error"]);
    assert_eq!(detail, Some("refused"));
    assert!(
        error
            .unwrap()
            .contains("the partition that the event names does not exist"),
        "{error:?}"
    );
    // Later events are not held up.
    write(&bed, &[good(100).key("0")]);
    relay.wait_published(101);
}

#[test]
#[ignore = "make test-all"]
fn an_event_that_names_a_partition_that_is_missing_is_dead_lettered() {
    a_partition_that_is_missing_is_dead_lettered(false);
}

#[test]
#[ignore = "make test-all"]
fn an_event_that_names_a_partition_that_is_missing_is_dead_lettered_in_a_transaction() {
    a_partition_that_is_missing_is_dead_lettered(true);
}

/// A dead letter in the middle of a transaction is too large for the dead-letter topic too. The pipeline stops until
/// the topic accepts it.
fn halts_until_there_is_room(client_conf: &str, limit: usize, make_room: impl FnOnce(&Bed, &mut Relay), text: &str) {
    let bed = Bed::new(Db::Postgres);
    let mut relay = started(&bed, [TOPIC_LIMIT, limit], &pipeline(&bed, "halt", client_conf));
    let large = too_large();
    let mut events: Vec<Event> = (0..100).map(good).collect();
    events.insert(50, large.clone());
    events.insert(10, unroutable());
    write(&bed, &events);
    let texts = [text, "raise max.message.bytes", "`dead_letter.config.oversized: stub`"];
    let error = relay.wait_halted(&texts);
    assert!(error.contains(&format!("topic `{}`", bed.topic("dead"))), "{error}");
    assert_eq!(arrived(&bed, 50), (0..50).collect::<Vec<_>>());
    // A restart halts again, and repeats nothing.
    relay.start();
    relay.wait_halted(&texts);
    arrived(&bed, 50);
    letters(&bed, 1);
    make_room(&bed, &mut relay);
    relay.start();
    relay.wait_published(50);
    assert_eq!(arrived(&bed, 100), (0..100).collect::<Vec<_>>());
    let letters = letters(&bed, 2);
    assert_common(&bed, &letters[1], ["permanent_failure", "too_large", "1"]);
    assert_eq!(letters[1].value_text(), large.payload.as_deref());
}

#[test]
#[ignore = "make test-all"]
fn a_dead_letter_over_its_topic_limit_halts_until_the_limit_is_raised() {
    let raise = |bed: &Bed, _: &mut Relay| {
        bed.kafka
            .alter_topic(&bed.topic("dead"), &[("max.message.bytes", "1000000")]);
    };
    halts_until_there_is_room("", TOPIC_LIMIT, raise, "is also too large for the dead-letter topic");
}

#[test]
#[ignore = "make test-all"]
fn a_record_over_the_producer_limit_halts_until_the_limit_is_raised() {
    let raise = |bed: &Bed, relay: &mut Relay| relay.rewrite(&pipeline(bed, "halt", ""));
    halts_until_there_is_room(
        "message.max.bytes: 50000",
        ROOMY,
        raise,
        "message.max.bytes, if client_conf sets it",
    );
}

/// Dead-letters an event as a stub, in the middle of other events.
fn stores_a_stub(client_conf: &str, limit: usize, exactly_once: bool) {
    let bed = Bed::new(Db::Postgres);
    let mut pipeline = pipeline(&bed, "stub", client_conf);
    if exactly_once {
        pipeline = transactional(&bed, &pipeline);
    }
    let mut relay = started(&bed, [TOPIC_LIMIT, limit], &pipeline);
    let large = too_large();
    let mut events: Vec<Event> = (0..100).map(good).collect();
    events.insert(50, large.clone());
    write(&bed, &events);
    // Wait first: in at-least-once mode, a dead letter that is sent before the refusal is known would be repeated.
    relay.wait_settled(101);
    write(&bed, &[unroutable()]);
    relay.wait_settled(102);
    assert_eq!(relay.published(), 100);
    let (numbers, again) = first_times(bed.committed_reader(&["events"]).all(), payload_number);
    assert_eq!(numbers, (0..100).collect::<Vec<_>>());
    assert!(again == 0 || !exactly_once, "{again} came again");
    let mut reader = bed.committed_reader(&["dead"]);
    let letters = reader.all();
    assert_eq!(letters.len(), 2);
    let stub = &letters[0];
    assert_eq!(
        said(stub, ["reason", "detail", "stub"]),
        ["permanent_failure", "too_large", "true"].map(Some)
    );
    let value = large.payload.as_deref().unwrap();
    let hash: String = Sha256::digest(value).iter().map(|byte| format!("{byte:02x}")).collect();
    let size = value.len().to_string();
    assert_eq!(
        said(stub, ["size", "sha256"]),
        [Some(size.as_str()), Some(hash.as_str())]
    );
    assert_eq!((stub.value.as_deref(), stub.key_text()), (Some(&b""[..]), Some("5")));
    assert_eq!(stub.header("df-aggregate-type"), Some("Order"));
    assert_whole(&bed, &letters[1], &unroutable());
}

#[test]
#[ignore = "make test-all"]
fn a_dead_letter_over_its_topic_limit_is_stored_without_its_value_if_configured() {
    stores_a_stub("", TOPIC_LIMIT, false);
}

#[test]
#[ignore = "make test-all"]
fn an_oversized_compressed_dead_letter_is_stored_without_its_value() {
    stores_a_stub(&format!("{GATHERING}, compression.type: lz4"), TOPIC_LIMIT, false);
}

#[test]
#[ignore = "make test-all"]
fn with_exactly_once_an_oversized_record_is_dead_lettered_once_without_its_value() {
    stores_a_stub(&format!("{GATHERING}, compression.type: lz4"), TOPIC_LIMIT, true);
}

#[test]
#[ignore = "make test-all"]
fn a_record_over_the_producer_limit_is_dead_lettered_without_its_value_if_configured() {
    stores_a_stub("message.max.bytes: 50000", ROOMY, false);
}

over_each!(an_event_over_the_source_limit_can_be_dead_lettered_only_without_its_value:
    #[ignore] postgres, #[ignore] mysql, #[ignore] mariadb);
fn an_event_over_the_source_limit_can_be_dead_lettered_only_without_its_value(db: Db) {
    let bed = Bed::new(db);
    let mut relay = started(&bed, [ROOMY, ROOMY], &pipeline(&bed, "halt", ""));
    write(&bed, &[good(0), too_large_for_the_source(), good(1)]);
    relay.wait_halted(&[
        "over the limit of 262144",
        "its bytes were discarded",
        "`dead_letter.config.oversized: stub`",
    ]);
    arrived(&bed, 1);
    relay.rewrite(&pipeline(&bed, "stub", ""));
    relay.start();
    relay.wait_settled(2);
    assert_eq!(arrived(&bed, 2), [0, 1]);
    let letters = letters(&bed, 1);
    let stub = &letters[0];
    assert_eq!(
        said(stub, ["reason", "detail", "stub", "sha256", "topic"]),
        [Some("poison_message"), Some("oversized"), Some("true"), None, None]
    );
    let [size, event_id, position] = said(stub, ["size", "event-id", "position"]).map(Option::unwrap);
    assert!(size.parse::<u64>().unwrap() > 300_000, "{size}");
    assert_eq!(event_id, position);
    let table = format!("{}.outbox", bed.name);
    let origin = match db {
        Db::Postgres => [Some("outbox"), None],
        _ => [None, Some(table.as_str())],
    };
    assert_eq!(said(stub, ["prefix", "table"]), origin);
    assert_eq!((stub.value.as_deref(), stub.key.as_deref()), (Some(&b""[..]), None));
}

#[test]
#[ignore = "make test-all"]
fn delivery_waits_until_a_missing_dead_letter_topic_is_created() {
    let bed = Bed::new(Db::Postgres);
    bed.kafka.create_topic(&bed.events(), 1, &[]);
    let mut relay = bed.relay(&pipeline(&bed, "halt", "allow.auto.create.topics: false"));
    relay.start();
    relay.wait_ready();
    write(&bed, &[good(0), unroutable(), good(1)]);
    let missing = format!("topic `{}` does not exist", bed.topic("dead"));
    relay.wait_not_ready(&missing);
    assert!(relay.wait_log(&missing).contains("create"), "{}", relay.log());
    // No event overtakes the dead letter, and a kill loses nothing.
    assert_eq!(arrived(&bed, 1), [0]);
    relay.sigkill();
    relay.start();
    relay.wait_not_ready(&missing);
    bed.kafka.create_topic(&bed.topic("dead"), 1, &[]);
    relay.wait_ready();
    eventually(DEADLINE, "the dead letter is stored", || {
        relay.dead_lettered("poison_message") == 1
    });
    let mut reader = bed.reader(&["events"]);
    let records = reader.until("the last event", |records| {
        records.iter().any(|record| record.value_text() == Some("1"))
    });
    // The first event is repeated if the kill came before its position was saved.
    let values: Vec<_> = records.iter().map(|record| record.value_text().unwrap()).collect();
    assert!(values == ["0", "1"] || values == ["0", "0", "1"], "{values:?}");
    assert_whole(&bed, &letters(&bed, 1)[0], &unroutable());
}

#[test]
#[ignore = "make test-all"]
fn delivery_waits_for_write_permission_on_the_dead_letter_topic() {
    let broker = OwnServer::kafka(AUTHORIZER);
    let bed = Bed::with(Db::Postgres, None, Some(&broker));
    let mut relay = started(&bed, [ROOMY, ROOMY], &pipeline(&bed, "halt", ""));
    acl::allow(&bed.kafka.brokers, &bed.topic("dead"), "User:somebody-else");
    write(&bed, &[good(0)]);
    relay.wait_published(1);
    write(&bed, &[unroutable(), good(1)]);
    let dead = format!("topic `{}`", bed.topic("dead"));
    let alert = relay.wait_alert("denied");
    assert!(alert.contains(&dead) && alert.contains("allow the user"), "{alert}");
    assert_eq!(arrived(&bed, 1), [0]);
    acl::allow(&bed.kafka.brokers, &bed.topic("dead"), "User:ANONYMOUS");
    eventually(DEADLINE, "the dead letter is stored", || {
        relay.dead_lettered("poison_message") == 1
    });
    relay.wait_published(2);
    let mut reader = bed.reader(&["events"]);
    let values: Vec<_> = reader.all().iter().map(|record| record.value_text().unwrap()).collect();
    assert!(values == ["0", "1"] || values == ["0", "0", "1"], "{values:?}");
    assert_whole(&bed, &letters(&bed, 1)[0], &unroutable());
}

/// Kills the relay at each of these failpoints, while every third event is a dead letter. Returns how many records and
/// dead letters were repeated.
fn killed_around_dead_letters(bed: &Bed, pipeline: &str, points: &[&str]) -> usize {
    const COUNT: usize = 300;
    let mut relay = started(bed, [TOPIC_LIMIT, ROOMY], pipeline);
    // This saves a position before the events, from which the later starts go on.
    relay.stop();
    relay.run_once();
    let is_dead = |number: usize| number.is_multiple_of(3);
    let event = |number: usize| match number {
        number if is_dead(number) => good(number).event_type("sold out").id(number.to_string()),
        number => good(number).id(number.to_string()),
    };
    let events: Vec<Event> = (0..COUNT).map(event).collect();
    for events in events.chunks(30) {
        write(bed, events);
    }
    for point in points {
        relay.arm(Some(point));
        relay.start();
        relay.wait_killed();
    }
    relay.arm(None);
    relay.run_once();
    let mut repeated = 0;
    for (topic, dead) in [("events", false), ("dead", true)] {
        let mut reader = bed.committed_reader(&[topic]);
        let (numbers, again) = first_times(reader.all(), |record| {
            let id = record.header("df-event-id").unwrap();
            let number = id.parse().unwrap();
            if dead {
                assert_eq!(record.header("tailpost-dlq-event-id"), Some(id));
                assert_whole(bed, record, &events[number]);
            }
            number
        });
        let expected: Vec<usize> = (0..COUNT).filter(|number| is_dead(*number) == dead).collect();
        assert_eq!(numbers, expected, "of {topic}");
        repeated += again;
    }
    repeated
}

over_each!(kills_while_storing_dead_letters_cause_duplicates_but_no_loss: #[ignore] postgres, #[ignore] mysql);
fn kills_while_storing_dead_letters_cause_duplicates_but_no_loss(db: Db) {
    let bed = Bed::new(db);
    // `send` counts records and dead letters. The kills come after a dead letter, before one, and in the steps that
    // follow the acknowledgements.
    let points = [
        "send:1",
        "send:2",
        "send:40",
        "send:101",
        "ack:1",
        "before_save:1",
        "after_save:1",
        "ack:3",
    ];
    let repeated = killed_around_dead_letters(&bed, &pipeline(&bed, "halt", ""), &points);
    assert!(repeated > 0, "no kill came between an ack and its save");
}

over_each!(exactly_once_stores_each_dead_letter_once_despite_kills: #[ignore] postgres, #[ignore] mysql);
fn exactly_once_stores_each_dead_letter_once_despite_kills(db: Db) {
    let bed = Bed::new(db);
    let pipeline = transactional(&bed, &pipeline(&bed, "halt", ""));
    let points = [
        "send:1",
        "send:2",
        "send:40",
        "before_commit:1",
        "after_commit:1",
        "send:101",
        "ack:1",
    ];
    assert_eq!(killed_around_dead_letters(&bed, &pipeline, &points), 0, "came again");
}

#[test]
#[ignore = "make test-all"]
fn a_record_for_a_missing_topic_is_dead_lettered_and_the_others_arrive() {
    let bed = Bed::new(Db::Postgres);
    let pipeline = pipeline(&bed, "halt", "allow.auto.create.topics: false");
    let mut relay = started(&bed, [ROOMY, ROOMY], &pipeline);
    let nowhere = good(7).event_type("nowhere");
    write(&bed, &[good(0), nowhere.clone(), good(1)]);
    relay.wait_settled(3);
    assert_eq!(arrived(&bed, 2), [0, 1]);
    let letters = letters(&bed, 1);
    let error = assert_common(&bed, &letters[0], ["permanent_failure", "unknown_topic", "1"]);
    assert!(error.contains("does not exist"), "{error}");
    let topic = bed.topic("nowhere");
    assert_eq!(said(&letters[0], ["topic"]), [Some(topic.as_str())]);
    assert_eq!(letters[0].value_text(), nowhere.payload.as_deref());
}
