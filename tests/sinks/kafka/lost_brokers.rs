//! The clients find the cluster again after all its brokers were away.

use crate::support::faults::proxy::Proxy;
use crate::support::relay::Relay;
use crate::support::server::OwnServer;
use crate::support::{ANY_OUTBOX, Bed, DEADLINE, Db, EditText, Event, eventually};

const AWAY: &str = "no Kafka broker answers";

/// A running pipeline with its checkpoint in Kafka. Its broker advertises another address than the configured one.
struct ProxiedCluster {
    relay: Relay,
    bed: Bed,
    configured: Proxy,
    advertised: Proxy,
    broker: OwnServer,
}

fn advertise(proxy: &Proxy) -> String {
    format!("advertised.listeners=PLAINTEXT://{}", proxy.address())
}

impl ProxiedCluster {
    fn start(exactly_once: bool) -> Self {
        let advertised = Proxy::new();
        let broker = OwnServer::kafka(&advertise(&advertised));
        advertised.forward_to(&broker.brokers());
        let configured = Proxy::start(&broker.brokers());
        let bed = Bed::with(Db::Postgres, None, Some(&broker));
        let sink = format!("'{}', exactly_once: {exactly_once}", configured.address());
        let pipeline =
            ANY_OUTBOX.edit("'<brokers>'", &sink) + "  checkpoint: {type: kafka, config: {topic: positions}}\n";
        let mut relay = bed.relay(&pipeline);
        relay.start_ready();
        bed.app().emit(&Event::of("1"));
        bed.wait_done_to_the_end(&relay);
        Self {
            relay,
            bed,
            configured,
            advertised,
            broker,
        }
    }

    fn begin_outage(&mut self) {
        self.relay.expect_error("the checkpoint cannot be saved");
        self.configured.cut();
        self.advertised.cut();
        self.bed.app().emit(&Event::of("2"));
        self.relay.wait_not_ready(AWAY);
    }

    fn assert_recovers(&mut self) {
        self.relay.wait_published(2);
        self.bed.wait_done_to_the_end(&self.relay);
        self.relay.wait_ready();
    }
}

#[test]
#[ignore = "make test-all"]
fn events_and_checkpoints_flow_after_an_outage_although_the_configured_broker_is_gone() {
    for exactly_once in [false, true] {
        let mut cluster = ProxiedCluster::start(exactly_once);
        cluster.begin_outage();
        cluster.advertised.heal();
        cluster.assert_recovers();
    }
}

#[test]
fn a_new_producer_reaches_the_cluster_although_the_configured_broker_is_gone() {
    let bed = Bed::new(Db::Postgres);
    let (usual, small) = (bed.fill("<name>.usual"), bed.fill("<name>.small"));
    bed.kafka.create_topic(&usual, 1, &[]);
    // A topic with a lower limit makes the sink replace its producer.
    bed.kafka.create_topic(&small, 1, &[("max.message.bytes", "10000")]);
    let configured = Proxy::start(&bed.kafka.brokers);
    let pipeline = ANY_OUTBOX.edit("<brokers>", &configured.address());
    let mut relay = bed.relay(&pipeline.edit("<topic>", "<name>.${event_type}"));
    relay.start_ready();
    bed.app().emit(&Event::of("1").key("a").event_type("usual"));
    relay.wait_published(1);
    configured.cut();
    bed.app().emit(&Event::of("2").key("a").event_type("small"));
    relay.wait_published(2);
}

#[test]
#[ignore = "make test-all"]
fn the_clients_follow_a_cluster_that_moves_behind_the_configured_address() {
    let moved = Proxy::new();
    let mut cluster = ProxiedCluster::start(false);
    cluster.begin_outage();
    moved.forward_to(&cluster.broker.brokers());
    cluster.broker.restart_with(&advertise(&moved));
    cluster.configured.heal();
    cluster.assert_recovers();
}

#[test]
#[ignore = "make test-all"]
fn exactly_once_logs_an_outage_once() {
    let mut cluster = ProxiedCluster::start(true);
    cluster.begin_outage();
    eventually(DEADLINE, "an outage that outlasts several probes", || {
        cluster.relay.metric("tailpost_oldest_unpublished_seconds", &[]) >= 20.0
    });
    let log = cluster.relay.log();
    let warnings = log
        .lines()
        .filter(|line| line.contains("waiting for Kafka") && line.contains(AWAY));
    assert_eq!(warnings.count(), 1, "{log}");
    cluster.advertised.heal();
    cluster.assert_recovers();
}
