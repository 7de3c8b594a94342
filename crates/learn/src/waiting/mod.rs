//! Finds the condition for the rows that wait for the poller.

mod condition;
mod marks;

pub use condition::ConditionSyntax;
pub use marks::{SentMarks, WaitingRows, find_creation_time};
use tailpost_base::config::BackfillConfig;

use crate::sample::PollerSample;

/// The result of testing a backfill's condition: does it select exactly the rows that have no record in Kafka?
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConditionVerdict {
    Holds,
    /// It leaves out this many rows that have no record.
    Skips(usize),
    /// It selects this many rows that have a record.
    Repeats(usize),
    Untested,
}

/// Takes the first condition that the records confirm, and otherwise the best one with its doubt. `by_table` is the
/// condition that the names of the columns give.
pub async fn choose_by_records(
    by_table: Option<WaitingRows>,
    marks: &SentMarks<'_>,
    sample: &PollerSample,
    test: impl AsyncFn(&str) -> ConditionVerdict,
    syntax: ConditionSyntax<'_>,
) -> Option<WaitingRows> {
    const MOST_TESTS: usize = 3;
    let mut fallback = None;
    if let Some(mut waiting) = by_table.filter(|waiting| waiting.condition != BackfillConfig::EVERY_ROW) {
        match test(&waiting.condition).await {
            ConditionVerdict::Holds => {
                waiting.doubt.take_if(|_| marks.has_seen_unmarked_row(sample));
                return Some(waiting);
            }
            ConditionVerdict::Repeats(rows) if rows == sample.pairs.len() => {}
            verdict => {
                fallback = Some(WaitingRows {
                    doubt: describe_fault(verdict),
                    ..waiting
                })
            }
        }
    }
    // If the sent rows vanish, the poller deletes them.
    let all = WaitingRows {
        condition: BackfillConfig::EVERY_ROW.to_owned(),
        doubt: None,
    };
    let mut others = marks.propose_from_sent_rows(sample, syntax);
    others.sort_by_key(|waiting| waiting.doubt.is_some());
    for waiting in others.into_iter().take(MOST_TESTS).chain([all]) {
        if test(&waiting.condition).await == ConditionVerdict::Holds {
            return Some(waiting);
        }
    }
    fallback
}

/// `None` if the condition holds.
pub fn describe_fault(verdict: ConditionVerdict) -> Option<String> {
    match verdict {
        ConditionVerdict::Holds => None,
        ConditionVerdict::Skips(rows) => Some(format!(
            "it leaves out {rows} of the newest rows that have no record, unless your poller sends them to another topic"
        )),
        ConditionVerdict::Repeats(rows) => Some(format!("{rows} of the rows that it selects have a record already")),
        ConditionVerdict::Untested => Some("it could not be tried on the rows".to_owned()),
    }
}
