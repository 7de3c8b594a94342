//! Whose position this is. A position says nothing about events that another slot or another selection has.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use serde::ser::SerializeMap;
use serde::{Deserialize, Serialize, Serializer};

use super::{FirstRun, RetentionWindow, SelectionHistory};
use crate::scope::Scope;

/// The pipeline that read the log up to a position: its file, and the facts that each run passes on to the next.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
pub struct ReaderIdentity {
    #[serde(flatten)]
    pub file: PipelineFileFacts,
    #[serde(flatten)]
    pub selection: SelectionFacts,
    #[serde(flatten)]
    pub gaps: GapHistory,
    #[serde(flatten)]
    pub retention: RetentionFacts,
    #[serde(flatten)]
    pub outboxes: OutboxFacts,
}

/// The facts that each start takes from the pipeline file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct PipelineFileFacts {
    /// `None` for MySQL and MariaDB.
    pub slot: Option<SlotIdentity>,
    /// The DSN's database on MySQL and MariaDB.
    pub database: Option<String>,
    /// The patterns of the pipeline file, and earlier patterns whose removal nobody has confirmed.
    pub selected: Scope,
    /// Hashes of the topics and paths that the events go to. They tell a renamed pipeline from a second pipeline.
    pub destinations: BTreeSet<String>,
    /// Hashes of the sinks' server addresses.
    pub servers: BTreeSet<String>,
    /// Hashes of the Kafka sinks' key encodings.
    pub key_encodings: BTreeSet<String>,
    /// The format of each sink that encodes its values, sorted.
    pub value_formats: Vec<String>,
    /// Whether `cleanup.delete_unpublished` has applied. It applies again only after a run without it.
    pub has_given_up_rows: bool,
    /// Whether the run has kept its checkpoint in Kafka. A default checkpoint then never falls back to a file.
    pub has_checkpoint_in_kafka: bool,
}

/// The tables and message prefixes that earlier runs have selected, and whether their backfill is over.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct SelectionFacts {
    /// The earlier value of `selected`, if an operator has replaced it since the last run.
    pub replaced: Option<Scope>,
    /// Whether an event of an unconfirmed pattern has been skipped.
    pub has_left_out: bool,
    /// Whether the pipeline is past its backfill. A start without a checkpoint then does not begin another one.
    pub is_past_backfill: bool,
    pub selections: SelectionHistory,
}

/// Where the pipeline may have skipped events.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct GapHistory {
    /// Whether an operator has set the position since the last run. It is then this pipeline's, whoever read before.
    pub is_set_by_hand: bool,
    /// Whether an operator has set the position at any time, which may have skipped events.
    pub was_ever_set_by_hand: bool,
    /// When the pipeline last started after an accepted gap, in microseconds since 1970.
    pub gap_ended_us: Option<i64>,
    /// When the pipeline last began a refill, in microseconds since 1970.
    pub refilled_us: Option<i64>,
    /// Whether that refill has searched the counters for deleted rows, so that the refill itself needs no alert.
    pub is_refill_checked: bool,
    pub flags: RecoveryFlagUsage,
    /// When the pipeline last noticed that somebody else had changed its publication, in microseconds since 1970.
    pub publication_changed_us: Option<i64>,
}

/// Where the pipeline's events begin, and how far back they are kept.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct RetentionFacts {
    /// `None` if an earlier version of tailpost saved the position.
    pub first_run: Option<FirstRun>,
    /// `None` without `replay.keep`.
    pub kept_log: Option<RetentionWindow>,
    /// The rows that the cleanup has left; `None` if the pipeline has never had one.
    pub uncleaned: Option<RetentionWindow>,
    pub created_slots: CreatedSlots,
}

/// How the outboxes are recognised.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct OutboxFacts {
    /// It is chosen at the first save and then kept, so that a change of the pipeline file changes no id.
    pub bare_ids: UnprefixedIdOutbox,
    /// The OIDs of the PostgreSQL tables that are or were read as outboxes. An OID survives a rename.
    pub outbox_ids: BTreeSet<u32>,
    /// The old name of each outbox that was renamed out of the selection, by its new name. On PostgreSQL, only a halt adds
    /// an entry, whose old name can be empty.
    pub renamed_outboxes: BTreeMap<String, String>,
    /// For each renamed outbox with skipped rows, a time soon after the last such row, in microseconds since 1970.
    pub skipped_until_us: BTreeMap<String, i64>,
    #[serde(rename = "companion_columns")]
    pub coexisting_columns: Arc<CoexistingColumns>,
    pub clock_offsets: Arc<ClockOffsets>,
}

/// By `schema.table` or by prefix, for the outboxes whose due times have no zone.
pub type ClockOffsets = BTreeMap<String, ClockOffset>;

/// How far an application's clock was ahead of UTC.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClockOffset {
    pub minutes: i16,
    /// When an event last showed that offset, in days since 1970.
    pub day: i32,
}

/// Maps tables, and then a column whose rename must be noticed, to all columns that the table has had at the same time as
/// that column. All tables of one shape share an entry, whose key has the hashes of their names.
///
/// The column counts as renamed if the table lacks it, and has a column that never existed together with it.
pub type CoexistingColumns = BTreeMap<String, BTreeMap<String, BTreeSet<String>>>;

/// Checkpoints have the fields of all groups in one object. The order must stay, because the file of sequence numbers
/// recognises its checkpoint by this text.
impl Serialize for ReaderIdentity {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self {
            file,
            selection,
            gaps,
            retention,
            outboxes,
        } = self;
        let mut map = serializer.serialize_map(None)?;
        serialize_if_set(&mut map, "slot", &file.slot)?;
        serialize_if_set(&mut map, "database", &file.database)?;
        map.serialize_entry("selected", &file.selected)?;
        serialize_if_set(&mut map, "replaced", &selection.replaced)?;
        serialize_if_set(&mut map, "is_set_by_hand", &gaps.is_set_by_hand)?;
        serialize_if_set(&mut map, "was_ever_set_by_hand", &gaps.was_ever_set_by_hand)?;
        serialize_if_set(&mut map, "gap_ended_us", &gaps.gap_ended_us)?;
        serialize_if_set(&mut map, "refilled_us", &gaps.refilled_us)?;
        serialize_if_set(&mut map, "is_refill_checked", &gaps.is_refill_checked)?;
        serialize_if_set(&mut map, "has_checkpoint_in_kafka", &file.has_checkpoint_in_kafka)?;
        serialize_if_set(&mut map, "has_left_out", &selection.has_left_out)?;
        map.serialize_entry("destinations", &file.destinations)?;
        map.serialize_entry("servers", &file.servers)?;
        serialize_if_set(&mut map, "key_encodings", &file.key_encodings)?;
        serialize_if_set(&mut map, "value_formats", &file.value_formats)?;
        map.serialize_entry("bare_ids", &outboxes.bare_ids)?;
        if gaps.flags.count > 0 {
            map.serialize_entry("flags", &gaps.flags)?;
        }
        serialize_if_set(&mut map, "has_given_up_rows", &file.has_given_up_rows)?;
        serialize_if_set(&mut map, "is_past_backfill", &selection.is_past_backfill)?;
        serialize_if_set(&mut map, "first_run", &retention.first_run)?;
        serialize_if_set(&mut map, "selections", &selection.selections)?;
        serialize_if_set(&mut map, "kept_log", &retention.kept_log)?;
        serialize_if_set(&mut map, "uncleaned", &retention.uncleaned)?;
        serialize_if_set(&mut map, "created_slots", &retention.created_slots)?;
        serialize_if_set(&mut map, "publication_changed_us", &gaps.publication_changed_us)?;
        serialize_if_set(&mut map, "outbox_ids", &outboxes.outbox_ids)?;
        serialize_if_set(&mut map, "renamed_outboxes", &outboxes.renamed_outboxes)?;
        serialize_if_set(&mut map, "skipped_until_us", &outboxes.skipped_until_us)?;
        serialize_if_set(&mut map, "companion_columns", &outboxes.coexisting_columns)?;
        serialize_if_set(&mut map, "clock_offsets", &outboxes.clock_offsets)?;
        map.end()
    }
}

fn serialize_if_set<M: SerializeMap, T: Serialize + Default + PartialEq>(
    map: &mut M,
    key: &str,
    value: &T,
) -> Result<(), M::Error> {
    if *value == T::default() {
        return Ok(());
    }
    map.serialize_entry(key, value)
}

/// The slots that the pipeline is known to have created itself. `tailpost remove` drops no others.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CreatedSlots {
    pub main: bool,
    pub replay: bool,
}

impl ReaderIdentity {
    /// The patterns of the last run. Every other table is new to the pipeline.
    pub fn last_run_patterns(&self) -> &Scope {
        self.selection.replaced.as_ref().unwrap_or(&self.file.selected)
    }

    /// The patterns of the tables whose rows have all been read up to this position. A renamed outbox is one of them,
    /// unless a row of it was skipped.
    pub fn followed_patterns(&self) -> Scope {
        let mut followed = self.last_run_patterns().clone();
        let is_followed =
            |name: &&String| !self.outboxes.skipped_until_us.contains_key(*name) && !name.contains(['*', '%', '?']);
        let renamed = self.outboxes.renamed_outboxes.keys();
        followed.outboxes.extend(renamed.filter(is_followed).cloned());
        followed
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
        const MAX_TABLES: usize = 32;
        if self.outboxes.skipped_until_us.get(table) > Some(&commit_time_us) {
            return;
        }
        let skipped = &mut Arc::make_mut(self).outboxes.skipped_until_us;
        skipped.insert(table.to_owned(), commit_time_us.saturating_add(STEP_US));
        if skipped.len() > MAX_TABLES {
            let oldest = skipped.values().min().copied();
            skipped.extract_if(.., |_, until_us| Some(*until_us) == oldest).next();
        }
    }

    /// Confirms these patterns for an operator. Their new tables stay new.
    pub fn set_operator_confirmed_patterns(&mut self, scope: Scope) {
        self.selection
            .replaced
            .get_or_insert(std::mem::replace(&mut self.file.selected, scope));
    }

    /// Whether the pipeline is known to have had no event since its first start.
    pub fn has_read_nothing(&self) -> bool {
        let is_unused = |run: &FirstRun| run.started_us > 0 && run.first_event.is_none() && run.outboxes.is_empty();
        self.retention.first_run.as_ref().is_some_and(is_unused)
    }

    pub fn has_operator_accepted_a_gap(&self) -> bool {
        self.gaps.flags.count > self.gaps.flags.refills.unwrap_or(0) || self.gaps.was_ever_set_by_hand
    }

    /// A time before which all accepted gaps lie; `None` if there was no gap. An earlier version of tailpost has not saved
    /// that time, and `position set` leaves it to the next start.
    pub fn end_of_gaps_us(&self, now_us: i64) -> Option<i64> {
        let saved = self.gaps.gap_ended_us.filter(|_| !self.gaps.is_set_by_hand);
        self.has_operator_accepted_a_gap().then(|| saved.unwrap_or(now_us))
    }

    pub fn set_publication_revision(&mut self, revision: Option<PublicationRevision>) {
        if let Some(slot) = &mut self.file.slot {
            let both = std::mem::replace(&mut slot.revision, revision).zip(revision);
            // `set_by` is `None` while tailpost adds a table with its rows.
            if both.is_some_and(|(old, new)| old.id != new.id || old != new && old.set_by.and(new.set_by).is_some()) {
                self.gaps.publication_changed_us = Some(jiff::Timestamp::now().as_microsecond());
            }
        }
    }
}

impl PipelineFileFacts {
    /// The DSN's database, if a pattern names no database. Two files with such a pattern look equal, although their authors
    /// mean different tables.
    pub fn database_for_unqualified_patterns(&self) -> Option<&str> {
        let mut patterns = self.selected.outboxes.iter().chain(&self.selected.tables);
        self.database
            .as_deref()
            .filter(|_| patterns.any(|pattern| !pattern.contains('.')))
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

    /// Whether both files plainly read different databases of a server.
    pub fn reads_other_database(&self, other: &Self) -> bool {
        match self.slot.as_ref().zip(other.slot.as_ref()) {
            Some((own, other)) => !own.is_same_database(other),
            None => {
                self.conflicting_default_databases(other).is_some() || !self.selected.shares_schema(&other.selected)
            }
        }
    }

    pub fn has_overlapping_patterns(&self, other: &Self) -> bool {
        self.conflicting_default_databases(other).is_none() && self.selected.overlaps(&other.selected)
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

/// A flag of `tailpost run` that lets one start pass a gap.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RecoveryFlag {
    AcceptGap,
    FromSlot,
    Refill,
}

impl fmt::Display for RecoveryFlag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::AcceptGap => "--accept-gap",
            Self::FromSlot => "--from-slot",
            Self::Refill => "--refill",
        })
    }
}

/// How a pipeline's starts have used the recovery flags.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RecoveryFlagUsage {
    /// The number of starts at which a flag took effect.
    pub count: u32,
    /// The number of those starts that had `--refill`, which gives up no events; `None` for 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub refills: Option<u32>,
    /// The flag that took effect last; `None` if the pipeline has run without it since.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last: Option<RecoveryFlag>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_json_keeps_its_fields_and_their_order() {
        let empty = r#"{"selected":{},"destinations":[],"servers":[],"bare_ids":"none"}"#;
        let full = concat!(
            r#"{"slot":{"name":"s","database":"d","database_id":1,"publication":"p"},"database":"d","#,
            r#""selected":{"prefixes":["a"]},"replaced":{},"is_set_by_hand":true,"was_ever_set_by_hand":true,"#,
            r#""gap_ended_us":0,"refilled_us":0,"is_refill_checked":true,"has_checkpoint_in_kafka":true,"#,
            r#""has_left_out":true,"destinations":["1"],"servers":["2"],"#,
            r#""key_encodings":["3"],"#,
            r#""value_formats":["avro"],"bare_ids":{"prefix":"a"},"flags":{"count":1,"last":"from_slot"},"#,
            r#""has_given_up_rows":true,"is_past_backfill":true,"first_run":{"started_us":4},"#,
            r#""selections":[{"since_us":5,"scope":{}}],"kept_log":{"since_us":6,"keep_seconds":7},"#,
            r#""uncleaned":{"since_us":8,"keep_seconds":9},"created_slots":{"main":true,"replay":false},"#,
            r#""publication_changed_us":10,"outbox_ids":[11],"renamed_outboxes":{"b":"a"},"#,
            r#""skipped_until_us":{"b":12},"companion_columns":{"t":{"a":["a","b"]}},"#,
            r#""clock_offsets":{"t":{"minutes":60,"day":13}}}"#
        );
        for (stored, written) in [(empty, empty), (full, full), (r#"{"of_a_later_version":1}"#, empty)] {
            let read: ReaderIdentity = serde_json::from_str(stored).unwrap();
            assert_eq!(serde_json::to_string(&read).unwrap(), written);
        }
        // `Debug` is derived, so it also shows a new field that `serialize` lacks.
        let shown = format!("{:#?}", ReaderIdentity::default()).replace("coexisting_columns", "companion_columns");
        let fields = regex::Regex::new("(?m)^ {8}([a-z_0-9]+):").unwrap();
        for field in fields.captures_iter(&shown) {
            assert!(full.contains(&format!("\"{}\":", &field[1])), "{}", &field[1]);
        }
    }
}
