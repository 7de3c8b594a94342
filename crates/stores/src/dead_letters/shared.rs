//! Dead letters in a [shared store](crate::shared), each as one JSON document.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use futures_util::future::BoxFuture;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use tailpost_config::SharedStorage;
use tailpost_core::delivery::DeliveryError;
use tailpost_core::report::diagnosis;
use tailpost_core::status::DeadLetterCounts;
use tailpost_core::time::calendar::format_rfc3339_millis;

use super::store::{StoredBytes, StoredHeader};
use super::{DeadLetterId, LastReplay, ListedDeadLetter, PUBLISHED, StoredDeadLetter};
use crate::shared::{DocumentCollection, SharedStoreClient};

const VERSION: u32 = 1;
/// The most documents in one operation, so that it ends within its time limit.
const AT_ONCE: usize = 100;

#[derive(Debug, Serialize, Deserialize)]
struct DeadLetterDocument {
    version: u32,
    /// Orders the dead letters: the time of storing in microseconds since 1970, plus the place in the batch.
    order: u64,
    pipeline: String,
    source: String,
    sink: String,
    position: String,
    event_id: String,
    event_type: Option<String>,
    aggregate_type: Option<String>,
    aggregate_id: Option<String>,
    reason: String,
    detail: String,
    error: String,
    attempts: u32,
    target: Option<String>,
    time: String,
    record_timestamp_ms: i64,
    key: StoredBytes,
    value: StoredBytes,
    headers: Vec<StoredHeader>,
    notes: Vec<(String, String)>,
}

#[derive(Debug, Serialize, Deserialize)]
struct ReplayDocument {
    at: String,
    outcome: String,
}

/// One pipeline's dead letters in a shared store.
#[derive(Debug)]
pub struct SharedDeadLetters(SharedStoreClient);

impl SharedDeadLetters {
    pub fn new(place: &Arc<SharedStorage>, pipeline: &str) -> Self {
        Self(SharedStoreClient::new(place, pipeline))
    }

    pub(crate) fn storage_name(&self) -> String {
        self.0.storage_config().to_string()
    }

    /// Stores dead letters. An event that comes again after a restart replaces its earlier dead letter.
    pub fn insert(&mut self, letters: Vec<StoredDeadLetter>) -> BoxFuture<'_, Result<(), DeliveryError>> {
        Box::pin(async move {
            let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
            let orders = u64::try_from(now.as_micros()).unwrap_or(0)..;
            let mut documents = BTreeMap::new();
            for (letter, order) in letters.into_iter().zip(orders) {
                if let Some(id) = self.find_usable_id(&letter).await? {
                    documents.insert(id, (order, to_json_string(&DeadLetterDocument::new(letter, order))));
                }
            }
            // In this order, a store that fills up has the first ones, and those can be acknowledged.
            let in_order: BTreeMap<_, _> = documents
                .into_iter()
                .map(|(id, (order, text))| (order, (id, text)))
                .collect();
            let documents = Vec::from_iter(in_order.into_values());
            for documents in documents.chunks(AT_ONCE) {
                self.0.put_documents(DocumentCollection::DeadLetters, documents).await?;
            }
            Ok(())
        })
    }

    /// The dead letter's own id, or the next one that no other event has. A damaged document may be replaced.
    /// `None` if an earlier attempt has stored this very dead letter in NATS.
    async fn find_usable_id(&mut self, letter: &StoredDeadLetter) -> Result<Option<i64>, DeliveryError> {
        let mut id = stable_id(letter);
        loop {
            let text = self.0.read_document(DocumentCollection::DeadLetters, id).await?;
            let earlier = text.and_then(|text| serde_json::from_str::<DeadLetterDocument>(&text).ok());
            match earlier.map(StoredDeadLetter::from) {
                Some(earlier) if letter.is_different_event_from(&earlier) => id = id.wrapping_add(1) & i64::MAX,
                // NATS needs room even to replace an object. Other servers may show a write that their replicas lack.
                Some(earlier)
                    if earlier == *letter && matches!(self.0.storage_config(), SharedStorage::Nats { .. }) =>
                {
                    return Ok(None);
                }
                _ => return Ok(Some(id)),
            }
        }
    }

    pub fn count(&mut self) -> BoxFuture<'_, Result<DeadLetterCounts, DeliveryError>> {
        Box::pin(async move {
            let replayed: HashSet<i64> = self
                .0
                .list_document_ids(DocumentCollection::Replayed)
                .await?
                .into_iter()
                .collect();
            let all = self.0.list_document_ids(DocumentCollection::DeadLetters).await?;
            let replayed = all.iter().filter(|id| replayed.contains(id)).count() as u64;
            let open = all.len() as u64 - replayed;
            Ok(DeadLetterCounts { open, replayed })
        })
    }

    /// The dead letters that are `wanted`, in the order in which they were stored.
    pub(crate) async fn list(
        &mut self,
        mut wanted: impl FnMut(DeadLetterId, &mut StoredDeadLetter) -> bool,
    ) -> Result<Vec<ListedDeadLetter>, DeliveryError> {
        let mut replays = BTreeMap::new();
        for collection in [DocumentCollection::FailedReplays, DocumentCollection::Replayed] {
            replays.extend(
                self.0
                    .list_document_ids(collection)
                    .await?
                    .into_iter()
                    .map(|id| (id, collection)),
            );
        }
        let mut listed = BTreeMap::new();
        for id in self.0.list_document_ids(DocumentCollection::DeadLetters).await? {
            // A purge may have removed it meanwhile.
            let Some(document) = self
                .read_document::<DeadLetterDocument>(DocumentCollection::DeadLetters, id)
                .await?
            else {
                continue;
            };
            if document.version != VERSION {
                return Err(self.unreadable_error(id, &format!("it has version {}", document.version)));
            }
            let (order, mut letter) = (document.order, StoredDeadLetter::from(document));
            if !wanted(DeadLetterId::Row(id), &mut letter) {
                continue;
            }
            let replay = match replays.get(&id) {
                Some(collection) => self.read_document(*collection, id).await?,
                None => None,
            };
            let replay = replay.map(|ReplayDocument { at, outcome }| LastReplay { at, outcome });
            listed.insert(
                (order, id),
                ListedDeadLetter {
                    id: DeadLetterId::Row(id),
                    letter,
                    replay,
                },
            );
        }
        Ok(listed.into_values().collect())
    }

    /// Records the time and outcome of a dead letter's replay.
    pub(crate) async fn record_replay(&mut self, id: i64, now: SystemTime, outcome: &str) -> Result<(), DeliveryError> {
        let (collection, other) = match outcome {
            PUBLISHED => (DocumentCollection::Replayed, DocumentCollection::FailedReplays),
            _ => (DocumentCollection::FailedReplays, DocumentCollection::Replayed),
        };
        let (at, outcome) = (format_rfc3339_millis(now), outcome.to_owned());
        self.0
            .put_documents(collection, &[(id, to_json_string(&ReplayDocument { at, outcome }))])
            .await?;
        self.0.remove_documents(other, &[id]).await
    }

    pub fn remove<'a>(&'a mut self, ids: &'a [i64]) -> BoxFuture<'a, Result<(), DeliveryError>> {
        Box::pin(async move {
            for ids in ids.chunks(AT_ONCE) {
                for collection in [
                    DocumentCollection::DeadLetters,
                    DocumentCollection::Replayed,
                    DocumentCollection::FailedReplays,
                ] {
                    self.0.remove_documents(collection, ids).await?;
                }
            }
            Ok(())
        })
    }

    async fn read_document<T: DeserializeOwned>(
        &mut self,
        collection: DocumentCollection,
        id: i64,
    ) -> Result<Option<T>, DeliveryError> {
        let text = self.0.read_document(collection, id).await?;
        // The parser's message can quote the payload.
        let parsed = text.map(|text| serde_json::from_str(&text)).transpose();
        parsed.map_err(|_| self.unreadable_error(id, "it has another format"))
    }

    fn unreadable_error(&self, id: i64, why: &str) -> DeliveryError {
        DeliveryError::refused(
            diagnosis!(
                "dead letter {id} in {} cannot be read ({why}), expected version {VERSION}",
                self.storage_name()
            )
            .with_remedy("use the tailpost that stored it"),
        )
    }
}

/// A positive number that is the same whenever this event becomes this sink's dead letter.
fn stable_id(letter: &StoredDeadLetter) -> i64 {
    let hash = Sha256::digest(to_json_string(&[
        &letter.source,
        &letter.sink,
        &letter.position,
        &letter.event_id,
    ]));
    i64::from_be_bytes(*hash.first_chunk().expect("a hash has 32 bytes")) & i64::MAX
}

fn to_json_string(document: &impl Serialize) -> String {
    serde_json::to_string(document).expect("texts and numbers can be written as JSON")
}

impl DeadLetterDocument {
    fn new(letter: StoredDeadLetter, order: u64) -> Self {
        Self {
            version: VERSION,
            order,
            pipeline: letter.pipeline,
            source: letter.source,
            sink: letter.sink,
            position: letter.position,
            event_id: letter.event_id,
            event_type: letter.event_type,
            aggregate_type: letter.aggregate_type,
            aggregate_id: letter.aggregate_id,
            reason: letter.reason,
            detail: letter.detail,
            error: letter.error,
            attempts: letter.attempts,
            target: letter.target,
            time: letter.parked_at,
            record_timestamp_ms: letter.record_timestamp_ms,
            key: StoredBytes::new(letter.key.as_deref()),
            value: StoredBytes::new(letter.value.as_deref()),
            headers: letter.headers.iter().map(StoredHeader::from).collect(),
            notes: letter.notes,
        }
    }
}

impl From<DeadLetterDocument> for StoredDeadLetter {
    fn from(document: DeadLetterDocument) -> Self {
        Self {
            pipeline: document.pipeline,
            source: document.source,
            sink: document.sink,
            position: document.position,
            event_id: document.event_id,
            event_type: document.event_type,
            aggregate_type: document.aggregate_type,
            aggregate_id: document.aggregate_id,
            reason: document.reason,
            detail: document.detail,
            error: document.error,
            attempts: document.attempts,
            target: document.target,
            parked_at: document.time,
            record_timestamp_ms: document.record_timestamp_ms,
            key: document.key.into_bytes(),
            value: document.value.into_bytes(),
            headers: document.headers.into_iter().map(Into::into).collect(),
            notes: document.notes,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A document as version 1 stores it. Every later version must read it.
    const STORED: &str = r#"{"version":1,"order":7,"pipeline":"orders","source":"pg","sink":"nats","position":"0/1","event_id":"e1","event_type":"placed","aggregate_type":null,"aggregate_id":"42","reason":"permanent_failure","detail":"too_large","error":"why","attempts":1,"target":"orders.placed","time":"2026-01-01T00:00:00Z","record_timestamp_ms":5,"key":{"text":"42"},"value":{"base64":"/w=="},"headers":[],"notes":[["a","b"]]}"#;

    #[test]
    fn the_json_format_and_id_of_a_stored_dead_letter_are_stable() {
        let letter = StoredDeadLetter::from(serde_json::from_str::<DeadLetterDocument>(STORED).unwrap());
        assert_eq!(letter.key.as_deref(), Some(&b"42"[..]));
        assert_eq!(letter.value.as_deref(), Some(&b"\xff"[..]));
        assert_eq!(stable_id(&letter), 716_016_615_288_763_907);
        assert_eq!(to_json_string(&DeadLetterDocument::new(letter, 7)), STORED);
    }
}
