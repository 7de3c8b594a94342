//! Turns the replies of a change stream into batches with positions. This module does no I/O.

use std::sync::Arc;

use bson::RawDocument;
use tailpost_base::config::MongodbSourceConfig;
use tailpost_base::model::batch::LogBatch;
use tailpost_base::model::event::{ChangeEvent, Operation};
use tailpost_base::model::position::{
    ClusterTime, EventPosition, MongodbEventPosition, MongodbPosition, OplogLandmark, Position,
};
use tailpost_base::model::skip::SkipCounts;

use super::MongodbError;
use super::change_stream::{StreamReply, checksum_of_key, read_token};
use super::rows::DocumentDecoder;
use super::server::REPLY_DOCUMENTS;
use crate::TableCoverageReport;
use crate::select::ChangeSelector;

pub(super) struct StreamAssembler {
    selector: ChangeSelector,
    decoder: DocumentDecoder,
    is_sharded: bool,
    /// Only the pipeline's own stream can save the position at which an operator passes such a halt.
    pub(super) halts_at_replaced_outbox: bool,
    pub(super) report: TableCoverageReport,
    pub(super) position: MongodbPosition,
    /// The stream's start time, until a reply shows that the server has read an entry. Up to then, its token only repeats
    /// that time.
    pub(super) unreached_start: Option<ClusterTime>,
    events: Vec<ChangeEvent>,
    skipped: SkipCounts,
}

/// The batches of one reply, and the error with which the stream ends after them.
pub(super) struct AssembledReply {
    pub(super) batches: Vec<LogBatch>,
    pub(super) end: Option<MongodbError>,
}

fn read_namespace<'e>(event: &'e RawDocument, field: &str) -> Result<(&'e str, &'e str), MongodbError> {
    let namespace = event.get_document(field)?;
    Ok((namespace.get_str("db")?, namespace.get_str("coll")?))
}

impl StreamAssembler {
    pub(super) fn new(config: &MongodbSourceConfig, selector: ChangeSelector, position: MongodbPosition) -> Self {
        Self {
            selector,
            decoder: DocumentDecoder::new(config),
            is_sharded: position.server.members.is_empty(),
            halts_at_replaced_outbox: true,
            report: TableCoverageReport::default(),
            unreached_start: Some(position.resume_time()),
            position,
            events: Vec::new(),
            skipped: SkipCounts::default(),
        }
    }

    /// The last batch is never left out, even if it is empty. A batch ends at about `batch_bytes`.
    pub(super) fn assemble(&mut self, reply: &StreamReply, batch_bytes: usize) -> Result<AssembledReply, MongodbError> {
        let events = reply.events()?;
        let (mut batches, mut bytes, mut end) = (Vec::new(), 0, None);
        for event in &events {
            if bytes >= batch_bytes {
                batches.push(self.take_batch(true));
                bytes = 0;
            }
            bytes += event.as_bytes().len();
            end = self.add_event(event)?;
            if end.is_some() {
                break;
            }
        }
        self.decoder.take_warning().inspect(|text| tracing::warn!("{text}"));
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
            end: Position::Mongodb(Box::new(self.position.clone())),
            more_follows,
        }
    }

    /// Returns the token, unless the position is already past it.
    fn move_to(&mut self, token: &str, time: ClusterTime) -> Option<Arc<str>> {
        if self.position.is_at_or_past_token(token) {
            return None;
        }
        self.position.time = time;
        Some(Arc::clone(self.position.token.insert(token.into())))
    }

    /// Returns the error with which this event ends the stream.
    fn add_event(&mut self, event: &RawDocument) -> Result<Option<MongodbError>, MongodbError> {
        let (token, time) = read_token(event.get_document("_id")?)?;
        let operation = event.get_str("operationType")?;
        if operation == "invalidate" {
            (self.position.time, self.position.token) = (time.next(), None);
            if self.report.is_dev() {
                // The next connection would miss the dropped collections, and take the server for another one.
                Arc::make_mut(&mut self.position.server).collections.clear();
            }
            return Ok(Some(MongodbError::StreamEnded));
        }
        let (database, collection) = read_namespace(event, "ns")?;
        let selection = self.selector.table_role(database, collection);
        let is_new_transaction = self.position.landmark.as_ref().is_none_or(|known| known.time < time);
        if operation == "insert" && selection.is_some() && is_new_transaction {
            self.position.landmark = Some(Arc::new(OplogLandmark {
                time,
                collection: format!("{database}.{collection}"),
                checksum: checksum_of_key(event)?,
            }));
        }
        let Some(token) = self.move_to(token, time) else {
            return Ok(None);
        };
        let operation = match operation {
            "insert" => Operation::Insert,
            "update" | "replace" => Operation::Update,
            "rename" if selection.is_none() && self.halts_at_replaced_outbox => {
                return self.note_rename_to_outbox(event);
            }
            _ => {
                let collection = format!("{database}.{collection}");
                if selection.is_some() && !self.report.report_reset_if_dev(&format!("`{collection}` is gone")) {
                    tracing::warn!(collection, operation, "an outbox was dropped or renamed");
                }
                return Ok(None);
            }
        };
        let Some(selection) = selection else {
            let reason = self
                .selector
                .skip_reason_for_unselected_table(|| (database, collection), operation);
            self.skipped.add(reason, 1);
            return Ok(None);
        };
        let written_ms = event.get_datetime("wallTime").map(|time| time.timestamp_millis());
        self.events.push(ChangeEvent {
            position: EventPosition::Mongodb(MongodbEventPosition {
                token,
                landmark: self.position.landmark.clone(),
            }),
            commit_time_us: written_ms.map_or(time.epoch_micros(), |millis| millis.saturating_mul(1000)),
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

    fn note_rename_to_outbox(&mut self, event: &RawDocument) -> Result<Option<MongodbError>, MongodbError> {
        let (database, collection) = read_namespace(event, "to")?;
        let outbox = self
            .selector
            .table_role(database, collection)
            .map(|_| format!("{database}.{collection}"));
        self.position.replaced_outbox.clone_from(&outbox);
        Ok(outbox.map(MongodbError::Replaced))
    }
}
