//! The batches that one sink has not settled. They stay after its relay has taken them, so that the sink can restart alone.

use std::collections::VecDeque;
use std::sync::Arc;

use tailpost_core::batch::LogBatch;
use tailpost_core::event::ChangeEvent;
use tailpost_core::skip::SkipCounts;

use crate::relay::standings::Place;

#[derive(Debug, Clone)]
pub(super) struct QueuedBatch {
    batch: Arc<LogBatch>,
    /// The session's first batch has the number 1.
    number: u64,
    events_at_end: u64,
    bytes: u64,
}

impl QueuedBatch {
    pub(super) fn new(batch: LogBatch, end: &Place) -> Self {
        let events = batch.events.iter();
        let bytes: usize = events.map(|event| event.byte_len() + size_of::<ChangeEvent>()).sum();
        Self {
            batch: Arc::new(batch),
            number: end.batches,
            events_at_end: end.tally.events,
            bytes: (bytes + size_of::<LogBatch>()) as u64,
        }
    }
}

#[derive(Debug)]
pub(super) struct BatchQueue {
    given: VecDeque<QueuedBatch>,
    waiting: VecDeque<QueuedBatch>,
    given_bytes: u64,
    waiting_bytes: u64,
    /// A sink that is behind gets this much, and its in-flight window, from each reading of the log.
    max_waiting_bytes: u64,
    /// A held event, or a stuck one before many skipped ones, would otherwise keep any number of given batches.
    max_given_bytes: u64,
    /// The number of the last batch that has left the queue.
    forgotten: u64,
    /// The number of the session's events up to the queue's end.
    events_at_end: u64,
    /// The events before this ordinal were settled by an earlier relay.
    first_event: u64,
}

impl BatchQueue {
    pub(super) fn new(max_in_flight_bytes: u64) -> Self {
        Self {
            given: VecDeque::new(),
            waiting: VecDeque::new(),
            given_bytes: 0,
            waiting_bytes: 0,
            max_waiting_bytes: 2 * max_in_flight_bytes,
            max_given_bytes: 3 * max_in_flight_bytes,
            forgotten: 0,
            events_at_end: 0,
            first_event: 0,
        }
    }

    pub(super) fn push(&mut self, queued: QueuedBatch) {
        self.waiting_bytes += queued.bytes;
        self.events_at_end = queued.events_at_end;
        self.waiting.push_back(queued);
    }

    pub(super) fn is_full(&self) -> bool {
        self.waiting_bytes >= self.max_waiting_bytes
    }

    pub(super) fn has_waiting_batch(&self) -> bool {
        !self.waiting.is_empty()
    }

    pub(super) fn events_at_end(&self) -> u64 {
        self.events_at_end
    }

    /// The commit time of the first event in the queue, in microseconds since 1970.
    pub(super) fn oldest_time_us(&self) -> Option<i64> {
        let mut batches = self.given.iter().chain(&self.waiting);
        batches.find_map(|queued| Some(queued.batch.events.first()?.commit_time_us))
    }

    /// A copy of the next batch for the relay.
    pub(super) fn give_next(&mut self) -> Option<LogBatch> {
        let queued = self.waiting.pop_front()?;
        let mut batch = LogBatch::clone(&queued.batch);
        let first = queued.events_at_end - batch.events.len() as u64;
        if self.first_event > first {
            batch.events.drain(..(self.first_event - first) as usize);
            batch.skipped = SkipCounts::default();
        }
        self.waiting_bytes -= queued.bytes;
        self.given_bytes += queued.bytes;
        self.given.push_back(queued);
        Some(batch)
    }

    /// Drops the batches up to this number, and further given ones beyond the limit.
    pub(super) fn forget_up_to(&mut self, number: u64) {
        while let Some(queued) =
            (self.given).pop_front_if(|queued| queued.number <= number || self.given_bytes > self.max_given_bytes)
        {
            self.given_bytes -= queued.bytes;
            self.forgotten = queued.number;
        }
    }

    /// Prepares the queue for a new relay, which begins after these events and whole batches. Returns false if the queue no
    /// longer reaches back that far.
    pub(super) fn try_rewind_to(&mut self, (events, batches): (u64, u64)) -> bool {
        self.forget_up_to(batches);
        if self.forgotten > batches {
            return false;
        }
        self.given.append(&mut self.waiting);
        self.waiting = std::mem::take(&mut self.given);
        self.waiting_bytes += std::mem::take(&mut self.given_bytes);
        self.first_event = events;
        true
    }

    /// Drops all batches. The next one follows `head`.
    pub(super) fn restart_at(&mut self, head: &Place) {
        self.given.clear();
        self.waiting.clear();
        (self.given_bytes, self.waiting_bytes) = (0, 0);
        (self.events_at_end, self.forgotten) = head.order();
    }
}
