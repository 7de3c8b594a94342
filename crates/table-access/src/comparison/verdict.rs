//! The one decision of the comparison: what follows from a look at an outbox's rows. This module does no I/O.
//!
//! The pipeline halts only if it has evidence, and if waiting saves something. Waiting saves the order of a row that is still in the
//! table. It cannot bring back an event that neither a row nor the log has.

/// The reason to think that the log lacks rows of the outbox.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Suspicion {
    None,
    /// Something has happened that can hide rows of any outbox.
    Doubt,
    /// The log could not get this outbox's rows for a while, or a statement may have written them.
    Evidence,
    /// The outbox was written in a way that the log does not show.
    Certain,
}

/// The result of the look at the rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Rows {
    /// The table has a row that the log has not brought.
    Missed,
    /// The log has brought each row.
    Complete,
    /// The table has no rows, or only old ones. `may_be_deleted` says whether the application may have deleted the missing ones.
    Empty { may_be_deleted: bool },
    /// No growing column can show a missed row, but the primary keys can.
    NeedKeys,
    /// The table has rows that cannot be matched with the log.
    Unmatched,
    /// The table cannot be read.
    Unreadable,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TableAge {
    /// It was created after the first start, and has had no event. Such a table always joins the publication late.
    New {
        can_be_backfilled: bool,
    },
    /// It has replaced an outbox of the same name.
    Rebuilt,
    Established,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    GoOn,
    CompareKeys,
    /// Later events have overtaken the missed rows already.
    AlertMissedRows,
    AlertPossibleLoss,
    Halt,
}

pub(super) fn decide(suspicion: Suspicion, rows: Rows, age: TableAge) -> Verdict {
    match (suspicion, rows, age) {
        (Suspicion::None, Rows::Missed, _) => Verdict::AlertMissedRows,
        (_, Rows::Missed, _) | (Suspicion::Certain, ..) => Verdict::Halt,
        (Suspicion::None | Suspicion::Doubt, ..) | (_, Rows::Complete, _) => Verdict::GoOn,
        // A refill ends this halt by itself.
        (
            _,
            Rows::NeedKeys | Rows::Unmatched,
            TableAge::New {
                can_be_backfilled: true,
            },
        ) => Verdict::Halt,
        (.., TableAge::New { .. }) | (_, Rows::Empty { may_be_deleted: false }, _) => Verdict::GoOn,
        (_, Rows::NeedKeys, _) => Verdict::CompareKeys,
        (_, Rows::Empty { .. }, _) | (_, Rows::Unreadable, TableAge::Rebuilt) => Verdict::AlertPossibleLoss,
        (_, Rows::Unmatched | Rows::Unreadable, _) => Verdict::Halt,
    }
}

#[cfg(test)]
mod tests {
    use super::Verdict::{AlertMissedRows as Alert, AlertPossibleLoss as Loss, CompareKeys as Keys, GoOn, Halt};
    use super::*;

    const KEPT: Rows = Rows::Empty { may_be_deleted: false };
    const DELETED: Rows = Rows::Empty { may_be_deleted: true };
    const AGES: [TableAge; 4] = [
        TableAge::Established,
        TableAge::Rebuilt,
        TableAge::New {
            can_be_backfilled: true,
        },
        TableAge::New {
            can_be_backfilled: false,
        },
    ];

    #[test]
    fn the_pipeline_halts_only_with_evidence_and_if_waiting_saves_something() {
        // The verdicts without a suspicion, after a doubt, and on evidence for each of the `AGES`.
        let cases = [
            (Rows::Missed, Alert, Halt, [Halt, Halt, Halt, Halt]),
            (Rows::Complete, GoOn, GoOn, [GoOn, GoOn, GoOn, GoOn]),
            (KEPT, GoOn, GoOn, [GoOn, GoOn, GoOn, GoOn]),
            (DELETED, GoOn, GoOn, [Loss, Loss, GoOn, GoOn]),
            (Rows::NeedKeys, GoOn, GoOn, [Keys, Keys, Halt, GoOn]),
            (Rows::Unmatched, GoOn, GoOn, [Halt, Halt, Halt, GoOn]),
            (Rows::Unreadable, GoOn, GoOn, [Halt, Loss, GoOn, GoOn]),
        ];
        for (rows, unsuspected, in_doubt, on_evidence) in cases {
            for (age, on_evidence) in AGES.into_iter().zip(on_evidence) {
                let suspicions = [
                    Suspicion::None,
                    Suspicion::Doubt,
                    Suspicion::Evidence,
                    Suspicion::Certain,
                ];
                let verdicts = suspicions.map(|suspicion| decide(suspicion, rows, age));
                assert_eq!(
                    verdicts,
                    [unsuspected, in_doubt, on_evidence, Halt],
                    "{rows:?}, {age:?}"
                );
            }
        }
    }
}
