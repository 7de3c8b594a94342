//! Opens change streams: the one with the pipeline's events, and short ones that ask what the oplog still has.

use std::time::Duration;

use bson::{Document, RawDocument, RawDocumentBuf, doc};
use mongodb::raw_batch_cursor::RawBatch;
use tailpost_config::NamePattern;
use tailpost_core::position::{ClusterTime, OplogLandmark};
use tokio::time::{sleep, timeout};

use super::MongodbError;
use super::collections::{documents_of, has_wildcard, only_database};
use super::error::{EVENT_TOO_LARGE, HISTORY_LOST, TIME_LIMIT};
use super::server::{MongodbServer, REPLY_DOCUMENTS, Replies, Topology, WatchedCursor, to_cluster_time, to_timestamp};

const ACTION: &str = "read the change stream";
const UUID: &str = "collectionUUID";
/// How long the server waits for events before it sends an empty reply.
const MAX_AWAIT_TIME: Duration = Duration::from_secs(1);
/// The server refuses a time as soon as it reads the oplog's first entry. The rest of a probe is a search for an event.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long `init` searches the oplog for samples.
const SAMPLING_TIMEOUT: Duration = Duration::from_secs(5);
const LONG_SEARCH: Duration = Duration::from_secs(30);

/// An oplog that has dropped nothing yet accepts every time.
pub(crate) const WHOLE_OPLOG: ClusterTime = ClusterTime::new(1, 0);

pub(crate) struct ChangeStream(pub(crate) WatchedCursor);

/// One reply of a change stream.
pub(crate) struct StreamReply(RawBatch);

/// What the oplog says about a landmark.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LandmarkSearch {
    Found,
    Missing,
    /// There is no landmark, the oplog begins after it, or the user may no longer read its database.
    Unknown,
}

impl ChangeStream {
    /// Cancel safe.
    pub(crate) async fn next_reply(&mut self) -> Result<StreamReply, MongodbError> {
        self.0
            .next_reply()
            .await?
            .map(StreamReply)
            .ok_or(MongodbError::StreamEnded)
    }
}

impl StreamReply {
    pub(crate) fn events(&self) -> Result<Vec<&RawDocument>, MongodbError> {
        documents_of(&self.0)
    }

    /// The token up to which the server has searched the oplog, and its time.
    pub(crate) fn end(&self) -> Result<(&str, ClusterTime), MongodbError> {
        let cursor = self.0.as_raw_document().get_document("cursor")?;
        read_token(cursor.get_document("postBatchResumeToken")?)
    }

    /// The newest entry that a replica set's member has searched without finding an event; `None` if it may have more.
    pub(crate) fn searched_in_vain_up_to(&self) -> Option<ClusterTime> {
        let reply = self.0.as_raw_document();
        let is_empty = reply
            .get_document("cursor")
            .ok()?
            .get_array("nextBatch")
            .ok()?
            .is_empty();
        reply
            .get_timestamp("operationTime")
            .ok()
            .filter(|_| is_empty)
            .map(to_cluster_time)
    }
}

pub(crate) fn read_token(token: &RawDocument) -> Result<(&str, ClusterTime), MongodbError> {
    let token = token.get_str("_data")?;
    let time = ClusterTime::from_token(token).ok_or(MongodbError::Answer("a resume token that begins with a time"))?;
    Ok((token, time))
}

pub(crate) fn checksum_of_key(event: &RawDocument) -> Result<u32, MongodbError> {
    Ok(crc32fast::hash(event.get_document("documentKey")?.as_bytes()))
}

/// The stages that leave the changes of the outboxes with these patterns. `with_updates` includes their updates.
pub(crate) fn outbox_stages<'p>(patterns: impl Iterator<Item = &'p str>, with_updates: bool) -> Vec<Document> {
    let name = |pattern: &str| {
        if !has_wildcard(pattern) {
            return doc! {"$eq": pattern};
        }
        let parts = pattern.chars().map(|symbol| match symbol {
            '*' | '%' => ".*".to_owned(),
            '?' => ".".to_owned(),
            _ if symbol.is_ascii_punctuation() => format!("\\{symbol}"),
            _ => symbol.to_string(),
        });
        doc! {"$regex": format!("^{}$", String::from_iter(parts))}
    };
    let updates = if with_updates { &["update", "replace"][..] } else { &[] };
    let operations = [&["insert", "drop", "rename"][..], updates].concat();
    let mut wanted = vec![doc! {"operationType": "invalidate"}];
    for (database, collection) in patterns.filter_map(|pattern| pattern.split_once('.')) {
        let (database, collection) = (name(database), name(collection));
        wanted.push(doc! {"operationType": {"$in": &operations}, "ns.db": &database, "ns.coll": &collection});
        wanted.push(doc! {"operationType": "rename", "to.db": database, "to.coll": collection});
    }
    let mut stages = vec![doc! {"$match": {"$or": wanted}}];
    stages.extend(with_updates.then(|| doc! {"$unset": "updateDescription"}));
    stages
}

impl MongodbServer {
    /// Opens a stream on one database or on all. A stream on a collection would end when that collection is dropped.
    /// Only a stream that `is_expanded` has the UUID of each event's collection.
    async fn watch(
        &self,
        database: Option<&str>,
        from: ClusterTime,
        stages: Vec<Document>,
        (options, is_expanded): (Document, bool),
        replies: Replies,
    ) -> Result<ChangeStream, MongodbError> {
        let first = doc! {"$changeStream": {
            "startAtOperationTime": to_timestamp(from), "allChangesForCluster": database.is_none(), "showExpandedEvents": is_expanded,
        }};
        let mut command = doc! {"aggregate": 1, "pipeline": Vec::from_iter([first].into_iter().chain(stages))};
        command.extend(options);
        let cursor = self
            .open_cursor(ACTION, database.unwrap_or("admin"), command, replies)
            .await?;
        Ok(ChangeStream(cursor))
    }

    /// The stream's first reply is empty, and comes at once.
    pub(crate) async fn open_stream(
        &self,
        patterns: &[NamePattern],
        from: ClusterTime,
        stages: Vec<Document>,
        is_expanded: bool,
    ) -> Result<ChangeStream, MongodbError> {
        self.watch(
            only_database(patterns),
            from,
            stages,
            (doc! {"cursor": {"batchSize": 0}}, is_expanded),
            Replies::Events {
                max: REPLY_DOCUMENTS,
                wait: MAX_AWAIT_TIME,
            },
        )
        .await
    }

    /// Whether a stream can begin at this time. It needs no right beyond the stream's own.
    pub(crate) async fn has_oplog_from(
        &self,
        patterns: &[NamePattern],
        time: ClusterTime,
        topology: &Topology,
    ) -> Result<bool, MongodbError> {
        let probing = async {
            let options = doc! {"cursor": {"batchSize": 1}, "maxTimeMS": PROBE_TIMEOUT.as_millis() as i64};
            let stages = vec![doc! {"$project": {"_id": 1}}];
            let mut stream = self
                .watch(
                    only_database(patterns),
                    time,
                    stages,
                    (options, false),
                    Replies::Events {
                        max: 1,
                        wait: PROBE_TIMEOUT / 10,
                    },
                )
                .await?;
            // A router asks its shards only after its first reply.
            for _ in (0..10).filter(|_| topology.is_sharded()) {
                if stream.next_reply().await?.end()?.1 > time {
                    break;
                }
            }
            Ok::<_, MongodbError>(())
        };
        match probing.await {
            Err(error) if error.has_code(HISTORY_LOST) => Ok(false),
            // Both come after the server has accepted the time.
            Err(error) if error.has_code(TIME_LIMIT) || error.has_code(EVENT_TOO_LARGE) => Ok(true),
            Ok(()) | Err(MongodbError::StreamEnded) => Ok(true),
            Err(error) => Err(error),
        }
    }

    /// The earliest time at which a stream can begin.
    pub(crate) async fn find_oldest_time(
        &self,
        patterns: &[NamePattern],
        topology: &Topology,
    ) -> Result<ClusterTime, MongodbError> {
        let is_kept = |time| self.has_oplog_from(patterns, time, topology);
        // MongoDB 7 names the last entry that it has dropped.
        let named = self
            .query_oplog(topology)
            .await?
            .map_or(WHOLE_OPLOG, |oplog| oplog.oldest);
        if is_kept(named).await? {
            return Ok(named);
        }
        let (mut lost, mut kept) = (named.seconds(), topology.end.seconds() + 1);
        while kept > lost + 1 {
            // An oplog has far fewer seconds than there are since 1970.
            let middle = kept - ((kept - lost) / 2).min((topology.end.seconds() + 2 - kept).saturating_mul(16));
            if is_kept(ClusterTime::new(middle, 0)).await? {
                kept = middle;
            } else {
                lost = middle;
            }
        }
        let (second, mut lost, mut kept) = (lost, 0, u32::MAX);
        while kept > lost + 1 {
            let middle = lost + ((kept - lost) / 2).min(lost.saturating_mul(16).max(16));
            if is_kept(ClusterTime::new(second, middle)).await? {
                kept = middle;
            } else {
                lost = middle;
            }
        }
        Ok(ClusterTime::new(second, kept).min(topology.end))
    }

    /// Opens a stream whose replies have one event each. A larger reply, or an event in the first one, would make the server
    /// search on for a further event, through all that other collections have written.
    async fn watch_single_events(
        &self,
        database: Option<&str>,
        from: ClusterTime,
        stages: Vec<Document>,
    ) -> Result<ChangeStream, MongodbError> {
        let replies = Replies::Events {
            max: 1,
            wait: MAX_AWAIT_TIME / 100,
        };
        let mut filters = stages.iter().flat_map(|stage| stage.get_document("$match"));
        let options = (
            doc! {"cursor": {"batchSize": 0}},
            filters.any(|wanted| wanted.contains_key(UUID)),
        );
        self.watch(database, from, stages, options, replies).await
    }

    /// The first event that the stages leave; `None` if there is none from `from` up to `until`. Only a search in vain takes
    /// long, and it has no time limit, because a retry would begin at the same place.
    async fn find_first_event(
        &self,
        database: Option<&str>,
        (from, until): (ClusterTime, ClusterTime),
        stages: Vec<Document>,
    ) -> Result<Option<RawDocumentBuf>, MongodbError> {
        let searching = async {
            let mut stream = self.watch_single_events(database, from, stages).await?;
            loop {
                let reply = stream.next_reply().await?;
                if let Some(&first) = reply.events()?.first() {
                    return Ok(Some(first.to_owned()));
                }
                if reply.end()?.1 > until || reply.searched_in_vain_up_to() >= Some(until) && reply.end()?.1 > from {
                    return Ok(None);
                }
            }
        };
        let watching = async {
            sleep(LONG_SEARCH).await;
            tracing::warn!(
                "the start waits, because the server searches a long oplog for a sign of the pipeline's history"
            );
            self.ping_until_failure().await
        };
        tokio::select! {
            biased; // an answer counts, even if it comes late
            found = searching => match found {
                Err(MongodbError::StreamEnded) => Ok(None),
                found => found,
            },
            error = watching => Err(error),
        }
    }

    pub(crate) async fn search_landmark(
        &self,
        landmark: Option<&OplogLandmark>,
    ) -> Result<LandmarkSearch, MongodbError> {
        let Some((landmark, (database, collection))) =
            landmark.and_then(|known| Some((known, known.collection.split_once('.')?)))
        else {
            return Ok(LandmarkSearch::Unknown);
        };
        let stages = vec![
            doc! {"$match": {"operationType": "insert", "ns.coll": collection}},
            doc! {"$project": {"documentKey": 1}},
        ];
        match self
            .find_first_event(Some(database), (landmark.time, landmark.time), stages)
            .await
        {
            Ok(Some(first))
                if (read_token(first.get_document("_id")?)?.1, checksum_of_key(&first)?)
                    == (landmark.time, landmark.checksum) =>
            {
                Ok(LandmarkSearch::Found)
            }
            Ok(_) => Ok(LandmarkSearch::Missing),
            Err(error) if error.has_code(HISTORY_LOST) || matches!(error, MongodbError::Denied { .. }) => {
                Ok(LandmarkSearch::Unknown)
            }
            Err(error) => Err(error),
        }
    }

    /// Whether the oplog shows that a collection with one of these UUIDs was dropped or renamed in this time.
    pub(crate) async fn has_removed_collection(
        &self,
        patterns: &[NamePattern],
        times: (ClusterTime, ClusterTime),
        uuids: &[String],
    ) -> Result<bool, MongodbError> {
        let uuids = Vec::from_iter(uuids.iter().flat_map(bson::Uuid::parse_str));
        let stages = vec![doc! {"$match": {"operationType": {"$in": ["drop", "rename"]}, UUID: {"$in": uuids}}}];
        match self.find_first_event(only_database(patterns), times, stages).await {
            Err(error) if error.has_code(HISTORY_LOST) => Ok(false),
            found => Ok(found?.is_some()),
        }
    }

    /// Fails if the server soon meets an event that it cannot send.
    pub(crate) async fn try_next_events(
        &self,
        patterns: &[NamePattern],
        from: ClusterTime,
    ) -> Result<(), MongodbError> {
        let trying = async {
            let stages = outbox_stages(patterns.iter().map(NamePattern::as_str), false);
            let replies = Replies::Events {
                max: REPLY_DOCUMENTS,
                wait: MAX_AWAIT_TIME / 100,
            };
            let mut stream = self
                .watch(
                    only_database(patterns),
                    from,
                    stages,
                    (doc! {"cursor": {"batchSize": 0}}, false),
                    replies,
                )
                .await?;
            stream.next_reply().await?;
            stream.next_reply().await
        };
        match timeout(PROBE_TIMEOUT, trying).await {
            Ok(Err(error)) if error.has_code(EVENT_TOO_LARGE) => Err(MongodbError::TooLarge(from)),
            _ => Ok(()),
        }
    }

    /// A few documents that were inserted into a collection, also if they were deleted at once.
    pub(crate) async fn read_inserts_from_oplog(
        &self,
        pattern: &NamePattern,
        max: u32,
    ) -> Result<Vec<RawDocumentBuf>, MongodbError> {
        let patterns = std::slice::from_ref(pattern);
        let oldest = self.find_oldest_time(patterns, &self.query_topology().await?).await?;
        let mut inserted = Vec::new();
        let sampling = async {
            let stages = outbox_stages([pattern.as_str()].into_iter(), false);
            let mut stream = self
                .watch_single_events(only_database(patterns), oldest, stages)
                .await?;
            stream.next_reply().await?;
            while inserted.len() < max as usize
                && let Some(event) = stream.next_reply().await?.events()?.first()
            {
                inserted.extend(event.get_document("fullDocument").map(ToOwned::to_owned));
            }
            Ok(())
        };
        match timeout(SAMPLING_TIMEOUT, sampling).await {
            Err(_) | Ok(Ok(()) | Err(MongodbError::StreamEnded)) => Ok(inserted),
            Ok(Err(error)) => Err(error),
        }
    }
}
