//! The settings of the sinks that records are sent to (`spec.sinks`).

use std::path::PathBuf;
use std::time::Duration;

use secrecy::{ExposeSecret, SecretString};

use super::{Envelope, QueueConfig, QueueTarget, RedisConfig, Restart, Ssl};
use crate::config::syntax::template::Template;
use crate::model::client_memory::ClientMemory;

/// A sink other than the leading sink, [`Pipeline::sink`](super::Pipeline::sink).
#[derive(Debug, Clone)]
pub struct FurtherSink {
    pub sink: SinkConfig,
    /// Whether the position waits for this sink to acknowledge. Always true with [`CommitPolicy::Quorum`], where every
    /// sink counts toward the quorum.
    pub required: bool,
}

/// Which sinks must acknowledge an event before the position moves past the event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CommitPolicy {
    /// Every required sink must acknowledge the event.
    Required,
    /// At least this number of sinks must acknowledge the event. The number is between 1 and the number of sinks.
    Quorum(usize),
}

/// One configured target that records are sent to.
#[derive(Debug, Clone)]
pub enum SinkConfig {
    Kafka(Kafka),
    Http(Box<Http>),
    Queue(Box<QueueConfig>),
    File(File),
    Stdout(Stdout),
}

impl SinkConfig {
    /// Returns the sink's name, used in metrics and logs.
    pub fn id(&self) -> &str {
        match self {
            Self::Kafka(kafka) => &kafka.id,
            Self::Http(http) => &http.id,
            Self::Queue(queue) => &queue.id,
            Self::File(file) => &file.lines.id,
            Self::Stdout(lines) => &lines.id,
        }
    }

    pub fn kafka(&self) -> Option<&Kafka> {
        match self {
            Self::Kafka(kafka) => Some(kafka),
            Self::Http(_) | Self::Queue(_) | Self::File(_) | Self::Stdout(_) => None,
        }
    }

    pub fn queue_target(&self) -> Option<&QueueTarget> {
        match self {
            Self::Queue(queue) => Some(&queue.target),
            Self::Kafka(_) | Self::Http(_) | Self::File(_) | Self::Stdout(_) => None,
        }
    }

    pub fn redis(&self) -> Option<&RedisConfig> {
        match self.queue_target()? {
            QueueTarget::Redis(redis) => Some(redis),
            QueueTarget::Nats(_) | QueueTarget::Rabbitmq(_) | QueueTarget::Aws(_) => None,
        }
    }

    /// Whether the sink commits records and the position together, in one transaction.
    pub fn is_exactly_once(&self) -> bool {
        self.kafka().is_some_and(|kafka| kafka.exactly_once) || self.redis().is_some_and(|redis| redis.exactly_once)
    }

    /// Switches `exactly_once` off, for a command that must not shut out the running pipeline.
    pub fn set_at_least_once(&mut self) {
        match self {
            Self::Kafka(kafka) => kafka.exactly_once = false,
            Self::Queue(queue) => {
                if let QueueTarget::Redis(redis) = &mut queue.target {
                    redis.exactly_once = false;
                }
            }
            Self::Http(_) | Self::File(_) | Self::Stdout(_) => {}
        }
    }

    /// Returns the template for events that have no topic of their own.
    pub fn topic(&self) -> Option<&Template> {
        match self {
            Self::Kafka(kafka) => kafka.topic.as_ref(),
            Self::Http(_) => None,
            Self::Queue(queue) => queue.topic.as_ref(),
            Self::File(File { lines, .. }) | Self::Stdout(lines) => Some(&lines.topic),
        }
    }

    /// Which events the delivery engine keeps in order; `None` if the sink does not use the engine.
    pub fn ordering(&self) -> Option<&Ordering> {
        match self {
            Self::Http(http) => Some(&http.ordering),
            Self::Queue(queue) if !self.is_exactly_once() => Some(&queue.sending.ordering),
            Self::Queue(_) | Self::Kafka(_) | Self::File(_) | Self::Stdout(_) => None,
        }
    }

    pub fn payload(&self) -> &SinkPayload {
        match self {
            Self::Kafka(kafka) => &kafka.payload,
            Self::Http(http) => &http.payload,
            Self::Queue(queue) => &queue.payload,
            Self::File(File { lines, .. }) | Self::Stdout(lines) => &lines.payload,
        }
    }

    /// Returns the key template for records that have no key of their own.
    pub fn key(&self) -> Option<&Template> {
        match self {
            Self::Kafka(kafka) => kafka.key.as_ref(),
            Self::Http(http) => http.key.as_ref(),
            Self::Queue(queue) => queue.key.as_ref(),
            Self::File(file) => file.lines.key.as_ref(),
            Self::Stdout(lines) => lines.key.as_ref(),
        }
    }

    pub fn envelope(&self) -> &Envelope {
        match self {
            Self::Kafka(kafka) => &kafka.envelope,
            Self::Http(http) => &http.envelope,
            Self::Queue(queue) => &queue.envelope,
            Self::File(file) => &file.lines.envelope,
            Self::Stdout(lines) => &lines.envelope,
        }
    }
}

/// Where one sink takes its records' values from.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum SinkPayload {
    /// The payload that the outbox processor names, or the whole change of an ordinary table.
    #[default]
    Usual,
    /// This field takes the place of the payload.
    Field(String),
    /// The value is this template, without an envelope.
    Template(Template),
}

/// A sink of type `kafka`.
#[derive(Debug, Clone)]
pub struct Kafka {
    /// The sink's name in metrics and logs.
    pub id: String,
    /// The Kafka brokers as a comma-separated list of `host:port`, in librdkafka's format.
    pub brokers: String,
    /// The topic template for events that have no topic of their own.
    pub topic: Option<Template>,
    /// The key template for records that have no key of their own.
    pub key: Option<Template>,
    pub envelope: Envelope,
    pub payload: SinkPayload,
    /// Whether records and the checkpoint are written in one Kafka transaction.
    pub exactly_once: bool,
    /// The id with which Kafka fences older instances that write records or the checkpoint. The default is `tailpost-`
    /// followed by the pipeline's name.
    pub transactional_id: String,
    /// The action to take when another instance with the same transactional id is running.
    pub on_fenced: OnFenced,
    /// How tailpost creates missing topics. `None` leaves this to the broker's own settings.
    pub create_topics: Option<CreateTopics>,
    /// The login with tokens. Any other login is in `client_conf`.
    pub auth: Option<super::KafkaLogin>,
    /// Extra librdkafka properties, in the order of the file. No property overlaps with a tailpost option. Values can
    /// be secrets.
    pub client_conf: Vec<(String, SecretString)>,
    pub memory: ClientMemory,
}

impl Kafka {
    /// Whether both sinks have the same brokers, login and client properties.
    pub fn connects_like(&self, other: &Self) -> bool {
        fn exposed((name, value): &(String, SecretString)) -> (&str, &str) {
            (name, value.expose_secret())
        }
        (&self.brokers, &self.auth) == (&other.brokers, &other.auth)
            && self
                .client_conf
                .iter()
                .map(exposed)
                .eq(other.client_conf.iter().map(exposed))
    }
}

/// The action to take when Kafka fences this instance again right after it restarted from being fenced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OnFenced {
    /// Wait as a stand-by, and try again at long intervals.
    StandBy,
    /// Stop the pipeline with an error.
    Stop,
}

/// The settings for creating missing Kafka topics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CreateTopics {
    /// The number of partitions of a new topic; at least 1.
    pub partitions: i32,
    /// The replication factor of a new topic: at least 1, or -1 for the broker's default.
    pub replication_factor: i32,
}

/// A sink of type `http`, which sends one request per event or per batch of events.
#[derive(Debug, Clone)]
pub struct Http {
    /// The sink's name in metrics and logs.
    pub id: String,
    /// The template for the request URL. The scheme and host are the same for all events.
    pub url: Template,
    /// The key template for records that have no key of their own.
    pub key: Option<Template>,
    pub envelope: Envelope,
    pub payload: SinkPayload,
    pub method: Method,
    /// Headers to send with each request, in the order of the file. Values can be secrets.
    pub headers: Vec<(String, SecretString)>,
    pub auth: Option<HttpAuth>,
    /// The TLS settings: how to verify the server, and the client certificate.
    pub tls: Ssl,
    pub body: Body,
    /// The settings for batching. `None` sends one event per request.
    pub batch: Option<HttpBatch>,
    /// Maximum number of concurrent requests; at least 1.
    pub concurrency: usize,
    pub connect_timeout: Duration,
    /// The HTTP statuses that acknowledge an event.
    pub success: StatusSet,
    /// The HTTP statuses that cause a retry.
    pub retry_on: StatusSet,
    /// The HTTP statuses that mean the target refuses all requests, whatever the event. An operator must act.
    pub halt_on: StatusSet,
    /// The secrets for Standard Webhooks signatures; each secret adds one signature. An empty list disables signing.
    pub signature: Vec<SecretString>,
    pub ordering: Ordering,
    pub retry: Retry,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Method {
    Post,
    Put,
    Patch,
}

/// How HTTP requests authenticate, apart from a client certificate.
#[derive(Debug, Clone)]
pub enum HttpAuth {
    Basic { username: String, password: SecretString },
    Bearer { token: SecretString },
}

/// The format of an event in the body of an HTTP request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Body {
    /// The body is the record's value, unchanged. The record's headers become request headers.
    Payload,
    /// The body is a JSON object with the record's key, headers and value.
    Envelope,
}

/// The settings for sending several events in one HTTP request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HttpBatch {
    pub max_events: usize,
    /// Maximum size of the request body. An event larger than this is sent alone.
    pub max_bytes: u64,
    pub form: BatchForm,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BatchForm {
    /// The request body is a JSON array of events.
    Array,
    /// The request body has one JSON value per line.
    Lines,
}

/// A set of HTTP status codes between 100 and 599.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StatusSet(Vec<(u16, u16)>);

impl StatusSet {
    /// Builds the set from inclusive ranges of status codes.
    pub fn new(ranges: Vec<(u16, u16)>) -> Self {
        Self(ranges)
    }

    pub fn contains(&self, status: u16) -> bool {
        self.0.iter().any(|&(first, last)| (first..=last).contains(&status))
    }

    /// Returns the lowest status code that is in both sets, if any.
    pub fn common(&self, other: &Self) -> Option<u16> {
        (100..600).find(|&status| self.contains(status) && other.contains(status))
    }
}

/// Defines which events the delivery engine delivers in commit order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Ordering {
    /// Keep the order among events with the same record key. Events without a key are unordered.
    Key,
    /// Keep the order among events for which the template gives the same text. Events for which it gives no text are
    /// unordered.
    Template(Template),
    /// Keep the order among all events of the source.
    Source,
    /// Deliver events in any order.
    Unordered,
}

/// How often and when a failed delivery is retried.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Retry {
    /// Maximum number of delivery attempts. `None` means no limit.
    pub max_attempts: Option<u32>,
    pub delays: Restart,
    /// An attempt that takes longer than this is abandoned and counts as failed.
    pub attempt_timeout: Duration,
    /// An event is refused if the target has not accepted it this long after the sink got it. `None` for no limit.
    pub give_up_after: Option<Duration>,
}

/// A sink of type `stdout`, which writes one line of JSON per event to standard output.
#[derive(Debug, Clone)]
pub struct Stdout {
    /// The sink's name in metrics and logs.
    pub id: String,
    /// The topic template for events that have no topic of their own.
    pub topic: Template,
    /// The key template for records that have no key of their own.
    pub key: Option<Template>,
    pub envelope: Envelope,
    pub payload: SinkPayload,
}

/// A sink of type `file`, which appends one line of JSON per event. The line is synced to disk before the event counts
/// as published.
#[derive(Debug, Clone)]
pub struct File {
    pub lines: Stdout,
    pub path: PathBuf,
}
