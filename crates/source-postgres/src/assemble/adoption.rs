//! The stream's part of an [adoption](crate::publication::adoption), which adds a new table to the publication.
//! The table's copied rows are emitted first, then the changes that were held back meanwhile. No row is emitted twice.
//!
//! The checkpoint does not store this state. Instead, the slot is not confirmed past the start of an adoption until the
//! checkpoint has passed its end. After a restart, the stream reads from the slot's position and rebuilds the state.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use tailpost_core::event::{Change, ChangeOrigin, Operation, SelectedAs};
use tailpost_core::position::{GapEvidence, Lsn, PostgresPosition};
use tailpost_core::row::{CellValue, Table};
use tailpost_table_access::comparison::Moment;

use super::rows::{RawRowChange, RowOutcome};
use super::{PgoutputAssembler, unexpected_message_error};
use crate::error::PostgresError;
use crate::monitor::lookup::CatalogLookup;
use crate::pgoutput::relation::RelationName;
use crate::pgoutput::{PgoutputMessage, RelationColumn, RelationMessage, ReplicaIdentity, decode};
use crate::publication::adoption::{AdoptionStep, CopiedColumn, CopySnapshot, Marker, ROW_PREFIX};

/// The memory limit for changes that wait for the copy of a new table, summed over all tables.
const MAX_HELD_BYTES: usize = 64 << 20;
/// The estimated memory of a held-back change, excluding its cells.
const CHANGE_BYTES: usize = 512;

#[derive(Debug, Default)]
pub(super) struct TableAdoptionTracker {
    publication: String,
    /// The LSN reached by a stream that started at the slot's position; `None` if the stream started at the checkpoint.
    reread: Option<Lsn>,
    /// The held-back changes of each table that waits for its copy; `None` after they exceeded the memory limit.
    pending: HashMap<u32, Option<Vec<HeldChange>>>,
    /// The LSN of the commit that added each pending table to the publication.
    added_at: HashMap<u32, Lsn>,
    held_bytes: usize,
    /// The LSN ranges in which a new table waited for its copy, oldest first. The last range has no end while a table
    /// still waits.
    stretches: VecDeque<(Lsn, Option<Lsn>)>,
    /// Whether the adoption journal lists the open transaction as tailpost's own; `None` before the lookup.
    is_genuine: Option<bool>,
    /// The table whose adoption ends with the open transaction.
    ending: Option<u32>,
    copy: Option<CopyInProgress>,
}

#[derive(Debug)]
struct HeldChange {
    xid: u32,
    commit_time_us: i64,
    selection: SelectedAs,
    change: Change,
}

#[derive(Debug)]
struct CopyInProgress {
    relation: u32,
    table: Arc<Table>,
    selection: SelectedAs,
    snapshot: CopySnapshot,
    /// Counts the outbox rows that are both in the copy and held back. The held-back version is published, because it
    /// is the row as inserted.
    also_held: HashMap<Vec<CellValue>, usize>,
}

impl TableAdoptionTracker {
    pub(super) fn new(publication: String, rereads: bool) -> Self {
        Self {
            publication,
            reread: rereads.then_some(Lsn::ZERO),
            ..Self::default()
        }
    }

    pub(super) fn is_holding_changes(&self, relation: u32) -> bool {
        !self.pending.is_empty() && self.pending.get(&relation).is_some_and(Option::is_some)
    }

    pub(super) fn advance_reread_lsn(&mut self, end: Lsn) {
        if let Some(reread) = &mut self.reread {
            *reread = end.max(*reread);
        }
    }

    pub(super) fn set_add_table_message_is_genuine(&mut self, is_genuine: bool) {
        self.is_genuine = Some(is_genuine);
        if !is_genuine {
            tracing::warn!(
                publication = self.publication,
                "a logical message claims that tailpost added a table to the publication, but the publication's \
                 comment does not list this message, so it is ignored"
            );
        }
    }
}

impl CopyInProgress {
    /// The cells that identify an inserted row: its key, or all cells if the table has no key.
    fn identifying_cells(&self, change: &Change) -> Option<Vec<CellValue>> {
        let Change::Row(row) = change.underlying_change() else {
            return None;
        };
        let columns = self
            .table
            .columns
            .iter()
            .filter(|column| column.key || !self.table.keyed);
        columns
            .map(|column| {
                row.after
                    .as_ref()?
                    .values
                    .get(row.table.column_index(&column.name)?)
                    .cloned()
            })
            .collect()
    }

    /// Whether this copied row duplicates a held-back change. Each held-back change matches only one copied row.
    fn try_pair_copied_row_with_held_change(&mut self, change: &Change) -> bool {
        let count = self
            .identifying_cells(change)
            .and_then(|identity| self.also_held.get_mut(&identity));
        count.filter(|count| **count > 0).map(|count| *count -= 1).is_some()
    }
}

impl PgoutputAssembler {
    /// The LSN up to which this stream has received everything. A new stream can resume there.
    pub(crate) fn received_lsn(&self) -> Lsn {
        self.adoptions.reread.map_or(self.fully_processed_lsn(), |reread| {
            reread.min(self.fully_processed_lsn())
        })
    }

    /// Whether a saved position lies on this stream's way. A position from before a promotion can be ahead of events that
    /// are not delivered yet.
    pub(crate) fn is_on_same_timeline_as(&self, saved: &PostgresPosition) -> bool {
        self.is_same_log_verified() && saved.timeline == self.position.timeline
    }

    /// The furthest position that may be confirmed when the checkpoint is at `saved`.
    pub(crate) fn advance_confirmable_lsn(&mut self, saved: Lsn) -> Lsn {
        let saved = saved.min(self.received_lsn());
        let stretches = &mut self.adoptions.stretches;
        stretches.retain(|(_, end)| end.is_none_or(|end| end > saved));
        stretches.front().map_or(saved, |(begin, _)| saved.min(*begin))
    }

    /// Processes a message that tailpost itself wrote to add a table. If this starts a lookup, the message must be
    /// applied again.
    #[cold]
    pub(super) fn process_add_table_message(
        &mut self,
        lsn: Lsn,
        prefix: &str,
        content: &Bytes,
    ) -> Result<(), PostgresError> {
        if prefix == ROW_PREFIX {
            return self.emit_copied_row(lsn, content);
        }
        let marker = serde_json::from_slice::<Marker>(content).ok();
        if let (Some(marker), Some(unit)) = (
            marker.filter(|marker| marker.publication == self.adoptions.publication),
            &self.unit,
        ) {
            match self.adoptions.is_genuine {
                None => {
                    self.lookup = Some(CatalogLookup::Adoption { xid: unit.xid });
                    return Ok(());
                }
                Some(true) => self.process_add_table_step(marker, unit.commit),
                Some(false) => {}
            }
        }
        self.assign_change_index(lsn, "a transactional message").map(drop)
    }

    fn process_add_table_step(&mut self, marker: Marker, commit: Lsn) {
        let Marker {
            relation,
            selected_as,
            step,
            ..
        } = marker;
        // Another pipeline with the same publication may have added the table.
        let Some(selection) = self.tables.table_role(&selected_as) else {
            return;
        };
        match step {
            AdoptionStep::Added { is_child } => {
                if self.adoptions.pending.is_empty() {
                    // Remember the start of the commit record: a slot confirmed only up to there sends the transaction
                    // again.
                    self.adoptions.stretches.push_back((commit, None));
                }
                self.adoptions
                    .pending
                    .entry(relation)
                    .or_insert_with(|| Some(Vec::new()));
                self.adoptions.added_at.entry(relation).or_insert(commit);
                if is_child {
                    self.tables.known.parents.insert(relation, selected_as);
                } else if selection == SelectedAs::Outbox {
                    self.tables.known.outboxes.insert(relation, selected_as);
                }
            }
            // The table was added before this slot's first position.
            _ if !self.adoptions.pending.contains_key(&relation) => {}
            AdoptionStep::NotCopied => {
                self.adoptions.ending = Some(relation);
                let evidence = GapEvidence {
                    cause: "its rows could not be copied when it joined the publication".into(),
                    is_certain: true,
                };
                self.note_moment(
                    selection,
                    Moment::Evidence {
                        table: selected_as.to_string(),
                        evidence,
                        place: Some(commit.into()),
                    },
                );
            }
            AdoptionStep::Copied {
                columns,
                snapshot,
                lacks_deleted_rows,
            } => {
                if lacks_deleted_rows {
                    let (table, place) = (selected_as.to_string(), commit.into());
                    self.note_moment(selection, Moment::DeletedBeforeJoining { table, place });
                }
                self.note_moment(
                    selection,
                    Moment::Loading {
                        table: selected_as.to_string(),
                        is_loading: true,
                    },
                );
                let table = Arc::new(self.build_copied_table(relation, &selected_as, &columns));
                let mut copy = CopyInProgress {
                    relation,
                    table,
                    selection,
                    snapshot,
                    also_held: HashMap::new(),
                };
                for held in self.adoptions.pending.get(&relation).into_iter().flatten().flatten() {
                    if selection == SelectedAs::Outbox
                        && copy.snapshot.includes_transaction(held.xid)
                        && let Some(identity) = copy.identifying_cells(&held.change)
                    {
                        *copy.also_held.entry(identity).or_default() += 1;
                    }
                }
                self.adoptions.ending = Some(relation);
                self.adoptions.copy = Some(copy);
            }
        }
    }

    fn note_moment(&mut self, selection: SelectedAs, moment: Moment) {
        if selection == SelectedAs::Outbox
            && self.catalog_checked.is_some()
            && self.unit.as_ref().is_some_and(|unit| !unit.done)
        {
            self.moments.push(moment);
        }
    }

    fn build_copied_table(&self, id: u32, table: &RelationName, columns: &[CopiedColumn]) -> Table {
        let columns = columns.iter().map(|column| RelationColumn {
            key: column.is_key,
            name: &column.name,
            type_id: column.type_id,
            type_modifier: column.type_modifier.unwrap_or(-1),
        });
        self.tables.relations.build_table(&RelationMessage {
            id,
            schema: &table.schema,
            name: &table.name,
            identity: ReplicaIdentity::Default,
            columns: columns.collect(),
        })
    }

    fn emit_copied_row(&mut self, lsn: Lsn, content: &Bytes) -> Result<(), PostgresError> {
        let Some(transcoded) = self.transcode(content) else {
            return Ok(());
        };
        let index = self.assign_change_index(lsn, "a transactional message")?;
        let Some(copy) = &mut self.adoptions.copy else {
            return Ok(());
        };
        let Ok(PgoutputMessage::Insert { new, .. }) = decode(&transcoded.payload) else {
            return Err(unexpected_message_error(
                "a copied row that is not a valid Insert message",
                "an Insert message",
            ));
        };
        let parts = RawRowChange {
            operation: Operation::Insert,
            old: None,
            new: Some(new),
        };
        let change = parts
            .decode_change(&copy.table)
            .map_err(|source| PostgresError::Row { lsn, source })?;
        let (relation, selection) = (copy.relation, copy.selection);
        let is_duplicate = copy.try_pair_copied_row_with_held_change(&change)
            || (self.catch_up.as_ref()).is_some_and(|catch_up| catch_up.take_if_sent(relation, &change));
        if let (false, Some(index)) = (is_duplicate, index) {
            self.emit_or_skip_row(relation, lsn, index, RowOutcome::Event(selection, change));
        }
        Ok(())
    }

    /// Takes a copied row that is over `max_message_bytes`.
    pub(super) fn emit_oversized_copied_row(
        &mut self,
        lsn: Lsn,
        change: impl Fn(ChangeOrigin) -> Change,
    ) -> Result<(), PostgresError> {
        if let (Some(index), Some(copy)) = (
            self.assign_change_index(lsn, "a transactional message")?,
            &self.adoptions.copy,
        ) {
            let origin = ChangeOrigin::Table(RelationName::from_table(&copy.table).to_string());
            self.emit_or_skip_change(lsn, index, RowOutcome::Event(copy.selection, change(origin)));
        }
        Ok(())
    }

    /// Holds a change back until the table's copied rows are emitted. At the memory limit, the changes are emitted out
    /// of order rather than dropped.
    #[cold]
    pub(super) fn hold_back_change(
        &mut self,
        lsn: Lsn,
        relation: u32,
        selection: SelectedAs,
        mut change: Change,
    ) -> Result<(), PostgresError> {
        let (Some(unit), Some(held)) = (&self.unit, self.adoptions.pending.get_mut(&relation)) else {
            return Err(unexpected_message_error("a row", "BEGIN first"));
        };
        // Skip a row written before the table was added; the copy has it. The server may or may not send such a row,
        // depending on its cache.
        if self
            .adoptions
            .added_at
            .get(&relation)
            .is_some_and(|added_at| lsn < *added_at)
        {
            return Ok(());
        }
        change.detach_from_buffer();
        self.adoptions.held_bytes += change.byte_len() + CHANGE_BYTES;
        held.get_or_insert_default().push(HeldChange {
            xid: unit.xid,
            commit_time_us: unit.commit_time_us,
            selection,
            change,
        });
        if self.adoptions.held_bytes <= MAX_HELD_BYTES {
            return Ok(());
        }
        tracing::warn!(
            table = self
                .tables
                .relations
                .table(relation)
                .ok()
                .map(|table| RelationName::from_table(table).to_string()),
            "a new table has too many changes to hold in memory until its existing rows are copied: these changes \
             are published before the existing rows, and may be published twice"
        );
        let held = held.take().unwrap_or_default();
        self.emit_held_changes(relation, lsn, held, None)
    }

    /// Emits the held-back changes if the open transaction finishes adding a table. Called before each commit; `end` is
    /// the transaction's end.
    pub(super) fn emit_held_changes_if_table_added(&mut self, end: Lsn) -> Result<(), PostgresError> {
        self.adoptions.is_genuine = None;
        self.adoptions.advance_reread_lsn(end);
        let (Some(relation), Some(unit)) = (self.adoptions.ending.take(), &self.unit) else {
            return Ok(());
        };
        self.adoptions.added_at.remove(&relation);
        let held = self.adoptions.pending.remove(&relation).flatten().unwrap_or_default();
        if self.adoptions.pending.is_empty()
            && let Some(stretch) = self.adoptions.stretches.back_mut()
        {
            stretch.1 = Some(end);
        }
        let (commit, copy) = (unit.commit, self.adoptions.copy.take());
        if let Some(copy) = &copy {
            let table = RelationName::from_table(&copy.table).to_string();
            self.note_moment(
                copy.selection,
                Moment::Loading {
                    table,
                    is_loading: false,
                },
            );
        }
        // A captured table's copy already shows the result of the changes in its snapshot.
        let copy = copy.filter(|copy| copy.selection == SelectedAs::Table);
        self.emit_held_changes(relation, commit, held, copy.map(|copy| copy.snapshot))
    }

    /// Emits held-back changes as part of the open transaction at `lsn`. Drops those that the snapshot `superseded`
    /// already contains.
    fn emit_held_changes(
        &mut self,
        relation: u32,
        lsn: Lsn,
        changes: Vec<HeldChange>,
        superseded: Option<CopySnapshot>,
    ) -> Result<(), PostgresError> {
        for held in changes {
            self.adoptions.held_bytes -= held.change.byte_len() + CHANGE_BYTES;
            let is_wanted = !superseded
                .as_ref()
                .is_some_and(|snapshot| snapshot.includes_transaction(held.xid));
            if let Some(index) = self.assign_change_index(lsn, "a row")?.filter(|_| is_wanted) {
                self.emit_or_skip_row(relation, lsn, index, RowOutcome::Event(held.selection, held.change));
                if let Some(event) = self.events.last_mut() {
                    event.commit_time_us = held.commit_time_us;
                }
            }
        }
        Ok(())
    }
}
