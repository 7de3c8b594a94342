//! Derives the settings of a Kafka sink from the pipeline file.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use tailpost_config as config;
use tailpost_config::{CheckpointConfig, ErrorPolicy, Pipeline, ProcessorConfig};
use tailpost_stores::checkpoints::CheckpointOwner;

use super::client::transaction_timeout;
use super::exactly_once::budget::TransactionBudget;
use crate::{CheckpointDestination, DeadLetterTopic, KafkaSinkParts, LastSessionTopics, UnknownTopicPolicy};

/// Builds the settings of a `kafka` sink, which all sessions of the pipeline share.
pub fn build_kafka_sink_parts(pipeline: &Pipeline, kafka: &config::KafkaConfig) -> KafkaSinkParts {
    KafkaSinkParts {
        config: Arc::new(kafka.clone()),
        max_events: pipeline.delivery.max_in_flight_events,
        positions: match &pipeline.checkpoint {
            CheckpointConfig::Kafka(topic) if kafka.exactly_once => Some(CheckpointDestination {
                topic: topic.clone(),
                checkpoint_owner: CheckpointOwner::from_pipeline(pipeline),
                budget: TransactionBudget::new(transaction_timeout(kafka)),
            }),
            CheckpointConfig::Kafka(_) | CheckpointConfig::File | CheckpointConfig::Shared(_) => None,
        },
        unknown_topics: unknown_topic_policy(pipeline),
        dead_letter_topic: dead_letter_topic(pipeline).map(|name| DeadLetterTopic {
            name: name.to_owned(),
            is_always_created: false,
        }),
        names_partitions: pipeline.processors.iter().any(has_partition_column),
        timestamp_field: describe_timestamp_origin(pipeline),
        batch_limit: Arc::new(AtomicU64::new(u64::MAX)),
        refusals: Arc::default(),
        remembered_topics: LastSessionTopics::default(),
    }
}

pub(crate) fn dead_letter_topic(pipeline: &Pipeline) -> Option<&str> {
    pipeline.dead_letter.as_ref()?.topic()
}

/// Decides what to do with a record whose topic does not exist. Such a record is both unroutable and rejected, so it is
/// refused only if both policies make dead letters. Otherwise the sink waits for the topic, to avoid a loss or a halt.
pub(crate) fn unknown_topic_policy(pipeline: &Pipeline) -> UnknownTopicPolicy {
    let policies = [pipeline.errors.unroutable, pipeline.errors.rejected];
    match &pipeline.dead_letter {
        Some(dead_letter) if policies == [ErrorPolicy::DeadLetter; 2] => UnknownTopicPolicy::Reject {
            except: dead_letter.topic().map(str::to_owned),
        },
        _ => UnknownTopicPolicy::Wait,
    }
}

pub(crate) fn describe_timestamp_origin(pipeline: &Pipeline) -> String {
    let columns = pipeline
        .processors
        .iter()
        .filter_map(|processor| processor.as_outbox()?.columns.timestamp.as_ref());
    let mut origins: Vec<String> = columns
        .map(|column| format!("`{}` (columns.timestamp)", *column.name))
        .collect();
    origins.push("the commit time".to_owned());
    origins.join(", or ")
}

pub(crate) fn has_partition_column(processor: &ProcessorConfig) -> bool {
    processor
        .as_outbox()
        .is_some_and(|outbox| outbox.columns.partition.is_some())
}
