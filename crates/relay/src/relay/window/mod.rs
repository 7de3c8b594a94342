//! The in-flight window and its watermark, the point before which every record is settled.
//!
//! An acknowledgement sets a bit in a ring buffer, from whichever thread the sink reports on. It needs no allocation,
//! channel or lock. The relay's task owns all other state, and advances the watermark up to the first unset bit. A
//! failure sets no bit, so the watermark never passes a failed record.
//!
//! An acknowledged record is settled, except with a transactional sink. There the acknowledgement only frees room in
//! the window, and the commit settles the record.

use std::collections::VecDeque;
use std::mem;
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};
use std::time::{Duration, Instant};

use tailpost_config::DeliveryConfig;
use tailpost_core::acks::{Acks, DeliveryFailure, FailedAttemptReport, RefusalReport, Seq, SharedAckState};
use tailpost_core::position::Checkpoint;
use tailpost_core::record::outgoing::RecordOutcome;
use tailpost_core::skip::SkipCounts;
use tailpost_facts::progress::{IntakeCount, SettledCounts, WatermarkProgress};
use tokio::time::sleep;

/// With this many unacknowledged records, the relay lets delivery reports accumulate instead of waking for each.
const GATHERING: usize = 1024;
/// How long a busy relay lets acknowledgements accumulate. Without this delay, a relay with a full window would wake
/// for each acknowledgement and send one event. Three threads would wake each other per event, and the sink's batches
/// would be tiny.
pub(super) const ACK_BATCH_DELAY: Duration = Duration::from_millis(1);

/// The in-flight window: the records that were sent and are not settled yet, in the order of sending.
#[derive(Debug)]
pub struct InFlightWindow {
    shared: Arc<SharedAckState>,
    limits: WindowLimits,
    /// The first sequence number that is not settled.
    low: u64,
    /// The first sequence number that is not acknowledged. Equal to `low` unless the sink is transactional.
    unacked: u64,
    next: u64,
    entries: VecDeque<WindowEntry>,
    boundaries: VecDeque<Boundary>,
    /// Total size of the unacknowledged records.
    bytes: u64,
    /// The instant from which the entries' send times are measured.
    begun: Instant,
    /// The first sequence number after the last reached boundary. Events that settled after it wait in `uncounted`
    /// until the next boundary, because a new session would start at the last boundary and deliver them again.
    reached: u64,
    uncounted: SettledCounts,
}

/// The position and event counts of a commit whose outcome is unknown.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct UnsettledCommit {
    pub position: Checkpoint,
    pub settled: SettledCounts,
}

impl UnsettledCommit {
    /// The progress to count if the commit turns out to have succeeded.
    pub(crate) fn progress_if_committed(&self) -> WatermarkProgress {
        WatermarkProgress {
            settled: self.settled.clone(),
            position: Some(self.position.clone()),
            ..WatermarkProgress::default()
        }
    }
}

/// Limits on the records that are sent and not acknowledged. A single record above the byte limit is sent alone.
#[derive(Debug, Clone, Copy)]
pub struct WindowLimits {
    pub events: usize,
    pub bytes: u64,
    /// For a transactional sink, the maximum number of uncommitted records, acknowledged or not. An acknowledged record
    /// costs only one small entry.
    pub uncommitted: Option<usize>,
}

/// The limit on uncommitted events, as a multiple of the limit on unacknowledged events.
const UNCOMMITTED: usize = 10;

impl WindowLimits {
    /// Derives the limits from the delivery settings. `commits` says whether the sink is transactional.
    pub(crate) fn from_delivery_config(delivery: &DeliveryConfig, commits: bool) -> Self {
        let events = delivery.max_in_flight_events;
        Self {
            events,
            bytes: delivery.max_in_flight_bytes,
            uncommitted: commits.then(|| events.saturating_mul(UNCOMMITTED)),
        }
    }

    fn max_entries(&self) -> usize {
        self.uncommitted.unwrap_or(self.events)
    }
}

/// One record in the in-flight window. Kept small, because a transactional sink can have very many.
#[derive(Debug)]
struct WindowEntry {
    commit_time_us: i64,
    /// Send time, in microseconds since the in-flight window was created.
    sent_us: u64,
    /// The record's size. No sink accepts a record whose size overflows a `u32`.
    bytes: u32,
    outcome: RecordOutcome,
    /// Whether its latencies are counted.
    is_timed: bool,
}

impl WindowEntry {
    /// Counts the latencies once. `window_us` has the base of `sent_us`, and `now_us` counts from 1970.
    #[inline]
    fn record_latencies_once(&mut self, window_us: u64, now_us: i64, progress: &mut WatermarkProgress) {
        if mem::replace(&mut self.is_timed, true)
            || matches!(
                self.outcome,
                RecordOutcome::Position | RecordOutcome::Skipped(_) | RecordOutcome::Held
            )
        {
            return;
        }
        let delivery = window_us.saturating_sub(self.sent_us);
        progress.delivery.observe(Duration::from_micros(delivery));
        let age = u64::try_from(now_us.saturating_sub(self.commit_time_us)).unwrap_or(0);
        progress.end_to_end.observe(Duration::from_micros(age));
    }
}

#[derive(Debug)]
struct Boundary {
    /// The boundary is reached when every sequence number below this one is settled.
    upto: u64,
    position: Checkpoint,
    skipped: SkipCounts,
    intake: IntakeCount,
}

impl InFlightWindow {
    pub fn new(limits: WindowLimits) -> Self {
        // Reserve one extra bit for the checkpoint record that is committed with the events.
        let shared = SharedAckState::new(limits.max_entries().saturating_add(1), limits.uncommitted.is_some());
        Self {
            shared: Arc::new(shared),
            limits,
            low: 0,
            unacked: 0,
            next: 0,
            entries: VecDeque::new(),
            boundaries: VecDeque::new(),
            bytes: 0,
            begun: Instant::now(),
            reached: 0,
            uncounted: SettledCounts::default(),
        }
    }

    pub fn acks(&self) -> Acks {
        Acks(Arc::clone(&self.shared))
    }

    /// Whether the in-flight window has room for a record of this size.
    pub(crate) fn has_room(&self, bytes: u64) -> bool {
        let unacked = self.unacked_count();
        self.entries.len() < self.limits.max_entries()
            && (unacked == 0 || (unacked < self.limits.events && self.bytes.saturating_add(bytes) <= self.limits.bytes))
    }

    /// Whether only a commit can free room in the window, given that the next record does not fit.
    pub(crate) fn needs_commit(&self) -> bool {
        self.unacked_count() == 0 || self.entries.len() >= self.limits.max_entries()
    }

    /// The sequence number that the next record will get.
    pub fn next_seq(&self) -> Seq {
        Seq(self.next)
    }

    /// Adds a record that the sink has taken to the window.
    pub fn add_sent_record(&mut self, bytes: u64, commit_time_us: i64, now: Instant, outcome: RecordOutcome) {
        let sent_us = now.saturating_duration_since(self.begun).as_micros();
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        self.entries.push_back(WindowEntry {
            commit_time_us,
            sent_us: u64::try_from(sent_us).unwrap_or(u64::MAX),
            bytes,
            outcome,
            is_timed: false,
        });
        self.next += 1;
        self.bytes += u64::from(bytes);
    }

    /// Marks a position to resume from. It is reached, and `skipped` is counted, once all records sent so far are
    /// settled.
    pub fn add_resume_point(&mut self, position: Checkpoint, skipped: SkipCounts, intake: IntakeCount) {
        match self.boundaries.back_mut() {
            // No record was sent since the previous boundary, so merge the two boundaries.
            Some(last) if last.upto == self.next => {
                (last.position, last.intake) = (position, intake);
                last.skipped.merge(skipped);
            }
            _ => self.boundaries.push_back(Boundary {
                upto: self.next,
                position,
                skipped,
                intake,
            }),
        }
    }

    /// Marks a position directly after the last settled record. It takes the skip counts of the rest of its batch,
    /// because a session that resumes there may not see those events again.
    pub(crate) fn add_resume_point_at_watermark(&mut self, position: Checkpoint, intake: IntakeCount) {
        let skipped = self.boundaries.front_mut().map(|next| mem::take(&mut next.skipped));
        self.boundaries.push_front(Boundary {
            upto: self.low,
            position,
            skipped: skipped.unwrap_or_default(),
            intake,
        });
    }

    /// Moves the watermark past the settled records.
    pub fn advance_watermark(&mut self, progress: &mut WatermarkProgress) {
        // Clear the wake-up flag before reading the bits, so that an acknowledgement in between wakes the relay again.
        // This must be a swap: the reads could be reordered before a plain store.
        self.shared.wake_pending.swap(false, Ordering::AcqRel);
        let committed = self.shared.committed.as_ref();
        let committed = committed.map(|committed| committed.load(Ordering::Acquire));
        self.advance_past_acked_records();
        let settled = committed.map_or(self.unacked, |committed| committed.min(self.unacked));
        let now_us = now_unix_us();
        let now = u64::try_from(self.begun.elapsed().as_micros()).unwrap_or(u64::MAX);
        // A sink lists a record before it sets its bit, so this list has each record that is about to leave the window.
        let arrived = mem::take(&mut *self.shared.arrived.lock().unwrap_or_else(PoisonError::into_inner));
        for seq in arrived {
            if let Some(entry) = self.entry_mut(seq) {
                progress.arrived += u64::from(entry.outcome == RecordOutcome::Published);
                entry.record_latencies_once(now, now_us, progress);
            }
        }
        self.pop_reached_resume_points(progress);
        while self.low < settled {
            let Some(mut entry) = self.entries.pop_front() else {
                break;
            };
            self.low += 1;
            self.uncounted.add(entry.outcome);
            entry.record_latencies_once(now, now_us, progress);
            self.pop_reached_resume_points(progress);
        }
    }

    fn advance_past_acked_records(&mut self) {
        while self.unacked < self.next {
            let (word, bit) = self.shared.bitmap_word_and_mask(Seq(self.unacked));
            if word.load(Ordering::Acquire) & bit == 0 {
                break;
            }
            word.fetch_and(!bit, Ordering::AcqRel);
            // The record is not settled, so it still has an entry, and its index fits a `usize`.
            let at = (self.unacked - self.low) as usize;
            self.bytes -= self.entries.get(at).map_or(0, |entry| u64::from(entry.bytes));
            self.unacked += 1;
        }
    }

    fn pop_reached_resume_points(&mut self, progress: &mut WatermarkProgress) {
        while self
            .boundaries
            .front()
            .is_some_and(|boundary| boundary.upto <= self.low)
        {
            let Some(boundary) = self.boundaries.pop_front() else {
                return;
            };
            progress.settled.merge(mem::take(&mut self.uncounted));
            progress.settled.skipped.merge(boundary.skipped);
            (progress.position, progress.intake) = (Some(boundary.position), boundary.intake);
            progress.counted_before = Seq(boundary.upto);
            self.reached = boundary.upto;
        }
    }

    /// The position and event counts of the commit in progress, which ends at the next boundary.
    pub(crate) fn unsettled_commit(&self) -> Option<UnsettledCommit> {
        let boundary = self.boundaries.front()?;
        let mut settled = self.uncounted.clone();
        let before = usize::try_from(boundary.upto.saturating_sub(self.low)).unwrap_or(usize::MAX);
        self.entries
            .iter()
            .take(before)
            .for_each(|entry| settled.add(entry.outcome));
        settled.skipped.merge(boundary.skipped.clone());
        Some(UnsettledCommit {
            position: boundary.position.clone(),
            settled,
        })
    }

    /// The outcome under which the record will be counted; `None` if it is already settled or was never sent.
    pub(crate) fn pending_outcome(&self, seq: Seq) -> Option<RecordOutcome> {
        let index = usize::try_from(seq.0.checked_sub(self.low)?).ok()?;
        self.entries.get(index).map(|entry| entry.outcome)
    }

    /// The commit time of a record's event, in microseconds since 1970; `None` if it is already settled or was never sent.
    pub(crate) fn commit_time_us(&self, seq: Seq) -> Option<i64> {
        let index = usize::try_from(seq.0.checked_sub(self.low)?).ok()?;
        self.entries.get(index).map(|entry| entry.commit_time_us)
    }

    /// Whether this record's outcome is final, even if earlier records are still pending.
    pub fn is_record_finished(&self, seq: Seq) -> bool {
        let is_acked = || {
            let (word, bit) = self.shared.bitmap_word_and_mask(seq);
            seq.0 < self.unacked || word.load(Ordering::Acquire) & bit != 0
        };
        let committed = self.shared.committed.as_ref();
        let is_committed = committed.is_none_or(|committed| seq.0 < committed.load(Ordering::Acquire));
        seq.0 < self.low || (is_committed && is_acked())
    }

    /// Changes the outcome under which a record in flight will be counted.
    pub(crate) fn set_outcome(&mut self, seq: Seq, outcome: RecordOutcome) {
        if let Some(entry) = self.entry_mut(seq) {
            entry.outcome = outcome;
        }
    }

    fn entry_mut(&mut self, seq: Seq) -> Option<&mut WindowEntry> {
        self.entries
            .get_mut(usize::try_from(seq.0.checked_sub(self.low)?).ok()?)
    }

    /// The first sequence number that is not settled.
    pub(crate) fn first_unfinished_seq(&self) -> Seq {
        Seq(self.low)
    }

    /// The first sequence number after the last boundary that the watermark reached.
    pub(crate) fn first_seq_after_resume_point(&self) -> Seq {
        Seq(self.reached)
    }

    /// Number of records sent since the last boundary that the watermark reached.
    pub(crate) fn record_count_since_resume_point(&self) -> u64 {
        self.next - self.reached
    }

    /// Takes the failures that the sink has reported since the last call, in no particular order.
    pub fn take_failures(&self) -> Vec<DeliveryFailure> {
        self.shared.take_failures()
    }

    /// Takes the records that the target has refused since the last call, in no particular order.
    pub fn take_refused_records(&self) -> Vec<RefusalReport> {
        self.shared.take_refused_records()
    }

    /// Starts collecting the failed attempts that the sink retries.
    pub(crate) fn enable_failed_attempt_tracking(&self) {
        self.shared.keeps_tried.store(true, Ordering::Relaxed);
    }

    /// Takes the failed attempts that the sink has reported since the last call, oldest first.
    pub(crate) fn take_failed_attempts(&self) -> Vec<FailedAttemptReport> {
        mem::take(&mut *self.shared.tried.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Waits for a report from the sink. With many records in flight it waits slightly longer, so that reports
    /// accumulate. Cancel safe.
    pub async fn wait_for_delivery_report(&self) {
        if self.should_batch_delivery_reports() {
            sleep(ACK_BATCH_DELAY).await;
        }
        self.shared.changed.notified().await;
    }

    /// Whether enough records are in flight that the relay should let delivery reports accumulate.
    pub(crate) fn should_batch_delivery_reports(&self) -> bool {
        self.unacked_count() >= GATHERING
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty() && self.boundaries.is_empty()
    }

    /// Number of records that are sent and not settled.
    pub(crate) fn event_count(&self) -> usize {
        self.entries.len()
    }

    /// Number of records that are sent and not acknowledged.
    pub(crate) fn unacked_count(&self) -> usize {
        // The count fits a `usize`, because it never exceeds the number of entries.
        (self.next - self.unacked) as usize
    }

    /// Total size of the unacknowledged records.
    pub(crate) fn byte_count(&self) -> u64 {
        self.bytes
    }

    /// Database commit time of the oldest event in flight, in microseconds since 1970.
    pub(crate) fn oldest_commit_time_us(&self) -> Option<i64> {
        self.entries.front().map(|entry| entry.commit_time_us)
    }
}

/// The current time in microseconds since 1970.
pub(crate) fn now_unix_us() -> i64 {
    let now = std::time::SystemTime::now()
        .duration_since(std::time::UNIX_EPOCH)
        .unwrap_or_default();
    i64::try_from(now.as_micros()).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests;
