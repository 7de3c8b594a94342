//! The brokers of a run, each behind a link that can be disturbed.

use std::time::Duration;

use crate::support::faults::proxy::Proxy;
use crate::support::server::OwnServer;

pub const CLUSTER_PARTITIONS: i32 = 240;
/// Half of a round trip.
const CLUSTER_LATENCY: Duration = Duration::from_micros(2500);
const REPLICATED: &str = "default.replication.factor=3 min.insync.replicas=2 transaction.state.log.replication.factor=3 \
                          transaction.state.log.min.isr=2 broker.session.timeout.ms=4000";

pub struct LinkedBroker {
    pub link: Proxy,
    pub server: OwnServer,
}

/// Whether `make chaos CLUSTER=1` asks for three distant brokers with many replicated partitions.
pub fn is_cluster_wanted() -> bool {
    super::number("TAILPOST_CHAOS_CLUSTER").is_some_and(|wanted| wanted > 0)
}

pub fn start_brokers() -> Vec<LinkedBroker> {
    if !is_cluster_wanted() {
        // The broker advertises the proxy's address to its clients.
        let link = Proxy::new();
        let server = OwnServer::kafka(&format!("advertised.listeners=PLAINTEXT://{}", link.address()));
        link.forward_to(&server.brokers());
        return vec![LinkedBroker { link, server }];
    }
    let first = start_cluster_node(&[]);
    let [second, third] = ["2", "3"].map(|node| start_cluster_node(&[("JOINS", first.server.name()), ("NODE", node)]));
    vec![first, second, third]
}

/// The addresses of the links, for a pipeline file.
pub fn link_addresses(brokers: &[LinkedBroker]) -> String {
    Vec::from_iter(brokers.iter().map(|broker| broker.link.address())).join(",")
}

fn start_cluster_node(membership: &[(&str, &str)]) -> LinkedBroker {
    let options = format!("{REPLICATED} num.partitions={CLUSTER_PARTITIONS}");
    let server = OwnServer::start(
        "kafka",
        &[&[("OPTS", options.as_str()), ("PROXIED", "1")], membership].concat(),
    );
    let link = Proxy::with_latency(&server.variable("TAILPOST_TEST_KAFKA_PROXY"), CLUSTER_LATENCY);
    link.forward_to(&server.variable("TAILPOST_TEST_KAFKA_PROXIED"));
    LinkedBroker { link, server }
}
