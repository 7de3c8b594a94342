//! Finds out how a poller tells the waiting rows from the sent ones, and gives the condition for the waiting rows.
//!
//! A condition names the rows that seem finished, and takes all others, so a state that no row has shown yet loses no event.
//! No table proves what its marks mean. Only the poller's records or the user can confirm a condition.

use std::collections::BTreeSet;

use jiff::{SignedDuration, Timestamp};
use tailpost_base::config::{BackfillConfig, lowercase_alphanumerics};
use tailpost_base::model::time::time_format::TimeFormat;
use tailpost_sources::discovery::{FoundColumn, FoundTable, RowGroup, StoredType};

use super::condition::ConditionSyntax;
use crate::field::{EventField, matches_any_ignoring_affixes, name_contains_any_part};
use crate::remarks::quoted_list;
use crate::sample::PollerSample;

/// The words for a sent row, in the name of a column or as a status. The clearest come first.
const SENT: &str = "sent published dispatched delivered relayed forwarded produced emitted processed completed handled \
    acked finished done success succeeded successful complete ok";
/// Further parts of the names of the columns with the time of sending.
const SENDING_TIMES: &str = "sendtime senddate publishtime publishdate dispatchtime processtime completion deletedat";
/// Parts of the statuses of rows that the poller will never send.
const GIVEN_UP: &str = "dead dlq discard cancel skip expire abandon poison";
/// Parts of the names of the columns in which a poller claims a row or counts its attempts.
const CLAIMS: &str = "attempt retry retries tries lock lease leader claim acquired";
/// Parts of the names of the columns that can also change when an attempt fails.
const OTHER_UPDATES: &str = "updat modif version error fail last next";
/// A table with more rows, or with an older row, has a history. It is no queue that a poller keeps empty.
const LONGEST_QUEUE: u64 = 100;
const OLDEST_IN_QUEUE: SignedDuration = SignedDuration::from_hours(24);
/// The beginnings of the values that some languages store for a time that is not set.
const ZERO_TIMES: [&str; 4] = ["0000-", "0001-01-01", "1970-01-01", "-infinity"];

/// The columns in which a poller may mark a row as sent.
pub struct SentMarks<'t> {
    table: &'t FoundTable,
    /// The columns that no part of a record comes from, without those of claims and other updates.
    candidates: Vec<&'t FoundColumn>,
    pub status: Option<&'t FoundColumn>,
    flag: Option<&'t FoundColumn>,
    pub time: Option<&'t FoundColumn>,
    has_claims: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub struct WaitingRows {
    pub condition: String,
    /// A special reason why the condition may be wrong.
    pub doubt: Option<String>,
}

impl WaitingRows {
    fn plain(condition: String) -> Self {
        Self { condition, doubt: None }
    }
}

impl<'t> SentMarks<'t> {
    /// `unsent` are the columns that no part of a record comes from.
    pub fn find(table: &'t FoundTable, unsent: &[&'t FoundColumn]) -> Self {
        let columns = || unsent.iter().copied();
        let mut time_words = SENT
            .split(' ')
            .take_while(|word| *word != "done")
            .chain(SENDING_TIMES.split(' '));
        Self {
            table,
            candidates: Vec::from_iter(columns().filter(|column| {
                !column.is_unique
                    && !name_contains_any_part(&column.name, CLAIMS)
                    && !name_contains_any_part(&column.name, OTHER_UPDATES)
            })),
            status: columns().find(|column| is_status(column)),
            flag: columns().find(|column| is_flag(column)),
            time: time_words.find_map(|word| columns().find(|column| is_time_named(column, word))),
            has_claims: columns().any(|column| name_contains_any_part(&column.name, CLAIMS)),
        }
    }

    pub fn column_names(&self) -> Vec<&'t str> {
        let columns = [self.status, self.flag, self.time].into_iter().flatten();
        columns.map(|column| column.name.as_str()).collect()
    }

    pub fn shows_poller(&self) -> bool {
        self.has_claims || self.table.has_deleted_rows || !self.column_names().is_empty()
    }

    /// The columns in which a poller may mark its rows, although their names do not say so.
    pub fn possible_marks(&self) -> Vec<&'t str> {
        let is_possible = |column: &&&FoundColumn| {
            let is_flag = column.stored_as == StoredType::Boolean
                || (column.stored_as == StoredType::Integer
                    && column.all_samples_match(|value| matches!(value, b"0" | b"1")));
            is_flag || is_status(column) || is_optional_time(column)
        };
        self.candidates
            .iter()
            .filter(is_possible)
            .map(|column| &*column.name)
            .collect()
    }

    /// A condition for each column that has one mark in the older half of the sent rows. The conditions of the columns in
    /// which a newer row lacks the mark have no doubt. Of the others, only the status counts.
    pub(super) fn propose_from_sent_rows(
        &self,
        sample: &PollerSample,
        syntax: ConditionSyntax<'_>,
    ) -> Vec<WaitingRows> {
        let propose = |column: &&FoundColumn| {
            let (mark, is_seen_unset) = find_mark_of_sent_rows(column, sample)?;
            let condition = match (column.stored_as, &*mark) {
                (StoredType::Boolean, "t") => syntax.unset_flag(column),
                (StoredType::Boolean, _) => syntax.uncleared_flag(column),
                (StoredType::Instant | StoredType::LocalTime, _) => syntax.unset_time(column, has_zero_times(column)),
                _ => syntax.none_of(column, &[&mark]),
            };
            let doubt = (!is_seen_unset).then(|| format!("no waiting row has shown another `{}`", column.name));
            (is_seen_unset || is_status(column)).then_some(WaitingRows { condition, doubt })
        };
        self.candidates.iter().filter_map(propose).collect()
    }

    /// Whether a newer row lacks the mark that the sent rows have in a column whose name fits.
    pub(super) fn has_seen_unmarked_row(&self, sample: &PollerSample) -> bool {
        let mut columns = [self.status, self.flag, self.time].into_iter().flatten();
        columns.any(|column| find_mark_of_sent_rows(column, sample).is_some_and(|(_, is_seen_unset)| is_seen_unset))
    }

    fn has_history(&self, groups: &[RowGroup]) -> bool {
        let oldest_us = (Timestamp::now() - OLDEST_IN_QUEUE).as_microsecond();
        let is_old = |time: &[u8]| {
            TimeFormat::default()
                .parse_epoch_micros(time)
                .is_some_and(|us| us < oldest_us)
        };
        groups.iter().map(|group| group.rows).sum::<u64>() > LONGEST_QUEUE
            || find_creation_time(self.table).is_some_and(|column| column.non_null_samples().any(is_old))
    }

    /// `None` if the table does not show which rows wait.
    pub fn propose_waiting_rows(&self, groups: &[RowGroup], syntax: ConditionSyntax<'_>) -> Option<WaitingRows> {
        let status = self.status.map(|column| StatusValues { column, groups, syntax });
        let by_flag = self.flag.map(|flag| syntax.unset_flag(flag));
        let by_time = self
            .time
            .map(|time| WaitingRows::plain(syntax.unset_time(time, has_zero_times(time))));
        // Beside a flag, a status may be that of the order or the payment.
        if let Some(condition) = by_flag {
            return Some(WaitingRows::plain(condition));
        }
        if let Some(waiting) = status.as_ref().and_then(|status| status.by_words(by_time.as_ref())) {
            return Some(waiting);
        }
        let by_rows = status.as_ref().and_then(StatusValues::by_rows);
        // A time that failed rows have too is no mark.
        let has_timed_failure = groups
            .iter()
            .any(|group| group.has_time && group.status.as_deref().is_some_and(is_unfinished));
        if let Some(waiting) = by_rows.or(by_time.filter(|_| !has_timed_failure)) {
            return Some(waiting);
        }
        let deletes = status.is_none() && (self.has_claims || self.table.has_deleted_rows) && !self.has_history(groups);
        deletes.then(|| WaitingRows {
            condition: BackfillConfig::EVERY_ROW.to_owned(),
            doubt: Some("no column marks a sent row, so your poller seems to delete it".to_owned()),
        })
    }
}

pub fn find_creation_time(table: &FoundTable) -> Option<&FoundColumn> {
    let mut times = table.columns.iter().filter(|column| is_time(column));
    times.find(|column| EventField::Timestamp.name_match_rank(&column.name).is_some())
}

/// The value that the older half of the sent rows has, and whether a newer row lacks it. All times count as one value.
fn find_mark_of_sent_rows(column: &FoundColumn, sample: &PollerSample) -> Option<(String, bool)> {
    let mark_in = |at: usize| {
        let (table, row) = sample.rows[at].change.inserted_row()?;
        let text = str::from_utf8(row.values.get(table.column_index(&column.name)?)?.bytes()?).ok()?;
        match column.stored_as {
            StoredType::Boolean | StoredType::Integer | StoredType::ShortText | StoredType::LongText => {
                Some(text.trim_end()).filter(|text| is_plain(text))
            }
            _ => (is_optional_time(column) && !is_zero_time(text)).then_some("a time"),
        }
    };
    let older = &sample.pairs[sample.pairs.len() / 2..];
    let mark = mark_in(older.first()?.row).filter(|mark| older.iter().all(|pair| mark_in(pair.row) == Some(mark)))?;
    Some((mark.to_owned(), (0..older[0].row).any(|at| mark_in(at) != Some(mark))))
}

fn is_time(column: &FoundColumn) -> bool {
    matches!(column.stored_as, StoredType::Instant | StoredType::LocalTime)
}

/// A default such as `now()` fills a column before any poller does.
fn starts_unset(column: &FoundColumn) -> bool {
    column.default.as_deref().map_or(column.is_nullable, is_zero_time)
}

fn is_optional_time(column: &FoundColumn) -> bool {
    is_time(column) && starts_unset(column) && EventField::Timestamp.name_match_rank(&column.name).is_none()
}

fn is_status(column: &FoundColumn) -> bool {
    let has_name = matches_any_ignoring_affixes(&column.name, "status state statusname statuscode statusid")
        || (name_contains_any_part(&column.name, "status state")
            && name_contains_any_part(&column.name, "publi deliver send sent dispatch process relay"));
    has_name
        && matches!(
            column.stored_as,
            StoredType::ShortText | StoredType::LongText | StoredType::Integer
        )
}

fn is_flag(column: &FoundColumn) -> bool {
    let name = lowercase_alphanumerics(&column.name);
    let word = name.trim_start_matches("is").trim_end_matches("flag");
    let has_name =
        matches_any_ignoring_affixes(word, SENT) || word.starts_with("sentto") || word.starts_with("publishedto");
    has_name && matches!(column.stored_as, StoredType::Boolean | StoredType::Integer)
}

fn is_time_named(column: &FoundColumn, word: &str) -> bool {
    let is_time = match column.stored_as {
        StoredType::Instant | StoredType::LocalTime => true,
        StoredType::Integer | StoredType::ShortText | StoredType::LongText => {
            column.name.ends_with("_at") || column.name.ends_with("At")
        }
        _ => false,
    };
    let has_name = name_contains_any_part(&column.name, word) && !name_contains_any_part(&column.name, "last next");
    is_time && has_name && starts_unset(column)
}

fn is_zero_time(value: &str) -> bool {
    value == "0" || ZERO_TIMES.iter().any(|zero| value.starts_with(zero))
}

fn has_zero_times(time: &FoundColumn) -> bool {
    let values = time.non_null_samples().filter_map(|value| str::from_utf8(value).ok());
    values.chain(time.default.as_deref()).any(is_zero_time)
}

/// The values of a status column.
struct StatusValues<'a> {
    column: &'a FoundColumn,
    /// The largest group comes first.
    groups: &'a [RowGroup],
    syntax: ConditionSyntax<'a>,
}

impl StatusValues<'_> {
    /// The values in the counted and in the newest rows, the most frequent first. Only plain words and numbers count,
    /// because the values are printed.
    fn in_rows(&self) -> impl Iterator<Item = &str> {
        let counted = self.groups.iter().filter_map(|group| group.status.as_deref());
        let newest = self
            .column
            .non_null_samples()
            .filter_map(|value| str::from_utf8(value).ok());
        counted.chain(newest).filter(|value| is_plain(value))
    }

    /// `None` unless a value is a known word for a sent row. `by_time` is the condition that the time column gives.
    fn by_words(&self, by_time: Option<&WaitingRows>) -> Option<WaitingRows> {
        let labels = self
            .column
            .labels
            .iter()
            .map(String::as_str)
            .filter(|label| is_plain(label));
        let values: BTreeSet<_> = self.in_rows().chain(labels).collect();
        let is_sent = |value: &&str| SENT.split(' ').any(|word| value.eq_ignore_ascii_case(word));
        values.iter().copied().find(is_sent)?;
        let is_finished = |value: &&str| is_sent(value) || name_contains_any_part(value, GIVEN_UP);
        let finished = Vec::from_iter(values.into_iter().filter(is_finished));
        let failed = self.in_rows().find(|value| name_contains_any_part(value, "fail error"));
        let mut condition = self.syntax.none_of(self.column, &finished);
        let lacks_time =
            |group: &RowGroup| !group.has_time && group.status.as_deref().is_some_and(|value| is_sent(&value));
        // A poller that never sets the time contradicts nothing.
        let is_contradicted = self.groups.iter().any(lacks_time) && self.groups.iter().any(|group| group.has_time);
        let doubt = match (by_time.filter(|_| is_contradicted), &finished[..], failed) {
            (Some(by_time), ..) => {
                condition = self.syntax.either(&condition, &by_time.condition);
                Some("the two columns disagree in some rows".to_owned())
            }
            (None, [_, _, ..], _) => Some(format!(
                "rows with one of {} may not be sent yet",
                quoted_list(&finished)
            )),
            (None, _, failed) => failed.map(|failed| format!("your poller may have given up the rows with `{failed}`")),
        };
        Some(WaitingRows { condition, doubt })
    }

    /// Takes the most frequent value that new rows do not have. `None` if the rows show no such value.
    fn by_rows(&self) -> Option<WaitingRows> {
        let statuses_of = |has_time: bool| {
            let groups = self.groups.iter().filter(move |group| group.has_time == has_time);
            groups
                .filter_map(|group| group.status.as_deref())
                .filter(|value| is_plain(value))
        };
        let lowest = self
            .in_rows()
            .filter_map(|value| value.parse::<u32>().ok())
            .min()
            .map(|number| number.to_string());
        let initial = self.column.default.as_deref().or(lowest.as_deref());
        let has_only_timed_rows = |value: &&str| !statuses_of(false).any(|other| other == *value);
        let timed = statuses_of(true).find(has_only_timed_rows);
        let sent = match timed {
            Some(sent) => sent,
            // The time tells more than a status that does not follow it.
            None if statuses_of(true).next().is_some() => return None,
            None => self
                .in_rows()
                .find(|value| initial.is_some_and(|initial| initial != *value))?,
        };
        if is_unfinished(sent) {
            return None;
        }
        let is_certain = timed.is_some() && statuses_of(true).count() == 1;
        Some(WaitingRows {
            condition: self.syntax.none_of(self.column, &[sent]),
            doubt: (!is_certain)
                .then(|| format!("it is a guess that `{sent}` marks a sent row{}", self.describe_counts())),
        })
    }

    fn describe_counts(&self) -> String {
        let counts = self.groups.iter().filter_map(|group| {
            let value = group.status.as_deref().filter(|value| is_plain(value))?;
            Some(format!("{} with `{value}`", group.rows))
        });
        match Vec::from_iter(counts).join(", ") {
            counts if counts.is_empty() => counts,
            counts => format!(" (rows read: {counts})"),
        }
    }
}

fn is_unfinished(status: &str) -> bool {
    name_contains_any_part(status, "fail error pend wait new ing retry progress")
}

fn is_plain(value: &str) -> bool {
    (1..=32).contains(&value.len())
        && value
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(&byte))
}
