//! Reads an open replication stream, beside a task that watches the slot and the publication.

use tailpost_source::contract::StreamRequest;
use tailpost_source::start::{ReadTerms, StreamPurpose};
use tailpost_source::{LogChannel, SourceError};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tracing::Instrument;

use crate::assemble::PgoutputAssembler;
use crate::connection::server_choice::ConnectedServer;
use crate::monitor::table_watch::CatalogMoments;
use crate::monitor::{self, PostgresMonitor, PostgresObservation, StreamState};
use crate::start::session::{OpenWal, WalServer};
use crate::stream::{self, WalStream, WalStreamOptions};

pub(crate) async fn read_wal(
    server: WalServer,
    open: OpenWal,
    terms: ReadTerms,
    request: &StreamRequest,
    log: &mut LogChannel,
) -> Result<(), SourceError> {
    let ConnectedServer {
        control,
        starter,
        database,
        ..
    } = server.reached;
    let (config, selector, link, log_end) = (server.config, server.selector, open.link, open.log_end);
    tracing::info!(
        server = starter.endpoint.address(),
        slot = config.slot,
        position = %open.position,
        pid = link.pid(),
        "{}",
        terms.start_message
    );
    terms.report_gap(&log.source_handle);
    log.source_handle.set_starting();
    let comparison = match open.comparison.for_purpose(terms.purpose) {
        Ok(comparison) => comparison,
        Err(gap) => {
            // Free the slot now, because a refill takes it at once.
            link.close().await;
            return Err(gap.into());
        }
    };
    let (moments, catalog_checked) = (CatalogMoments::default(), starter.server.log_end);
    let horizons = log.batches.horizon_watch();
    if request.once {
        // The stream may end before the monitor's first report.
        monitor::horizon::report_open_transactions(&control, horizons.as_ref()).await?;
    }
    let has_synchronous_standbys =
        stream::commit_wait::query_has_synchronous_standbys(&control, server.server_started_us).await?;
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
        report: request.report.clone(),
        server_started_us: server.server_started_us,
        seen: open.seen,
        moments: moments.clone(),
        stream,
        horizons,
        progress_timeout: request.progress_timeout,
    };
    let stop_monitor = CancellationToken::new();
    let watching = AbortOnDropHandle::new(tokio::spawn(
        monitor
            .run(control, observed_sender, requests, stop_monitor.clone())
            .in_current_span(),
    ));
    let options = WalStreamOptions {
        slot: config.slot.clone(),
        publication: config.publication.clone(),
        stall_timeout: terms.room_timeout,
        progress_timeout: request.progress_timeout,
        until: (terms.ends_at_log_end).then_some(log_end),
        report: request.report.clone(),
        passes_missing_publication: !open.is_bound_to_halt
            && !config.slot_kind.is_temporary()
            && !selector.selects_any_ordinary_table(),
        starter: (!config.slot_kind.is_temporary()).then_some(starter),
    };
    let mut assembler =
        PgoutputAssembler::new(&database, selector.with_earlier_patterns(&open.left_out), open.position)
            .with_database_facts(open.facts);
    (assembler.past, assembler.read_rows) = (open.history, log.batches.read_rows.clone());
    assembler.renamed_row_policy = terms.purpose.into();
    assembler.mistakes.halts_at_other_case = terms.purpose == StreamPurpose::Pipeline && !open.may_skip_unusable_events;
    assembler.commits.has_synchronous_standbys = has_synchronous_standbys.unwrap_or(true);
    assembler.catch_up = request
        .report
        .dev_catch_up()
        .filter(|_| terms.purpose != StreamPurpose::Backfill);
    assembler.catalog_checked = comparison.is_active().then_some(catalog_checked);
    let stream = WalStream::new(link, assembler, lookups, state, config.max_message_bytes);
    let stream = stream.with_comparison(comparison, moments);
    let stream = stream.with_warning_for_events_before(open.overrules_latest.then_some(log_end));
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
