//! Gives every SQL database the backfill's [`Rows`].

use std::sync::Arc;

use futures_util::future::BoxFuture;
use tailpost_config::SourceConfig;

use super::backfill::preflight;
use super::backfill::snapshot::SqlSnapshot;
use super::sample::SqlRowSampler;
use super::{SqlDatabase, refill};
use crate::SourceError;
use crate::backfill::log_redirect::BackfillChannels;
use crate::backfill::preflight::ExistingRowsCheck;
use crate::backfill::refill::survey::{PipelinePast, RefillOutlook, RefillSurvey};
use crate::backfill::{RowSampler, Rows, Snapshot};
use crate::backfill_plan::BackfillPlan;
use crate::ownership::UnsentRows;

/// The stored rows of an SQL database.
pub struct SqlRows(pub(crate) Arc<dyn SqlDatabase>);

impl Rows for SqlRows {
    fn take_snapshot<'a: 'b, 'b>(
        &'a self,
        plan: &'a BackfillPlan,
        start: &'b BackfillChannels,
    ) -> BoxFuture<'b, Result<Box<dyn Snapshot + 'a>, SourceError>> {
        Box::pin(async move {
            let connection = self.0.connect_to_tables().await?;
            Ok(Box::new(SqlSnapshot::take(connection, plan, start).await?) as _)
        })
    }

    fn survey_gap<'a>(&'a self, past: PipelinePast<'a>) -> BoxFuture<'a, Result<RefillSurvey, SourceError>> {
        Box::pin(async move { refill::survey_gap(self.0.connect_to_tables().await?, past).await })
    }

    fn look_ahead<'a>(&'a self, past: PipelinePast<'a>) -> BoxFuture<'a, Result<RefillOutlook, SourceError>> {
        Box::pin(async move { refill::look_ahead(self.0.connect_to_tables().await?, past).await })
    }

    fn check_existing_rows<'a>(&'a self, check: ExistingRowsCheck<'a>) -> BoxFuture<'a, Result<(), SourceError>> {
        Box::pin(async move { preflight::check_existing_rows(self.0.connect_to_tables().await?, check).await })
    }

    fn open_sampler<'a: 'b, 'b>(
        &'b self,
        source: &'a SourceConfig,
    ) -> BoxFuture<'b, Result<Box<dyn RowSampler + 'a>, SourceError>> {
        Box::pin(async move {
            let connection = self.0.connect_to_tables().await?;
            Ok(Box::new(SqlRowSampler::new(connection, source).await?) as _)
        })
    }
}

impl UnsentRows for SqlRows {
    fn count_unsent_rows(&self, tell: fn(String, String)) -> BoxFuture<'_, Result<(), SourceError>> {
        Box::pin(async move { preflight::count_unsent_rows(self.0.connect_to_tables().await?, tell).await })
    }
}
