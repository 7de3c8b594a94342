//! Tells the next run that this one has sent nothing after its checkpoint. If a target then drops a later event as a repeat,
//! two different events have one id.

use std::path::Path;

use tailpost_config::{Pipeline, QueueTarget, SinkConfig};
use tailpost_facts::{LastRun, PipelineHandles};
use tailpost_state::{OneLineStateFile, StateFileKind};

const RUNNING: &str = "not yet";

pub(super) struct CleanStopMarker(OneLineStateFile);

impl CleanStopMarker {
    /// Gives the last run's note to the pipeline. Returns `None` if no target of the pipeline says what it drops.
    pub(super) fn record_run_start(pipeline: &Pipeline, state_dir: &Path, handles: &PipelineHandles) -> Option<Self> {
        let mut targets = pipeline.sinks().filter_map(SinkConfig::queue_target);
        targets.find(|target| matches!(target, QueueTarget::Nats(_)))?;
        let note = OneLineStateFile::new(state_dir, &pipeline.name, StateFileKind::Drained);
        handles.overlap.set_last_run(match note.read() {
            None => LastRun::Unknown,
            Some(line) if line == RUNNING => LastRun::Interrupted,
            Some(position) => LastRun::DrainedAt(position),
        });
        note.write_best_effort(RUNNING);
        Some(Self(note))
    }

    /// Leaves the note, unless an event is still in flight. Call this after the last save.
    pub(super) fn record_clean_stop_if_drained(self, handles: &PipelineHandles) {
        let mut totals = handles.sinks.iter().map(|sink| sink.counts.totals());
        let is_drained = totals.all(|totals| totals.events_to_reread_on_restart() == 0);
        if let Some(saved) = handles.delivered.saved().filter(|_| is_drained) {
            self.0.write_best_effort(&saved.to_string());
        }
    }
}
