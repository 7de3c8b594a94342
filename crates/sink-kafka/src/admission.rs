//! Decides for each record whether it is sent, must wait, is tried alone or is rejected.

use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use tailpost_core::acks::Seq;
use tailpost_core::delivery::{DeliveryError, DeliveryErrorKind};
use tailpost_core::record::Record;
use tailpost_core::report::finding::Finding;
use tailpost_sink::ReturnReason;

use super::KafkaSink;
use super::diagnosis::producer_activity::ASSUMED_TO_FIT;
use super::error::{missing_key_error, unknown_partition_error};
use super::exactly_once::committing::KafkaTransactionState;
use super::probe::{ProbeSend, ProbeStage};
use super::size::{SizeVerdict, single_record_batch_bytes};
use super::topic_writer::TopicWriter;
use super::topics::limits::DEFAULT_LIMIT;
use super::topics::timestamps::now_ms;

/// A longer pause between two records means that the relay had run out of events.
const IDLE_GAP_MS: i64 = 100;

/// Why a record does not go to the producer now.
enum DeferReason {
    UnknownTopic,
    /// `ready` must finish a step that is already requested.
    SlowStep,
    /// The broker may refuse the record.
    Risk {
        partition: Option<i32>,
    },
    /// The topic does not accept the record, by its last look-up.
    Unfit(DeliveryError),
    Producer(KafkaError),
}

impl KafkaSink {
    /// Puts a copy of the record into the producer's queue, or prepares the step that must come first.
    pub(crate) fn produce(&mut self, seq: Seq, record: &mut Record) -> Result<(), ReturnReason> {
        // An operator may have given the event up meanwhile. Its dead letter is then offered instead.
        if let Some(probe) = self.probe.take_if(|probe| probe.stage == ProbeStage::Written)
            && (&probe.record.topic, &probe.record.key, &probe.record.value)
                == (&record.topic, &record.key, &record.value)
        {
            self.ack_record_sent_alone(seq, record);
            return Ok(());
        }
        let Err(hindrance) = self.send_record_unless_deferred(seq, record) else {
            return Ok(());
        };
        let error = match hindrance {
            DeferReason::SlowStep => return Err(self.return_reason_for_deferral()),
            DeferReason::Risk { partition } => {
                self.probe = Some(Box::new(ProbeSend {
                    record: Record {
                        partition,
                        ..record.clone()
                    },
                    stage: ProbeStage::AwaitsEarlierRecords,
                }));
                self.reports.lock_producer().flush();
                return Err(ReturnReason::NoRoom);
            }
            DeferReason::Producer(KafkaError::MessageProduction(RDKafkaErrorCode::QueueFull)) => {
                let in_flight = self.producer.context().activity.outstanding_record_count();
                self.awaits_in_flight_below = Some(in_flight.div_ceil(2).max(1));
                return Err(ReturnReason::NoRoom);
            }
            DeferReason::Producer(KafkaError::MessageProduction(RDKafkaErrorCode::UnknownPartition)) => None,
            DeferReason::Producer(error) => Some(self.producer.context().delivery_error(&error, &record.topic)),
            DeferReason::UnknownTopic => self.topics.missing_topic_error(&record.topic),
            DeferReason::Unfit(error) => Some(error),
        };
        match error {
            Some(error)
                if error.kind.is_record_fault()
                    && self
                        .topics
                        .is_cache_fresh_enough_to_reject(&record.topic, self.waiting_since) =>
            {
                Err(ReturnReason::Rejected(error))
            }
            Some(error) if error.kind == DeliveryErrorKind::Refused => {
                self.refused = Some(error);
                Err(ReturnReason::NoRoom)
            }
            // The topic is new, changed or gone. Or the producer has failed, which `ready` or the next commit reports.
            _ => {
                self.topics.request_lookup(record);
                Err(self.return_reason_for_deferral())
            }
        }
    }

    fn send_record_unless_deferred(&mut self, seq: Seq, record: &mut Record) -> Result<(), DeferReason> {
        if self.next_batch_size.is_some() || self.transactions.as_ref().is_some_and(KafkaTransactionState::is_full) {
            return Err(DeferReason::SlowStep);
        }
        let now_ms = *self.turn_began_ms.get_or_insert_with(now_ms);
        let context = self.producer.context();
        // The source cannot tell which batch is the last one of a backlog.
        if now_ms - std::mem::replace(&mut self.last_record_at_ms, now_ms) > IDLE_GAP_MS && self.waiting_since.is_none()
        {
            self.topics.note_relay_idle();
        }
        let topic = self
            .topics
            .cached_topic_if_fresh(&record.topic, now_ms)
            .ok_or(DeferReason::UnknownTopic)?;
        let limits = &mut topic.limits;
        let largest_batch = limits.limit.min(limits.request_room);
        if largest_batch < self.batch_size {
            self.next_batch_size = Some(largest_batch);
            return Err(DeferReason::SlowStep);
        }
        let writer = match &mut topic.writer {
            Some(writer) => writer,
            unused => {
                if context.remember_destination_topic(&record.topic) {
                    limits.warnings.iter().for_each(Finding::log);
                }
                unused.insert(TopicWriter::new(limits.shape, self.key_hash))
            }
        };
        if writer.shape != limits.shape {
            if context.activity.outstanding_record_count() > 0 {
                self.awaits_in_flight_below = Some(1);
                return Err(DeferReason::SlowStep);
            }
            writer.change_shape(limits.shape);
        }
        limits
            .timestamps
            .replace_if_out_of_range(record, now_ms, &self.timestamp_field);
        if limits.needs_key == Some(true) && record.key.is_none() {
            return Err(DeferReason::Unfit(missing_key_error(&record.topic)));
        }
        if record.partition.and_then(|named| usize::try_from(named).ok()) >= Some(limits.shape.partitions) {
            return Err(DeferReason::Unfit(unknown_partition_error(&record.topic)));
        }
        let size = single_record_batch_bytes(record);
        let is_uncertain = match self.sizes.check_record_size(record, size, limits, context) {
            SizeVerdict::Fits => limits.needs_key.is_none() && record.key.is_none(),
            SizeVerdict::Uncertain => true,
            SizeVerdict::Later => return Err(DeferReason::SlowStep),
            SizeVerdict::TooLarge(error) => return Err(DeferReason::Unfit(error)),
        };
        // A second producer cannot write into the transaction.
        if (is_uncertain || self.isolated == Some(seq)) && self.transactions.is_none() {
            return Err(DeferReason::Risk {
                partition: writer.choose_partition(record),
            });
        }
        let mut opaque = context.track_in_flight_record(seq.0, size);
        if limits.is_limit_assumed && size <= context.assumed.batch_bytes().unwrap_or(DEFAULT_LIMIT) {
            opaque |= ASSUMED_TO_FIT;
        }
        if let Err(error) = self.reports.lock_producer().send(writer, record, opaque) {
            context.activity.untrack_outstanding_record(opaque);
            return Err(DeferReason::Producer(error));
        }
        if let Some(transactions) = &mut self.transactions {
            transactions.track_added_record(size);
        }

        Ok(())
    }

    /// Acknowledges a record that its probe has written. Records like it need no further probe.
    fn ack_record_sent_alone(&mut self, seq: Seq, record: &Record) {
        self.settings.acks.report_acked(seq);
        if let Some(topic) = self.topics.cached_topic_if_fresh(&record.topic, now_ms()) {
            if record.key.is_none() {
                topic.limits.needs_key = Some(false);
            }
            if topic.limits.is_limit_assumed && !self.sizes.is_compressed() {
                topic.limits.limit = topic.limits.limit.max(single_record_batch_bytes(record));
            }
        }
    }

    /// The answer for a record that must wait for a slow step. Asks for a commit first if a transaction is open.
    fn return_reason_for_deferral(&self) -> ReturnReason {
        if self.transactions.as_ref().is_some_and(KafkaTransactionState::is_open) {
            ReturnReason::CommitFirst
        } else {
            ReturnReason::NoRoom
        }
    }
}
