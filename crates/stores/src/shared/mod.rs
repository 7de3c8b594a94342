//! A pipeline's state on a server that every machine can reach: a database table, Redis or NATS.
//!
//! The state is one checkpoint and some collections of numbered documents. The checkpoint has an owner. An instance becomes
//! the owner when it reads the checkpoint, and only the owner can save, so an older instance cannot overwrite it.

mod mysql;
mod nats;
mod nats_object;
mod postgres;
mod redis;

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
pub use redis::RedisCheckpoint;
use tailpost_config::{CheckpointConfig, DeadLetterStorage, Pipeline, SharedStorage};
use tailpost_core::delivery::{DeliveryError, DeliveryErrorKind};
use tailpost_core::report::finding::Finding;
use tailpost_core::report::{Diagnosis, diagnosis};
use tokio::time::timeout;

/// How long one operation may take, including its connection.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(30);
/// No event waits for a save, so a store sits out a backup's short lock in silence.
const LOCK_TIMEOUT: Duration = Duration::from_secs(20);

fn no_primary() -> Diagnosis {
    diagnosis!("each server is read-only, expected a primary").with_remedy("correct `dsn`")
}

fn other_table() -> Diagnosis {
    diagnosis!("the table has other columns, expected a table that tailpost created")
        .with_remedy("set `table` to a new name")
}

fn no_delete() -> Diagnosis {
    diagnosis!(
        "the user may not delete from the table, so `tailpost dlq purge` fails, and the cleanup cannot remove its old \
         delivery records; events are not affected"
    )
    .with_remedy("grant the user DELETE on it")
}

/// A set of documents of one pipeline.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DocumentCollection {
    DeadLetters,
    /// The last replay of each dead letter that it delivered.
    Replayed,
    /// The last replay of each dead letter that it failed to deliver.
    FailedReplays,
    /// The notes for the cleanup.
    DeliveredRows,
}

impl DocumentCollection {
    /// The collection's name in the store.
    fn name(self) -> &'static str {
        match self {
            Self::DeadLetters => "dead_letter",
            Self::Replayed => "replayed",
            Self::FailedReplays => "replay_failed",
            Self::DeliveredRows => "delivered_rows",
        }
    }
}

/// Says whether a shared store holds a pipeline's checkpoint or its dead letters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StoreContent {
    Checkpoint,
    DeadLetters,
}

impl StoreContent {
    fn name(self) -> &'static str {
        match self {
            Self::Checkpoint => "checkpoint",
            Self::DeadLetters => "dead letters",
        }
    }
}

/// A name for one session's ownership of a checkpoint.
pub fn new_owner_id() -> String {
    format!("{:032x}", rand::random::<u128>())
}

/// A connection to one kind of server, for one pipeline. Only `claim` and `put` create a missing table or bucket.
trait SharedStoreBackend {
    /// The settings under which the server forgets this content, or keeps it for ever.
    async fn check_retention_settings(&mut self, _content: StoreContent) -> Result<Vec<Finding>, DeliveryError> {
        Ok(Vec::new())
    }

    /// Fails if the first write would be refused. Changes nothing.
    async fn check_write_permission(&mut self) -> Result<(), DeliveryError> {
        Ok(())
    }

    /// Makes `owner` the checkpoint's owner, and returns the checkpoint.
    async fn claim_checkpoint(&mut self, owner: &str) -> Result<Option<String>, DeliveryError>;
    async fn read_checkpoint(&mut self) -> Result<Option<String>, DeliveryError>;
    /// The checkpoints of the other pipelines in the same store.
    async fn read_other_pipelines_checkpoints(&mut self) -> Result<Vec<String>, DeliveryError>;
    /// Saves the checkpoint durably. Returns false, and changes nothing, if `owner` is not its owner.
    async fn save_checkpoint_if_owner(&mut self, owner: &str, document: &str) -> Result<bool, DeliveryError>;
    /// Deletes the checkpoint and its owner, so that no instance can save any more.
    async fn delete_checkpoint(&mut self) -> Result<(), DeliveryError>;

    /// Adds or replaces documents durably.
    async fn put_documents(
        &mut self,
        collection: DocumentCollection,
        documents: &[(i64, String)],
    ) -> Result<(), DeliveryError>;
    /// The documents that exist among these, each with its id, in any order.
    async fn read_documents(
        &mut self,
        collection: DocumentCollection,
        ids: &[i64],
    ) -> Result<Vec<(i64, String)>, DeliveryError>;
    /// A text that is cheap to get, and changes with the number of documents; `None` if the server tells none.
    async fn read_sign_of_change(&mut self, collection: DocumentCollection) -> Result<Option<String>, DeliveryError>;
    async fn list_document_ids(&mut self, collection: DocumentCollection) -> Result<Vec<i64>, DeliveryError>;
    async fn remove_documents(&mut self, collection: DocumentCollection, ids: &[i64]) -> Result<(), DeliveryError>;

    /// The room that the collection's server has left, in bytes; `None` if it tells no limit.
    async fn free_bytes(&mut self, _collection: DocumentCollection) -> Result<Option<u64>, DeliveryError> {
        Ok(None)
    }
}

#[derive(Debug)]
enum AnySharedStoreBackend {
    Postgres(postgres::PostgresStoreBackend),
    Mysql(mysql::MysqlStoreBackend),
    Redis(redis::RedisStoreBackend),
    Nats(nats::NatsStoreBackend),
}

impl AnySharedStoreBackend {
    async fn connect(place: &SharedStorage, pipeline: &str) -> Result<Self, DeliveryError> {
        Ok(match place {
            SharedStorage::Postgres { dsn, table } => {
                Self::Postgres(postgres::PostgresStoreBackend::connect(dsn, table, pipeline).await?)
            }
            SharedStorage::Mysql { dsn, table } => {
                Self::Mysql(mysql::MysqlStoreBackend::connect(dsn, table, pipeline).await?)
            }
            SharedStorage::Redis(config) => Self::Redis(redis::RedisStoreBackend::new(config, pipeline)),
            SharedStorage::Nats { nats, bucket } => {
                Self::Nats(nats::NatsStoreBackend::connect(nats, bucket, pipeline).await?)
            }
        })
    }
}

/// One pipeline's shared state. It connects when it is used, and again after a failure.
#[derive(Debug)]
pub struct SharedStoreClient {
    place: Arc<SharedStorage>,
    pipeline: String,
    server: Option<Box<AnySharedStoreBackend>>,
}

/// Defines a method of [`SharedStoreClient`] that calls the server's method of the same name.
macro_rules! operation {
    ($name:ident($($argument:ident: $Type:ty),*) -> $Output:ty) => {
        pub(crate) fn $name<'a>(&'a mut self, $($argument: $Type),*) -> BoxFuture<'a, Result<$Output, DeliveryError>> {
            Box::pin(async move {
                // A server closes idle connections, so a connection that was kept gets a second try.
                let mut may_repeat = self.server.is_some();
                loop {
                    let kept = self.server.take();
                    let operation = async {
                        let mut server = match kept {
                            Some(server) => server,
                            None => Box::new(Box::pin(AnySharedStoreBackend::connect(&self.place, &self.pipeline)).await?),
                        };
                        let output = match &mut *server {
                            AnySharedStoreBackend::Postgres(server) => Box::pin(server.$name($($argument),*)).await,
                            AnySharedStoreBackend::Mysql(server) => Box::pin(server.$name($($argument),*)).await,
                            AnySharedStoreBackend::Redis(server) => Box::pin(server.$name($($argument),*)).await,
                            AnySharedStoreBackend::Nats(server) => Box::pin(server.$name($($argument),*)).await,
                        };
                        Ok::<_, DeliveryError>((output?, server))
                    };
                    match timeout(OPERATION_TIMEOUT, operation).await {
                        Ok(Ok((output, server))) => {
                            self.server = Some(server);
                            return Ok(output);
                        }
                        Ok(Err(_)) if std::mem::take(&mut may_repeat) => {}
                        Ok(Err(error)) => return Err(self.error_with_store_name(error)),
                        Err(_) => return Err(self.error_with_store_name(DeliveryError::unavailable(format!("no answer within {OPERATION_TIMEOUT:?}")))),
                    }
                }
            })
        }
    };
}

impl SharedStoreClient {
    pub fn new(place: &Arc<SharedStorage>, pipeline: &str) -> Self {
        Self {
            place: Arc::clone(place),
            pipeline: pipeline.to_owned(),
            server: None,
        }
    }

    pub(crate) fn storage_config(&self) -> &SharedStorage {
        &self.place
    }

    operation!(check_write_permission() -> ());
    operation!(check_retention_settings(content: StoreContent) -> Vec<Finding>);
    operation!(claim_checkpoint(owner: &'a str) -> Option<String>);
    operation!(read_checkpoint() -> Option<String>);
    operation!(read_other_pipelines_checkpoints() -> Vec<String>);
    operation!(save_checkpoint_if_owner(owner: &'a str, document: &'a str) -> bool);
    operation!(delete_checkpoint() -> ());
    operation!(put_documents(collection: DocumentCollection, documents: &'a [(i64, String)]) -> ());
    operation!(read_documents(collection: DocumentCollection, ids: &'a [i64]) -> Vec<(i64, String)>);
    operation!(read_sign_of_change(collection: DocumentCollection) -> Option<String>);
    operation!(list_document_ids(collection: DocumentCollection) -> Vec<i64>);
    operation!(remove_documents(collection: DocumentCollection, ids: &'a [i64]) -> ());
    operation!(free_bytes(collection: DocumentCollection) -> Option<u64>);

    pub(crate) async fn read_document(
        &mut self,
        collection: DocumentCollection,
        id: i64,
    ) -> Result<Option<String>, DeliveryError> {
        Ok(self
            .read_documents(collection, &[id])
            .await?
            .pop()
            .map(|(_, text)| text))
    }

    fn error_with_store_name(&self, error: DeliveryError) -> DeliveryError {
        let text = diagnosis!("cannot use {}: {}", self.place, error.text);
        let kind = match error.kind {
            DeliveryErrorKind::Unavailable => error.kind,
            _ => DeliveryErrorKind::Refused,
        };
        DeliveryError { kind, text, ..error }
    }
}

/// Runs work with a shared store on a thread that may block. The pipeline's own runtime may shut down while that thread
/// still waits. Connections that the work opens end with this value.
#[derive(Debug, Default)]
pub struct DedicatedRuntime(Option<tokio::runtime::Runtime>);

impl DedicatedRuntime {
    pub fn block_on<T>(&mut self, work: impl Future<Output = Result<T, DeliveryError>>) -> Result<T, DeliveryError> {
        let runtime = self.0.take().map_or_else(
            || tokio::runtime::Builder::new_current_thread().enable_all().build(),
            Ok,
        );
        let runtime =
            runtime.map_err(|error| DeliveryError::unavailable(format!("cannot start a runtime: {error}")))?;
        self.0.insert(runtime).block_on(work)
    }
}

/// An ordinary drop would panic inside another runtime's task.
impl Drop for DedicatedRuntime {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

fn configured_shared_stores(pipeline: &Pipeline) -> Vec<(StoreContent, SharedStoreClient)> {
    let mut stores = Vec::new();
    if let CheckpointConfig::Shared(place) = &pipeline.checkpoint {
        stores.push((StoreContent::Checkpoint, SharedStoreClient::new(place, &pipeline.name)));
    }
    if let Some(DeadLetterStorage::Shared(place)) = pipeline.dead_letter.as_ref().map(|config| &config.place) {
        stores.push((StoreContent::DeadLetters, SharedStoreClient::new(place, &pipeline.name)));
    }
    stores
}

/// Checks that the pipeline's shared stores can be read and written, without changing or creating anything.
pub fn check_shared_stores(pipeline: &Pipeline) -> BoxFuture<'_, Vec<Finding>> {
    Box::pin(async move {
        let mut findings = Vec::new();
        for (content, mut state) in configured_shared_stores(pipeline) {
            let checking = async {
                // Nobody is the owner under this name, so the save changes nothing.
                state.save_checkpoint_if_owner("check", "").await?;
                state.check_write_permission().await?;
                state.check_retention_settings(content).await
            };
            match checking.await {
                Ok(risks) => {
                    findings.push(Finding::good(
                        content.name(),
                        format!("in {}, which accepts the credentials", state.place),
                    ));
                    // The only risk of a state table is a missing right to delete.
                    for risk in risks {
                        findings.push(with_grant_statements(risk, &state.place).await);
                    }
                }
                Err(error) if error.needs_grant => {
                    let finding = Finding::bad(content.name(), error.text);
                    findings.push(with_grant_statements(finding, &state.place).await);
                }
                Err(error) => findings.push(Finding::bad(content.name(), error.text)),
            }
        }
        findings
    })
}

/// Completes a remedy that asks for rights on a state table with its SQL.
async fn with_grant_statements(mut finding: Finding, place: &SharedStorage) -> Finding {
    let statements = match place {
        SharedStorage::Postgres { dsn, table } => postgres::grant_statements(dsn, table),
        SharedStorage::Mysql { dsn, table } => mysql::grant_statement(dsn, table).await,
        _ => None,
    };
    finding.diagnosis = finding
        .diagnosis
        .with_remedies(statements.map(|statements| format!("run {statements}")));
    finding
}

/// Logs the settings under which a store forgets. Only NATS has such settings of its own.
pub fn warn_of_data_loss_settings(pipeline: Pipeline) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        for (content, mut state) in configured_shared_stores(&pipeline) {
            if matches!(*state.place, SharedStorage::Nats { .. }) {
                state
                    .check_retention_settings(content)
                    .await
                    .iter()
                    .flatten()
                    .for_each(Finding::log);
            }
        }
    })
}
