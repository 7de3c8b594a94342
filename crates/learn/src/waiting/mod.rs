//! Finds the condition for the rows that wait for the poller, and says which rows it sends.

mod condition;
mod marks;
mod row_marks;
mod status;
mod verdict;

use std::collections::{BTreeMap, BTreeSet};

pub use condition::ConditionSyntax;
pub(crate) use marks::may_be_bookkeeping;
pub use marks::{SentMarks, WaitingRows, find_creation_time};
pub use row_marks::LearntMarks;
use status::{StatusValues, is_plain, means_failed, means_given_up, means_waiting};
use tailpost_config::BackfillConfig;
use tailpost_source::discovery::RowGroup;
use verdict::ConditionVerdict;
pub use verdict::Selection;

use crate::remarks::{Remarks, quoted_list};
use crate::sample::PollerSample;

pub struct ConditionSearch<'a, Select> {
    pub marks: &'a SentMarks<'a>,
    /// The counts of all rows.
    pub groups: &'a [RowGroup],
    pub syntax: ConditionSyntax<'a>,
    /// `None` unless a row has a record.
    pub sample: Option<&'a PollerSample>,
    /// Asks the database. `None` if it gives no answer.
    pub select: Select,
}

impl<Select: AsyncFn(&str) -> Option<Selection>> ConditionSearch<'_, Select> {
    /// `None` if nothing shows which rows wait.
    pub async fn choose_condition(&self) -> Option<WaitingRows> {
        const MAX_TESTS: usize = 3;
        const UNTESTED: &str = "only your poller's query can show that these are the waiting rows";
        let by_names = self.marks.propose_waiting_rows(self.groups, self.syntax);
        let Some(sample) = self.sample else {
            let mut waiting = by_names?;
            waiting.warning.get_or_insert_with(|| UNTESTED.to_owned());
            return Some(waiting);
        };
        let mut fallback = None;
        if let Some(mut waiting) = by_names.filter(|waiting| waiting.condition != BackfillConfig::EVERY_ROW) {
            waiting.warning.take_if(|_| self.marks.has_seen_unmarked_row(sample));
            // Only a record can refute the condition that the names give.
            match self.narrow_and_test(waiting, sample).await {
                (waiting, ConditionVerdict::Repeats(rows)) => fallback = (rows < sample.pairs.len()).then_some(waiting),
                (waiting, _) => return Some(waiting),
            }
        }
        // This holds only if each row that has got its record has vanished: the poller deletes its rows.
        let all = WaitingRows {
            condition: BackfillConfig::EVERY_ROW.to_owned(),
            warning: None,
        };
        let mut others = self.marks.propose_from_sent_rows(sample, self.syntax);
        others.sort_by_key(|waiting| waiting.warning.is_some());
        for waiting in [all].into_iter().chain(others.into_iter().take(MAX_TESTS)) {
            if let (waiting, ConditionVerdict::Holds { .. }) = self.narrow_and_test(waiting, sample).await {
                return Some(waiting);
            }
        }
        fallback
    }

    /// Returns a reason why the condition of `--backfill` may be wrong, if the sample shows one.
    pub async fn warn_of_given_condition(&self, condition: &str) -> Option<String> {
        self.test(condition, self.sample?).await.describe_warning()
    }

    async fn test(&self, condition: &str, sample: &PollerSample) -> ConditionVerdict {
        let marks = Vec::from_iter(self.marks.candidates.iter().map(|column| &*column.name));
        let selection = (self.select)(condition).await;
        selection.map_or(ConditionVerdict::Untested, |selection| selection.judge(sample, &marks))
    }

    /// Leaves out each status that means given up, unless a row with it has a record. A cancelled order is sent.
    async fn narrow_and_test(
        &self,
        mut waiting: WaitingRows,
        sample: &PollerSample,
    ) -> (WaitingRows, ConditionVerdict) {
        let tested = self
            .marks
            .candidates
            .iter()
            .copied()
            .find(|column| waiting.condition.contains(&column.name));
        if let Some(column) = self.marks.status.or(tested) {
            let statuses = StatusValues {
                column,
                groups: self.groups,
                syntax: self.syntax,
            };
            let status_of = |row| sample.text_in(row, &column.name).filter(|status| is_plain(status));
            let sent = BTreeSet::from_iter(sample.pairs.iter().filter_map(|pair| status_of(pair.row)));
            let named = BTreeSet::from_iter(waiting.condition.split(['\'', '"']));
            let mut given_up = statuses.all();
            given_up.extend((0..sample.rows.len()).filter_map(status_of));
            given_up.retain(|status| means_given_up(status) && !sent.contains(status) && !named.contains(status));
            if !given_up.is_empty() {
                let warning = format!(
                    "only the word shows that your poller never sends a row with {}",
                    quoted_list(&given_up)
                );
                let narrowing = self.syntax.none_of(column, &Vec::from_iter(given_up));
                waiting.condition = self.syntax.both(&waiting.condition, &narrowing);
                waiting.warning.get_or_insert(warning);
            }
        }
        let verdict = self.test(&waiting.condition, sample).await;
        waiting.warning = verdict.describe_warning().or(waiting.warning);
        (waiting, verdict)
    }

    /// Says what the first start sends. `selected` has the counts of the rows that meet the condition.
    pub fn describe_choice(&self, waiting: &WaitingRows, selected: &[RowGroup]) -> Remarks {
        let mut remarks = Remarks::default();
        let sends = format!("The first start sends {}", describe_rows(&waiting.condition));
        match (self.warn_of_statuses(&waiting.condition, selected), &waiting.warning) {
            (None, None) => remarks.notes.push(format!(
                "{sends}. None of them has a record among those that were read."
            )),
            (of_statuses, warning) => {
                let warning = warning
                    .as_ref()
                    .map(|warning| format!(", but {warning}"))
                    .unwrap_or_default();
                let advice =
                    of_statuses.unwrap_or_else(|| "Confirm or correct it with --backfill CONDITION.".to_owned());
                remarks.warnings.push(format!("{sends}{warning}. {advice}"));
            }
        }
        remarks.notes.extend(describe_counts(selected));
        remarks
    }

    /// Names the selected statuses that neither mean waiting nor are those of new rows.
    fn warn_of_statuses(&self, condition: &str, selected: &[RowGroup]) -> Option<String> {
        let column = self.marks.status?;
        let is_usual = |status: &str| {
            self.sample.is_none_or(|sample| {
                let has_it = |row: usize| sample.text_in(row, &column.name) == Some(status);
                let new = sample.unsent_new_rows();
                sample.pairs.iter().any(|pair| has_it(pair.row))
                    || new.len() + 1 < 2 * new.filter(|row| has_it(*row)).count()
            })
        };
        let unclear = Vec::from_iter(count_by_status(selected).into_keys().flatten().filter(|status| {
            let seems_new = means_waiting(status) || column.default.as_deref() == Some(status) || is_usual(status);
            means_failed(status) || means_given_up(status) || !seems_new
        }));
        (!unclear.is_empty()).then(|| {
            format!(
                "That includes the rows with {}. If your poller has given them up, give --backfill the condition `{}`.",
                quoted_list(&unclear),
                self.syntax.both(condition, &self.syntax.none_of(column, &unclear))
            )
        })
    }
}

pub fn describe_rows(condition: &str) -> String {
    match condition {
        BackfillConfig::EVERY_ROW => "all present rows".to_owned(),
        _ => format!("the present rows where {condition}"),
    }
}

/// `None` if no row was counted.
pub fn describe_counts(selected: &[RowGroup]) -> Option<String> {
    let counts = count_by_status(selected);
    let total = Some(counts.values().sum::<u64>()).filter(|total| *total > 0)?;
    let precision = if total >= RowGroup::MAX_ROWS { "at least " } else { "" };
    let statuses = counts
        .iter()
        .filter_map(|(status, rows)| Some(format!(", {rows} with `{}`", (*status)?)));
    Some(format!(
        "Rows that the first start would send now: {precision}{total} in all{}.",
        String::from_iter(statuses)
    ))
}

/// A status that must not be printed counts as none.
fn count_by_status(groups: &[RowGroup]) -> BTreeMap<Option<&str>, u64> {
    let mut counts = BTreeMap::new();
    for group in groups {
        *counts
            .entry(group.status.as_deref().filter(|status| is_plain(status)))
            .or_default() += group.rows;
    }
    counts
}
