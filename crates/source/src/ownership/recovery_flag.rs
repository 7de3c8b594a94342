//! Lets a flag such as `--accept-gap` take effect once, even if it stays in a unit or a chart. This module does no I/O.
//!
//! A flag is used up by the start that it applies to. It counts again after a start without it. Where no such start can be
//! remembered, the operator gives the number of the use, as in `--accept-gap=2`.

use tailpost_core::position::{RecoveryFlag, RecoveryFlagUsage};

/// A recovery flag on the command line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GivenFlag {
    pub flag: RecoveryFlag,
    /// The use that the operator means, counted from 1; `None` for a flag without a number.
    pub number: Option<u32>,
}

/// What is known about the earlier starts' flags.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct RecoveryFlagHistory {
    pub(super) in_checkpoint: RecoveryFlagUsage,
    /// The last run with this state directory. It differs from the checkpoint if another machine has run since.
    pub(super) here: RecoveryFlagUsage,
    /// The number of uses after which a start without a flag has followed with this state directory.
    pub(super) removed: u32,
}

impl RecoveryFlagHistory {
    pub(super) fn use_count(self) -> u32 {
        self.in_checkpoint.count.max(self.here.count)
    }

    /// Whether some start still seems to have this flag.
    fn is_still_set(self, flag: RecoveryFlag) -> bool {
        let uses = [self.in_checkpoint, self.here];
        uses.iter()
            .any(|used| used.last == Some(flag) && used.count > self.removed)
    }

    /// Whether a start without a flag changes what later starts may do.
    pub(super) fn is_any_flag_still_set(self) -> bool {
        let mut flags = [self.in_checkpoint.last, self.here.last].into_iter().flatten();
        flags.any(|flag| self.is_still_set(flag))
    }

    /// Returns whether the flag takes effect, and the record of the flags after this start.
    pub(super) fn evaluate_recovery_flag(self, given: Option<GivenFlag>) -> (bool, RecoveryFlagUsage) {
        let count = self.use_count();
        let next = self.use_count().saturating_add(1);
        let applies = given.is_some_and(|given| match given.number {
            Some(number) => number == next,
            None => !self.is_still_set(given.flag),
        });
        let count = if applies { next } else { count };
        let last = given.map(|given| given.flag).filter(|_| count > 0);
        let mut refills = self.in_checkpoint.refills.max(self.here.refills);
        if applies && last == Some(RecoveryFlag::Refill) {
            refills = Some(refills.unwrap_or(0).saturating_add(1));
        }
        (applies, RecoveryFlagUsage { count, refills, last })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn accept_gap(number: Option<u32>) -> Option<GivenFlag> {
        let flag = RecoveryFlag::AcceptGap;
        Some(GivenFlag { flag, number })
    }

    fn after(in_checkpoint: RecoveryFlagUsage) -> RecoveryFlagHistory {
        RecoveryFlagHistory {
            in_checkpoint,
            ..RecoveryFlagHistory::default()
        }
    }

    #[test]
    fn an_accept_gap_flag_repeated_on_the_next_start_is_ignored_unless_its_number_changes() {
        for given in [accept_gap(None), accept_gap(Some(1))] {
            let (applies, first) = RecoveryFlagHistory::default().evaluate_recovery_flag(given);
            assert!(applies);
            assert_eq!(after(first).evaluate_recovery_flag(given), (false, first));
            assert!(after(first).evaluate_recovery_flag(accept_gap(Some(2))).0);
        }
    }

    #[test]
    fn a_recovery_flag_applies_again_after_a_start_without_it() {
        let (_, used) = RecoveryFlagHistory::default().evaluate_recovery_flag(accept_gap(None));
        let (_, without) = after(used).evaluate_recovery_flag(None);
        assert!(after(without).evaluate_recovery_flag(accept_gap(None)).0);
        let halted = RecoveryFlagHistory {
            removed: 1,
            ..after(used)
        };
        let (applies, again) = halted.evaluate_recovery_flag(accept_gap(None));
        assert!(applies);
        let later = RecoveryFlagHistory {
            in_checkpoint: again,
            ..halted
        };
        assert!(!later.evaluate_recovery_flag(accept_gap(None)).0);
    }

    #[test]
    fn a_used_recovery_flag_stays_used_after_another_machine_starts_without_it() {
        let (_, here) = RecoveryFlagHistory::default().evaluate_recovery_flag(accept_gap(None));
        let (_, elsewhere) = after(here).evaluate_recovery_flag(None);
        let history = RecoveryFlagHistory {
            here,
            ..after(elsewhere)
        };
        assert!(!history.evaluate_recovery_flag(accept_gap(None)).0);
    }
}
