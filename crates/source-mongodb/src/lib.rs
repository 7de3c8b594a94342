//! The source that reads the inserts into outbox collections from the change stream of MongoDB.
//!
//! The server keeps nothing for a reader and locks nothing. So the checkpoint carries the facts that recognise the server,
//! and the lock is in the checkpoint's store.
//!
//! Begin with [`MongodbSource`]. `start` chooses the position, `stream` reads, and `assemble` makes the events.

mod adapter;
mod assemble;
mod backfill;
mod change_stream;
mod collections;
pub mod discovery;
mod error;
mod json;
mod oplog;
mod preflight;
mod replaced;
mod rows;
mod server;
mod start;
mod stream;
mod test_events;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

pub use adapter::MongodbSource;
use assemble::StreamAssembler;
use bson::{Bson, Document};
use collections::{Collection, documents_of};
use error::MongodbError;
use rows::DocumentDecoder;
use server::MongodbServer;
use start::{OplogStart, ServerFacts, StartPlan};
use stream::OplogConnection;
use tailpost_config::{MongodbSourceConfig, MongodbStart};
use tailpost_core::position::{Checkpoint, History, LogPosition, Position};
use tailpost_core::report::Failure;
use tailpost_core::row::NameCase;
use tailpost_source::contract::StreamRequest;
use tailpost_source::ownership::EarlierRuns;
use tailpost_source::select::ChangeSelector;
use tailpost_source::table_coverage::renamed_outboxes::{RenamedOutboxes, RenamedRowPolicy};
use tailpost_source::{
    LogChannel, PipelineIdentity, RecoveryOverride, SourceError, SourceOptions, TableCoverageReport,
};
use tailpost_state::{CheckpointLock, LockState};
use tailpost_stores::checkpoints::lock::request_checkpoint_lock;
use tokio::sync::watch;

/// The error is a text for the user.
pub(crate) fn parse_extended_json(text: &str) -> Result<Document, String> {
    // A `serde_json::Value` would sort the members.
    match serde_json::from_str(text).map_err(|error| error.to_string())? {
        Bson::Document(document) => Ok(document),
        _ => Err("expected an object".to_owned()),
    }
}

/// One connection to a replica set or a sharded cluster.
async fn stream_oplog(
    config: &MongodbSourceConfig,
    request: StreamRequest<'_>,
    log: &mut LogChannel,
) -> Result<(), SourceError> {
    let StreamRequest {
        identity,
        options,
        report,
        lock,
        ..
    } = request;
    let stop = log.stop.clone();
    let locking = Box::pin(connect_and_lock(config, identity, options.recovery, lock, log));
    let Some(server) = stop.run_until_cancelled(locking).await.transpose()? else {
        return Ok(());
    };
    let lost = async {
        match lock {
            Some(lock) => lock.wait_for(|state| matches!(state, LockState::Foreign)).await,
            None => std::future::pending().await,
        }
    };
    let streaming = Box::pin(open_and_read_stream(&server, config, identity, options, report, log));
    tokio::select! {
        biased; // nothing is handed over without the lock
        lost = lost => return Err(SourceError::TakenOver(Box::new(lock_error(lost).into()))),
        () = stop.cancelled() => {}
        streamed = streaming => streamed?,
    }
    // The lock is kept until the last checkpoint is saved.
    log.batches.close();
    while log.confirmed.changed().await.is_ok() {}
    Ok(())
}

fn lock_error(state: LockState) -> MongodbError {
    match state {
        LockState::Failed(error) => MongodbError::Lock(error),
        LockState::Own | LockState::Foreign => MongodbError::LockTaken,
    }
}

/// An instance that cannot reach the database does not compete for the lock. Neither does one whose shared checkpoint is
/// another pipeline's.
async fn connect_and_lock(
    config: &MongodbSourceConfig,
    identity: &PipelineIdentity,
    recovery: RecoveryOverride,
    lock: &mut Option<CheckpointLock>,
    log: &LogChannel,
) -> Result<MongodbServer, SourceError> {
    let server = MongodbServer::connect(&config.dsn).await?;
    let compare = |saved| Box::pin(reject_foreign_checkpoint(&server, config, identity, recovery, saved));
    identity.check_checkpoint_owner_once(log, compare).await?;
    if lock.is_none() {
        *lock = identity.pipeline().and_then(request_checkpoint_lock);
    }
    let Some(lock) = lock else { return Ok(server) };
    let mut state = lock.wait_for(|_| true).await;
    if let LockState::Foreign = state {
        if log.may_have_stale_checkpoint() {
            return Err(SourceError::TakenOver(Box::new(MongodbError::LockTaken.into())));
        }
        log.source_handle.enter_stand_by(MongodbError::LockTaken.diagnosis());
        state = tokio::select! {
            biased; // the note comes before a takeover
            never = Box::pin(note_when_holder_has_begun(config, identity)) => match never {},
            state = lock.wait_for(|state| matches!(state, LockState::Own)) => state,
        };
    }
    match state {
        LockState::Own => Ok(server),
        state => Err(lock_error(state).into()),
    }
}

/// Runs while this instance stands by. The holder shares the store, so the checkpoint shows whether it has begun.
async fn note_when_holder_has_begun(config: &MongodbSourceConfig, identity: &PipelineIdentity) -> Infallible {
    const POLL_INTERVAL: Duration = Duration::from_secs(2);
    // A second start at the oplog's end would skip events, even if the holder could not save its position.
    let would_skip =
        config.start == MongodbStart::Latest && identity.pipeline().is_some_and(|own| own.backfill.is_none());
    while !would_skip && !identity.is_remote_checkpoint_verified_as_own() && identity.peek_checkpoint().await.is_none()
    {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    identity.note_run_of_other_instance();
    std::future::pending().await
}

async fn reject_foreign_checkpoint(
    server: &MongodbServer,
    config: &MongodbSourceConfig,
    identity: &PipelineIdentity,
    recovery: RecoveryOverride,
    saved: Checkpoint,
) -> Result<(), SourceError> {
    let approved = identity.check_pipeline_may_start(None, Some(&saved), &EarlierRuns::default(), recovery)?;
    let (LogPosition::Mongodb(saved), RecoveryOverride::Nothing) = (saved.log_position(), approved.recovery) else {
        return Ok(());
    };
    let facts = &ServerFacts::query(server, config).await?;
    match (OplogStart { server, config, facts }).resume(saved).await {
        Ok(_) | Err(MongodbError::RolledOver(_) | MongodbError::Replaced(_)) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

async fn open_and_read_stream(
    server: &MongodbServer,
    config: &MongodbSourceConfig,
    identity: &PipelineIdentity,
    options: SourceOptions,
    report: &TableCoverageReport,
    log: &mut LogChannel,
) -> Result<(), SourceError> {
    if !log.is_start_position_known() {
        log.source_handle.set_starting();
    }
    let beginning = identity.load_start_position(log).await?;
    let facts = &ServerFacts::query(server, config).await?;
    let plan = Box::pin(OplogStart { server, config, facts }.plan(identity, &beginning, options.recovery)).await?;
    if let Some(point) = plan.start_point(config.start, facts) {
        log.batches.owes_waiting_rows = identity
            .judge_first_start(&point, plan.approved.recovery)
            .await?
            .is_some();
    }
    if let Some(notice) = plan
        .describe_missing_checkpoint(config.start)
        .filter(|_| !identity.is_temporary_reader())
    {
        tracing::warn!("{notice}");
    }
    if let Some((position, _)) = &plan.continued {
        log.batches.last = Some(position.clone());
    }
    let StartPlan {
        position,
        approved,
        gap,
        is_first,
        ..
    } = plan;
    if is_first {
        report.note_first_start();
    }
    let (recovery, source_handle) = (approved.recovery, log.source_handle.clone());
    let mut renamed = RenamedOutboxes::resume(identity, &approved, gap.is_some(), NameCase::Sensitive);
    let mut history = History::default();
    let left_out;
    (history.reader, left_out) = approved.into_reader_and_excluded_scope(identity, gap.is_some(), &source_handle);
    renamed.store_in(&mut history.reader);

    let connection = OplogConnection {
        server,
        config,
        left_out: &left_out,
        topology: &facts.topology,
        options,
        source_handle: source_handle.clone(),
        identity: watch::Sender::new(Arc::clone(&position.server)),
    };
    let start = position.resume_time();
    let stream = connection.open(start, &renamed).await?;
    let mut coverage = collections::compare_with_selection(&config.outbox, &facts.collections);
    coverage
        .warnings
        .extend(server.check_for_unselected_outbox(config).await);
    report.report_coverage_changes(&source_handle, coverage);
    let is_diverted =
        log.begin_stream_or_divert_to_backfill(&history.at(Position::Mongodb(Box::new(position.clone()))), recovery);
    tracing::info!(server = config.dsn.servers, %position, "{}", identity.stream_start_message(&source_handle));
    if let Some(gap) = gap.filter(|_| !recovery.is_refill()) {
        tracing::warn!(
            gap = gap.cause(),
            %position,
            "a gap was accepted by the operator; events before this position may be missing"
        );
        source_handle.record_accepted_gap();
    }
    source_handle.record_stream_start();

    let selector = ChangeSelector::for_mongodb(config).with_earlier_patterns(&left_out);
    let mut assembler = StreamAssembler::new(config, selector, position);
    (assembler.past, assembler.read_rows) = (history, log.batches.read_rows.clone());
    (facts.collections.iter()).for_each(|collection| renamed.note_table(&collection.full_name()));
    assembler.halts_at_replaced_outbox = !is_diverted && !identity.is_temporary_reader();
    renamed.policy = RenamedRowPolicy::new(identity, is_diverted);
    (assembler.report, assembler.renamed_outboxes, assembler.log_end) = (report.clone(), renamed, facts.topology.end);
    let until = (options.once && !is_diverted).then_some(facts.topology.end);
    let error = tokio::select! {
        biased; // the stream's own error says more than the monitor's
        // A backfill has its own token for the diverted stream.
        () = log.stop.cancelled() => return Ok(()),
        read = connection.read(stream, assembler, &mut log.batches, until) => match read {
            Ok(()) => return Ok(()),
            Err(error) => error,
        },
        Err(error) = connection.monitor(report, log.confirmed.clone(), start) => error,
    };
    Err(error.into())
}
