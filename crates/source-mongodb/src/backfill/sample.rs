//! Makes events of the newest documents, so that `tailpost check` can try them.

use std::sync::Arc;

use async_trait::async_trait;
use jiff::Timestamp;
use tailpost_backfill::RowSampler;
use tailpost_backfill::sample::{RowChoice, SampledRows, TableSample, UnreadRows, WantedRows};
use tailpost_config::{BackfillConfig, MongodbSourceConfig};
use tailpost_core::event::{Change, ChangeEvent, Operation, SelectedAs};
use tailpost_core::position::{BackfilledRow, DatabaseKind, EventPosition, RowIdentity};
use tailpost_source::SourceError;

use super::document_identity;
use super::plan::parse_filter;
use crate::{Collection, DocumentDecoder, MongodbServer};

pub(super) struct DocumentSampler {
    config: Arc<MongodbSourceConfig>,
    server: MongodbServer,
    collections: std::vec::IntoIter<Collection>,
}

impl DocumentSampler {
    pub(super) async fn connect(config: Arc<MongodbSourceConfig>) -> Result<Self, SourceError> {
        let server = MongodbServer::connect(&config.dsn).await?;
        let collections = server.list_outboxes(&config.outbox).await?.into_iter();
        Ok(Self {
            config,
            server,
            collections,
        })
    }
}

#[async_trait]
impl RowSampler for DocumentSampler {
    fn remaining_table_count(&self) -> usize {
        self.collections.len()
    }

    async fn sample_next_table(&mut self, wanted: WantedRows<'_>) -> Option<TableSample> {
        let collection = self.collections.next()?;
        let (database, name) = (&collection.database, &collection.name);
        let documents = match parse_filter(wanted.condition.unwrap_or(BackfillConfig::EVERY_ROW)) {
            Ok(filter) => {
                self.server
                    .read_last_matches(&collection, filter, wanted.max as u32, wanted.max_bytes)
                    .await
            }
            Err(error) => Err(error),
        };
        let mut decoder = DocumentDecoder::new(&self.config);
        let rows = documents.map(|documents| SampledRows {
            count: documents.len(),
            is_complete: documents.len() < wanted.max
                && documents
                    .iter()
                    .map(|document| document.as_bytes().len())
                    .sum::<usize>()
                    < wanted.max_bytes,
            choice: RowChoice::HighestKeys,
            events: Vec::from_iter(
                documents
                    .iter()
                    .map(|document| to_event(decoder.decode(database, name, document))),
            ),
            future_columns: Vec::new(),
        });
        Some(TableSample {
            table: DocumentDecoder::table_without_fields(database, name),
            selection: SelectedAs::Outbox,
            blank_event: to_event(DocumentDecoder::change_without_fields(
                database,
                name,
                Operation::Insert,
            )),
            first_counted_event: None,
            rows: rows.map_err(|error| UnreadRows::Failed(Box::new(error.into()))),
        })
    }
}

fn to_event(change: Change) -> ChangeEvent {
    ChangeEvent {
        position: EventPosition::Backfill(Arc::new(BackfilledRow {
            identity: document_identity(&change).unwrap_or(RowIdentity(1)),
            database: DatabaseKind::Mongodb,
            number: 1,
            cursor: None,
        })),
        commit_time_us: Timestamp::now().as_microsecond(),
        selection: SelectedAs::Outbox,
        change,
        replicated_from: None,
        receipt: None,
    }
}
