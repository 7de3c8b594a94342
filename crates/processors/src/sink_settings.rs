//! Collects the sink's settings that the processors need to build a record, such as its topic, key and encoding.

use std::sync::{Arc, OnceLock};

use tailpost_config::pipeline::Pipeline;
use tailpost_config::syntax::template::Template;
use tailpost_config::{QueueTarget, SinkPayloadSource, pipeline};
use tailpost_core::position::UnprefixedIdOutbox;

use super::outbox::EventIdNamespaces;

/// The sink's settings that determine how records are built.
pub(super) struct SinkRecordSettings<'a> {
    /// The source's name in the pipeline file.
    pub(super) source_id: &'a str,
    /// `None` unless the source is PostgreSQL.
    pub(super) database_of_messages: Option<&'a str>,
    /// Whether the source reads captured tables in addition to outbox events.
    pub(super) has_tables: bool,
    pub(super) target: SinkTarget<'a>,
    pub(super) naming: TopicNaming<'a>,
    pub(super) payload: &'a SinkPayloadSource,
    pub(super) encoding: &'a pipeline::SinkEncoding,
    /// Whether the sink retries single events, so that an event may bring its own retry settings.
    pub(super) retries: bool,
    /// The sink's key template, for records that have no key of their own.
    pub(super) key: Option<&'a Template>,
    /// The ordering to put in each record's metadata; `None` if records need no metadata.
    pub(super) metadata_ordering: Option<&'a pipeline::OrderingConfig>,
    /// `None` unless the target drops a message whose id it has seen.
    pub(super) id_scopes: Option<EventIdNamespaces>,
    /// The names and templates of the extra fields for the audit log.
    pub(super) audited: &'a [(String, Template)],
}

/// Where a sink's records go.
pub(super) enum SinkTarget<'a> {
    /// Records go to topics. The template, if there is one, gives the default topic.
    Topic(Option<&'a Template>),
    Url(&'a Template),
}

/// How a sink names its topics.
#[derive(Debug, Clone, Copy)]
pub(super) struct TopicNaming<'a> {
    /// The sink's key for its topic template, for messages.
    pub(super) key: &'static str,
    /// Whether a name must follow Kafka's rules. If not, the sink itself checks the name.
    pub(super) is_of_kafka: bool,
    /// The template of RabbitMQ's exchange, which comes before each topic.
    pub(super) exchange: Option<&'a Template>,
    /// No event may go there, because its record could replace a pipeline's checkpoint.
    pub(super) checkpoint_topic: Option<&'a str>,
}

impl<'a> TopicNaming<'a> {
    pub(super) const KAFKA: Self = Self {
        key: "topic",
        is_of_kafka: true,
        exchange: None,
        checkpoint_topic: None,
    };

    fn for_queue(target: &'a QueueTarget) -> Self {
        Self {
            key: target.topic_setting_name(),
            is_of_kafka: false,
            checkpoint_topic: None,
            exchange: match target {
                QueueTarget::Rabbitmq(rabbitmq) => Some(&rabbitmq.exchange),
                QueueTarget::Nats(_) | QueueTarget::Aws(_) | QueueTarget::Pubsub(_) | QueueTarget::Redis(_) => None,
            },
        }
    }
}

impl<'a> SinkRecordSettings<'a> {
    pub(super) fn new(
        source_id: &'a str,
        sink: &'a pipeline::SinkConfig,
        dead_letter: Option<&pipeline::DeadLetterConfig>,
    ) -> Self {
        let target = match sink {
            pipeline::SinkConfig::Http(http) => SinkTarget::Url(&http.url),
            sink => SinkTarget::Topic(sink.topic()),
        };
        // Only a dead letter in a topic can do without the metadata.
        let stores_dead_letters = dead_letter.is_some_and(|dead_letter| dead_letter.topic().is_none());
        let metadata_ordering = sink
            .ordering()
            .or(stores_dead_letters.then_some(&pipeline::OrderingConfig::Unordered));
        Self {
            source_id,
            database_of_messages: None,
            has_tables: false,
            target,
            naming: sink.queue_target().map_or(TopicNaming::KAFKA, TopicNaming::for_queue),
            payload: sink.payload_source(),
            encoding: sink.encoding(),
            retries: sink.ordering().is_some(),
            key: sink.key(),
            metadata_ordering,
            id_scopes: None,
            audited: &[],
        }
    }

    /// Kafka orders by key. A sink that retries single events has a setting for its order.
    pub(super) fn is_ordered_by_key(&self) -> bool {
        !self.retries || self.metadata_ordering == Some(&pipeline::OrderingConfig::Key)
    }

    /// Collects the sink's settings, and also asks for event metadata if the pipeline records what happens to each
    /// event.
    pub(super) fn for_pipeline(pipeline: &'a Pipeline, bare_ids: Arc<OnceLock<UnprefixedIdOutbox>>) -> Self {
        let mut sink_settings = Self::new(pipeline.source.id(), &pipeline.sink, pipeline.dead_letter.as_ref());
        sink_settings.database_of_messages = pipeline.source.database_of_messages();
        sink_settings.has_tables = pipeline.source.selects_non_outbox_tables();
        if let Some(QueueTarget::Nats(_) | QueueTarget::Aws(_)) = pipeline.sink.queue_target() {
            sink_settings.id_scopes = Some(EventIdNamespaces::new(pipeline, bare_ids));
        }
        if let pipeline::CheckpointConfig::Kafka(topic) = &pipeline.checkpoint {
            sink_settings.naming.checkpoint_topic = Some(&topic.name);
        }
        if pipeline.audit.is_some() || pipeline.dispatches.is_some() {
            sink_settings
                .metadata_ordering
                .get_or_insert(&pipeline::OrderingConfig::Unordered);
        }
        if let Some(audit) = &pipeline.audit {
            sink_settings.audited = &audit.fields;
        }
        sink_settings
    }
}
