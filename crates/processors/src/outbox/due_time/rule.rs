//! An event is due later if its due time is over a minute after both its creation time and the present.
//!
//! A time without a zone is on the application's clock. The event's creation time shows that clock's offset if it has no
//! zone either. Otherwise the outbox's earlier events show it, because most events are due at once.

use jiff::{SignedDuration, Timestamp};
use tailpost_core::position::ClockOffset;
use tailpost_time::future::{EASTMOST, MARGIN};

const WESTMOST: SignedDuration = SignedDuration::from_hours(-12);
/// The first zone east of UTC is an hour ahead, and a long transaction makes it seem less.
const HALF_WAY_TO_FIRST_ZONE: SignedDuration = SignedDuration::from_mins(30);
const DAY_SECONDS: i64 = 86_400;

#[derive(Debug, Clone, Copy)]
pub(super) struct FieldTime {
    /// A local time is read as UTC.
    pub(super) at: Timestamp,
    pub(super) is_local: bool,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct EventTimes {
    pub(super) due: FieldTime,
    pub(super) created: Option<FieldTime>,
    /// `None` for a backfilled row.
    pub(super) committed: Option<Timestamp>,
    pub(super) now: Timestamp,
}

impl EventTimes {
    /// `clock` has the offset that earlier events have shown, and gets that of this event.
    pub(super) fn is_due_later(self, clock: &mut Option<ClockOffset>) -> bool {
        let delay = self.created.map(|created| self.due.at.duration_since(created.at));
        let ahead = self
            .due
            .at
            .duration_since(self.now.max(self.committed.unwrap_or(self.now)));
        match (self.due.is_local, self.created) {
            // The local creation time may be in any zone. But if it reads as the due time does, both are one moment.
            (false, Some(created)) if created.is_local => {
                delay.is_some_and(|delay| delay.abs() > MARGIN) && ahead > MARGIN
            }
            (false, _) => ahead.min(delay.unwrap_or(ahead)) > MARGIN,
            (true, Some(created)) if created.is_local => {
                let offset = self
                    .committed
                    .and_then(|committed| as_utc_offset(created.at.duration_since(committed)));
                delay > Some(MARGIN) && ahead > offset.unwrap_or_default() + MARGIN
            }
            (true, _) => self.is_later_on_clock(ahead.min(delay.unwrap_or(ahead)), clock),
        }
    }

    /// Whether a due time that seems to lie `ahead` does so on the application's clock too.
    fn is_later_on_clock(self, ahead: SignedDuration, clock: &mut Option<ClockOffset>) -> bool {
        let written = self.created.map(|created| created.at).or(self.committed);
        let delay = written.map(|written| self.due.at.duration_since(written));
        let (shown, written) = (delay.and_then(as_utc_offset), written.unwrap_or(self.now));
        let is_later = |offset: SignedDuration| ahead > offset + MARGIN;
        let (is_due_later, is_offset_plausible) = match *clock {
            _ if shown == Some(SignedDuration::ZERO) => (false, true),
            None if delay.is_some_and(|delay| delay <= HALF_WAY_TO_FIRST_ZONE) => {
                (is_later(SignedDuration::ZERO), true)
            }
            None => (is_later(EASTMOST), true),
            Some(known) => {
                let offsets = || possible_offsets(known, written);
                (
                    offsets().all(is_later),
                    shown.is_some_and(|shown| offsets().any(|offset| offset == shown)),
                )
            }
        };
        if let Some(shown) = shown.filter(|_| is_offset_plausible && !is_due_later) {
            *clock = Some(ClockOffset {
                minutes: i16::try_from(shown.as_mins()).unwrap_or_default(),
                day: i32::try_from(written.as_second().div_euclid(DAY_SECONDS)).unwrap_or_default(),
            });
        }
        is_due_later
    }
}

/// The zone's offset that explains this difference between a local time and UTC; `None` if there is none.
fn as_utc_offset(difference: SignedDuration) -> Option<SignedDuration> {
    let offset = SignedDuration::from_mins((difference + MARGIN).as_secs().div_euclid(1800) * 30);
    let is_of_zone = (WESTMOST..=EASTMOST).contains(&offset) && offset.abs() != HALF_WAY_TO_FIRST_ZONE;
    (is_of_zone && (difference - offset).abs() <= MARGIN).then_some(offset)
}

/// The known offset first, and then those to which daylight saving time can have changed it by `time`.
fn possible_offsets(known: ClockOffset, time: Timestamp) -> impl Iterator<Item = SignedDuration> {
    let offset = SignedDuration::from_mins(known.minutes.into());
    let day_bounds =
        [0, 1].map(|days| Timestamp::from_second((i64::from(known.day) + days) * DAY_SECONDS).unwrap_or_default());
    // The list of zones is made only if the known offset does not settle the question.
    let zones = std::iter::once_with(|| jiff::tz::db().available()).flatten();
    let changed = zones.filter_map(move |name| {
        let zone = jiff::tz::db().get(name.as_str()).ok()?;
        let offset_at = |time| SignedDuration::from_secs(zone.to_offset(time).seconds().into());
        day_bounds
            .into_iter()
            .any(|bound| offset_at(bound) == offset)
            .then(|| offset_at(time))
    });
    std::iter::once(offset).chain(changed)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether the last event is due later. Each event has a due time and perhaps a creation time, in minutes after its
    /// commit, and with `z` if they have a zone. `+N` lets N days pass after 20 March, and `old` means a backfilled row.
    fn is_last_due_later(events: &str) -> bool {
        let (mut now, mut clock, mut is_later) = ("2026-03-20T12:00:00Z".parse::<Timestamp>().unwrap(), None, false);
        for event in events.split(", ") {
            assert!(!is_later, "{events}");
            if let Some(days) = event.strip_prefix('+') {
                now += SignedDuration::from_hours(24 * days.parse::<i64>().unwrap());
                continue;
            }
            let mut times = event.trim_start_matches("old ").split(' ').map(|time| FieldTime {
                at: now + SignedDuration::from_mins(time.trim_end_matches('z').parse().unwrap()),
                is_local: !time.ends_with('z'),
            });
            let times = EventTimes {
                due: times.next().unwrap(),
                created: times.next(),
                committed: (!event.starts_with("old")).then_some(now),
                now,
            };
            is_later = times.is_due_later(&mut clock);
        }
        is_later
    }

    #[test]
    fn an_event_is_due_later_if_its_time_is_after_its_creation_and_the_present() {
        for events in [
            "5z",
            "65z 60z",
            "120z 480",
            "5",
            "1440",
            "5 0",
            "485 480",
            "-295 -300",
            "old 5 0",
            "5 0z",
            // Earlier events have shown the clock's offset.
            "0 0z, 120 0z",
            "0, 60",
            "old 0 0z, old 120 0z",
            "120 0z, 240 0z",
            "-300, -240",
            "0, old 120",
            // A first delay passes for an offset, until a row shows UTC.
            "120, 0, 120",
            // The offset follows the change to summer time.
            "60, +10, 120, +2, 180",
            "0, +10, 0, +2, 60",
        ] {
            assert!(is_last_due_later(events), "{events}");
        }
    }

    #[test]
    fn no_clock_and_no_old_row_makes_an_event_due_later() {
        for events in [
            "1z",
            "60z 60z",
            "60z 60",
            "60 60z",
            "480 480",
            "-5z -60z",
            "-300 -300",
            "-275 -280",
            "-1435 -1440",
            "old 5",
            "old -295 -300",
            "120 0z, 120 0z",
            "345, 345",
            "50",
            // A backdated row or a long transaction does not move the offset.
            "0, -60, 0",
            "120, 60, 120",
            "-60, 0",
            "115, 120",
            // The delay has passed.
            "0 0z, old -60 -180z",
            "60, +10, 120",
            "0, +10, 60",
            "60, +10, 115",
        ] {
            assert!(!is_last_due_later(events), "{events}");
        }
    }
}
