//! The one rule for how many groups a broker has in flight: as many as it can answer without delay.
//!
//! A broker works through a connection's requests one after the other. A group that waits there gathers no further
//! records, but one that waits in the sink does. So the limit rises while answers come promptly, and falls when they come
//! late. An idle sink sends at once, a busy one gathers, and a distant broker gets enough groups to fill the network.

use std::time::Duration;

use tokio::time::Instant;

/// The limit before the first late answer, and the highest one.
const MAX_GROUPS: usize = 128;
/// An answer is late if it takes this much longer than one and a half round trips.
const TOLERATED_DELAY: Duration = Duration::from_millis(4);
/// A broker gets one group beyond its limit for each this many partitions that wait for it. Those groups add little to such a
/// long wait, and keep the broker busy while this process is short of CPU time or batches a backlog.
const WAITING_FOR_A_FURTHER_GROUP: usize = 8;
/// After this time without an answer, the groups in flight no longer count. So stuck partitions do not hold up the others.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// Counts the groups that one broker has in flight, and learns from their answers how many it should have.
#[derive(Debug)]
pub(super) struct GroupLimit {
    limit: usize,
    in_flight: usize,
    /// The time for an answer when at most one other group is in the way; `None` before the first answer.
    round_trip: Option<Duration>,
    /// When the last answer came, or when a group ended an idle time.
    silent_since: Instant,
    /// Number of silences so far. A group from before the last one does not count.
    silences: u64,
}

/// When a group was sent, and how many groups were in flight then.
#[derive(Debug, Clone, Copy)]
pub(super) struct CountedGroup {
    sent_at: Instant,
    /// Number of groups in flight when this one was sent, including itself.
    place: usize,
    silences: u64,
}

impl GroupLimit {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            limit: MAX_GROUPS,
            in_flight: 0,
            round_trip: None,
            silent_since: now,
            silences: 0,
        }
    }

    /// Whether a further group may go while this many partitions wait for the broker.
    pub(super) fn has_room(&self, waiting: usize) -> bool {
        self.in_flight < (self.limit + waiting / WAITING_FOR_A_FURTHER_GROUP).min(MAX_GROUPS)
    }

    /// Whether a further group may go, however late the answers are.
    pub(super) fn is_below_highest_limit(&self) -> bool {
        self.in_flight < MAX_GROUPS
    }

    pub(super) fn count_sent_group(&mut self, now: Instant) -> CountedGroup {
        if self.in_flight == 0 {
            self.silent_since = now;
        }
        self.in_flight += 1;
        CountedGroup {
            sent_at: now,
            place: self.in_flight,
            silences: self.silences,
        }
    }

    /// Adapts the limit to the time that an answer took. The sink has this many `connections` to the broker.
    pub(super) fn count_answer(&mut self, group: CountedGroup, connections: usize, now: Instant) {
        if group.silences != self.silences {
            return;
        }
        self.in_flight -= 1;
        self.silent_since = now;
        // The spare group keeps the broker busy while an answer is on its way.
        let (min, took) = (connections + 1, now - group.sent_at);
        // The estimate rises slowly, so that it follows a network that has become slower, but not one slow answer.
        let known = self.round_trip.unwrap_or(took);
        let round_trip = took.min(if group.place <= min { known + known / 16 } else { known });
        self.round_trip = Some(round_trip);
        let prompt = round_trip + round_trip / 2 + TOLERATED_DELAY;
        self.limit = if took <= prompt {
            (self.limit + 1).min(MAX_GROUPS)
        } else {
            let answered_in_time = group.place as f64 * prompt.div_duration_f64(took);
            self.limit.min(answered_in_time as usize).max(min)
        };
    }

    /// When the groups in flight stop counting, unless an answer comes.
    pub(super) fn silence_ends_at(&self) -> Instant {
        self.silent_since + ANSWER_TIMEOUT
    }

    pub(super) fn forget_groups_if_silent(&mut self, now: Instant) {
        if self.in_flight > 0 && now >= self.silence_ends_at() {
            (self.limit, self.in_flight) = (MAX_GROUPS, 0);
            self.silences += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// A broker that needs `work` for each request, one after the other, behind a network with this round trip.
    struct Broker {
        network: Duration,
        work: Duration,
    }

    impl Broker {
        /// Sends 5,000 groups as fast as the limit allows. Returns the share of the last 1,000 groups' time in which the
        /// broker worked, and the longest time that one of them waited at the broker.
        fn serve(&self, limit: &mut GroupLimit, now: &mut Instant) -> (f64, Duration) {
            let (mut in_flight, mut free_at, mut waits, mut answers) = (VecDeque::new(), *now, Vec::new(), Vec::new());
            loop {
                while waits.len() < 5000 && limit.has_room(0) {
                    let arrival = *now + self.network / 2;
                    waits.push(free_at.saturating_duration_since(arrival));
                    free_at = free_at.max(arrival) + self.work;
                    in_flight.push_back((limit.count_sent_group(*now), free_at + self.network / 2));
                }
                let Some((group, answer_at)) = in_flight.pop_front() else {
                    let busy = (self.work * 1000).div_duration_f64(answers[4999] - answers[3999]);
                    return (busy, waits[4000..].iter().copied().max().unwrap());
                };
                *now = answer_at;
                answers.push(answer_at);
                limit.count_answer(group, 1, answer_at);
            }
        }
    }

    #[test]
    fn a_near_or_distant_broker_is_kept_busy_and_few_groups_wait_at_it() {
        for (network, work) in [(MS / 10, MS / 4), (MS / 10, MS), (20 * MS, MS), (MS, 10 * MS)] {
            let mut now = Instant::now();
            let (busy, longest_wait) = Broker { network, work }.serve(&mut GroupLimit::new(now), &mut now);
            assert!(busy > 0.95, "{network:?} away, {work:?} a request: busy {busy}");
            // The round trip can include a wait for one other group, and the limit can double before a late answer comes.
            let tolerated = 2 * ((network + 2 * work) * 3 / 2 + TOLERATED_DELAY);
            assert!(
                longest_wait <= tolerated,
                "{network:?} away, {work:?} a request: {longest_wait:?}"
            );
        }
    }

    #[test]
    fn the_limit_fills_a_network_that_has_become_slower() {
        let mut now = Instant::now();
        let mut limit = GroupLimit::new(now);
        for network in [MS, 50 * MS] {
            let (busy, _) = Broker { network, work: MS }.serve(&mut limit, &mut now);
            assert!(busy > 0.95, "{network:?} away: busy {busy}");
        }
    }

    /// A limit that a late answer has brought down to two groups. Both are in flight.
    fn full_limit(now: Instant) -> (GroupLimit, [CountedGroup; 2]) {
        let mut limit = GroupLimit::new(now);
        for took in [MS, 100 * MS] {
            let group = limit.count_sent_group(now - took);
            limit.count_answer(group, 1, now);
        }
        let groups = [0; 2].map(|_| limit.count_sent_group(now));
        assert!(!limit.has_room(0));
        (limit, groups)
    }

    #[test]
    fn many_waiting_partitions_make_room_for_further_groups() {
        let (limit, _) = full_limit(Instant::now());
        assert!(limit.has_room(WAITING_FOR_A_FURTHER_GROUP));
    }

    #[test]
    fn groups_without_an_answer_stop_counting_and_their_late_answers_make_no_room() {
        let now = Instant::now();
        let (mut limit, stuck) = full_limit(now);
        limit.forget_groups_if_silent(now + ANSWER_TIMEOUT - MS);
        assert!(!limit.has_room(0));
        limit.forget_groups_if_silent(now + ANSWER_TIMEOUT);
        for _ in 0..MAX_GROUPS {
            assert!(limit.has_room(0));
            limit.count_sent_group(now + ANSWER_TIMEOUT);
        }
        limit.count_answer(stuck[0], 1, now + ANSWER_TIMEOUT);
        assert!(!limit.is_below_highest_limit());
    }
}
