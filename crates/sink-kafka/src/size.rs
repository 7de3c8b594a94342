//! Decides before a record is sent whether its topic and the brokers take its size. One record over the limit would fail
//! every record in its batch.

use tailpost_config as config;
use tailpost_core::delivery::{DeliveryError, DeliveryErrorKind, RecordFault};
use tailpost_core::record::Record;
use tailpost_core::report::diagnosis;
use tokio::task::JoinHandle;

use super::client::{SinkProducerContext, configured_client_property};
use super::compression::Codec;
use super::topics::limits::TopicLimits;

/// A record up to this size is compressed on the relay's own task. Waiting for a thread would end a transaction.
pub(crate) const QUICK_TO_COMPRESS: u64 = 128 << 10;

pub(crate) const BATCH_HEADER_BYTES: usize = 61;

pub(crate) enum SizeVerdict {
    Fits,
    /// The sink must first measure the record. The record is offered again afterwards.
    Later,
    /// Only the broker can tell.
    Uncertain,
    TooLarge(DeliveryError),
}

/// The measurement of the compressed size of a record that `send` handed back.
enum SizeMeasurement {
    Running { plain: u64, task: JoinHandle<(u64, u64)> },
    Done { plain: u64, compressed: (u64, u64) },
}

pub(crate) struct RecordSizeChecker {
    /// `None` if the producer does not compress.
    codec: Option<Codec>,
    /// The limit that `client_conf` gives librdkafka itself.
    pub(crate) client_limit: u64,
    measurement: Option<SizeMeasurement>,
}

impl RecordSizeChecker {
    pub(crate) fn new(kafka: &config::KafkaConfig) -> Self {
        let client_limit =
            configured_client_property(kafka, &["message.max.bytes"]).and_then(|bytes| bytes.parse().ok());
        Self {
            codec: Codec::from_config(kafka),
            client_limit: client_limit.unwrap_or(u64::MAX),
            measurement: None,
        }
    }

    pub(crate) fn is_compressed(&self) -> bool {
        self.codec.is_some()
    }

    /// `plain` is the record's [`single_record_batch_bytes`].
    pub(crate) fn check_record_size(
        &mut self,
        record: &Record,
        plain: u64,
        topic: &TopicLimits,
        context: &SinkProducerContext,
    ) -> SizeVerdict {
        let unless_over = |limit, size| {
            if size > limit || plain > self.client_limit {
                SizeVerdict::Uncertain
            } else {
                SizeVerdict::Fits
            }
        };
        if plain <= topic.limit.min(topic.request_room) {
            return unless_over(topic.limit, plain);
        }
        let (smallest, largest, size) = match self.codec {
            None => (plain, plain, format!("{plain} bytes")),
            Some(codec) => {
                let Some((smallest, largest)) = poll_compressed_size_range(&mut self.measurement, codec, record, plain)
                else {
                    return SizeVerdict::Later;
                };
                (
                    smallest,
                    largest,
                    format!("{plain} bytes (up to {largest} when compressed)"),
                )
            }
        };
        let provider = context.bootstrap.provider();
        let name = &record.topic;
        let text = if !topic.is_limit_assumed && smallest > topic.limit {
            let (setting, remedy) = if topic.is_limited_by_segment {
                ("segment.bytes", "raise segment.bytes of the topic")
            } else {
                ("max.message.bytes", provider.message_size_limit_remedy())
            };
            diagnosis!(
                "a record of {size} for topic `{name}` is over its {setting} of {}",
                topic.limit
            )
            .with_remedy(remedy)
        } else if let Some(limit) = topic.request_limit.filter(|_| largest > topic.request_room) {
            diagnosis!("a record of {size} for topic `{name}` is over the brokers' request limit of {limit} bytes")
                .with_remedy(provider.request_size_limit_remedy())
        } else {
            return unless_over(topic.limit, largest);
        };
        SizeVerdict::TooLarge(DeliveryError::new(
            DeliveryErrorKind::Record(RecordFault::TooLarge),
            text,
        ))
    }

    /// Waits until a running measurement is done. Cancel safe.
    pub(crate) async fn wait_for_compressed_size(&mut self) {
        if let Some(SizeMeasurement::Running { plain, task }) = &mut self.measurement {
            let plain = *plain;
            let compressed = task.await.unwrap_or((0, plain));
            self.measurement = Some(SizeMeasurement::Done { plain, compressed });
        }
    }
}

/// Returns `None` if it has started a measurement on another thread.
fn poll_compressed_size_range(
    measurement: &mut Option<SizeMeasurement>,
    codec: Codec,
    record: &Record,
    plain: u64,
) -> Option<(u64, u64)> {
    match measurement.take() {
        Some(SizeMeasurement::Done { plain: of, compressed }) if of == plain => Some(compressed),
        _ if plain <= QUICK_TO_COMPRESS => Some(codec.estimate_batch_bytes_range(record)),
        _ => {
            let record = record.clone();
            let task = tokio::task::spawn_blocking(move || codec.estimate_batch_bytes_range(&record));
            *measurement = Some(SizeMeasurement::Running { plain, task });
            None
        }
    }
}

/// Size in bytes of a batch with only this record. The topic's limit must be at least this large.
///
/// Kafka documentation, "Record Batch": 61 bytes of header, then each record with its lengths as zigzag varints.
pub(crate) fn single_record_batch_bytes(record: &Record) -> u64 {
    // One byte each for the attributes, the timestamp delta and the offset delta. The deltas are 0 in a batch of one
    // record.
    let body = 3 + record_content_bytes(record);
    (BATCH_HEADER_BYTES + varint_len(body as i64) + body) as u64
}

/// The bytes of the key, the value and the headers, with their lengths.
pub(crate) fn record_content_bytes(record: &Record) -> usize {
    let part = |bytes: Option<usize>| bytes.map_or(1, |length| varint_len(length as i64) + length);
    let headers: usize = record
        .headers
        .iter()
        .map(|header| part(Some(header.name.len())) + part(header.value.as_ref().map(bytes::Bytes::len)))
        .sum();
    part(record.key.as_ref().map(bytes::Bytes::len))
        + part(record.value.as_ref().map(bytes::Bytes::len))
        + varint_len(record.headers.len() as i64)
        + headers
}

/// Each byte of a varint holds seven bits.
pub(crate) fn varint_len(value: i64) -> usize {
    match value {
        // Most names and values of headers are this short.
        0..64 => 1,
        _ => zigzag(value).ilog2() as usize / 7 + 1,
    }
}

/// Moves the sign into the lowest bit, so that a small negative number is short too.
pub(crate) fn zigzag(value: i64) -> u64 {
    ((value << 1) ^ (value >> 63)).cast_unsigned()
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn varint_length_matches_zigzag_encoding_at_each_size_boundary() {
        for (value, length) in [
            (i64::MIN, 10),
            (-65, 2),
            (-64, 1),
            (0, 1),
            (63, 1),
            (64, 2),
            (8191, 2),
            (8192, 3),
            (1_048_575, 3),
            (1_048_576, 4),
        ] {
            assert_eq!(varint_len(value), length, "{value}");
        }
    }

    #[test]
    fn the_batch_length_of_one_record_includes_the_batch_overhead() {
        let record = Record {
            topic: "t".into(),
            key: None,
            value: Some(Bytes::from_static(b"value")),
            headers: [].into(),
            partition: None,
            timestamp_ms: 0,
            metadata: None,
            encoded_from: None,
        };
        // 61 + length 1 + attributes 1 + time 1 + offset 1 + no key 1 + length 1 + value 5 + no headers 1
        assert_eq!(single_record_batch_bytes(&record), 61 + 12);
    }
}
