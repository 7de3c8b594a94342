//! Whose position this is. A position says nothing about events that another slot or another selection has.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{FirstRun, RetentionWindow, SelectionHistory};
use crate::model::scope::Scope;

/// The pipeline that read the log up to a position.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReaderIdentity {
    /// `None` for MySQL and MariaDB.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub slot: Option<SlotIdentity>,
    /// The DSN's database on MySQL and MariaDB.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub database: Option<String>,
    /// The patterns of the pipeline file, and earlier patterns whose removal nobody has confirmed.
    pub selected: Scope,
    /// The earlier value of `selected`, if an operator has replaced it since the last run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replaced: Option<Scope>,
    /// Whether an operator has set the position since the last run. It is then this pipeline's, whoever read before.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_set_by_hand: bool,
    /// Whether an operator has set the position at any time, which may have skipped events.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub was_ever_set_by_hand: bool,
    /// When the pipeline last started after an accepted gap, in microseconds since 1970.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gap_ended_us: Option<i64>,
    /// Whether an event of an unconfirmed pattern has been skipped.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_left_out: bool,
    /// Hashes of the topics and paths that the events go to. They tell a renamed pipeline from a second pipeline.
    pub destinations: BTreeSet<String>,
    /// Hashes of the sinks' server addresses.
    pub servers: BTreeSet<String>,
    /// Hashes of the Kafka sinks' key encodings.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub key_encodings: BTreeSet<String>,
    /// The format of each sink that encodes its values, sorted.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub value_formats: Vec<String>,
    /// It is chosen at the first save and then kept, so that a change of the pipeline file changes no id.
    pub bare_ids: UnprefixedIdOutbox,
    #[serde(skip_serializing_if = "RecoveryFlagUsage::is_unused")]
    pub flags: RecoveryFlagUsage,
    /// Whether `cleanup.delete_unpublished` has applied. It applies again only after a run without it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_given_up_rows: bool,
    /// Whether the pipeline is past its backfill. A start without a checkpoint then does not begin another one.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_past_backfill: bool,
    /// `None` if an earlier version of tailpost saved the position.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub first_run: Option<FirstRun>,
    #[serde(skip_serializing_if = "SelectionHistory::is_empty")]
    pub selections: SelectionHistory,
    /// `None` without `replay.keep`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kept_log: Option<RetentionWindow>,
    /// The rows that the clean-up has left; `None` without `cleanup`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub uncleaned: Option<RetentionWindow>,
    #[serde(skip_serializing_if = "CreatedSlots::is_empty")]
    pub created_slots: CreatedSlots,
    /// When the pipeline last noticed that somebody else had changed its publication, in microseconds since 1970.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub publication_changed_us: Option<i64>,
    /// The OIDs of the PostgreSQL tables that are or were read as outboxes. An OID survives a rename.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub outbox_ids: BTreeSet<u32>,
    /// The old name of each MySQL outbox that was renamed out of the selection, by its new name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub renamed_outboxes: BTreeMap<String, String>,
    /// For each renamed outbox with skipped rows, a time soon after the last such row, in microseconds since 1970.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub skipped_until_us: BTreeMap<String, i64>,
}

/// The slots that the pipeline is known to have created itself. `tailpost remove` drops no others.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CreatedSlots {
    pub main: bool,
    pub replay: bool,
}

impl CreatedSlots {
    fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

impl ReaderIdentity {
    /// The patterns of the last run. Every other table is new to the pipeline.
    pub fn last_run_patterns(&self) -> &Scope {
        self.replaced.as_ref().unwrap_or(&self.selected)
    }

    /// The outbox patterns of the last run that `now` lacks.
    pub fn removed_outbox_patterns(&self, now: &Scope) -> Scope {
        Scope {
            outboxes: self.last_run_patterns().difference(now).outboxes,
            ..Scope::default()
        }
    }

    /// Records a skipped row of a renamed outbox, for `verify` and `remove`.
    pub fn note_skipped_renamed_outbox_row(self: &mut Arc<Self>, table: &str, commit_time_us: i64) {
        /// The time moves in steps, because each change writes the checkpoint's copy.
        const STEP_US: i64 = 10_000_000;
        const MOST_TABLES: usize = 32;
        if self.skipped_until_us.get(table) > Some(&commit_time_us) {
            return;
        }
        let skipped = &mut Arc::make_mut(self).skipped_until_us;
        skipped.insert(table.to_owned(), commit_time_us.saturating_add(STEP_US));
        if skipped.len() > MOST_TABLES {
            let oldest = skipped.values().min().copied();
            skipped.extract_if(.., |_, until_us| Some(*until_us) == oldest).next();
        }
    }

    /// Confirms these patterns for an operator. Their new tables stay new.
    pub fn set_operator_confirmed_patterns(&mut self, scope: Scope) {
        self.replaced
            .get_or_insert(std::mem::replace(&mut self.selected, scope));
    }

    /// The DSN's database, if a pattern names no database. Two files with such a pattern look equal, although their authors
    /// mean different tables.
    pub fn database_for_unqualified_patterns(&self) -> Option<&str> {
        let mut patterns = self.selected.outboxes.iter().chain(&self.selected.tables);
        self.database
            .as_deref()
            .filter(|_| patterns.any(|pattern| !pattern.contains('.')))
    }

    pub fn has_operator_accepted_a_gap(&self) -> bool {
        self.flags.count > 0 || self.was_ever_set_by_hand
    }

    /// A time before which all accepted gaps lie; `None` if there was no gap. An earlier version of tailpost has not saved
    /// that time, and `position set` leaves it to the next start.
    pub fn end_of_gaps_us(&self, now_us: i64) -> Option<i64> {
        let saved = self.gap_ended_us.filter(|_| !self.is_set_by_hand);
        self.has_operator_accepted_a_gap().then(|| saved.unwrap_or(now_us))
    }

    /// Whether this reader sends to each destination of an `earlier` one, through a server that the earlier one had too.
    pub fn sends_to_all_destinations_of(&self, earlier: &Self) -> bool {
        self.destinations.is_superset(&earlier.destinations)
            && (earlier.servers.is_empty() || !self.servers.is_disjoint(&earlier.servers))
    }

    /// The MySQL databases of both readers; `None` unless they differ, and one of them is implied.
    pub fn conflicting_default_databases<'a>(&'a self, other: &'a Self) -> Option<(&'a str, &'a str)> {
        self.database_for_unqualified_patterns()
            .or(other.database_for_unqualified_patterns())?;
        let both = self.database.as_deref().zip(other.database.as_deref());
        both.filter(|(own, other)| !own.eq_ignore_ascii_case(other))
    }

    pub fn set_publication_revision(&mut self, revision: Option<PublicationRevision>) {
        if let Some(slot) = &mut self.slot {
            let both = std::mem::replace(&mut slot.revision, revision).zip(revision);
            // `set_by` is `None` while tailpost adds a table with its rows.
            if both.is_some_and(|(old, new)| old.id != new.id || old != new && old.set_by.and(new.set_by).is_some()) {
                self.publication_changed_us = Some(jiff::Timestamp::now().as_microsecond());
            }
        }
    }

    pub fn has_overlapping_patterns(&self, other: &Self) -> bool {
        self.conflicting_default_databases(other).is_none() && self.selected.overlaps(&other.selected)
    }

    pub fn shares_destination(&self, other: &Self) -> bool {
        !self.destinations.is_disjoint(&other.destinations)
    }
}

/// The one outbox whose own ids go to a queue without the outbox's name in front.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum UnprefixedIdOutbox {
    #[default]
    None,
    Prefix(String),
    /// The table, as `schema.table`.
    Table(String),
}

/// A replication slot of PostgreSQL, and what it is read with.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotIdentity {
    pub name: String,
    pub database: String,
    /// The database's OID, which survives a rename.
    pub database_id: u32,
    pub publication: String,
    /// The publication's state when tailpost last looked; `None` if the pipeline selects no table.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision: Option<PublicationRevision>,
}

/// A summary of a publication's rows in the catalog. It shows later that the publication was changed and put back.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PublicationRevision {
    /// The publication's OID.
    pub id: u32,
    /// The transaction that set the publication's options; `None` if tailpost is about to set them itself.
    pub set_by: Option<u32>,
    /// The highest OID among the publication's entries for tables and schemas.
    pub newest_entry: u32,
}

impl SlotIdentity {
    pub fn is_same_database(&self, other: &Self) -> bool {
        self.database == other.database || self.database_id == other.database_id
    }

    pub fn is_same(&self, other: &Self) -> bool {
        self.name == other.name && self.is_same_database(other)
    }
}

impl fmt::Display for SlotIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "slot `{}` of database `{}`", self.name, self.database)
    }
}

/// A flag of `tailpost run` that lets a start skip events.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RecoveryFlag {
    AcceptGap,
    FromSlot,
}

impl fmt::Display for RecoveryFlag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::AcceptGap => "--accept-gap",
            Self::FromSlot => "--from-slot",
        })
    }
}

/// How a pipeline's starts have used the recovery flags.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RecoveryFlagUsage {
    /// The number of starts at which a flag took effect.
    pub count: u32,
    /// The flag that took effect last; `None` if the pipeline has run without it since.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last: Option<RecoveryFlag>,
}

impl RecoveryFlagUsage {
    fn is_unused(&self) -> bool {
        self.count == 0
    }
}
