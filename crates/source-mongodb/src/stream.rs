//! Reads the change stream and hands its batches over, while a monitor watches the server.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use tailpost_config::{MongodbSourceConfig, OnUpdate};
use tailpost_core::batch::LogBatch;
use tailpost_core::position::{Checkpoint, ClusterTime, LogPosition, MongodbIdentity, Position};
use tailpost_core::report::{Failure, diagnosis, log_failure};
use tailpost_core::scope::Scope;
use tailpost_facts::RetainedLog;
use tailpost_source::BatchSender;
use tailpost_source::contract::StreamRequest;
use tailpost_source::table_coverage::renamed_outboxes::RenamedOutboxes;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::MongodbError;
use super::assemble::{StreamAssembler, StreamEnd};
use super::change_stream::{ChangeStream, StreamReply, outbox_stages};
use super::collections::{compare_with_selection, only_database};
use super::error::{EVENT_TOO_LARGE, HISTORY_LOST};
use super::oplog::OplogUse;
use super::replaced::has_no_unread_document;
use super::server::{MongodbServer, Topology};
use super::start::ServerFacts;

const REPLY_POLL_TIMEOUT: Duration = Duration::from_secs(2);
/// An idle primary writes to its oplog every ten seconds.
const MIN_SILENCE: Duration = Duration::from_secs(30);

/// The parts of one connection that its reader and its monitor share.
pub(crate) struct OplogConnection<'a> {
    pub(crate) server: &'a MongodbServer,
    pub(crate) config: &'a MongodbSourceConfig,
    /// The earlier patterns that the pipeline file lacks.
    pub(crate) left_out: &'a Scope,
    pub(crate) topology: &'a Topology,
    pub(crate) request: &'a StreamRequest,
    pub(crate) identity: watch::Sender<Arc<MongodbIdentity>>,
}

/// Lets the server prepare the next reply while this one is decoded.
fn read_ahead(mut stream: ChangeStream) -> (mpsc::Receiver<Result<StreamReply, MongodbError>>, AbortOnDropHandle<()>) {
    let (sender, replies) = mpsc::channel(1);
    let reading = tokio::spawn(async move {
        while let Ok(room) = sender.reserve().await {
            room.send(stream.next_reply().await);
        }
    });
    (replies, AbortOnDropHandle::new(reading))
}

impl OplogConnection<'_> {
    /// Opens the stream of the outboxes, under their present and their former names.
    pub(crate) async fn open(
        &self,
        from: ClusterTime,
        renamed: &RenamedOutboxes,
    ) -> Result<ChangeStream, MongodbError> {
        let patterns = self.config.outbox.iter().map(|pattern| pattern.as_str());
        let patterns = patterns.chain(self.left_out.outboxes.iter().map(String::as_str));
        let stages = outbox_stages(
            patterns.chain(renamed.new_names()),
            self.config.on_update != OnUpdate::Skip,
        );
        self.server
            .open_stream(&self.config.outbox, from, stages, !renamed.is_empty())
            .await
    }

    /// Returns when the position has reached `until`.
    pub(crate) async fn read(
        &self,
        mut stream: ChangeStream,
        mut assembler: StreamAssembler,
        batches: &mut BatchSender,
        until: Option<ClusterTime>,
        room_timeout: Duration,
    ) -> Result<(), MongodbError> {
        loop {
            match self
                .read_one_stream(stream, &mut assembler, batches, until, room_timeout)
                .await?
            {
                None => return Ok(()),
                Some(StreamEnd::Failed(error)) => return Err(error),
                Some(StreamEnd::OutboxReplaced(outbox, _)) if assembler.position.replaced_outbox.is_some() => {
                    return Err(MongodbError::Replaced(outbox));
                }
                Some(StreamEnd::OutboxRenamed | StreamEnd::OutboxReplaced(..)) => {}
            }
            // A checkpoint with the UUID of an unselected collection would look like another server's.
            self.identity
                .send_replace(ServerFacts::query(self.server, self.config).await?.identity());
            let from = assembler.position.resume_time();
            assembler.unreached_start = Some(from);
            stream = self.open(from, &assembler.renamed_outboxes).await?;
        }
    }

    /// Returns `None` when the position has reached `until`.
    async fn read_one_stream(
        &self,
        mut stream: ChangeStream,
        assembler: &mut StreamAssembler,
        batches: &mut BatchSender,
        until: Option<ClusterTime>,
        room_timeout: Duration,
    ) -> Result<Option<StreamEnd>, MongodbError> {
        let silence = self.request.progress_timeout.max(MIN_SILENCE);
        stream.0.set_transfer_time_limit(silence);
        let (mut replies, reading) = read_ahead(stream);
        let mut unproven_start = assembler.unreached_start;
        let (mut last, mut moved) = (None, Instant::now());
        loop {
            if moved.elapsed() >= silence {
                self.report_silence(silence);
            }
            let Ok(reply) = timeout(REPLY_POLL_TIMEOUT, replies.recv()).await else {
                continue;
            };
            let from = assembler.position.resume_time();
            let reply = reply.ok_or(MongodbError::StreamEnded)?.map_err(|error| match error {
                _ if error.has_code(HISTORY_LOST) => MongodbError::RolledOver(from),
                _ if error.has_code(EVENT_TOO_LARGE) => MongodbError::TooLarge(from),
                _ => error,
            })?;
            assembler.position.server = Arc::clone(&self.identity.borrow());
            let mut assembled = assembler.assemble(&reply, batches.batch_bytes_during_backlog())?;
            // MongoDB 8 skips dropped entries without an error, as long as a stream has not passed any entry.
            if let Some(start) = unproven_start.take_if(|_| assembler.unreached_start.is_none())
                && !self
                    .server
                    .has_oplog_from(&self.config.outbox, start, self.topology)
                    .await?
            {
                return Err(MongodbError::RolledOver(start));
            }
            if let Some(StreamEnd::OutboxReplaced(outbox, time_us)) = &assembled.end {
                (assembled.batches.iter()).for_each(|batch| assembler.read_rows.note(&batch.events));
                if has_no_unread_document(self.server, &self.config.outbox, assembler, outbox, *time_us).await?
                    && let Some(batch) = assembled.batches.last_mut()
                {
                    assembler.position.replaced_outbox = None;
                    batch.end = assembler.checkpoint();
                }
            }
            if last.as_ref() != Some(&assembler.position) {
                for batch in assembled.batches {
                    let unsent = &mut Some(batch);
                    if timeout(room_timeout, batches.send_batch(unsent)).await.is_err() {
                        drop((replies, reading));
                        return Err(self.wait_for_room(unsent, batches).await);
                    }
                }
                if last.replace(assembler.position.clone()).is_some() {
                    self.request.source_handle.set_stall_reason(None);
                }
                moved = Instant::now();
            }
            for renamed in assembler.renamed_outboxes.take_unreported() {
                assembler
                    .report
                    .report_insert_into_renamed_outbox(&self.request.source_handle, renamed);
            }
            if assembled.end.is_some() || until.is_some_and(|until| assembler.position.time >= until) {
                return Ok(assembled.end);
            }
        }
    }

    /// Returns the error with which the stream is opened again. Meanwhile the monitor still watches the oplog.
    async fn wait_for_room(&self, unsent: &mut Option<LogBatch>, batches: &mut BatchSender) -> MongodbError {
        let error = MongodbError::Stalled(self.request.stall_timeout.as_secs());
        log_failure!(
            warn,
            error = error,
            "database connection closed until there is room in the in-flight window"
        );
        self.request.source_handle.set_waiting(error.diagnosis());
        batches.send_batch(unsent).await;
        error
    }

    fn report_silence(&self, silence: Duration) {
        let reason = diagnosis!(
            "the change stream has not moved for {} s. The server shows only the writes that a majority of its \
             members has, or it is still searching a long oplog",
            silence.as_secs()
        )
        .with_remedy("look for members that are down or behind, with rs.status()");
        if self.request.source_handle.set_stall_reason(Some(reason.clone())) {
            log_failure!(warn, reason);
        }
    }

    /// Reports the oplog's margin and the selected collections. Fails if the server does not answer, because a reply of
    /// the stream has no time limit.
    pub(crate) async fn monitor(
        &self,
        saved: watch::Receiver<Option<Checkpoint>>,
        start: ClusterTime,
    ) -> Result<Infallible, MongodbError> {
        // Listing the collections takes one command for each database.
        let looks_per_listing = if only_database(&self.config.outbox).is_some() {
            2
        } else {
            15
        };
        let (mut looks, mut used) = (0_u64, OplogUse::default());
        loop {
            let topology = self.server.query_topology().await?;
            // A cursor survives a step-down, and the former primary may then fall behind.
            if topology.election != self.topology.election {
                return Err(MongodbError::NewElection);
            }
            if let Ok(oplog) = self.server.query_oplog(&topology).await? {
                let needed = match saved.borrow().as_ref().map(|saved| saved.log_position()) {
                    Some(LogPosition::Mongodb(saved)) => saved.resume_time(),
                    _ => start,
                };
                self.request
                    .source_handle
                    .set_retained_log(used.describe(&oplog, needed));
            }
            sleep(REPLY_POLL_TIMEOUT).await;
            looks += 1;
            if looks.is_multiple_of(looks_per_listing) {
                let facts = timeout(
                    self.request.progress_timeout,
                    ServerFacts::query(self.server, self.config),
                )
                .await;
                if let Ok(facts) = facts {
                    let facts = facts?;
                    self.request.report.report_coverage_changes(
                        &self.request.source_handle,
                        compare_with_selection(&self.config.outbox, &facts.collections),
                    );
                    self.identity.send_replace(facts.identity());
                }
            }
        }
    }
}

pub(crate) async fn connect_and_query_retained_log(
    config: &MongodbSourceConfig,
    saved: Option<&Position>,
) -> Result<Option<RetainedLog>, MongodbError> {
    let Some(LogPosition::Mongodb(saved)) = saved.map(|saved| saved.log_position()) else {
        return Ok(None);
    };
    let server = MongodbServer::connect(&config.dsn).await?;
    let oplog = server.query_oplog(&server.query_topology().await?).await?;
    Ok(oplog
        .ok()
        .map(|oplog| OplogUse::default().describe(&oplog, saved.resume_time())))
}
