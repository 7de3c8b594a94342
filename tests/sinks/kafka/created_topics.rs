//! The topics that tailpost creates survive the loss of a broker.

use rdkafka::ClientConfig;
use rdkafka::consumer::{BaseConsumer, Consumer};

use crate::support::server::OwnServer;
use crate::support::{ANY_OUTBOX, Bed, DEADLINE, Db, EditText, Event, eventually};

#[test]
fn on_three_brokers_with_kafkas_defaults_each_topic_gets_three_replicas() {
    let first = OwnServer::kafka("");
    let _others = ["2", "3"].map(|node| OwnServer::start("kafka", &[("JOINS", first.name()), ("NODE", node)]));
    let client: BaseConsumer = ClientConfig::new()
        .set("bootstrap.servers", first.brokers())
        .create()
        .unwrap();
    let metadata = || client.fetch_metadata(None, DEADLINE).unwrap();
    eventually(DEADLINE, "three brokers", || metadata().brokers().len() == 3);
    let bed = Bed::with(Db::Postgres, None, Some(&first));
    let stores = "  checkpoint: {type: kafka, config: {topic: positions}}\n";
    let mut relay =
        bed.relay(&(ANY_OUTBOX.edit("'<brokers>'", "'<brokers>', create_topics: {partitions: 1}") + stores));
    relay.start_ready();
    bed.app().emit(&Event::of("1"));
    bed.wait_done_to_the_end(&relay);
    let metadata = metadata();
    for name in [&bed.events(), "positions"] {
        let topic = metadata.topics().iter().find(|topic| topic.name() == name).unwrap();
        assert_eq!(topic.partitions()[0].replicas().len(), 3, "{name}");
        assert_eq!(bed.kafka.topic_config(name, "min.insync.replicas"), "2", "{name}");
    }
}
