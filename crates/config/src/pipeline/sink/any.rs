//! The settings of a sink of any type, and the facts that all types have.

use crate::pipeline::{
    Envelope, FileSinkConfig, HttpSinkConfig, KafkaConfig, OrderingConfig, QueueConfig, QueueTarget, RedisConfig,
    SinkEncoding, SinkPayloadSource, StdoutSinkConfig,
};
use crate::syntax::template::Template;

/// One configured target that records are sent to.
#[derive(Debug, Clone)]
pub enum SinkConfig {
    Kafka(KafkaConfig),
    Http(Box<HttpSinkConfig>),
    Queue(Box<QueueConfig>),
    File(FileSinkConfig),
    Stdout(StdoutSinkConfig),
}

impl SinkConfig {
    /// Whether an acknowledgement means that the target has the record. stdout and core NATS take a record even if
    /// nobody reads it.
    pub fn confirms_arrival(&self) -> bool {
        match self {
            Self::Kafka(_) | Self::Http(_) | Self::File(_) => true,
            Self::Queue(queue) => !matches!(&queue.target, QueueTarget::Nats(nats) if !nats.jetstream),
            Self::Stdout(_) => false,
        }
    }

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

    pub fn as_kafka(&self) -> Option<&KafkaConfig> {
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

    pub(crate) fn as_redis(&self) -> Option<&RedisConfig> {
        match self.queue_target()? {
            QueueTarget::Redis(redis) => Some(redis),
            QueueTarget::Nats(_) | QueueTarget::Rabbitmq(_) | QueueTarget::Aws(_) | QueueTarget::Pubsub(_) => None,
        }
    }

    /// Whether the sink commits records and the position together, in one transaction.
    pub fn is_exactly_once(&self) -> bool {
        self.as_kafka().is_some_and(|kafka| kafka.exactly_once)
            || self.as_redis().is_some_and(|redis| redis.exactly_once)
    }

    /// Switches `exactly_once` off, for a command that must not shut out the running pipeline.
    pub fn disable_exactly_once(&mut self) {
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
            Self::File(FileSinkConfig { lines, .. }) | Self::Stdout(lines) => Some(&lines.topic),
        }
    }

    /// Which events the delivery engine keeps in order; `None` if the sink does not use the engine.
    pub fn ordering(&self) -> Option<&OrderingConfig> {
        match self {
            Self::Http(http) => Some(&http.ordering),
            Self::Queue(queue) if !self.is_exactly_once() => Some(&queue.sending.ordering),
            Self::Queue(_) | Self::Kafka(_) | Self::File(_) | Self::Stdout(_) => None,
        }
    }

    pub fn payload_source(&self) -> &SinkPayloadSource {
        match self {
            Self::Kafka(kafka) => &kafka.payload,
            Self::Http(http) => &http.payload,
            Self::Queue(queue) => &queue.payload,
            Self::File(FileSinkConfig { lines, .. }) | Self::Stdout(lines) => &lines.payload,
        }
    }

    pub fn encoding(&self) -> &SinkEncoding {
        match self {
            Self::Kafka(kafka) => &kafka.encoding,
            Self::Http(http) => &http.encoding,
            Self::Queue(queue) => &queue.encoding,
            Self::File(FileSinkConfig { lines, .. }) | Self::Stdout(lines) => &lines.encoding,
        }
    }

    pub(in crate::pipeline) fn encoding_mut(&mut self) -> &mut SinkEncoding {
        match self {
            Self::Kafka(kafka) => &mut kafka.encoding,
            Self::Http(http) => &mut http.encoding,
            Self::Queue(queue) => &mut queue.encoding,
            Self::File(FileSinkConfig { lines, .. }) | Self::Stdout(lines) => &mut lines.encoding,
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
