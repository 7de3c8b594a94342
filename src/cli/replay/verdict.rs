//! The last lines of `tailpost replay`, and its exit code.

use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use jiff::Timestamp;

use crate::cli::output::print_or_report_error;
use crate::cli::{FAILURE, SUCCESS};
use crate::processors::RefusedEvents;
use crate::sources::TimeRange;
use crate::sources::replay::SharedReplayFindings;
use crate::status::Totals;

pub(super) struct ReplaySummary {
    times: TimeRange,
    is_dry_run: bool,
    pub(super) refused: Arc<RefusedEvents>,
    pub(super) tally: SharedReplayFindings,
    /// One line for each reason why wanted events did not reach the target.
    failures: Vec<String>,
}

impl ReplaySummary {
    pub(super) fn new(times: TimeRange, is_dry_run: bool, refused: RefusedEvents) -> Self {
        Self {
            times,
            is_dry_run,
            refused: Arc::new(refused),
            tally: SharedReplayFindings::default(),
            failures: Vec::new(),
        }
    }

    pub(super) fn since_us(&self) -> i64 {
        self.times.since.map_or(0, Timestamp::as_microsecond)
    }

    pub(super) fn add_failure(&mut self, text: String) {
        self.failures.push(text);
    }

    /// Whether a part of the time between these two is wanted.
    pub(super) fn overlaps_requested_range(&self, since_us: i64, until_us: i64) -> bool {
        self.since_us().max(since_us) < until_us.min(self.times.until.as_microsecond())
    }

    /// Fails if events before `begins_us` are wanted. The pipeline has published none before `first_us`.
    pub(super) fn check_range_start(&mut self, begins_us: i64, first_us: Option<i64>, cause: &str) {
        if self.overlaps_requested_range(first_us.unwrap_or(0), begins_us) {
            let begins = Timestamp::from_microsecond(begins_us).unwrap_or_default();
            self.add_failure(format!(
                "the events before {begins} may be gone, and were then not replayed: {cause}"
            ));
        }
    }

    pub(super) fn print_summary(mut self, totals: &Totals) -> ExitCode {
        let verb = if self.is_dry_run { "would replay" } else { "replayed" };
        let times = self
            .times
            .since
            .map(|since| format!(": --since {since} --until {}", self.times.until));
        let stored = totals.published.saturating_sub(totals.dropped_repeats);
        print_or_report_error(format!("{verb} {stored} events{}\n", times.unwrap_or_default()));
        self.report_events_not_replayed();
        if let dropped @ 1.. = totals.dropped_repeats {
            self.add_failure(format!(
                "the target dropped {dropped} more events as repeats, because it had seen their ids: wait until its \
                 deduplication window is over, or replay with a copy of the file that has another `id_prefix`"
            ));
        }
        if let failed @ 1.. = totals.skipped.skipped_by_policy() {
            self.add_failure(format!(
                "{failed} more events cannot be delivered; the warnings above say why"
            ));
        }
        for failure in &self.failures {
            complain!("error: {failure}");
        }
        if self.failures.is_empty() {
            SUCCESS
        } else {
            ExitCode::from(FAILURE)
        }
    }

    fn report_events_not_replayed(&mut self) {
        const NAME_THE_ZONE: &str = "if the application writes local times, set `time_zone` of the outbox processor";
        let found = self.tally.lock_findings().clone();
        if let count @ 1.. = found.unpublished {
            complain!("note: {count} events are left out, because the pipeline has not published them yet");
        }
        if let count @ 1.. = found.before_start + found.tables.values().map(|table| table.before_start).sum::<u64>() {
            complain!(
                "note: {count} events from before the pipeline's first start with their table are left out; \
                 --before-start sends them too"
            );
        }
        if let count @ 1.. = self.refused.left_out.load(Ordering::Relaxed) {
            complain!(
                "note: {count} events are left out, because they are open dead letters; `tailpost dlq replay` sends them"
            );
        }
        if let count @ 1.. = self.refused.wrongly_skipped_row_count() {
            self.add_failure(format!(
                "{count} rows were left out, because they have the id and the key of another event's dead letter: replay \
                 from the log, or run `tailpost dlq replay` first"
            ));
        }
        for name in found.lost_tables {
            self.add_failure(format!(
                "`{name}` had events within the range, but it is gone, hidden from the DSN's user, or not in this file: \
                 replay from the log. If the table was renamed, select its new name; --before-start then sends its rows"
            ));
        }
        for (name, count) in found.before_selection {
            self.add_failure(format!(
                "{count} events of `{name}` are from before the pipeline file selected it, and were not replayed, because they \
                 may never have been published: --before-start sends them too"
            ));
        }
        for (name, table) in found.tables {
            if table.is_purged {
                self.add_failure(format!(
                    "published rows were deleted or changed, and `{name}` does not reach back to --since, so events may be \
                     missing: replay from the log, or give a later --since"
                ));
            }
            if table.has_changed_since_backfill {
                self.add_failure(format!(
                    "backfilled rows of `{name}` were deleted or changed, so `start.backfill.where` no longer tells which rows \
                     were published: --before-start sends all rows of the range"
                ));
            }
            if let count @ 1.. = table.spent {
                self.add_failure(format!("{count} rows of `{name}` are marked as sent by their library, and were not replayed: replay from the log"));
            }
            if let count @ 1.. = table.timeless {
                self.add_failure(format!(
                    "{count} rows of `{name}` have no time, and were not replayed: name another --time-column"
                ));
            }
            if let count @ 1.. = table.future {
                self.add_failure(format!(
                    "{count} rows of `{name}` have a time in the future, and were not replayed: {NAME_THE_ZONE}"
                ));
            } else if table.lacks_zone && table.is_behind_commits {
                self.add_failure(format!(
                    "the times of `{name}` are hours behind their commits, so rows may be missing: {NAME_THE_ZONE}"
                ));
            } else if table.lacks_zone {
                complain!("note: the times of `{name}` have no zone, and are read as UTC; {NAME_THE_ZONE}");
            }
        }
    }
}
