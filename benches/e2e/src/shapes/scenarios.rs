//! The measured combinations of delay, topics, brokers and guarantee.

use super::cluster::OwnBrokers;
use super::topic_set::{Layout, ONE_TOPIC};
use crate::latency::{RATES, Rate};
use crate::pipeline::Delivery;

/// A program that sends the scenario's events.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Side {
    Tailpost,
    /// tailpost sends the same events to one topic.
    OneTopic,
    /// tailpost with `producer: librdkafka`.
    Librdkafka,
    TunedDebezium,
    Debezium,
    /// Only for latencies: a Kafka client without a database, which writes to one partition, one request at a time.
    PlainClient,
    /// One of the other builds of tailpost.
    Build(usize),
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
    /// The measured side, then its baseline, then any others.
    pub sides: &'static [Side],
    pub events: u64,
    /// The rates at which the latency is measured.
    pub rates: &'static [Rate],
}

impl Scenario {
    /// The end of Debezium's drain is found by offsets, which a transaction's markers also use.
    pub fn has_backlog(&self) -> bool {
        self.delivery == Delivery::AtLeastOnce || !self.sides.contains(&Side::TunedDebezium)
    }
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
    sides: &[Side::Tailpost, Side::OneTopic],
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
    sides: &[Side::Tailpost, Side::TunedDebezium, Side::Debezium, Side::PlainClient],
    // tailpost needs at least 3 s for these.
    events: 1_400_000,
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

pub const ALL: [Scenario; 18] = [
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
        name: "zones-librdkafka",
        sides: &[Side::Tailpost, Side::Librdkafka],
        events: 500_000,
        rates: &[Rate::new(2_000, 2)],
        ..ZONES
    },
    Scenario {
        name: "zones-exactly-once",
        delivery: Delivery::ExactlyOnce,
        events: 100_000,
        sides: &[Side::Tailpost, Side::TunedDebezium, Side::Librdkafka],
        rates: &[Rate::new(400, 2)],
        ..ZONES
    },
    Scenario {
        name: "peers-replicated",
        title: "3 brokers, 20 topics of 12 partitions",
        round_trip_ms: 0,
        sides: PEERS.sides,
        ..REPLICATED
    },
    Scenario {
        name: "peers-topics",
        title: "5,000 topics, loopback",
        sides: PEERS.sides,
        ..TOPICS
    },
    REPLICATED,
    TOPICS,
];
