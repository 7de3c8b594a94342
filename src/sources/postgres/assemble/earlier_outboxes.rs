//! Recognises an outbox that was renamed while the pipeline was not connected.
//!
//! The log has no DDL, and the catalog has no old names. So the checkpoint keeps the outboxes' OIDs. A rename alone is
//! harmless: it is the usual way to retire a table. Only a later INSERT halts the pipeline.

use std::collections::{BTreeSet, HashMap};

use crate::model::position::Lsn;
use crate::model::row::Table;
use crate::sources::postgres::error::PostgresError;

/// The most tables that are remembered after they have left the selection. The oldest table is forgotten first.
const MOST_FORMER_OUTBOXES: usize = 1000;

/// The OIDs for the next checkpoint. A dropped table stays, because the log may still have its rows.
pub(crate) fn outbox_ids_to_remember(saved: &BTreeSet<u32>, selected: &BTreeSet<u32>) -> BTreeSet<u32> {
    let former = saved.iter().rev().filter(|id| !selected.contains(id));
    former.take(MOST_FORMER_OUTBOXES).chain(selected).copied().collect()
}

/// The outboxes of the checkpoint from which a stream starts.
#[derive(Debug, Default)]
pub(crate) struct EarlierOutboxes {
    /// For each OID, the LSN from which the table is known to be selected; `None` if it is not selected now.
    selected_since: HashMap<u32, Option<Lsn>>,
    is_gap_accepted: bool,
    /// The OIDs of the tables whose skipped rows have been logged.
    reported: BTreeSet<u32>,
}

impl EarlierOutboxes {
    pub(crate) fn new(saved: &BTreeSet<u32>, selected: &BTreeSet<u32>, log_end: Lsn, is_gap_accepted: bool) -> Self {
        Self {
            selected_since: saved
                .iter()
                .map(|id| (*id, selected.contains(id).then_some(log_end)))
                .collect(),
            is_gap_accepted,
            reported: BTreeSet::new(),
        }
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
    ) -> Result<Option<String>, PostgresError> {
        if !self
            .selected_since
            .get(&id)
            .is_some_and(|since| since.is_none_or(|since| lsn < since))
        {
            return Ok(None);
        }
        let table = format!("{}.{}", table.schema, table.name);
        if !self.is_gap_accepted {
            return Err(PostgresError::RowInFormerOutbox { table });
        }
        if self.reported.insert(id) {
            tracing::warn!(
                table,
                "a gap was accepted by the operator; the rows of a former outbox are not published"
            );
        }
        Ok(Some(table))
    }
}
