//! The forms that the libraries' own consumers expect, and the masks inside them.

use serde_json::{Value, json};

use super::{libraries, pipeline_of};
use crate::support::beds::kept_rows;
use crate::support::relay::Relay;
use crate::support::{Bed, DEAD_LETTERS, Db, EditText};

fn masking(pipeline: &str, path: &str) -> String {
    let mask = format!("processors: [{{type: mask, rules: [{{path: {path}, action: replace, value: hidden}}]}}, ");
    pipeline.edit("processors: [", &mask)
}

#[test]
#[ignore = "make test-all"]
fn masking_applies_to_the_payload_nested_in_an_eventuate_wrapper() {
    for path in ["payload.totalCents", "payload.payload.totalCents"] {
        let bed = Bed::new(Db::Postgres);
        let (pipeline, _) = libraries(Db::Postgres)[4].prepare(&bed);
        bed.relay(&kept_rows::with_start(
            &bed,
            &masking(&pipeline, path),
            "{backfill: true}",
        ))
        .run_once();
        let wrapper: Value = serde_json::from_str(&bed.values(1)[0]).unwrap();
        assert_eq!(wrapper["payload"], r#"{"orderId":42,"totalCents":"hidden"}"#, "{path}");
    }
}

#[test]
#[ignore = "make test-all"]
fn a_scheduled_message_is_dead_lettered_masked_and_can_be_replayed() {
    let bed = Bed::new(Db::Postgres);
    let (pipeline, second_row) = libraries(Db::Postgres)[2].prepare(&bed);
    let mut relay = bed.relay(&(masking(&pipeline, "payload.TotalCents") + DEAD_LETTERS + super::SKIP));
    relay.run_once();
    bed.app().run(&second_row.edit("cap-kafka-key", "cap-delaytime"));
    relay.run_once();
    let letter = relay.command(&["dlq", "show"], &["1"]).stdout;
    assert!(letter.contains("hidden") && !letter.contains(":4399"), "{letter}");
    let ended = relay.command(&["dlq", "replay"], &["--all"]);
    assert_eq!(ended.code, 0, "{ended:?}");
    assert_eq!(bed.values(1), [r#"{"OrderId":43,"TotalCents":"hidden"}"#]);
}

#[test]
#[ignore = "make test-all"]
fn masstransit_keeps_its_envelope_around_the_masked_message() {
    let bed = Bed::new(Db::Postgres);
    let masstransit = &libraries(Db::Postgres)[0];
    let pipeline =
        masking(&masstransit.prepare(&bed).0, "payload.totalCents").edit("layout:", "keep_envelope: true, layout:");
    bed.relay(&kept_rows::with_start(&bed, &pipeline, "{backfill: true}"))
        .run_once();
    let record = bed.reader(&["events"]).exactly(1)[0].clone();
    let envelope: Value = serde_json::from_str(record.value_text().unwrap()).unwrap();
    assert_eq!(envelope["message"], json!({"orderId": 42, "totalCents": "hidden"}));
    assert_eq!(envelope["messageId"], masstransit.id);
    assert_eq!(record.header("own-topic"), Some("Shop.Contracts:OrderPlaced"));
    assert_eq!(record.header("Content-Type"), Some("application/vnd.masstransit+json"));
}

#[test]
#[ignore = "make test-all"]
fn masstransit_with_binary_guids_is_published() {
    let bed = Bed::new(Db::Mysql);
    bed.app().run(
        r#"CREATE TABLE box (SequenceNumber serial PRIMARY KEY, OutboxId binary(16), MessageId binary(16), Body text);
           INSERT INTO box VALUES (1, X'2e3500004e8a2af12abb08df636cee3c', X'2e3500004e8a2af1ea4608df636cf04f',
             '{"messageType": ["urn:message:Shop:Placed"], "message": {}}')"#,
    );
    bed.relay(&pipeline_of(&bed, "masstransit", "box")).run_once();
    let mut reader = bed.reader(&["events"]);
    assert_eq!(
        reader.exactly(1)[0].header("MessageId"),
        Some("2e350000-4e8a-2af1-ea46-08df636cf04f")
    );
}

/// An envelope of Wolverine with one header, as an SQL literal.
fn envelope(name: &str, value: &str, message: &str) -> String {
    let length = |text: &str| char::from(u8::try_from(text.len()).unwrap());
    let bytes = format!(
        "{}{name}{}{value}{}\0\0\0{message}",
        length(name),
        length(value),
        length(message)
    );
    let digits: Vec<String> = bytes.bytes().map(|byte| format!("{byte:02x}")).collect();
    format!("'\\xb9994cac6d63df4801000000{}'", digits.concat())
}

#[test]
#[ignore = "make test-all"]
fn the_wolverine_layout_supports_tombstones_group_ids_and_named_brokers() {
    let bed = Bed::new(Db::Postgres);
    bed.app().run(&format!(
        "CREATE TABLE box (id text PRIMARY KEY, destination text, body bytea); \
         INSERT INTO box VALUES ('1', 'kafka://topic/orders', {}), ('2', 'emea://topic/orders', {})",
        envelope(
            "message-type",
            "Wolverine.Kafka.KafkaTombstone",
            r#"{"key":"customer-42"}"#
        ),
        envelope("group-id", "order-7", "{}")
    ));
    let pipeline =
        pipeline_of(&bed, "wolverine", "box").edit("layout:", "key: '${group_id}', named_brokers: [emea], layout:");
    bed.relay(&kept_rows::with_start(&bed, &pipeline, "{backfill: true}"))
        .run_once();
    let mut reader = bed.reader(&["events"]);
    let records: Vec<_> = reader
        .exactly(2)
        .iter()
        .map(|record| (record.key_text(), record.value_text()))
        .collect();
    assert_eq!(records, [(Some("customer-42"), None), (Some("order-7"), Some("{}"))]);
}

#[test]
#[ignore = "make test-all"]
fn masstransit_keeps_the_routing_key_beside_the_exchange() {
    let bed = Bed::new(Db::Postgres);
    let pipeline = libraries(Db::Postgres)[0]
        .prepare(&bed)
        .0
        .edit("layout:", "keep_envelope: true, key: '${exchange}', layout:");
    bed.app()
        .run(r#"UPDATE "OutboxMessage" SET "Properties" = '{"RMQ-RoutingKey": "eu"}'"#);
    bed.relay(&kept_rows::with_start(&bed, &pipeline, "{backfill: true}"))
        .run_once();
    let record = bed.reader(&["events"]).exactly(1)[0].clone();
    assert_eq!(
        (record.header("own-topic"), record.key_text()),
        (Some("eu"), Some("Shop.Contracts:OrderPlaced"))
    );
}

/// Runs MassTransit's first row, changed by these assignments, through a pipeline that keeps the envelope.
fn enveloped(bed: &Bed, assignments: &str) -> Relay {
    let pipeline = masking(&libraries(Db::Postgres)[0].prepare(bed).0, "headers.SourceAddress")
        .edit("layout:", "keep_envelope: true, layout:");
    bed.app().run(&format!(r#"UPDATE "OutboxMessage" SET {assignments}"#));
    let mut relay = bed.relay(&kept_rows::with_start(
        bed,
        &(pipeline + DEAD_LETTERS),
        "{backfill: true}",
    ));
    relay.run_once();
    relay
}

#[test]
#[ignore = "make test-all"]
fn the_masstransit_envelope_has_masked_addresses_and_keeps_the_json_types_of_headers() {
    let bed = Bed::new(Db::Postgres);
    enveloped(
        &bed,
        r#""Body" = "Body"::jsonb || '{"headers": {"n": 5, "list": [true]}}'"#,
    );
    let envelope: Value = serde_json::from_str(&bed.values(1)[0]).unwrap();
    assert_eq!(envelope["sourceAddress"], "hidden");
    assert_eq!(envelope["headers"], json!({"n": 5, "list": [true]}));
}

#[test]
#[ignore = "make test-all"]
fn a_masstransit_dead_letter_keeps_its_enqueue_time_and_fifo_group() {
    let bed = Bed::new(Db::Postgres);
    let relay = enveloped(
        &bed,
        r#""EnqueueTime" = '2031-05-05 12:00Z', "Properties" = '{"SQS-GroupId": "order-7"}'"#,
    );
    let letter = relay.command(&["dlq", "show"], &["1"]).stdout;
    assert!(letter.contains("2031-05-05"), "{letter}");
    assert_eq!(relay.command(&["dlq", "replay"], &["--all"]).code, 0);
    assert_eq!(bed.reader(&["events"]).exactly(1)[0].key_text(), Some("order-7"));
}
