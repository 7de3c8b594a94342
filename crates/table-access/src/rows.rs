//! Gives every SQL database the backfill's [`Rows`].

use std::sync::Arc;

use futures_util::future::BoxFuture;
use jiff::Timestamp;
use tailpost_backfill::Backfill;
use tailpost_backfill::preflight::ExistingRowsCheck;
use tailpost_backfill::refill::survey::{PipelinePast, RefillOutlook, RefillSurvey};
use tailpost_backfill::{RowSampler, Rows, Snapshot};
use tailpost_config::SourceConfig;
use tailpost_core::position::ComparedOutboxes;
use tailpost_source::SourceError;
use tailpost_source::backfill_plan::BackfillPlan;
use tailpost_source::ownership::waiting_rows::OutboxWithRows;

use super::backfill::snapshot::SqlSnapshot;
use super::backfill::{preflight, waiting_rows};
use super::comparison::baseline::take_baselines;
use super::sample::SqlRowSampler;
use super::{SqlDatabase, refill};

/// The stored rows of an SQL database.
pub struct SqlRows(pub Arc<dyn SqlDatabase>);

impl Rows for SqlRows {
    fn take_snapshot<'a: 'b, 'b>(
        &'a self,
        plan: &'a BackfillPlan,
        start: &'b Backfill<'_>,
    ) -> BoxFuture<'b, Result<Box<dyn Snapshot + 'a>, SourceError>> {
        Box::pin(async move {
            let connection = self.0.connect_and_wait_for_locks().await?;
            Ok(Box::new(SqlSnapshot::take(connection, plan, start).await?) as _)
        })
    }

    fn take_baselines<'a>(
        &'a self,
        source: &'a SourceConfig,
        compared: &'a mut Arc<ComparedOutboxes>,
    ) -> BoxFuture<'a, Result<(), SourceError>> {
        Box::pin(take_baselines(&*self.0, source.outbox_fields(), compared))
    }

    fn survey_gap<'a>(&'a self, past: PipelinePast<'a>) -> BoxFuture<'a, Result<RefillSurvey, SourceError>> {
        Box::pin(async move { refill::survey_gap(self.0.connect_and_wait_for_locks().await?, past).await })
    }

    fn look_ahead<'a>(&'a self, past: PipelinePast<'a>) -> BoxFuture<'a, Result<RefillOutlook, SourceError>> {
        Box::pin(async move { refill::look_ahead(self.0.connect_and_wait_for_locks().await?, past).await })
    }

    fn check_existing_rows<'a>(&'a self, check: ExistingRowsCheck<'a>) -> BoxFuture<'a, Result<(), SourceError>> {
        Box::pin(async move { preflight::check_existing_rows(self.0.connect_and_wait_for_locks().await?, check).await })
    }

    fn survey_outboxes<'a>(
        &'a self,
        source: &'a SourceConfig,
        since: Timestamp,
        awaits_prepared: bool,
    ) -> BoxFuture<'a, Result<Vec<OutboxWithRows>, SourceError>> {
        Box::pin(async move {
            waiting_rows::survey_outboxes(
                self.0.connect_and_wait_for_locks().await?,
                source,
                since,
                awaits_prepared,
            )
            .await
        })
    }

    fn open_sampler<'a: 'b, 'b>(
        &'b self,
        source: &'a SourceConfig,
    ) -> BoxFuture<'b, Result<Box<dyn RowSampler + 'a>, SourceError>> {
        Box::pin(async move {
            let connection = self.0.connect_and_wait_for_locks().await?;
            Ok(Box::new(SqlRowSampler::new(connection, source).await?) as _)
        })
    }
}
