//! Reads an open binlog stream, beside a task that watches the lock and the selected tables.

use std::sync::Arc;

use tailpost_core::position::Position;
use tailpost_source::contract::StreamRequest;
use tailpost_source::select::ChangeSelector;
use tailpost_source::start::{ReadTerms, StreamPurpose};
use tailpost_source::{LogChannel, SourceError};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tracing::Instrument;

use crate::assemble::{self, AssemblerOptions, BinlogAssembler};
use crate::connection::server::Flavor;
use crate::monitor::MysqlMonitor;
use crate::monitor::coverage::watch_selected_tables;
use crate::sql::ddl::fold_name_case;
use crate::start::binlog_mismatch::replace_error_if_binlog_was_reset;
use crate::start::session::{BinlogServer, OpenBinlog};
use crate::stream::semi_sync::SemiSyncWaitPoint;
use crate::stream::{BinlogStream, BinlogStreamOptions};

pub(crate) async fn read_binlog(
    server: BinlogServer,
    open: OpenBinlog,
    terms: ReadTerms,
    request: &StreamRequest,
    log: &mut LogChannel,
) -> Result<(), SourceError> {
    let (config, facts, report, purpose) = (server.config, open.facts, &request.report, terms.purpose);
    let comparison = open.comparison.for_purpose(purpose)?;
    let options = BinlogStreamOptions {
        config: Arc::clone(&config),
        flavor: facts.flavor,
        hosting: facts.variables.hosting(),
        selector: ChangeSelector::for_mysql(&config).with_name_case(facts.variables.name_case()),
        report: report.clone(),
        ddl_seen: Arc::default(),
        stall_timeout: terms.room_timeout,
        progress_timeout: request.progress_timeout,
        until: terms.ends_at_log_end.then(|| facts.binlog_end()),
        from: open.position.clone(),
        oldest: facts.binlog_start(),
        server: format!(
            "{} ({} {})",
            server.endpoint.host(),
            facts.flavor.name(),
            server.control.client.version()
        ),
        connection: open.dump.connection_id,
        endpoint: server.endpoint,
        terms,
    };
    let assembler_options = AssemblerOptions {
        max_message_bytes: config.max_message_bytes,
        accepted_until: request.accepted.0.get().cloned(),
        max_held_bytes: assemble::event_buffer::MAX_HELD_BYTES,
        max_prepared_bytes: assemble::MAX_PREPARED_BYTES,
        batch_events: assemble::BATCH_EVENTS,
    };
    let selector = options.selector.clone().with_earlier_patterns(&open.left_out);
    let mut assembler = BinlogAssembler::new(selector, open.position, assembler_options);
    (assembler.past, assembler.renamed_outboxes) = (open.history, open.renamed_outboxes);
    assembler.renamed_outboxes.policy = purpose.into();
    for table in report.selected_tables() {
        assembler
            .renamed_outboxes
            .note_table(&fold_name_case(&table, options.selector.name_case()));
    }
    assembler.read_rows = log.batches.read_rows.clone();
    // The pipeline reads the binlog again that it reads beside a backfill.
    assembler.reports_moments =
        comparison.is_active() || purpose == StreamPurpose::Backfill && !server.reader.is_temporary();
    assembler.outbox_fields = config.outbox_fields.clone();
    assembler.coverage = (purpose == StreamPurpose::Pipeline).then(|| report.clone());
    assembler.looked_ahead = request.looked_ahead.clone();
    let awaits_gtids = assembler.uses_file_position() && facts.flavor == Flavor::Mysql && open.gtid_switch.is_none();
    assembler.schedule_switch_to_gtids(open.gtid_switch);
    if let Some(seeds) = open.seeds {
        assembler.start_inferring_column_names(seeds);
    }
    let (mut monitor, watched) = MysqlMonitor::new(
        server.control,
        log.source_handle.clone(),
        SemiSyncWaitPoint::from_variables(&facts.variables),
        awaits_gtids,
        log.batches.horizon_watch(),
    );
    if request.once && log.batches.records_horizons {
        // The stream may end before the monitor's first report.
        Box::pin(monitor.poll_server_state(0)).await?;
    }
    let stop_monitor = CancellationToken::new();
    let comparing = Box::pin(watch_selected_tables(
        options.endpoint.clone(),
        config,
        Arc::clone(&options.ddl_seen),
        report.clone(),
        log.source_handle.clone(),
        request.progress_timeout,
    ));
    let stop = stop_monitor.clone();
    let watching = async move {
        tokio::select! {
            biased; // poll the lock monitor first; the table check never ends by itself
            () = monitor.run(stop) => {}
            () = comparing => {}
        }
    };
    let watching = AbortOnDropHandle::new(tokio::spawn(watching.in_current_span()));
    let stream = BinlogStream::new(open.dump, assembler, comparison, &options);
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
        Err(error) => Err(Box::pin(replace_error_if_binlog_was_reset(
            error.into_own()?,
            &options.endpoint,
            saved,
        ))
        .await
        .into()),
    }
}
