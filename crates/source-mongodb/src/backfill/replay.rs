//! Chooses the documents of a replay, and counts those that it leaves out.

use bson::{RawBsonRef, RawDocument, doc};
use jiff::Timestamp;
use tailpost_backfill::inserted::InsertedRows;
use tailpost_config::MongodbSourceConfig;
use tailpost_core::position::{OutboxHistory, RowIdentity};
use tailpost_source::replay::rows::RowReplay;
use tailpost_source::replay::{ReplayedTable, truncate_to_second};
use tailpost_source::{SourceError, TableError};
use tailpost_time::time_format::TimeFormat;

use super::document_identity;
use super::order::value_at_path;
use super::plan::{CollectionToRead, parse_filter};
use crate::collections::ReadTime;
use crate::{DocumentDecoder, MongodbServer, documents_of};

/// The replay of one collection.
pub(crate) struct ReplayedDocuments<'a> {
    replay: &'a RowReplay,
    name: String,
    time_path: &'a str,
    time_form: TimeFormat,
    history: OutboxHistory,
    /// The pipeline has published an earlier document only by a backfill.
    start_us: i64,
    /// The documents that the backfill's condition leaves out; `None` if there was no backfill.
    unchosen: Option<InsertedRows>,
    oldest_published_us: Option<i64>,
    /// The times of the sampled documents that were not met yet.
    unmet_samples_us: Vec<i64>,
    found: ReplayedTable,
}

impl<'a> ReplayedDocuments<'a> {
    pub(crate) async fn new(
        replay: &'a RowReplay,
        server: &MongodbServer,
        config: &'a MongodbSourceConfig,
        planned: &CollectionToRead,
    ) -> Result<Self, SourceError> {
        let (collection, run) = (&planned.collection, &replay.past.run);
        let name = collection.full_name();
        let fields = config.outbox_fields.fields_for_table(&planned.table);
        if fields.id.is_some_and(|id| id.name().is_none()) {
            return Err(TableError::DerivedIds { table: name }.into());
        }
        let history = run.outboxes.get(&name).copied().unwrap_or_default();
        let selected_us = replay.past.table_added_at_us(&planned.table).unwrap_or(run.started_us);
        let oldest_us = history.oldest_row_us.filter(|_| history.backfilled.is_none());
        let start_us = [Some(selected_us), history.first_us, oldest_us]
            .into_iter()
            .flatten()
            .min();
        let mut unchosen = history.backfilled.map(|_| InsertedRows::new()).transpose()?;
        let condition = replay
            .backfill
            .as_ref()
            .and_then(|backfill| backfill.condition.as_deref());
        if let Some((unchosen, condition)) = unchosen.as_mut().zip(condition) {
            let stages = vec![
                doc! {"$match": {"$nor": [parse_filter(condition)?]}},
                doc! {"$project": {"_id": 1}},
            ];
            let (mut cursor, mut decoder) = (
                server.aggregate(collection, stages, ReadTime::Now).await?,
                DocumentDecoder::new(config),
            );
            while let Some(reply) = cursor.next_reply().await? {
                for key in documents_of(&reply)? {
                    let identity = document_identity(&decoder.decode(&collection.database, &collection.name, key));
                    identity.map(|identity| unchosen.add(identity)).transpose()?;
                }
            }
        }
        let sampled = replay.sampled_rows_in_range();
        let sampled = sampled.filter(|row| *row.table == name && replay.time_column.is_none());
        Ok(Self {
            unmet_samples_us: sampled.map(|row| row.time_us).collect(),
            replay,
            name,
            time_path: replay.time_column.as_deref().unwrap_or(fields.time_column),
            time_form: fields.time_form,
            history,
            start_us: start_us.filter(|_| !replay.past.wants_earlier).unwrap_or(0),
            unchosen,
            oldest_published_us: None,
            found: ReplayedTable::default(),
        })
    }

    /// The first and the last microsecond that the document's time can mean. An ObjectId has whole seconds.
    fn read_time(&self, document: &RawDocument) -> Option<(i64, i64)> {
        let parse = |text: &str| self.time_form.parse_epoch_micros(text.as_bytes());
        let micros = match value_at_path(document, self.time_path) {
            Some(RawBsonRef::DateTime(date)) => date.timestamp_millis().checked_mul(1000),
            Some(RawBsonRef::String(text)) => parse(text),
            Some(RawBsonRef::Int32(number)) => parse(&number.to_string()),
            Some(RawBsonRef::Int64(number)) => parse(&number.to_string()),
            Some(RawBsonRef::Double(number)) => parse(&number.to_string()),
            _ => None,
        };
        micros.map(|micros| (micros, micros + 999)).or_else(|| {
            let made_us = document
                .get_object_id(MongodbSourceConfig::KEY)
                .ok()?
                .timestamp()
                .timestamp_millis()
                * 1000;
            Some((made_us, made_us + 999_999))
        })
    }

    pub(crate) fn time_if_wanted(
        &mut self,
        document: &RawDocument,
        identity: RowIdentity,
    ) -> Result<Option<i64>, TableError> {
        let (replay, time) = (self.replay, self.read_time(document));
        if let Some((first_us, _)) = time {
            self.unmet_samples_us.retain(|sampled_us| *sampled_us != first_us);
        }
        let is_old = time.is_some_and(|(_, last_us)| last_us < self.start_us) && !replay.takes_every_row;
        let was_left_out = is_old
            && self
                .unchosen
                .as_ref()
                .map_or(Ok(true), |unchosen| unchosen.contains(identity))?;
        if let (Some((first_us, _)), false) = (time, was_left_out) {
            self.oldest_published_us = Some(first_us.min(self.oldest_published_us.unwrap_or(i64::MAX)));
        }
        let time_us = match time {
            _ if replay.takes_every_row => {
                time.map_or_else(|| Timestamp::now().as_microsecond(), |(first_us, _)| first_us)
            }
            Some((first_us, _)) if replay.times.contains(first_us) => first_us,
            Some((_, last_us)) if replay.times.contains(last_us) => last_us,
            Some(_) => return Ok(None),
            None => {
                self.found.timeless += 1;
                return Ok(None);
            }
        };
        self.found.before_start += u64::from(was_left_out);
        Ok((!was_left_out).then_some(time_us))
    }

    /// A TTL index deletes the oldest documents first.
    pub(crate) fn report_findings(mut self) {
        let published_us = self.history.oldest_row_us.or(self.history.first_us);
        let since_us = self.replay.times.since.map(Timestamp::as_microsecond);
        self.found.is_purged = published_us.is_some()
            && self.replay.overlaps_outbox_time_range(&self.history)
            && self
                .oldest_published_us
                .is_none_or(|oldest_us| Some(truncate_to_second(oldest_us)) > published_us.max(since_us))
            || !self.unmet_samples_us.is_empty();
        self.replay
            .tally
            .lock_findings()
            .tables
            .insert(self.name.into(), self.found);
    }
}
