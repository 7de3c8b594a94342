//! Background tasks that look after the database: the clean-up, and the slot that keeps the log for replays.

use std::sync::Arc;

use tokio::task::JoinSet;
use tracing::Instrument;

use crate::config::{Pipeline, SourceConfig};
use crate::model::status::PipelineStatus;
use crate::sources::cleanup::Cleaner;
use crate::sources::postgres;

/// Starts the tasks that the pipeline file asks for. They run until the set is shut down.
pub(super) fn start(pipeline: &Pipeline, status: &Arc<PipelineStatus>) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    if let Some(cleanup) = &pipeline.cleanup {
        let cleaner = Cleaner {
            source: pipeline.source.clone(),
            cleanup: cleanup.clone(),
            status: Arc::clone(status),
        };
        tasks.spawn(cleaner.run().in_current_span());
    }
    if let SourceConfig::Postgres(source) = &pipeline.source
        && let Some(keep) = source.replay_keep
    {
        tasks.spawn(postgres::keep_behind(source.as_ref().clone(), keep, Arc::clone(status)).in_current_span());
    }
    tasks
}
