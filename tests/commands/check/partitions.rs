//! Partitions that would reorder or repeat events.

use rdkafka::ClientConfig;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};

use super::pipeline;
use crate::support::{Bed, DEADLINE, Db, EditText};

#[test]
fn check_finds_moving_keys_in_the_topics_of_a_template_or_route_without_a_row() {
    let bed = Bed::new(Db::Postgres);
    bed.app()
        .run("CREATE TABLE o (id int PRIMARY KEY, kind text, aggregate_id text, payload text)");
    let topic = bed.topic("placed");
    bed.kafka.create_topic(&topic, 6, &[]);
    let producer: BaseProducer = ClientConfig::new()
        .set("bootstrap.servers", &bed.kafka.brokers)
        .create()
        .unwrap();
    for key in 0..30 {
        producer
            .send(BaseRecord::to(&topic).key(&key.to_string()).payload("{}"))
            .unwrap();
    }
    producer.flush(DEADLINE).unwrap();
    for rule in [
        "topic: '<name>.${kind}'",
        "route: {by: kind, regex: '(.*)', replacement: '<name>.${1}'}",
    ] {
        let file = pipeline(rule).edit("stdout, config: {", "kafka, config: {brokers: '<brokers>', ");
        bed.relay(&file)
            .checked(1, &[&topic, "of 30 present keys", "partitioner: consistent_random"]);
        let mended = file.edit("id: out", "id: out, client_conf: {partitioner: consistent_random}");
        bed.relay(&mended)
            .checked(0, &["the partitioner fits the keys of 1 topic"]);
    }
}

#[test]
fn an_outbox_whose_rows_move_between_partitions_is_refused_unless_permitted() {
    const CAUSE: &str = "moves a row to another partition";
    for (key, inner_key, is_refused) in [
        ("LIST ((shipped IS NULL))", "RANGE (id)", true),
        ("RANGE (created_at)", "LIST (status)", true),
        ("LIST (tenant)", "RANGE (created_at, published_at)", false),
    ] {
        let bed = Bed::new(Db::Postgres);
        bed.app().run(&format!(
            "CREATE TABLE o (id int, payload json, tenant text, status text, created_at timestamptz, shipped timestamptz,
               published_at timestamptz DEFAULT now()) PARTITION BY {key};
             CREATE TABLE part PARTITION OF o DEFAULT PARTITION BY {inner_key};
             CREATE TABLE leaf PARTITION OF part DEFAULT"
        ));
        let mut relay = bed.relay(&pipeline("topic: events"));
        assert_eq!(
            relay.checked(is_refused.into(), &[]).contains(CAUSE),
            is_refused,
            "{key}"
        );
        if is_refused {
            relay.start();
            relay.wait_halted(&[CAUSE, "on_update"]);
            bed.relay(&pipeline("topic: events, on_update: skip")).start_ready();
        }
    }
}
