//! Keeps the copies of delivered rows out of the stream, after an outbox was created again. This module does no I/O.
//!
//! A migration may copy the former table's rows, and a dump may restore them. A transaction with such rows is a *load*. It is held
//! back until its end, because one proven copy shows that its rows with lower keys are copies too. A time alone proves nothing.

use std::sync::Arc;

use jiff::Timestamp;
use tailpost_core::batch::LogBatch;
use tailpost_core::position::{Comeback, LogCoordinates, OldRows, Position, SkippedRows};
use tailpost_core::skip::SkipReason;
use tailpost_source::channel::read_rows::RowAge;

use super::{Comparison, Tick};

/// A restore fills its tables within this time after it has created them.
const RESTORE_TIMEOUT_US: i64 = 3_600_000_000;

/// Expects a dump from now on.
pub(super) fn expect_dump(comeback: Comeback) -> Comeback {
    Comeback {
        until_us: Timestamp::now().as_microsecond() + RESTORE_TIMEOUT_US,
        ..comeback
    }
}

#[derive(Debug, Default)]
pub(super) struct Load {
    /// The batch with the first row that is not new.
    pub(super) since: Tick,
    place: LogCoordinates,
    /// Whether the log marks the rows as a bulk load.
    is_bulk: bool,
    is_after_new_rows: bool,
    /// The age of a row that is sent, and comes before a copy. Skipping that copy would let a key end on an old event.
    before_copy: Option<RowAge>,
    copies: u64,
    /// The number of copies that could also be new events, of a counter that has begun anew.
    doubtful_copies: u64,
    by_key_and_time: u64,
    by_time: u64,
    without_time: u64,
}

impl Load {
    /// `None` if only an operator can tell whether the old rows must be sent.
    fn decide(&self, is_postgres: bool) -> Option<SkippedRows> {
        let with_earlier_time = self.by_key_and_time + self.by_time;
        let unproven = with_earlier_time + self.without_time;
        // PostgreSQL's bulk load is one transaction, and a dump of MySQL may have one for each row.
        let is_one_row = unproven + self.copies == 1 && (is_postgres || !self.is_bulk);
        match self.before_copy {
            Some(RowAge::Unknown) => Some(SkippedRows::None),
            Some(_) => None,
            None if is_one_row && self.copies == self.doubtful_copies => Some(SkippedRows::None),
            None if unproven == 0 => Some(SkippedRows::Old),
            None if self.is_bulk => None,
            None if self.copies > 0 => (self.by_time == 0).then_some(SkippedRows::Old),
            None if with_earlier_time > 0 && !self.is_after_new_rows => None,
            None => Some(SkippedRows::None),
        }
    }
}

/// The rows that an operator's flag skips in the transaction at `place`; `None` if that was committed after the flag was given.
fn decided_by_flag(comeback: &Comeback, place: LogCoordinates) -> Option<SkippedRows> {
    match comeback.old_rows {
        _ if Some(place) >= comeback.decided_at => None,
        OldRows::Unseen | OldRows::Halt => None,
        OldRows::Send => Some(SkippedRows::None),
        OldRows::Skip => comeback.is_loading.then_some(SkippedRows::AllButNew),
    }
}

impl Comparison {
    /// Remembers the batch's new rows, and adds the others to their loads.
    pub(super) fn sort_rows_into_loads(&mut self, batch: &LogBatch, at: Tick) {
        for event in &batch.events {
            let name = self.outboxes.name_of(event, self.name_case);
            let has_come_back =
                |name: &Arc<str>| (self.outboxes.get(name)).is_some_and(|outbox| outbox.facts.comeback.is_some());
            let Some((name, place)) = name.filter(has_come_back).zip(event.position.transaction_coordinates()) else {
                self.read_rows.note(std::slice::from_ref(event));
                continue;
            };
            self.end_loads(Some(place));
            let age = self.read_rows.age_of_event(event);
            let kept = &mut self.outboxes.change(&name, at).facts.comeback;
            kept.take_if(|comeback| {
                comeback.until_us < event.commit_time_us
                    && comeback.loads.is_empty()
                    && comeback.old_rows != OldRows::Halt
            });
            // Only a bulk load makes a row look old that has neither a time nor an integer key.
            let may_be_old =
                |comeback: &&mut Comeback| age != RowAge::New && (age != RowAge::Unknown || comeback.is_loading);
            let Some(comeback) = kept.as_mut().filter(may_be_old) else {
                kept.iter_mut().for_each(|comeback| comeback.has_new_rows = true);
                self.last_new_row = Some((name, place, age));
                self.read_rows.note(std::slice::from_ref(event));
                continue;
            };
            if comeback.loads.iter().any(|(judged, _)| *judged == place) {
                continue;
            }
            if let Some(skipped) = decided_by_flag(comeback, place) {
                comeback.loads.push((place, skipped));
                continue;
            }
            let new_row = (self.last_new_row.as_ref()).filter(|(table, at, _)| (table, *at) == (&name, place));
            let load = self.loads.entry(name.clone()).or_insert(Load {
                since: at,
                place,
                is_bulk: comeback.is_loading,
                is_after_new_rows: comeback.has_new_rows,
                ..Load::default()
            });
            match age {
                RowAge::Copy | RowAge::LikeCopy => {
                    (load.copies, load.before_copy) = (load.copies + 1, new_row.map(|(.., age)| *age));
                    load.doubtful_copies += u64::from(age == RowAge::LikeCopy);
                }
                RowAge::LowerKeyAndTime => load.by_key_and_time += 1,
                RowAge::EarlierTime => load.by_time += 1,
                RowAge::LowerKey | RowAge::Unknown | RowAge::New => load.without_time += 1,
            }
        }
        let is_inside_transaction = match &batch.end.position {
            Position::Postgres(position) => position.partial.is_some(),
            Position::Mysql(position) => !position.partial.is_empty(),
            _ => false,
        };
        if !is_inside_transaction {
            self.end_loads(None);
        }
        if !batch.events.is_empty() {
            self.has_comeback = self.outboxes.iter().any(|(_, outbox)| outbox.facts.comeback.is_some());
        }
    }

    /// Judges the loads, except those of the transaction at `open`.
    fn end_loads(&mut self, open: Option<LogCoordinates>) {
        for (name, load) in self.loads.extract_if(.., |_, load| Some(load.place) != open) {
            let Some(comeback) = &mut self.outboxes.change(&name, self.clock).facts.comeback else {
                continue;
            };
            let is_given_up = comeback.old_rows == OldRows::Skip && Some(load.place) < comeback.decided_at;
            let is_late_event = load.copies + load.by_key_and_time + load.by_time <= 1;
            let skipped = match load.decide(self.is_postgres) {
                None if is_given_up => Some(SkippedRows::Old),
                Some(_) if is_given_up && !is_late_event => Some(SkippedRows::Old),
                decided => decided,
            };
            match skipped {
                Some(skipped) => comeback.loads.push((load.place, skipped)),
                None => {
                    comeback.old_rows = OldRows::Halt;
                    self.is_halting = true;
                    self.barrier = self.barrier.into_iter().chain([load.since]).min();
                }
            }
        }
    }

    /// Takes the old rows of the judged loads out of a batch that is handed over.
    pub(super) fn skip_old_rows(&mut self, batch: &mut LogBatch) {
        let first = batch
            .events
            .iter()
            .find_map(|event| event.position.transaction_coordinates());
        let count = batch.events.len();
        batch.events.retain(|event| {
            let name = self.outboxes.name_of(event, self.name_case);
            let comeback = name.and_then(|name| self.outboxes.get_mut(&name)?.facts.comeback.as_mut());
            let skipped = comeback.and_then(|Comeback { loads, .. }| {
                loads.retain(|(place, _)| Some(*place) >= first);
                let place = event.position.transaction_coordinates()?;
                loads
                    .iter()
                    .find(|(judged, _)| *judged == place)
                    .map(|(_, skipped)| *skipped)
            });
            match skipped {
                None | Some(SkippedRows::None) => true,
                Some(SkippedRows::Old) => matches!(self.read_rows.age_of_event(event), RowAge::New | RowAge::Unknown),
                Some(SkippedRows::AllButNew) => self.read_rows.age_of_event(event) == RowAge::New,
            }
        });
        batch
            .skipped
            .add(SkipReason::Restored, (count - batch.events.len()) as u64);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_rows_are_skipped_only_beside_a_proven_copy_and_halt_only_as_a_bulk() {
        let (skip, send, halt) = (Some(SkippedRows::Old), Some(SkippedRows::None), None);
        // The copies, the rows with an earlier time, and those without a time.
        let cases = [
            ("a migration copies all rows", (5, 0, 0), "", skip),
            ("a migration copies more rows than are remembered", (5, 90, 0), "", skip),
            ("the same without a time", (5, 0, 90), "after events", skip),
            ("a dump has only delivered rows", (5, 0, 0), "bulk", skip),
            ("a dump has unknown rows", (5, 1, 0), "bulk", halt),
            ("a dump has a transaction for each row", (0, 1, 0), "bulk", halt),
            ("an old dump is not marked", (0, 90, 0), "", halt),
            ("only their times show the older rows", (5, 90, 0), "random keys", halt),
            (
                "a copy follows a row that the log lacked",
                (5, 0, 0),
                "after a new row",
                halt,
            ),
            (
                "a copy follows a row that may be older",
                (5, 0, 0),
                "after an unknown row",
                send,
            ),
            ("a migration copies one row", (1, 0, 0), "", skip),
            ("a new counter repeats an event", (1, 0, 0), "doubtful", send),
            ("a dump has one row", (1, 0, 0), "doubtful, bulk", skip),
            ("a migration copies rows without a time", (5, 0, 0), "doubtful", skip),
            ("a late event", (0, 1, 0), "", send),
            (
                "a late event in a new table's copy",
                (0, 1, 0),
                "bulk, PostgreSQL",
                send,
            ),
            ("late events", (0, 9, 0), "after events", send),
            ("events of a counter that has begun anew", (0, 0, 9), "", send),
        ];
        for (case, (copies, with_earlier_time, without_time), facts, expected) in cases {
            let load = Load {
                is_bulk: facts.contains("bulk"),
                is_after_new_rows: facts.contains("after events"),
                before_copy: (facts.contains("new row").then_some(RowAge::New))
                    .or(facts.contains("unknown row").then_some(RowAge::Unknown)),
                copies,
                doubtful_copies: if facts.contains("doubtful") { copies } else { 0 },
                by_key_and_time: if facts.contains("random") { 0 } else { with_earlier_time },
                by_time: if facts.contains("random") { with_earlier_time } else { 0 },
                without_time,
                ..Load::default()
            };
            assert_eq!(load.decide(facts.contains("PostgreSQL")), expected, "{case}");
        }
    }
}
