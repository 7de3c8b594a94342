//! Finds traces in the state directory.

use std::path::Path;
use std::{fs, io};

use tailpost_core::report::diagnosis;
use tailpost_state::earlier_runs::{EarlierRunSearch, EarlierRunTrace, FoundTraces, TraceOrigin};
use tailpost_state::state_files::{StateFileKind, pipeline_of_settled_file};

use super::trace_from_checkpoint;
use crate::checkpoints::Document;

/// A larger file is something else than a checkpoint.
const MAX_BYTES: u64 = 16 << 20;

pub(super) fn find_earlier_runs_in_state_folder(search: &EarlierRunSearch, traces: &mut FoundTraces) {
    // An earlier image has kept its state in `data`.
    for folder in [&search.state_dir, &search.state_dir.join("data")] {
        find_earlier_runs_in(folder, search, traces);
    }
}

fn find_earlier_runs_in(folder: &Path, search: &EarlierRunSearch, traces: &mut FoundTraces) {
    let pipeline = &search.pipeline;
    let entries = match fs::read_dir(folder) {
        Ok(entries) => entries,
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => return,
        Err(error) => {
            let line = diagnosis!("the state directory `{}`: {error}", folder.display());
            return traces.unread.push(line);
        }
    };
    for path in entries.flatten().map(|entry| entry.path()) {
        let Some(file_name) = path.file_name().and_then(|name| name.to_str()) else {
            continue;
        };
        let checkpoint_of = StateFileKind::CHECKPOINTS
            .iter()
            .find_map(|kind| kind.pipeline_of(file_name))
            .filter(|name| !search.is_sibling_pipeline(name));
        let shows_run_of = checkpoint_of
            .or(pipeline_of_settled_file(file_name))
            .or(StateFileKind::StoodBy.pipeline_of(file_name));
        let place = TraceOrigin::File(path.clone());
        match checkpoint_of.and_then(|_| try_read_checkpoint(&path)) {
            Some(document) => traces.found.push(trace_from_checkpoint(document, place, pipeline)),
            // A damaged copy still shows a run. The audit log writes `settled` only after an event.
            None if shows_run_of == Some(pipeline.name.as_str()) => {
                traces.found.push(EarlierRunTrace::without_checkpoint(pipeline, place));
            }
            None => {}
        }
    }
}

/// `None` if the file is missing or holds no checkpoint.
pub(crate) fn try_read_checkpoint(path: &Path) -> Option<Document> {
    let facts = fs::metadata(path).ok()?;
    let text = (facts.is_file() && facts.len() <= MAX_BYTES).then(|| fs::read(path))?;
    Document::parse(&text.ok()?).ok()
}
