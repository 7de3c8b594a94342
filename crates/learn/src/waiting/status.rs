//! Reads the meaning of a status from its word, and from the rows that have it.

use std::collections::BTreeSet;

use tailpost_config::column_names::SENT;
use tailpost_source::discovery::{FoundColumn, RowGroup};

use super::condition::ConditionSyntax;
use super::marks::WaitingRows;
use crate::field::name_contains_any_part;
use crate::remarks::quoted_list;

fn means_sent(status: &str) -> bool {
    SENT.split(' ').any(|word| status.eq_ignore_ascii_case(word))
}

/// Whether the status says that the poller will never send the row.
pub(super) fn means_given_up(status: &str) -> bool {
    name_contains_any_part(
        status,
        "dead dlq discard cancel skip expire abandon poison parked quarantine ignored aborted exhausted permanent givenup gaveup",
    )
}

/// Some pollers try such a row again, and others never do.
pub(super) fn means_failed(status: &str) -> bool {
    name_contains_any_part(status, "fail error")
}

pub(super) fn means_waiting(status: &str) -> bool {
    const WAITING: &str = "pending wait new ready queued created init unsent unpublished unprocessed retry progress flight \
        claimed locked leased sending publishing processing dispatching";
    name_contains_any_part(status, WAITING) && !means_failed(status)
}

/// The values of a status column.
pub(super) struct StatusValues<'a> {
    pub(super) column: &'a FoundColumn,
    /// The largest group comes first.
    pub(super) groups: &'a [RowGroup],
    pub(super) syntax: ConditionSyntax<'a>,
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

    /// With the labels of an enum that no row has yet.
    pub(super) fn all(&self) -> BTreeSet<&str> {
        let labels = self
            .column
            .labels
            .iter()
            .map(String::as_str)
            .filter(|label| is_plain(label));
        self.in_rows().chain(labels).collect()
    }

    /// The known word for a sent row that most rows have.
    pub(super) fn sent_word(&self) -> Option<&str> {
        self.in_rows().chain(self.all()).find(|value| means_sent(value))
    }

    /// `None` unless a value is a known word for a sent row. `by_time` is the condition that the time column gives.
    pub(super) fn by_words(&self, by_time: Option<&WaitingRows>) -> Option<WaitingRows> {
        let values = self.all();
        self.sent_word()?;
        let is_finished = |value: &&str| means_sent(value) || means_given_up(value);
        let finished = Vec::from_iter(values.into_iter().filter(is_finished));
        let mut condition = self.syntax.none_of(self.column, &finished);
        let lacks_time = |group: &RowGroup| !group.has_time && group.status.as_deref().is_some_and(means_sent);
        // A poller that never sets the time contradicts nothing.
        let is_contradicted = self.groups.iter().any(lacks_time) && self.groups.iter().any(|group| group.has_time);
        let warning = match (by_time.filter(|_| is_contradicted), &finished[..]) {
            (Some(by_time), ..) => {
                condition = self.syntax.either(&condition, &by_time.condition);
                Some("the two columns disagree in some rows".to_owned())
            }
            (None, [_, _, ..]) => Some(format!(
                "rows with one of {} may not be sent yet",
                quoted_list(&finished)
            )),
            (None, _) => None,
        };
        Some(WaitingRows { condition, warning })
    }

    /// The most frequent value that new rows do not have, and whether the rows' times confirm it.
    pub(super) fn find_sent_value_by_rows(&self) -> Option<(&str, bool)> {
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
        if is_unfinished(sent) || means_given_up(sent) {
            return None;
        }
        Some((sent, timed.is_some() && statuses_of(true).count() == 1))
    }

    /// `None` if the rows show no value that new rows do not have.
    pub(super) fn by_rows(&self) -> Option<WaitingRows> {
        let (sent, is_certain) = self.find_sent_value_by_rows()?;
        Some(WaitingRows {
            condition: self.syntax.none_of(self.column, &[sent]),
            warning: (!is_certain)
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

pub(super) fn is_unfinished(status: &str) -> bool {
    name_contains_any_part(status, "fail error pend wait new ing retry progress")
}

pub(super) fn is_plain(value: &str) -> bool {
    (1..=32).contains(&value.len())
        && value
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(&byte))
}
