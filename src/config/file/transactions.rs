//! Checks a sink's Kafka transaction settings against the checkpoint, the delivery settings and the topics in the
//! pipeline file.
//!
//! A check is skipped if a value that it needs was already reported as invalid.

use super::checkpoint::CheckpointReading;
use super::facts::SinkFacts;
use crate::config::pipeline::{Checkpoint, CheckpointTopic, Delivery};
use crate::config::quantity::show_duration;
use crate::config::reader::{FileReader, Read};

/// Runs all checks for the leading sink, and returns where the checkpoint is stored.
pub(super) fn check(
    reader: &mut FileReader<'_>,
    sink: &SinkFacts,
    checkpoint: &Read<Option<CheckpointReading>>,
    delivery: &Read<Delivery>,
) -> Read<Checkpoint> {
    if let Ok(delivery) = delivery {
        check_interval(reader, sink, delivery);
    }
    let written = checkpoint.as_ref().map_err(|reported| *reported)?;
    let checkpoint = resolve_checkpoint(reader, sink, written.as_ref())?;
    if let Checkpoint::Kafka(topic) = &checkpoint {
        check_topics(reader, topic);
    }
    Ok(checkpoint)
}

/// Decides where the checkpoint is stored. The default is Kafka with `exactly_once`, and a file otherwise.
fn resolve_checkpoint(
    reader: &mut FileReader<'_>,
    sink: &SinkFacts,
    written: Option<&CheckpointReading>,
) -> Read<Checkpoint> {
    let exactly_once = sink.exactly_once?;
    let checkpoint = match (exactly_once, written) {
        (true, None) => Checkpoint::Kafka(CheckpointTopic::default()),
        (false, None) => Checkpoint::File,
        (true, Some(written)) if written.checkpoint == Checkpoint::File => {
            let message = "`file` clashes with the sink's `exactly_once: true`, which stores the checkpoint in Kafka \
                           transactions: write `kafka`, or remove `spec.checkpoint`";
            return Err(reader.refuse(&written.type_at, message));
        }
        (_, Some(written)) => written.checkpoint.clone(),
    };
    if !exactly_once && checkpoint == Checkpoint::File {
        for at in &sink.transaction_keys {
            let message = "has no effect without `exactly_once: true` or `spec.checkpoint: {type: kafka}`: remove it, \
                           or set one of these two";
            reader.refuse_key(at, message);
        }
    }
    Ok(checkpoint)
}

/// Checks that `transaction_interval` is set only with `exactly_once`, and is at most half of the transaction timeout.
fn check_interval(reader: &mut FileReader<'_>, sink: &SinkFacts, delivery: &Delivery) {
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
        let (timeout, interval) = (show_duration(timeout), show_duration(interval));
        let message = format!(
            "expected at most half of the sink's `transaction.timeout.ms` ({timeout}), found {interval}: the broker \
             aborts a transaction that stays open too long"
        );
        reader.refuse(&at, message);
    }
}

/// Rejects the checkpoint topic as a topic for events or dead letters, because the checkpoint topic is compacted.
fn check_topics(reader: &mut FileReader<'_>, checkpoints: &CheckpointTopic) {
    for (name, at) in std::mem::take(&mut reader.facts.topics) {
        if name == checkpoints.name {
            reader.refuse(&at, format!("`{name}` is the checkpoint topic: choose another topic"));
        }
    }
}
