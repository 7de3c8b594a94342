//! The documents of a backfill, a refill or a replay. The server sorts their keys, and the documents are fetched by those.
//!
//! The queries see one cluster time as long as the server allows that: for five minutes, and not in every collection.
//! Afterwards they see the present documents. The list of keys stays the same.

use std::collections::HashMap;

use async_trait::async_trait;
use bson::{Bson, RawDocument, RawDocumentBuf, doc};
use tailpost_backfill::Backfill;
use tailpost_backfill::row_sender::{RowSender, SnapshotRow};
use tailpost_backfill::{InsertIdentifier, Snapshot};
use tailpost_config::MongodbSourceConfig;
use tailpost_core::event::SelectedAs;
use tailpost_core::position::{LogPosition, RowIdentity};
use tailpost_core::report::plural::{agree, count_of};
use tailpost_source::backfill_plan::BackfillPlan;
use tailpost_source::progress::table_progress::with_progress;
use tailpost_source::replay::rows::RowReplay;
use tailpost_source::{LogEnd, SourceError, TableError};

use super::document_identity;
use super::listing::KeyListing;
use super::order::KEY;
use super::plan::CollectionToRead;
use super::replay::ReplayedDocuments;
use crate::backfill::plan::plan_collections;
use crate::collections::ReadTime;
use crate::{Collection, DocumentDecoder, MongodbError, MongodbServer, documents_of};

pub(super) struct DocumentSnapshot<'a> {
    config: &'a MongodbSourceConfig,
    replay: Option<&'a RowReplay>,
    server: MongodbServer,
    collections: Vec<CollectionToRead>,
    plan: &'a BackfillPlan,
    is_by_default: bool,
    warns_of_order: bool,
    keys: KeyListing,
    time: ReadTime,
    end: LogEnd,
}

impl<'a> DocumentSnapshot<'a> {
    pub(super) async fn take(
        config: &'a MongodbSourceConfig,
        plan: &'a BackfillPlan,
        backfill: &Backfill<'_>,
    ) -> Result<Self, SourceError> {
        let server = MongodbServer::connect(&config.dsn).await?;
        let position = &backfill.position;
        let collections = plan_collections(
            plan,
            &server,
            config,
            position.scope.as_deref(),
            position.after.as_ref(),
        )
        .await?;
        let is_listed = |name: &str| collections.iter().any(|planned| planned.collection.full_name() == name);
        if let Some(cursor) = position.after.as_ref().filter(|cursor| !is_listed(&cursor.table)) {
            let table = cursor.table.to_string();
            backfill.fail_unless_gap_accepted(TableError::Gone { table })?;
        }
        let replay = plan.replay_settings();
        replay.inspect(|replay| replay.note_missing_tables(is_listed));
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
            plan,
            is_by_default: position.is_by_default,
            warns_of_order: replay.is_none() && position.total.is_none() && position.refill.is_none(),
            keys: KeyListing::new()?,
            time: ReadTime::At(end.previous()),
            end: LogEnd::Oplog(end),
        })
    }
}

/// Gives up the fixed time after any refusal of the server. Another cause of the refusal shows again at the next try.
fn may_try_without_snapshot(time: &mut ReadTime, error: &SourceError) -> bool {
    let (ReadTime::At(at), Some(_)) = (*time, error.own().and_then(MongodbError::code)) else {
        return false;
    };
    *time = ReadTime::Since(at);
    true
}

async fn list_keys(
    server: &MongodbServer,
    planned: &CollectionToRead,
    time: ReadTime,
    keys: &mut KeyListing,
) -> Result<(), SourceError> {
    keys.begin_collection();
    let stages = [&planned.wanted[..], &planned.order.listing_stages()].concat();
    let mut cursor = server.aggregate(&planned.collection, stages, time).await?;
    while let Some(reply) = cursor.next_reply().await? {
        for listed in documents_of(&reply)? {
            keys.add(
                listed.get_document("key").map_err(MongodbError::from)?.as_bytes(),
                listed.get_i32("bytes").map_err(MongodbError::from)?,
            )?;
        }
    }
    keys.finish_collection();
    Ok(())
}

/// A document with only the `_id` of this one. Its bytes can be compared.
fn id_alone(document: &RawDocument) -> Result<RawDocumentBuf, SourceError> {
    let mut alone = RawDocumentBuf::new();
    alone.append(
        bson::raw::cstr!("_id"),
        document
            .get(KEY)
            .map_err(MongodbError::from)?
            .ok_or(MongodbError::Answer("a document with an `_id`"))?,
    );
    Ok(alone)
}

/// The documents that still exist, by the bytes of [`id_alone`].
async fn fetch_documents(
    server: &MongodbServer,
    collection: &Collection,
    ids: &[RawDocumentBuf],
    time: ReadTime,
) -> Result<HashMap<Vec<u8>, RawDocumentBuf>, SourceError> {
    let mut values = Vec::new();
    for id in ids {
        values.extend(
            id.get(KEY)
                .map_err(MongodbError::from)?
                .map(Bson::try_from)
                .transpose()
                .map_err(MongodbError::from)?,
        );
    }
    let mut cursor = server
        .aggregate(collection, vec![doc! {"$match": {KEY: {"$in": values}}}], time)
        .await?;
    let mut found = HashMap::new();
    while let Some(reply) = cursor.next_reply().await? {
        for document in documents_of(&reply)? {
            found.insert(id_alone(document)?.into_bytes(), document.to_owned());
        }
    }
    Ok(found)
}

#[async_trait]
impl Snapshot for DocumentSnapshot<'_> {
    fn log_end(&self) -> &LogEnd {
        &self.end
    }

    fn table_count(&self) -> usize {
        self.collections.len()
    }

    fn insert_identifier(&self) -> InsertIdentifier {
        Box::new(document_identity)
    }

    async fn list_rows(&mut self) -> Result<(), SourceError> {
        for planned in with_progress("listing the documents", &self.collections) {
            if self.warns_of_order
                && let Some(risk) = planned.find_risk(&self.server, self.config).await?
            {
                risk.halt_or_warn(self.plan, self.is_by_default)?;
            }
            while let Err(error) = list_keys(&self.server, planned, self.time, &mut self.keys).await {
                if !may_try_without_snapshot(&mut self.time, &error) {
                    return Err(error);
                }
            }
        }
        // A transaction on several shards is visible from an earlier time than it has in the change stream. The listing
        // has waited for each such commit, so only the log up to now has all listed documents.
        if let ReadTime::At(time) | ReadTime::Since(time) = self.time {
            self.end = LogEnd::Oplog(self.server.query_topology().await?.end.max(time.next()));
        }
        Ok(())
    }

    async fn count_rows(&mut self) -> Result<Vec<u64>, SourceError> {
        Ok(self.keys.counts())
    }

    async fn read_table(&mut self, table: usize, sender: &mut RowSender<'_>) -> Result<u64, SourceError> {
        let planned = &self.collections[table];
        let CollectionToRead { collection, order, .. } = planned;
        let mut replayed = match self.replay {
            Some(replay) => Some(ReplayedDocuments::new(replay, &self.server, self.config, planned).await?),
            None => None,
        };
        let (mut decoder, mut read, mut deleted) = (DocumentDecoder::new(self.config), 0, 0_u64);
        while let keys = self.keys.take_chunk(table)?
            && !keys.is_empty()
        {
            let ids: Vec<_> = keys.iter().map(|key| id_alone(key)).collect::<Result<_, _>>()?;
            let documents = loop {
                match fetch_documents(&self.server, collection, &ids, self.time).await {
                    Err(error) if may_try_without_snapshot(&mut self.time, &error) => {}
                    fetched => break fetched?,
                }
            };
            for (key, id) in keys.iter().zip(&ids) {
                read += 1;
                let document = documents.get(id.as_bytes());
                let change = decoder.decode(&collection.database, &collection.name, document.unwrap_or(id));
                let identity = document_identity(&change).unwrap_or(RowIdentity(read.into()));
                let Some(document) = document else {
                    deleted += u64::from(replayed.is_none() && sender.wants(identity)?);
                    continue;
                };
                let time_us = match &mut replayed {
                    Some(replayed) => replayed.time_if_wanted(document, identity)?,
                    None => None,
                };
                if (replayed.is_none() || time_us.is_some()) && sender.wants(identity)? {
                    let (cursor, selection) = (order.cursor_at(key)?, SelectedAs::Outbox);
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
        if deleted > 0 {
            let name = collection.full_name();
            tracing::warn!(
                "{documents} of `{name}` {were} deleted before {their} turn, and {their} events are not published",
                documents = count_of(deleted, "documents"),
                were = agree(deleted, "was", "were"),
                their = agree(deleted, "its", "their")
            );
        }
        replayed.into_iter().for_each(ReplayedDocuments::report_findings);
        Ok(read)
    }
}
