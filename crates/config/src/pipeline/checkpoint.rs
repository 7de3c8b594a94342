//! The settings of `spec.checkpoint`.

use std::sync::Arc;

use super::shared_stores;
use super::sink::define_replication_factor_key;
use super::template::topic_name_parser;
use crate::key::{ConfigValueParser, Section, TypeTagKey, TypeTagVariant, boolean, constant_section, keys, mapping};
use crate::pipeline::SharedStorage;
use crate::reader::KeyLocation;

keys! {
    /// The Kafka topic that stores checkpoints. Any number of pipelines can share the topic.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct CheckpointTopic from CheckpointTopicKeys {
        /// The topic, which pipelines can share.
        name: String = topic_name_parser().with_default("tailpost-checkpoints").named("topic"),
        // The topic's replication factor: at least 1, or -1 for the broker's default.
        replication_factor: i32 = define_replication_factor_key(),
        /// With `false`, the topic must exist and have `cleanup.policy=compact`.
        create: bool = boolean().with_default(true),
    }
}

/// Where the checkpoint (the saved position) is stored, as set in `spec.checkpoint`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CheckpointConfig {
    /// A file under the state directory.
    File,
    /// A compacted topic in the sink's Kafka cluster, so that any machine can resume the pipeline.
    Kafka(CheckpointTopic),
    /// Another place that any machine can read.
    Shared(Arc<SharedStorage>),
}

/// The parsed checkpoint settings, with the location of their `type` key for error messages.
pub(super) struct ParsedCheckpointConfig {
    pub(super) checkpoint: CheckpointConfig,
    pub(super) type_at: KeyLocation,
}

pub(super) fn checkpoint_parser() -> ConfigValueParser<ParsedCheckpointConfig> {
    let config = mapping(CheckpointTopicKeys::section().map_to_settings())
        .or_empty_mapping()
        .named("config");
    let mut choices = vec![
        TypeTagVariant::new(&["file"], constant_section(CheckpointConfig::File)),
        TypeTagVariant::new(&["kafka"], Section::from_key(config).map(CheckpointConfig::Kafka)),
    ];
    choices.extend(shared_stores::shared_storage_types().map(|shared| {
        let config = if shared.needs_config {
            mapping(shared.keys)
                .with_missing_key_hint("a mapping with a dsn")
                .required()
        } else {
            mapping(shared.keys).or_empty_mapping()
        };
        TypeTagVariant::new(
            shared.words,
            Section::from_key(config.named("config")).map(CheckpointConfig::Shared),
        )
    }));
    let types = TypeTagKey {
        what: "checkpoint type",
        meaning: "The store: the state directory, a compacted topic in the sink's cluster, or a [shared \
            store](../operate/several-machines.md#shared-stores). `exactly_once` needs the type of its sink.",
        choices,
        unsupported: &[],
        guess: |_| Some("kafka"),
    };
    types.into_mapping_parser().and_then(|_, field, checkpoint| {
        let type_at = field.child("type").unwrap_or_else(|| field.clone()).at;
        Ok(ParsedCheckpointConfig { checkpoint, type_at })
    })
}

impl Default for CheckpointTopic {
    fn default() -> Self {
        CheckpointTopicKeys::section().map_to_settings().into_default_settings()
    }
}
