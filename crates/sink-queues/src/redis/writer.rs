//! The task that writes the transactions of one session with `exactly_once`.
//!
//! Redis queues the commands of a `MULTI` and runs none of them before the `EXEC`. So entries are sent as they come, and
//! Redis parses them while the relay processes the next events.

use std::collections::HashSet;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use redis::Pipeline;
use tailpost_clients::redis::{PackedCommands, RedisConnection};
use tailpost_core::acks::{Acks, Seq};
use tailpost_core::dead_letter::DeadLetter;
use tailpost_core::delivery::{DeliveryError, DeliveryErrorKind};
use tailpost_core::failpoint;
use tailpost_core::report::diagnosis;
use tailpost_stores::dead_letters::DeadLetterWriter;
use tailpost_stores::shared::new_owner_id;
use tokio::sync::{mpsc, oneshot};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::entry;
use super::transactions::RedisTransactionParts;
use super::trim::check_server_supports_max_age;

/// How long Redis may take for one step, including the wait for its replicas.
const STEP_TIMEOUT: Duration = Duration::from_secs(30);

/// Receives the result of a request.
pub(super) type WriterResponder = oneshot::Sender<Result<(), DeliveryError>>;

pub(super) enum WriterRequest {
    /// More entries for the open transaction. A failure is the answer to the next request that has one.
    Entries(PackedCommands),
    /// Asks whether this topic's key can take entries.
    LookUp(Arc<str>, WriterResponder),
    Commit(Box<RedisCommit>, WriterResponder),
}

/// The end of a transaction.
pub(super) struct RedisCommit {
    pub(super) seq: Seq,
    /// The entries that were not sent yet.
    pub(super) entries: PackedCommands,
    /// The topics of all entries of the transaction.
    pub(super) topics: HashSet<Arc<str>>,
    pub(super) dead_letters: Vec<DeadLetter>,
    /// The new checkpoint.
    pub(super) document: String,
}

pub(super) struct RedisWriter {
    parts: Arc<RedisTransactionParts>,
    /// The connection that watches the checkpoint and runs the transactions.
    connection: RedisConnection,
    /// A second connection, because Redis answers no question inside a `MULTI`.
    questions: RedisConnection,
    owner: String,
    /// The checkpoint before the open transaction.
    document: Option<String>,
    dead_letters: Option<DeadLetterWriter>,
    acks: Acks,
}

impl RedisWriter {
    /// Becomes the owner of the checkpoint. Also returns the server's size limit for a record.
    pub(super) async fn connect(
        parts: Arc<RedisTransactionParts>,
        dead_letters: Option<DeadLetterWriter>,
        acks: Acks,
    ) -> Result<(Self, usize), DeliveryError> {
        with_timeout(Box::pin(async move {
            // The last session may have ended because the server is full.
            parts.streams_to_trim.trim_streams_by_age(&parts.nodes).await;
            let owner = new_owner_id();
            let (mut connection, _) = parts.nodes.connect_to_primary_of_key(parts.checkpoint.key()).await?;
            check_server_supports_max_age(&mut connection, &parts.nodes.config).await?;
            // This also waits for the replicas. An earlier commit may have reached only the primary, and its position
            // is about to be confirmed to the database.
            let document = parts.checkpoint.claim_checkpoint(&mut connection, &owner).await?;
            let (mut questions, _) = parts.nodes.connect_to_primary_of_key(parts.checkpoint.key()).await?;
            let size_limit = entry::fetch_size_limit(&mut questions).await?;
            let writer = Self {
                parts,
                connection,
                questions,
                owner,
                document,
                dead_letters,
                acks,
            };
            Ok((writer, size_limit))
        }))
        .await
    }

    /// Serves requests until the sink is closed. After a failure it writes nothing more, and answers with that failure.
    pub(super) async fn run(mut self, mut requests: mpsc::UnboundedReceiver<WriterRequest>) {
        let Err(failure) = self.serve_requests(&mut requests).await else {
            return;
        };
        while let Some(request) = requests.recv().await {
            if let WriterRequest::LookUp(_, answer) | WriterRequest::Commit(_, answer) = request {
                let _ = answer.send(Err(map_record_error_to_unavailable(failure.clone())));
            }
        }
    }

    // Nobody waits for an answer after the sink is closed, so a failure to send it is ignored.
    async fn serve_requests(
        &mut self,
        requests: &mut mpsc::UnboundedReceiver<WriterRequest>,
    ) -> Result<(), DeliveryError> {
        with_timeout(self.watch_checkpoint_key_if_owner()).await?;
        while let Some(request) = requests.recv().await {
            match request {
                WriterRequest::Entries(entries) => {
                    with_timeout(async { Ok(self.connection.queue_in_transaction(&entries).await?) }).await?;
                }
                WriterRequest::LookUp(topic, answer) => {
                    _ = answer.send(with_timeout(self.check_keys_can_be_streams([&topic])).await);
                }
                WriterRequest::Commit(commit, answer) => {
                    let committed = self.commit(*commit).await;
                    let _ = answer.send(committed.clone());
                    committed?;
                    // Prepare the next transaction while the relay processes its first events.
                    with_timeout(self.watch_checkpoint_key_if_owner()).await?;
                }
            }
        }
        Ok(())
    }

    /// Makes the next transaction depend on this session's ownership of the checkpoint.
    async fn watch_checkpoint_key_if_owner(&mut self) -> Result<(), DeliveryError> {
        let watched = self
            .parts
            .checkpoint
            .watch_if_owner(&mut self.connection, &self.owner)
            .await?;
        self.document = watched.ok_or_else(taken_over_error)?.document;
        Ok(())
    }

    async fn check_keys_can_be_streams(
        &mut self,
        topics: impl IntoIterator<Item = &Arc<str>>,
    ) -> Result<(), DeliveryError> {
        let stream_of = |topic: &Arc<str>| entry::stream_key(&self.parts.nodes.config, topic);
        let streams: Vec<String> = topics.into_iter().map(stream_of).collect();
        if streams.is_empty() {
            return Ok(());
        }
        let mut questions = Pipeline::new();
        for stream in &streams {
            questions.cmd("TYPE").arg(stream);
        }
        // A server may close this connection as idle, while commits of positions keep the other one open.
        if !self.questions.is_open() {
            (self.questions, _) =
                Box::pin(self.parts.nodes.connect_to_primary_of_key(self.parts.checkpoint.key())).await?;
        }
        let answers = self.questions.run_commands(&questions).await?;
        let mut types = streams.iter().zip(&answers);
        types.try_for_each(|(stream, answer)| entry::require_stream_or_missing_key(stream, answer))
    }

    async fn commit(&mut self, mut commit: RedisCommit) -> Result<(), DeliveryError> {
        // Dead letters come first. Storing one twice changes nothing, and the checkpoint must not pass one that is lost.
        if !commit.dead_letters.is_empty()
            && let Some(mut store) = self.dead_letters.take()
        {
            let dead_letters = std::mem::take(&mut commit.dead_letters);
            let stored = spawn_blocking(move || store.write(&dead_letters).map(|()| store)).await;
            self.dead_letters = Some(stored.map_err(|panic| DeliveryError::unavailable(panic.to_string()))??);
        }
        let (seq, has_entries) = (commit.seq, !commit.topics.is_empty());
        with_timeout(self.execute_transaction(commit))
            .await
            .map_err(map_record_error_to_unavailable)?;
        if has_entries {
            failpoint::hit("after_entries");
        }
        self.acks.report_acked(seq);
        self.acks.report_committed_through(seq);
        Ok(())
    }

    async fn execute_transaction(&mut self, mut commit: RedisCommit) -> Result<(), DeliveryError> {
        self.parts.streams_to_trim.remember_topics(&commit.topics);
        // A command that fails inside EXEC does not undo the others, so rule the known cause out first.
        self.check_keys_can_be_streams(&commit.topics).await?;
        let checkpoint = &self.parts.checkpoint;
        let mut last = Pipeline::new();
        checkpoint.add_write_command(&mut last, Some(&commit.document));
        commit.entries.append_commands(&last);
        let entries = self.connection.queued_command_count() + commit.entries.count() - last.len();
        let failures = self
            .connection
            .execute_queued_transaction(&commit.entries)
            .await?
            .ok_or_else(taken_over_error)?;
        if let Some((_, failure)) = failures.first() {
            // Redis checks the rights again inside EXEC, so a right that was just taken away fails here.
            let failed_entries = failures.iter().filter(|(index, _)| *index < entries).count();
            let undo = |commands: &mut Pipeline| checkpoint.add_write_command(commands, self.document.as_deref());
            let is_as_before = failed_entries < failures.len()
                || matches!(self.connection.run_transaction(undo).await, Ok(Some(answers)) if matches!(answers[..], [redis::Value::Int(_)]));
            let checkpoint = if is_as_before {
                if failed_entries == entries {
                    return Err(failure.error.clone());
                } else {
                    "the checkpoint was set back, so the other records of that transaction will come twice"
                }
            } else {
                "the checkpoint could not be set back, so records of that transaction are missing"
            };
            let text = diagnosis!(
                "an entry failed inside a transaction, and {checkpoint}: {}",
                failure.error.text
            );
            let kind = DeliveryErrorKind::PartlyWritten;
            return Err(DeliveryError::new(kind, text));
        }
        Ok(self
            .connection
            .wait_for_durability(self.parts.nodes.config.wait)
            .await?)
    }
}

/// Keeps the relay from blaming the record that waits to be sent. The next session finds the record that is at fault.
fn map_record_error_to_unavailable(error: DeliveryError) -> DeliveryError {
    match error.kind {
        DeliveryErrorKind::Record(_) => DeliveryError::unavailable(error.text),
        _ => error,
    }
}

fn taken_over_error() -> DeliveryError {
    DeliveryError::new(
        DeliveryErrorKind::Fenced,
        "this instance is fenced: another instance of the pipeline, or an operator, has taken over its checkpoint in \
               Redis"
            .to_owned(),
    )
}

async fn with_timeout<T>(step: impl Future<Output = Result<T, DeliveryError>>) -> Result<T, DeliveryError> {
    timeout(STEP_TIMEOUT, step).await.unwrap_or_else(|_| {
        let text = diagnosis!("Redis did not answer within {STEP_TIMEOUT:?}, expected an answer")
            .with_remedy("find out why the server is slow");
        Err(DeliveryError::unavailable(text))
    })
}
