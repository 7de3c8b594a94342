//! Encodes and decodes the records of the checkpoint topic.

use tailpost_config::Pipeline;

use super::KafkaStoreError;
use crate::checkpoints::document::{Document, DocumentError};

/// All checkpoints go to this partition, so that they stay in order even if partitions are added to the topic.
pub const PARTITION: i32 = 0;

/// The key and value of a record in the checkpoint topic.
pub struct PositionRecord {
    pub key: String,
    pub value: Vec<u8>,
}

impl PositionRecord {
    /// Encodes a checkpoint document.
    ///
    /// # Errors
    /// When the document cannot be serialised, which would be a bug in tailpost.
    pub fn new(document: &Document) -> Result<Self, serde_json::Error> {
        Ok(Self {
            key: checkpoint_key(&document.pipeline, &document.source),
            value: serde_json::to_vec(document)?,
        })
    }
}

/// The record key of a pipeline's checkpoints. Keys cannot collide, because a pipeline's name has no slash.
pub(in crate::checkpoints) fn checkpoint_key(pipeline: &str, source: &str) -> String {
    format!("{pipeline}/{source}")
}

/// Whether the rest of a key is empty, or has the form of [`suffix_for`].
pub(super) fn is_suffix(rest: &str) -> bool {
    let is_checksum = |digits: &str| digits.len() == 8 && u32::from_str_radix(digits, 16).is_ok();
    rest.is_empty() || rest.strip_prefix('.').is_some_and(is_checksum)
}

/// The suffix for a pipeline whose usual key is taken. It is made from the pipeline's topics, so that all instances agree.
pub fn suffix_for(pipeline: &Pipeline) -> String {
    let topics = String::from_iter(pipeline.destination_hashes());
    format!(".{:08x}", crc32fast::hash(topics.as_bytes()))
}

/// Decodes a checkpoint record's value, and checks that it belongs to this key.
pub(super) fn decode_document(topic: &str, key: &str, value: &[u8]) -> Result<Document, KafkaStoreError> {
    let damaged = |reason| KafkaStoreError::Damaged {
        topic: topic.to_owned(),
        key: key.to_owned(),
        reason,
    };
    let document = Document::parse(value).map_err(|error| match error {
        DocumentError::Damaged(reason) => damaged(reason),
        DocumentError::Version(found) => KafkaStoreError::Version {
            topic: topic.to_owned(),
            key: key.to_owned(),
            found,
        },
    })?;
    let found = self::checkpoint_key(&document.pipeline, &document.source);
    if key.strip_prefix(&found).is_some_and(is_suffix) {
        Ok(document)
    } else {
        Err(damaged(format!("it holds the position of `{found}`")))
    }
}

#[cfg(test)]
mod tests {
    use tailpost_core::position::{Checkpoint, Lsn, Position, PostgresPosition};
    use tailpost_core::report::Failure;

    use super::*;

    fn at(base: u64) -> Checkpoint {
        Checkpoint::without_history(Position::Postgres(PostgresPosition {
            system_identifier: 7,
            timeline: 1,
            base: Lsn(base),
            partial: None,
            last_event_end: Lsn(base),
            landmark: None,
        }))
    }

    #[test]
    fn a_position_round_trips_through_its_kafka_record() {
        let record = PositionRecord::new(&Document::new("orders", "pg1", &at(5))).unwrap();
        assert_eq!(record.key, "orders/pg1");
        assert_eq!(
            decode_document("t", &record.key, &record.value).unwrap().position,
            at(5)
        );
    }

    #[test]
    fn a_checkpoint_that_is_truncated_of_another_key_or_of_a_newer_version_is_refused() {
        let record = PositionRecord::new(&Document::new("orders", "pg1", &at(5))).unwrap();
        let refusal =
            |key: &str, value: &[u8]| decode_document("positions", key, value).unwrap_err().diagnosis().line();
        for length in 0..record.value.len() {
            let text = refusal(&record.key, &record.value[..length]);
            assert!(
                text.contains("`orders/pg1`") && text.contains("damaged"),
                "{length}: {text}"
            );
        }
        let text = refusal("payments/pg1", &record.value);
        assert!(text.contains("holds the position of `orders/pg1`"), "{text}");
        let text = refusal(&record.key, br#"{"version": 2, "place": "elsewhere"}"#);
        assert!(text.contains("version 2") && text.contains("`positions`"), "{text}");
    }
}
