//! The lines of `tailpost check` about the rows that the tables already have.

use std::sync::Arc;

use tailpost_config::Pipeline;
use tailpost_core::position::{BackfillScope, Checkpoint, TableCursor};
use tailpost_core::report::finding::Finding;
use tailpost_core::report::{Failure, diagnosis};
use tailpost_source::backfill_plan::{BackfillPlan, BackfillPurpose};

use super::ExistingRowsDecision;
use crate::Rows;

pub const BACKFILL: &str = "backfill";
pub const EXISTING: &str = "existing rows";

/// The question of [`Rows::check_existing_rows`], and room for its answer.
pub struct ExistingRowsCheck<'a> {
    pub plan: &'a BackfillPlan,
    /// The scope and the cursor of each backfill that has begun or is due.
    pub backfills: &'a [(Option<&'a BackfillScope>, Option<&'a TableCursor>)],
    pub old_rows: &'a ExistingRowsDecision,
    pub findings: &'a mut Vec<Finding>,
    /// The SQL that helps if the server refuses to read a table.
    pub grants: &'a mut Vec<String>,
}

/// Says what the next start does with the old rows of each table that is new to the pipeline.
pub async fn check_new_tables(rows: &dyn Rows, pipeline: &Pipeline, checkpoint: Option<&Checkpoint>) -> Vec<Finding> {
    let source = pipeline.source.clone();
    let mut findings = Vec::new();
    if !source.selects_non_outbox_tables() && !source.selects_outbox_tables() {
        return findings;
    }
    let plan = Arc::new(BackfillPlan {
        source,
        purpose: BackfillPurpose::Pipeline(Box::new(pipeline.clone())),
    });
    let old_rows = ExistingRowsDecision::new(&plan, checkpoint, false);
    let resumed = old_rows.resumed.iter();
    let resumed = resumed.filter(|position| position.refill.is_none() && plan.backfill_settings().is_some());
    let resumed = resumed.map(|position| (position.scope.as_deref(), position.after.as_ref()));
    let backfills: Vec<_> = resumed
        .chain(old_rows.next_backfill_scope().map(|scope| (Some(scope), None)))
        .collect();
    let has_condition = pipeline
        .backfill
        .as_ref()
        .is_some_and(|backfill| backfill.condition.is_some());
    if has_condition
        && backfills.is_empty()
        && checkpoint.is_some_and(|saved| !pipeline.has_same_targets_as_last_run(saved))
    {
        let text = diagnosis!(
            "the pipeline has run before, so the backfill sends its new target no rows. It gets all events since that \
             run, which arrive twice if a poller has sent them"
        )
        .with_remedy(
            "if that run was a trial, end it with `tailpost remove FILE --yes --force`, or give this pipeline another \
             `metadata.name`",
        );
        findings.push(Finding::warning(BACKFILL, text));
    }
    let mut grants = Vec::new();
    let check = ExistingRowsCheck {
        plan: &plan,
        backfills: &backfills,
        old_rows: &old_rows,
        findings: &mut findings,
        grants: &mut grants,
    };
    // Without a backfill, the pipeline needs no access to the rows.
    if let (Err(error), false) = (rows.check_existing_rows(check).await, backfills.is_empty()) {
        let mut finding = Finding::bad(BACKFILL, error.diagnosis());
        if error.fault().is_table_denied && !grants.is_empty() {
            finding.diagnosis = finding
                .diagnosis
                .without_remedies()
                .with_remedy(format!("run {}", grants.join("; ")));
        }
        findings.push(finding);
    }
    findings
}

/// `is_undecided` says whether the pipeline file says nothing about these rows of an outbox.
pub fn describe_unsent_rows(name: &str, rows: &str, is_undecided: bool) -> Finding {
    let old = format!("`{name}` has {rows}; those from before the start position");
    if !is_undecided {
        return Finding::good(EXISTING, format!("{old} are not published"));
    }
    let text = diagnosis!("{old} will not be sent").with_remedy(
        "if some still wait for a poller, name them with `tailpost init --backfill CONDITION` before the first start. \
         In `spec`, `existing_rows: publish` sends all rows, and `existing_rows: skip` ends this warning",
    );
    Finding::warning(EXISTING, text)
}
