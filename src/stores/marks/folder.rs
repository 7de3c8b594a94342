//! Finds marks in the state folder.

use std::fs;
use std::io;
use std::path::Path;

use super::{EarlierRunMark, EarlierRunSearch, FoundMarks, MarkOrigin, StateFileKind};
use crate::stores::checkpoints::Document;

/// A checkpoint, its copy, and a checkpoint that `position import` has moved to a server.
pub(in crate::stores) const CHECKPOINT_ENDINGS: [&str; 3] = ["json", "json.copy", "json.moved"];
/// A larger file is something else than a checkpoint.
const MOST_BYTES: u64 = 16 << 20;

pub(super) fn find_earlier_runs_in_state_folder(search: &EarlierRunSearch, marks: &mut FoundMarks) {
    let (pipeline, folder) = (&search.pipeline, &search.state_dir);
    let entries = match fs::read_dir(folder) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return,
        Err(error) => {
            let line = format!("the state folder `{}`: {error}", folder.display());
            return marks.unread.push(line);
        }
    };
    for path in entries.flatten().map(|entry| entry.path()) {
        let file_name = path.file_name().and_then(|name| name.to_str());
        let Some((name, ending)) = file_name.and_then(split_pipeline_name_and_suffix) else {
            continue;
        };
        let is_checkpoint = CHECKPOINT_ENDINGS.contains(&ending) && !search.is_sibling_pipeline(name);
        let place = MarkOrigin::File(path.clone());
        let shows_run = is_checkpoint || ending.ends_with(".settled") || ending == StateFileKind::StoodBy.file_suffix();
        match is_checkpoint.then(|| try_read_checkpoint(&path)).flatten() {
            Some(document) => marks
                .found
                .push(EarlierRunMark::from_checkpoint(document, place, pipeline)),
            // A damaged copy still shows a run. The audit log writes `settled` only after an event.
            None if name == pipeline.name && shows_run => {
                marks.found.push(EarlierRunMark::without_checkpoint(pipeline, place));
            }
            None => {}
        }
    }
}

/// Splits a file's name into the pipeline's name, which can have dots, and the ending.
fn split_pipeline_name_and_suffix(file_name: &str) -> Option<(&str, &str)> {
    let dots_in_ending = usize::from(
        [".copy", ".moved", ".settled"]
            .iter()
            .any(|last| file_name.ends_with(last)),
    );
    let (dot, _) = file_name.rmatch_indices('.').nth(dots_in_ending)?;
    Some((&file_name[..dot], &file_name[dot + 1..]))
}

/// `None` if the file is missing or holds no checkpoint.
pub(in crate::stores) fn try_read_checkpoint(path: &Path) -> Option<Document> {
    let facts = fs::metadata(path).ok()?;
    let text = (facts.is_file() && facts.len() <= MOST_BYTES).then(|| fs::read(path))?;
    Document::parse(&text.ok()?).ok()
}
