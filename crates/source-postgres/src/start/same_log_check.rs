//! Checks that the log before a position is the log that was read. This module does no I/O.
//!
//! A slot can be behind the position: after a crash of tailpost or of the server, or because the server was put back to a
//! copy of its disk. So the stream starts earlier. The position's [`Landmark`] must come again, and nothing else may come
//! between the landmark and the position. Only then is that part of the log skipped.

use tailpost_core::position::{Landmark, Lsn, PostgresPosition};

use crate::error::PostgresError;

/// The comparison of a stream with a position, until the stream has reached that position.
#[derive(Debug)]
pub(crate) struct SameLogCheck {
    landmark: Landmark,
    /// Whether the landmark has yet to come.
    is_expected: bool,
    base: Lsn,
}

/// Whether a comparison goes on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SameLogStatus {
    NotYet,
    Yes,
}

impl SameLogCheck {
    /// Begins the comparison for a stream that starts at the slot's position `confirmed`. Returns `None` if that stream has
    /// nothing to skip, or if the position has no landmark.
    pub(crate) fn new(position: &PostgresPosition, confirmed: Lsn) -> Option<Self> {
        let landmark = position.landmark?;
        let is_expected = landmark.is_after(confirmed);
        // The log before a chosen start is not wanted, and may not even be readable.
        let unread_from = match landmark {
            Landmark::ChosenStart(start) => start.max(confirmed),
            _ => confirmed,
        };
        (is_expected || unread_from < position.base).then_some(Self {
            landmark,
            is_expected,
            base: position.base,
        })
    }

    /// The LSN at which the stream must start; [`Lsn::ZERO`] for the slot's position. The log before the landmark
    /// proves nothing, and cannot be read if it is older than the publication.
    pub(crate) fn required_stream_start_lsn(&self) -> Lsn {
        match self.landmark {
            Landmark::ChosenStart(start) => start,
            Landmark::Transaction { commit, .. } => commit.min(self.base),
            Landmark::Message { .. } | Landmark::SlotStart { .. } => Lsn::ZERO,
        }
    }

    /// The LSN up to which the log must be read for an answer.
    pub(crate) fn lsn_needed_to_decide(&self) -> Lsn {
        match self.landmark {
            Landmark::Transaction { commit, .. } => self.base.max(Lsn(commit.0 + 1)),
            _ => self.base,
        }
    }

    /// Takes the next transaction or message of the stream. Leave out an empty transaction before the position.
    ///
    /// # Errors
    /// The log is another one.
    pub(crate) fn compare_log_entry(&mut self, found: Landmark) -> Result<SameLogStatus, PostgresError> {
        let is_past_position = found.is_after(self.base);
        if self.is_expected && found.is_same(self.landmark) {
            self.is_expected = false;
        } else if self.is_expected && (is_past_position || found.sort_key() >= self.landmark.sort_key()) {
            return Err(self.missing_log_entry_error());
        } else if !is_past_position && !self.is_older_than_saved_landmark(found) {
            return Err(self.log_mismatch_error(format!("it has {found}, which tailpost has not read")));
        }
        Ok(if is_past_position {
            SameLogStatus::Yes
        } else {
            SameLogStatus::NotYet
        })
    }

    /// A slot can go back behind the position at which the pipeline found it. After a restart of the server, the
    /// transactions there are an earlier reader's. After a restore they are new, and only their time shows that.
    fn is_older_than_saved_landmark(&self, found: Landmark) -> bool {
        let is_old = match (self.landmark, found) {
            (Landmark::SlotStart { time_us: began_us, .. }, Landmark::Transaction { time_us, .. }) => {
                time_us <= began_us
            }
            // A message outside a transaction has no time.
            _ => true,
        };
        is_old && found.sort_key() <= self.landmark.sort_key()
    }

    /// Notes that the server has sent everything up to `end`.
    ///
    /// # Errors
    /// The log is another one.
    pub(crate) fn observe_log_sent_up_to(&self, end: Lsn) -> Result<SameLogStatus, PostgresError> {
        match (self.is_expected, self.landmark.is_after(end)) {
            (true, false) => Err(self.missing_log_entry_error()),
            (false, _) if end >= self.base => Ok(SameLogStatus::Yes),
            _ => Ok(SameLogStatus::NotYet),
        }
    }

    fn missing_log_entry_error(&self) -> PostgresError {
        self.log_mismatch_error(format!(
            "{}, which tailpost has read, is no longer there",
            self.landmark
        ))
    }

    fn log_mismatch_error(&self, evidence: String) -> PostgresError {
        PostgresError::OtherLog {
            saved: self.base,
            evidence,
        }
    }
}

/// The landmark for a message outside a transaction. `sent` is the whole pgoutput message, or empty if it was too large.
pub(crate) fn landmark_of_message(end: Lsn, sent: &[u8]) -> Landmark {
    let checksum = crc32fast::hash(sent);
    Landmark::Message { end, checksum }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn transaction(commit: u64, time_us: i64) -> Landmark {
        Landmark::Transaction {
            commit: Lsn(commit),
            xid: 7,
            time_us,
        }
    }

    /// Whether a position at `base` recognises this log, which is read from `confirmed`.
    fn recognises(landmark: Landmark, base: u64, confirmed: u64, log: &[Landmark]) -> bool {
        let position = PostgresPosition {
            landmark: Some(landmark),
            ..PostgresPosition::at_lsn(1, 1, Lsn(base))
        };
        let Some(mut same_log_check) = SameLogCheck::new(&position, Lsn(confirmed)) else {
            return true;
        };
        let start = same_log_check.required_stream_start_lsn().max(Lsn(confirmed));
        for unit in log.iter().filter(|unit| unit.is_after(start)) {
            match same_log_check.compare_log_entry(*unit) {
                Ok(SameLogStatus::NotYet) => {}
                answer => return answer.is_ok(),
            }
        }
        same_log_check
            .observe_log_sent_up_to(same_log_check.lsn_needed_to_decide())
            .is_ok_and(|answer| answer == SameLogStatus::Yes)
    }

    #[test]
    fn the_wal_identity_check_fails_if_a_transaction_has_the_saved_lsn_and_xid_but_another_time() {
        assert!(recognises(transaction(20, 5), 30, 10, &[transaction(20, 5)]));
        assert!(!recognises(transaction(20, 5), 30, 10, &[transaction(20, 6)]));
    }

    #[test]
    fn the_wal_identity_check_passes_only_if_the_partly_delivered_transaction_comes_first() {
        let partial = transaction(40, 5);
        assert!(recognises(partial, 30, 30, &[partial]));
        assert!(!recognises(partial, 30, 30, &[transaction(35, 5), partial]));
        assert!(!recognises(partial, 30, 30, &[]));
    }

    #[test]
    fn the_wal_identity_check_passes_when_a_commit_and_a_message_share_an_lsn() {
        let message = |checksum| Landmark::Message { end: Lsn(20), checksum };
        assert!(recognises(
            transaction(20, 5),
            30,
            10,
            &[message(1), transaction(20, 5)]
        ));
        assert!(recognises(message(1), 20, 10, &[message(1), transaction(20, 5)]));
        assert!(recognises(message(0), 20, 10, &[message(1)]));
        assert!(!recognises(message(2), 20, 10, &[message(1)]));
    }

    #[test]
    fn the_wal_identity_check_ignores_transactions_before_a_user_chosen_start_position() {
        let start = Landmark::ChosenStart(Lsn(20));
        assert!(recognises(start, 30, 10, &[transaction(15, 1), transaction(30, 1)]));
        assert!(!recognises(start, 30, 10, &[transaction(20, 1)]));
    }

    proptest! {
        /// Both logs are equal up to `restored`, and the slot is not ahead of that.
        #[test]
        fn the_wal_identity_check_passes_exactly_if_the_wal_before_the_checkpoint_is_unchanged(
            old in prop::collection::btree_set(1..60u64, 1..8),
            new in prop::collection::btree_set(1..60u64, 0..8),
            (confirmed, restored) in (0..60u64).prop_flat_map(|restored| (0..=restored, Just(restored))),
            idle in 1..20u64,
        ) {
            let old: Vec<Landmark> = old.into_iter().map(|commit| transaction(commit, 1)).collect();
            let (last, base) = (old[old.len() - 1], old[old.len() - 1].lsn().0 + idle);
            let mut log: Vec<Landmark> = old.iter().copied().filter(|unit| unit.lsn().0 < restored).collect();
            log.extend(new.into_iter().filter(|commit| *commit >= restored).map(|commit| transaction(commit, 2)));
            let before: Vec<Landmark> = log.iter().copied().filter(|unit| unit.lsn().0 < base).collect();
            prop_assert_eq!(recognises(last, base, confirmed.min(base), &log), before == old);
        }
    }
}
