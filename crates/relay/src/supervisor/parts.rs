//! The parts that the supervisor needs: the checkpoint store once, and a new source and new sinks for each session.

use std::future::Future;
use std::sync::Arc;

use tailpost_config::Pipeline;
use tailpost_core::acks::Acks;
use tailpost_core::position::Checkpoint;
use tailpost_processors::ProcessorChain;
use tailpost_sink::{Sink, SinkError};
use tailpost_source::{LogChannel, ReadAhead, SourceError, SourceOptions};
use tailpost_stores::checkpoints::{CheckpointError, CheckpointStore};
use tailpost_stores::delivered::DeliveryNotes;
use tailpost_stores::sequences::PipelineSequenceNumbers;

use crate::relay::standings::SinkIndex;

/// Creates the checkpoint store, source, processors and sinks for the supervisor.
pub trait PartsFactory: Send + Sync + 'static {
    type Store: CheckpointStore;
    type Sink: Sink;

    /// Opens the checkpoint store. Called once per run of the pipeline.
    fn open_checkpoint_store(&self) -> Result<Self::Store, CheckpointError>;

    /// Called when a session starts, with the checkpoint that it starts from.
    fn on_session_start(&self, _from: Option<&Checkpoint>) {}

    /// The store of the `validate` processors' numbers; `None` if they keep none.
    fn sequence_numbers(&self) -> Option<Arc<PipelineSequenceNumbers>> {
        None
    }

    /// The notes of delivered rows; `None` if no rows are marked or deleted.
    fn delivery_notes(&self) -> Option<Arc<DeliveryNotes>> {
        None
    }

    /// The read-ahead that the source shares with other pipelines.
    fn read_ahead(&self) -> ReadAhead {
        ReadAhead::default()
    }

    /// Creates the chain of processors for this pipeline's sink.
    fn create_processor_chain(&self, pipeline: &Pipeline) -> ProcessorChain {
        ProcessorChain::new(pipeline)
    }

    /// Creates the sink with this index. The sink reports its deliveries to `acks`.
    fn create_sink(&self, sink_index: SinkIndex, acks: Acks) -> Result<Self::Sink, SinkError>;

    /// Runs the source for the duration of one database connection.
    fn run_source(
        &self,
        options: SourceOptions,
        log: &mut LogChannel,
    ) -> impl Future<Output = Result<(), SourceError>> + Send;
}
