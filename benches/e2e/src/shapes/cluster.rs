//! Kafka brokers behind delaying proxies.

use std::time::Duration;

use crate::error::BenchError;
use crate::kafka::Broker;
use crate::process::BrokerProcesses;
use crate::proxy::Proxy;
use crate::servers::{OwnServer, variable};

const FIRST: &str = "kafka@bench1";

/// The brokers that a scenario starts for itself.
#[derive(Debug, Clone, Copy)]
pub struct OwnBrokers {
    pub count: i32,
    /// Whether the scenario's round trip lies between the brokers, as between zones. Otherwise it lies between the
    /// measured program and the brokers.
    pub are_apart: bool,
}

impl OwnBrokers {
    fn settings(self) -> String {
        let (count, common) = (self.count, std::env::var("KAFKA_OPTS").unwrap_or_default());
        let listener = if self.are_apart { "PROXIED" } else { "PLAINTEXT" };
        format!(
            "{common} default.replication.factor={count} transaction.state.log.replication.factor={count} \
             inter.broker.listener.name={listener}"
        )
    }
}

pub struct Cluster {
    /// The benchmark's own connection, which has no delay.
    pub broker: Broker,
    pub replicas: i32,
    /// Empty for the run's broker.
    pub processes: BrokerProcesses,
    /// The address for the measured program. The brokers advertise their proxies to a client that came through one.
    address: String,
    _proxies: Vec<Proxy>,
    _servers: Vec<OwnServer>,
}

impl Cluster {
    /// Uses the run's warm broker. A round trip of 0 means no proxy.
    pub fn shared(round_trip_ms: u64) -> Result<Self, BenchError> {
        let (direct, proxy) = (variable("TAILPOST_TEST_KAFKA")?, proxy(variable, round_trip_ms)?);
        Ok(Self {
            broker: Broker::connect(&direct)?,
            replicas: 1,
            processes: BrokerProcesses::default(),
            address: proxy.as_ref().map_or(direct, |proxy| proxy.address.clone()),
            _proxies: Vec::from_iter(proxy),
            _servers: Vec::new(),
        })
    }

    /// Starts new brokers. Each has a replica of every partition.
    pub fn start(brokers: OwnBrokers, round_trip_ms: u64) -> Result<Self, BenchError> {
        let settings = ("KAFKA_OPTS", &*brokers.settings());
        let mut servers = vec![OwnServer::start(FIRST, &[settings])?];
        for node in 2..=brokers.count {
            let variables = [settings, ("KAFKA_JOINS", FIRST), ("KAFKA_NODE", &node.to_string())];
            servers.push(OwnServer::start(&format!("kafka@bench{node}"), &variables)?);
        }
        let (mut proxies, mut pids) = (Vec::new(), Vec::new());
        for server in &servers {
            pids.extend(server.pid()?);
            proxies.extend(proxy(|name| server.variable(name), round_trip_ms)?);
        }
        let (direct, far) = (servers[0].address(), proxies.first().filter(|_| !brokers.are_apart));
        Ok(Self {
            broker: Broker::connect(direct)?,
            replicas: brokers.count,
            processes: BrokerProcesses(pids),
            address: far.map_or(direct, |proxy| &proxy.address).to_owned(),
            _proxies: proxies,
            _servers: servers,
        })
    }

    pub fn address(&self) -> &str {
        &self.address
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
