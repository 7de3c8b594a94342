//! Turns the replies of a change stream into batches with positions. This module does no I/O.

use std::sync::Arc;

use bson::RawDocument;
use tailpost_config::MongodbSourceConfig;
use tailpost_core::batch::LogBatch;
use tailpost_core::event::{ChangeEvent, Operation};
use tailpost_core::position::{
    Checkpoint, ClusterTime, EventPosition, History, MongodbEventPosition, MongodbPosition, OplogLandmark, Position,
};
use tailpost_core::skip::SkipCounts;
use tailpost_source::TableCoverageReport;
use tailpost_source::channel::read_rows::ReadRows;
use tailpost_source::select::ChangeSelector;
use tailpost_source::table_coverage::renamed_outboxes::RenamedOutboxes;

use super::MongodbError;
use super::change_stream::{StreamReply, checksum_of_key, read_token};
use super::rows::DocumentDecoder;
use super::server::REPLY_DOCUMENTS;

pub(crate) struct StreamAssembler {
    selector: ChangeSelector,
    decoder: DocumentDecoder,
    is_sharded: bool,
    /// Only the pipeline's own stream can save the position at which an operator passes such a halt.
    pub(crate) halts_at_replaced_outbox: bool,
    pub(crate) report: TableCoverageReport,
    pub(crate) renamed_outboxes: RenamedOutboxes,
    pub(crate) read_rows: ReadRows,
    /// The end of the oplog when the connection began.
    pub(crate) log_end: ClusterTime,
    pub(crate) position: MongodbPosition,
    /// The pipeline's history, which rows can change.
    pub(crate) past: History,
    /// The stream's start time, until a reply shows that the server has read an entry. Up to then, its token only repeats
    /// that time.
    pub(crate) unreached_start: Option<ClusterTime>,
    events: Vec<ChangeEvent>,
    skipped: SkipCounts,
}

/// Why a stream cannot go on after an event.
pub(crate) enum StreamEnd {
    Failed(MongodbError),
    /// The server filters the events by name, so only a new stream can watch the outbox's new name.
    OutboxRenamed,
    /// Another collection has taken this outbox's name, at this time in microseconds since 1970.
    OutboxReplaced(String, i64),
}

/// The batches of one reply, and the end of the stream after them.
pub(crate) struct AssembledReply {
    pub(crate) batches: Vec<LogBatch>,
    pub(crate) end: Option<StreamEnd>,
}

fn read_namespace<'e>(event: &'e RawDocument, field: &str) -> Result<(&'e str, &'e str), MongodbError> {
    let namespace = event.get_document(field)?;
    Ok((namespace.get_str("db")?, namespace.get_str("coll")?))
}

impl StreamAssembler {
    pub(crate) fn new(config: &MongodbSourceConfig, selector: ChangeSelector, position: MongodbPosition) -> Self {
        Self {
            selector,
            decoder: DocumentDecoder::new(config),
            is_sharded: position.server.members.is_empty(),
            halts_at_replaced_outbox: true,
            report: TableCoverageReport::default(),
            renamed_outboxes: RenamedOutboxes::default(),
            read_rows: ReadRows::default(),
            log_end: position.time,
            unreached_start: Some(position.resume_time()),
            position,
            past: History::default(),
            events: Vec::new(),
            skipped: SkipCounts::default(),
        }
    }

    /// The last batch is never left out, even if it is empty. A batch ends at about `batch_bytes`.
    pub(crate) fn assemble(&mut self, reply: &StreamReply, batch_bytes: usize) -> Result<AssembledReply, MongodbError> {
        let events = reply.events()?;
        let (mut batches, mut bytes, mut end) = (Vec::new(), 0, None);
        for event in &events {
            if bytes >= batch_bytes {
                if !self.renamed_outboxes.is_empty() {
                    // A later event of this reply may archive one of these.
                    self.read_rows.note(&self.events);
                }
                batches.push(self.take_batch(true));
                bytes = 0;
            }
            bytes += event.as_bytes().len();
            end = self.add_event(event)?;
            if end.is_some() {
                break;
            }
        }
        self.unreached_start.take_if(|_| !events.is_empty());
        if end.is_none() {
            let (token, time) = reply.end()?;
            self.unreached_start.take_if(|start| time > *start);
            self.move_to(token, time);
            // A router holds an event back until every shard has passed its time.
            if !self.is_sharded && self.unreached_start.is_none() && reply.searched_in_vain_up_to() >= Some(time) {
                self.position.time = self.position.time.max(time.next());
            }
        }
        batches.push(self.take_batch(end.is_none() && events.len() == REPLY_DOCUMENTS as usize));
        Ok(AssembledReply { batches, end })
    }

    fn take_batch(&mut self, more_follows: bool) -> LogBatch {
        LogBatch {
            events: std::mem::take(&mut self.events),
            skipped: std::mem::take(&mut self.skipped),
            end: self.checkpoint(),
            more_follows,
        }
    }

    pub(crate) fn checkpoint(&self) -> Checkpoint {
        self.past.at(Position::Mongodb(Box::new(self.position.clone())))
    }

    /// Whether the document is a copy of one that the stream has brought for this outbox before `time_us`.
    pub(crate) fn is_copy(&mut self, outbox: &str, document: &RawDocument, time_us: i64) -> bool {
        let (database, collection) = outbox.split_once('.').unwrap_or_default();
        let change = self.decoder.decode(database, collection, document);
        (change.inserted_row()).is_some_and(|(table, row)| {
            self.read_rows
                .is_archived(Some(outbox), table, row, time_us, &self.events)
        })
    }

    /// Returns the token, unless the position is already past it.
    fn move_to(&mut self, token: &str, time: ClusterTime) -> Option<Arc<str>> {
        if self.position.is_at_or_past_token(token) {
            return None;
        }
        self.position.time = time;
        Some(Arc::clone(self.position.token.insert(token.into())))
    }

    fn add_event(&mut self, event: &RawDocument) -> Result<Option<StreamEnd>, MongodbError> {
        let (token, time) = read_token(event.get_document("_id")?)?;
        let operation = event.get_str("operationType")?;
        if operation == "invalidate" {
            (self.position.time, self.position.token) = (time.next(), None);
            if self.report.is_dev() {
                // The next connection would miss the dropped collections, and take the server for another one.
                Arc::make_mut(&mut self.position.server).collections.clear();
            }
            return Ok(Some(StreamEnd::Failed(MongodbError::StreamEnded)));
        }
        let (database, collection) = read_namespace(event, "ns")?;
        let selection = self.selector.table_role(database, collection);
        let written_ms = event.get_datetime("wallTime").map(|time| time.timestamp_millis());
        let commit_time_us = written_ms.map_or(time.epoch_micros(), |millis| millis.saturating_mul(1000));
        let is_new_transaction = self.position.landmark.as_ref().is_none_or(|known| known.time < time);
        if operation == "insert" && selection.is_some() && is_new_transaction {
            self.position.landmark = Some(Arc::new(OplogLandmark {
                time,
                collection: format!("{database}.{collection}"),
                checksum: checksum_of_key(event)?,
            }));
        }
        // The position must stay before a row that halts the pipeline.
        if operation == "insert" && selection.is_none() && !self.position.is_at_or_past_token(token) {
            let name = format!("{database}.{collection}");
            let outbox = self.renamed_outboxes.archived_outbox(&name).map(str::to_owned);
            let document = event.get_document("fullDocument")?;
            if !outbox.is_some_and(|outbox| self.is_copy(&outbox, document, commit_time_us))
                && let Err(halt) = self.renamed_outboxes.judge_insert(
                    &name,
                    time <= self.log_end,
                    time.epoch_micros(),
                    &mut self.past.reader,
                )
            {
                return Ok(Some(StreamEnd::Failed(halt.into())));
            }
        }
        let Some(token) = self.move_to(token, time) else {
            return Ok(None);
        };
        let operation = match operation {
            "insert" => Operation::Insert,
            "update" | "replace" => Operation::Update,
            _ => {
                let end = self.note_changed_collection(
                    operation,
                    &format!("{database}.{collection}"),
                    event,
                    commit_time_us,
                )?;
                self.renamed_outboxes.store_in(&mut self.past.reader);
                return Ok(end);
            }
        };
        let Some(selection) = selection else {
            let reason = self
                .selector
                .skip_reason_for_unselected_table(|| (database, collection), operation);
            self.skipped.add(reason, 1);
            return Ok(None);
        };
        if !self.renamed_outboxes.is_empty() {
            self.renamed_outboxes.note_table(&format!("{database}.{collection}"));
        }
        self.events.push(ChangeEvent {
            position: EventPosition::Mongodb(MongodbEventPosition {
                token,
                landmark: self.position.landmark.clone(),
            }),
            commit_time_us,
            selection,
            change: match operation {
                Operation::Insert => self
                    .decoder
                    .decode(database, collection, event.get_document("fullDocument")?),
                _ => DocumentDecoder::change_without_fields(database, collection, operation),
            },
            replicated_from: None,
            receipt: None,
        });
        Ok(None)
    }

    fn is_outbox(&self, name: &str) -> bool {
        let (database, collection) = name.split_once('.').unwrap_or_default();
        self.selector.table_role(database, collection).is_some()
    }

    fn note_changed_collection(
        &mut self,
        operation: &str,
        collection: &str,
        event: &RawDocument,
        time_us: i64,
    ) -> Result<Option<StreamEnd>, MongodbError> {
        let is_outbox = self.is_outbox(collection);
        if is_outbox && !self.report.report_reset_if_dev(&format!("`{collection}` is gone")) {
            tracing::warn!(collection, operation, "an outbox was dropped or renamed");
        }
        if operation != "rename" {
            self.renamed_outboxes.note_dropped_tables(|name| name == collection);
            return Ok(None);
        }
        let (database, name) = read_namespace(event, "to")?;
        let to = format!("{database}.{name}");
        let becomes_outbox = self.is_outbox(&to);
        // An outbox that gets its name back has no document that the stream has not seen.
        let is_known = is_outbox || self.renamed_outboxes.new_names().any(|name| name == collection);
        if self
            .renamed_outboxes
            .note_rename(collection, &to, is_outbox, !becomes_outbox)
        {
            return Ok(Some(StreamEnd::OutboxRenamed));
        }
        if is_known || !becomes_outbox || !self.halts_at_replaced_outbox {
            return Ok(None);
        }
        self.position.replaced_outbox = Some(to.clone());
        Ok(Some(StreamEnd::OutboxReplaced(to, time_us)))
    }
}
