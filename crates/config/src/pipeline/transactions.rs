//! Checks a sink's transaction settings against the checkpoint, the delivery settings and the topics in the
//! pipeline file.
//!
//! A check is skipped if a value that it needs was already reported as invalid.

use std::sync::Arc;

use super::checkpoint::ParsedCheckpointConfig;
use super::facts::SinkFacts;
use super::sink::{ParsedSink, SinkKind};
use crate::pipeline::{CheckpointConfig, CheckpointTopic, DeliveryConfig, SharedStorage};
use crate::reader::{ConfigReader, ReadResult};
use crate::syntax::quantity::format_duration;

/// Runs all checks for the leading sink, and returns where the checkpoint is stored.
pub(super) fn check_and_resolve_checkpoint(
    reader: &mut ConfigReader<'_>,
    sink: &ParsedSink,
    checkpoint: &ReadResult<Option<ParsedCheckpointConfig>>,
    delivery: &ReadResult<DeliveryConfig>,
) -> ReadResult<CheckpointConfig> {
    if let Ok(delivery) = delivery {
        check_transaction_interval(reader, &sink.facts, delivery);
    }
    let written = checkpoint.as_ref().map_err(|reported| *reported)?;
    if sink.kind == SinkKind::Queue && sink.facts.exactly_once? {
        return resolve_redis_checkpoint(reader, sink, written.as_ref());
    }
    let checkpoint = choose_checkpoint_store(reader, sink, written.as_ref())?;
    if let CheckpointConfig::Kafka(topic) = &checkpoint {
        reject_reuse_of_checkpoint_topic(reader, topic);
    }
    Ok(checkpoint)
}

/// The checkpoint of a Redis sink with `exactly_once`, which the sink writes itself.
fn resolve_redis_checkpoint(
    reader: &mut ConfigReader<'_>,
    sink: &ParsedSink,
    written: Option<&ParsedCheckpointConfig>,
) -> ReadResult<CheckpointConfig> {
    let sink = sink.sink.as_ref().map_err(|reported| *reported)?;
    let place = sink
        .as_redis()
        .map(|redis| Arc::new(SharedStorage::Redis(redis.clone())));
    let checkpoint = place.map_or(CheckpointConfig::File, CheckpointConfig::Shared);
    match written {
        Some(written) if written.checkpoint != checkpoint => {
            let message = "clashes with the sink's `exactly_once: true`, which stores the checkpoint in Redis together \
                           with the records: write `redis`, or remove `spec.checkpoint`";
            Err(reader.refuse_value(&written.type_at, message))
        }
        _ => Ok(checkpoint),
    }
}

/// Decides where the checkpoint is stored. The default is Kafka with a Kafka sink, and a file otherwise.
fn choose_checkpoint_store(
    reader: &mut ConfigReader<'_>,
    ParsedSink { kind, facts: sink, .. }: &ParsedSink,
    written: Option<&ParsedCheckpointConfig>,
) -> ReadResult<CheckpointConfig> {
    let exactly_once = sink.exactly_once?;
    let checkpoint = match (exactly_once, written) {
        (true, None) => CheckpointConfig::Kafka(CheckpointTopic::default()),
        (false, None) if *kind == SinkKind::Kafka => CheckpointConfig::Kafka(CheckpointTopic::default()),
        (false, None) => CheckpointConfig::File,
        (true, Some(written)) if !matches!(written.checkpoint, CheckpointConfig::Kafka(_)) => {
            let kind = match &written.checkpoint {
                CheckpointConfig::Shared(place) => place.kind(),
                CheckpointConfig::File | CheckpointConfig::Kafka(_) => "file",
            };
            let message = format!(
                "`{kind}` clashes with the sink's `exactly_once: true`, which stores the checkpoint in Kafka \
                 transactions: write `kafka`, or remove `spec.checkpoint`"
            );
            return Err(reader.refuse_value(&written.type_at, message));
        }
        (_, Some(written)) => written.checkpoint.clone(),
    };
    if !matches!(checkpoint, CheckpointConfig::Kafka(_)) {
        for at in &sink.transaction_keys {
            let message =
                "has no effect, because the checkpoint is not in Kafka: remove it, or remove `spec.checkpoint`";
            reader.refuse_key(at, message);
        }
    }
    Ok(checkpoint)
}

/// Checks that `transaction_interval` is set only with `exactly_once`, and is at most half of the transaction timeout.
fn check_transaction_interval(reader: &mut ConfigReader<'_>, sink: &SinkFacts, delivery: &DeliveryConfig) {
    let (Some(at), Ok(exactly_once)) = (reader.facts.transaction_interval.take(), sink.exactly_once) else {
        return;
    };
    let (interval, timeout) = (delivery.transaction_interval, sink.transaction_timeout);
    if !exactly_once {
        reader.refuse_key(
            &at,
            "has no effect without `exactly_once: true`: remove it, or set that key in the sink",
        );
    } else if interval * 2 > timeout {
        let (timeout, interval) = (format_duration(timeout), format_duration(interval));
        let message = format!(
            "expected at most half of the sink's `transaction.timeout.ms` ({timeout}), found {interval}: the broker \
             aborts a transaction that stays open too long"
        );
        reader.refuse_value(&at, message);
    }
}

/// Rejects the checkpoint topic as a topic for events or dead letters, because the checkpoint topic is compacted.
fn reject_reuse_of_checkpoint_topic(reader: &mut ConfigReader<'_>, checkpoints: &CheckpointTopic) {
    for (name, at) in std::mem::take(&mut reader.facts.topics) {
        if name == checkpoints.name {
            reader.refuse_value(&at, format!("`{name}` is the checkpoint topic: choose another topic"));
        }
    }
}
