//! Tracks the open transaction of a transactional sink, and decides when the next commit is due.

use std::collections::VecDeque;
use std::time::Duration;

use tailpost_core::acks::Seq;
use tailpost_core::position::Checkpoint;
use tokio::time::Instant;

use super::intake::ResumePoint;
use super::window::now_unix_us;

/// Minimum time between commits that contain only a position and no records.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// During a backlog, the source counts as idle after this long without an event. This is longer than a source takes to
/// fill a batch.
const BACKLOG_IDLE_TIMEOUT: Duration = Duration::from_millis(10);
/// A commit may be delayed by the event's age divided by this number, up to [`BACKLOG_INTERVAL`]. Fewer commits clear a
/// backlog faster: nothing is sent while the brokers finish a commit, and that takes a large share of
/// [`SinkTransaction::interval`].
const AGE_PART: u32 = 10;
const BACKLOG_INTERVAL: Duration = Duration::from_secs(1);

/// The state of a transactional sink since its last commit.
#[derive(Debug)]
pub(super) struct SinkTransaction {
    interval: Duration,
    /// The longest time that a record may wait for its commit, even in a backlog.
    longest: Duration,
    /// The commit deadline, set by the first uncommitted record; `None` if there is no such record.
    due: Option<Instant>,
    /// When the sink took its last record.
    last: Instant,
    /// Database commit time of the last record's event, in microseconds since 1970.
    last_commit_us: i64,
    /// The latest position that can be committed, and the counts of the events skipped before it.
    reached: Option<ResumePoint>,
    idle_at: Instant,
    /// A commit that cannot begin until the gates have written, with its checkpoint.
    pub(super) prepared: Option<(ResumePoint, Checkpoint)>,
    /// The checkpoints of the commits that are begun and not published, each with the first sequence number after it.
    pub(super) commits: VecDeque<(Seq, Checkpoint)>,
}

impl SinkTransaction {
    /// `interval` is how long a transaction collects fresh records under load. `limit` caps the longer wait during a
    /// backlog.
    pub(super) fn new(interval: Duration, limit: Duration) -> Self {
        Self {
            interval,
            longest: BACKLOG_INTERVAL.min(limit).max(interval),
            due: None,
            last: Instant::now(),
            last_commit_us: 0,
            reached: None,
            idle_at: Instant::now(),
            prepared: None,
            commits: VecDeque::new(),
        }
    }

    /// Notes that the sink took a record. `commit_time_us` is the event's database commit time, in microseconds since
    /// 1970.
    pub(super) fn track_added_record(&mut self, commit_time_us: i64) {
        self.last = Instant::now();
        self.last_commit_us = commit_time_us;
        if self.due.is_none() {
            let wait = (self.last_event_age() / AGE_PART).clamp(self.interval, self.longest);
            self.due = Some(self.last + wait);
        }
    }

    /// Time since the database committed the last event.
    fn last_event_age(&self) -> Duration {
        let age = now_unix_us().saturating_sub(self.last_commit_us);
        Duration::from_micros(u64::try_from(age).unwrap_or(0))
    }

    /// Notes a position from which the source can safely resume.
    pub(super) fn add_resume_point(&mut self, mut point: ResumePoint) {
        if let Some(earlier) = self.reached.take() {
            point.skipped.merge(earlier.skipped);
        }
        self.reached = Some(point);
    }

    /// Takes the checkpoint of the last commit that ends at or before `next`.
    pub(super) fn take_checkpoint_before(&mut self, next: Seq) -> Option<Checkpoint> {
        let count = self.commits.partition_point(|(after, _)| *after <= next);
        self.commits
            .drain(..count)
            .next_back()
            .map(|(_, checkpoint)| checkpoint)
    }

    pub(super) fn has_records(&self) -> bool {
        self.due.is_some()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.due.is_none() && self.reached.is_none() && self.prepared.is_none()
    }

    /// When to commit if no events are waiting. Fresh events are committed at once. Events older than the commit
    /// interval indicate a backlog, so the commit waits briefly for the source's next batch; a commit in every pause
    /// would cost too much.
    pub(super) fn commit_deadline_when_idle(&self) -> Instant {
        if self.last_event_age() > self.interval {
            self.last + BACKLOG_IDLE_TIMEOUT
        } else {
            self.last
        }
    }

    /// When a commit is due even if more events keep arriving.
    pub(super) fn commit_due_at(&self) -> Option<Instant> {
        match (self.due, &self.reached) {
            (Some(due), _) => Some(due),
            (None, Some(_)) => Some(self.idle_at),
            (None, None) => None,
        }
    }

    pub(super) fn is_commit_due(&self) -> bool {
        self.commit_due_at().is_some_and(|due| due <= Instant::now())
    }

    /// Takes the position and skip counts to commit: `inside` (a position within the current batch) if given, otherwise
    /// the last boundary.
    pub(super) fn take_resume_point_to_commit(&mut self, inside: Option<ResumePoint>) -> Option<ResumePoint> {
        if let Some(point) = inside {
            self.add_resume_point(point);
        }
        let point = self.reached.take()?;
        self.due = None;
        self.idle_at = Instant::now() + IDLE_INTERVAL;
        Some(point)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// How long a transaction stays open if its first event has this age.
    fn lasts(interval: Duration, limit: Duration, age: Duration) -> Duration {
        let mut transaction = SinkTransaction::new(interval, limit);
        let age_us = i64::try_from(age.as_micros()).unwrap();
        transaction.track_added_record(now_unix_us() - age_us);
        transaction.commit_due_at().unwrap() - Instant::now()
    }

    #[tokio::test(start_paused = true)]
    async fn the_commit_interval_is_a_tenth_of_the_event_age_clamped_to_its_minimum_and_maximum() {
        let wide = 30_000 * MS;
        for (age_ms, expected_ms) in [
            (0, 100..=100),
            (300, 100..=100),
            // The real clock advances during the test.
            (5000, 500..=999),
            (60_000, 1000..=1000),
        ] {
            let lasts = lasts(100 * MS, wide, age_ms * MS).as_millis();
            assert!(expected_ms.contains(&lasts), "{lasts} ms at an age of {age_ms} ms");
        }
        assert_eq!(
            lasts(2000 * MS, wide, 60_000 * MS),
            2000 * MS,
            "never less than the interval"
        );
        assert_eq!(
            lasts(100 * MS, 500 * MS, 60_000 * MS),
            500 * MS,
            "nor more than the sink lets them wait"
        );
        let mut ahead = SinkTransaction::new(100 * MS, wide);
        ahead.track_added_record(i64::MAX);
        assert_eq!(
            ahead.commit_due_at(),
            Some(Instant::now() + 100 * MS),
            "the database's clock can be ahead"
        );
    }
}
