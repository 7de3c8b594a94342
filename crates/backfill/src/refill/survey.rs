//! The facts about a possible refill, for every database.

use std::collections::BTreeMap;
use std::sync::Arc;

use tailpost_config::Pipeline;
use tailpost_core::position::{Checkpoint, HighestKeys, Horizon, LogCoordinates, RowsBeforeGap};
use tailpost_core::report::Diagnosis;
use tailpost_core::report::plural::count_of;
use tailpost_core::row::Table;
use tailpost_source::backfill_plan::{BackfillPlan, BackfillPurpose};
use tailpost_source::error::GapKind;
use tailpost_source::{SourceError, TableError};

use super::bounds::OutboxPast;
use super::risks::{OutboxOutlook, RowsToRefill, risks_about_pipeline};
use crate::{ExistingRowsDecision, Rows};

/// What the refill of one gap would do.
#[derive(Debug, Default)]
pub struct RefillSurvey {
    pub before: RowsBeforeGap,
    pub outboxes: Vec<RowsToRefill>,
    /// Whether the server provably has the history that was read.
    pub is_same_history: bool,
    /// Whether `outbox.tables` can match tables that the DSN's user cannot see.
    pub may_miss_tables: bool,
    /// The reason why the pipeline could not record which rows it had read.
    pub obstacle_to_horizons: Option<Diagnosis>,
    /// The horizon and the keys with which the log goes on.
    pub next: (Option<Horizon>, HighestKeys),
    /// The end of the log, if the refill sends rows that the log did not bring.
    pub log_end: Option<LogCoordinates>,
    /// Whether the application seems to delete the rows of an outbox at once, so that only the log has its events.
    pub may_have_events_without_rows: bool,
    /// Whether the database cannot show that, so that an operator's refill first tries to read the rest of the log.
    pub hides_deleted_rows: bool,
    /// By the outboxes' names in the log. It is empty if the file sets `refill`, and on MongoDB.
    pub kept_rows: BTreeMap<Arc<str>, KeptRows>,
}

/// Says whether an outbox table still has the rows that a refill needs.
#[derive(Debug, Clone, Copy, Default)]
pub struct KeptRows {
    /// Whether the outbox still has the last row from before the gap; `None` if it has had no row before the gap.
    pub has_last_row: Option<bool>,
    /// The counter's highest value, if the outbox has a row for each value from the gap's start up to there.
    pub complete_until: Option<i64>,
}

/// What a later gap will bring.
#[derive(Debug, Default)]
pub struct RefillOutlook {
    pub outboxes: Vec<OutboxOutlook>,
    /// The risks about the server and the DSN's user.
    pub risks: Vec<Diagnosis>,
}

pub const MAY_MISS_TABLES: &str = "`outbox.tables` can match tables that the DSN's user may not read";

/// A pipeline with its checkpoint.
#[derive(Clone, Copy)]
pub struct PipelinePast<'a> {
    pub(crate) rows: &'a dyn Rows,
    pub pipeline: &'a Pipeline,
    pub saved: Option<&'a Checkpoint>,
    /// `None` while there is no gap.
    pub gap_kind: Option<GapKind>,
}

impl PipelinePast<'_> {
    /// Whether the gap consists only of rows that the log did not bring.
    pub fn has_whole_log(self) -> bool {
        self.gap_kind == Some(GapKind::MissedRows)
    }

    fn require_events_in_rows(self) -> Result<(), TableError> {
        let events = self
            .pipeline
            .source
            .events_without_rows()
            .filter(|_| !self.has_whole_log());
        let events = events.map(str::to_owned);
        events.map_or(Ok(()), |events| Err(TableError::NoRows { events }))
    }

    /// # Errors
    /// No refill is possible, or the server cannot be asked.
    pub(crate) async fn survey_gap(self) -> Result<RefillSurvey, SourceError> {
        self.require_events_in_rows()?;
        self.rows.survey_gap(self).await
    }

    /// # Errors
    /// No refill would be possible, or the server cannot be asked.
    pub(crate) async fn look_ahead(self) -> Result<RefillOutlook, SourceError> {
        self.require_events_in_rows()?;
        self.rows.look_ahead(self).await
    }

    pub fn refill_plan(self, before: RowsBeforeGap) -> BackfillPlan {
        BackfillPlan {
            source: self.pipeline.source.clone(),
            purpose: BackfillPurpose::Refill(Box::new(self.pipeline.clone()), before),
        }
    }

    /// The backfills that have begun or are due. Their rows are older than any horizon, and must come first.
    pub fn owed_backfills(self) -> ExistingRowsDecision {
        let plan = Arc::new(BackfillPlan {
            source: self.pipeline.source.clone(),
            purpose: BackfillPurpose::Pipeline(Box::new(self.pipeline.clone())),
        });
        ExistingRowsDecision::new(&plan, self.saved, false)
    }

    /// Whether a backfill that leaves rows out has begun or is due.
    pub fn owes_limited_backfill(self) -> bool {
        let backfill = self.pipeline.backfill.as_ref();
        backfill.is_some_and(|backfill| backfill.has_limiting_condition() || !backfill.tables.is_empty())
            && self.owed_backfills().owes_any_rows()
    }

    /// `matches` compares the table with a name in the log.
    pub fn of_outbox(self, before: &RowsBeforeGap, table: &Table, matches: impl Fn(&str) -> bool) -> OutboxPast {
        let now_us = jiff::Timestamp::now().as_microsecond();
        let mut past = self.saved.map_or_else(OutboxPast::default, |saved| {
            OutboxPast::from_checkpoint(self.pipeline, (saved, before), table, matches, now_us)
        });
        past.owes_all_rows = self.owed_backfills().owes_rows_of(table) && !self.owes_limited_backfill();
        past
    }
}

impl RefillSurvey {
    /// Whether a halt would save nothing: the outboxes keep their rows, and the refill need not send them all.
    pub(crate) fn shows_kept_rows(&self) -> bool {
        let mut shown = self.kept_rows.values().filter_map(|kept| kept.has_last_row).peekable();
        shown.peek().is_some() && shown.all(|is_kept| is_kept) && !self.sends_whole_outbox()
    }

    pub(crate) fn sends_whole_outbox(&self) -> bool {
        self.outboxes.iter().any(|rows| rows.are_all && rows.count > 0)
    }

    /// The reasons why only an operator may begin this refill.
    pub(crate) fn risks(&self, past: PipelinePast<'_>) -> Vec<String> {
        if self.before.has_only_new_tables() {
            return Vec::new();
        }
        let mut risks = Vec::from_iter(risks_about_pipeline(past.pipeline));
        if past.gap_kind == Some(GapKind::OtherLog) || !self.is_same_history {
            risks.push("the database may have been restored, rewound or replaced".to_owned());
        }
        risks.extend(self.may_miss_tables.then(|| MAY_MISS_TABLES.to_owned()));
        risks.extend(self.outboxes.iter().flat_map(RowsToRefill::risks));
        risks
    }

    /// For example "17 rows of `shop.outbox`".
    pub(crate) fn describe_count(&self) -> String {
        match &self.outboxes[..] {
            [only] => only.describe_count(),
            outboxes => {
                let count: u64 = outboxes.iter().map(|rows| rows.count).sum();
                format!(
                    "{events} of {} outboxes",
                    outboxes.len(),
                    events = count_of(count, "events")
                )
            }
        }
    }
}
