//! Exactly once: the records and the checkpoint go into one `MULTI`.
//!
//! A session keeps one connection and ends with it. After a fail-over, the next session reads the checkpoint of the new
//! primary, which has exactly the records before that checkpoint.

use std::collections::{BTreeSet, HashSet};
use std::future::Future;
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use redis::Pipeline;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::task::AbortOnDropHandle;
use tracing::Instrument;

use super::entry;
use crate::clients::redis::{RedisConnection, RedisNodes};
use crate::config::RedisConfig;
use crate::model::acks::{Acks, Seq};
use crate::model::dead_letter::DeadLetter;
use crate::model::delivery::{DeliveryError, DeliveryErrorKind};
use crate::model::failpoint;
use crate::model::outgoing::Outgoing;
use crate::model::position::Position;
use crate::model::record::Record;
use crate::sinks::dead_letter_store::DeadLetterMedium;
use crate::sinks::worker::Medium;
use crate::sinks::{ExactlyOnce, Fencing, GivenBack, NotTaken, Sink, SinkError};
use crate::stores::checkpoints::Document;
use crate::stores::shared::{RedisCheckpoint, new_owner};

/// The size at which a transaction is committed. Redis does nothing else while it runs one.
const MOST_BYTES: usize = 4 << 20;
/// How long Redis may take for one step, including the wait for its replicas.
const STEP: Duration = Duration::from_secs(30);
/// The most streams whose type is remembered.
const MOST_KNOWN: usize = 100_000;

/// The settings from which the sink is created.
#[derive(Debug)]
pub(in crate::sinks) struct RedisTransactionParts {
    nodes: RedisNodes,
    checkpoint: RedisCheckpoint,
    batch_size: usize,
    pipeline: String,
    source: String,
}

impl RedisTransactionParts {
    pub(in crate::sinks) fn new(config: &RedisConfig, batch_size: usize, pipeline: &str, source: &str) -> Self {
        Self {
            nodes: RedisNodes::new(config.clone()),
            checkpoint: RedisCheckpoint::new(config, pipeline),
            batch_size,
            pipeline: pipeline.to_owned(),
            source: source.to_owned(),
        }
    }
}

pub(in crate::sinks) struct RedisTransactions {
    parts: Arc<RedisTransactionParts>,
    acks: Acks,
    state: WriterState,
    size_limit: usize,
    /// The topics whose keys were streams or missing when they were looked up.
    known: HashSet<Arc<str>>,
    open: Uncommitted,
}

#[derive(Debug, Default)]
struct Uncommitted {
    records: Vec<Record>,
    dead_letters: Vec<DeadLetter>,
    bytes: usize,
}

enum WriterState {
    /// Older instances are not shut out yet. Holds the store for dead letters.
    New(Option<DeadLetterMedium>),
    Idle(Box<RedisWriter>),
    /// A task has the writer.
    Busy(AbortOnDropHandle<WriterResult>),
    Failed,
}

/// A task gives the writer back, and may name a topic that it found usable.
type WriterResult = (Box<RedisWriter>, Result<Option<Arc<str>>, DeliveryError>);

/// The session's connection, which owns the checkpoint.
struct RedisWriter {
    parts: Arc<RedisTransactionParts>,
    connection: RedisConnection,
    owner: String,
    dead_letters: Option<DeadLetterMedium>,
}

impl RedisTransactions {
    pub(in crate::sinks) fn new(
        parts: Arc<RedisTransactionParts>,
        dead_letters: Option<DeadLetterMedium>,
        acks: Acks,
    ) -> Self {
        Self {
            parts,
            acks,
            state: WriterState::New(dead_letters),
            size_limit: 0,
            known: HashSet::new(),
            open: Uncommitted::default(),
        }
    }

    /// Whether the open transaction can take this. If the answer needs Redis, a lookup is started.
    fn admit(&mut self, outgoing: &Outgoing) -> Result<(), NotTaken> {
        let open = &self.open;
        if open.records.len() + open.dead_letters.len() >= self.parts.batch_size || open.bytes >= MOST_BYTES {
            return Err(NotTaken::CommitFirst);
        }
        let Outgoing::Record(record) = outgoing else {
            return Ok(());
        };
        entry::check_size(record, self.size_limit).map_err(NotTaken::Rejected)?;
        if self.known.contains(&record.topic) {
            return Ok(());
        }
        let topic = Arc::clone(&record.topic);
        self.start(|mut writer| async move {
            let checked = within(writer.check_type(&topic)).await;
            (writer, checked.map(|()| Some(topic)))
        });
        Err(NotTaken::NoRoom)
    }

    /// Hands the writer to a task, for which [`Sink::ready`] waits.
    fn start<F>(&mut self, work: impl FnOnce(Box<RedisWriter>) -> F)
    where
        F: Future<Output = WriterResult> + Send + 'static,
    {
        self.state = match mem::replace(&mut self.state, WriterState::Failed) {
            WriterState::Idle(writer) => {
                WriterState::Busy(AbortOnDropHandle::new(tokio::spawn(work(writer).in_current_span())))
            }
            _ => WriterState::Failed,
        };
    }
}

impl Sink for RedisTransactions {
    fn send(&mut self, seq: Seq, outgoing: Outgoing) -> Result<(), GivenBack> {
        if let Err(reason) = self.admit(&outgoing) {
            let outgoing = Box::new(outgoing);
            return Err(GivenBack { outgoing, reason });
        }
        self.open.bytes += outgoing.record().byte_len();
        match outgoing {
            Outgoing::Record(record) => self.open.records.push(record),
            Outgoing::DeadLetter(dead_letter) => self.open.dead_letters.push(*dead_letter),
        }
        // The record counts as settled only after the commit.
        self.acks.acked(seq);
        Ok(())
    }

    async fn ready(&mut self) -> Result<(), SinkError> {
        let ended = match &mut self.state {
            WriterState::Idle(_) => return Ok(()),
            WriterState::Busy(task) => task.await.ok(),
            WriterState::New(_) | WriterState::Failed => None,
        };
        self.state = WriterState::Failed;
        let (writer, result) =
            ended.ok_or_else(|| DeliveryError::unavailable("the connection to Redis is closed".to_owned()))?;
        if result.as_ref().err().is_none_or(|error| error.kind.is_record()) {
            self.state = WriterState::Idle(writer);
        }
        if self.known.len() >= MOST_KNOWN {
            self.known.clear();
        }
        self.known.extend(result?);
        Ok(())
    }

    fn exactly_once(&mut self) -> Option<&mut dyn ExactlyOnce> {
        Some(self)
    }

    async fn close(self, deadline: Instant) -> Result<(), SinkError> {
        if let WriterState::Busy(task) = self.state {
            // The task reports a commit itself. After the deadline its outcome stays unknown.
            let _ = timeout_at(deadline, task).await;
        }
        Ok(())
    }
}

impl ExactlyOnce for RedisTransactions {
    fn fence(&mut self) -> Fencing<'_> {
        Box::pin(async move {
            let WriterState::New(dead_letters) = mem::replace(&mut self.state, WriterState::Failed) else {
                return Ok(());
            };
            let (parts, owner) = (Arc::clone(&self.parts), new_owner());
            let claiming = async {
                let (mut connection, _) = parts.nodes.connect(parts.checkpoint.key()).await?;
                // This also waits for the replicas. An earlier commit may have reached only the primary, and its
                // position is about to be confirmed to the database.
                parts.checkpoint.claim(&mut connection, &owner).await?;
                Ok((entry::size_limit(&mut connection).await?, connection))
            };
            let (size_limit, connection) = within(Box::pin(claiming)).await?;
            self.size_limit = size_limit;
            self.state = WriterState::Idle(Box::new(RedisWriter {
                parts,
                connection,
                owner,
                dead_letters,
            }));
            Ok(())
        })
    }

    /// Redis has no limit, because nothing is sent before the commit.
    fn longest_open(&self) -> Duration {
        Duration::MAX
    }

    fn commit(&mut self, seq: Seq, position: &Position) {
        let (open, acks) = (mem::take(&mut self.open), self.acks.clone());
        let document = Document::new(&self.parts.pipeline, &self.parts.source, position).to_line();
        self.start(|mut writer| async move {
            let committed = writer.commit(open, &document).await;
            if committed.is_ok() {
                failpoint::hit("after_commit");
                acks.acked(seq);
                acks.committed_through(seq);
            }
            (writer, committed.map(|()| None))
        });
    }
}

impl RedisWriter {
    async fn check_type(&mut self, topic: &str) -> Result<(), DeliveryError> {
        let stream = entry::stream_of(&self.parts.nodes.config, topic);
        entry::check_type(&stream, &self.connection.ask(redis::cmd("TYPE").arg(&stream)).await?)
    }

    async fn commit(&mut self, open: Uncommitted, document: &str) -> Result<(), DeliveryError> {
        // Dead letters come first. Storing one twice changes nothing, and the checkpoint must not pass one that is lost.
        if !open.dead_letters.is_empty()
            && let Some(mut store) = self.dead_letters.take()
        {
            let stored = spawn_blocking(move || store.write(&open.dead_letters).map(|()| store)).await;
            self.dead_letters = Some(stored.map_err(|panic| DeliveryError::unavailable(panic.to_string()))??);
        }
        // A fault of one record cannot be put on the record that waits. The next session finds it when it is sent.
        within(self.write(&open.records, document))
            .await
            .map_err(|error| match error.kind {
                DeliveryErrorKind::Record(_) => DeliveryError::unavailable(error.text),
                _ => error,
            })
    }

    async fn write(&mut self, records: &[Record], document: &str) -> Result<(), DeliveryError> {
        let (config, checkpoint) = (&self.parts.nodes.config, &self.parts.checkpoint);
        // A command that fails inside EXEC does not undo the others, so rule the known cause out first.
        let topics: BTreeSet<&str> = records.iter().map(|record| &*record.topic).collect();
        let streams: Vec<String> = topics
            .into_iter()
            .map(|topic| entry::stream_of(config, topic))
            .collect();
        let mut questions = Pipeline::new();
        for stream in &streams {
            questions.cmd("TYPE").arg(stream);
        }
        let watched = checkpoint
            .watch(&mut self.connection, &self.owner, questions)
            .await?
            .ok_or_else(fenced)?;
        streams
            .iter()
            .zip(&watched.answers)
            .try_for_each(|(stream, answer)| entry::check_type(stream, answer))?;
        let commands = |commands: &mut Pipeline| {
            records.iter().for_each(|record| entry::add(commands, config, record));
            checkpoint.write(commands, Some(document));
        };
        let answers = self.connection.transaction(commands).await?.ok_or_else(fenced)?;
        if let Some(failure) = answers.iter().find_map(|answer| self.connection.failure_in(answer)) {
            let undo = |commands: &mut Pipeline| checkpoint.write(commands, watched.document.as_deref());
            let checkpoint = match self.connection.transaction(undo).await {
                Ok(_) => "the checkpoint was set back, so the other records of that transaction will come twice",
                Err(_) => "the checkpoint could not be set back, so records of that transaction are missing",
            };
            let text = format!(
                "an entry failed inside a transaction, and {checkpoint}: {}",
                failure.error.text
            );
            return Err(DeliveryError::refused(text));
        }
        Ok(self.connection.wait(config.wait).await?)
    }
}

fn fenced() -> DeliveryError {
    DeliveryError {
        kind: DeliveryErrorKind::Fenced,
        text: "this instance is fenced: another instance of the pipeline, or an operator, has taken over its checkpoint in \
               Redis"
            .to_owned(),
    }
}

async fn within<T>(step: impl Future<Output = Result<T, DeliveryError>>) -> Result<T, DeliveryError> {
    timeout(STEP, step).await.unwrap_or_else(|_| {
        let text = format!("Redis did not answer within {STEP:?}, expected an answer: find out why the server is slow");
        Err(DeliveryError::unavailable(text))
    })
}
