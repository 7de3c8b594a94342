//! Prints the records that a pipeline would publish to standard output. Only the source and the processors run; there
//! is no real sink and no checkpoint.
//!
//! Nothing on the servers is changed or retained. PostgreSQL is read through a temporary slot, and MySQL with a server
//! id and a lock that only this run uses.

use std::sync::Arc;

use tokio_util::sync::CancellationToken;
use tracing::Instrument;

use crate::config::{self, Checkpoint, MysqlStart, Pipeline, Start};
use crate::model::position::Position;
use crate::model::status::PipelineStatus;
use crate::sinks::{AnySink, SinkError, SinkParts};
use crate::sources::{LogChannel, OperatorWord, SourceError, SourceOptions};
use crate::stores::audit::Journal;
use crate::stores::checkpoints::{CheckpointError, CheckpointStore};

use super::parts::{Parts, SourceMaker};
use super::pipeline_sink::PipelineSink;
use super::reach::SinkIndex;
use super::supervise::{PipelineError, Supervisor};
use crate::model::acks::Acks;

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
    let pipeline = without_traces(pipeline);
    let status = crate::relay::status_of(&pipeline);
    let parts = TailParts {
        // Use a unique name for the MySQL lock, because the real pipeline may be running and holding its own lock.
        name: format!("{} tail {:08x}", pipeline.name, rand::random::<u32>()),
        source: SourceMaker::new(&pipeline.source),
        sink: SinkParts::for_tail(closed),
        status: Arc::clone(&status),
    };
    let supervisor = Supervisor {
        parts: Arc::new(parts),
        sinks: PipelineSink::all(&pipeline, &status),
        pipeline,
        once: false,
        word: OperatorWord::Nothing,
        journal: Journal::default(),
        status,
        stop,
    };
    supervisor.run().instrument(span).await
}

/// Changes the pipeline so that it starts at the end of the log and has no side effects. The leading sink's settings
/// still shape the records.
fn without_traces(mut pipeline: Pipeline) -> Pipeline {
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
            postgres.slot = format!("tailpost_tail_{:08x}", rand::random::<u32>());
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
    name: String,
    source: SourceMaker,
    sink: SinkParts,
    status: Arc<PipelineStatus>,
}

impl Parts for TailParts {
    type Store = Nowhere;
    type Sink = AnySink;

    fn store(&self) -> Result<Nowhere, CheckpointError> {
        Ok(Nowhere)
    }

    fn sink(&self, _sink_index: SinkIndex, acks: Acks) -> Result<AnySink, SinkError> {
        self.sink.make(acks, &self.status)
    }

    async fn source(&self, options: SourceOptions, log: &mut LogChannel) -> Result<(), SourceError> {
        self.source.run(&self.name, options, log).await
    }
}

/// A checkpoint store that stores nothing.
struct Nowhere;

impl CheckpointStore for Nowhere {
    async fn load(&mut self) -> Result<Option<Position>, CheckpointError> {
        Ok(None)
    }

    async fn save(&mut self, _position: &Position) -> Result<(), CheckpointError> {
        Ok(())
    }
}
