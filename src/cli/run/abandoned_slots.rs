//! Warns of the slots that deleted pipeline files have left behind.
//!
//! The state directory names each pipeline's file and slot, so the warning also comes after a restart. It ends when a
//! source of this process shows that the slot is gone or has a reader.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use tailpost_config::SourceConfig;
use tailpost_core::report::{diagnosis, log_failure};
use tailpost_factories::sources::slot_of;
use tailpost_observe::pipeline_registry::{AbandonedSlot, PipelineRegistry};
use tailpost_state::{OneLineStateFile, StateFileKind};
use tailpost_stores::checkpoints::Document;
use tailpost_stores::earlier_runs::PipelinePresence;
use tailpost_stores::leftovers::read_checkpoint_copies;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::cli::shared::pipeline_choice::pipeline_file_of_last_run;

const FIRST_PAUSE: Duration = Duration::from_secs(1);
const MAX_PAUSE: Duration = Duration::from_secs(60);
const SERVER_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) type SourcesByPipeline = BTreeMap<String, SourceConfig>;

/// Runs until `sources` closes. That channel has the pipelines that the process has files for.
pub(super) async fn watch_for_abandoned_slots(
    state_dir: PathBuf,
    mut sources: watch::Receiver<SourcesByPipeline>,
    pipeline_registry: watch::Sender<PipelineRegistry>,
) {
    let mut search = AbandonedSlotSearch {
        state_dir,
        known_sources: SourcesByPipeline::new(),
    };
    let mut pause = FIRST_PAUSE;
    loop {
        let current = sources.borrow_and_update().clone();
        let found = search.find(&current).await;
        pipeline_registry.send_if_modified(|pipeline_registry| {
            for new in found
                .iter()
                .filter(|slot| !pipeline_registry.abandoned_slots.contains(slot))
            {
                log_failure!(warn, new.text);
            }
            std::mem::replace(&mut pipeline_registry.abandoned_slots, found) != pipeline_registry.abandoned_slots
        });
        // A pipeline still drains for a while after its file has gone.
        pause = match timeout(pause, sources.changed()).await {
            Ok(Ok(())) => FIRST_PAUSE,
            Ok(Err(_)) => return,
            Err(_) => (pause * 2).min(MAX_PAUSE),
        };
    }
}

struct AbandonedSlotSearch {
    state_dir: PathBuf,
    /// Also has the sources of deleted files, while their pipelines have a checkpoint here.
    known_sources: SourcesByPipeline,
}

impl AbandonedSlotSearch {
    async fn find(&mut self, current: &SourcesByPipeline) -> Vec<AbandonedSlot> {
        let copies = Vec::from_iter(read_checkpoint_copies(&self.state_dir));
        self.known_sources
            .retain(|name, _| copies.iter().any(|copy| copy.pipeline == *name));
        self.known_sources.extend(current.clone());
        let mut found = Vec::new();
        for copy in copies.iter().filter(|copy| !current.contains_key(&copy.pipeline)) {
            found.extend(self.detect_abandoned_slot(copy, current).await);
        }
        found
    }

    async fn detect_abandoned_slot(&self, copy: &Document, current: &SourcesByPipeline) -> Option<AbandonedSlot> {
        let pipeline = &copy.pipeline;
        let slot = copy.position.reader_identity()?.file.slot.as_ref()?;
        let note = OneLineStateFile::new(&self.state_dir, pipeline, StateFileKind::PipelineFile);
        let file = note.read()?;
        let is_renamed = current
            .values()
            .any(|source| slot_of(source).is_some_and(|own| own.name() == slot.name));
        if is_renamed
            || pipeline_file_of_last_run(pipeline, &self.state_dir).is_some()
            || PipelinePresence::is_registered_as_running(&self.state_dir, pipeline)
            || self.query_if_slot_is_idle(copy).await == Some(false)
        {
            return None;
        }
        let text = diagnosis!(
            "{slot} was left behind, and makes the server keep its log: pipeline `{pipeline}` is no longer in `{file}`"
        )
        .with_remedy(format!(
            "put the file back, or run `tailpost remove` with a copy of it. Without the file, SELECT \
             pg_drop_replication_slot('{}') gives up the slot's events. If the slot is gone or the pipeline has \
             moved, delete `{}`",
            slot.name,
            note.path.display()
        ));
        Some(AbandonedSlot {
            slot: slot.name.clone(),
            pipeline: pipeline.clone(),
            text,
        })
    }

    /// `None` if no known source reaches the slot's server.
    async fn query_if_slot_is_idle(&self, copy: &Document) -> Option<bool> {
        for source in self
            .known_sources
            .get(&copy.pipeline)
            .into_iter()
            .chain(self.known_sources.values())
        {
            if let Some(slot) = slot_of(source)
                && let Ok(Some(is_idle)) = timeout(SERVER_TIMEOUT, slot.is_idle(&copy.position)).await
            {
                return Some(is_idle);
            }
        }
        None
    }
}
