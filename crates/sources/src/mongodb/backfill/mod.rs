//! Reads the documents that MongoDB's outboxes store.

mod listing;
mod order;
mod plan;
mod preflight;
mod refill;
mod replay;
mod sample;
mod snapshot;

use async_trait::async_trait;
use sample::DocumentSampler;
use snapshot::DocumentSnapshot;
use tailpost_base::config::{MongodbSourceConfig, SourceConfig};
use tailpost_base::model::event::Change;
use tailpost_base::model::position::RowIdentity;
use tailpost_base::model::row::CellValue;

use super::collections::fetch_outbox_sizes;
use crate::backfill::BackfillPlan;
use crate::backfill::inserted::identity_of_key;
use crate::backfill::log_redirect::BackfillChannels;
use crate::backfill::preflight::ExistingRowsCheck;
use crate::backfill::refill::survey::{PipelinePast, RefillOutlook, RefillSurvey};
use crate::{RowSampler, Rows, Snapshot, SourceError};

/// `None` unless the change is an insert. The number 1 and the text `1` are different keys.
fn document_identity(change: &Change) -> Option<RowIdentity> {
    let (table, row) = change.inserted_row()?;
    let at = table.column_index(MongodbSourceConfig::KEY)?;
    let kind = CellValue::Text(format!("{:?}", table.columns[at].kind).into());
    Some(identity_of_key(
        &format!("{}.{}", table.schema, table.name),
        [&kind, &row.values[at]],
    ))
}

#[async_trait]
impl Rows for MongodbSourceConfig {
    async fn take_snapshot<'a>(
        &'a self,
        plan: &'a BackfillPlan,
        start: &BackfillChannels,
    ) -> Result<Box<dyn Snapshot + 'a>, SourceError> {
        Ok(Box::new(DocumentSnapshot::take(self, plan, start).await?))
    }

    async fn survey_gap(&self, past: PipelinePast<'_>) -> Result<RefillSurvey, SourceError> {
        refill::survey_gap(past, self).await
    }

    async fn look_ahead(&self, past: PipelinePast<'_>) -> Result<RefillOutlook, SourceError> {
        refill::look_ahead(past, self).await
    }

    async fn check_existing_rows(&self, check: ExistingRowsCheck<'_>) -> Result<(), SourceError> {
        preflight::check_existing_documents(self, check).await
    }

    async fn count_unsent_rows(&self, tell: fn(String, String)) -> Result<(), SourceError> {
        for size in fetch_outbox_sizes(self).await?.iter().filter(|size| size.rows > 0) {
            tell(size.table.to_string(), format!("{} documents", size.rows));
        }
        Ok(())
    }

    async fn open_sampler<'a>(&'a self, _source: &'a SourceConfig) -> Result<Box<dyn RowSampler + 'a>, SourceError> {
        Ok(Box::new(DocumentSampler::connect(self).await?))
    }
}
