//! Decides what a verification can prove. This module does no I/O.
//!
//! The limits that `verify` shares with `replay` are in [`coverage_gaps`](crate::cli::shared::coverage_gaps).

use std::fmt;

use jiff::Timestamp;
use tailpost_core::report::plural::{agree, count_of};

use crate::cli::shared::event_selection::{KEEP_THE_LOG, ReplayFrom};

/// The facts about one run of `verify`.
#[derive(Debug, Clone, Default)]
pub(super) struct RunFacts {
    /// `None` if the server keeps no log before the checkpoint, and no rows were read instead.
    pub(super) read_from: Option<ReplayFrom>,
    /// Whether the operator has given `--from`, and so accepts the limits of that place.
    pub(super) is_place_chosen: bool,
    pub(super) since: Option<Timestamp>,
    pub(super) wants_events_before_start: bool,
    pub(super) has_empty_id_list: bool,
    pub(super) has_conditions: bool,
    pub(super) first_start: Timestamp,
    pub(super) file_written: Option<Timestamp>,
    /// The renamed outboxes that the pipeline does not select, each with the time until which it has skipped rows.
    pub(super) skipped_outboxes: Vec<(String, Timestamp)>,
    /// The outboxes whose rows are no longer in the log.
    pub(super) former_outboxes: Vec<String>,
    /// The patterns that the checkpoint names, and the file does not.
    pub(super) deselected: Option<String>,
    /// When a change was noticed that can leave rows out of the log.
    pub(super) capture_changed: Option<Timestamp>,
    pub(super) compares_values: bool,
    pub(super) has_records_without_id: bool,
    pub(super) has_events: bool,
    pub(super) has_skipped_events: bool,
    pub(super) has_missing_or_different_events: bool,
    pub(super) has_waiting_events_without_rows: bool,
    pub(super) with_earlier_encoding: u64,
    pub(super) unsafe_to_replay: u64,
}

/// Something that the run does not prove.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Limit {
    EmptyIdList,
    NoPastLog,
    SkippedOutbox(String, Timestamp),
    FormerOutbox(String),
    Deselected(String),
    CaptureChanged(Timestamp),
    /// An UPDATE may have changed the values by which a filter skips a row.
    SkippedRows {
        is_accepted: bool,
    },
    NothingMatches,
    OnlyLog,
    OnlyPresentRows,
    ValuesNotCompared,
    DoublesNotCounted,
    /// A pipeline that has lost its state makes a second first start, and may skip events by that.
    RangeBeforeFirstStart(Timestamp),
    WaitingWithoutRows,
    /// A changed file makes events look missing, different or skipped.
    FileChanged(Timestamp),
    EarlierEncoding(u64),
    UnsafeToReplay(u64),
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Proof {
    /// With any of these, the verdict is at best "cannot know".
    pub(super) risks: Vec<Limit>,
    pub(super) notes: Vec<Limit>,
}

impl RunFacts {
    /// Whether [`Self::capture_changed`] matters, so that the server must be asked.
    pub(super) fn relies_on_capture(&self) -> bool {
        self.read_from == Some(ReplayFrom::Log) && !self.is_place_chosen
    }

    pub(super) fn judge(&self) -> Proof {
        let is_from_rows = self.read_from == Some(ReplayFrom::Rows);
        let is_in_range = |time: &Timestamp| Some(*time) > self.since;
        let skipped_rows = |is_accepted| {
            (is_from_rows && self.has_skipped_events && self.is_place_chosen == is_accepted)
                .then_some(Limit::SkippedRows { is_accepted })
        };

        let mut risks = Vec::new();
        risks.extend(self.has_empty_id_list.then_some(Limit::EmptyIdList));
        risks.extend(self.read_from.is_none().then_some(Limit::NoPastLog));
        let skipped = self.skipped_outboxes.iter().filter(|(_, until)| is_in_range(until));
        risks.extend(skipped.map(|(table, until)| Limit::SkippedOutbox(table.clone(), *until)));
        risks.extend(self.former_outboxes.iter().cloned().map(Limit::FormerOutbox));
        risks.extend(self.deselected.clone().map(Limit::Deselected));
        let changed = self
            .capture_changed
            .filter(|time| self.relies_on_capture() && is_in_range(time));
        risks.extend(changed.map(Limit::CaptureChanged));
        risks.extend(skipped_rows(false));
        risks.extend((self.has_conditions && !self.has_events).then_some(Limit::NothingMatches));

        let begins_early = !self.wants_events_before_start && self.since.is_some_and(|since| since < self.first_start);
        let may_show_other_file = self.has_missing_or_different_events || self.has_skipped_events;
        let written = self
            .file_written
            .filter(|time| may_show_other_file && is_in_range(time) && *time > self.first_start);
        let notes = [
            Some(if is_from_rows {
                Limit::OnlyPresentRows
            } else {
                Limit::OnlyLog
            }),
            (!self.compares_values).then_some(Limit::ValuesNotCompared),
            self.has_records_without_id.then_some(Limit::DoublesNotCounted),
            begins_early.then_some(Limit::RangeBeforeFirstStart(self.first_start)),
            self.has_waiting_events_without_rows
                .then_some(Limit::WaitingWithoutRows),
            skipped_rows(true),
            written.map(Limit::FileChanged),
            (self.with_earlier_encoding > 0).then_some(Limit::EarlierEncoding(self.with_earlier_encoding)),
            (self.unsafe_to_replay > 0).then_some(Limit::UnsafeToReplay(self.unsafe_to_replay)),
        ];
        Proof {
            risks,
            notes: Vec::from_iter(notes.into_iter().flatten()),
        }
    }
}

impl fmt::Display for Limit {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::EmptyIdList => write!(out, "the list of --ids is empty, so no event was verified"),
            Self::NoPastLog => write!(
                out,
                "only the events after the checkpoint were read. {KEEP_THE_LOG}. --follow verifies new events without that key"
            ),
            Self::SkippedOutbox(table, until) => write!(
                out,
                "the pipeline skipped rows of the renamed outbox `{table}` before {until:.0}: run it with that name in \
                 `outbox.tables`, and verify with --before-start"
            ),
            Self::FormerOutbox(table) => write!(
                out,
                "the former outbox `{table}` has left the publication, so its rows were not verified: select it again. \
                 `tailpost check` names the other ways"
            ),
            Self::Deselected(patterns) => write!(
                out,
                "the checkpoint names {patterns}, and this file does not, so those events were not verified: select them too"
            ),
            Self::CaptureChanged(time) => write!(
                out,
                "the publication was changed before {time:.0}, so the log may lack rows: verify with --from rows. Give --from \
                 log if the log is enough"
            ),
            Self::SkippedRows { is_accepted } => write!(
                out,
                "rows were skipped by their present values, so verify cannot know whether an UPDATE hides a missing event{}",
                if *is_accepted {
                    ""
                } else {
                    ". Give --from rows if the rows never change"
                }
            ),
            Self::NothingMatches => write!(
                out,
                "--where matches no event in the range: check its field and value, or give an earlier --since"
            ),
            Self::OnlyLog => write!(
                out,
                "the events came from the log; only --from rows sees rows that the log leaves out"
            ),
            Self::OnlyPresentRows => write!(
                out,
                "the events came from today's rows, so deleted rows and the order of commits were not checked"
            ),
            Self::ValuesNotCompared => write!(
                out,
                "values were not compared, because an envelope has facts that only the log tells. So a row with a reused id \
                 counts as found"
            ),
            Self::DoublesNotCounted => write!(
                out,
                "records without an id header were matched by key and value, so doubles among them were not counted"
            ),
            Self::RangeBeforeFirstStart(started) => write!(
                out,
                "the checkpoint's history begins at {started:.0}. If the pipeline ran earlier and lost its state, verify with \
                 --before-start"
            ),
            Self::WaitingWithoutRows => write!(
                out,
                "the waiting events have no rows in the range; `tailpost tail --pending` shows them"
            ),
            Self::FileChanged(time) => write!(
                out,
                "the pipeline file was written at {time:.0}. If its topics, ids, columns, filters or encodings changed, verify \
                 older events with the older file"
            ),
            Self::EarlierEncoding(count) => {
                write!(out, "records with another schema than today's, or without one: {count}")
            }
            Self::UnsafeToReplay(count) => write!(
                out,
                "no replay is named for {events}: {their} topic keeps only a key's last records, or hides its \
                 settings. Let the application write the present state again, or replay {them} with --to another topic",
                events = count_of(count, "missing events"),
                their = agree(count, "its", "their"),
                them = agree(count, "it", "them")
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Limit::*;
    use super::*;

    type Edit = fn(&mut RunFacts);

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    /// The pipeline began at second 10, and the range at second 20.
    fn judge_after(edit: Edit) -> Proof {
        let mut facts = RunFacts {
            read_from: Some(ReplayFrom::Log),
            first_start: at(10),
            since: Some(at(20)),
            compares_values: true,
            has_events: true,
            ..RunFacts::default()
        };
        edit(&mut facts);
        facts.judge()
    }

    #[test]
    fn only_what_can_hide_a_missing_event_of_the_range_is_a_risk() {
        const ROWS: Option<ReplayFrom> = Some(ReplayFrom::Rows);
        let cases: [(Edit, Option<Limit>); 16] = [
            (|_| {}, None),
            (|run| run.has_empty_id_list = true, Some(EmptyIdList)),
            (|run| run.read_from = None, Some(NoPastLog)),
            (
                |run| run.skipped_outboxes = vec![("a".into(), at(21))],
                Some(SkippedOutbox("a".into(), at(21))),
            ),
            (|run| run.skipped_outboxes = vec![("a".into(), at(20))], None),
            (
                |run| run.former_outboxes = vec!["a".into()],
                Some(FormerOutbox("a".into())),
            ),
            (|run| run.deselected = Some("a".into()), Some(Deselected("a".into()))),
            (|run| run.capture_changed = Some(at(21)), Some(CaptureChanged(at(21)))),
            (|run| run.capture_changed = Some(at(19)), None),
            (
                |run| (run.capture_changed, run.is_place_chosen) = (Some(at(21)), true),
                None,
            ),
            (|run| (run.capture_changed, run.read_from) = (Some(at(21)), ROWS), None),
            (|run| run.has_skipped_events = true, None),
            (
                |run| (run.has_skipped_events, run.read_from) = (true, ROWS),
                Some(SkippedRows { is_accepted: false }),
            ),
            (
                |run| (run.has_skipped_events, run.read_from, run.is_place_chosen) = (true, ROWS, true),
                None,
            ),
            (|run| run.has_events = false, None),
            (
                |run| (run.has_events, run.has_conditions) = (false, true),
                Some(NothingMatches),
            ),
        ];
        for (number, (edit, expected)) in cases.into_iter().enumerate() {
            assert_eq!(judge_after(edit).risks, Vec::from_iter(expected), "case {number}");
        }
    }

    #[test]
    fn the_other_limits_are_notes_and_leave_the_verdict_alone() {
        let cases: [(Edit, &[Limit]); 12] = [
            (|_| {}, &[OnlyLog]),
            (|run| run.read_from = Some(ReplayFrom::Rows), &[OnlyPresentRows]),
            (
                |run| {
                    (run.has_skipped_events, run.read_from, run.is_place_chosen) = (true, Some(ReplayFrom::Rows), true)
                },
                &[OnlyPresentRows, SkippedRows { is_accepted: true }],
            ),
            (|run| run.compares_values = false, &[OnlyLog, ValuesNotCompared]),
            (|run| run.has_records_without_id = true, &[OnlyLog, DoublesNotCounted]),
            (|run| run.since = Some(at(9)), &[OnlyLog, RangeBeforeFirstStart(at(10))]),
            (
                |run| (run.since, run.wants_events_before_start) = (Some(at(9)), true),
                &[OnlyLog],
            ),
            (
                |run| run.has_waiting_events_without_rows = true,
                &[OnlyLog, WaitingWithoutRows],
            ),
            (|run| run.file_written = Some(at(21)), &[OnlyLog]),
            (
                |run| (run.file_written, run.has_missing_or_different_events) = (Some(at(21)), true),
                &[OnlyLog, FileChanged(at(21))],
            ),
            (
                |run| (run.file_written, run.has_missing_or_different_events) = (Some(at(19)), true),
                &[OnlyLog],
            ),
            (
                |run| (run.with_earlier_encoding, run.unsafe_to_replay) = (2, 3),
                &[OnlyLog, EarlierEncoding(2), UnsafeToReplay(3)],
            ),
        ];
        for (number, (edit, expected)) in cases.into_iter().enumerate() {
            let proof = judge_after(edit);
            assert_eq!(
                (&proof.risks[..], &proof.notes[..]),
                (&[][..], expected),
                "case {number}"
            );
        }
    }
}
