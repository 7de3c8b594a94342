//! Decides what happens to a sink that does not keep up with the others.

use std::time::Duration;

/// The least time for which a sink may keep the others waiting. A short fault should not cost a second reading of the log.
const MIN_PATIENCE: Duration = Duration::from_millis(500);
/// A sink that catches up keeps the stream for one more second for each such part of its backlog. Each reading of the log
/// starts at that backlog, so shorter turns would mostly burden the database.
const BACKLOG_BYTES_PER_SECOND: f64 = (32 << 20) as f64;
/// Time without waiting counts this many times against time with waiting. So the others go at the pace of a slower sink, unless
/// they could be about five times as fast.
const FORGIVENESS: u32 = 4;

/// How long a sink has kept the others waiting.
#[derive(Debug, Default)]
pub(super) struct KeptWaiting {
    balance: Duration,
    since_last_look: Duration,
}

impl KeptWaiting {
    pub(super) fn add(&mut self, time: Duration) {
        self.since_last_look += time;
    }

    /// Closes a period of this length, and says whether the others have waited long enough. `backlog_bytes` is 0 for a sink
    /// that makes no progress. While the log is read again, the others have no work of their own, so nothing is forgiven.
    pub(super) fn is_too_long_after(&mut self, period: Duration, backlog_bytes: u64, is_reading_again: bool) -> bool {
        let waited = std::mem::take(&mut self.since_last_look);
        let forgiveness = if is_reading_again { 0 } else { FORGIVENESS };
        self.balance = (self.balance + waited).saturating_sub(period.saturating_sub(waited) * forgiveness);
        self.balance >= MIN_PATIENCE + Duration::from_secs_f64(backlog_bytes as f64 / BACKLOG_BYTES_PER_SECOND)
    }
}

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct SinkFacts {
    /// Whether the commit policy can be met without this sink.
    pub(super) is_dispensable: bool,
    /// Whether the log keeps its unsettled events.
    pub(super) may_fall_behind: bool,
    /// Whether those events are beyond a limit of a hold.
    pub(super) is_beyond_limits: bool,
    pub(super) is_set_aside: bool,
    pub(super) keeps_others_waiting: bool,
    /// Whether it has had events for a while, and has settled none.
    pub(super) is_down: bool,
    /// Whether its last failure cannot pass by itself.
    pub(super) needs_person: bool,
    /// Whether another sink may still deliver events.
    pub(super) has_working_neighbour: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SinkVerdict {
    GoOn,
    SetAside,
    /// The source hands over no further batch, until the sink has finished its queue.
    AllWait,
    GiveUp,
    Halt,
}

pub(super) fn judge_sink(facts: SinkFacts) -> SinkVerdict {
    let is_at_limit = facts.is_beyond_limits || !facts.may_fall_behind;
    let needs_log = facts.is_set_aside || facts.keeps_others_waiting;
    let keeps_too_much_log = facts.may_fall_behind && facts.is_beyond_limits && facts.is_down;
    if facts.is_dispensable && ((needs_log && is_at_limit) || keeps_too_much_log) {
        SinkVerdict::GiveUp
    } else if !facts.is_dispensable && facts.needs_person && (is_at_limit || !facts.has_working_neighbour) {
        SinkVerdict::Halt
    } else if facts.is_set_aside && is_at_limit {
        SinkVerdict::AllWait
    } else if facts.keeps_others_waiting && !is_at_limit {
        SinkVerdict::SetAside
    } else {
        SinkVerdict::GoOn
    }
}

#[cfg(test)]
mod tests {
    use super::SinkVerdict::{AllWait, GiveUp, GoOn, Halt, SetAside};
    use super::*;

    #[test]
    fn a_required_sink_never_loses_events_and_an_optional_one_never_stops_the_others() {
        let well = SinkFacts {
            may_fall_behind: true,
            has_working_neighbour: true,
            ..SinkFacts::default()
        };
        let with = |change: fn(&mut SinkFacts), mut facts| {
            change(&mut facts);
            facts
        };
        let slow = with(|facts| facts.keeps_others_waiting = true, well);
        let aside = with(|facts| facts.is_set_aside = true, well);
        let down = with(|facts| facts.is_down = true, well);
        let denied = with(|facts| facts.needs_person = true, down);
        let far = |facts| with(|facts| facts.is_beyond_limits = true, facts);
        let in_backfill = |facts| with(|facts| facts.may_fall_behind = false, facts);
        let alone = |facts| with(|facts| facts.has_working_neighbour = false, facts);
        for (case, facts, if_required, if_optional) in [
            ("well", well, GoOn, GoOn),
            ("well in a long backlog", far(well), GoOn, GoOn),
            ("slow", slow, SetAside, SetAside),
            ("slow at the limit", far(slow), GoOn, GiveUp),
            ("slow in a backfill", in_backfill(slow), GoOn, GiveUp),
            ("set aside", aside, GoOn, GoOn),
            ("set aside at the limit", far(aside), AllWait, GiveUp),
            ("down with room at the limit", far(down), GoOn, GiveUp),
            ("down with room in a backfill", in_backfill(down), GoOn, GoOn),
            ("denied", denied, GoOn, GoOn),
            ("denied at the limit", far(denied), Halt, GiveUp),
            ("denied like all others", alone(denied), Halt, GoOn),
        ] {
            let optional = with(|facts| facts.is_dispensable = true, facts);
            assert_eq!([facts, optional].map(judge_sink), [if_required, if_optional], "{case}");
        }
    }

    #[test]
    fn only_a_much_slower_sink_keeps_the_others_waiting_too_long() {
        let periods_until_too_long = |waited_ms, backlog_bytes, is_reading_again| {
            let mut kept = KeptWaiting::default();
            (1..1000).find(|_| {
                kept.add(Duration::from_millis(waited_ms));
                kept.is_too_long_after(Duration::from_millis(100), backlog_bytes, is_reading_again)
            })
        };
        assert_eq!(periods_until_too_long(100, 0, false), Some(5));
        assert_eq!(periods_until_too_long(100, 64 << 20, false), Some(25));
        assert_eq!(periods_until_too_long(90, 0, false), Some(10));
        assert_eq!(periods_until_too_long(75, 0, false), None);
        assert_eq!(periods_until_too_long(50, 0, true), Some(10));
    }
}
