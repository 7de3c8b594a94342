//! Stores the checkpoint in a compacted Kafka topic, so that any machine can resume from it.
//!
//! The topic holds the checkpoints of any number of pipelines, each under its own key. Checkpoints are saved in
//! transactions, so that a fenced instance cannot overwrite the checkpoint of a newer instance. Either the store's own
//! producer writes them, or the sink writes them together with its records.

pub mod default_topic;
mod read;
mod record;
mod turns;
mod writer;

use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};

use futures_util::future::BoxFuture;
pub(crate) use read::for_each_record;
pub(super) use record::checkpoint_key;
pub use record::{PARTITION, PositionRecord, suffix_for};
use tailpost_clients::kafka::admin::{KafkaAdmin, LazyKafkaAdmin};
use tailpost_clients::kafka::checkpoint_topic::{dry_run_checkpoint_topic_setup, ensure_checkpoint_topic};
use tailpost_clients::kafka::remedies::explain_client_error;
use tailpost_config as config;
use tailpost_config::CheckpointTopic;
use tailpost_core::delivery::{DeliveryError, DeliveryErrorKind};
use tailpost_core::position::Checkpoint;
use tailpost_core::report::{Diagnosis, Failure};
pub use turns::in_turn;
use writer::LibrdkafkaWriter;

use super::document::{Document, VERSION};
use super::{AcceptedGapTracker, CheckpointError, CheckpointOwner, CheckpointStore};

/// The component that writes checkpoints to the topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WrittenBy {
    /// The store writes checkpoints with its own transactional producer, which fences older instances.
    Own,
    /// The sink writes checkpoints in the transactions of its records. The store only reads them.
    Sink,
    /// An operator's command writes the checkpoint. It uses the transactional id of the usual writer, which fences a
    /// running instance.
    Operator,
}

/// Why a checkpoint could not be read from Kafka or saved there.
#[derive(Debug, thiserror::Error, Failure)]
pub enum KafkaStoreError {
    #[error("cannot create a Kafka client for checkpoints: {reason}")]
    #[remedy("check client_conf")]
    Client { reason: String },
    #[error("{}", reason.cause())]
    #[retry]
    Unavailable { reason: Diagnosis },
    #[error("{}", text.cause())]
    Refused { text: Diagnosis },
    /// The brokers refuse the store's producer, and only a new producer can succeed.
    #[error("{}", text.cause())]
    Unusable { text: Diagnosis },
    #[error(
        "checkpoint topic `{topic}` cannot be read to its end: a transaction is open since offset {stable}, expected \
         no open transaction before offset {end}"
    )]
    #[remedy(
        "wait: a running transaction of another pipeline ends within its transaction.timeout.ms, and each pipeline \
         aborts its own hanging transaction when it starts. If the offset stays, run `kafka-transactions.sh \
         --bootstrap-server BROKER find-hanging --topic {topic} --partition 0`, and then the same command with `abort \
         --start-offset {stable}` in place of `find-hanging`"
    )]
    #[retry]
    HeldBack { topic: String, stable: i64, end: i64 },
    #[error("checkpoint topic `{topic}` cannot be read: its partition has no leader, or the topic was deleted")]
    #[remedy("start the brokers that host it")]
    #[retry]
    Leaderless { topic: String },
    #[error(
        "checkpoint topic `{topic}` holds no checkpoint of pipeline `{pipeline}` any more: the topic was deleted or \
         emptied"
    )]
    #[remedy(
        "restart tailpost with the same --state-dir, which continues at the slot's position (PostgreSQL) or from the \
         copy in that directory (MySQL, MariaDB, MongoDB). Or save an exported position with `tailpost position \
         import --from FILE`"
    )]
    Vanished { topic: String, pipeline: String },
    #[error("checkpoint `{key}` in topic `{topic}` is damaged ({reason})")]
    #[remedy(
        "save the copy in the state directory with `tailpost position import --replace --from NAME.json.copy`. \
         `tailpost position set` also replaces it, and skips the events before the position that you name"
    )]
    Damaged { topic: String, key: String, reason: String },
    #[error(
        "checkpoint `{key}` in topic `{topic}` has version {found}, expected {VERSION}: it was written by a later tailpost"
    )]
    Version { topic: String, key: String, found: u32 },
    #[error(
        "this instance is fenced: another instance of the pipeline now saves its checkpoint to topic `{topic}` ({}), \
         or another pipeline has the same name or `transactional_id`",
        reason.cause()
    )]
    Fenced { topic: String, reason: Diagnosis },
}

impl From<DeliveryError> for KafkaStoreError {
    fn from(error: DeliveryError) -> Self {
        match error.kind {
            DeliveryErrorKind::Unavailable => Self::Unavailable { reason: error.text },
            _ => Self::Refused { text: error.text },
        }
    }
}

/// A transactional producer of checkpoints. A running pipeline keeps it for long, so the Kafka sink lends it one without
/// librdkafka's threads.
pub trait CheckpointWriter: Send {
    /// Shuts out the older producers with the same transactional id.
    fn fence(&mut self) -> BoxFuture<'_, Result<(), KafkaStoreError>>;

    /// Saves a value durably, or a tombstone. If the outcome is unknown, the next save settles it first.
    fn save<'a>(&'a mut self, key: &'a str, value: Option<&'a [u8]>) -> BoxFuture<'a, Result<(), KafkaStoreError>>;
}

/// Makes the writer for a topic and a transactional id. Returns `None` if the sink's settings need librdkafka.
pub type WriterFactory = fn(&Arc<config::KafkaConfig>, &str, &str) -> Option<Box<dyn CheckpointWriter>>;

/// The checkpoint store of one pipeline in a Kafka topic.
pub struct KafkaStore {
    kafka: Arc<config::KafkaConfig>,
    topic: CheckpointTopic,
    checkpoint_owner: CheckpointOwner,
    /// The id of the store's own producer; `None` if the sink saves the checkpoints.
    transactional_id: Option<String>,
    make_writer: Option<WriterFactory>,
    /// The store's own producer, which is created when the checkpoint is loaded. The mutex only makes the store `Sync`.
    writer: Option<Mutex<Box<dyn CheckpointWriter>>>,
    /// Whether a position is known to have been saved, by this instance or a former one.
    is_saved: bool,
    gap: AcceptedGapTracker,
}

impl fmt::Debug for KafkaStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KafkaStore")
            .field("topic", &self.topic)
            .field("pipeline", &self.checkpoint_owner.pipeline)
            .field("source", &self.checkpoint_owner.source)
            .finish_non_exhaustive()
    }
}

impl KafkaStore {
    pub fn new(
        kafka: Arc<config::KafkaConfig>,
        topic: CheckpointTopic,
        checkpoint_owner: CheckpointOwner,
        writer: WrittenBy,
    ) -> Self {
        // Use another transactional id than the sink's, because both can be in use at the same time.
        let own = format!("{}{}.checkpoint", kafka.transactional_id, checkpoint_owner.suffix);
        let transactional_id = match writer {
            WrittenBy::Own => Some(own),
            WrittenBy::Sink => None,
            WrittenBy::Operator if kafka.exactly_once => Some(kafka.transactional_id.clone()),
            WrittenBy::Operator => Some(own),
        };
        Self {
            kafka,
            topic,
            checkpoint_owner,
            transactional_id,
            make_writer: None,
            writer: None,
            is_saved: false,
            gap: AcceptedGapTracker::default(),
        }
    }

    /// Reads the last checkpoint without fencing any instance or creating the topic.
    ///
    /// # Errors
    /// When no broker answers, or the checkpoint cannot be read.
    pub async fn peek_position(&self) -> Result<Option<Checkpoint>, CheckpointError> {
        match self.read_document().await {
            Err(KafkaStoreError::Leaderless { topic }) => {
                let kafka = Arc::clone(&self.kafka);
                let name = topic.clone();
                if run_blocking(move || Ok(create_admin_client(&kafka)?.has_topic(&name)?)).await? {
                    Err(KafkaStoreError::Leaderless { topic }.into())
                } else {
                    Ok(None)
                }
            }
            read => Ok(read?.map(|document| document.position)),
        }
    }

    /// Saves a position that an operator names: see [`super::AnyCheckpointStore::save_manual_position`].
    ///
    /// # Errors
    /// When the checkpoint cannot be saved.
    pub async fn save_manual_position(&mut self, position: &Checkpoint) -> Result<(), KafkaStoreError> {
        self.save_document(self.checkpoint_owner.build_document_for_manual_position(position))
            .await
    }

    /// Lets the store save with the writers of this factory.
    pub(crate) fn use_writers_of(&mut self, factory: WriterFactory) {
        self.make_writer = Some(factory);
    }

    async fn save_document(&mut self, document: Document) -> Result<(), KafkaStoreError> {
        self.write(Some(document.to_json_line().as_bytes())).await?;
        self.is_saved = true;
        Ok(())
    }

    /// Writes nothing if the sink saves the checkpoints.
    async fn write(&mut self, value: Option<&[u8]>) -> Result<(), KafkaStoreError> {
        let key = self.checkpoint_owner.record_key();
        match &mut self.writer {
            Some(writer) => {
                writer
                    .get_mut()
                    .unwrap_or_else(PoisonError::into_inner)
                    .save(&key, value)
                    .await
            }
            None if self.transactional_id.is_none() => Ok(()),
            None => Err(KafkaStoreError::Fenced {
                topic: self.topic.name.clone(),
                reason: "the checkpoint was not loaded".into(),
            }),
        }
    }

    /// Creates the topic if it is missing, and checks its settings. A dry run only says whether that would succeed.
    async fn ensure_topic(&self, is_dry_run: bool) -> Result<(), KafkaStoreError> {
        let (kafka, topic) = (Arc::clone(&self.kafka), self.topic.clone());
        run_blocking(move || {
            let admin = create_admin_client(&kafka)?;
            let ensured = if is_dry_run {
                dry_run_checkpoint_topic_setup(&admin, &topic)
            } else {
                ensure_checkpoint_topic(&admin, &topic).map_err(DeliveryError::from)
            };
            // Closing the client takes a tenth of a second, which would delay each takeover.
            tokio::task::spawn_blocking(move || drop(admin));
            Ok(ensured?)
        })
        .await
    }

    /// Replaces the producer of the previous session, and shuts out all other instances.
    async fn fence(&mut self, id: &str) -> Result<(), KafkaStoreError> {
        self.writer = None;
        let (kafka, topic) = (&self.kafka, &self.topic.name);
        let lent = self.make_writer.and_then(|make| make(kafka, topic, id));
        let mut writer = lent.unwrap_or_else(|| Box::new(LibrdkafkaWriter::new(kafka, topic, id)));
        writer.fence().await?;
        self.writer = Some(Mutex::new(writer));
        Ok(())
    }

    /// Fences all instances, and writes a tombstone for the checkpoint.
    pub(crate) async fn delete_checkpoint(&mut self) -> Result<(), CheckpointError> {
        self.load().await?;
        Ok(self.write(None).await?)
    }

    /// Ends the pipeline's own hanging transaction, if it has one. This fences the producer of the present session.
    async fn abort_hanging_transaction(&self) -> Result<(), KafkaStoreError> {
        let (kafka, topic, own) = (
            Arc::clone(&self.kafka),
            self.topic.name.clone(),
            self.transactional_id.clone(),
        );
        run_blocking(move || {
            let id = own.as_ref().unwrap_or(&kafka.transactional_id);
            writer::PositionWriter::connect_and_fence(&kafka, &topic, id)?.abort_hanging_transaction()
        })
        .await
    }

    async fn fence_and_read(&mut self) -> Result<Option<Document>, KafkaStoreError> {
        if let Some(id) = self.transactional_id.clone() {
            self.ensure_topic(false).await?;
            self.fence(&id).await?;
        }
        let read = self.read_document().await;
        if let Err(KafkaStoreError::HeldBack { .. }) = read {
            self.abort_hanging_transaction().await?;
        }
        read
    }

    /// Reads the pipeline's checkpoint document. The topic must exist.
    async fn read_document(&self) -> Result<Option<Document>, KafkaStoreError> {
        let (kafka, topic) = (Arc::clone(&self.kafka), self.topic.name.clone());
        let key = self.checkpoint_owner.record_key();
        let read = run_blocking(move || match read::read_last_committed_value(&kafka, &topic, &key)? {
            Some(value) => record::decode_document(&topic, &key, &value).map(Some),
            None => Ok(None),
        });
        read.await
    }
}

impl CheckpointStore for KafkaStore {
    fn is_shared(&self) -> bool {
        true
    }

    async fn load(&mut self) -> Result<Option<Checkpoint>, CheckpointError> {
        let kafka = Arc::clone(&self.kafka);
        let read = in_turn(&kafka.brokers, Box::pin(self.fence_and_read())).await?;
        let position = self.gap.record_gap_and_return_position(read);
        if self.is_saved && position.is_none() {
            return Err(CheckpointError::from(KafkaStoreError::Vanished {
                topic: self.topic.name.clone(),
                pipeline: self.checkpoint_owner.pipeline.clone(),
            }));
        }
        self.is_saved |= position.is_some();
        Ok(position)
    }

    async fn save(&mut self, position: &Checkpoint) -> Result<(), CheckpointError> {
        Ok(self
            .save_document(self.checkpoint_owner.build_document(position))
            .await?)
    }

    fn take_gap_accepted_flag(&mut self) -> bool {
        self.gap.take_has_unreported_gap()
    }
}

/// Reads the last checkpoint that was written, whether or not it is committed.
pub(super) async fn read_uncommitted_checkpoint(
    kafka: &config::KafkaConfig,
    topic: &CheckpointTopic,
    checkpoint_owner: &CheckpointOwner,
) -> Result<Option<Document>, KafkaStoreError> {
    let (kafka, topic) = (kafka.clone(), topic.name.clone());
    let key = checkpoint_owner.record_key();
    run_blocking(move || {
        let mut values = read::read_last_values_including_uncommitted(&kafka, &topic, &key, read::has_exact_key)?;
        (values.remove("").flatten())
            .map(|value| record::decode_document(&topic, &key, &value))
            .transpose()
    })
    .await
}

/// Reads a committed checkpoint of each pipeline in the topic. A topic that is missing or hidden from the user has none.
pub(crate) async fn read_all_documents(
    kafka: Arc<config::KafkaConfig>,
    topic: String,
) -> Result<Vec<Document>, KafkaStoreError> {
    run_blocking(move || {
        if !LazyKafkaAdmin::new(&kafka)
            .reuse_or_create_client()?
            .has_topic(&topic)?
        {
            return Ok(Vec::new());
        }
        let values = read::read_latest_values(&kafka, &topic)?;
        Ok(values.iter().filter_map(|value| Document::parse(value).ok()).collect())
    })
    .await
}

fn create_admin_client(kafka: &config::KafkaConfig) -> Result<KafkaAdmin, KafkaStoreError> {
    KafkaAdmin::new(kafka).map_err(|error| KafkaStoreError::Client {
        reason: explain_client_error(&error, kafka),
    })
}

/// Runs work that waits for the brokers on a blocking thread.
async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, KafkaStoreError> + Send + 'static,
) -> Result<T, KafkaStoreError> {
    let done = tokio::task::spawn_blocking(work).await;
    done.unwrap_or_else(|panic| {
        Err(KafkaStoreError::Unavailable {
            reason: panic.to_string().into(),
        })
    })
}
