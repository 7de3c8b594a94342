//! A topic with fewer replicas in sync than its `min.insync.replicas`.

use crate::support::kafka::broker_node::BrokerNode;
use crate::support::relay::Relay;
use crate::support::server::Postgres;
use crate::support::{ANY_OUTBOX, DEADLINE, EditText, Emit, TestBed, as_logged, eventually, heavy};

/// A running pipeline, one of whose topics needs both brokers.
struct Demanding {
    relay: Relay,
    bed: TestBed,
    cause: String,
}

impl Demanding {
    /// `topic` is the one that needs both brokers.
    fn start(brokers: &str, sink_keys: &str, topic: &str) -> Self {
        let bed = TestBed::on(Postgres::shared(), brokers);
        let sink = format!("id: k1, create_topics: {{partitions: 1, replication_factor: 2}}{sink_keys}");
        let checkpoint = "  checkpoint: {type: kafka, config: {topic: <name>.positions, replication_factor: 2}}\n";
        let mut relay = bed.relay(&(ANY_OUTBOX.edit("id: k1", &sink) + checkpoint));
        relay.expect_error("librdkafka");
        relay.expect_error("the checkpoint cannot be saved");
        relay.start_ready();
        bed.app().emit("outbox", r#"{"aggregate_id": "a", "payload": 1}"#);
        relay.wait_published(1);
        let policy = if topic == "positions" { "compact" } else { "delete" };
        let topic = bed.topic(topic);
        bed.kafka
            .alter_topic(&topic, &[("min.insync.replicas", "2"), ("cleanup.policy", policy)]);
        let cause = format!(
            "partition 0 of topic `{topic}` has 1 of 2 replicas in sync, expected 2 (min.insync.replicas). Remedy: \
             start the brokers"
        );
        Self { relay, bed, cause }
    }
}

#[test]
fn too_few_in_sync_replicas_are_reported_and_delivery_waits_for_them() {
    let _heavy = heavy();
    let [first, mut second] = BrokerNode::pair();
    let exactly_once = ", exactly_once: true, client_conf: {transaction.timeout.ms: 600000}";
    let mut pipelines = [
        ("", "events"),
        (exactly_once, "events"),
        ("", "positions"),
        (exactly_once, "positions"),
    ]
    .map(|(sink_keys, topic)| Demanding::start(&first.brokers(), sink_keys, topic));
    second.stop();
    for Demanding { relay, bed, cause } in &pipelines {
        eventually(DEADLINE, "`check` fails for the replicas", || {
            let checked = relay.command(&["check"], &[]);
            checked.code == 1 && checked.stdout.contains(cause)
        });
        bed.app().emit("outbox", r#"{"aggregate_id": "a", "payload": 2}"#);
    }
    for Demanding { relay, cause, .. } in &mut pipelines {
        relay.wait_not_ready(cause);
        relay.wait_log(&as_logged(cause));
        eventually(DEADLINE, "the status has the cause", || {
            relay.status().to_string().contains(&*cause)
        });
    }
    second.start();
    for (at, Demanding { relay, bed, .. }) in pipelines.iter_mut().enumerate() {
        let mut reader = bed.committed_reader(&["events"]);
        let records = reader.until("both events", |records| {
            records.iter().any(|record| record.value_text() == Some("2"))
        });
        let mut values = Vec::from_iter(records.iter().filter_map(|record| record.value_text()));
        // If the broker is away until the checkpoint's transaction times out, the unsaved event is sent again.
        if at == 2 {
            values.dedup();
        }
        assert_eq!(values, ["1", "2"]);
        relay.wait_ready();
    }
}

#[test]
#[ignore = "make test-all"]
fn many_partitions_that_lack_replicas_do_not_hold_up_a_healthy_topic() {
    let _heavy = heavy();
    let [first, mut second] = BrokerNode::pair();
    let bed = TestBed::on(Postgres::shared(), &first.brokers());
    let sink = "id: k1, create_topics: {partitions: 140, replication_factor: 2}";
    let mut relay = bed.relay(&ANY_OUTBOX.edit("id: k1", sink).edit("<topic>", "<name>.${to}"));
    relay.expect_error("librdkafka");
    relay.start_ready();
    let emit = |topic: &str, count: u32| {
        let event = format!("json_build_object('to', '{topic}', 'aggregate_id', n, 'payload', n)::text");
        let sql = format!("SELECT pg_logical_emit_message(true, 'outbox', {event}) FROM generate_series(1, {count}) n");
        bed.app().batch_execute(&sql).unwrap();
    };
    emit("stuck", 1500);
    relay.wait_published(1500);
    bed.kafka
        .alter_topic(&bed.topic("stuck"), &[("min.insync.replicas", "2")]);
    second.stop();
    bed.kafka.create_topic(&bed.events(), 1, &[]);
    emit("stuck", 1500);
    emit("events", 1);
    assert_eq!(bed.values(1), ["1"]);
}
