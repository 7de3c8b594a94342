//! The measured combinations of delay, topics, brokers and guarantee.

use super::cluster::OwnBrokers;
use super::topic_set::{Layout, ONE_TOPIC};
use crate::latency::{RATES, Rate};
use crate::pipeline::Delivery;

/// The second side of a comparison.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Baseline {
    /// tailpost sends the same events to one topic.
    OneTopic,
    /// tailpost sends the same events to as many topics, without transactions.
    AtLeastOnce,
    /// Debezium sends the same events to as many topics.
    Debezium,
}

/// A scenario has the rows `NAME-backlog` and `NAME-latency`.
pub struct Scenario {
    pub name: &'static str,
    pub title: &'static str,
    pub round_trip_ms: u64,
    pub layout: Layout,
    /// `None` uses the run's broker.
    pub own_brokers: Option<OwnBrokers>,
    pub delivery: Delivery,
    pub baseline: Baseline,
    pub events: u64,
    /// The rates at which the latency is measured.
    pub rates: &'static [Rate],
}

const PARTITIONS: Scenario = Scenario {
    name: "partitions",
    title: "20 ms away",
    round_trip_ms: 20,
    layout: Layout {
        topics: 20,
        partitions: 12,
    },
    own_brokers: None,
    delivery: Delivery::AtLeastOnce,
    baseline: Baseline::OneTopic,
    events: 300_000,
    rates: &[Rate::new(1_000, 1)],
};
const REPLICATED: Scenario = Scenario {
    name: "replicated",
    title: "3 brokers, 3 replicas, 5 ms away",
    round_trip_ms: 5,
    own_brokers: Some(OwnBrokers {
        count: 3,
        are_apart: false,
    }),
    events: 200_000,
    rates: &[Rate::new(200, 2)],
    ..PARTITIONS
};
/// The topics get their own broker, because their deletion would keep the run's broker busy during later rows.
const TOPICS: Scenario = Scenario {
    name: "topics",
    title: "loopback, thousands of topics",
    round_trip_ms: 0,
    layout: Layout {
        topics: 5_000,
        partitions: 1,
    },
    own_brokers: Some(OwnBrokers {
        count: 1,
        are_apart: false,
    }),
    rates: &[],
    ..PARTITIONS
};
const PEERS: Scenario = Scenario {
    name: "peers-20ms",
    title: "20 topics of 12 partitions, 20 ms away",
    baseline: Baseline::Debezium,
    events: 500_000,
    ..PARTITIONS
};
/// A cluster as production has it: each write waits for a replica in another zone.
const ZONES: Scenario = Scenario {
    name: "peers-zones",
    title: "5 topics of 12 partitions, replicas 5 ms apart",
    round_trip_ms: 5,
    layout: Layout {
        topics: 5,
        partitions: 12,
    },
    own_brokers: Some(OwnBrokers {
        count: 2,
        are_apart: true,
    }),
    // The highest rate is first, because it warms the servers up soonest.
    rates: &[Rate::new(2_000, 2), Rate::new(400, 2), Rate::new(100, 2)],
    ..PEERS
};

pub const ALL: [Scenario; 17] = [
    PARTITIONS,
    Scenario {
        name: "partitions-exactly-once",
        title: "20 ms away, exactly once",
        delivery: Delivery::ExactlyOnce,
        ..PARTITIONS
    },
    Scenario {
        name: "network-loopback",
        title: "loopback",
        round_trip_ms: 0,
        ..PARTITIONS
    },
    Scenario {
        name: "network-2ms",
        title: "2 ms away",
        round_trip_ms: 2,
        ..PARTITIONS
    },
    Scenario {
        name: "network-5ms",
        title: "5 ms away",
        round_trip_ms: 5,
        ..PARTITIONS
    },
    Scenario {
        name: "peers-loopback",
        title: "1 topic of 6 partitions, loopback",
        round_trip_ms: 0,
        layout: ONE_TOPIC,
        events: 1_000_000,
        rates: RATES,
        ..PEERS
    },
    Scenario {
        name: "peers-partitions",
        title: "20 topics of 12 partitions, loopback",
        round_trip_ms: 0,
        rates: &[Rate::new(4_000, 2), Rate::new(1_000, 1)],
        ..PEERS
    },
    Scenario {
        name: "peers-2ms",
        title: "20 topics of 12 partitions, 2 ms away",
        round_trip_ms: 2,
        ..PEERS
    },
    Scenario {
        name: "peers-5ms",
        title: "20 topics of 12 partitions, 5 ms away",
        round_trip_ms: 5,
        ..PEERS
    },
    PEERS,
    Scenario {
        name: "peers-one-topic",
        title: "1 topic of 6 partitions, 20 ms away",
        layout: ONE_TOPIC,
        ..PEERS
    },
    ZONES,
    Scenario {
        name: "zones-exactly-once",
        delivery: Delivery::ExactlyOnce,
        baseline: Baseline::AtLeastOnce,
        rates: &[Rate::new(400, 2), Rate::new(100, 2)],
        ..ZONES
    },
    Scenario {
        name: "peers-replicated",
        title: "3 brokers, 20 topics of 12 partitions",
        round_trip_ms: 0,
        baseline: Baseline::Debezium,
        ..REPLICATED
    },
    Scenario {
        name: "peers-topics",
        title: "5,000 topics, loopback",
        baseline: Baseline::Debezium,
        ..TOPICS
    },
    REPLICATED,
    TOPICS,
];
