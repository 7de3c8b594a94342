//! Decides before a record is sent whether its topic and the brokers take its size.

use std::sync::Arc;
use std::time::Duration;

use rdkafka::producer::Producer as _;
use tokio::task::JoinHandle;

use crate::model::delivery::{DeliveryError, DeliveryErrorKind, RecordFault};
use crate::model::record::Record;

use super::KafkaSink;
use super::topics::{Topic, single_record_batch_len};

pub(super) enum SizeVerdict {
    /// The record may be sent. It has this many bytes before compression.
    Fits(u64),
    /// The sink must first measure the record or look its topic up. The record is offered again afterwards.
    Later,
    TooLarge(DeliveryError),
}

/// The measurement of the compressed size of a record that `send` handed back.
pub(super) enum Measurement {
    Running { plain: u64, task: JoinHandle<u64> },
    Done { plain: u64, compressed: u64 },
}

impl KafkaSink {
    pub(super) fn check_record_size(&mut self, record: &Record, topic: Topic) -> SizeVerdict {
        let plain = single_record_batch_len(record);
        let service = self.producer.context().asking.service();
        // Leave the decision to the broker if the batch is compressed or the topic's limit is unknown. An oversized
        // record fails alone, because batches of several records stay below the limit.
        let text = if self.codec.is_none() && !topic.is_limit_assumed && plain > topic.limit {
            format!(
                "a record of {plain} bytes for topic `{}` is over its max.message.bytes of {}. Remedy: {}, or make \
                 the payload smaller",
                record.topic,
                topic.limit,
                service.topic_limit_remedy()
            )
        } else if let Some(limit) = topic.request_limit.filter(|_| plain > topic.request_room) {
            let size = match (self.codec, self.measure_wire_size(record, plain)) {
                (_, None) => return SizeVerdict::Later,
                (_, Some(size)) if size <= topic.request_room => return SizeVerdict::Fits(plain),
                (None, Some(_)) => format!("{plain} bytes"),
                (Some(_), Some(size)) => format!("{plain} bytes (up to {size} when compressed)"),
            };
            format!(
                "a record of {size} for topic `{}` is over the brokers' request limit of {limit} bytes. Remedy: {}",
                record.topic,
                service.request_limit_remedy()
            )
        } else {
            return SizeVerdict::Fits(plain);
        };
        if let Some(known) = self.topics.get_mut(&record.topic) {
            known.fresh = false;
        }
        if !topic.fresh {
            // An operator may have raised the limit since the last record that was over it.
            self.start_preparing_topic(Arc::clone(&record.topic), Duration::ZERO);
            return SizeVerdict::Later;
        }
        SizeVerdict::TooLarge(DeliveryError {
            kind: DeliveryErrorKind::Record(RecordFault::TooLarge),
            text,
        })
    }

    /// The size of the record's batch on the wire; `None` until it is measured.
    fn measure_wire_size(&mut self, record: &Record, plain: u64) -> Option<u64> {
        let Some(codec) = self.codec else { return Some(plain) };
        match self.measurement.take() {
            Some(Measurement::Done { plain: of, compressed }) if of == plain => Some(compressed),
            _ => {
                let record = record.clone();
                let task = tokio::task::spawn_blocking(move || codec.estimate_batch_len(&record));
                self.measurement = Some(Measurement::Running { plain, task });
                None
            }
        }
    }

    /// Waits until a running measurement is done. Cancel safe.
    pub(super) async fn wait_for_compressed_size(&mut self) {
        if let Some(Measurement::Running { plain, task }) = &mut self.measurement {
            let plain = *plain;
            let compressed = self.reports.handle_while_awaiting(task).await.unwrap_or(plain);
            self.measurement = Some(Measurement::Done { plain, compressed });
        }
    }
}
