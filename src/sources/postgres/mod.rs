//! PostgreSQL 14 and later, by logical replication with pgoutput.
//!
//! | module | its part |
//! |---|---|
//! | `endpoint`, `login`, `scram`, `backend`, `handover` | any connection: its socket, log-in and messages |
//! | `client`, `starter` | the replication connection up to START_REPLICATION |
//! | `choice`, `session`, `control`, `publication`, `setup`, `slot_creation`, `timeline` | the checks before the stream starts, and the creation of publication and slot |
//! | `ownership`, `start_notice` | whose slot and checkpoint these are, and whether a start is the first |
//! | `recognition`, `trial` | whether the log before the position is the one that was read; `trial` reads a copy of the slot |
//! | `pooler` | a pooler between us and the server |
//! | `wal_level`, `managed` | whether the log can be decoded, and the remedies of managed services |
//! | `hold` | holds the slot while the checkpoint is read |
//! | `link` | the stream's socket: reads bytes and sends status updates |
//! | `stream` | frames in, batches out |
//! | `wire`, `pgoutput`, `tuple`, `relation`, `oversized`, `encoding` | bytes to messages and rows, pure |
//! | `assemble` | messages to change events with positions, pure |
//! | `synchronous` | keeps tailpost from acting as a synchronous standby |
//! | `monitor`, `table_watch`, `lookup` | queries while the stream runs: log end, slot, process, publication, shutdown |
//! | `stored` | the rows that the tables store, for a backfill, a replay or the clean-up |
//! | `replay_slot` | the second slot, which keeps the log for replays |
//! | `progress` | whether the stream makes progress while the log advances, pure |

mod assemble;
#[cfg(feature = "bench")]
pub mod bench;
mod bytea;
mod choice;
mod client;
mod control;
mod encoding;
mod error;
#[cfg(test)]
mod golden;
mod hold;
mod link;
mod log_end;
mod lookup;
mod managed;
mod monitor;
mod outbox_size;
mod oversized;
mod ownership;
mod pgoutput;
mod pooler;
mod preflight;
mod progress;
mod publication;
mod reader;
mod recognition;
mod relation;
mod replay_slot;
mod session;
mod setup;
mod slot_creation;
mod start_notice;
mod starter;
mod stored;
mod stream;
mod synchronous;
mod table_watch;
mod timeline;
mod trial;
mod tuple;
mod wal_level;
mod wire;

use std::sync::Arc;

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tracing::Instrument;

use crate::config;
use crate::model::position::Position;
use crate::sources::{CaptureReport, LogChannel, PipelineIdentity, Source, SourceError, SourceOptions};

use crate::sources::select::Selector;
use assemble::PgoutputAssembler;
use monitor::{PostgresMonitor, PostgresObservation, StreamState};
use session::{PostgresConnection, StreamStart};
use stream::{WalStream, WalStreamOptions};

pub use bytea::ByteaError;
pub use error::PostgresError;
pub use pgoutput::DecodeError;
pub(crate) use preflight::preflight;
pub use relation::UnknownRelation;
pub use tuple::TupleError;
pub use wire::{MessageTag, WireError};

pub(super) use bytea::parse as parse_bytea;
pub(super) use control::quote_literal;
pub(crate) use log_end::log_end;
pub(crate) use outbox_size::outbox_sizes;
pub(crate) use replay_slot::ReplaySlot;
pub(super) use stored::{Attachment, OldPartition, PostgresTables};

/// The oldest supported version, as `server_version_num`. pgoutput sends logical messages since PostgreSQL 14.
const OLDEST_VERSION: u32 = 140_000;

/// The source that reads one PostgreSQL replication slot.
#[derive(Debug)]
pub struct PostgresSource {
    config: Arc<config::Postgres>,
    identity: Arc<PipelineIdentity>,
    options: SourceOptions,
    report: CaptureReport,
    /// Why an earlier stream did not recognise the log; `None` if none has refused it.
    refused: Option<String>,
}

impl PostgresSource {
    pub fn new(
        config: Arc<config::Postgres>,
        identity: Arc<PipelineIdentity>,
        options: SourceOptions,
        report: CaptureReport,
    ) -> Self {
        Self {
            config,
            identity,
            options,
            report,
            refused: None,
        }
    }

    /// Lets `--accept-gap` accept the log that an earlier stream has refused for this reason.
    pub(crate) fn after_refusal(self, refused: Option<String>) -> Self {
        Self { refused, ..self }
    }

    async fn stream(&self, log: &mut LogChannel) -> Result<(), SourceError> {
        let selector = Selector::of_postgres(&self.config);
        let stop = log.stop.clone();
        let session = tokio::select! {
            biased; // a stop ends a connection attempt, which has handed over nothing yet
            () = stop.cancelled() => return Ok(()),
            session = Box::pin(session::open(self, &selector, log)) => session?,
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
            word,
            gap,
            left_out,
            is_against_start,
            facts,
        } = start;
        tracing::info!(
            server = starter.endpoint.address(),
            slot = self.config.slot,
            position = %position,
            pid = link.pid(),
            "streaming"
        );
        if let Some(gap) = gap {
            tracing::warn!(
                gap,
                position = %position,
                "a gap was accepted by the operator; events before this position may be missing"
            );
            log.view.gap_accepted();
        }
        log.view.starting();
        let is_diverted = log.opened(&Position::Postgres(position.clone()), word);
        let (observed_sender, observed) = watch::channel(PostgresObservation::default());
        let (lookups, requests) = lookup::channel();
        let (state, stream) = watch::channel(StreamState {
            pid: link.pid(),
            ..StreamState::default()
        });
        let monitor = PostgresMonitor {
            starter: starter.clone(),
            selector: selector.clone(),
            view: log.view.clone(),
            report: self.report.clone(),
            revision: position
                .read_by
                .as_ref()
                .and_then(|read_by| read_by.slot.as_ref()?.revision),
            stream,
        };
        let stop_monitor = CancellationToken::new();
        let watching = tokio::spawn(
            monitor
                .run(control, observed_sender, requests, stop_monitor.clone())
                .in_current_span(),
        );
        let options = WalStreamOptions {
            slot: self.config.slot.clone(),
            publication: self.config.publication.clone(),
            stall_timeout: self.options.stall_timeout,
            progress_timeout: self.options.progress_timeout,
            until: (self.options.once && !is_diverted).then_some(log_end),
            report: self.report.clone(),
            starter: (!self.config.temporary).then_some(starter),
        };
        let assembler = PgoutputAssembler::new(&database, selector.leaving_out(&left_out), position).with_facts(facts);
        let stream = WalStream::new(link, assembler, lookups, state, self.config.max_message_bytes);
        let stream = stream.against_start_until(is_against_start.then_some(log_end));
        let result = stream.run(log, observed, &options).await;
        stop_monitor.cancel();
        if let Err(error) = watching.await {
            tracing::error!(error = %error, "the task that monitors the PostgreSQL server failed");
        }
        Ok(result.map(drop)?)
    }
}

impl Source for PostgresSource {
    async fn run(self, log: &mut LogChannel) -> Result<(), SourceError> {
        log.batches.filter_echoes(!self.config.state_tables.is_empty());
        self.stream(log).await
    }
}
