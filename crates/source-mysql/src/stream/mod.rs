//! Runs one binlog stream: reads packets from the server and sends batches of events to the relay.
//!
//! All state lives in [`BinlogStream`], so a cancelled read loses nothing. No position is confirmed to the server: it
//! purges its binlog by age and size, regardless of its readers. An idle server sends heartbeats, which show that it is
//! alive and also advance the position.

mod packets;
pub(crate) mod progress;
mod read_rate;
pub(crate) mod semi_sync;
pub(crate) mod statements;

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use progress::{BinlogStallDetector, ReadProgress};
use read_rate::ReadRateMeter;
use semi_sync::SemiSyncCommitTracker;
use statements::IndirectWriters;
use tailpost_clients::hosting::DatabaseHosting;
use tailpost_clients::mysql::MysqlClientError;
use tailpost_clients::mysql::client::BinlogDumpConnection;
use tailpost_clients::mysql::packet::{HEADER_BYTES, payload_len};
use tailpost_clients::transport::Transport;
use tailpost_config as config;
use tailpost_core::batch::LogBatch;
use tailpost_core::position::{BinlogCoordinates, MysqlPosition};
use tailpost_core::report::{Failure, diagnosis, log_failure};
use tailpost_source::channel::read_ahead::SMALL_READ;
use tailpost_source::channel::read_rows::fold_name;
use tailpost_source::select::ChangeSelector;
use tailpost_source::start::ReadTerms;
use tailpost_source::{DatabaseError, LogChannel, SourceError, TableCoverageReport};
use tailpost_table_access::comparison::{Moment, RowComparison};
use tokio::io::AsyncReadExt;
use tokio::sync::Notify;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval, sleep};

use super::assemble::{BinlogAssembler, PendingTableLookup, TableChangeNotices};
use super::connection::endpoint::MysqlEndpoint;
use super::connection::server::Flavor;
use super::error::MysqlError;
use super::history::{ColumnNameResolver, schema};
use super::monitor::{MonitorHandle, auto_increment};

/// Interval for checking whether the server is silent or a batch has waited too long.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The server counts as dead after this much silence. It should send a heartbeat every second.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum silence before the first event. The server sends nothing while it searches for the start position.
const FIRST_EVENT_TIMEOUT: Duration = Duration::from_secs(600);
/// The shortest and longest pause between two queries for whether a transaction is committed.
const COMMIT_POLL: RangeInclusive<Duration> = Duration::from_millis(1)..=Duration::from_millis(200);
/// The pipeline reports "not ready" if a transaction waits longer than this for a semi-synchronous replica.
const SLOW_COMMIT_THRESHOLD: Duration = Duration::from_secs(3);
/// Packets up to this size are read in one piece. Larger packets are processed as they arrive, so that memory grows
/// only with the bytes received.
const WHOLE_PACKET: usize = 256 << 10;
/// Binlog events that only carry a statement's text as a comment are discarded above this size.
const MAX_COMMENT: u64 = 64 << 10;
/// Number of bytes of a large event to inspect before deciding whether to buffer it. They cover the header and the
/// table id.
const HEAD_BYTES: usize = 64;
/// The stream yields to other tasks after this many bytes of binlog, even if they produced no events.
const TURN_BYTES: u64 = 4 << 20;

/// Why a stream ended without an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BinlogStreamEnd {
    Stopped,
    /// The stream reached the position where the binlog ended at the start.
    Reached,
}

#[derive(Debug)]
pub(crate) struct BinlogStream {
    transport: Transport,
    buffer: BytesMut,
    assembler: BinlogAssembler,
    message_limit: u64,
    /// A large event that is still being received.
    large: Option<LargeEventReader>,
    pace: ReadRateMeter,
    heard: Instant,
    timer: Interval,
    /// Whether the server has accepted the start position and the start of streaming was announced.
    begun: bool,
    /// Whether the pipeline's status may still show a problem, possibly from an earlier connection, that progress
    /// should clear.
    troubled: bool,
    progress: BinlogStallDetector,
    resolver: ColumnNameResolver,
    gate: SemiSyncCommitTracker,
    comparison: RowComparison,
    writers: IndirectWriters,
}

/// An event that is received in pieces, because it is large or spans several packets.
#[derive(Debug)]
struct LargeEventReader {
    /// The bytes received so far, or `None` if the assembler processes the event piece by piece.
    kept: Option<BytesMut>,
    /// Number of bytes still to come in the current packet.
    rest: usize,
    /// Whether the event continues in another packet.
    goes_on: bool,
    /// The event's size according to its header.
    size: usize,
}

/// The settings and shared handles of a binlog stream.
#[derive(Debug)]
pub(crate) struct BinlogStreamOptions {
    pub(crate) config: Arc<config::MysqlSourceConfig>,
    pub(crate) endpoint: MysqlEndpoint,
    pub(crate) flavor: Flavor,
    pub(crate) hosting: DatabaseHosting,
    pub(crate) selector: ChangeSelector,
    pub(crate) report: TableCoverageReport,
    /// Wakes the task that checks the selected tables after DDL.
    pub(crate) ddl_seen: Arc<Notify>,
    pub(crate) stall_timeout: Duration,
    pub(crate) progress_timeout: Duration,
    /// If set, the stream ends once everything before this position has gone to the relay.
    pub(crate) until: Option<BinlogCoordinates>,
    /// The stream's start position. Error messages use it, together with the server's `oldest` position at that time.
    pub(crate) from: MysqlPosition,
    pub(crate) oldest: BinlogCoordinates,
    /// The server's address and version, for log messages.
    pub(crate) server: String,
    pub(crate) connection: u32,
    pub(crate) terms: ReadTerms,
}

impl BinlogStreamOptions {
    /// Logs that streaming has started and updates the pipeline's status.
    fn report_stream_started(&self, log: &LogChannel) {
        tracing::info!(
            server = self.server,
            position = %self.from,
            server_id = self.config.server_id,
            connection = self.connection,
            "{}",
            self.terms.start_message
        );
        self.terms.report_gap(&log.source_handle);
        log.source_handle.record_stream_start();
    }
}

impl BinlogStream {
    pub(crate) fn new(
        started: BinlogDumpConnection,
        assembler: BinlogAssembler,
        comparison: RowComparison,
        options: &BinlogStreamOptions,
    ) -> Self {
        let BinlogDumpConnection { transport, buffer, .. } = started;
        let mut timer = interval(CHECK_INTERVAL);
        timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self {
            transport,
            buffer,
            assembler,
            message_limit: options.config.max_message_bytes,
            large: None,
            pace: ReadRateMeter::new(Instant::now()),
            heard: Instant::now(),
            timer,
            comparison,
            writers: IndirectWriters::default(),
            begun: false,
            troubled: true,
            resolver: ColumnNameResolver::new(options.endpoint.clone(), options.selector.clone()),
            gate: SemiSyncCommitTracker::new(options.endpoint.clone(), options.flavor),
            progress: BinlogStallDetector::new(options.progress_timeout, Instant::now()),
        }
    }

    /// Streams until it is stopped or reaches the end position in `options`, then waits until the last position is
    /// saved.
    pub(crate) async fn run(
        mut self,
        log: &mut LogChannel,
        mut watched: MonitorHandle,
        options: &BinlogStreamOptions,
    ) -> Result<BinlogStreamEnd, SourceError> {
        let end = 'stream: loop {
            // If an event cannot be parsed, send the events before it to the relay first, and return the error
            // afterwards.
            let parsed = self.process_buffered_events(options);
            if !self.begun && self.assembler.has_stream_begun() {
                self.begun = true;
                options.report_stream_started(log);
            }
            let mut notices = Some(self.report_table_changes(log, options));
            loop {
                let Some(batch) = self.comparison.pop(log)? else {
                    if self.comparison.must_wait(parsed.is_err()) {
                        if log.stop.run_until_cancelled(self.comparison.wait()).await.is_none() {
                            break 'stream BinlogStreamEnd::Stopped;
                        }
                        self.heard = Instant::now();
                    } else if let Some(batch) = self.assembler.take_batch(self.pace.is_rate_high()) {
                        self.comparison.push(batch);
                    } else if let Some(notices) = notices.take().filter(TableChangeNotices::has_moment) {
                        Box::pin(self.report_moments(notices, log, options)).await;
                    } else {
                        break;
                    }
                    continue;
                };
                match self
                    .send_batch_once_committed(batch, log, &mut watched, options)
                    .await?
                {
                    BinlogSendOutcome::Done => {}
                    BinlogSendOutcome::Stopped => break 'stream BinlogStreamEnd::Stopped,
                    BinlogSendOutcome::GivenUp { batch, error } => {
                        return Ok(self
                            .disconnect_then_send_batch(batch, *error, log, &mut watched)
                            .await?);
                    }
                }
            }
            let more = match parsed {
                // An instance that took over uses the same `server_id`, so the server disconnects us. Check the lock to
                // tell that from a configuration error.
                Err(error @ MysqlError::DuplicateServerId { .. }) => {
                    tokio::select! {
                        biased; // a stop cancels the wait for the lock check
                        () = log.stop.cancelled() => break BinlogStreamEnd::Stopped,
                        looked = watched.recheck_lock() => looked?,
                    }
                    return Err(error.into());
                }
                parsed => parsed?,
            };
            if let Some(table) = self.assembler.table_awaiting_lookup().cloned() {
                tokio::select! {
                    biased; // a stop cancels the table lookup; the next start reads the rows again
                    () = log.stop.cancelled() => break BinlogStreamEnd::Stopped,
                    described = Box::pin(self.look_up_when_unlocked(table, options)) => described?,
                }
                self.heard = Instant::now();
                self.progress.restart_timeout(self.heard);
                continue;
            }
            if more {
                tokio::task::yield_now().await;
                if log.stop.is_cancelled() {
                    break BinlogStreamEnd::Stopped;
                }
                continue;
            }
            if self.has_reached_end_position(options) && self.comparison.finish() {
                break BinlogStreamEnd::Reached;
            }
            tokio::select! {
                biased; // check for a stop, a lost lock and timeouts before reading more data
                () = log.stop.cancelled() => break BinlogStreamEnd::Stopped,
                () = watched.wait_for_status_update() => {
                    watched.clone_lock_status_view().is_certainly_held()?;
                    log.batches.send_new_horizon();
                    self.assembler.schedule_switch_to_gtids(watched.executed_gtids_and_log_end());
                }
                _ = self.timer.tick() => {
                    self.check_silence_timeout()?;
                    self.check_not_stalled(&watched, log)?;
                }
                () = self.comparison.wait() => {}
                read = read_from_socket(&mut self.transport, &mut self.buffer, &mut self.pace, log.batches.batch_bytes_during_backlog()) => {
                    self.heard = Instant::now();
                    self.pace.record_socket_read(read?, self.buffer.len() == self.buffer.capacity(), self.heard);
                }
            }
        };
        // Closing the channel tells the relay that no more batches follow.
        log.batches.close();
        // Keep the lock until the last checkpoint is saved, so that no other instance starts from an older checkpoint.
        while log.confirmed.changed().await.is_ok() {}
        Ok(end)
    }

    /// Whether the stream is between two transactions, at or after the end position in `options`.
    fn has_reached_end_position(&self, options: &BinlogStreamOptions) -> bool {
        let place = self.assembler.current_coordinates().log_coordinates();
        let reached = options
            .until
            .as_ref()
            .is_some_and(|until| place >= until.log_coordinates());
        reached && self.begun && self.assembler.is_between_transactions()
    }

    fn check_silence_timeout(&self) -> Result<(), MysqlError> {
        let silence = self.heard.elapsed();
        if silence
            >= if self.begun {
                SILENCE_TIMEOUT
            } else {
                FIRST_EVENT_TIMEOUT
            }
        {
            Err(MysqlError::Client(MysqlClientError::Silent { silence }))
        } else {
            Ok(())
        }
    }

    fn report_table_changes(&mut self, log: &LogChannel, options: &BinlogStreamOptions) -> TableChangeNotices {
        let notices = self.assembler.take_ddl_notices();
        if notices.has_definition {
            self.writers.clear();
        }
        if notices.has_ddl {
            options.ddl_seen.notify_one();
        }
        if let Some(table) = &notices.created {
            options.report.report_reset_if_dev(&format!("`{table}` is a new table"));
        }
        for renamed in self.assembler.renamed_outboxes.take_unreported() {
            options
                .report
                .report_insert_into_renamed_outbox(&log.source_handle, renamed);
        }
        notices
    }

    async fn report_moments(
        &mut self,
        mut notices: TableChangeNotices,
        log: &mut LogChannel,
        options: &BinlogStreamOptions,
    ) {
        if let Some(statement) = notices.statement.filter(|_| self.comparison.is_active()) {
            notices
                .moments
                .splice(..0, self.writers.find_moments(&statement, options).await);
        }
        for moment in notices.moments {
            if let Moment::Emptied { table, place } = &moment {
                log.batches
                    .note_truncate(fold_name(table, options.selector.name_case()), *place);
            }
            self.comparison.note(moment, log);
        }
    }

    /// The next event needs its own table's definition, so the stream waits for an exclusive lock on that table.
    async fn look_up_when_unlocked(
        &mut self,
        table: PendingTableLookup,
        options: &BinlogStreamOptions,
    ) -> Result<(), MysqlError> {
        loop {
            match self.look_up_unknown_table(table.clone(), options).await {
                Err(error) if error.fault().is_lock_timeout => {}
                described => return described,
            }
        }
    }

    async fn look_up_unknown_table(
        &mut self,
        table: PendingTableLookup,
        options: &BinlogStreamOptions,
    ) -> Result<(), MysqlError> {
        match table {
            PendingTableLookup::Types { id, name } => self
                .assembler
                .resume_with_table_description(id, schema::describe_table(&options.endpoint, &name).await?),
            PendingTableLookup::Counter { name } => {
                let id_restarts = auto_increment::query_whether_id_counter_restarts(&options.endpoint, &name).await?;
                self.assembler
                    .resume_with_whether_id_counter_restarts(name, id_restarts)
            }
            PendingTableLookup::Names { asked, kept } => self
                .assembler
                .resume_with_column_names(&asked, self.resolver.resolve_columns(&asked, kept).await?),
        }
    }

    /// Sends a batch to the relay as its transactions commit. Without semi-synchronous replication, there is nothing to
    /// wait for.
    async fn send_batch_once_committed(
        &mut self,
        mut batch: LogBatch,
        log: &mut LogChannel,
        watched: &mut MonitorHandle,
        options: &BinlogStreamOptions,
    ) -> Result<BinlogSendOutcome, MysqlError> {
        let since = Instant::now();
        let mut pause = None;
        while let Some(wait_point) = watched
            .semi_sync_wait_point()
            .filter(|_| !self.gate.is_batch_committed(&batch))
        {
            if let Some(committed) = self.gate.split_off_committed(&mut batch) {
                match self.send_batch_to_relay(committed, log, watched, options).await? {
                    BinlogSendOutcome::Done => {}
                    ended => return Ok(ended),
                }
            }
            if since.elapsed() >= SLOW_COMMIT_THRESHOLD {
                let reason = diagnosis!(
                    "a transaction waits for a semi-synchronous replica, so its events cannot be published yet"
                )
                .with_remedy("bring that replica back online");
                self.troubled = true;
                if log.source_handle.set_stall_reason(Some(reason.to_owned())) {
                    log_failure!(warn, reason);
                }
            }
            let has_gtids = !self.assembler.uses_file_position();
            let read = self.assembler.current_coordinates().log_coordinates();
            let asking = Box::pin(async {
                if let Some(pause) = pause {
                    sleep(pause).await;
                }
                self.gate
                    .refresh_committed_transactions(wait_point, has_gtids, read)
                    .await
            });
            match log.stop.run_until_cancelled(asking).await {
                Some(asked) => asked?,
                None => return Ok(BinlogSendOutcome::Stopped),
            }
            pause = Some(pause.map_or(*COMMIT_POLL.start(), |pause| (pause * 2).min(*COMMIT_POLL.end())));
            watched.clone_lock_status_view().is_certainly_held()?;
            self.progress.restart_timeout(Instant::now());
        }
        self.send_batch_to_relay(batch, log, watched, options).await
    }

    /// Fails if the server's binlog has kept growing while this stream received none of it.
    fn check_not_stalled(&mut self, watched: &MonitorHandle, log: &LogChannel) -> Result<(), MysqlError> {
        // No progress is expected while the server still searches for the start position.
        if !self.begun {
            return Ok(());
        }
        let reached = ReadProgress {
            place: self.assembler.current_coordinates().log_coordinates(),
            part: self.buffer.len() + self.large.as_ref().map_or(0, |large| large.rest),
            is_past_start: self.assembler.has_received_new_transaction(),
        };
        if let Some(waited) = self.progress.detect_stall(Instant::now(), reached, watched.log_end()) {
            let error = MysqlError::NoProgress {
                place: self.assembler.current_coordinates().clone(),
                waited,
            };
            // A reconnect may not help, so keep the problem in the pipeline's status until reading advances.
            log.source_handle.set_stall_reason(Some(error.diagnosis()));
            return Err(error);
        }
        if self.troubled && self.progress.has_progressed() {
            self.troubled = false;
            if log.source_handle.set_stall_reason(None) {
                tracing::info!("replication resumed");
            }
        }
        if let Some(evidence) = self.progress.evidence(self.heard) {
            log.batches.record_evidence(evidence);
        }
        Ok(())
    }

    /// Sends a batch to the relay once there is room and we certainly hold the lock. Gives up after the stall timeout.
    async fn send_batch_to_relay(
        &mut self,
        batch: LogBatch,
        log: &mut LogChannel,
        watched: &mut MonitorHandle,
        options: &BinlogStreamOptions,
    ) -> Result<BinlogSendOutcome, MysqlError> {
        let since = Instant::now();
        let lock = watched.clone_lock_status_view();
        let mut batch = Some(batch);
        let error = loop {
            if batch.is_none() {
                // We did not read while waiting, so restart the timeout for the server's silence.
                self.heard = Instant::now();
                if since.elapsed() >= CHECK_INTERVAL {
                    self.progress.restart_timeout(self.heard);
                }
                return Ok(BinlogSendOutcome::Done);
            }
            let sure = lock.is_certainly_held()?;
            tokio::select! {
                biased; // check for a stop first, then for a lost lock, then for room in the channel
                () = log.stop.cancelled() => return Ok(BinlogSendOutcome::Stopped),
                () = watched.wait_for_status_update() => {}
                () = lock.send_batch_if_held(&mut batch, &mut log.batches), if sure => {}
                _ = self.timer.tick() => {
                    if since.elapsed() >= options.stall_timeout {
                        break Box::new(MysqlError::Stalled {
                            stalled: since.elapsed(),
                        });
                    }
                }
            }
        };
        Ok(BinlogSendOutcome::GivenUp { batch, error })
    }

    /// Closes the connection, then waits until the relay has room for the batch. An open connection would block the
    /// server's writes to us and keep it from purging binlog files.
    async fn disconnect_then_send_batch(
        self,
        mut batch: Option<LogBatch>,
        error: MysqlError,
        log: &mut LogChannel,
        watched: &mut MonitorHandle,
    ) -> Result<BinlogStreamEnd, MysqlError> {
        log_failure!(
            warn,
            error = error,
            "database connection closed until there is room in the in-flight window"
        );
        log.source_handle.set_waiting(error.diagnosis());
        drop(self);
        let lock = watched.clone_lock_status_view();
        while batch.is_some() {
            let sure = lock.is_certainly_held()?;
            tokio::select! {
                biased; // a stop or a lost lock ends the wait; the next session reads the batch again
                () = log.stop.cancelled() => break,
                () = watched.wait_for_status_update() => {}
                () = lock.send_batch_if_held(&mut batch, &mut log.batches), if sure => {}
            }
        }
        Err(error)
    }
}

/// The result of trying to send a batch to the relay.
#[expect(clippy::large_enum_variant, reason = "it is only returned, and never stored")]
enum BinlogSendOutcome {
    Done,
    /// The stream was stopped first, so the batch will be read again at the next start.
    Stopped,
    /// The relay had no room for the batch within the stall timeout.
    GivenUp {
        batch: Option<LogBatch>,
        error: Box<MysqlError>,
    },
}

/// Reads from the socket into the buffer. `busy_chunk` is the size of a read during a backlog. Cancel safe: all
/// received bytes are in the buffer.
async fn read_from_socket(
    transport: &mut Transport,
    buffer: &mut BytesMut,
    pace: &mut ReadRateMeter,
    busy_chunk: usize,
) -> Result<usize, MysqlError> {
    let reading = |source| {
        MysqlError::Client(MysqlClientError::Io {
            action: "read from the server",
            source,
        })
    };
    let pause = transport.pause_to_batch_reads(&mut pace.should_delay_read);
    pause.await.map_err(reading)?;
    let missing = payload_len(buffer)
        .map_or(0, |length| (HEADER_BYTES + length).saturating_sub(buffer.len()))
        .min(WHOLE_PACKET);
    let chunk = if pace.needs_larger_buffer() {
        busy_chunk
    } else {
        SMALL_READ
    };
    if buffer.capacity() - buffer.len() < chunk / 4 || buffer.capacity() - buffer.len() < missing {
        buffer.reserve(chunk.max(missing));
    }
    match transport.read_buf(buffer).await {
        Ok(0) => Err(MysqlError::Client(MysqlClientError::Closed)),
        Ok(read) => Ok(read),
        Err(source) => Err(reading(source)),
    }
}
