//! Gives every SQL database the contract's [`Rows`].

use async_trait::async_trait;
use tailpost_base::config::SourceConfig;

use super::backfill::preflight;
use super::backfill::snapshot::SqlSnapshot;
use super::sample::SqlRowSampler;
use super::{SqlDatabase, refill};
use crate::backfill::BackfillPlan;
use crate::backfill::log_redirect::BackfillChannels;
use crate::backfill::preflight::ExistingRowsCheck;
use crate::backfill::refill::survey::{PipelinePast, RefillOutlook, RefillSurvey};
use crate::{RowSampler, Rows, Snapshot, SourceError};

#[async_trait]
impl<D: SqlDatabase> Rows for D {
    async fn take_snapshot<'a>(
        &'a self,
        plan: &'a BackfillPlan,
        start: &BackfillChannels,
    ) -> Result<Box<dyn Snapshot + 'a>, SourceError> {
        Ok(Box::new(
            SqlSnapshot::take(self.connect_to_tables().await?, plan, start).await?,
        ))
    }

    async fn survey_gap(&self, past: PipelinePast<'_>) -> Result<RefillSurvey, SourceError> {
        refill::survey_gap(self.connect_to_tables().await?, past).await
    }

    async fn look_ahead(&self, past: PipelinePast<'_>) -> Result<RefillOutlook, SourceError> {
        refill::look_ahead(self.connect_to_tables().await?, past).await
    }

    async fn check_existing_rows(&self, check: ExistingRowsCheck<'_>) -> Result<(), SourceError> {
        preflight::check_existing_rows(self.connect_to_tables().await?, check).await
    }

    async fn count_unsent_rows(&self, tell: fn(String, String)) -> Result<(), SourceError> {
        preflight::count_unsent_rows(self.connect_to_tables().await?, tell).await
    }

    async fn open_sampler<'a>(&'a self, source: &'a SourceConfig) -> Result<Box<dyn RowSampler + 'a>, SourceError> {
        Ok(Box::new(
            SqlRowSampler::new(self.connect_to_tables().await?, source).await?,
        ))
    }
}
