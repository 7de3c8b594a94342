//! Exactly once: the records and the checkpoint go into one `MULTI`.
//!
//! A session keeps its connections and ends with them. After a failover, the next session reads the checkpoint of the
//! new primary, which has exactly the records before that checkpoint.

use std::collections::HashSet;
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use tailpost_clients::redis::{PackedCommands, RedisNodes};
use tailpost_config::{Pipeline, QueueSendConfig, RedisConfig};
use tailpost_core::acks::{Acks, Seq};
use tailpost_core::dead_letter::DeadLetter;
use tailpost_core::delivery::DeliveryError;
use tailpost_core::position::Checkpoint;
use tailpost_core::record::Record;
use tailpost_core::record::outgoing::OutgoingRecord;
use tailpost_sink::{ExactlyOnce, FenceFuture, ReturnReason, ReturnedRecord, Sink, SinkError};
use tailpost_stores::checkpoints::CheckpointOwner;
use tailpost_stores::dead_letters::DeadLetterWriter;
use tailpost_stores::shared::RedisCheckpoint;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout_at};
use tokio_util::task::AbortOnDropHandle;
use tracing::Instrument;

use super::entry;
use super::trim::StreamsToTrim;
use super::writer::{RedisCommit, RedisWriter, WriterRequest, WriterResponder};

/// The size at which a transaction is committed. Redis does nothing else while it runs one.
const MAX_BYTES: usize = 4 << 20;
/// The most streams whose type is remembered.
const MAX_KNOWN: usize = 100_000;

/// The settings from which the sink is created.
#[derive(Debug)]
pub struct RedisTransactionParts {
    pub(super) nodes: RedisNodes,
    pub(super) streams_to_trim: StreamsToTrim,
    pub(super) checkpoint: RedisCheckpoint,
    /// The most records and dead letters in one transaction.
    max_records: usize,
    checkpoint_owner: CheckpointOwner,
}

impl RedisTransactionParts {
    pub fn new(config: &RedisConfig, sending: &QueueSendConfig, pipeline: &Pipeline) -> Self {
        Self {
            nodes: RedisNodes::new(config.clone()),
            streams_to_trim: StreamsToTrim::for_pipeline(pipeline),
            checkpoint: RedisCheckpoint::new(config, &pipeline.name),
            // Transactions cannot overlap, so one transaction takes the place of all concurrent batches.
            max_records: sending.batch_size.saturating_mul(sending.concurrency),
            checkpoint_owner: CheckpointOwner::from_pipeline(pipeline),
        }
    }
}

pub struct RedisExactlyOnceSink {
    parts: Arc<RedisTransactionParts>,
    acks: Acks,
    /// The store for dead letters, until the writer takes it.
    dead_letters: Option<DeadLetterWriter>,
    /// `None` until older instances are shut out.
    writer: Option<RunningWriter>,
    /// The request for which [`Sink::ready`] waits.
    awaited: Option<AwaitedAnswer>,
    size_limit: usize,
    /// The topics whose keys were streams or missing when they were looked up.
    known: HashSet<Arc<str>>,
    open: UncommittedWrites,
}

struct RunningWriter {
    requests: mpsc::UnboundedSender<WriterRequest>,
    task: AbortOnDropHandle<()>,
}

struct AwaitedAnswer {
    answer: oneshot::Receiver<Result<(), DeliveryError>>,
    /// The topic that is looked up; `None` for a commit.
    topic: Option<Arc<str>>,
}

#[derive(Debug, Default)]
struct UncommittedWrites {
    /// The entries that the writer does not have yet.
    entries: PackedCommands,
    topics: HashSet<Arc<str>>,
    dead_letters: Vec<DeadLetter>,
    /// Number of records and dead letters.
    count: usize,
    bytes: usize,
}

impl RedisExactlyOnceSink {
    pub fn new(parts: Arc<RedisTransactionParts>, dead_letters: Option<DeadLetterWriter>, acks: Acks) -> Self {
        Self {
            parts,
            acks,
            dead_letters,
            writer: None,
            awaited: None,
            size_limit: 0,
            known: HashSet::new(),
            open: UncommittedWrites::default(),
        }
    }

    /// Whether the open transaction can take this. If the answer needs Redis, a lookup is started.
    fn check_transaction_can_take_record(&mut self, outgoing: &OutgoingRecord) -> Result<(), ReturnReason> {
        if self.open.count >= self.parts.max_records || self.open.bytes >= MAX_BYTES {
            return Err(ReturnReason::CommitFirst);
        }
        let OutgoingRecord::Record(record) = outgoing else {
            return Ok(());
        };
        entry::check_record_size(record, self.size_limit).map_err(ReturnReason::Rejected)?;
        if self.open.topics.contains(&record.topic) {
            return Ok(());
        }
        let topic = Arc::clone(&record.topic);
        if self.known.contains(&topic) {
            self.open.topics.insert(topic);
            return Ok(());
        }
        self.send_request_expecting_reply(Some(Arc::clone(&topic)), |answer| WriterRequest::LookUp(topic, answer));
        Err(ReturnReason::NoRoom)
    }

    fn add_record(&mut self, record: &Record) {
        entry::push_xadd_command(&mut self.open.entries, &self.parts.nodes.config, record);
        if self.open.entries.is_full() {
            let entries = mem::replace(&mut self.open.entries, PackedCommands::preallocated());
            self.send_request(WriterRequest::Entries(entries));
        }
    }

    /// Sends a request for whose answer [`Sink::ready`] waits.
    fn send_request_expecting_reply(
        &mut self,
        topic: Option<Arc<str>>,
        request: impl FnOnce(WriterResponder) -> WriterRequest,
    ) {
        let (sender, answer) = oneshot::channel();
        self.send_request(request(sender));
        self.awaited = Some(AwaitedAnswer { answer, topic });
    }

    /// Without a writer the request is dropped, and [`Sink::ready`] reports that.
    fn send_request(&self, request: WriterRequest) {
        if let Some(writer) = &self.writer {
            let _ = writer.requests.send(request);
        }
    }
}

impl Sink for RedisExactlyOnceSink {
    fn send(&mut self, seq: Seq, outgoing: OutgoingRecord) -> Result<(), ReturnedRecord> {
        if let Err(reason) = self.check_transaction_can_take_record(&outgoing) {
            let outgoing = Box::new(outgoing);
            return Err(ReturnedRecord { outgoing, reason });
        }
        self.open.count += 1;
        self.open.bytes += outgoing.record().byte_len();
        match outgoing {
            OutgoingRecord::Record(record) => self.add_record(&record),
            OutgoingRecord::DeadLetter(dead_letter) => self.open.dead_letters.push(*dead_letter),
        }
        // The record counts as settled only after the commit.
        self.acks.report_acked(seq);
        Ok(())
    }

    async fn ready(&mut self) -> Result<(), SinkError> {
        let Some(awaited) = &mut self.awaited else {
            return Ok(());
        };
        let answer = (&mut awaited.answer).await;
        let topic = self.awaited.take().and_then(|awaited| awaited.topic);
        answer.map_err(|_| DeliveryError::unavailable("the connection to Redis is closed".to_owned()))??;
        if self.known.len() >= MAX_KNOWN {
            self.known.clear();
        }
        self.known.extend(topic);
        Ok(())
    }

    fn as_exactly_once(&mut self) -> Option<&mut dyn ExactlyOnce> {
        Some(self)
    }

    async fn close(self, deadline: Instant) -> Result<(), SinkError> {
        if let Some(awaited) = self.awaited {
            // The writer reports a commit itself. After the deadline its outcome stays unknown.
            let _ = timeout_at(deadline, awaited.answer).await;
        }
        if let Some(RunningWriter { task, .. }) = self.writer {
            // Redis discards an open transaction when its connection closes.
            task.abort();
            let _ = task.await;
        }
        Ok(())
    }
}

impl ExactlyOnce for RedisExactlyOnceSink {
    fn fence_older_instances(&mut self) -> FenceFuture<'_> {
        Box::pin(async move {
            let parts = Arc::clone(&self.parts);
            let acks = self.acks.clone();
            let (writer, size_limit) = RedisWriter::connect(parts, self.dead_letters.take(), acks).await?;
            #[expect(clippy::disallowed_methods, reason = "the size of one transaction bounds this queue")]
            let (requests, taken) = mpsc::unbounded_channel();
            let task = AbortOnDropHandle::new(tokio::spawn(writer.run(taken).in_current_span()));
            (self.writer, self.size_limit) = (Some(RunningWriter { requests, task }), size_limit);
            Ok(())
        })
    }

    /// Redis has no time limit for an open transaction.
    fn max_commit_delay(&self) -> Duration {
        Duration::MAX
    }

    fn commit(&mut self, seq: Seq, position: &Checkpoint) {
        let open = mem::take(&mut self.open);
        let commit = Box::new(RedisCommit {
            seq,
            entries: open.entries,
            topics: open.topics,
            dead_letters: open.dead_letters,
            document: self.parts.checkpoint_owner.build_document(position).to_json_line(),
        });
        self.send_request_expecting_reply(None, |answer| WriterRequest::Commit(commit, answer));
    }
}
