//! Tells the marks and the cleanup which rows the sink has: those that the replay has sent, and those that it has found
//! in the target.

use std::collections::HashSet;
use std::path::Path;
use std::sync::Arc;

use tailpost_config::Pipeline;
use tailpost_core::report::Diagnosis;
use tailpost_delivered_rows::{CleanupContext, KeptRowSet, ReplayedRowsError, ReplayedRowsFile, ReplayedSink};
use tailpost_readers::past_events::PastEventSelection;
use tailpost_source::replay::SharedReplayFindings;
use tailpost_stores::delivered::DeliveryNotes;
use tailpost_verify::kept_rows::{TargetLook, find_kept_rows_in_target};

use super::ReplayError;
use crate::cli::shared::progress::start_progress;

const ROWS_IN_TRANSACTION: usize = 50_000;

pub(super) struct ReplayEvidence {
    file: ReplayedRowsFile,
    sink: ReplayedSink,
    /// The rows that the target has acknowledged since the last save.
    pub(super) notes: Arc<DeliveryNotes>,
    /// Whether a row that a filter drops counts as sent.
    pub(super) accepts_filtered: bool,
    is_dry_run: bool,
    /// The first failure to save.
    pub(super) saved: Result<(), ReplayedRowsError>,
}

impl ReplayEvidence {
    /// `None` if no rows are marked or deleted, or the leading sink's acknowledgements prove nothing.
    pub(super) fn new(pipeline: &Pipeline, state_dir: &Path, is_dry_run: bool) -> Option<Self> {
        Some(Self {
            sink: ReplayedSink::leading(pipeline)?,
            file: ReplayedRowsFile::new(state_dir, pipeline),
            notes: Arc::new(DeliveryNotes::in_memory()),
            accepts_filtered: false,
            is_dry_run,
            saved: Ok(()),
        })
    }

    /// Takes the rows out of `kept` that earlier commands have sent or found.
    pub(super) async fn leave_out_listed_rows(
        &self,
        kept: &KeptRowSet,
        context: &mut CleanupContext,
    ) -> Result<(), ReplayError> {
        let mut sinks = self.file.read_sinks()?;
        sinks.retain(|sink| sink.id == self.sink.id);
        context.confirm_schemas_of_replays(&mut sinks).await?;
        if sinks.iter().any(|sink| !sink.are_schemas_confirmed) && !self.is_dry_run {
            self.file.forget_rows_of_sink(&self.sink)?;
        }
        Ok(kept.remove_replayed_rows(&self.file, &sinks)?)
    }

    /// Takes the rows out of `kept` whose records the target has. `rows` selects those of `kept`.
    ///
    /// # Errors
    /// The reason why the look has failed.
    pub(super) async fn leave_out_rows_in_target(
        &mut self,
        kept: &KeptRowSet,
        pipeline: &Pipeline,
        mut rows: PastEventSelection,
    ) -> Result<TargetLook, Diagnosis> {
        // The replay counts the rows that it cannot reach, and must not count them twice.
        rows.tally = SharedReplayFindings::default();
        let mut found = Vec::new();
        let mut schemas = HashSet::new();
        let mut save = |found: &mut Vec<_>, schemas: &HashSet<Vec<u8>>| {
            let found = std::mem::take(found);
            self.save_with(|file, sink| file.add_rows(sink, &found, schemas.iter().map(Vec::as_slice)));
        };
        let looking = find_kept_rows_in_target(pipeline, rows, start_progress, |table, fingerprint, schema_refs| {
            kept.remove(table, &fingerprint);
            schemas.insert(schema_refs.0);
            found.push(fingerprint.digest(table));
            if found.len() == ROWS_IN_TRANSACTION {
                save(&mut found, &schemas);
            }
        });
        let looked = Box::pin(looking).await;
        save(&mut found, &schemas);
        looked
    }

    pub(super) fn save_acknowledged_rows(&mut self) {
        let (notes, accepts_filtered) = (self.notes.take_unwritten(), self.accepts_filtered);
        self.save_with(|file, sink| file.add_notes(sink, &notes, accepts_filtered));
    }

    fn save_with(&mut self, save: impl FnOnce(&ReplayedRowsFile, &ReplayedSink) -> Result<(), ReplayedRowsError>) {
        if self.saved.is_ok() && !self.is_dry_run {
            self.saved = save(&self.file, &self.sink);
        }
    }
}
