//! Searches the state directory and the servers for traces of earlier runs, and leaves such traces for later runs.

mod copy;
pub(crate) mod folder;
mod presence;
mod schema_ids;
mod servers;

use std::path::Path;

pub use copy::StoreWithLocalCopy;
use futures_util::future::BoxFuture;
pub use presence::PipelinePresence;
pub use schema_ids::SchemaIdNote;
use tailpost_config::Pipeline;
use tailpost_core::position::Checkpoint;
use tailpost_state::earlier_runs::{
    EarlierRunSearch, EarlierRunTrace, FoundTraces, TraceOrigin, TraceReader, TracedCheckpoint,
};

use crate::checkpoints::{self, Document};

/// The places that a search reads.
#[derive(Debug)]
pub enum StoredTraces {
    /// The state directory, and the stores that the pipeline file can reach.
    Everywhere,
    /// Only the state directory, for a search while the stores are known not to answer.
    OnDisk,
}

impl TraceReader for StoredTraces {
    fn find_traces<'a>(&self, search: &'a EarlierRunSearch) -> BoxFuture<'a, FoundTraces> {
        let asks_servers = matches!(self, Self::Everywhere);
        Box::pin(async move {
            let mut traces = FoundTraces::default();
            if asks_servers {
                traces = servers::find_earlier_runs_in_stores(&search.pipeline, &search.state_dir).await;
            }
            folder::find_earlier_runs_in_state_folder(search, &mut traces);
            traces
        })
    }

    fn peek_checkpoint<'a>(&self, search: &'a EarlierRunSearch) -> BoxFuture<'a, Option<Checkpoint>> {
        Box::pin(async move {
            let document = checkpoints::peek_checkpoint(&search.pipeline, &search.state_dir).await;
            Some(document.ok()??.position)
        })
    }

    fn read_checkpoint_file(&self, path: &Path) -> Option<Checkpoint> {
        Some(folder::try_read_checkpoint(path)?.position)
    }
}

/// `finder` is the pipeline that searches.
fn trace_from_checkpoint(document: Document, place: TraceOrigin, finder: &Pipeline) -> EarlierRunTrace {
    EarlierRunTrace {
        pipeline: document.pipeline,
        place,
        read_by: document.position.reader_identity().cloned(),
        checkpoint: Some(TracedCheckpoint {
            source: document.source,
            position: document.position,
            can_resume: !finder.sink.is_exactly_once(),
            is_final: document.is_final,
        }),
    }
}
