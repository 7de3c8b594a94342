//! Prints the records that a pipeline would publish to standard output. Only the source and the processors run; there
//! is no real sink and no checkpoint.
//!
//! Nothing on the servers is changed or retained. PostgreSQL is read through a temporary slot, and MySQL with a server
//! id and a lock that only this run uses.

use std::sync::Arc;

use tokio_util::sync::CancellationToken;
use tracing::Instrument;

use super::parts::Parts;
use super::pipeline_sink::PipelineSink;
use super::sink_progress::SinkIndex;
use super::source_maker::SourceMaker;
use super::{PipelineError, Supervisor};
use crate::config::{self, Checkpoint, MysqlStart, Pipeline, Start};
use crate::model::acks::Acks;
use crate::model::position::Position;
use crate::sinks::{AnySink, SinkError, SinkParts};
use crate::sources::backfill::BackfillPurpose;
use crate::sources::{LogChannel, OperatorWord, PipelineIdentity, SourceError, SourceOptions};
use crate::status::PipelineStatus;
use crate::stores::audit::Journal;
use crate::stores::checkpoints::{CheckpointError, CheckpointStore};

/// Prints new events until stopped. `closed` is cancelled when the reader of standard output goes away, which is not a
/// failure.
///
/// # Errors
/// Any error that would also end the pipeline. A lost connection is an error too, because events would be missed.
pub(crate) async fn tail(
    pipeline: Pipeline,
    stop: CancellationToken,
    closed: CancellationToken,
) -> Result<(), PipelineError> {
    let span = tracing::info_span!("tail", name = pipeline.name);
    let pipeline = without_traces(pipeline, "tail");
    let status = crate::supervisor::status_of(&pipeline);
    let parts = TailParts {
        source: SourceMaker::new(visitor(&pipeline, "tail"), &pipeline.source, BackfillPurpose::None),
        sink: SinkParts::for_tail(closed),
        status: Arc::clone(&status),
    };
    run_without_checkpoint(parts, pipeline, &status, false, stop)
        .instrument(span)
        .await
}

/// An identity with a unique name, because the real pipeline may be running and holding its own lock.
pub(super) fn visitor(pipeline: &Pipeline, command: &str) -> PipelineIdentity {
    let name = format!("{} {command} {:08x}", pipeline.name, rand::random::<u32>());
    PipelineIdentity::visiting(name, pipeline)
}

/// Runs a pipeline that has no audit log, and whose parts store no position. With `once`, it ends at the end of the log.
pub(super) async fn run_without_checkpoint(
    parts: impl Parts<Store = Nowhere>,
    pipeline: Pipeline,
    status: &Arc<PipelineStatus>,
    once: bool,
    stop: CancellationToken,
) -> Result<(), PipelineError> {
    let supervisor = Supervisor {
        parts: Arc::new(parts),
        sinks: PipelineSink::all(&pipeline, status),
        pipeline,
        once,
        word: OperatorWord::Nothing,
        journal: Journal::default(),
        status: Arc::clone(status),
        stop,
    };
    supervisor.run().await
}

/// Changes the pipeline so that it starts at the end of the log and has no side effects. The leading sink's settings
/// still shape the records. `command` becomes a part of the temporary slot's name.
pub(super) fn without_traces(mut pipeline: Pipeline, command: &str) -> Pipeline {
    pipeline.further_sinks = Vec::new();
    pipeline.checkpoint = Checkpoint::File;
    pipeline.audit = None;
    pipeline.dispatches = None;
    pipeline.sink.set_at_least_once();
    if let Some(dead_letter) = &mut pipeline.dead_letter {
        dead_letter.notify = None;
    }
    match &mut pipeline.source {
        config::SourceConfig::Postgres(postgres) => {
            postgres.slot = format!("tailpost_{command}_{:08x}", rand::random::<u32>());
            postgres.temporary = true;
            postgres.create = false;
            postgres.failover = false;
            postgres.start = Start::Latest;
        }
        config::SourceConfig::Mysql(mysql) => {
            // Pick a large random server id, because people give small ids to their servers and pipelines.
            mysql.server_id = rand::random_range(u32::MAX / 2..u32::MAX);
            mysql.start = MysqlStart::Latest;
        }
    }
    pipeline
}

struct TailParts {
    source: SourceMaker,
    sink: SinkParts,
    status: Arc<PipelineStatus>,
}

impl Parts for TailParts {
    type Store = Nowhere;
    type Sink = AnySink;

    fn store(&self) -> Result<Nowhere, CheckpointError> {
        Ok(Nowhere(None))
    }

    fn sink(&self, _sink_index: SinkIndex, acks: Acks) -> Result<AnySink, SinkError> {
        self.sink.make(acks, &self.status)
    }

    async fn source(&self, options: SourceOptions, log: &mut LogChannel) -> Result<(), SourceError> {
        self.source.run(options, log).await
    }
}

/// A checkpoint store that stores nothing. It holds the position to start from, if there is one.
pub(super) struct Nowhere(pub(super) Option<Position>);

impl CheckpointStore for Nowhere {
    async fn load(&mut self) -> Result<Option<Position>, CheckpointError> {
        Ok(self.0.clone())
    }

    async fn save(&mut self, _position: &Position) -> Result<(), CheckpointError> {
        Ok(())
    }
}
