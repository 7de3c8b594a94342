//! The reasons why `replay` or `verify` cannot reach all events of its range.

use std::sync::Arc;

use jiff::Timestamp;
use tailpost_core::report::plural::{agree, count_of};
use tailpost_core::report::{Diagnosis, diagnosis};
use tailpost_processors::{SharedEventId, WantedEventIds};
use tailpost_source::TimeRange;
use tailpost_source::replay::SharedReplayFindings;

const MAX_NAMED_IDS: usize = 10;

/// The words for a command's work in messages, such as "replay", "replayed" and "sends".
#[derive(Clone, Copy)]
pub(in crate::cli) struct CommandVerbForms {
    pub(in crate::cli) verb: &'static str,
    pub(in crate::cli) done: &'static str,
    pub(in crate::cli) takes: &'static str,
}

pub(in crate::cli) struct RangeCoverageGaps {
    pub(super) words: CommandVerbForms,
    pub(in crate::cli) times: TimeRange,
    pub(super) ids: Option<Arc<WantedEventIds>>,
    pub(in crate::cli) tally: SharedReplayFindings,
    /// Whether notes go to stderr at once.
    pub(in crate::cli) prints_notes: bool,
    /// Whether the operator asks only for the events that are still there. Older ones then get a note.
    pub(in crate::cli) accepts_missing_past: bool,
    failures: Vec<String>,
    notes: Vec<String>,
    /// The reasons why events of the range may be gone. They do not matter if each wanted id is found.
    risks: Vec<String>,
}

pub(in crate::cli) struct CoverageReport {
    /// One line for each reason why wanted events were not reached.
    pub(in crate::cli) failures: Vec<String>,
    /// The notes that were printed to stderr, for a JSON report.
    pub(in crate::cli) notes: Vec<String>,
}

impl RangeCoverageGaps {
    pub(in crate::cli) fn new(words: CommandVerbForms, times: TimeRange, ids: Option<Arc<WantedEventIds>>) -> Self {
        Self {
            words,
            times,
            ids,
            tally: SharedReplayFindings::default(),
            prints_notes: true,
            accepts_missing_past: false,
            failures: Vec::new(),
            notes: Vec::new(),
            risks: Vec::new(),
        }
    }

    pub(super) fn range_start_us(&self) -> i64 {
        self.times.since.map_or(0, Timestamp::as_microsecond)
    }

    pub(in crate::cli) fn add_failure(&mut self, text: String) {
        self.failures.push(text);
    }

    pub(super) fn fail_unless_all_ids_are_met(&mut self, text: Diagnosis) {
        self.risks.push(text.line());
    }

    pub(in crate::cli) fn print_note(&mut self, text: String) {
        if self.prints_notes {
            complain!("note: {text}");
        }
        self.notes.push(text);
    }

    /// Whether a part of the time between these two is wanted.
    pub(super) fn overlaps_requested_range(&self, since_us: i64, until_us: i64) -> bool {
        self.range_start_us().max(since_us) < until_us.min(self.times.until.as_microsecond())
    }

    /// Fails if events before `begins_us` are wanted. The pipeline has published none before `first_us`.
    pub(super) fn fail_if_range_starts_too_early(&mut self, begins_us: i64, first_us: Option<i64>, cause: &str) {
        if self.overlaps_requested_range(first_us.unwrap_or(0), begins_us) {
            let done = self.words.done;
            let begins = Timestamp::from_microsecond(begins_us).unwrap_or_default();
            let text = diagnosis!("the events before {begins} may be gone, and were then not {done}: {cause}");
            if self.accepts_missing_past {
                self.print_note(text.line());
            } else {
                self.fail_unless_all_ids_are_met(text);
            }
        }
    }

    /// The given ids that no event has had so far.
    pub(in crate::cli) fn ids_not_found(&self) -> Vec<String> {
        self.ids
            .as_deref()
            .map(WantedEventIds::ids_not_found)
            .unwrap_or_default()
    }

    pub(in crate::cli) fn has_empty_id_list(&self) -> bool {
        self.ids.as_ref().is_some_and(|ids| ids.all_ids().is_empty())
    }

    /// Prints the remaining notes.
    pub(in crate::cli) fn into_report(mut self) -> CoverageReport {
        let unmet = self.ids_not_found();
        let has_met_all_ids = self.ids.is_some() && unmet.is_empty();
        self.report_source_read_problems(has_met_all_ids);
        if !has_met_all_ids {
            self.failures.splice(..0, std::mem::take(&mut self.risks));
        }
        if let Some(SharedEventId {
            id,
            outboxes: [one, other],
        }) = self.ids.as_ref().and_then(|ids| ids.first_shared_id())
        {
            let id = id.escape_debug().to_string();
            let done = self.words.done;
            self.print_note(format!(
                "`{one}` and `{other}` both have the id `{id:.80}`, and the events of both are {done}. To choose one, put \
                 its outbox before the id, as in `{one}:{id:.80}`"
            ));
        }
        if let count @ 1.. = unmet.len() {
            let named = Vec::from_iter(
                unmet
                    .iter()
                    .take(MAX_NAMED_IDS)
                    .map(|id| format!("`{:.80}`", id.escape_debug().to_string())),
            );
            self.add_failure(format!(
                "{count} of the given ids match no event to {} in the range, such as {}: check the ids and the filters, or give an earlier --since. \
                 For an id that a mask changes, give --where event_id=ID",
                self.words.verb, named.join(", ")
            ));
        }
        CoverageReport {
            failures: self.failures,
            notes: self.notes,
        }
    }

    fn report_source_read_problems(&mut self, has_met_all_ids: bool) {
        const NAME_THE_ZONE: &str = "if the application writes local times, set `time_zone` of the outbox processor";
        let CommandVerbForms { verb, done, takes } = self.words;
        let found = self.tally.lock_findings().clone();
        if let count @ 1.. = found.unpublished {
            self.print_note(format!(
                "{events} {are} left out, because the pipeline has not published {them} yet",
                events = count_of(count, "events"),
                are = agree(count, "is", "are"),
                them = agree(count, "it", "them")
            ));
        }
        if let count @ 1.. = found.before_start + found.tables.values().map(|table| table.before_start).sum::<u64>() {
            self.print_note(format!(
                "{events} from before the pipeline's first start with {their} table {are} left out; \
                 --before-start {takes} {them} too",
                events = count_of(count, "events"),
                their = agree(count, "its", "their"),
                are = agree(count, "is", "are"),
                them = agree(count, "it", "them")
            ));
        }
        if let (count @ 1.., false) = (found.timeless_messages, has_met_all_ids) {
            self.add_failure(format!(
                "{messages} {have} no time, and {were} not {done}: an --until in the future {takes} all \
                 such messages that the log still has",
                messages = count_of(count, "non-transactional messages"),
                have = agree(count, "has", "have"),
                were = agree(count, "was", "were")
            ));
        }
        for name in found.lost_tables {
            self.add_failure(format!(
                "`{name}` had events within the range, but it is gone, hidden from the DSN's user, or not in this file: \
                 {verb} from the log. If the table was renamed, select its new name; --before-start then {takes} its rows"
            ));
        }
        for (name, count) in found.before_selection {
            self.add_failure(format!(
                "{events} of `{name}` {are} from before the pipeline file selected it, and {were} not {done}, because {they} \
                 may never have been published: --before-start {takes} {them} too",
                events = count_of(count, "events"),
                are = agree(count, "is", "are"),
                were = agree(count, "was", "were"),
                they = agree(count, "it", "they"),
                them = agree(count, "it", "them")
            ));
        }
        for (name, table) in found.tables {
            if table.is_purged && self.accepts_missing_past {
                self.print_note(format!(
                    "published rows of `{name}` were deleted, changed or moved, and were not {done}"
                ));
            } else if table.is_purged && !has_met_all_ids && !table.has_backfill_selection_changed {
                self.add_failure(format!(
                    "published rows were deleted, changed or moved, so `{name}` may lack events of the range: \
                     {verb} from the log, or give a later --since"
                ));
            }
            if table.has_backfill_selection_changed {
                self.add_failure(format!(
                    "the backfill had another `where` or `tables` than this file, so the old rows of `{name}` were not {done}: \
                     --before-start {takes} all rows of the range, and a file with the earlier keys only those that they chose"
                ));
            } else if table.has_fewer_rows_than_backfill_sent {
                self.add_failure(format!(
                    "backfilled rows of `{name}` were deleted or changed, so `start.backfill.where` no \
                     longer tells which rows were published: --before-start {takes} all rows of the range"
                ));
            }
            if let count @ 1.. = table.spent {
                self.add_failure(format!(
                    "{rows} of `{name}` {are} marked as sent by {their} library, and {were} not {done}: {verb} from the log",
                    rows = count_of(count, "rows"),
                    are = agree(count, "is", "are"),
                    their = agree(count, "its", "their"),
                    were = agree(count, "was", "were")
                ));
            }
            if let count @ 1.. = table.timeless {
                self.add_failure(format!(
                    "{rows} of `{name}` {have} no time, and {were} not {done}: name another --time-column",
                    rows = count_of(count, "rows"),
                    have = agree(count, "has", "have"),
                    were = agree(count, "was", "were")
                ));
            }
            if let (count @ 1.., 0) = (table.ahead_of_clock, table.future) {
                self.print_note(format!(
                    "{rows} of `{name}` {have} a time ahead of this clock; a later --until {takes} {them} too",
                    rows = count_of(count, "rows"),
                    have = agree(count, "has", "have"),
                    them = agree(count, "it", "them")
                ));
            }
            if let count @ 1.. = table.future {
                self.add_failure(format!(
                    "{rows} of `{name}` {have} a time in the future, and {were} not {done}: {NAME_THE_ZONE}",
                    rows = count_of(count, "rows"),
                    have = agree(count, "has", "have"),
                    were = agree(count, "was", "were")
                ));
            } else if table.lacks_zone && table.is_behind_commits {
                self.add_failure(format!(
                    "the times of `{name}` are hours behind their commits, so rows may be missing: {NAME_THE_ZONE}"
                ));
            } else if table.lacks_zone {
                self.print_note(format!(
                    "the times of `{name}` have no zone, and are read as UTC; {NAME_THE_ZONE}"
                ));
            }
        }
    }
}
