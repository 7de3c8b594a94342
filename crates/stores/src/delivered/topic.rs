//! Keeps notes in a compacted topic beside the checkpoint topic. A record's key is the pipeline's name and the note's.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use rdkafka::error::{KafkaError, KafkaResult};
use rdkafka::producer::{BaseRecord, DeliveryResult, ProducerContext, ThreadedProducer};
use rdkafka::{ClientContext, Message};
use tailpost_clients::kafka::admin::KafkaAdmin;
use tailpost_clients::kafka::checkpoint_topic::{dry_run_checkpoint_topic_setup, ensure_checkpoint_topic};
use tailpost_clients::kafka::connection::client_config;
use tailpost_clients::kafka::login::TokenRenewingClient;
use tailpost_clients::kafka::remedies::explain_client_error;
use tailpost_config as config;
use tailpost_config::{CheckpointConfig, CheckpointTopic, Pipeline};
use tailpost_core::delivery::DeliveryError;
use tailpost_core::report::{Diagnosis, Failure};
use tokio::sync::oneshot;

use super::storage::run_blocking;
use crate::checkpoints::kafka::for_each_record;

/// The number of records that one read fetches. Notes are mostly read in the order in which they were written.
const READ_AHEAD: i64 = 32;

type NoteProducer = TokenRenewingClient<ThreadedProducer<NoteReports>>;

pub struct DeliveryNoteTopic {
    address: Arc<TopicAddress>,
    producer: Option<NoteProducer>,
    /// The offset of each note's last record.
    offsets: HashMap<i64, i64>,
    /// The first offset that `offsets` does not reflect.
    unread: i64,
    /// The values that were last fetched or written, by their offsets.
    fetched: BTreeMap<i64, String>,
}

struct TopicAddress {
    kafka: config::KafkaConfig,
    topic: CheckpointTopic,
    key_prefix: String,
}

impl TopicAddress {
    fn create_admin_client(&self) -> Result<KafkaAdmin, Diagnosis> {
        KafkaAdmin::new(&self.kafka).map_err(|error| explain_client_error(&error, &self.kafka).into())
    }

    /// The note's name; `None` for a record of another pipeline.
    fn parse_id_from_key(&self, key: Option<Vec<u8>>) -> Option<i64> {
        str::from_utf8(&key?).ok()?.strip_prefix(&self.key_prefix)?.parse().ok()
    }

    /// Creates the topic if it is missing. This call blocks.
    fn create_topic_and_producer(&self) -> Result<NoteProducer, Diagnosis> {
        ensure_checkpoint_topic(&self.create_admin_client()?, &self.topic)
            .map_err(|error| DeliveryError::from(error).text)?;
        let producer = client_config(&self.kafka)
            .set("acks", "all")
            // A broker would create a deleted topic without compaction.
            .set("allow.auto.create.topics", "false")
            .set("linger.ms", "0")
            .set("message.timeout.ms", "10000")
            .create_with_context(NoteReports)
            .map_err(|error| explain_client_error(&error, &self.kafka))?;
        Ok(TokenRenewingClient::new(producer, &self.kafka))
    }
}

struct NoteReports;

impl ClientContext for NoteReports {
    fn error(&self, error: KafkaError, reason: &str) {
        tracing::debug!(
            %error,
            reason,
            "librdkafka reported an error for the producer of the cleanup's delivery records"
        );
    }
}

impl ProducerContext for NoteReports {
    /// Gets the record's offset.
    type DeliveryOpaque = Box<oneshot::Sender<KafkaResult<i64>>>;

    fn delivery(&self, result: &DeliveryResult<'_>, report: Self::DeliveryOpaque) {
        let _ = report.send(result.as_ref().map(Message::offset).map_err(|(error, _)| error.clone()));
    }
}

impl DeliveryNoteTopic {
    /// `None` unless the pipeline's checkpoint is in Kafka.
    pub(super) fn from_pipeline(pipeline: &Pipeline) -> Option<Self> {
        let (CheckpointConfig::Kafka(topic), Some(kafka)) = (&pipeline.checkpoint, pipeline.sink.as_kafka()) else {
            return None;
        };
        let address = TopicAddress {
            kafka: kafka.clone(),
            topic: CheckpointTopic {
                name: format!("{}.cleanup", topic.name),
                ..topic.clone()
            },
            key_prefix: format!("{}{}/", pipeline.name, pipeline.checkpoint_suffix),
        };
        Some(Self {
            address: Arc::new(address),
            producer: None,
            offsets: HashMap::new(),
            unread: 0,
            fetched: BTreeMap::new(),
        })
    }

    pub fn name(&self) -> &str {
        &self.address.topic.name
    }

    /// Checks that the topic exists or can be created.
    pub(super) async fn check_usable(self) -> Result<(), DeliveryError> {
        run_blocking(move || {
            dry_run_checkpoint_topic_setup(&self.address.create_admin_client()?, &self.address.topic)
                .map_err(|error| error.text)
        })
        .await
    }

    pub(super) async fn list_ids(&mut self) -> Result<Vec<i64>, DeliveryError> {
        let (address, mut offsets, unread) = (Arc::clone(&self.address), self.offsets.clone(), self.unread);
        let read = move || {
            let end = for_each_record(&address.kafka, &address.topic.name, unread..i64::MAX, |record| {
                match (address.parse_id_from_key(record.key), record.value) {
                    (Some(id), Some(_)) => offsets.insert(id, record.offset),
                    (Some(id), None) => offsets.remove(&id),
                    (None, _) => None,
                };
            });
            Ok((end.map_err(|error| error.diagnosis())?, offsets))
        };
        (self.unread, self.offsets) = run_blocking(read).await?;
        Ok(self.offsets.keys().copied().collect())
    }

    pub(super) async fn read(&mut self, id: i64) -> Result<Option<String>, DeliveryError> {
        let Some(&offset) = self.offsets.get(&id) else {
            return Ok(None);
        };
        if !self.fetched.contains_key(&offset) {
            let address = Arc::clone(&self.address);
            let fetch = move || {
                let mut values = BTreeMap::new();
                let read = for_each_record(
                    &address.kafka,
                    &address.topic.name,
                    offset..offset + READ_AHEAD,
                    |record| {
                        if let Some((_, value)) = address.parse_id_from_key(record.key).zip(record.value) {
                            values.insert(record.offset, String::from_utf8_lossy(&value).into_owned());
                        }
                    },
                );
                read.map(|_| values).map_err(|error| error.diagnosis())
            };
            self.fetched = run_blocking(fetch).await?;
        }
        Ok(self.fetched.get(&offset).cloned())
    }

    /// Without a text, removes the note.
    pub(super) async fn write_or_remove(&mut self, id: i64, text: Option<String>) -> Result<(), DeliveryError> {
        let address = Arc::clone(&self.address);
        // A failed producer is not put back, so the next write checks the topic again.
        let producer = match self.producer.take() {
            Some(producer) => producer,
            None => run_blocking(move || address.create_topic_and_producer()).await?,
        };
        let (name, key) = (&self.address.topic.name, format!("{}{id}", self.address.key_prefix));
        let (report, reported) = oneshot::channel();
        let mut record = BaseRecord::with_opaque_to(name, Box::new(report))
            .partition(0)
            .key(&key);
        record.payload = text.as_ref();
        let failed = |error: KafkaError| DeliveryError::unavailable(format!("cannot write to topic `{name}`: {error}"));
        producer.send(record).map_err(|(error, _)| failed(error))?;
        let offset = reported.await.unwrap_or(Err(KafkaError::Canceled)).map_err(failed)?;
        self.producer = Some(producer);
        if let Some(earlier) = self.offsets.remove(&id) {
            self.fetched.remove(&earlier);
        }
        if let Some(text) = text {
            self.offsets.insert(id, offset);
            if self.fetched.len() < READ_AHEAD as usize {
                self.fetched.insert(offset, text);
            }
        }
        Ok(())
    }
}
