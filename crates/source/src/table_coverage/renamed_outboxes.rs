//! Decides about a row in a table that was an outbox, and has a name that the pipeline does not select. Does no I/O.
//!
//! A rename alone is harmless, because it is the usual way to retire a table. Only a later INSERT halts the pipeline, unless it
//! archives a row of the table that has taken the old name.
//!
//! PostgreSQL's log has no DDL, so its source follows the tables by their OIDs instead of [`RenamedOutboxes`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tailpost_core::position::ReaderIdentity;
use tailpost_core::report::Failure;
use tailpost_core::row::NameCase;
use tailpost_core::scope::Scope;
use tailpost_facts::SourceHandle;

use crate::error::{Fault, Remedies};
use crate::start::{AcceptedGap, StartPlan, StreamPurpose};

/// A checkpoint must stay small.
const MAX_RENAMED_OUTBOXES: usize = 256;

#[derive(Debug, thiserror::Error, Failure)]
#[error(
    "the log has a row of `{table}`, which was an outbox until it was renamed or detached, and the pipeline does not \
     select this name"
)]
#[remedy("{}", self.remedies())]
pub struct RowInRenamedOutbox {
    /// As `schema.table`.
    pub table: String,
}

impl RowInRenamedOutbox {
    pub const FAULT: Fault = Fault {
        has_whole_remedy: true,
        ..Fault::HALT
    };

    pub fn remedies(&self) -> Remedies {
        Remedies::default()
            .with_advice(format!("add `{}` to `outbox.tables`, and start again", self.table))
            .with_accept_gap(
                "to skip its rows for good, such as copies of delivered events, start once with --accept-gap. A replay \
                 of skipped rows needs a run with that name first, and the option --before-start",
            )
    }
}

/// Both names of a renamed outbox, as `schema.table`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RenamedOutbox {
    pub before: String,
    pub now: String,
}

/// What a stream does at a row in a renamed outbox.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum RenamedRowPolicy {
    Halt,
    /// For a reader that saves no position, so that no operator could pass its halt.
    #[default]
    Report,
    /// For the stream beside a backfill. The pipeline reads that log again afterwards.
    Ignore,
}

impl From<StreamPurpose> for RenamedRowPolicy {
    fn from(purpose: StreamPurpose) -> Self {
        match purpose {
            StreamPurpose::Pipeline => Self::Halt,
            StreamPurpose::TemporaryReader => Self::Report,
            StreamPurpose::Backfill => Self::Ignore,
        }
    }
}

/// Follows the outboxes through the renames in a log. Each name is `schema.table`.
#[derive(Debug, Default)]
pub struct RenamedOutboxes {
    /// The old names, by the new ones.
    old_names: BTreeMap<String, String>,
    /// The old names that no table has taken.
    vacant: BTreeSet<String>,
    pub policy: RenamedRowPolicy,
    /// While `--accept-gap` is unused, it releases the first table that would halt the pipeline. That gap is reported here.
    may_release: Option<SourceHandle>,
    released: Option<String>,
    unreported: Vec<RenamedOutbox>,
}

impl RenamedOutboxes {
    /// The last run's renamed outboxes, without those that have left the file or that the operator gives up now.
    pub fn resume(plan: &StartPlan, patterns: &Scope, case: NameCase, source_handle: &SourceHandle) -> Self {
        let Some(last_run) = &plan.wanted.last_run else {
            return Self::default();
        };
        let outboxes = &last_run.outboxes;
        let removed = last_run.removed_outbox_patterns(patterns);
        let has_flag = plan.may_release_former_outbox;
        let mut renamed = Self {
            old_names: outboxes.renamed_outboxes.clone(),
            vacant: outboxes.renamed_outboxes.values().cloned().collect(),
            may_release: has_flag.then(|| source_handle.clone()),
            ..Self::default()
        };
        renamed.old_names.retain(|name, _| {
            let (schema, table) = name.split_once('.').unwrap_or_default();
            let is_selected_by = |patterns: &Scope| patterns.selects_table(case, schema, table);
            let is_given_up = has_flag && outboxes.skipped_until_us.contains_key(name) && !is_selected_by(patterns);
            if is_given_up {
                renamed.may_release = None;
                AcceptedGap::FormerOutbox(name.clone()).report(source_handle);
            }
            !is_given_up && !is_selected_by(&removed)
        });
        renamed
    }

    pub fn is_empty(&self) -> bool {
        self.old_names.is_empty() && self.released.is_none()
    }

    pub fn new_names(&self) -> impl Iterator<Item = &str> {
        self.old_names.keys().map(String::as_str)
    }

    /// `is_outbox` says whether the pipeline selects `from` as an outbox, and `is_watched` whether a row in `to` would be
    /// missed. Returns true if the table is now a renamed outbox.
    pub fn note_rename(&mut self, from: &str, to: &str, is_outbox: bool, is_watched: bool) -> bool {
        let old_name = self.old_names.remove(from);
        let old_name = is_outbox.then(|| from.to_owned()).or(old_name);
        self.old_names.remove(to);
        self.vacant.extend(is_outbox.then(|| from.to_owned()));
        self.note_table(to);
        let Some(old_name) = old_name.filter(|_| is_watched) else {
            return false;
        };
        if self.old_names.len() >= MAX_RENAMED_OUTBOXES {
            // Archives usually have a date in their names, so the first name is the oldest.
            self.old_names.pop_first();
        }
        self.old_names.insert(to.to_owned(), old_name);
        true
    }

    pub fn note_dropped_tables(&mut self, is_dropped: impl Fn(&str) -> bool) {
        self.old_names.retain(|name, _| !is_dropped(name));
    }

    /// Call this for each outbox that exists at the start, and for each that is created later.
    pub fn note_table(&mut self, table: &str) {
        self.vacant.remove(table);
    }

    /// The outbox whose rows this table may archive. `None` after a plain rename, when each row is a new event.
    pub fn archived_outbox(&self, table: &str) -> Option<&str> {
        let old_name = self.old_names.get(table)?;
        (self.policy == RenamedRowPolicy::Halt && !self.vacant.contains(old_name)).then_some(old_name)
    }

    /// Judges an INSERT into a table that the pipeline does not select, and records a skipped row in `read_by`.
    /// `is_from_before_start` says whether the log had the row when this process started. Only such a row can have caused
    /// the halt that the operator passes.
    ///
    /// # Errors
    /// The table was an outbox, and nothing allows to skip its rows.
    pub fn judge_insert(
        &mut self,
        table: &str,
        is_from_before_start: bool,
        commit_time_us: i64,
        read_by: &mut Option<Arc<ReaderIdentity>>,
    ) -> Result<(), RowInRenamedOutbox> {
        match self.old_names.get(table) {
            _ if self.policy == RenamedRowPolicy::Ignore => return Ok(()),
            None if self.released.as_deref() != Some(table) => return Ok(()),
            None => {}
            Some(_) if let Some(source_handle) = self.may_release.take_if(|_| is_from_before_start) => {
                AcceptedGap::FormerOutbox(table.to_owned()).report(&source_handle);
                self.old_names.remove(table);
                self.released = Some(table.to_owned());
                self.store_in(read_by);
            }
            Some(before) if self.policy == RenamedRowPolicy::Report => {
                let renamed = RenamedOutbox {
                    before: before.clone(),
                    now: table.to_owned(),
                };
                if !self.unreported.contains(&renamed) {
                    self.unreported.push(renamed);
                }
            }
            Some(_) => {
                let table = table.to_owned();
                return Err(RowInRenamedOutbox { table });
            }
        }
        if let Some(read_by) = read_by {
            read_by.note_skipped_renamed_outbox_row(table, commit_time_us);
        }
        Ok(())
    }

    /// The tables whose rows were skipped since the last call, without an operator's consent.
    pub fn take_unreported(&mut self) -> Vec<RenamedOutbox> {
        std::mem::take(&mut self.unreported)
    }

    /// The first row under the new name may come after a restart.
    pub fn store_in(&mut self, read_by: &mut Option<Arc<ReaderIdentity>>) {
        if let Some(read_by) = read_by
            && read_by.outboxes.renamed_outboxes != self.old_names
        {
            Arc::make_mut(read_by)
                .outboxes
                .renamed_outboxes
                .clone_from(&self.old_names);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each step is `FROM>TO` or `-DROPPED`. The pipeline selects only `outbox`.
    fn after(steps: &str) -> RenamedOutboxes {
        let mut renamed = RenamedOutboxes {
            policy: RenamedRowPolicy::Halt,
            ..RenamedOutboxes::default()
        };
        for step in steps.split(' ') {
            match (step.split_once('>'), step.split_at(1)) {
                (Some((from, to)), _) => drop(renamed.note_rename(from, to, from == "outbox", to != "outbox")),
                (None, (_, name)) => renamed.note_dropped_tables(|table| table == name),
            }
            renamed.store_in(&mut None);
        }
        renamed
    }

    #[test]
    fn a_row_halts_as_long_as_the_former_outbox_exists() {
        for (steps, halts) in [
            ("outbox>moved", true),
            ("outbox>between between>moved", true),
            ("outbox>moved copy>outbox", true),
            ("outbox>old -old outbox>moved", true),
            ("outbox>moved -moved", false),
            ("outbox>moved moved>outbox", false),
            ("other>moved", false),
        ] {
            let judged = after(steps).judge_insert("moved", true, 0, &mut None);
            assert_eq!(judged.is_err(), halts, "{steps}");
        }
    }

    #[test]
    fn a_former_outbox_is_an_archive_only_while_another_table_has_its_name() {
        assert_eq!(after("outbox>moved").archived_outbox("moved"), None);
        assert_eq!(
            after("outbox>moved copy>outbox").archived_outbox("moved"),
            Some("outbox")
        );
        assert_eq!(
            after("outbox>old copy>outbox outbox>moved").archived_outbox("moved"),
            None
        );
    }

    #[test]
    fn the_flag_releases_one_table_and_only_for_a_row_that_can_have_caused_the_halt() {
        let mut renamed = after("outbox>first outbox>second");
        renamed.may_release = Some(SourceHandle::new(tailpost_facts::PipelineHandles::for_test()));
        let mut passes = |table, is_old| renamed.judge_insert(table, is_old, 0, &mut None).is_ok();
        assert!(!passes("first", false));
        assert!(passes("first", true) && passes("first", false));
        assert!(!passes("second", true));
    }
}
