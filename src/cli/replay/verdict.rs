//! The last lines of `tailpost replay`, and its exit code.

use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use serde_json::json;
use tailpost_base::status::Totals;
use tailpost_engine::readers::replay::newer_records::{MAY_ERASE_NEWER_RECORD, NewerRecordGuard};
use tailpost_processors::DeadLetteredEvents;
use tailpost_sources::TimeRange;

use crate::cli::shared::coverage_gaps::{CoverageReport, RangeCoverageGaps};
use crate::cli::shared::output::print_and_report_write_error;
use crate::cli::{FAILURE, SUCCESS};

pub(super) struct ReplaySummary {
    pub(super) gaps: RangeCoverageGaps,
    pub(super) refused: Arc<DeadLetteredEvents>,
    pub(super) guard: Option<Arc<NewerRecordGuard>>,
    pub(super) is_dry_run: bool,
}

impl ReplaySummary {
    pub(super) fn print(mut self, sink: &str, totals: &Totals, as_json: bool) -> ExitCode {
        self.report_undelivered_events(totals);
        let held_back = self.guard.as_ref().map_or(0, |guard| guard.held_back_count());
        if held_back > 0 {
            self.gaps.add_failure(format!(
                "{held_back} more events are held back: {MAY_ERASE_NEWER_RECORD}"
            ));
        }
        let TimeRange { since, until } = self.gaps.times;
        let unpublished = self.gaps.tally.lock_findings().unpublished;
        let CoverageReport { failures, notes } = self.gaps.into_report();
        let stored = totals.published.saturating_sub(totals.dropped_repeats + held_back);
        if as_json {
            let report = json!({
                "dry_run": self.is_dry_run,
                "sink": sink,
                "events": stored,
                "since": since.map(|since| since.to_string()),
                "until": until.to_string(),
                "unpublished": unpublished,
                "dead_letters": self.refused.left_out.load(Ordering::Relaxed),
                "errors": failures,
                "notes": notes,
            });
            print_and_report_write_error(format!("{report:#}\n"));
        } else {
            let verb = if self.is_dry_run { "would replay" } else { "replayed" };
            let times = since.map(|since| format!(": --since {since} --until {until}"));
            print_and_report_write_error(format!("{verb} {stored} events{}\n", times.unwrap_or_default()));
        }
        for failure in &failures {
            complain!("error: {failure}");
        }
        if failures.is_empty() {
            SUCCESS
        } else {
            ExitCode::from(FAILURE)
        }
    }

    fn report_undelivered_events(&mut self, totals: &Totals) {
        if let count @ 1.. = self.refused.left_out.load(Ordering::Relaxed) {
            complain!(
                "note: {count} events are left out, because they are open dead letters; `tailpost dlq replay` sends them \
                 to their stored target or to --to, or says why it cannot"
            );
        }
        if let count @ 1.. = self.refused.wrongly_skipped_row_count() {
            self.gaps.add_failure(format!(
                "{count} rows were left out, because they have the id and the key of another event's dead letter: replay \
                 from the log, or run `tailpost dlq replay` first"
            ));
        }
        if let dropped @ 1.. = totals.dropped_repeats {
            self.gaps.add_failure(format!(
                "the target dropped {dropped} more events as repeats, because it had seen their ids: wait until its \
                 deduplication window is over, or replay with a copy of the file that has another `id_prefix`"
            ));
        }
        if let failed @ 1.. = totals.skipped.skipped_by_policy_count() {
            self.gaps.add_failure(format!(
                "{failed} more events cannot be delivered; the warnings above say why"
            ));
        }
    }
}
