//! Halts at a row in a renamed outbox, or records that the row is skipped. A copy of a delivered row causes no
//! halt and no such record.

use std::sync::Arc;

use tailpost_core::event::Change;
use tailpost_core::position::Lsn;
use tailpost_core::row::Table;
use tailpost_source::table_coverage::renamed_outboxes::{RenamedOutbox, RenamedRowPolicy, RowInRenamedOutbox};

use super::PgoutputAssembler;
use crate::pgoutput::relation::RelationName;
use crate::pgoutput::tuple::TupleError;

impl PgoutputAssembler {
    /// Returns `None` unless this INSERT copies a delivered row into a former outbox. `read` decodes the row.
    pub(super) fn find_archived_row(
        &mut self,
        relation: u32,
        lsn: Lsn,
        read: impl FnOnce(&Arc<Table>) -> Result<Change, TupleError>,
    ) -> Option<()> {
        let outboxes = &self.tables.known.outboxes;
        if !outboxes.contains_key(&relation) && !self.earlier_outboxes.was_outbox(relation, lsn) {
            return None;
        }
        let (table, read_by) = (self.tables.relations.table(relation).ok()?, self.past.reader.as_mut()?);
        let name = RelationName::from_table(table).to_string();
        let stored = read_by
            .outboxes
            .renamed_outboxes
            .get(&name)
            .filter(|old| !old.is_empty());
        let old_name = outboxes.get(&relation).map(ToString::to_string).or(stored.cloned());
        // After a plain rename, each row is a new event.
        outboxes
            .iter()
            .find(|(id, outbox)| **id > relation && old_name.as_ref().is_none_or(|old| *old == outbox.to_string()))?;
        let (change, time_us) = (read(table).ok()?, self.unit.as_ref()?.commit_time_us);
        let (table, row) = change.inserted_row()?;
        let is_copy = self
            .read_rows
            .is_archived(old_name.as_deref(), table, row, time_us, &self.events);
        if let (true, None, Some(old_name)) = (is_copy, stored, old_name) {
            Arc::make_mut(read_by).outboxes.renamed_outboxes.insert(name, old_name);
        }
        is_copy.then_some(())
    }

    /// Judges an INSERT under a name that the pipeline does not select.
    ///
    /// # Errors
    /// The table was an outbox, and nothing allows to skip its rows.
    pub(super) fn fail_if_renamed_outbox(&mut self, relation: u32, lsn: Lsn) -> Result<(), RowInRenamedOutbox> {
        let judged = self.judge_insert(relation, lsn);
        let Some(read_by) = &mut self.past.reader else {
            return judged.map(drop);
        };
        match &judged {
            Ok(None) => {}
            Ok(Some(table)) => {
                read_by
                    .note_skipped_renamed_outbox_row(table, self.unit.as_ref().map_or(0, |unit| unit.commit_time_us));
            }
            // The next start must halt too, and must not take the table for a new one.
            Err(RowInRenamedOutbox { table }) => {
                let old_name = self.tables.known.outboxes.get(&relation).map(ToString::to_string);
                let outboxes = &mut Arc::make_mut(read_by).outboxes;
                outboxes.outbox_ids.insert(relation);
                outboxes
                    .renamed_outboxes
                    .entry(table.clone())
                    .or_insert(old_name.unwrap_or_default());
                self.moved = true;
            }
        }
        judged.map(drop)
    }

    /// Returns the table's name if it is a renamed outbox whose row is skipped.
    fn judge_insert(&mut self, relation: u32, lsn: Lsn) -> Result<Option<String>, RowInRenamedOutbox> {
        let Ok(table) = self.tables.relations.table(relation) else {
            return Ok(None);
        };
        if self.renamed_row_policy == RenamedRowPolicy::Ignore {
            return Ok(None);
        }
        if let Some(name) = self
            .earlier_outboxes
            .reject_or_skip_former_outbox_row(relation, table, lsn)?
        {
            // The accepted gap covers the table's later rows too.
            if let Some(read_by) = &mut self.past.reader
                && read_by.outboxes.outbox_ids.contains(&relation)
            {
                Arc::make_mut(read_by).outboxes.outbox_ids.remove(&relation);
            }
            return Ok(Some(name));
        }
        let Some(before) = self.tables.known.outboxes.get(&relation) else {
            return Ok(None);
        };
        let now = RelationName::from_table(table).to_string();
        if self.renamed_row_policy == RenamedRowPolicy::Halt {
            return Err(RowInRenamedOutbox { table: now });
        }
        if !self.unreported_outboxes.iter().any(|renamed| renamed.now == now) {
            self.unreported_outboxes.push(RenamedOutbox {
                before: before.to_string(),
                now: now.clone(),
            });
        }
        Ok(Some(now))
    }
}
