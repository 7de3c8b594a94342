//! Facts that sections record while they are read, for rules that span several sections.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use super::processors::order::InspectingProcessor;
use super::sink::WrittenEncoding;
use crate::lints::WrittenTemplate;
use crate::pipeline::{BackfillConfig, OnUpdate, SchemaRegistry, SinkConfig};
use crate::reader::{KeyLocation, ReadResult};
use crate::syntax::pattern::OutboxPattern;

/// The facts about the keys that were read so far. They are recorded even if other keys are invalid.
#[derive(Default)]
pub(crate) struct CrossKeyCheckState {
    /// The pipeline's name, or empty if that name is invalid.
    pub(super) pipeline_name: String,
    /// The number of the YAML node that holds the pipeline's name.
    pub(crate) name_number: usize,
    pub(crate) is_mariadb: bool,
    pub(super) dsn_credentials: super::deltaforge_secrets::DsnCredentials,
    /// `None` if `spec.schema_registry` is missing or invalid.
    pub(super) schema_registry: Option<Arc<SchemaRegistry>>,
    /// The processor ids that the file sets.
    pub(super) processor_ids: HashSet<String>,
    /// The topics for events or dead letters that do not depend on the event.
    pub(super) topics: Vec<(String, KeyLocation)>,
    /// All templates, each after the number of the YAML node with its key.
    pub(crate) templates: Vec<(usize, WrittenTemplate)>,
    /// The header names of all outbox processors.
    pub(super) headers: Vec<(String, KeyLocation)>,
    /// The header names that the current outbox processor already uses, each with the message for a second use.
    pub(super) taken_headers: Vec<(String, &'static str)>,
    /// Keys that have no effect if no sink has topics.
    pub(super) topic_keys: Vec<KeyLocation>,
    /// Keys that only have an effect on a sink behind the delivery engine.
    pub(super) retry_keys: Vec<KeyLocation>,
    /// Keys that only have an effect on columns of a JSON type.
    pub(super) json_column_keys: Vec<KeyLocation>,
    /// The strictest `on_update` setting. `None` if all processors skip UPDATEs.
    pub(super) on_update: Option<(KeyLocation, OnUpdate)>,
    /// The `layout` keys of all outbox processors.
    pub(super) layouts: Vec<KeyLocation>,
    pub(super) backfill: Option<(KeyLocation, BackfillConfig)>,
    pub(super) is_start_stated: bool,
    pub(super) inspectors: Vec<InspectingProcessor>,
    /// The patterns in `tables` of all outbox processors.
    pub(super) outbox_patterns: Vec<(KeyLocation, OutboxPattern)>,
    /// The `dead_letter` actions of processors, which create dead letters regardless of the error policies.
    pub(super) dead_letter_actions: Vec<KeyLocation>,
    /// The number of items in `spec.sinks`. `None` if that key is missing or is not a list.
    pub(super) sink_count: Option<usize>,
    /// The sinks for queues, each with its `type`. A shared store can use their servers.
    pub(super) queue_sinks: Vec<(&'static str, ReadResult<SinkConfig>)>,
    /// The keys that choose a Kafka partition.
    pub(super) partition_keys: Vec<KeyLocation>,
    /// The `type` of the current sink.
    pub(super) sink_type: &'static str,
    /// The facts about the current sink.
    pub(super) sink: SinkFacts,
    pub(super) transaction_interval: Option<KeyLocation>,
}

/// The facts about one sink. The defaults describe a sink without transactions.
pub(super) struct SinkFacts {
    pub(super) exactly_once: ReadResult<bool>,
    /// Keys that only have an effect if the sink uses a transactional id.
    pub(super) transaction_keys: Vec<KeyLocation>,
    /// How long a Kafka transaction may stay open before the broker aborts it.
    pub(super) transaction_timeout: Duration,
    /// Whether the file sets the maximum number of delivery attempts.
    pub(super) sets_max_attempts: bool,
    pub(super) encodings: Vec<WrittenEncoding>,
}

/// librdkafka's default for `transaction.timeout.ms`.
pub(super) const TRANSACTION_TIMEOUT_MS: u64 = 60_000;

impl Default for SinkFacts {
    fn default() -> Self {
        Self {
            exactly_once: Ok(false),
            transaction_keys: Vec::new(),
            transaction_timeout: Duration::from_millis(TRANSACTION_TIMEOUT_MS),
            sets_max_attempts: false,
            encodings: Vec::new(),
        }
    }
}
