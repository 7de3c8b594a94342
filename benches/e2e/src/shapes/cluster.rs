//! Kafka brokers behind delaying proxies.

use std::time::Duration;

use crate::error::BenchError;
use crate::kafka::Broker;
use crate::proxy::Proxy;
use crate::servers::{OwnServer, variable};

const FIRST: &str = "kafka@bench1";

pub struct Cluster {
    /// The benchmark's own connection, which has no delay.
    pub broker: Broker,
    pub replicas: i32,
    proxies: Vec<Proxy>,
    _servers: Vec<OwnServer>,
}

impl Cluster {
    /// Uses the run's warm broker. A round trip of 0 means no proxy.
    pub fn shared(round_trip_ms: u64) -> Result<Self, BenchError> {
        Ok(Self {
            broker: Broker::connect(&variable("TAILPOST_TEST_KAFKA")?)?,
            replicas: 1,
            proxies: Vec::from_iter(proxy(variable, round_trip_ms)?),
            _servers: Vec::new(),
        })
    }

    /// Starts new brokers. Each has a replica of every partition, and they reach each other without a delay.
    pub fn start(brokers: i32, round_trip_ms: u64) -> Result<Self, BenchError> {
        let mut servers = vec![OwnServer::start(FIRST, &[])?];
        for node in 2..=brokers {
            let variables = [("KAFKA_JOINS", FIRST), ("KAFKA_NODE", &node.to_string())];
            servers.push(OwnServer::start(&format!("kafka@bench{node}"), &variables)?);
        }
        let mut proxies = Vec::new();
        for server in &servers {
            proxies.extend(proxy(|name| server.variable(name), round_trip_ms)?);
        }
        Ok(Self {
            broker: Broker::connect(servers[0].address())?,
            replicas: brokers,
            proxies,
            _servers: servers,
        })
    }

    /// The address for the measured program. The brokers advertise their proxies to a client that came through one.
    pub fn address(&self) -> &str {
        self.proxies
            .first()
            .map_or(&self.broker.address, |proxy| &proxy.address)
    }
}

fn proxy(
    variable: impl Fn(&str) -> Result<String, BenchError>,
    round_trip_ms: u64,
) -> Result<Option<Proxy>, BenchError> {
    if round_trip_ms == 0 {
        return Ok(None);
    }
    let (listen, broker) = (
        variable("TAILPOST_TEST_KAFKA_PROXY")?,
        variable("TAILPOST_TEST_KAFKA_PROXIED")?,
    );
    Proxy::start(&listen, &broker, Duration::from_millis(round_trip_ms)).map(Some)
}
