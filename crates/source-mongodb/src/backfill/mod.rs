//! Reads the documents that MongoDB's outboxes store.

mod listing;
mod order;
mod plan;
mod preflight;
mod refill;
mod replay;
mod sample;
mod snapshot;
mod waiting_documents;

use std::sync::Arc;

use futures_util::future::BoxFuture;
use jiff::Timestamp;
pub(crate) use plan::parse_filter;
use sample::DocumentSampler;
use snapshot::DocumentSnapshot;
use tailpost_backfill::Backfill;
use tailpost_backfill::inserted::identity_of_key;
use tailpost_backfill::preflight::ExistingRowsCheck;
use tailpost_backfill::refill::survey::{PipelinePast, RefillOutlook, RefillSurvey};
use tailpost_backfill::{RowSampler, Rows, Snapshot};
use tailpost_config::{MongodbSourceConfig, SourceConfig};
use tailpost_core::event::Change;
use tailpost_core::position::RowIdentity;
use tailpost_core::row::CellValue;
use tailpost_source::SourceError;
use tailpost_source::backfill_plan::BackfillPlan;
use tailpost_source::ownership::waiting_rows::OutboxWithRows;

use crate::MongodbSource;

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

impl Rows for MongodbSource {
    fn take_snapshot<'a: 'b, 'b>(
        &'a self,
        plan: &'a BackfillPlan,
        start: &'b Backfill<'_>,
    ) -> BoxFuture<'b, Result<Box<dyn Snapshot + 'a>, SourceError>> {
        Box::pin(async move { Ok(Box::new(DocumentSnapshot::take(&self.config, plan, start).await?) as _) })
    }

    fn survey_gap<'a>(&'a self, past: PipelinePast<'a>) -> BoxFuture<'a, Result<RefillSurvey, SourceError>> {
        Box::pin(refill::survey_gap(past, &self.config))
    }

    fn look_ahead<'a>(&'a self, past: PipelinePast<'a>) -> BoxFuture<'a, Result<RefillOutlook, SourceError>> {
        Box::pin(refill::look_ahead(past, &self.config))
    }

    fn check_existing_rows<'a>(&'a self, check: ExistingRowsCheck<'a>) -> BoxFuture<'a, Result<(), SourceError>> {
        Box::pin(preflight::check_existing_documents(&self.config, check))
    }

    fn survey_outboxes<'a>(
        &'a self,
        _source: &'a SourceConfig,
        since: Timestamp,
        _awaits_prepared: bool,
    ) -> BoxFuture<'a, Result<Vec<OutboxWithRows>, SourceError>> {
        Box::pin(waiting_documents::survey_outboxes(&self.config, since))
    }

    fn open_sampler<'a: 'b, 'b>(
        &'b self,
        _source: &'a SourceConfig,
    ) -> BoxFuture<'b, Result<Box<dyn RowSampler + 'a>, SourceError>> {
        Box::pin(async move { Ok(Box::new(DocumentSampler::connect(Arc::clone(&self.config)).await?) as _) })
    }
}
