//! The source for the row binlog of MySQL 8.0 and later, or MariaDB 10.6 and later.
//!
//! Begin with [`MysqlSource`]. `start` takes the lock, `stream` reads the socket, the crate `binlog` decodes the bytes, and
//! `assemble` makes events of them. `history` finds the names of columns that the binlog leaves out.

mod adapter;
mod assemble;
#[cfg(feature = "bench")]
pub mod bench;
mod connection;
pub mod discovery;
mod error;
mod history;
mod leftovers;
mod monitor;
mod preflight;
mod sql;
mod start;
mod stream;
mod table_access;

use std::sync::Arc;

pub use adapter::MysqlSource;
use assemble::{AssemblerOptions, BinlogAssembler};
use connection::server::Flavor;
pub use error::MysqlError;
use monitor::MysqlMonitor;
use start::given_position::describe_start_point;
use start::ownership::{ApprovedBinlogStart, BinlogOwnershipCheck};
use start::session::MysqlConnection;
use stream::semi_sync::SemiSyncWaitPoint;
use stream::{BinlogStream, BinlogStreamOptions};
use table_access::StreamedServer;
use tailpost_config as config;
use tailpost_core::position::Position;
use tailpost_core::row::NameCase;
use tailpost_core::scope::Scope;
use tailpost_source::contract::{AcceptedGapEnd, LookedAhead};
use tailpost_source::ownership::EarlierRun;
use tailpost_source::select::ChangeSelector;
use tailpost_source::table_coverage::renamed_outboxes::{RenamedOutboxes, RenamedRowPolicy};
use tailpost_source::{
    LogChannel, PipelineIdentity, RecoveryOverride, SourceError, SourceOptions, TableCoverageReport,
    checkpoint_to_source_position,
};
use tailpost_table_access::comparison::{ComparisonStart, RowComparison};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tracing::Instrument;

/// Reads a server's binlog over one connection.
#[derive(Debug)]
struct BinlogReader {
    config: Arc<config::MysqlSourceConfig>,
    identity: Arc<PipelineIdentity>,
    options: SourceOptions,
    accepted: AcceptedGapEnd,
    looked_ahead: LookedAhead,
    report: TableCoverageReport,
}

impl BinlogReader {
    async fn stream_binlog(&self, refused: Option<&MysqlError>, log: &mut LogChannel) -> Result<(), SourceError> {
        let stop = log.stop.clone();
        let (session, recovery, left_out, mut renamed_outboxes) = tokio::select! {
            biased; // a stop may cancel the connection attempt: no event was read yet
            () = stop.cancelled() => return Ok(()),
            session = Box::pin(self.lock_and_open_stream(refused, log)) => session?,
        };
        let MysqlConnection {
            held,
            started,
            endpoint,
            facts,
            position,
            history,
            gap,
            log_end,
            comparison,
            seeds,
            gtid_switch,
        } = session;
        self.report.report_coverage_changes(&log.source_handle, comparison);
        let start = history.at(Position::Mysql(Box::new(
            position.clone().rewind_to_safe_start_offset(),
        )));
        let beginning = ComparisonStart {
            identity: &self.identity,
            database: Arc::new(StreamedServer {
                config: Arc::clone(&self.config),
                endpoint: endpoint.clone(),
            }),
            report: &self.report,
            name_case: facts.variables.name_case(),
            requested: self.options.recovery,
            recovery,
            log_end: log_end.log_coordinates(),
            moments: Vec::new(),
        };
        let (comparison, is_diverted) = RowComparison::begin_stream(start, beginning, log)?;
        if recovery == RecoveryOverride::AcceptGap {
            self.accepted.0.get_or_init(|| log_end.clone());
        }
        let options = BinlogStreamOptions {
            start_message: self.identity.stream_start_message(&log.source_handle),
            config: Arc::clone(&self.config),
            flavor: facts.flavor,
            hosting: facts.variables.hosting(),
            selector: ChangeSelector::for_mysql(&self.config).with_name_case(facts.variables.name_case()),
            report: self.report.clone(),
            ddl_seen: Arc::default(),
            stall_timeout: log.batches.room_timeout(self.options.stall_timeout),
            progress_timeout: self.options.progress_timeout,
            until: (self.options.once && !is_diverted).then_some(log_end),
            from: position.clone(),
            oldest: facts.binlog_start(),
            gap: gap.filter(|_| !recovery.is_refill()),
            server: format!(
                "{} ({} {})",
                endpoint.host(),
                facts.flavor.name(),
                held.client.version()
            ),
            connection: started.connection_id,
            endpoint,
        };
        let assembler_options = AssemblerOptions {
            max_message_bytes: self.config.max_message_bytes,
            accepted_until: self.accepted.0.get().cloned(),
            max_held_bytes: assemble::event_buffer::MAX_HELD_BYTES,
            max_prepared_bytes: assemble::MAX_PREPARED_BYTES,
            batch_events: assemble::BATCH_EVENTS,
        };
        let mut assembler = BinlogAssembler::new(
            options.selector.clone().with_earlier_patterns(&left_out),
            position,
            assembler_options,
        );
        renamed_outboxes.policy = RenamedRowPolicy::new(&self.identity, is_diverted);
        for table in self.report.selected_tables() {
            renamed_outboxes.note_table(&sql::ddl::fold_name_case(&table, options.selector.name_case()));
        }
        (assembler.past, assembler.renamed_outboxes) = (history, renamed_outboxes);
        assembler.read_rows = log.batches.read_rows.clone();
        // The pipeline reads the binlog again that it reads beside a backfill.
        assembler.reports_moments = comparison.is_active() || is_diverted && !self.identity.is_temporary_reader();
        assembler.outbox_fields = self.config.outbox_fields.clone();
        assembler.coverage = (!is_diverted && !self.identity.is_temporary_reader()).then(|| self.report.clone());
        assembler.looked_ahead = self.looked_ahead.clone();
        let awaits_gtids = assembler.uses_file_position() && facts.flavor == Flavor::Mysql && gtid_switch.is_none();
        assembler.schedule_switch_to_gtids(gtid_switch);
        if let Some(seeds) = seeds {
            assembler.start_inferring_column_names(seeds);
        }
        let (mut monitor, watched) = MysqlMonitor::new(
            held,
            log.source_handle.clone(),
            SemiSyncWaitPoint::from_variables(&facts.variables),
            awaits_gtids,
            log.batches.horizon_watch(),
        );
        if self.options.once && log.batches.records_horizons {
            // The stream may end before the monitor's first report.
            Box::pin(monitor.poll_server_state(0)).await?;
        }
        let stop_monitor = CancellationToken::new();
        let watching = AbortOnDropHandle::new(self.spawn_monitor(monitor, &options, log, stop_monitor.clone()));
        let stream = BinlogStream::new(started, assembler, comparison, &options);
        let result = Box::pin(stream.run(log, watched, &options)).await;
        stop_monitor.cancel();
        // The end of the process cancels the task.
        if let Err(error) = watching.await
            && error.is_panic()
        {
            tracing::error!(error = %error, "the task that monitors the database server failed");
        }
        let saved = log.confirmed.borrow().clone();
        let saved = match saved.as_deref() {
            Some(Position::Mysql(saved)) => saved,
            _ => &options.from,
        };
        match result {
            Ok(_) => Ok(()),
            Err(error) => Err(Box::pin(start::binlog_mismatch::replace_error_if_binlog_was_reset(
                error.into_own()?,
                &options.endpoint,
                saved,
            ))
            .await
            .into()),
        }
    }

    /// Spawns a task that watches the pipeline's lock and the selected tables until `stop` is cancelled.
    fn spawn_monitor(
        &self,
        monitor: MysqlMonitor,
        options: &BinlogStreamOptions,
        log: &LogChannel,
        stop: CancellationToken,
    ) -> JoinHandle<()> {
        let comparing = Box::pin(monitor::coverage::watch_selected_tables(
            options.endpoint.clone(),
            Arc::clone(&self.config),
            Arc::clone(&options.ddl_seen),
            self.report.clone(),
            log.source_handle.clone(),
            self.options.progress_timeout,
        ));
        let watching = async move {
            tokio::select! {
                biased; // poll the lock monitor first; the table check never ends by itself
                () = monitor.run(stop) => {}
                () = comparing => {}
            }
        };
        tokio::spawn(watching.in_current_span())
    }

    /// Takes the pipeline's lock, then opens the stream. The lock comes first, because asking for the start position
    /// can fence off the instance that holds the lock.
    ///
    /// Also returns the operator's flag if it has taken effect, the earlier patterns that the pipeline file lacks, and the
    /// checkpoint's renamed outboxes.
    async fn lock_and_open_stream(
        &self,
        refused: Option<&MysqlError>,
        log: &mut LogChannel,
    ) -> Result<(MysqlConnection, RecoveryOverride, Scope, RenamedOutboxes), SourceError> {
        let identity = self.identity.as_ref();
        let recovery = self.options.recovery;
        let mut locked = Box::pin(start::session::connect_and_lock(&self.config, identity, recovery, log)).await?;
        if !log.is_start_position_known() {
            log.source_handle.set_starting();
        }
        let ownership_check = BinlogOwnershipCheck {
            identity,
            endpoint: &locked.endpoint,
        };
        let admitting = async {
            let beginning = identity.load_start_position(log).await?;
            let admission = ownership_check
                .check_pipeline_may_start(beginning.from.as_ref(), beginning.traces.found, recovery)
                .await?;
            Ok::<_, SourceError>((beginning.from, admission))
        };
        // The start position arrives only when a broker is reachable, so keep the lock alive while waiting.
        let (
            mut from,
            ApprovedBinlogStart {
                approved_start,
                earlier,
            },
        ) = match locked.held.keep_alive_during(Box::pin(admitting)).await {
            Ok(admitted) => admitted?,
            Err(lost) => return Err(SourceError::TakenOver(Box::new(lost.into()))),
        };
        let recovery = approved_start.recovery;
        let mut skipped = None;
        match earlier {
            EarlierRun::None => {}
            EarlierRun::Skipped { gap } => skipped = Some(gap),
            EarlierRun::Continued { position, place } => {
                tracing::warn!(
                    %position,
                    "the pipeline has no checkpoint, but has run before: it continues from its last one in {place}, \
                     so events can be redelivered"
                );
                from = Some(position);
                log.batches.last.clone_from(&from);
            }
        }
        let history = from.as_ref().map(|saved| saved.history.clone()).unwrap_or_default();
        let from = checkpoint_to_source_position(from.as_ref(), recovery)?;
        if from.is_none() {
            self.report.note_first_start();
        }
        let options = SourceOptions {
            recovery,
            ..self.options
        };
        let refused = refused.filter(|_| recovery == RecoveryOverride::AcceptGap);
        let mut connection = Box::pin(start::session::open_binlog_stream(
            &self.config,
            locked,
            (from.as_ref(), history),
            options,
            refused,
        ))
        .await?;
        connection.gap = connection.gap.or(skipped);
        if let Some(refusal) = connection.comparison.refusal.take()
            && !options.again
            && !identity.is_temporary_reader()
        {
            return Err(MysqlError::UnfitOutbox(refusal).into());
        }
        if from.is_none() && connection.gap.is_none() && !identity.is_temporary_reader() {
            let judging = async {
                match describe_start_point(&connection.endpoint, &self.config.start, &connection.facts).await? {
                    Some(point) => identity.judge_first_start(&point, recovery).await,
                    None => Ok(None),
                }
            };
            log.batches.owes_waiting_rows = connection.held.keep_alive_during(Box::pin(judging)).await??.is_some();
            let notice = start::ownership::first_start_notice(
                identity,
                &connection.endpoint,
                &self.config.start,
                &connection.position,
            );
            let notice = connection.held.keep_alive_during(Box::pin(notice)).await?;
            tracing::warn!("{notice}");
        }
        connection
            .held
            .keep_alive_during(Box::pin(
                identity.apply_delete_unpublished_setting_if_new(&approved_start),
            ))
            .await?;
        let compared = connection.history.compared.as_ref();
        let has_gap = connection.gap.is_some() || compared.is_some_and(|compared| compared.has_gap());
        let mut renamed_outboxes = RenamedOutboxes::resume(identity, &approved_start, has_gap, NameCase::Insensitive);
        let left_out;
        (connection.history.reader, left_out) =
            approved_start.into_reader_and_excluded_scope(identity, has_gap, &log.source_handle);
        renamed_outboxes.store_in(&mut connection.history.reader);
        Box::pin(connection.held.announce_position()).await?;
        Ok((connection, recovery, left_out, renamed_outboxes))
    }

    async fn run(self, log: &mut LogChannel) -> Result<(), SourceError> {
        log.batches
            .reset_checkpoint_echo_filter(!self.config.state_tables.is_empty());
        let result = match self.stream_binlog(None, log).await {
            // Some gaps in the binlog show only when the server refuses to stream. With `--accept-gap`, try once more.
            Err(error) if self.options.recovery == RecoveryOverride::AcceptGap => match error.own() {
                Some(refused @ (MysqlError::Purged { .. } | MysqlError::Ahead { .. })) => {
                    self.stream_binlog(Some(refused), log).await
                }
                _ => Err(error),
            },
            result => result,
        };
        match result {
            // The lock is lost, so another instance may have taken over the in-flight records, and our start position
            // may be out of date.
            Err(lost) if matches!(lost.own(), Some(MysqlError::LockLost { .. })) && log.may_have_stale_checkpoint() => {
                Err(SourceError::TakenOver(Box::new(lost)))
            }
            result => result,
        }
    }
}
