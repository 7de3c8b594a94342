//! Compares the rows that a condition selects with the rows that have a record.
//!
//! A record proves that its row was sent. A missing record proves nothing: the row may wait, be given up, or have gone to
//! another topic.

use std::collections::HashSet;

use super::status::{means_failed, means_given_up};
use crate::sample::PollerSample;

/// The rows that a condition selects in the database. A row is known by its index in the sample.
#[derive(Debug, Default)]
pub struct Selection {
    pub rows: HashSet<usize>,
    /// The number of selected rows that are older than the sample.
    pub older_rows: usize,
    /// Whether all selected rows were read.
    pub is_complete: bool,
    /// The rows that have a record now. They may have got it after the sample was read.
    pub sent_by_now: HashSet<usize>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ConditionVerdict {
    /// It selects no sent row. The poller has passed over this many of the selected rows.
    Holds {
        passed_over: usize,
    },
    /// It leaves out this many rows that have neither a record nor a status that means given up.
    Skips(usize),
    /// It selects this many rows that have a record.
    Repeats(usize),
    Untested,
}

impl Selection {
    pub fn count_repeats(&self, sample: &PollerSample) -> usize {
        sample.pairs.iter().filter(|pair| self.rows.contains(&pair.row)).count()
    }

    /// `marks` are the columns that may have a row's status.
    pub(super) fn judge(&self, sample: &PollerSample, marks: &[&str]) -> ConditionVerdict {
        let lacks_record = |row: &usize| !sample.has_record(*row) && !self.sent_by_now.contains(row);
        let is_given_up = |row: usize| {
            let mut statuses = marks.iter().filter_map(|column| sample.text_in(row, column));
            statuses.any(|status| means_given_up(status) || means_failed(status))
        };
        let unsent = (0..sample.count_judged_rows()).filter(lacks_record);
        let skipped = unsent
            .filter(|row| !self.rows.contains(row) && !is_given_up(*row))
            .count();
        let old = self
            .rows
            .iter()
            .filter(|row| lacks_record(row) && !sample.unsent_new_rows().contains(row));
        match (self.count_repeats(sample), skipped) {
            (repeats @ 1.., _) => ConditionVerdict::Repeats(repeats),
            // New rows may have pushed the sent ones out of the answer.
            _ if !self.is_complete => ConditionVerdict::Untested,
            (_, 1..) => ConditionVerdict::Skips(skipped),
            _ => ConditionVerdict::Holds {
                passed_over: old.count() + self.older_rows,
            },
        }
    }
}

impl ConditionVerdict {
    /// `None` if nothing speaks against the condition.
    pub(super) fn describe_warning(self) -> Option<String> {
        Some(match self {
            Self::Holds { passed_over: 0 } => return None,
            Self::Holds { passed_over } => {
                format!("your poller has passed over {passed_over} of these rows, and may have given them up")
            }
            Self::Skips(rows) => format!(
                "it leaves out {rows} of the newest rows that have no record, unless your poller sends them to another topic"
            ),
            Self::Repeats(rows) => format!("{rows} of the rows that it selects have a record already"),
            Self::Untested => "it could not be tried on all rows".to_owned(),
        })
    }
}
