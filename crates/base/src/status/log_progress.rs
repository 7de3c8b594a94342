//! Tracks the pipeline's progress through the database's log, to compute lag, pending work and stalls.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use crate::model::batch::LogBatch;
use crate::model::position::{DisplayPosition, LogCoordinates, Position};

/// The end of the database's log, and the positions up to which the pipeline has read, taken and acknowledged it.
#[derive(Debug, Default)]
pub(crate) struct LogProgress {
    /// The end position of each log file, oldest first. A continuous log has a single entry. Empty if not known yet.
    files: Vec<LogCoordinates>,
    /// The position up to which the source has handed over batches.
    pub(crate) read: Option<DisplayPosition>,
    is_in_backfill: bool,
    /// The position up to which the relay has taken batches. Everything after it is pending.
    taken: Option<DisplayPosition>,
    pub(crate) acked: Option<DisplayPosition>,
    /// Batches that the source has handed over and the relay has not taken, oldest first. Bounded by the channel
    /// between them.
    waiting: VecDeque<QueuedBatch>,
    /// The time of the last progress, or the time at which new work arrived while the pipeline was idle.
    moved: Option<Instant>,
}

/// A batch on its way from the source to the relay.
#[derive(Debug)]
struct QueuedBatch {
    events: u64,
    /// Commit time of the batch's first event, in microseconds since 1970.
    oldest_us: Option<i64>,
}

impl LogProgress {
    /// Resets the positions to a new session's checkpoint, if there is one. Unfinished batches will be read again.
    pub(crate) fn begin_session(&mut self, from: Option<&Position>) {
        self.waiting.clear();
        if let Some(from) = from {
            let place = from.to_display_position();
            self.is_in_backfill = from.backfill_position().is_some();
            self.read = Some(place.clone());
            self.taken = Some(place.clone());
            self.acked = Some(place);
        }
    }

    pub(crate) fn set_log_files(&mut self, files: Vec<LogCoordinates>, now: Instant) {
        if !self.has_pending_work() {
            self.moved = Some(now);
        }
        self.files = files;
    }

    /// Returns whether the source has got further.
    pub(crate) fn record_batch_read(&mut self, batch: &LogBatch, now: Instant) -> bool {
        if !self.has_pending_work() {
            self.moved = Some(now);
        }
        let before = self.read.replace(batch.end.to_display_position());
        self.is_in_backfill = batch.end.backfill_position().is_some();
        self.waiting.push_back(QueuedBatch {
            events: batch.events.len() as u64,
            oldest_us: batch.events.first().map(|event| event.commit_time_us),
        });
        !batch.events.is_empty() || before != self.read
    }

    pub(crate) fn has_read_everything(&self) -> bool {
        !self.is_in_backfill && self.read.as_ref().and_then(|read| self.bytes_to_log_end(read)) == Some(0)
    }

    pub(crate) fn record_batch_dequeued(&mut self, end: &Position) {
        self.waiting.pop_front();
        self.taken = Some(end.to_display_position());
    }

    pub(crate) fn record_acked(&mut self, position: &Position, now: Instant) {
        self.acked = Some(position.to_display_position());
        self.moved = Some(now);
    }

    /// Whether any part of the log, or any batch, is not acknowledged yet.
    pub(crate) fn has_pending_work(&self) -> bool {
        self.acked != self.read || self.lag_bytes().is_some_and(|bytes| bytes > 0)
    }

    /// How long the pipeline has made no progress although work is pending.
    pub(crate) fn stall_duration(&self, now: Instant) -> Duration {
        match self.moved {
            Some(moved) if self.has_pending_work() => now.saturating_duration_since(moved),
            _ => Duration::ZERO,
        }
    }

    /// Bytes from the acknowledged position to the end of the log.
    pub(crate) fn lag_bytes(&self) -> Option<u64> {
        self.bytes_to_log_end(self.acked.as_ref()?)
    }

    /// Bytes from the last batch that the relay took to the end of the log.
    pub(crate) fn pending_bytes(&self) -> Option<u64> {
        self.bytes_to_log_end(self.taken.as_ref()?)
    }

    /// Number of events that the source has read and the relay has not taken. Unread events in the log cannot be
    /// counted.
    pub(crate) fn pending_events(&self) -> u64 {
        self.waiting.iter().map(|batch| batch.events).sum()
    }

    /// Commit time of the oldest event that the relay has not taken yet, in microseconds since 1970.
    pub(crate) fn oldest_pending_time_us(&self) -> Option<i64> {
        self.waiting.iter().find_map(|batch| batch.oldest_us)
    }

    fn bytes_to_log_end(&self, place: &DisplayPosition) -> Option<u64> {
        let place = place.log_coordinates();
        self.files.first()?;
        let bytes = self.files.iter().filter(|file| file.file >= place.file).map(|end| {
            let done = if end.file == place.file { place.offset } else { 0 };
            end.offset.saturating_sub(done)
        });
        Some(bytes.sum())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::position::{Lsn, PostgresPosition};
    use crate::model::skip::SkipCounts;

    fn position(base: u64) -> Position {
        Position::Postgres(PostgresPosition {
            system_identifier: 1,
            timeline: 1,
            base: Lsn(base),
            partial: None,
            last_event_end: Lsn::ZERO,
            landmark: None,
            read_by: None,
            horizons: None,
        })
    }

    fn batch(end: u64) -> LogBatch {
        LogBatch {
            events: Vec::new(),
            skipped: SkipCounts::default(),
            end: position(end),
            more_follows: false,
        }
    }

    fn end(offset: u64) -> Vec<LogCoordinates> {
        vec![LogCoordinates { file: 0, offset }]
    }

    #[test]
    fn pending_bytes_are_measured_from_the_last_batch_taken_to_the_end_of_the_database_log() {
        let (mut reach, now) = (LogProgress::default(), Instant::now());
        assert_eq!((reach.lag_bytes(), reach.pending_bytes()), (None, None));
        reach.begin_session(Some(&position(100)));
        reach.set_log_files(end(1000), now);
        assert_eq!((reach.lag_bytes(), reach.pending_bytes()), (Some(900), Some(900)));
        reach.record_batch_read(&batch(600), now);
        reach.record_batch_read(&batch(700), now);
        assert_eq!(reach.pending_bytes(), Some(900), "it waits for the relay");
        reach.record_batch_dequeued(&position(600));
        assert_eq!((reach.lag_bytes(), reach.pending_bytes()), (Some(900), Some(400)));
        reach.record_acked(&position(600), now);
        assert_eq!(reach.lag_bytes(), Some(400));
        // The binlog files in between count with their full size.
        let places = [(3, 500), (4, 700), (5, 20)].map(|(file, offset)| LogCoordinates { file, offset });
        reach.set_log_files(places.to_vec(), now);
        assert_eq!(reach.lag_bytes(), Some(1220));
    }

    #[test]
    fn stall_time_grows_only_while_work_is_pending() {
        let (mut reach, begun) = (LogProgress::default(), Instant::now());
        let at = |seconds| begun + Duration::from_secs(seconds);
        reach.begin_session(Some(&position(100)));
        reach.set_log_files(end(100), at(0));
        assert_eq!(reach.stall_duration(at(3600)), Duration::ZERO);
        reach.set_log_files(end(200), at(3600));
        assert_eq!(
            reach.stall_duration(at(3605)),
            Duration::from_secs(5),
            "the quiet hour before does not count"
        );
        reach.record_batch_read(&batch(200), at(3606));
        reach.record_acked(&position(200), at(3606));
        assert_eq!(reach.stall_duration(at(3700)), Duration::ZERO, "all is done");
        // A batch can arrive before the end of the log is queried.
        reach.record_batch_read(&batch(300), at(4000));
        assert_eq!(reach.stall_duration(at(4010)), Duration::from_secs(10));
        reach.record_batch_read(&batch(400), at(4011));
        reach.record_acked(&position(300), at(4012));
        assert_eq!(reach.stall_duration(at(4020)), Duration::from_secs(8));
    }
}
