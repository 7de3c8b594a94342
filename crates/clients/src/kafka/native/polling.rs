//! Polls a consumer for records, and for the offset at which its partition ends.
//!
//! The `rdkafka` crate reports the end of a partition without the offset. The offset is needed to detect a new leader
//! that reports the end too early.

use std::ptr::NonNull;
use std::slice;
use std::time::Duration;

use rdkafka::bindings;
use rdkafka::consumer::{BaseConsumer, Consumer, ConsumerContext};
use rdkafka::error::RDKafkaErrorCode;

use crate::kafka::login::TokenRenewingClient;
use crate::kafka::native::queue::NativeQueue;

/// The result of one poll.
pub enum PollOutcome {
    Nothing,
    Record(PolledRecord),
    /// The partition ends at this offset, as far as its leader knows.
    End {
        offset: i64,
    },
    Failed(RDKafkaErrorCode),
}

/// A record, copied out of librdkafka's memory.
pub struct PolledRecord {
    pub offset: i64,
    pub key: Option<Vec<u8>>,
    /// The record's value; `None` for a tombstone.
    pub value: Option<Vec<u8>>,
}

/// A consumer together with its event queue. Only this type may poll the consumer.
pub struct PolledConsumer<C: ConsumerContext + 'static> {
    // Declared first, so that the queue is dropped before its consumer.
    queue: NativeQueue,
    consumer: TokenRenewingClient<BaseConsumer<C>>,
}

impl<C: ConsumerContext + 'static> PolledConsumer<C> {
    /// Returns `None` if the consumer has no group, without which it cannot be assigned partitions.
    pub fn new(consumer: TokenRenewingClient<BaseConsumer<C>>) -> Option<Self> {
        let queue = NativeQueue::from_consumer(consumer.client())?;
        Some(Self { queue, consumer })
    }

    /// The consumer, for every call except polling.
    pub fn consumer(&self) -> &BaseConsumer<C> {
        &self.consumer
    }

    /// Waits for the next record or error. The timeout is rounded down to milliseconds.
    pub fn poll(&self, timeout: Duration) -> PollOutcome {
        let timeout_ms = i32::try_from(timeout.as_millis()).unwrap_or(i32::MAX);
        // SAFETY: the queue is valid, and we own the returned event.
        let event = unsafe { bindings::rd_kafka_queue_poll(self.queue.as_ptr(), timeout_ms) };
        let Some(event) = NonNull::new(event).map(ClientEvent) else {
            return PollOutcome::Nothing;
        };
        // SAFETY: the event is valid, and the call only reads its type.
        match unsafe { bindings::rd_kafka_event_type(event.0.as_ptr()) } {
            bindings::RD_KAFKA_EVENT_FETCH => event.copy_record().map_or(PollOutcome::Nothing, PollOutcome::Record),
            bindings::RD_KAFKA_EVENT_ERROR => event.classify_error(),
            // Ignore log events, and events of the consumer group, which is not used.
            _ => PollOutcome::Nothing,
        }
    }
}

/// An owned librdkafka event.
struct ClientEvent(NonNull<bindings::rd_kafka_event_t>);

impl ClientEvent {
    /// Copies the record out of a fetch event. Each fetch event of a consumer holds one record.
    fn copy_record(&self) -> Option<PolledRecord> {
        // SAFETY: the event is valid, and is a fetch event.
        let message = unsafe { bindings::rd_kafka_event_message_next(self.0.as_ptr()) };
        // SAFETY: the message lives as long as its event.
        let message = unsafe { message.as_ref() }?;
        let copy = |start: *mut std::ffi::c_void, length: usize| {
            let start = NonNull::new(start.cast::<u8>())?;
            // SAFETY: key and value are as long as the message says, and live as long as it.
            Some(unsafe { slice::from_raw_parts(start.as_ptr(), length) }.to_vec())
        };
        Some(PolledRecord {
            offset: message.offset,
            key: copy(message.key, message.key_len),
            value: copy(message.payload, message.len),
        })
    }

    /// Interprets an error event. librdkafka reports the end of a partition as an error too.
    fn classify_error(&self) -> PollOutcome {
        // SAFETY: the event lives, and is an error.
        let code = RDKafkaErrorCode::from(unsafe { bindings::rd_kafka_event_error(self.0.as_ptr()) });
        if code != RDKafkaErrorCode::PartitionEOF {
            return PollOutcome::Failed(code);
        }
        // SAFETY: the event is valid. The call returns null or an object that we own.
        let Some(partition) = NonNull::new(unsafe { bindings::rd_kafka_event_topic_partition(self.0.as_ptr()) }) else {
            return PollOutcome::Nothing;
        };
        // SAFETY: the object is valid until the next statement destroys it.
        let offset = unsafe { partition.as_ref() }.offset;
        // SAFETY: we own the object, and nothing refers to it any more.
        unsafe { bindings::rd_kafka_topic_partition_destroy(partition.as_ptr()) };
        PollOutcome::End { offset }
    }
}

impl Drop for ClientEvent {
    fn drop(&mut self) {
        // SAFETY: we own the event, and nothing refers to it any more.
        unsafe { bindings::rd_kafka_event_destroy(self.0.as_ptr()) }
    }
}
