//! Counts a sink's events. They change once per batch under one lock, so a reader always sees
//! received = published + skipped + dead-lettered + lost + in flight.

use std::collections::BTreeMap;
use std::sync::Mutex;

use tailpost_core::skip::SkipCounts;

use crate::lock;
use crate::progress::WatermarkProgress;

#[derive(Debug, Default)]
pub struct EventCounts {
    totals: Mutex<Totals>,
    in_flight: Mutex<InFlight>,
}

/// The records that a sink has taken and not settled.
#[derive(Debug, Clone, Copy, Default)]
pub struct InFlight {
    pub records: u64,
    /// The size of the unacknowledged records.
    pub bytes: u64,
    /// The commit time of the oldest event, in microseconds since 1970.
    pub oldest_us: Option<i64>,
}

impl EventCounts {
    pub fn totals(&self) -> Totals {
        lock(&self.totals).clone()
    }

    pub fn update<T>(&self, change: impl FnOnce(&mut Totals) -> T) -> T {
        change(&mut lock(&self.totals))
    }

    pub fn in_flight(&self) -> InFlight {
        *lock(&self.in_flight)
    }

    pub fn set_in_flight(&self, records: u64, bytes: u64, oldest_us: Option<i64>) {
        *lock(&self.in_flight) = InFlight {
            records,
            bytes,
            oldest_us,
        };
    }

    /// Counts the events that an optional sink or a quorum member will never get. `unsettled` includes those that were
    /// published out of order. Returns the number without them.
    pub fn count_as_lost(&self, unsettled: u64) -> u64 {
        self.set_in_flight(0, 0, None);
        let mut totals = lock(&self.totals);
        let lost = unsettled.saturating_sub(totals.published_early);
        totals.lost += lost;
        totals.received = totals.received.max(totals.finished_event_count() + totals.lost);
        (totals.published_early, totals.early_in_session) = (0, 0);
        lost
    }

    pub(crate) fn inherit_from(&self, earlier: &Self) {
        let earlier = earlier.totals();
        *lock(&self.totals) = Totals {
            received: earlier.finished_event_count() + earlier.lost,
            published_early: 0,
            ..earlier
        };
    }
}

/// Counts since the process started.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Totals {
    pub received: u64,
    pub published: u64,
    /// The part of `published` that the position has not passed. A new session sends it again, and does not count it again.
    pub(crate) published_early: u64,
    /// The part of `published_early` that the present session has delivered.
    pub early_in_session: u64,
    pub skipped: SkipCounts,
    pub dead_lettered: BTreeMap<&'static str, u64>,
    /// Published events that the target says it dropped, because it had seen their ids.
    pub dropped_repeats: u64,
    /// Published events that the target dropped, because their topic has no reader.
    pub dropped_unread: u64,
    pub accepted_gaps: u64,
    /// Events that an optional sink or a quorum member missed or may have missed.
    pub lost: u64,
}

impl Totals {
    /// Number of events that were published, skipped or stored as dead letters.
    pub fn finished_event_count(&self) -> u64 {
        self.published + self.skipped.total() + self.dead_letter_count()
    }

    pub fn dead_letter_count(&self) -> u64 {
        self.dead_lettered.values().sum()
    }

    /// Returns how many of the published events were not counted before.
    pub(crate) fn add_settled(&mut self, progress: &WatermarkProgress) -> u64 {
        let settled = &progress.settled;
        // A binlog position does not count the changes that the source skips, so the source may read such a change more
        // or less often than the events around it. Counted as received any earlier, it could stay in flight for ever.
        self.received += settled.skipped.skipped_by_source_count();
        for (reason, count) in &settled.dead_lettered {
            *self.dead_lettered.entry(reason.label()).or_default() += count;
        }
        self.skipped.merge(settled.skipped.clone());
        self.add_published_and_count_new(progress.arrived, settled.published)
    }

    /// Counts events that have `arrived` in any order, and published events that the position has `passed`. Returns how
    /// many of them are new.
    fn add_published_and_count_new(&mut self, arrived: u64, passed: u64) -> u64 {
        let all_passed = self.published - self.published_early + passed;
        self.early_in_session = (self.early_in_session + arrived).saturating_sub(passed);
        let new = (all_passed + self.early_in_session).saturating_sub(self.published);
        self.published += new;
        self.published_early = self.published - all_passed;
        new
    }

    /// Number of received events that a new session would get again.
    pub fn events_to_reread_on_restart(&self) -> u64 {
        (self.received + self.published_early).saturating_sub(self.finished_event_count() + self.lost)
    }

    /// Number of received events that are neither settled nor lost.
    pub fn in_flight_count(&self) -> u64 {
        self.received.saturating_sub(self.finished_event_count() + self.lost)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_published_out_of_order_is_counted_immediately_and_not_again_after_a_restart() {
        let mut totals = Totals {
            received: 101,
            ..Totals::default()
        };
        assert_eq!(totals.add_published_and_count_new(100, 0), 100);
        assert_eq!(
            (totals.in_flight_count(), totals.events_to_reread_on_restart()),
            (1, 101)
        );
        totals.early_in_session = 0;
        assert_eq!(totals.add_published_and_count_new(60, 0), 0);
        assert_eq!(totals.add_published_and_count_new(41, 101), 1);
        assert_eq!((totals.published, totals.events_to_reread_on_restart()), (101, 0));
    }
}
