//! The status that most new rows of each table have.
//!
//! A replay or a refill reads its rows too late to see the status with which they were written. A rarer status of new rows may
//! also be one that the application sets later, so only the usual one counts as waiting.

use std::collections::BTreeMap;

use tailpost_core::receipt::RowStatus;

use super::MarksContext;
use crate::ReplayedRowsError;

/// This many rows with another status always replace the usual one.
const MAX_LEAD: u32 = 128;

/// The state of Boyer and Moore's majority vote.
#[derive(Debug, Default)]
pub(crate) struct StatusVote {
    pub(crate) status: RowStatus,
    pub(crate) lead: u32,
}

impl StatusVote {
    /// Returns whether the change is worth saving. A steady stream of one status causes only a few writes.
    fn count(&mut self, status: &RowStatus, rows: u32) -> bool {
        let before = self.lead;
        if self.status == *status {
            self.lead = before.saturating_add(rows).min(MAX_LEAD);
            return self.lead.checked_ilog2() > before.checked_ilog2();
        }
        self.lead = before.abs_diff(rows).min(MAX_LEAD);
        if rows > before {
            self.status.clone_from(status);
        }
        rows > before
    }
}

#[derive(Debug, Default)]
pub(super) struct UsualStatuses(BTreeMap<String, StatusVote>);

impl UsualStatuses {
    pub(super) async fn read(context: &MarksContext) -> Result<Self, ReplayedRowsError> {
        context.replayed.read_status_votes().await.map(Self)
    }

    /// A table without a new row so far takes the statuses of the others.
    pub(super) fn of_table(&self, table: &str) -> Vec<RowStatus> {
        match self.0.get(table) {
            Some(vote) => vec![vote.status.clone()],
            None => Vec::from_iter(self.0.values().map(|vote| vote.status.clone())),
        }
    }

    pub(super) async fn count_new_rows(
        &mut self,
        context: &MarksContext,
        table: &str,
        status: &RowStatus,
        rows: usize,
    ) {
        if status.is_empty() || rows == 0 {
            return;
        }
        let vote = self.0.entry(table.to_owned()).or_default();
        if vote.count(status, u32::try_from(rows).unwrap_or(u32::MAX))
            && context.replayed.save_status_vote(table, vote).await.is_err()
        {
            // The table's next row tries again.
            self.0.remove(table);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_status_of_most_rows_leads_and_a_new_one_takes_over() {
        let status = |text: &str| vec![("status".to_owned(), Some(text.to_owned()))];
        let mut vote = StatusVote::default();
        for (text, rows, leader, is_saved) in [
            ("SKIPPED", 1, "SKIPPED", true),
            ("NEW", 3, "NEW", true),
            ("SKIPPED", 1, "NEW", false),
            ("NEW", u32::MAX, "NEW", true),
            ("NEW", 1, "NEW", false),
            ("OPEN", MAX_LEAD, "NEW", false),
            ("OPEN", 1, "OPEN", true),
        ] {
            assert_eq!(vote.count(&status(text), rows), is_saved, "{rows} {text}");
            assert_eq!(vote.status, status(leader));
        }
    }
}
