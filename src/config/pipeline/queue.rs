//! The settings of the sinks for queues: NATS, RabbitMQ, SQS, SNS and Redis.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use reqwest::Url;
use secrecy::SecretString;

use super::{Envelope, Ordering, Retry, SinkPayload, Ssl};
use crate::config::syntax::template::Template;
use crate::model::client_memory::ClientMemory;

/// A sink of type `nats`, `rabbitmq`, `sqs`, `sns` or `redis`.
#[derive(Debug, Clone)]
pub struct QueueConfig {
    /// The sink's name in metrics and logs.
    pub id: String,
    pub target: QueueTarget,
    /// The template for events that have no topic of their own. The target calls its topics subjects, routing keys,
    /// queues or streams.
    pub topic: Option<Template>,
    /// The key template for records that have no key of their own.
    pub key: Option<Template>,
    pub envelope: Envelope,
    pub payload: SinkPayload,
    pub sending: QueueSending,
}

/// How the delivery engine sends to a queue.
#[derive(Debug, Clone)]
pub struct QueueSending {
    /// Maximum number of records in one request; at least 1.
    pub batch_size: usize,
    /// Maximum number of concurrent requests; at least 1.
    pub concurrency: usize,
    pub ordering: Ordering,
    pub retry: Retry,
}

#[derive(Debug, Clone)]
pub enum QueueTarget {
    Nats(NatsConfig),
    Rabbitmq(RabbitmqConfig),
    Aws(AwsConfig),
    Redis(RedisConfig),
}

impl QueueTarget {
    /// The sink's key for [`QueueConfig::topic`] in the pipeline file.
    pub fn topic_key(&self) -> &'static str {
        match self {
            Self::Nats(_) => "subject",
            Self::Rabbitmq(_) => "routing_key",
            Self::Aws(aws) if aws.service == AwsService::Sqs => "queue",
            Self::Aws(_) => "topic",
            Self::Redis(_) => "stream",
        }
    }
}

/// The servers of one NATS, RabbitMQ or Redis installation, and how to log in to them.
#[derive(Debug, Clone)]
pub struct QueueServers {
    /// The servers to try; never empty.
    pub addresses: Vec<HostPort>,
    pub memory: ClientMemory,
    /// `None` for a connection without TLS.
    pub tls: Option<Ssl>,
    pub username: Option<String>,
    pub password: Option<SecretString>,
    /// The URL's path without its first slash, decoded: RabbitMQ's virtual host, or the number of a Redis database.
    pub path: String,
    pub connect_timeout: Duration,
}

/// Lists the addresses, and nothing secret.
impl fmt::Display for QueueServers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let addresses: Vec<String> = self.addresses.iter().map(HostPort::to_string).collect();
        f.write_str(&addresses.join(","))
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct HostPort {
    /// A host name, or an IP address without brackets.
    pub host: String,
    pub port: u16,
}

impl fmt::Display for HostPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.host.contains(':') {
            true => write!(f, "[{}]:{}", self.host, self.port),
            false => write!(f, "{}:{}", self.host, self.port),
        }
    }
}

#[derive(Debug, Clone)]
pub struct NatsConfig {
    pub servers: QueueServers,
    /// A way to log in other than user name and password.
    pub login: Option<NatsLogin>,
    /// Whether a stream must acknowledge each message. Core NATS acknowledges nothing.
    pub jetstream: bool,
    /// The stream that must store the messages; `None` for any stream.
    pub stream: Option<String>,
    /// The text before the event's id in `Nats-Msg-Id`.
    pub id_prefix: String,
}

#[derive(Debug, Clone)]
pub enum NatsLogin {
    Token(SecretString),
    /// The seed of a user's NKey.
    Nkey(SecretString),
    /// A file with a user's JWT and seed. It is read for each connection.
    CredentialsFile(PathBuf),
}

#[derive(Debug, Clone)]
pub struct RabbitmqConfig {
    pub servers: QueueServers,
    /// The template for the exchange, whose name has no slash. A record's topic is `exchange/routing key`.
    pub exchange: Template,
    /// The content type of messages whose record has no `content-type` header.
    pub content_type: String,
    pub persistent: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AwsService {
    Sqs,
    Sns,
}

#[derive(Debug, Clone)]
pub struct AwsConfig {
    pub service: AwsService,
    /// The 12-digit account that owns the queues or topics. Always set for SNS.
    pub account: Option<String>,
    pub identity: super::AwsIdentity,
    /// `None` takes the endpoint from the environment, or uses the region's.
    pub endpoint: Option<Url>,
    pub tls: Ssl,
    pub connect_timeout: Duration,
    /// The size limit for one message with its attributes, and for all messages of a request.
    pub max_message_bytes: u64,
    /// The text before the event's id in a deduplication id.
    pub id_prefix: String,
}

impl AwsConfig {
    pub(crate) const NAME: &str = "a name of characters from a-z A-Z 0-9 _ -, with `.fifo` at the end for FIFO";

    /// Whether a queue or topic can have this name.
    pub(crate) fn is_name(name: &str) -> bool {
        let stem = name.strip_suffix(".fifo").unwrap_or(name);
        !stem.is_empty()
            && name.len() <= 256
            && stem
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(&byte))
    }
}

#[derive(Debug, Clone)]
pub struct RedisConfig {
    pub servers: QueueServers,
    pub topology: RedisTopology,
    /// The text before the name of every key that tailpost writes.
    pub prefix: String,
    pub entry: RedisEntry,
    pub trim: Option<RedisTrim>,
    pub wait: RedisWait,
    /// Whether records and the checkpoint are written in one `MULTI`.
    pub exactly_once: bool,
}

/// Says whether [`RedisConfig::servers`] lists one server, sentinels, or nodes of a cluster.
#[derive(Debug, Clone)]
pub enum RedisTopology {
    /// The primary itself.
    Single,
    /// Any nodes of a cluster.
    Cluster,
    /// Sentinels, which know the primary.
    Sentinel(RedisSentinel),
}

#[derive(Debug, Clone)]
pub struct RedisSentinel {
    /// The name under which the sentinels monitor the primary.
    pub master: String,
    pub username: Option<String>,
    pub password: Option<SecretString>,
}

/// The fields of a stream entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RedisEntry {
    /// `key`, `value`, and a field for each header.
    Fields,
    /// One field, whose name is the record's key.
    Compact,
}

/// Which old entries each `XADD` removes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RedisTrim {
    MaxLength(u64),
    MaxAge(Duration),
}

/// Where a write must have arrived before it counts as acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RedisWait {
    pub replicas: u32,
    /// Whether the primary and these replicas must also have synced their append-only files.
    pub fsync: bool,
}

/// The part of a key by which Redis Cluster chooses its slot, if the key has such a hash tag.
pub fn hash_tag(key: &str) -> Option<&str> {
    let (_, rest) = key.split_once('{')?;
    rest.split_once('}').map(|(tag, _)| tag).filter(|tag| !tag.is_empty())
}
