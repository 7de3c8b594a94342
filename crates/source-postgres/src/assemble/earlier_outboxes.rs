//! Recognises an outbox that was renamed while the pipeline was not connected.
//!
//! The log has no DDL, and the catalog has no old names. So the checkpoint keeps the outboxes' OIDs. Nothing
//! shows whether another table has taken the old name, so each row that is no copy halts the pipeline.

use std::collections::{BTreeSet, HashMap};

use tailpost_core::position::Lsn;
use tailpost_core::row::Table;
use tailpost_facts::SourceHandle;
use tailpost_source::start::AcceptedGap;
use tailpost_source::table_coverage::renamed_outboxes::RowInRenamedOutbox;

/// The most tables that are remembered after they have left the selection. The oldest table is forgotten first.
const MAX_FORMER_OUTBOXES: usize = 1000;

/// The OIDs for the next checkpoint. A dropped table stays, because the log may still have its rows.
pub(crate) fn outbox_ids_to_remember(saved: &BTreeSet<u32>, selected: &BTreeSet<u32>) -> BTreeSet<u32> {
    let former = saved.iter().rev().filter(|id| !selected.contains(id));
    former.take(MAX_FORMER_OUTBOXES).chain(selected).copied().collect()
}

/// The outboxes of the checkpoint from which a stream starts.
#[derive(Debug, Default)]
pub(crate) struct EarlierOutboxes {
    /// For each OID, the LSN from which the table is known to be selected; `None` if it is not selected now.
    selected_since: HashMap<u32, Option<Lsn>>,
    /// The OIDs of the tables whose rows this stream skips for the operator.
    given_up: BTreeSet<u32>,
    /// While `--accept-gap` is unused: the end of the log at the start. Only an earlier row can have caused a halt.
    may_give_up_before: Option<(Lsn, SourceHandle)>,
}

impl EarlierOutboxes {
    /// `given_up` is `None` without `--accept-gap`. If it is empty, the flag covers the first table that has a row.
    pub(crate) fn new(
        saved: &BTreeSet<u32>,
        selected: &BTreeSet<u32>,
        log_end: Lsn,
        given_up: Option<BTreeSet<u32>>,
        source_handle: &SourceHandle,
    ) -> Self {
        Self {
            selected_since: saved
                .iter()
                .chain(given_up.iter().flatten())
                .map(|id| (*id, selected.contains(id).then_some(log_end)))
                .collect(),
            may_give_up_before: given_up
                .as_ref()
                .is_some_and(BTreeSet::is_empty)
                .then(|| (log_end, source_handle.clone())),
            given_up: given_up.unwrap_or_default(),
        }
    }

    pub(super) fn was_outbox(&self, id: u32, lsn: Lsn) -> bool {
        (self.selected_since.get(&id)).is_some_and(|since| since.is_none_or(|since| lsn < since))
    }

    /// Judges an INSERT under a name that is not selected. Returns that name if the row is in an accepted gap.
    ///
    /// # Errors
    /// The table was an outbox, and no operator has given its rows up.
    pub(super) fn reject_or_skip_former_outbox_row(
        &mut self,
        id: u32,
        table: &Table,
        lsn: Lsn,
    ) -> Result<Option<String>, RowInRenamedOutbox> {
        if !self.was_outbox(id, lsn) {
            return Ok(None);
        }
        let table = format!("{}.{}", table.schema, table.name);
        if let Some((_, source_handle)) = self.may_give_up_before.take_if(|(end, _)| lsn < *end) {
            self.given_up.insert(id);
            AcceptedGap::FormerOutbox(table.clone()).report(&source_handle);
        }
        if !self.given_up.contains(&id) {
            return Err(RowInRenamedOutbox { table });
        }
        Ok(Some(table))
    }
}
