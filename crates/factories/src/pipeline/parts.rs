//! Builds the checkpoint store, the source and the sinks that a pipeline file names.

use std::path::PathBuf;
use std::sync::Arc;

use tailpost_config::Pipeline;
use tailpost_core::acks::Acks;
use tailpost_core::position::Checkpoint;
use tailpost_facts::{PipelineHandles, SinkHandles};
use tailpost_processors::ProcessorChain;
use tailpost_relay::supervisor::{PartsFactory, SinkIndex};
use tailpost_sink::SinkError;
use tailpost_sink_kafka::make_checkpoint_writer;
use tailpost_source::backfill_plan::BackfillPurpose;
use tailpost_source::{LogChannel, PipelineIdentity, ReadAhead, SourceError, SourceOptions};
use tailpost_state::earlier_runs::EarlierRunSearch;
use tailpost_stores::checkpoints::{AnyCheckpointStore, CheckpointError};
use tailpost_stores::delivered::{DeliveryNotes, StoreWithNotes};
use tailpost_stores::earlier_runs::{StoreWithLocalCopy, StoredTraces};
use tailpost_stores::sequences::{PipelineSequenceNumbers, StoreWithSequences};
use tokio_util::sync::CancellationToken;

use super::RunOptions;
use super::upkeep::MaintenanceTasks;
use crate::checkpoint_choice::StoreThatMovesAtStop;
use crate::sinks::{AnySink, SinkFactory};
use crate::sources::SourceFactory;

/// The real parts of a pipeline, as configured in its pipeline file.
pub(super) struct PipelineParts {
    pipeline: Pipeline,
    source: SourceFactory,
    /// For each sink, its settings and its handles.
    sinks: Vec<(SinkFactory, Arc<SinkHandles>)>,
    /// The stored per-aggregate sequence numbers; `None` if no processor needs them.
    sequences: Option<Arc<PipelineSequenceNumbers>>,
    notes: Option<Arc<DeliveryNotes>>,
    state_dir: PathBuf,
    read_ahead: ReadAhead,
    stop: CancellationToken,
}

impl PipelineParts {
    pub(super) fn new(
        pipeline: &Pipeline,
        handles: &PipelineHandles,
        file: PathBuf,
        options: RunOptions,
        maintenance: &mut MaintenanceTasks,
        stop: CancellationToken,
    ) -> Self {
        let state_dir = options.state_dir;
        let read_ahead = options.read_ahead;
        let traces = EarlierRunSearch {
            pipeline: pipeline.clone(),
            state_dir: state_dir.clone(),
            neighbours: options.neighbours,
            reader: &StoredTraces::Everywhere,
        };
        let identity = PipelineIdentity::for_run(traces, file, options.flag)
            .with_first_start_judge(options.judge_first_start)
            .with_delete_unpublished_trigger(maintenance.give_up.take());
        let sinks = pipeline
            .single_sink_pipelines()
            .map(|single| SinkFactory::with_holds(&single, &state_dir));
        Self {
            sinks: sinks.zip(handles.sinks.iter().cloned()).collect(),
            pipeline: pipeline.clone(),
            source: SourceFactory::new(
                identity,
                &pipeline.source,
                BackfillPurpose::Pipeline(Box::new(pipeline.clone())),
            ),
            sequences: pipeline
                .has_stateful_validation_rules()
                .then(|| Arc::new(PipelineSequenceNumbers::new(&state_dir, &pipeline.name))),
            notes: maintenance.notes.clone(),
            state_dir,
            read_ahead,
            stop,
        }
    }
}

impl PartsFactory for PipelineParts {
    type Store = StoreWithSequences<StoreWithNotes<StoreWithLocalCopy<StoreThatMovesAtStop>>>;
    type Sink = AnySink;

    fn open_checkpoint_store(&self) -> Result<Self::Store, CheckpointError> {
        let store = AnyCheckpointStore::open(&self.pipeline, &self.state_dir, make_checkpoint_writer)?;
        let store = StoreThatMovesAtStop::new(store, &self.pipeline, self.state_dir.clone(), self.stop.clone());
        let store = StoreWithLocalCopy::new(store, &self.pipeline, &self.state_dir);
        let store = StoreWithNotes {
            store,
            notes: self.delivery_notes(),
        };
        // With exactly-once delivery, the relay writes the sequence numbers itself before the sink commits.
        let sequences = self.sequences.clone().filter(|_| !self.pipeline.sink.is_exactly_once());
        Ok(StoreWithSequences { store, sequences })
    }

    fn sequence_numbers(&self) -> Option<Arc<PipelineSequenceNumbers>> {
        self.sequences.clone()
    }

    fn on_session_start(&self, from: Option<&Checkpoint>) {
        if let Some(sequences) = &self.sequences {
            sequences.begin_session(from);
        }
        if let Some(notes) = &self.notes {
            notes.begin_session(from);
        }
    }

    fn delivery_notes(&self) -> Option<Arc<DeliveryNotes>> {
        self.notes.clone()
    }

    fn read_ahead(&self) -> ReadAhead {
        self.read_ahead.clone()
    }

    fn create_processor_chain(&self, pipeline: &Pipeline) -> ProcessorChain {
        let mut chain =
            ProcessorChain::with_unprefixed_id_outbox(pipeline, self.source.identity().outbox_with_unprefixed_ids());
        if let Some(sequences) = &self.sequences {
            chain.load_sequence_numbers(|rule, capacity| {
                sequences.load_sequence_numbers(pipeline.sink.id(), rule, capacity)
            });
        }
        chain
    }

    fn create_sink(&self, sink_index: SinkIndex, acks: Acks) -> Result<AnySink, SinkError> {
        let (sink, handles) = &self.sinks[sink_index];
        sink.create_sink(acks, handles)
    }

    async fn run_source(&self, options: SourceOptions, log: &mut LogChannel) -> Result<(), SourceError> {
        self.source.run(options, log).await
    }
}
