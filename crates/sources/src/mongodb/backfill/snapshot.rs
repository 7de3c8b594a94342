//! The snapshot of a backfill, a refill or a replay: one sorted query for each collection, all at one cluster time.
//!
//! The server keeps a snapshot for five minutes. The backfill then continues after its cursor, in a new one.

use async_trait::async_trait;
use tailpost_base::config::MongodbSourceConfig;
use tailpost_base::model::event::{Change, SelectedAs};
use tailpost_base::model::position::{ClusterTime, LogPosition, RowIdentity};

use super::document_identity;
use super::plan::CollectionToRead;
use super::replay::ReplayedDocuments;
use crate::backfill::log_redirect::BackfillChannels;
use crate::backfill::row_sender::{RowSender, SnapshotRow};
use crate::backfill::{BackfillPlan, RowReplay};
use crate::mongodb::{DocumentDecoder, MongodbServer, documents_of};
use crate::{LogEnd, Snapshot, SourceError, TableError};

pub(super) struct DocumentSnapshot<'a> {
    config: &'a MongodbSourceConfig,
    replay: Option<&'a RowReplay>,
    server: MongodbServer,
    collections: Vec<CollectionToRead>,
    /// The time of the last write that the queries see.
    time: ClusterTime,
    end: LogEnd,
}

impl<'a> DocumentSnapshot<'a> {
    pub(super) async fn take(
        config: &'a MongodbSourceConfig,
        plan: &'a BackfillPlan,
        diverted: &BackfillChannels,
    ) -> Result<Self, SourceError> {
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
        let replay = plan.replay_settings();
        match replay {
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
        let mut end = server.query_topology().await?.end;
        // One router's time can be behind that of another.
        if let LogPosition::Mongodb(start) = position.log.log_position() {
            end = end.max(start.time);
        }
        Ok(Self {
            config,
            replay,
            server,
            collections,
            time: end.previous(),
            end: LogEnd::Oplog(end),
        })
    }
}

#[async_trait]
impl Snapshot for DocumentSnapshot<'_> {
    fn log_end(&self) -> &LogEnd {
        &self.end
    }

    fn table_count(&self) -> usize {
        self.collections.len()
    }

    fn identify_insert(&self, change: &Change) -> Option<RowIdentity> {
        document_identity(change)
    }

    async fn count_rows(&mut self) -> Result<Vec<u64>, SourceError> {
        let mut counts = Vec::new();
        for CollectionToRead { collection, wanted, .. } in &self.collections {
            counts.push(self.server.count(collection, wanted.clone(), Some(self.time)).await?);
        }
        Ok(counts)
    }

    async fn read_table(&mut self, table: usize, sender: &mut RowSender<'_>) -> Result<u64, SourceError> {
        let planned = &self.collections[table];
        let CollectionToRead {
            collection,
            order,
            wanted,
            ..
        } = planned;
        let mut replayed = match self.replay {
            Some(replay) => Some(ReplayedDocuments::new(replay, &self.server, self.config, planned).await?),
            None => None,
        };
        let stages = [&wanted[..], &[order.sort_stage()]].concat();
        let mut cursor = self.server.aggregate(collection, stages, Some(self.time)).await?;
        let (mut decoder, mut read) = (DocumentDecoder::new(self.config), 0);
        while let Some(reply) = cursor.next_reply().await? {
            for document in documents_of(&reply)? {
                read += 1;
                let change = decoder.decode(&collection.database, &collection.name, document);
                let identity = document_identity(&change).unwrap_or(RowIdentity(read.into()));
                let time_us = match &mut replayed {
                    Some(replayed) => replayed.time_if_wanted(document, identity)?,
                    None => None,
                };
                if (replayed.is_none() || time_us.is_some()) && sender.wants(identity)? {
                    let (cursor, selection) = (order.cursor_at(document)?, SelectedAs::Outbox);
                    sender
                        .add(SnapshotRow {
                            identity,
                            cursor,
                            time_us,
                            selection,
                            change,
                        })
                        .await?;
                }
            }
            sender.flush().await?;
        }
        replayed.into_iter().for_each(ReplayedDocuments::report_findings);
        Ok(read)
    }
}
