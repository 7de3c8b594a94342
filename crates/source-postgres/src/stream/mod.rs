//! Runs one replication stream: reads frames, sends batches to the relay, and keeps answering the server even while the
//! relay is blocked.
//!
//! All state lives in [`WalStream`], so a cancelled read loses nothing. The server closes a connection that is silent
//! for `wal_sender_timeout`. So a timer sends status updates while reading, while a batch waits for room, and after a
//! stop until the last saved position is confirmed.

pub(crate) mod commit_wait;
mod confirm;
mod frames;
mod progress;
pub(crate) mod socket;
pub(crate) mod starter;
pub(crate) mod synchronous;

use std::mem;
use std::ops::ControlFlow;
use std::time::Duration;

use progress::WalProgress;
use socket::{BACKLOG_LAG, ReplicationSocket, STATUS_INTERVAL, peek_frame_tag_and_len};
use starter::ReplicationStarter;
use tailpost_core::batch::LogBatch;
use tailpost_core::position::{EventPosition, Lsn};
use tailpost_core::report::{Failure, log_failure};
use tailpost_facts::SourceEvidence;
use tailpost_source::{LogChannel, SourceError, TableCoverageReport};
use tailpost_table_access::comparison::RowComparison;
use tailpost_time::timer::sleep_until_or_forever;
use tokio::sync::watch;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval, sleep};

use self::confirm::LsnConfirmationState;
use super::assemble::PgoutputAssembler;
use super::connection::control::{WalsenderState, is_slot_lost_or_at_risk};
use super::error::PostgresError;
use super::monitor::lookup::{CatalogLookup, CatalogLookupSender};
use super::monitor::table_watch::CatalogMoments;
use super::monitor::{PostgresObservation, StreamState};

/// After this much silence, the server is asked for a reply. After three times as much, the connection counts as dead
/// unless the monitor sees the walsender. Normally the server sends a keep-alive at half its `wal_sender_timeout`.
const REPLY_REQUEST_DELAY: Duration = Duration::from_secs(10);
/// A catalog lookup that takes longer than this is logged as a warning.
const LONG_QUESTION: Duration = Duration::from_secs(5);
/// How long a batch may wait for room while the slot is about to be lost.
const ENDANGERED_TIMEOUT: Duration = Duration::from_secs(5);
/// The size limit for frames without event data, such as errors and notices.
const MAX_REPORT: u64 = 1 << 20;
pub(crate) const BATCH_EVENTS: usize = 1024;
/// How long a batch may wait to fill up during a backlog. Small batches cause many small requests to the target, which
/// lowers throughput.
const BATCH_DELAY: Duration = Duration::from_millis(4);
/// The size of a keep-alive frame, including its CopyData header.
const KEEP_ALIVE_FRAME: u64 = 5 + 18;
/// The size of the CopyData and XLogData headers before a payload.
const XLOG_DATA_OVERHEAD: u64 = 5 + 25;

/// Why a stream ended without an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WalStreamEnd {
    Stopped,
    /// The stream reached the position where the log ended at its start (`--once`).
    Reached,
}

#[derive(Debug)]
pub(crate) struct WalStream {
    link: ReplicationSocket,
    assembler: PgoutputAssembler,
    lookups: CatalogLookupSender,
    comparison: RowComparison,
    moments: CatalogMoments,
    /// The monitor's number of the catalog that the position has.
    catalog_looks: u64,
    /// The number of bytes of an oversized frame that remain to be discarded.
    discard: u64,
    message_limit: u64,
    confirmations: LsnConfirmationState,
    reply_due: bool,
    progress: WalProgress,
    /// The time of the last monitor observation that was passed to `progress`.
    observed_at: Option<Instant>,
    /// Whether the stream has made progress since the last call of `report_stream_started_or_resumed`.
    progressed: bool,
    /// Whether the pipeline's status may currently report a stalled stream.
    troubled: bool,
    /// Whether the pipeline's status says that this stream runs.
    is_announced: bool,
    /// Events before this LSN are sent although `start` says otherwise; `None` once the log has said so.
    unwanted_before: Option<Lsn>,
    /// When the last batch was handed over.
    handed: Instant,
    status_timer: Interval,
}

/// The settings of a replication stream.
#[derive(Debug)]
pub(crate) struct WalStreamOptions {
    pub(crate) slot: String,
    pub(crate) publication: String,
    pub(crate) stall_timeout: Duration,
    /// How long the stream may deliver nothing, for no known reason, while the server's log grows.
    pub(crate) progress_timeout: Duration,
    /// If set, the stream ends once all events before this LSN are sent to the relay.
    pub(crate) until: Option<Lsn>,
    pub(crate) report: TableCoverageReport,
    /// Whether the server's warning of a missing publication is left to the comparison. Otherwise it ends the stream.
    pub(crate) passes_missing_publication: bool,
    /// Starts a replacement stream when the running stream may not confirm; `None` for a temporary slot, which ends
    /// with its connection.
    pub(crate) starter: Option<ReplicationStarter>,
}

impl WalStream {
    pub(crate) fn new(
        link: ReplicationSocket,
        assembler: PgoutputAssembler,
        lookups: CatalogLookupSender,
        state: watch::Sender<StreamState>,
        message_limit: u64,
    ) -> Self {
        let mut status_timer = interval(STATUS_INTERVAL);
        status_timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self {
            link,
            assembler,
            lookups,
            comparison: RowComparison::default(),
            moments: CatalogMoments::default(),
            catalog_looks: 0,
            discard: 0,
            message_limit,
            confirmations: LsnConfirmationState::new(state),
            reply_due: false,
            progress: WalProgress::new(),
            observed_at: None,
            progressed: false,
            // An earlier connection may have reported a stall.
            troubled: true,
            is_announced: false,
            unwanted_before: None,
            handed: Instant::now(),
            status_timer,
        }
    }

    /// Warns if there is an event before `end`, which `start: latest` would have skipped.
    pub(crate) fn with_warning_for_events_before(self, end: Option<Lsn>) -> Self {
        Self {
            unwanted_before: end,
            ..self
        }
    }

    pub(crate) fn with_comparison(self, comparison: RowComparison, moments: CatalogMoments) -> Self {
        Self {
            comparison,
            moments,
            ..self
        }
    }

    /// Streams until stopped, or until the LSN in `options.until`. Then waits until the last position is saved,
    /// confirms it, and closes the connection cleanly.
    pub(crate) async fn run(
        mut self,
        log: &mut LogChannel,
        mut observed: watch::Receiver<PostgresObservation>,
        options: &WalStreamOptions,
    ) -> Result<WalStreamEnd, SourceError> {
        let end = 'stream: loop {
            // A parse error is returned only after the events before it are sent to the relay.
            let parsed = self.parse_buffered_frames(options, log.batches.batch_bytes_during_backlog());
            if let Err(error @ PostgresError::OtherLog { .. }) = parsed {
                // Free the slot now, because a start with `--accept-gap` reads it again at once.
                self.link.close().await;
                return Err(error.into());
            }
            self.report_stream_started_or_resumed(log);
            self.follow_catalog(&observed, log);
            for renamed in self.assembler.take_renamed_outboxes() {
                options
                    .report
                    .report_insert_into_renamed_outbox(&log.source_handle, renamed);
            }
            if self.reply_due {
                self.send_status(false).await?;
            }
            let reached = self.is_announced
                && options
                    .until
                    .is_some_and(|until| self.assembler.fully_processed_lsn() >= until);
            let gathers = match (&parsed, reached) {
                (Ok(false), false) => self.batch_deadline(),
                _ => None,
            };
            if gathers.is_none()
                && let Some(batch) = self.assembler.take_batch()
            {
                self.warn_if_start_latest_is_ignored(&batch, options);
                self.comparison.push(batch);
            }
            for moment in mem::take(&mut self.assembler.moments) {
                self.comparison.note(moment, log);
            }
            loop {
                let batch = match self.comparison.pop(log) {
                    Ok(Some(batch)) => batch,
                    Ok(None) if !self.comparison.must_wait(parsed.is_err()) => break,
                    Ok(None) if self.await_comparison(log).await? => continue,
                    Ok(None) => break 'stream WalStreamEnd::Stopped,
                    Err(error) => {
                        // Free the slot now, because a refill or the next stream takes it at once.
                        self.link.close().await;
                        return Err(error);
                    }
                };
                match self.send_batch(batch, log, &mut observed, options).await? {
                    BatchSendOutcome::Done => self.progress.reset_stall_timer(),
                    BatchSendOutcome::Stopped => break 'stream WalStreamEnd::Stopped,
                    BatchSendOutcome::GivenUp { batch, error } => {
                        return Ok(self.disconnect_then_send_batch(batch, *error, log).await?);
                    }
                }
                self.handed = Instant::now();
            }
            let more = parsed?;
            if let Some(lookup) = self.assembler.pending_catalog_lookup().cloned() {
                match self.await_catalog_lookup(lookup, log, &mut observed).await? {
                    ControlFlow::Continue(()) => continue,
                    ControlFlow::Break(end) => break end,
                }
            }
            if self.must_restart() {
                self = self.restart(log, options).await?;
                continue;
            }
            if more {
                continue;
            }
            if reached && self.comparison.finish() {
                break WalStreamEnd::Reached;
            }
            tokio::select! {
                biased; // the server's timeout before more data
                () = log.stop.cancelled() => break WalStreamEnd::Stopped,
                Ok(()) = log.confirmed.changed() => self.ask_permission_to_confirm(log),
                Ok(()) = observed.changed() => {
                    fail_if_shutting_down(&observed)?;
                    self.confirm_allowed_position(log, &observed).await?;
                    log.batches.send_new_horizon();
                    let observed = observed.borrow();
                    self.assembler.follow_timeline(observed.timeline);
                    // Only a new poll has a new log end. The monitor also signals when it merely allows a confirmation.
                    if mem::replace(&mut self.observed_at, observed.at) != observed.at {
                        self.observe_log_end(observed.log_end, log);
                    }
                }
                _ = self.status_timer.tick() => self.run_periodic_checks(&observed, log, options).await?,
                () = self.comparison.wait() => {}
                () = sleep_until_or_forever(gathers), if gathers.is_some() => {}
                read = self.link.read(self.discard, self.assembler.lag(), log.batches.batch_bytes_during_backlog()) => {
                    read?;
                    self.progressed |= self.is_reading_data_frame();
                }
            }
        };
        // Closing the channel tells the relay that nothing more comes.
        log.batches.close();
        self.confirm_final_position_and_close(log, &mut observed, options)
            .await?;
        Ok(end)
    }

    /// Puts the catalog's latest state into the position. The comparison learns of its changes before a batch has that position.
    fn follow_catalog(&mut self, observed: &watch::Receiver<PostgresObservation>, log: &LogChannel) {
        let observed = observed.borrow();
        if let Some(has_standbys) = observed.has_synchronous_standbys {
            self.assembler.commits.has_synchronous_standbys = has_standbys;
        }
        if let Some(revision) = observed.revision {
            self.assembler.record_publication_revision(revision);
        }
        // An outbox that seems to be outside the log may have come back in a transaction that is logged, but not yet visible.
        if let Some(checked) = &mut self.assembler.catalog_checked
            && !observed.has_outbox_outside_log
        {
            *checked = observed.catalog_checked.max(*checked);
        }
        if mem::replace(&mut self.catalog_looks, observed.catalog_looks) != observed.catalog_looks {
            self.assembler.store_outbox_oids_in_position(&observed.outbox_ids);
        }
        for moment in self.moments.take() {
            self.comparison.note(moment, log);
        }
        self.comparison.note_catalog_checked(observed.catalog_checked.into());
    }

    /// Waits for the database's answer to the comparison. Returns false if the stream is stopped first.
    async fn await_comparison(&mut self, log: &LogChannel) -> Result<bool, PostgresError> {
        tokio::select! {
            biased; // a stop ends the wait, and the held batches will be read again
            () = log.stop.cancelled() => return Ok(false),
            () = self.comparison.wait() => {}
            _ = self.status_timer.tick() => self.send_status(false).await?,
        }
        Ok(true)
    }

    /// Waits for the answer to a catalog lookup, and keeps sending status updates to the server meanwhile.
    async fn await_catalog_lookup(
        &mut self,
        lookup: CatalogLookup,
        log: &mut LogChannel,
        observed: &mut watch::Receiver<PostgresObservation>,
    ) -> Result<ControlFlow<WalStreamEnd>, PostgresError> {
        let is_for_commit = lookup == CatalogLookup::Snapshot;
        let pause = is_for_commit.then(|| self.note_wait_for_commit(log)).flatten();
        let (lookups, xid) = (&self.lookups, self.assembler.xid_ahead_of_catalog());
        let asking = async move {
            if let Some(pause) = pause {
                sleep(pause).await;
            }
            lookups.request_lookup(lookup, xid).await
        };
        tokio::pin!(asking);
        let long = sleep(LONG_QUESTION);
        tokio::pin!(long);
        let mut has_warned = false;
        let found = loop {
            tokio::select! {
                biased; // a stop ends the question, whose message will be read again; then the answer
                () = log.stop.cancelled() => return Ok(ControlFlow::Break(WalStreamEnd::Stopped)),
                found = &mut asking => break found?,
                Ok(()) = observed.changed() => fail_if_shutting_down(observed)?,
                () = &mut long, if !has_warned => {
                    has_warned = true;
                    tracing::warn!("replication waits for a catalog query: the SQL connection to PostgreSQL is slow, or was \
                         lost and is reconnecting");
                }
                _ = self.status_timer.tick() => self.link.send_status(self.assembler.fully_processed_lsn(), Lsn::ZERO, false).await?,
            }
        };
        self.assembler.resume_with_lookup_answer(found)?;
        Ok(ControlFlow::Continue(()))
    }

    /// The deadline until which the current batch may fill up; `None` if there is no batch or it must be sent now.
    fn batch_deadline(&self) -> Option<Instant> {
        let until = self.handed + BATCH_DELAY;
        let waited = self.assembler.lag() >= BACKLOG_LAG;
        (waited && self.assembler.has_batch() && Instant::now() < until).then_some(until)
    }

    /// Sends a batch to the relay. Gives up if the wait for room exceeds the stall timeout or endangers the slot.
    async fn send_batch(
        &mut self,
        batch: LogBatch,
        log: &mut LogChannel,
        observed: &mut watch::Receiver<PostgresObservation>,
        options: &WalStreamOptions,
    ) -> Result<BatchSendOutcome, PostgresError> {
        let since = Instant::now();
        let mut batch = Some(batch);
        let error = loop {
            tokio::select! {
                biased; // the stop, then room, which ends the wait; a status is written whole, never cancelled
                () = log.stop.cancelled() => return Ok(BatchSendOutcome::Stopped),
                () = log.batches.send_batch(&mut batch) => return Ok(BatchSendOutcome::Done),
                Ok(()) = log.confirmed.changed() => self.ask_permission_to_confirm(log),
                Ok(()) = observed.changed() => {
                    fail_if_shutting_down(observed)?;
                    self.confirm_allowed_position(log, observed).await?;
                    let status = observed.borrow().wal_status.clone();
                    let endangered = status.filter(|status| is_slot_lost_or_at_risk(status));
                    // Tolerate a sink that is slow but still moving, because reconnecting makes the server decode much
                    // log again.
                    if let Some(status) = endangered.filter(|_| since.elapsed() >= ENDANGERED_TIMEOUT) {
                        break PostgresError::SlotEndangered { slot: options.slot.clone(), status };
                    }
                }
                _ = self.status_timer.tick() => {
                    self.send_status(false).await?;
                    if since.elapsed() >= options.stall_timeout {
                        break PostgresError::Stalled { stalled: since.elapsed() };
                    }
                }
            }
        };
        let error = Box::new(error);
        Ok(BatchSendOutcome::GivenUp { batch, error })
    }

    /// Closes the connection, then waits for room for the batch. An unread socket would block the server's checkpointer
    /// when the server must invalidate the slot.
    async fn disconnect_then_send_batch(
        self,
        mut batch: Option<LogBatch>,
        error: PostgresError,
        log: &mut LogChannel,
    ) -> Result<WalStreamEnd, PostgresError> {
        log_failure!(
            warn,
            error = error,
            "database connection closed until there is room in the in-flight window"
        );
        log.source_handle.set_waiting(error.diagnosis());
        self.link.close().await;
        tokio::select! {
            biased; // a stop ends the wait: the batch will be read again
            () = log.stop.cancelled() => {}
            () = log.batches.send_batch(&mut batch) => {}
        }
        Err(error)
    }

    async fn run_periodic_checks(
        &mut self,
        observed: &watch::Receiver<PostgresObservation>,
        log: &LogChannel,
        options: &WalStreamOptions,
    ) -> Result<(), PostgresError> {
        self.ask_permission_to_confirm(log);
        self.confirm_allowed_position(log, observed).await?;
        self.assembler.commits.drop_snapshot();
        self.confirmations.recompute_is_restart_due(&observed.borrow());
        let silence = self.link.time_since_last_read();
        if silence >= REPLY_REQUEST_DELAY * 3 && !observed.borrow().is_walsender_alive(self.link.pid()) {
            return Err(PostgresError::Silent { silence });
        }
        let stalled = self.progress.stall_duration();
        // A start that is held back has nothing to show but its cause.
        let is_held_at_start =
            !self.is_announced && matches!(observed.borrow().walsender, Some(WalsenderState::HeldBack(_)));
        if let Some(stalled) = stalled.filter(|stalled| *stalled >= options.progress_timeout || is_held_at_start) {
            self.report_stall_reason_or_fail(stalled, &observed.borrow(), log)?;
        }
        // Request a keep-alive to learn how far the server has read. The server may stay silent while it has no events
        // for us.
        let ask = !self.assembler.is_same_log_verified()
            || silence >= REPLY_REQUEST_DELAY
            || stalled.is_some_and(|stalled| stalled >= STATUS_INTERVAL);
        self.send_status(ask).await
    }

    /// Reports why the stream delivers nothing although the server's log grows.
    ///
    /// # Errors
    /// No reason was found, so reconnecting may help.
    fn report_stall_reason_or_fail(
        &mut self,
        stalled: Duration,
        observed: &PostgresObservation,
        log: &LogChannel,
    ) -> Result<(), PostgresError> {
        match &observed.walsender {
            _ if !observed.is_fresh() => Ok(()),
            // The server is decoding irrelevant log or a large transaction. Reconnecting would restart that work.
            None | Some(WalsenderState::AtWork) => Ok(()),
            Some(WalsenderState::HeldBack(reason)) => {
                self.troubled = true;
                if log.source_handle.set_stall_reason(Some(reason.clone())) {
                    log_failure!(
                        warn,
                        reason = reason,
                        "the server sends no changes although its log advances"
                    );
                }
                Ok(())
            }
            Some(WalsenderState::Waits | WalsenderState::Gone) => {
                let error = PostgresError::NoProgress {
                    stalled,
                    log_end: observed.log_end,
                    received: self.assembler.fully_processed_lsn(),
                    pid: self.link.pid(),
                };
                log.source_handle.set_stall_reason(Some(error.diagnosis()));
                Err(error)
            }
        }
    }

    fn warn_if_start_latest_is_ignored(&mut self, batch: &LogBatch, options: &WalStreamOptions) {
        let Some((end, event)) = self.unwanted_before.zip(batch.events.first()) else {
            return;
        };
        self.unwanted_before = None;
        if matches!(event.position, EventPosition::Postgres(at) if at.partial.map_or(at.base <= end, |at| at.commit < end))
        {
            tracing::warn!(
                slot = options.slot,
                "the pipeline has no checkpoint and `start` is `latest`, but its slot holds events, so these are \
                 published; a start with --accept-gap and without a checkpoint skips them"
            );
        }
    }

    fn observe_log_end(&mut self, end: Lsn, log: &LogChannel) {
        let has_caught_up = self.progress.observe_log_end(end, self.assembler.fully_processed_lsn());
        self.progressed |= has_caught_up;
        if has_caught_up && !self.assembler.has_batch() {
            log.batches.record_evidence(SourceEvidence::Idle);
        }
    }

    fn report_stream_started_or_resumed(&mut self, log: &LogChannel) {
        if !self.is_announced && self.assembler.is_same_log_verified() {
            self.is_announced = true;
            log.source_handle.record_stream_start();
        }
        if !mem::take(&mut self.progressed) {
            return;
        }
        self.progress.reset_stall_timer();
        if mem::take(&mut self.troubled) && log.source_handle.set_stall_reason(None) {
            tracing::info!("replication resumed");
        }
        log.batches.record_evidence(SourceEvidence::Working);
    }

    /// Whether the bytes being read belong to a frame that is longer than a keep-alive.
    fn is_reading_data_frame(&self) -> bool {
        let header = peek_frame_tag_and_len(&self.link.buffer);
        self.discard > 0 || header.is_ok_and(|header| header.is_some_and(|(_, total)| total > KEEP_ALIVE_FRAME))
    }

    async fn send_status(&mut self, ask_reply: bool) -> Result<(), PostgresError> {
        self.reply_due = false;
        // The server sends a keep-alive at the end of its log only if we report an earlier position.
        self.link
            .send_status(self.assembler.received_lsn(), Lsn::ZERO, ask_reply)
            .await
    }
}

/// The outcome of sending a batch to the relay.
#[expect(clippy::large_enum_variant, reason = "it is only returned, and never stored")]
enum BatchSendOutcome {
    Done,
    /// The pipeline was stopped before the batch was sent. Its events will be read again.
    Stopped,
    /// The relay had no room for the batch for too long.
    GivenUp {
        batch: Option<LogBatch>,
        error: Box<PostgresError>,
    },
}

fn fail_if_shutting_down(observed: &watch::Receiver<PostgresObservation>) -> Result<(), PostgresError> {
    // A fast shutdown waits until we confirm all of the server's log. With a stuck sink that would never happen, so
    // disconnect.
    if observed.borrow().shutting_down {
        Err(PostgresError::ShuttingDown)
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests;
