//! Keeps over a restart which events a replica of a target lacks, and which a failover or a changed schema id has lost.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tailpost_config::{Pipeline, QueueTarget, RedisTopology};
use tailpost_core::report::{diagnosis, log_failure};
use tailpost_facts::{PipelineHandles, SinkHandles, TargetLoss, TargetLossState, TargetLossStore};
use tailpost_state::{OneLineStateFile, StateFileKind};

const SAVE_EVERY: Duration = Duration::from_millis(500);

/// Saves once more when it is dropped.
pub(super) struct TargetLossNote {
    note: Mutex<OneLineStateFile>,
    is_failing: AtomicBool,
    /// The sinks that watch their target's replicas, or their schemas' ids.
    sinks: Vec<Arc<SinkHandles>>,
}

impl TargetLossNote {
    /// Gives the sinks the losses that an earlier process has saved. Returns `None` if no sink can notice a loss.
    pub(super) fn restore(pipeline: &Pipeline, state_dir: &Path, handles: &Arc<PipelineHandles>) -> Option<Arc<Self>> {
        let sinks: Vec<_> = pipeline
            .single_sink_pipelines()
            .zip(&handles.sinks)
            .filter(|(single, _)| has_sentinels(single) || single.sink.encoding().is_set())
            .map(|(_, sink)| Arc::clone(sink))
            .collect();
        let first = sinks.first()?;
        let note = OneLineStateFile::new(state_dir, &pipeline.name, StateFileKind::Failover);
        let saved = note.read_json_or_default::<Vec<TargetLossState>>();
        if saved.is_err() {
            for sink in &sinks {
                sink.losses.report_loss(TargetLoss::UnreadableNote {
                    file: note.path.display().to_string(),
                });
            }
        }
        for state in saved.unwrap_or_default() {
            // An edit may have renamed the sink.
            let sink = sinks.iter().find(|sink| sink.id == state.sink).unwrap_or(first);
            sink.losses.restore_loss_state(state);
        }
        let store = Arc::new(Self {
            note: Mutex::new(note),
            is_failing: AtomicBool::new(false),
            sinks,
        });
        for sink in &store.sinks {
            sink.losses.set_loss_store(Arc::<Self>::downgrade(&store));
        }
        Some(store)
    }

    /// Never returns.
    pub(super) async fn save_periodically(self: Arc<Self>) {
        loop {
            tokio::time::sleep(SAVE_EVERY).await;
            self.save();
        }
    }
}

impl TargetLossStore for TargetLossNote {
    fn save(&self) {
        let note = self.note.lock().unwrap_or_else(PoisonError::into_inner);
        let states: Vec<_> = self.sinks.iter().filter_map(|sink| sink.losses.loss_state()).collect();
        let failure = note.write_json(&states).err().filter(|_| !states.is_empty());
        if let (false, Some(error)) = (self.is_failing.swap(failure.is_some(), Ordering::Relaxed), failure) {
            log_failure!(
                warn,
                diagnosis!(
                    "cannot save the warning of possible losses to its file, so a restart would forget the warning"
                )
                .with_remedy("follow that warning's remedy before a restart, and make the state directory writable"),
                %error,
                file = %note.path.display()
            );
        }
    }
}

impl Drop for TargetLossNote {
    fn drop(&mut self) {
        self.save();
    }
}

fn has_sentinels(pipeline: &Pipeline) -> bool {
    matches!(pipeline.sink.queue_target(), Some(QueueTarget::Redis(redis))
        if matches!(redis.topology, RedisTopology::Sentinel(_)) && !redis.exactly_once)
}
