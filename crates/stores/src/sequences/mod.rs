//! The state that `validate` keeps across restarts: each aggregate's highest sequence number, and the payload digest of
//! each idempotency key.
//!
//! The numbers are written before the checkpoint is saved, so they are never older than the checkpoint. An event that
//! is read again after a restart is therefore recognized. Each write records its own checkpoint and the previously
//! saved checkpoint. A pipeline that starts at any other position learns the numbers again, for example on another
//! machine or after a position was set by hand. It does the same if the file is unusable, because these numbers must
//! never hold events back.

mod checkpoint;
mod store;

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

pub use checkpoint::StoreWithSequences;
use store::{RuleName, RulePosition, SequenceStore, SequenceStoreError};
use tailpost_config::Pipeline;
use tailpost_core::position::Checkpoint;
use tailpost_core::report::error_text::error_chain;
use tailpost_core::report::finding::Finding;
use tailpost_sequence_rules::{SequenceNumbers, SharedSequenceNumbers};
use tailpost_state::StateFileKind;
use tailpost_state::disk::RequiredWritablePath;

/// The sequence numbers of a pipeline, kept across all its sessions.
#[derive(Debug)]
pub struct PipelineSequenceNumbers {
    path: PathBuf,
    kept: Mutex<SequenceState>,
}

#[derive(Debug, Default)]
struct SequenceState {
    /// The SQLite file; `None` if it was not needed yet or cannot be opened.
    store: Option<SequenceStore>,
    rules: Vec<(RuleName, SharedSequenceNumbers)>,
    /// The checkpoint that was saved last.
    saved: Option<Checkpoint>,
    /// Whether the warning about an unusable file has already been logged.
    failing: bool,
}

impl SequenceState {
    fn ensure_store_open(&mut self, path: &Path) -> Result<&mut SequenceStore, SequenceStoreError> {
        match &mut self.store {
            Some(store) => Ok(store),
            none => Ok(none.insert(SequenceStore::open(path)?)),
        }
    }

    fn close_after_failure(&mut self, error: &SequenceStoreError) {
        // Close the file, so that the next access opens it again.
        self.store = None;
        if !std::mem::replace(&mut self.failing, true) {
            tracing::warn!(
                error = %error_chain(error),
                "cannot save sequence numbers; events are still delivered, and after a restart the numbers are \
                 learned again from new events"
            );
        }
    }
}

/// Checks that the file for sequence numbers can be written, if a processor needs it. The check creates nothing.
pub fn check_sequence_store(pipeline: &Pipeline, state_dir: &Path) -> Option<Finding> {
    let path = StateFileKind::Sequences.path(state_dir, &pipeline.name);
    let place = RequiredWritablePath::for_sqlite("sequence numbers", path, "--state-dir");
    pipeline
        .has_stateful_validation_rules()
        .then(|| place.check_access_and_space())
}

impl PipelineSequenceNumbers {
    pub fn new(state_dir: &Path, pipeline: &str) -> Self {
        Self {
            path: StateFileKind::Sequences.path(state_dir, pipeline),
            kept: Mutex::default(),
        }
    }

    /// Starts a new session for all sinks, at the checkpoint `from`.
    pub fn begin_session(&self, from: Option<&Checkpoint>) {
        let mut kept = self.lock_state();
        kept.rules.clear();
        kept.saved = from.cloned();
    }

    /// Returns a rule's numbers. The first call in a session reads them from the file, as of the session's checkpoint.
    /// A sink that is recreated within the session gets the same numbers again.
    pub fn load_sequence_numbers(&self, sink: &str, processor: &str, max_aggregates: usize) -> SharedSequenceNumbers {
        let mut kept = self.lock_state();
        let rule = RuleName {
            sink: sink.to_owned(),
            processor: processor.to_owned(),
        };
        if let Some((_, numbers)) = kept.rules.iter().find(|(known, _)| *known == rule) {
            return Arc::clone(numbers);
        }
        let numbers = self
            .read_sequence_numbers(&mut kept, &rule, max_aggregates)
            .unwrap_or_else(|error| {
                kept.close_after_failure(&error);
                SequenceNumbers::new(max_aggregates)
            });
        let numbers = Arc::new(Mutex::new(numbers));
        kept.rules.push((rule, Arc::clone(&numbers)));
        numbers
    }

    fn read_sequence_numbers(
        &self,
        kept: &mut SequenceState,
        rule: &RuleName,
        max_aggregates: usize,
    ) -> Result<SequenceNumbers, SequenceStoreError> {
        let from = kept.saved.as_ref().map(position_to_json);
        let store = kept.ensure_store_open(&self.path)?;
        let Some(mark) = store.read_rule_positions(rule)? else {
            return Ok(SequenceNumbers::new(max_aggregates));
        };
        let is_at = |position: Option<&String>| position.is_some() && position == from.as_ref();
        let through = match (is_at(Some(&mark.position)), is_at(mark.position_before.as_ref())) {
            (true, _) => mark.through,
            // The numbers were written, but the checkpoint that should have followed was not saved.
            (false, true) => mark.last,
            (false, false) => {
                tracing::info!(
                    processor = rule.processor,
                    "sequence numbers are learned again from new events: the saved numbers belong to another \
                     position in the log"
                );
                store.delete_sequence_numbers(rule)?;
                return Ok(SequenceNumbers::new(max_aggregates));
            }
        };
        Ok(SequenceNumbers::from_stored(
            max_aggregates,
            store.read_sequence_numbers(rule)?,
            through,
            mark.refused,
        ))
    }

    /// Writes the current numbers to the file. Call this before `position` is saved as the checkpoint; the numbers must
    /// include all events up to it. Blocks for a short write.
    pub fn write_sequence_numbers(&self, position: &Checkpoint) {
        let mut kept = self.lock_state();
        if kept.rules.is_empty() {
            return;
        }
        let (position_text, saved) = (position_to_json(position), kept.saved.clone());
        let before = saved.as_ref().map(position_to_json);
        let taken = kept.rules.iter().map(|(rule, numbers)| {
            let mut numbers = lock_sequence_numbers(numbers);
            let mut changes =
                numbers.take_changes(|at| saved.as_ref().is_some_and(|saved| saved.is_at_or_past_event(at)));
            let (last, is_done) = match (numbers.reread_end_position(), &changes.through) {
                (Some(last), _) => (Some(last.to_owned()), false),
                (None, Some(at)) => (Some(at.to_string()), position.is_at_or_past_event(at)),
                (None, None) => (None, true),
            };
            let mark = RulePosition {
                through: last.clone().filter(|_| !is_done),
                last,
                position: position_text.clone(),
                position_before: before.clone(),
                refused: std::mem::take(&mut changes.refused),
            };
            (rule.clone(), changes, mark)
        });
        let all: Vec<_> = taken.collect();
        let written = kept
            .ensure_store_open(&self.path)
            .and_then(|store| store.write_changes(&all));
        match written {
            Ok(()) => kept.failing = false,
            Err(error) => {
                kept.close_after_failure(&error);
                for ((_, numbers), (_, changes, _)) in kept.rules.iter().zip(all) {
                    lock_sequence_numbers(numbers).put_back(changes);
                }
            }
        }
    }

    /// Records that this position was saved as the checkpoint.
    pub fn record_checkpoint_saved(&self, position: &Checkpoint) {
        self.lock_state().saved = Some(position.clone());
    }

    fn lock_state(&self) -> MutexGuard<'_, SequenceState> {
        self.kept.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn lock_sequence_numbers(numbers: &SharedSequenceNumbers) -> MutexGuard<'_, SequenceNumbers> {
    numbers.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Serializes all fields of a position, so that it can be compared exactly with a stored position.
fn position_to_json(position: &Checkpoint) -> String {
    // Serializing a position cannot fail.
    serde_json::to_string(position).unwrap_or_default()
}

#[cfg(test)]
mod tests;
