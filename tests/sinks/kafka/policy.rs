//! A cluster with a policy for new topics.

use crate::support::kafka::broker_node::BrokerNode;
use crate::support::server::Postgres;
use crate::support::{ANY_OUTBOX, EditText, Emit, TestBed, as_logged};

const SENTENCE: &str = "This name belongs to the platform team (PolicyViolation)";

fn with_checkpoint(topic: &str, sink_keys: &str) -> String {
    let pipeline = ANY_OUTBOX.edit("id: k1", &format!("id: k1{sink_keys}"));
    format!("{pipeline}  checkpoint: {{type: kafka, config: {{topic: <name>.{topic}}}}}\n")
}

#[test]
#[ignore = "make test-all"]
fn topic_creation_refused_by_a_broker_policy_falls_back_or_quotes_the_refusal() {
    let broker = BrokerNode::with_policy();
    for sink_keys in ["", ", exactly_once: true"] {
        let bed = TestBed::on(Postgres::shared(), &broker.brokers());
        let mut refused = bed.relay(&with_checkpoint("reserved", sink_keys));
        let line = format!(
            "create checkpoint topic `{}`: {SENTENCE}. Remedy: create it by hand with cleanup.policy=compact",
            bed.topic("reserved")
        );
        refused.checked(1, &[&line]);
        let error = refused.fails();
        assert!(error.contains(&as_logged(&line)), "{error}");

        let mut relay = bed.relay(&with_checkpoint("positions", sink_keys));
        relay.checked(0, &[]);
        relay.start_ready();
        // `check` has created nothing.
        let created = relay.wait_log("checkpoint topic created");
        assert!(created.contains("Segments must have 50 MiB at least"), "{created}");
        assert_eq!(
            bed.kafka.topic_config(&bed.topic("positions"), "cleanup.policy"),
            "compact"
        );
        bed.app().emit("outbox", r#"{"payload": 1}"#);
        assert_eq!(bed.values(1), ["1"]);
        relay.stop();
    }

    let bed = TestBed::on(Postgres::shared(), &broker.brokers());
    let creating = ANY_OUTBOX.edit(
        "id: k1",
        "id: k1, create_topics: {partitions: 1, replication_factor: 1}",
    );
    let mut relay = bed.relay(&creating.edit("<topic>", "<name>.reserved"));
    let line = format!(
        "create topic `{}`: {SENTENCE}. Remedy: change create_topics",
        bed.topic("reserved")
    );
    relay.checked(1, &[&line]);
    relay.start_ready();
    bed.app().emit("outbox", r#"{"payload": 1}"#);
    relay.wait_not_ready(&line);
}

#[test]
fn check_shows_the_broker_error_if_a_topic_could_not_be_created() {
    let bed = TestBed::new();
    let creating = |replicas| format!(", create_topics: {{partitions: 1, replication_factor: {replicas}}}");
    let checked = bed
        .relay(&with_checkpoint("positions, replication_factor: 3", &creating(3)))
        .checked(1, &[]);
    for topic in [bed.topic("positions"), bed.events()] {
        let line = format!("topic `{topic}`: Unable to replicate the partition 3 time(s)");
        assert!(checked.contains(&line), "{checked}");
    }
    let relay = bed.relay(&with_checkpoint("positions", &creating(1)));
    // The second check would find a topic that the first had created.
    for _ in 0..2 {
        relay.checked(0, &["does not exist; it is created when the first event comes"]);
    }
}
