//! The backfill, the refill and the replay from rows for MongoDB. They follow the plan of the [parent module](super), with
//! one sorted query for each collection.
//!
//! The server keeps a snapshot for five minutes. The backfill then continues after its cursor, in a new one.

mod order;
mod plan;
pub(crate) mod preflight;
pub(crate) mod refill;
mod replay;

use std::sync::Arc;
use std::time::Duration;

use bson::RawDocument;
use jiff::Timestamp;
use plan::CollectionToRead;
use replay::ReplayedDocuments;
use tailpost_base::config::MongodbSourceConfig;
use tailpost_base::model::batch::LogBatch;
use tailpost_base::model::event::{Change, ChangeEvent, SelectedAs};
use tailpost_base::model::position::{
    BackfillPosition, BackfilledRow, ClusterTime, DatabaseKind, EventPosition, LogPosition, RowIdentity, TableCursor,
};
use tailpost_base::model::row::CellValue;
use tokio::time::timeout;

use crate::backfill::inserted::{InsertedRows, identity_of_key};
use crate::backfill::log_redirect::BackfillChannels;
use crate::backfill::{BackfillPlan, empty_batch, position_from_backfill};
use crate::mongodb::{DocumentDecoder, MongodbServer, documents_of};
use crate::sql::TableError;
use crate::{BatchSender, SourceError};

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

fn document_to_event(change: Change, number: u64, cursor: Option<TableCursor>, time_us: i64) -> ChangeEvent {
    ChangeEvent {
        position: EventPosition::Backfill(Arc::new(BackfilledRow {
            identity: document_identity(&change).unwrap_or(RowIdentity(number.into())),
            database: DatabaseKind::Mongodb,
            number,
            cursor,
        })),
        commit_time_us: time_us,
        selection: SelectedAs::Outbox,
        change,
        replicated_from: None,
        receipt: None,
    }
}

/// Hands over the documents after the diverted position. Returns false if the source's stream ended first.
pub(crate) async fn send_remaining_documents(
    plan: &BackfillPlan,
    config: &MongodbSourceConfig,
    diverted: &mut BackfillChannels,
    stall_timeout: Duration,
) -> Result<bool, SourceError> {
    let server = MongodbServer::connect(&config.dsn).await?;
    let position = &diverted.position;
    let collections = plan
        .plan_collections(&server, config, position.scope.as_deref(), position.after.as_ref())
        .await?;
    let is_listed = |name: &str| collections.iter().any(|planned| planned.collection.full_name() == name);
    if let Some(cursor) = position.after.as_ref().filter(|cursor| !is_listed(&cursor.table)) {
        let table = cursor.table.to_string();
        diverted.fail_unless_gap_accepted(TableError::Gone { table })?;
    }
    match plan.replay_settings() {
        Some(replay) => replay.note_missing_tables(is_listed),
        None if position.total.is_none() && position.refill.is_none() => {
            for planned in &collections {
                planned
                    .find_doubt(&server, config)
                    .await?
                    .inspect(|doubt| tracing::warn!("{doubt}"));
            }
        }
        None => {}
    }
    let BackfillChannels {
        log, stream, position, ..
    } = diverted;
    let mut reached = position.log.log_coordinates();
    let mut end = server.query_topology().await?.end;
    // One router's time can be behind that of another.
    if let LogPosition::Mongodb(start) = position.log.log_position() {
        end = end.max(start.time);
    }
    let mut inserted = InsertedRows::new()?;
    while reached < end.into() {
        let Some(batch) = stream.next_batch().await else {
            return Ok(false);
        };
        for identity in batch.events.iter().filter_map(|event| document_identity(&event.change)) {
            inserted.add(identity)?;
        }
        reached = batch.end.log_coordinates();
    }
    let sender = DocumentSender {
        plan,
        config,
        server: &server,
        snapshot: end.previous(),
        decoder: DocumentDecoder::new(config),
        inserted,
        batches: &mut log.batches,
        position,
        stall_timeout,
    };
    let sent = stream
        .await_while_discarding_batches(Box::pin(sender.send_collections(&collections)))
        .await;
    Ok(sent.transpose()?.is_some())
}

struct DocumentSender<'a> {
    plan: &'a BackfillPlan,
    config: &'a MongodbSourceConfig,
    server: &'a MongodbServer,
    snapshot: ClusterTime,
    decoder: DocumentDecoder,
    inserted: InsertedRows,
    batches: &'a mut BatchSender,
    position: &'a mut BackfillPosition,
    stall_timeout: Duration,
}

impl DocumentSender<'_> {
    async fn send_collections(mut self, collections: &[CollectionToRead]) -> Result<(), SourceError> {
        let mut counts = Vec::new();
        for planned in collections {
            counts.push(
                self.server
                    .count(&planned.collection, planned.wanted.clone(), Some(self.snapshot))
                    .await?,
            );
        }
        if self.plan.replay_settings().is_none() {
            if self.position.total.is_none() {
                let total = self.position.rows + counts.iter().sum::<u64>();
                (self.position.total, self.position.least) =
                    (Some(total), Some(total.saturating_sub(self.inserted.count)));
            }
            tracing::info!(
                rows = self.position.rows,
                total = self.position.total,
                "{} started",
                self.position.kind_name()
            );
        }
        for (planned, counted) in collections.iter().zip(counts) {
            if let rows @ 1.. = self.send_collection(planned).await?.abs_diff(counted) {
                // The cursor has passed the missing documents, so a restart must not simply go on.
                self.position.unread = Some(rows);
                self.send_batch(Vec::new()).await?;
                return Err(TableError::Unread { rows }.into());
            }
        }
        Ok(self.send_batch(Vec::new()).await?)
    }

    /// Returns the number of documents that were read.
    async fn send_collection(&mut self, planned: &CollectionToRead) -> Result<u64, SourceError> {
        let mut replayed = match self.plan.replay_settings() {
            Some(replay) => Some(ReplayedDocuments::new(replay, self.server, self.config, planned).await?),
            None => None,
        };
        let stages = [&planned.wanted[..], &[planned.order.sort_stage()]].concat();
        let mut cursor = self
            .server
            .aggregate(&planned.collection, stages, Some(self.snapshot))
            .await?;
        let mut read = 0;
        while let Some(reply) = cursor.next_reply().await? {
            let (mut events, mut bytes) = (Vec::new(), 0);
            for document in documents_of(&reply)? {
                read += 1;
                bytes += document.as_bytes().len();
                events.extend(self.build_event(planned, document, replayed.as_mut())?);
                if bytes >= self.batches.batch_bytes_during_backlog() {
                    self.send_batch(std::mem::take(&mut events)).await?;
                    bytes = 0;
                }
            }
            self.send_batch(events).await?;
        }
        replayed.into_iter().for_each(ReplayedDocuments::report_findings);
        Ok(read)
    }

    /// `None` if the log has the document, or a replay does not want it.
    fn build_event(
        &mut self,
        planned: &CollectionToRead,
        document: &RawDocument,
        replayed: Option<&mut ReplayedDocuments<'_>>,
    ) -> Result<Option<ChangeEvent>, TableError> {
        let change = self
            .decoder
            .decode(&planned.collection.database, &planned.collection.name, document);
        let identity = document_identity(&change).unwrap_or(RowIdentity(0));
        let is_in_log = self.inserted.contains(identity)?;
        let time_us = match replayed {
            Some(replayed) => replayed.time_if_wanted(document, identity, is_in_log)?,
            None => (!is_in_log).then(|| Timestamp::now().as_microsecond()),
        };
        let Some(time_us) = time_us else { return Ok(None) };
        self.position.rows += 1;
        self.position.after = Some(planned.order.cursor_at(document)?);
        Ok(Some(document_to_event(
            change,
            self.position.rows,
            self.position.after.clone(),
            time_us,
        )))
    }

    async fn send_batch(&mut self, events: Vec<ChangeEvent>) -> Result<(), TableError> {
        let mut batch = Some(LogBatch {
            more_follows: !events.is_empty(),
            events,
            ..empty_batch(position_from_backfill(self.position))
        });
        let stalled = self.stall_timeout;
        let sent = timeout(stalled, self.batches.send_batch(&mut batch)).await;
        sent.map_err(|_| TableError::Stalled { stalled })
    }
}
