//! Counts the failed attempts of a job that are its events' fault. An outage uses up no attempt.

use super::verdict::AttemptFailure;

/// One hang-up can be chance, such as a load balancer's dead backend between two answers of the other one.
const MIN_HANG_UPS_IN_A_ROW: u32 = 2;

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct FailureCounts {
    answered: u32,
    hang_ups_in_a_row: u32,
    pub(super) unanswered_in_a_row: u32,
}

impl FailureCounts {
    pub(super) fn count(&mut self, how: AttemptFailure, is_batch: bool) {
        let in_a_row = |count: u32, goes_on: bool| if goes_on { count.saturating_add(1) } else { 0 };
        self.answered += u32::from(how.counts_toward_max_attempts() || is_batch && how.counts_toward_splitting_batch());
        self.hang_ups_in_a_row = in_a_row(self.hang_ups_in_a_row, how.is_hang_up_by_event());
        self.unanswered_in_a_row = in_a_row(self.unanswered_in_a_row, how.is_unanswered());
    }

    pub(super) fn toward_max_attempts(self) -> u32 {
        let hang_ups = Some(self.hang_ups_in_a_row).filter(|count| *count >= MIN_HANG_UPS_IN_A_ROW);
        self.answered.saturating_add(hang_ups.unwrap_or(0))
    }
}

#[cfg(test)]
mod tests {
    use super::AttemptFailure::{Answered, Away, Cut, CutByEvent, TimedOut, TimedOutByEvent, Unreached};
    use super::*;

    #[test]
    fn a_hang_up_counts_only_with_evidence_and_in_a_row() {
        for (failures, is_batch, expected) in [
            (&[Cut, TimedOut, Unreached, Away][..], false, 0),
            (&[Cut, TimedOut, Unreached, Away], true, 3),
            (&[CutByEvent, Cut, CutByEvent], false, 0),
            (&[Cut, CutByEvent, TimedOutByEvent], false, 2),
            (&[Answered, CutByEvent, CutByEvent, Cut, Answered], false, 2),
        ] {
            let mut counts = FailureCounts::default();
            failures.iter().for_each(|how| counts.count(*how, is_batch));
            assert_eq!(counts.toward_max_attempts(), expected, "{failures:?}");
        }
    }
}
