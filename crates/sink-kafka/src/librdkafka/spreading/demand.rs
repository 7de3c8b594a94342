//! Decides how many producers a sink needs, by the groups that one broker has in flight at once.

use std::time::Duration;

use tokio::time::Instant;

use super::MAX_PRODUCERS;

const SLOT_DURATION: Duration = Duration::from_millis(100);
const SLOTS: usize = 10;
/// A load counts only if it is reached in this many slots. So a single burst adds no producer.
const SUSTAINED: usize = 4;

pub(super) struct ProducerDemand {
    /// The most groups that one broker had in flight, for each recent slot. The first slot is the current one.
    peaks: [usize; SLOTS],
    slot_began: Instant,
    /// When each producer was last needed.
    needed_at: [Option<Instant>; MAX_PRODUCERS],
}

impl ProducerDemand {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            peaks: [0; SLOTS],
            slot_began: now,
            needed_at: [None; MAX_PRODUCERS],
        }
    }

    /// Notes that a group is sent. With it, its broker has `groups` in flight.
    pub(super) fn note_groups_at_one_broker(&mut self, groups: usize, now: Instant) {
        let passed = (now - self.slot_began).div_duration_f64(SLOT_DURATION) as usize;
        if passed > 0 {
            let passed = passed.min(SLOTS);
            self.peaks.rotate_right(passed);
            self.peaks[..passed].fill(0);
            self.slot_began = now;
        }
        if groups > self.peaks[0] {
            self.peaks[0] = groups;
            let mut peaks = self.peaks;
            peaks.sort_unstable();
            let needed = peaks[SLOTS - SUSTAINED].min(MAX_PRODUCERS);
            self.needed_at[..needed].fill(Some(now));
        }
    }

    /// The most producers that were needed in the last `period`, and at least one.
    pub(super) fn producers_needed_within(&self, period: Duration, now: Instant) -> usize {
        let recent = self.needed_at.iter().flatten().filter(|at| now - **at <= period);
        recent.count().max(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    /// The demand after a minute in which one broker had `groups` in flight after each `pause`.
    fn demand_after_a_minute(groups: usize, pause: Duration) -> (ProducerDemand, Instant) {
        let start = Instant::now();
        let (mut demand, mut now) = (ProducerDemand::new(start), start);
        while now < start + MINUTE {
            now += pause;
            (1..=groups).for_each(|count| demand.note_groups_at_one_broker(count, now));
        }
        (demand, now)
    }

    #[test]
    fn a_steady_load_needs_a_producer_for_each_group_and_single_bursts_need_only_one() {
        for (groups, pause_ms, expected) in [
            (1, 10, 1),
            (3, 10, 3),
            (3, 200, 3),
            (100, 10, MAX_PRODUCERS),
            (100, 500, 1),
            (100, 5000, 1),
        ] {
            let (demand, now) = demand_after_a_minute(groups, Duration::from_millis(pause_ms));
            let needed = demand.producers_needed_within(MINUTE, now);
            assert_eq!(needed, expected, "{groups} groups each {pause_ms} ms");
        }
    }

    #[test]
    fn the_need_for_producers_ends_one_period_after_the_load() {
        let (mut demand, now) = demand_after_a_minute(5, SLOT_DURATION);
        assert_eq!(demand.producers_needed_within(MINUTE, now + MINUTE), 5);
        demand.note_groups_at_one_broker(5, now + 2 * MINUTE);
        assert_eq!(demand.producers_needed_within(MINUTE, now + 2 * MINUTE), 1);
    }
}
