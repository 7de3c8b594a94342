//! The source for PostgreSQL 14 and later, by logical replication with pgoutput.
//!
//! Begin with [`PostgresSource`]. `start` takes the slot, `stream` reads the socket, `pgoutput` decodes each message, and
//! `assemble` makes events of them. `monitor` watches the slot and the publication meanwhile.

mod adapter;
mod admin_sql;
mod assemble;
#[cfg(feature = "bench")]
pub mod bench;
mod connection;
pub mod dev_slot;
pub mod discovery;
mod error;
mod leftovers;
mod lock_free_sql;
mod monitor;
mod moving_rows;
mod open_writers;
mod pgoutput;
mod preflight;
mod publication;
mod slot;
mod start;
mod stream;
mod table_access;
#[cfg(test)]
mod tests;
mod unique_indexes;

use std::sync::Arc;

pub use adapter::{PostgresSource, inherit_last_event_end_lsn};
use assemble::PgoutputAssembler;
pub use error::PostgresError;
pub use monitor::replay_slot::ReplaySlot;
use monitor::table_watch::CatalogMoments;
use monitor::{PostgresMonitor, PostgresObservation, StreamState};
pub use preflight::capacity::ServerCapacity;
pub use publication::temporary::TemporaryPublication;
pub use slot::{Slot, create_temporary_publication};
use start::session::{PostgresConnection, StreamStart};
use stream::{WalStream, WalStreamOptions};
use tailpost_config as config;
use tailpost_core::position::Position;
use tailpost_core::row::NameCase;
use tailpost_source::select::ChangeSelector;
use tailpost_source::table_coverage::renamed_outboxes::RenamedRowPolicy;
use tailpost_source::{
    LogChannel, PipelineIdentity, RecoveryOverride, SourceError, SourceOptions, TableCoverageReport,
};
use tailpost_table_access::comparison::{ComparisonStart, RowComparison, find_open_gap};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tracing::Instrument;

/// The oldest supported version, as `server_version_num`. pgoutput sends logical messages since PostgreSQL 14.
const OLDEST_VERSION: u32 = 140_000;

/// Reads a replication slot over one connection.
#[derive(Debug)]
struct SlotReader {
    config: Arc<config::PostgresSourceConfig>,
    identity: Arc<PipelineIdentity>,
    options: SourceOptions,
    report: TableCoverageReport,
    /// Why an earlier stream did not recognise the log; `None` if none has refused it.
    refused: Option<String>,
}

impl SlotReader {
    async fn stream_wal(&self, log: &mut LogChannel) -> Result<(), SourceError> {
        let selector = ChangeSelector::for_postgres(&self.config);
        let stop = log.stop.clone();
        let session = tokio::select! {
            biased; // a stop ends a connection attempt, which has handed over nothing yet
            () = stop.cancelled() => return Ok(()),
            session = Box::pin(start::session::open_wal_stream(self, &selector, log)) => session?,
        };
        let PostgresConnection {
            control,
            link,
            starter,
            database,
            log_end,
            start,
        } = session;
        let StreamStart {
            position,
            history,
            recovery,
            gap,
            left_out,
            moments,
            seen,
            is_against_start,
            is_bound_to_halt,
            facts,
            ..
        } = start;
        tracing::info!(
            server = starter.endpoint.address(),
            slot = self.config.slot,
            position = %position,
            pid = link.pid(),
            "{}",
            self.identity.stream_start_message(&log.source_handle)
        );
        if let Some(gap) = gap.filter(|_| !recovery.is_refill()) {
            tracing::warn!(
                gap = gap.cause(),
                position = %position,
                "a gap was accepted by the operator; events before this position may be missing"
            );
            log.source_handle.record_accepted_gap();
        }
        log.source_handle.set_starting();
        let beginning = ComparisonStart {
            identity: &self.identity,
            database: Arc::new(starter.clone()),
            report: &self.report,
            name_case: NameCase::Sensitive,
            requested: self.options.recovery,
            recovery,
            log_end: log_end.into(),
            moments,
        };
        let start = history.at(Position::Postgres(position.clone()));
        // A comparison would hold back the events before the gap, and wait for log that never comes.
        let begun = if is_bound_to_halt && find_open_gap(&start, true).is_none() {
            Ok((
                RowComparison::default(),
                log.begin_stream_or_divert_to_backfill(&start, recovery),
            ))
        } else {
            RowComparison::begin_stream(start, beginning, log)
        };
        let (comparison, is_diverted) = match begun {
            Ok(begun) => begun,
            Err(gap) => {
                // Free the slot now, because a refill takes it at once.
                link.close().await;
                return Err(gap.into());
            }
        };
        let (moments, catalog_checked) = (CatalogMoments::default(), starter.server.log_end);
        let horizons = log.batches.horizon_watch();
        if self.options.once {
            // The stream may end before the monitor's first report.
            monitor::horizon::report_open_transactions(&control, horizons.as_ref()).await?;
        }
        let has_synchronous_standbys =
            stream::commit_wait::query_has_synchronous_standbys(&control, link.pid()).await?;
        let (observed_sender, observed) = watch::channel(PostgresObservation::default());
        let (lookups, requests) = monitor::lookup::channel();
        let (state, stream) = watch::channel(StreamState {
            pid: link.pid(),
            ..StreamState::default()
        });
        let monitor = PostgresMonitor {
            starter: starter.clone(),
            selector: selector.clone(),
            source_handle: log.source_handle.clone(),
            report: self.report.clone(),
            seen,
            moments: moments.clone(),
            stream,
            horizons,
            progress_timeout: self.options.progress_timeout,
        };
        let stop_monitor = CancellationToken::new();
        let watching = AbortOnDropHandle::new(tokio::spawn(
            monitor
                .run(control, observed_sender, requests, stop_monitor.clone())
                .in_current_span(),
        ));
        let options = WalStreamOptions {
            slot: self.config.slot.clone(),
            publication: self.config.publication.clone(),
            stall_timeout: log.batches.room_timeout(self.options.stall_timeout),
            progress_timeout: self.options.progress_timeout,
            until: (self.options.once && !is_diverted).then_some(log_end),
            report: self.report.clone(),
            passes_missing_publication: !is_bound_to_halt
                && !self.config.slot_kind.is_temporary()
                && !selector.selects_any_ordinary_table(),
            starter: (!self.config.slot_kind.is_temporary()).then_some(starter),
        };
        let mut assembler = PgoutputAssembler::new(&database, selector.with_earlier_patterns(&left_out), position)
            .with_database_facts(facts);
        (assembler.past, assembler.read_rows) = (history, log.batches.read_rows.clone());
        assembler.renamed_row_policy = RenamedRowPolicy::new(&self.identity, is_diverted);
        assembler.mistakes.halts_at_other_case =
            !self.identity.is_temporary_reader() && !is_diverted && recovery != RecoveryOverride::AcceptGap;
        assembler.commits.has_synchronous_standbys = has_synchronous_standbys.unwrap_or(true);
        assembler.catch_up = self.report.dev_catch_up().filter(|_| !is_diverted);
        assembler.catalog_checked = comparison.is_active().then_some(catalog_checked);
        let stream = WalStream::new(link, assembler, lookups, state, self.config.max_message_bytes);
        let stream = stream.with_comparison(comparison, moments);
        let stream = stream.with_warning_for_events_before(is_against_start.then_some(log_end));
        let result = Box::pin(stream.run(log, observed, &options)).await;
        stop_monitor.cancel();
        // The end of the process cancels the task.
        if let Err(error) = watching.await
            && error.is_panic()
        {
            tracing::error!(error = %error, "the task that monitors the PostgreSQL server failed");
        }
        result.map(drop)
    }

    async fn run(self, log: &mut LogChannel) -> Result<(), SourceError> {
        log.batches
            .reset_checkpoint_echo_filter(!self.config.state_tables.is_empty());
        Box::pin(self.stream_wal(log)).await
    }
}
