//! The last decision at a gap: whether a refill begins, and how. This module does no I/O.

use super::BeforeHalt;

const LOG_EXPIRES: &str =
    "the log has expired during the last refill, and will do so again unless you first let the server keep it longer";

#[derive(Debug, Default)]
pub(super) struct GapFacts {
    pub(super) before: BeforeHalt,
    /// Whether the log is still the pipeline's, and has only lost a part.
    pub(super) is_same_log: bool,
    /// Whether the command line's flag has no effect any more.
    pub(super) is_flag_used: bool,
    /// The setting `refill`, or without it, whether the outboxes show that they keep their rows.
    pub(super) may_run_unattended: bool,
    pub(super) risks: Vec<String>,
    pub(super) sends_whole_outbox: bool,
    pub(super) has_unordered_outbox: bool,
    /// See [`RefillSurvey::hides_deleted_rows`](super::RefillSurvey::hides_deleted_rows).
    pub(super) hides_deleted_rows: bool,
    /// Whether the log shows rows that are deleted.
    pub(super) has_deleted_rows: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RefillDecision {
    WaitForOperator,
    Unattended,
    /// Holds only as long as no key has two rows, so the rows are examined again once the stream has started.
    Provisional,
    ByOperator,
    /// An operator's refill that also reads the rest of the log.
    Cautious,
    /// Repeats a cautious refill without the rest of the log, which the server has dropped meanwhile.
    SecondTry,
}

impl GapFacts {
    /// Also returns all reasons why the refill needs an operator.
    pub(super) fn decide(self) -> (RefillDecision, Vec<String>) {
        let mut risks = self.risks;
        // A refill of all rows would take as long as the last one, and so they would never end.
        // A second try would skip the events of deleted rows that the log still has.
        let would_skip = self.before == BeforeHalt::CautiousRefill && self.has_deleted_rows;
        if self.before == BeforeHalt::Refill && self.sends_whole_outbox || would_skip {
            risks.push(LOG_EXPIRES.to_owned());
        }
        let decision = match self.before {
            BeforeHalt::CautiousRefill if self.is_same_log && !would_skip => RefillDecision::SecondTry,
            BeforeHalt::Flag if !self.is_flag_used && self.hides_deleted_rows => RefillDecision::Cautious,
            BeforeHalt::Flag if !self.is_flag_used => RefillDecision::ByOperator,
            _ if !self.may_run_unattended || !risks.is_empty() => RefillDecision::WaitForOperator,
            _ if self.has_unordered_outbox => RefillDecision::Provisional,
            _ => RefillDecision::Unattended,
        };
        (decision, risks)
    }
}

#[cfg(test)]
mod tests {
    use super::BeforeHalt::{CautiousRefill, Flag, Nothing, Refill};
    use super::RefillDecision::{ByOperator, Cautious, Provisional, SecondTry, Unattended, WaitForOperator};
    use super::*;

    type Edit = fn(&mut GapFacts);

    const SETTING: Edit = |facts| facts.may_run_unattended = true;
    const RISK: Edit = |facts| facts.risks.push("a doubt".to_owned());
    const USED: Edit = |facts| facts.is_flag_used = true;
    const SAME_LOG: Edit = |facts| facts.is_same_log = true;
    const ALL_ROWS: Edit = |facts| facts.sends_whole_outbox = true;
    const UNORDERED: Edit = |facts| facts.has_unordered_outbox = true;
    const HIDES: Edit = |facts| facts.hides_deleted_rows = true;
    const DELETES: Edit = |facts| facts.has_deleted_rows = true;

    #[test]
    fn a_refill_needs_an_unused_flag_or_the_setting_without_a_risk() {
        let cases: &[(BeforeHalt, &[Edit], RefillDecision, usize)] = &[
            (Nothing, &[SAME_LOG], WaitForOperator, 0),
            (Nothing, &[SETTING], Unattended, 0),
            (Nothing, &[SETTING, ALL_ROWS, HIDES], Unattended, 0),
            (Nothing, &[SETTING, UNORDERED], Provisional, 0),
            (Nothing, &[SETTING, UNORDERED, RISK], WaitForOperator, 1),
            (Flag, &[RISK, UNORDERED], ByOperator, 1),
            (Flag, &[HIDES], Cautious, 0),
            (Flag, &[USED, HIDES], WaitForOperator, 0),
            (Flag, &[USED, SETTING], Unattended, 0),
            (Flag, &[USED, SETTING, RISK], WaitForOperator, 1),
            (Refill, &[SAME_LOG], WaitForOperator, 0),
            (Refill, &[SETTING], Unattended, 0),
            (Refill, &[SETTING, ALL_ROWS], WaitForOperator, 1),
            (CautiousRefill, &[SAME_LOG, USED, HIDES, ALL_ROWS, RISK], SecondTry, 1),
            (CautiousRefill, &[SAME_LOG, SETTING, HIDES, DELETES], WaitForOperator, 1),
            (CautiousRefill, &[HIDES], WaitForOperator, 0),
        ];
        for (at, &(before, edits, expected, risk_count)) in cases.iter().enumerate() {
            let mut facts = GapFacts {
                before,
                ..GapFacts::default()
            };
            edits.iter().for_each(|edit| edit(&mut facts));
            let (decision, risks) = facts.decide();
            assert_eq!((decision, risks.len()), (expected, risk_count), "case {at}");
        }
    }
}
