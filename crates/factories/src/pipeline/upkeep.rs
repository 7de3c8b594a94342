//! Background tasks that look after the database: the marks, the cleanup, and the slot that keeps the log for replays.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tailpost_config::Pipeline;
use tailpost_core::report::shell::pipeline_arguments;
use tailpost_delivered_rows::{OutboxCleaner, RowMarker, open_delivery_notes, prepare_delete_unpublished};
use tailpost_facts::PipelineHandles;
use tailpost_source::SourceError;
use tailpost_source::ownership::DeleteUnpublishedTrigger;
use tailpost_stores::delivered::DeliveryNotes;
use tailpost_stores::earlier_runs::SchemaIdNote;
use tailpost_stores::shared;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tracing::Instrument;

use super::RunOptions;
use super::loss_note::TargetLossNote;
use crate::sources::{self, ReplaySlot};

/// How long a start waits for the check of the marks, and a stop for the pending marks.
const MARKS_TIMEOUT: Duration = Duration::from_secs(10);

/// Refuses marks that could change or repeat an event. If the database cannot tell now, the marker refuses them later.
pub(super) async fn refuse_unsafe_marks(pipeline: &Pipeline, state_dir: &Path) -> Result<(), SourceError> {
    match sources::marks_of(pipeline, state_dir) {
        Some(marks) => timeout(MARKS_TIMEOUT, marks.refuse_unsafe_marks())
            .await
            .unwrap_or(Ok(())),
        None => Ok(()),
    }
}

#[derive(Default)]
pub(super) struct MaintenanceTasks {
    /// `None` if the pipeline neither marks nor deletes rows.
    pub(super) notes: Option<Arc<DeliveryNotes>>,
    pub(super) give_up: Option<DeleteUnpublishedTrigger>,
    endless: JoinSet<()>,
    /// The search for settings under which a server drops what it has acknowledged.
    warnings: JoinSet<()>,
    /// Ends last, because the other tasks need the notes.
    keeping_notes: JoinSet<()>,
    giving_up: JoinSet<()>,
    marker: Option<RowMarker>,
    marking: JoinSet<()>,
    /// Tells the marker that no further rows come.
    finish_marking: CancellationToken,
    /// `None` unless the slot is moved only at the end of the run.
    replay_slot: Option<ReplaySlot>,
}

impl MaintenanceTasks {
    /// Starts the tasks that the pipeline file asks for.
    pub(super) fn start(
        pipeline: &Pipeline,
        file: &Path,
        options: &RunOptions,
        handles: &Arc<PipelineHandles>,
    ) -> Self {
        let mut maintenance = Self::default();
        maintenance
            .warnings
            .spawn(crate::sinks::warn_of_risky_settings(pipeline.clone()).in_current_span());
        maintenance
            .warnings
            .spawn(shared::warn_of_data_loss_settings(pipeline.clone()).in_current_span());
        if let Some(note) = TargetLossNote::restore(pipeline, &options.state_dir, handles) {
            maintenance.endless.spawn(note.save_periodically().in_current_span());
        }
        if let Some(note) = SchemaIdNote::restore(pipeline, &options.state_dir) {
            maintenance
                .endless
                .spawn(note.compare_and_save_periodically().in_current_span());
        }
        if pipeline.tracks_delivered_rows() {
            maintenance.start_marks_and_cleanup(pipeline, file, options, handles);
        }
        if let Some(slot) = sources::slot_of(&pipeline.source).and_then(|slot| slot.replay_slot(handles)) {
            if options.once {
                maintenance.replay_slot = Some(slot);
            } else {
                drop(maintenance.endless.spawn(slot.advance_periodically().in_current_span()));
            }
        }
        maintenance
    }

    fn start_marks_and_cleanup(
        &mut self,
        pipeline: &Pipeline,
        file: &Path,
        options: &RunOptions,
        handles: &Arc<PipelineHandles>,
    ) {
        let arguments = pipeline_arguments(file, &options.state_dir);
        let (notes, keeping) = open_delivery_notes(pipeline, &options.state_dir, handles);
        self.keeping_notes.spawn(keeping.in_current_span());
        if let Some(context) = sources::marks_of(pipeline, &options.state_dir) {
            let marker = RowMarker::new(context, Arc::clone(&notes), Arc::clone(handles), arguments.clone());
            self.marking
                .spawn(marker.clone().run(self.finish_marking.clone()).in_current_span());
            self.marker = Some(marker);
        }
        if let Some(context) = sources::cleanup_with_notes(pipeline, &options.state_dir, handles, &notes) {
            let (give_up, giving_up) = prepare_delete_unpublished(context.clone());
            self.giving_up.spawn(giving_up.in_current_span());
            self.give_up = Some(give_up);
            if !options.once {
                self.endless
                    .spawn(OutboxCleaner::new(context, arguments).run().in_current_span());
            }
        }
        self.notes = Some(notes);
    }

    /// Does the work that a run with `--once` must not leave behind.
    pub(super) async fn finish_pending_work(&mut self) {
        self.giving_up.join_next().await;
        self.finish_marking.cancel();
        self.marking.join_next().await;
        if let Some(slot) = &self.replay_slot {
            slot.advance_once(&mut None).await;
        }
    }

    pub(super) async fn shutdown(mut self) {
        self.giving_up.shutdown().await;
        self.endless.shutdown().await;
        self.finish_marking.cancel();
        let _ = timeout(MARKS_TIMEOUT, self.marking.join_next()).await;
        self.marking.shutdown().await;
        if let Some(marker) = &self.marker {
            let _ = timeout(MARKS_TIMEOUT, marker.report_remaining_marks()).await;
        }
        self.keeping_notes.shutdown().await;
    }
}
