//! A test's own Redis or Valkey server.

use redis::{FromRedisValue, RedisResult};

use super::{Queue, record};
use crate::support::kafka::Record;
use crate::support::server::OwnServer;
use crate::support::{DEADLINE, eventually};

pub struct Redis(OwnServer);

impl Redis {
    /// `product` is `redis` or `valkey`. The server takes texts of up to 1 MiB.
    pub fn start(product: &str, options: &str) -> Self {
        Self(OwnServer::start(
            product,
            &[("OPTS", &format!("--proto-max-bulk-len 1mb {options}"))],
        ))
    }

    /// A server from before Redis 6.2.
    pub fn old() -> Self {
        Self(OwnServer::start("redis", &[("OLD", "1")]))
    }

    pub fn replica_of(primary: &Self) -> Self {
        let replica = Self::start("redis", &format!("--replicaof 127.0.0.1 {}", primary.port()));
        eventually(DEADLINE, "the replica follows", || {
            primary.info().contains("state=online")
        });
        replica
    }

    /// A sentinel that knows the primary as `main`, and also knows its replica.
    pub fn sentinel_of(primary: &Self) -> Self {
        let sentinel = Self(OwnServer::start("redis", &[("SENTINEL_OF", &primary.port())]));
        eventually(DEADLINE, "the sentinel knows the replica", || {
            sentinel.info().contains("slaves=1")
        });
        sentinel
    }

    pub fn address(&self) -> String {
        self.0.variable("TAILPOST_TEST_REDIS")
    }

    pub fn port(&self) -> String {
        self.address().rsplit(':').next().unwrap().to_owned()
    }

    /// Empty if the server does not answer. A server closes its connections when its role changes.
    pub fn info(&self) -> String {
        self.try_run(&["INFO"]).unwrap_or_default()
    }

    pub fn run<T: FromRedisValue>(&self, command: &[&str]) -> T {
        self.try_run(command)
            .unwrap_or_else(|error| panic!("{command:?}: {error}"))
    }

    pub fn try_run<T: FromRedisValue>(&self, command: &[&str]) -> RedisResult<T> {
        let mut connection = redis::Client::open(format!("redis://{}", self.address()))?.get_connection()?;
        redis::cmd(command[0]).arg(&command[1..]).query(&mut connection)
    }
}

impl Queue for Redis {
    fn server(&self) -> &OwnServer {
        &self.0
    }

    fn sink(&self) -> (&'static str, String) {
        ("redis", format!("url: 'redis://{}'", self.address()))
    }

    fn create(&self, name: &str) -> String {
        name.to_owned()
    }

    /// All fields of an entry become headers, `key` and `value` too.
    fn read(&self, topic: &str) -> Vec<Record> {
        let entries: Vec<Vec<redis::Value>> = self.run(&["XRANGE", topic, "-", "+"]);
        let entry = |mut entry: Vec<redis::Value>| {
            let fields: Vec<(String, Vec<u8>)> = redis::from_redis_value(entry.pop().unwrap()).unwrap();
            let value = fields
                .iter()
                .find(|(name, _)| name == "value")
                .map(|(_, value)| value.clone());
            let headers = fields.into_iter().map(|(name, value)| (name, Some(value)));
            record(topic, &value.unwrap_or_default(), headers.collect())
        };
        entries.into_iter().map(entry).collect()
    }

    fn refuse(&self, _: &str, refuses: bool) -> &'static str {
        self.run::<()>(&["CONFIG", "SET", "maxmemory", if refuses { "1" } else { "0" }]);
        "OOM command not allowed"
    }

    fn drops_repeats(&self) -> bool {
        false
    }
}
