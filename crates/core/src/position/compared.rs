//! The state that a checkpoint keeps for the comparison of the outboxes' rows with the log.

use std::collections::BTreeMap;
use std::ops::Not;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{LogCoordinates, RowsBeforeGap};

/// The state of the comparison at a position.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ComparedOutboxes {
    /// The outboxes by their names in the log. Of many outboxes, only the busiest are kept.
    pub tables: BTreeMap<Arc<str>, Arc<ComparedOutbox>>,
    /// The last suspicious moment, while some outbox has not been compared since.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub doubt: Option<Arc<str>>,
    /// A checksum of PostgreSQL's publication and of the selected tables.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub catalog: Option<u32>,
    /// A refill or an operator has answered all evidence in the log before this place.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub answered_until: Option<LogCoordinates>,
    /// The end of the log at the first start, until the log is read that far. A table that was created before has not come back.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub first_log_end: Option<LogCoordinates>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ComparedOutbox {
    /// PostgreSQL's OID of the table.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<u32>,
    /// Whether the table was created after the pipeline's first start, and has had no event yet.
    #[serde(rename = "is_new", skip_serializing_if = "Not::not")]
    pub awaits_first_event: bool,
    /// Whether the pipeline has read a row under this name.
    #[serde(skip_serializing_if = "Not::not")]
    pub has_had_rows: bool,
    /// Whether a comparison has found the table empty, although the log had brought rows.
    #[serde(skip_serializing_if = "Not::not")]
    pub deletes_rows: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub column: Option<Arc<GrowingColumn>>,
    /// `None` while nothing shows which rows the log must have brought.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub known: Option<KnownValues>,
    /// The event's time in the last row that was read. With a counter, that is the row with the highest value.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_time: Option<i64>,
    /// The highest value that the table had before it was created again, until the new table is compared.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub former: Option<i64>,
    /// The counter's highest value at a refill, until the log shows whether a row with the next value was deleted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub refilled_until: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub evidence: Option<GapEvidence>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub missed: Option<MissedRows>,
    /// The reason why events may be missing that neither a row nor the log has. It raises an alert until an operator accepts that.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub possible_loss: Option<Arc<str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub comeback: Option<Comeback>,
}

/// The column by which the newer rows of an outbox are found.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GrowingColumn {
    pub name: String,
    /// Whether its values are times, which count as microseconds since 1970. Otherwise they are integers.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub is_time: bool,
    /// The columns that tell apart the rows with one value; empty for a counter.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub key: Vec<String>,
    /// For a counter, the column with the event's time. It tells the rows of two tables with one name apart.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time: Option<Box<Self>>,
    /// Whether the application chooses the numbers, perhaps from several blocks at once.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub is_assigned: bool,
    /// Changes with the columns' types and the publication's row filter.
    pub checksum: u32,
    /// A checksum of the publication's row filter alone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub filter: Option<u32>,
}

/// The values of the growing column whose rows were read, or are from before the comparison began.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct KnownValues {
    /// `None` if there was no row.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub highest: Option<i64>,
    /// The first and the last value of each range that the log has passed over.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub holes: Vec<(i64, i64)>,
}

/// A sign that the log lacks rows of an outbox. It halts the pipeline unless a comparison refutes it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GapEvidence {
    pub cause: Arc<str>,
    /// Whether no comparison can refute it.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub is_certain: bool,
}

/// Rows that the log did not bring.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MissedRows {
    /// 0 if there is only evidence.
    pub count: u64,
    /// The column and its value at which a refill begins; `None` if there is only evidence.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub first: Option<(Arc<GrowingColumn>, i64)>,
    /// The suspicious moment, for which the pipeline halts. `None` if the rows were found later, which raises an alert.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cause: Option<Arc<str>>,
}

/// An outbox that was dropped and created again, so that a dump may fill it. Times are microseconds since 1970.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Comeback {
    /// No dump is expected after this commit time.
    pub until_us: i64,
    /// Whether the log is inside a bulk load of the table.
    pub is_loading: bool,
    /// Whether the former table was renamed, not dropped. The first rows of a new table then look like a bulk load, but are events.
    pub follows_rename: bool,
    /// Whether the new table has had an event. A dump comes before the events.
    #[serde(skip_serializing_if = "Not::not")]
    pub has_new_rows: bool,
    /// The transactions with old rows that are judged, and perhaps not handed over yet.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub loads: Vec<(LogCoordinates, SkippedRows)>,
    pub old_rows: OldRows,
    /// The end of the log when an operator decided about the old rows. The decision holds only before this place.
    pub decided_at: Option<LogCoordinates>,
}

/// The action for the rows of a dump.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OldRows {
    #[default]
    Unseen,
    Halt,
    Skip,
    Send,
}

/// The rows of a transaction that are no events.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SkippedRows {
    None,
    /// The copies, and the rows that their time or key shows to be older than those.
    Old,
    /// Also the rows that have neither a time nor an integer key.
    AllButNew,
}

impl ComparedOutbox {
    /// Raises the alert for a refill that may lack deleted rows.
    pub fn note_unproven_refill(&mut self) {
        self.possible_loss =
            Some("a refill has closed a gap, but no counter shows that all its rows were still there".into());
    }

    /// Whether the table's present rows may count as read: none is known yet, and nothing suggests that one is missed.
    pub fn needs_baseline(&self) -> bool {
        self.known.is_none() && self.evidence.is_none() && self.missed.is_none() && !self.awaits_first_event
    }
}

impl ComparedOutboxes {
    pub fn has_evidence(&self) -> bool {
        self.tables.values().any(|table| table.evidence.is_some())
    }

    pub fn missed_rows(&self) -> impl Iterator<Item = (&Arc<str>, &ComparedOutbox, &MissedRows)> {
        let tables = self.tables.iter();
        tables.filter_map(|(name, table)| Some((name, &**table, table.missed.as_ref()?)))
    }

    /// The outboxes that halt the pipeline because they came back with old rows.
    pub fn restored_tables(&self) -> impl Iterator<Item = &Arc<str>> {
        let halts = |comeback: &Comeback| comeback.old_rows == OldRows::Halt;
        let tables = self.tables.iter();
        tables.filter_map(move |(name, table)| table.comeback.as_ref().is_some_and(halts).then_some(name))
    }

    /// Whether a halt or an alert waits for an operator's flag.
    pub fn has_gap(&self) -> bool {
        let has_gap = |table: &Arc<ComparedOutbox>| table.missed.is_some() || table.possible_loss.is_some();
        self.tables.values().any(has_gap) || self.restored_tables().next().is_some()
    }

    /// Counts the rows of this refill as read. The refill's snapshot has all of the log before `log_end`.
    pub fn note_refill(&mut self, refill: &RowsBeforeGap, log_end: Option<LogCoordinates>) {
        self.answered_until = log_end.or(self.answered_until);
        for (name, refilled) in &refill.missed {
            if let Some(table) = self.tables.get_mut(name).map(Arc::make_mut) {
                (
                    table.missed,
                    table.evidence,
                    table.awaits_first_event,
                    table.has_had_rows,
                ) = (None, None, false, true);
                table.known = match (table.known.take(), &refilled.first) {
                    (Some(mut known), Some((column, first))) if table.column.as_ref() == Some(column) => {
                        known.highest = known.highest.max(refilled.highest);
                        known.holes.retain(|(_, last)| last < first);
                        Some(known)
                    }
                    _ => None,
                };
            }
        }
    }
}
