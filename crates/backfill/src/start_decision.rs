//! Decides whether a start begins a backfill, and for which tables. This module does no I/O.

use std::sync::Arc;

use tailpost_config::ExistingRows;
use tailpost_core::position::{BackfillPosition, BackfillScope, Checkpoint};
use tailpost_core::row::{NameCase, Table};
use tailpost_core::scope::Scope;
use tailpost_source::backfill_plan::{BackfillPlan, BackfillPurpose};

/// The decision of one start about the rows that the tables already have.
#[derive(Debug)]
pub struct ExistingRowsDecision {
    plan: Arc<BackfillPlan>,
    /// The backfill that the checkpoint is in.
    pub(crate) resumed: Option<BackfillPosition>,
    /// The tables that the pipeline has not selected before; `None` if there are none, or that is not known.
    new_tables: Option<BackfillScope>,
    is_backfill_due: bool,
    /// Whether the source decides about the outboxes' rows, because neither the file nor a checkpoint does.
    pub is_left_to_first_start: bool,
}

impl ExistingRowsDecision {
    /// `checkpoint` is `None` also if the start sets it aside.
    pub fn new(plan: &Arc<BackfillPlan>, checkpoint: Option<&Checkpoint>, is_past_backfill: bool) -> Self {
        let resumed = checkpoint.and_then(|saved| saved.backfill_position()).cloned();
        let earlier = match (checkpoint, &resumed) {
            (None, _) => (!is_past_backfill).then(Scope::default),
            (_, Some(resumed)) => resumed.scope.as_ref().map(|scope| scope.selected.union(&scope.earlier)),
            (Some(checkpoint), None) => checkpoint.reader_identity().map(|read_by| read_by.followed_patterns()),
        };
        let selected = plan.source.selection_patterns();
        let earlier = earlier.filter(|earlier| selected.selects_tables_not_in(earlier));
        Self {
            is_backfill_due: match plan.existing_rows_setting() {
                _ if plan.backfill_settings().is_none() => false,
                Some(ExistingRows::Publish) => true,
                Some(ExistingRows::Skip) => checkpoint.is_none(),
                None => checkpoint.is_none() || resumed.is_some(),
            },
            is_left_to_first_start: checkpoint.is_none()
                && !plan.source.has_start_position()
                && plan.backfill_settings().is_none()
                && plan.existing_rows_setting().is_none(),
            new_tables: earlier.map(|earlier| BackfillScope { selected, earlier }),
            resumed,
            plan: Arc::clone(plan),
        }
    }

    /// The tables of the backfill that begins now, or after the resumed one.
    pub(crate) fn next_backfill_scope(&self) -> Option<&BackfillScope> {
        self.new_tables.as_ref().filter(|_| self.is_backfill_due)
    }

    fn unfinished_backfill(&self) -> Option<&BackfillPosition> {
        self.resumed.as_ref().filter(|rows| rows.refill.is_none())
    }

    /// Whether a backfill has begun or is due.
    pub fn owes_any_rows(&self) -> bool {
        self.next_backfill_scope().is_some() || self.unfinished_backfill().is_some()
    }

    pub(crate) fn owes_rows_of(&self, table: &Table) -> bool {
        let includes = |scope: &BackfillScope| scope.includes_table(table.name_case, &table.schema, &table.name);
        let unfinished = self.unfinished_backfill();
        self.next_backfill_scope().is_some_and(includes)
            || unfinished.is_some_and(|rows| rows.scope.as_deref().is_none_or(includes))
    }

    /// Whether the pipeline has new tables and an outbox table, and its file says nothing about their rows.
    pub fn lacks_existing_rows_setting(&self) -> bool {
        let BackfillPurpose::Pipeline(pipeline) = &self.plan.purpose else {
            return false;
        };
        let is_decided = pipeline.existing_rows.is_some() || self.is_backfill_due;
        !is_decided && self.new_tables.is_some() && pipeline.source.selects_outbox_tables()
    }

    pub fn is_new_table(&self, case: NameCase, schema: &str, name: &str) -> bool {
        self.new_tables
            .as_ref()
            .is_some_and(|new| new.includes_table(case, schema, name))
    }

    /// Whether the pipeline file decides about this table's rows, so that PostgreSQL's source must not copy them.
    pub fn is_backfilled_or_skipped(&self, schema: &str, name: &str) -> bool {
        let is_decided = self.is_backfill_due || self.plan.existing_rows_setting() == Some(ExistingRows::Skip);
        is_decided && self.is_new_table(NameCase::Sensitive, schema, name)
    }
}
