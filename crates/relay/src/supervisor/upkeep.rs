//! Background tasks that look after the database: the cleanup, and the slot that keeps the log for replays.

use std::path::Path;
use std::sync::Arc;

use tailpost_cleanup::{OutboxCleaner, prepare_delete_unpublished};
use tailpost_config::Pipeline;
use tailpost_core::report::shell::pipeline_arguments;
use tailpost_core::status::PipelineStatus;
use tailpost_factories::sources;
use tailpost_factories::sources::ReplaySlot;
use tailpost_source::ownership::DeleteUnpublishedTrigger;
use tailpost_stores::delivered::DeliveryNotes;
use tailpost_stores::earlier_runs::SchemaIdNote;
use tailpost_stores::shared;
use tokio::task::JoinSet;
use tracing::Instrument;

use super::RunOptions;
use super::loss_note::TargetLossNote;

#[derive(Default)]
pub(super) struct MaintenanceTasks {
    /// `None` if the pipeline has no cleanup.
    pub(super) notes: Option<Arc<DeliveryNotes>>,
    pub(super) give_up: Option<DeleteUnpublishedTrigger>,
    endless: JoinSet<()>,
    /// The search for settings under which a server drops what it has acknowledged.
    warnings: JoinSet<()>,
    /// Ends last, because the other tasks need the notes.
    keeping_notes: JoinSet<()>,
    giving_up: JoinSet<()>,
    /// `None` unless the slot is moved only at the end of the run.
    replay_slot: Option<ReplaySlot>,
}

impl MaintenanceTasks {
    /// Starts the tasks that the pipeline file asks for.
    pub(super) fn start(pipeline: &Pipeline, file: &Path, options: &RunOptions, status: &Arc<PipelineStatus>) -> Self {
        let mut maintenance = Self::default();
        maintenance
            .warnings
            .spawn(tailpost_factories::sinks::warn_of_risky_settings(pipeline.clone()).in_current_span());
        maintenance
            .warnings
            .spawn(shared::warn_of_data_loss_settings(pipeline.clone()).in_current_span());
        if let Some(note) = TargetLossNote::restore(pipeline, &options.state_dir, status) {
            maintenance.endless.spawn(note.save_periodically().in_current_span());
        }
        if let Some(note) = SchemaIdNote::restore(pipeline, &options.state_dir) {
            maintenance
                .endless
                .spawn(note.compare_and_save_periodically().in_current_span());
        }
        if let Some((context, keeping)) = sources::cleanup_of(pipeline, &options.state_dir, status) {
            maintenance.keeping_notes.spawn(keeping.in_current_span());
            let (give_up, giving_up) = prepare_delete_unpublished(context.clone());
            maintenance.giving_up.spawn(giving_up.in_current_span());
            (maintenance.notes, maintenance.give_up) = (Some(context.delivered_row_store()), Some(give_up));
            if !options.once {
                let arguments = pipeline_arguments(file, &options.state_dir);
                maintenance
                    .endless
                    .spawn(OutboxCleaner::new(context, arguments).run().in_current_span());
            }
        }
        if let Some(slot) = sources::slot_of(&pipeline.source).and_then(|slot| slot.replay_slot(status)) {
            if options.once {
                maintenance.replay_slot = Some(slot);
            } else {
                drop(maintenance.endless.spawn(slot.advance_periodically().in_current_span()));
            }
        }
        maintenance
    }

    /// Does the work that a run with `--once` must not leave behind.
    pub(super) async fn finish_pending_work(&mut self) {
        self.giving_up.join_next().await;
        if let Some(slot) = &self.replay_slot {
            slot.advance_once(&mut None).await;
        }
    }

    pub(super) async fn shutdown(mut self) {
        self.giving_up.shutdown().await;
        self.endless.shutdown().await;
        self.keeping_notes.shutdown().await;
    }
}
