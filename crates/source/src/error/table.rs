//! Why the rows of a table cannot be backfilled, replayed or cleaned up.

use std::time::Duration;

use tailpost_core::delivery::DeliveryError;
use tailpost_core::report::plural::{agree, count_of};
use tailpost_core::report::{ACCOUNT, Diagnosis, Failure, RecoveryAction};

use super::{Fault, GapKind, Remedies, SourceError};

#[derive(Debug, thiserror::Error, Failure)]
#[recovery(self.fault().action)]
pub enum TableError {
    #[error("table `{table}` has no primary key, so its rows cannot be told apart")]
    #[remedy("add a primary key")]
    NoKey { table: String },
    #[error("table `{table}` cannot be read in order: {}", reason.cause())]
    Unfit { table: String, reason: Diagnosis },
    #[error("table `{table}` has no column `{column}`")]
    #[remedy("{remedy}")]
    NoColumn {
        table: String,
        column: String,
        remedy: &'static str,
    },
    #[error(
        "the events of `{table}` have ids from their positions in the log (`columns.event_id: null`), so events from \
         its rows would get other ids"
    )]
    #[remedy("replay from the log")]
    DerivedIds { table: String },
    #[error("column `{column}` of `{table}` is neither a time nor an integer that counts from 1970")]
    #[remedy("{remedy}")]
    NoTime {
        table: String,
        column: String,
        remedy: &'static str,
    },
    #[error(
        "column `{column}` of `{table}` cannot give the order of the rows: expected an integer, a decimal, a time, a \
         UUID, a text or bytes"
    )]
    Unordered { table: String, column: String },
    #[error(
        "{counted} of `{table}` {have} NULL in one of the columns that give {their} order ({columns})",
        counted = count_of(.rows, "rows"),
        have = agree(.rows, "has", "have"),
        their = agree(.rows, "its", "their")
    )]
    #[remedy(
        "name other columns in `start.backfill.order_by`, or leave these rows out with `start.backfill.where`. For a \
         replay, give --order-by"
    )]
    NullInOrder { table: String, columns: String, rows: u64 },
    #[error("the backfill of `{table}` began in the order of {before}, and would continue in the order of {now}")]
    #[remedy("{}", self.remedies())]
    OtherOrder { table: String, before: String, now: String },
    #[error("`where` or `tables` of `start.backfill` has changed in the middle of the backfill")]
    #[remedy("{}", self.remedies())]
    OtherChoice,
    #[error("{}", .0.cause())]
    AmbiguousOrder(Diagnosis),
    #[error("`{pattern}` in `start.backfill.tables` matches no table that the source selects")]
    #[remedy("correct the name")]
    NoTable { pattern: String },
    #[error(
        "the checkpoint is in a backfill, but the pipeline file has no `start.backfill` and no `existing_rows: \
         publish`"
    )]
    #[remedy("{}", self.remedies())]
    Abandoned,
    #[error(
        "the rows that were read differ by {rows} from those that were counted, so some were deleted or changed before \
         they were sent"
    )]
    #[remedy("{}", self.remedies())]
    Unread { rows: u64 },
    #[error("the DSN's user cannot see table `{table}`, so its rows cannot be read")]
    #[remedy("{}", self.remedies())]
    Hidden { table: String },
    #[error("the DSN's user may not read all rows of `{table}`")]
    #[remedy("run {grant}")]
    Denied { table: String, grant: String },
    #[error("table `{table}` was renamed or dropped before all its rows were read")]
    #[remedy("{}", self.remedies())]
    Gone { table: String },
    #[error(
        "the backfill's place in its table is encrypted with the key of the first `hash` rule, and that key has \
         changed"
    )]
    #[remedy("{}", self.remedies())]
    Sealed,
    #[error("a mask hides `{column}` of `{table}`, but a backfill would save its values unmasked in the checkpoint")]
    #[remedy(
        "use `action: hash` in any rule, whose key then encrypts these values, or set `checkpoint: {{type: file}}`"
    )]
    ExposedCursor { table: String, column: String },
    #[error("the server writes no GTIDs, so a snapshot cannot be placed in its binlog")]
    #[remedy("set gtid_mode = ON and enforce_gtid_consistency = ON")]
    NoGtids,
    #[error("{description}")]
    #[remedy("{}", self.remedies())]
    Missed { description: String },
    #[error("{description}")]
    #[remedy("{}", self.remedies())]
    PossibleLoss { description: String },
    #[error(
        "table `{table}` was dropped and has come back with old rows, as from a restored dump. Their events may have \
         been delivered"
    )]
    #[remedy("{}", self.remedies())]
    Restored { table: String },
    #[error("the log is read again, because the comparison with the outbox's rows had to read far ahead")]
    ReadAhead,
    #[error("the comparison with the outbox's rows got no answer for {} s", waited.as_secs())]
    ComparisonTimeout { waited: Duration },
    #[error("all events of the log are delivered, but the rows of `{table}` could not be compared with it: {cause}")]
    #[remedy("run the command again when the table is not locked and the database is less busy")]
    NotCompared { table: String, cause: String },
    #[error("no row can bring back {events}")]
    NoRows { events: String },
    #[error("rows were written while the refill began, so the gap is examined again")]
    RefillOutdated,
    #[error("the server accepts no writes, so no rows can be marked or deleted")]
    #[remedy("point the DSN at the primary")]
    ReadOnly,
    #[error(
        "the server replicates from another server, whose later changes of a deleted row can stop that replication"
    )]
    #[remedy(
        "point the DSN at the primary, or remove a replication channel that is no longer used. If the application \
         writes the outbox on this server, set `cleanup.on_replica: true`"
    )]
    Replica,
    #[error("rows are not marked on a server that replicates from another server, because the two copies would differ")]
    #[remedy(
        "point the DSN at the primary, or remove a replication channel that is no longer used. On MariaDB, tailpost \
         sees that a channel is gone only with the privilege SLAVE MONITOR"
    )]
    MarksOnReplica,
    #[error(
        "a mark has changed what `start.backfill.where` reads in {rows} of `{table}` from before the pipeline's start, \
         so tailpost cannot know whether it has published them"
    )]
    #[remedy(
        "begin the range with --since {started} or later. --before-start takes all rows instead, even those that `where` has \
         left out, such as cancelled ones"
    )]
    MarksHideBackfill {
        table: String,
        rows: String,
        started: String,
    },
    #[error("marking a row of `{table}` would change its column `{column}`, which {usage}")]
    #[remedy("{remedy}")]
    MarkChangesEvent {
        table: String,
        column: String,
        usage: String,
        remedy: &'static str,
    },
    #[error("the value for `{column}` in `marks` does not fit table `{table}`: {}", reason.cause())]
    UnfitMark {
        table: String,
        column: String,
        reason: Diagnosis,
    },
    #[error("no row of `{table}` is deleted, because the foreign key {key} may then delete or change other rows")]
    #[remedy("drop that key, or set `cleanup.cascade: true` if that is wanted")]
    Cascades { table: String, key: String },
    #[error("a DELETE leaves the rows of `{table}` in place")]
    #[remedy("remove the trigger or rule that keeps them, or remove `cleanup`")]
    Undeletable { table: String },
    #[error("`{table}` has delivered rows, but the DSN's user cannot see that table")]
    #[remedy("unless it was dropped, run GRANT SELECT, DELETE ON {table} TO {ACCOUNT}")]
    Unseen { table: String },
    #[error("cannot use the delivery records")]
    Notes(#[source] DeliveryError),
    #[error("cannot confirm the schema ids of delivered rows, in subject `{subject}`: {}", reason.cause())]
    SchemaIds {
        subject: String,
        reason: Diagnosis,
        is_registry_unavailable: bool,
    },
    #[error("the partitions of `{table}` cannot be dropped: {}", reason.cause())]
    Partitions { table: String, reason: Diagnosis },
    #[error(
        "`{table}` loses single rows instead of partitions, because its partition key is an integer that may be no \
         time"
    )]
    #[remedy("if it counts from 1970, name its unit in `cleanup.unit`")]
    NoUnit { table: String },
    #[error("row-level security hides rows of `{table}` from the DSN's role")]
    #[remedy("run ALTER ROLE {ACCOUNT} BYPASSRLS")]
    RowSecurity { table: String },
    #[error(
        "the DSN's user cannot read all columns of `{table}`, so its rows would differ from their events in the log"
    )]
    #[remedy("run GRANT SELECT ON {table} TO {ACCOUNT}")]
    HiddenColumns { table: String },
    #[error("the server's answer for table `{table}` is not valid: expected {expected}")]
    Answer { table: String, expected: &'static str },
    #[error("cannot write the temporary file with the keys of rows")]
    #[remedy("free some disk space, or set SQLITE_TMPDIR to a directory that tailpost may write to")]
    TemporaryFile(#[from] rusqlite::Error),
    #[error("table `{table}` was rewritten or replaced during the backfill, which continues in a new snapshot")]
    Rewritten { table: String },
    #[error("the backfill gave up its snapshot, because a migration needs a table's lock; it continues in a new one")]
    GaveWay,
    #[error("the snapshot was lost, and the backfill continues in a new one")]
    Interrupted(#[source] Box<SourceError>),
    #[error("the snapshot is from another server or timeline than the log that is read")]
    OtherLog,
    #[error("the backfill gave up its snapshot, because the sink took nothing for {} s", stalled.as_secs())]
    Stalled { stalled: Duration },
}

impl TableError {
    #[deny(clippy::wildcard_enum_match_arm)]
    pub(crate) fn fault(&self) -> Fault {
        let fault = match self {
            Self::Rewritten { .. } | Self::GaveWay | Self::OtherLog | Self::RefillOutdated | Self::Interrupted(_) => {
                Fault::RETRY.of_setup()
            }
            Self::Stalled { .. } => Fault::new(RecoveryAction::RetryWhenThereIsRoom).of_setup(),
            Self::ReadAhead => Fault::new(RecoveryAction::RetryWhenThereIsRoom),
            Self::ComparisonTimeout { .. } => Fault::RETRY.of_setup(),
            Self::Missed { .. } => Fault::gap(GapKind::MissedRows),
            Self::OtherOrder { .. }
            | Self::OtherChoice
            | Self::Restored { .. }
            | Self::PossibleLoss { .. }
            | Self::NotCompared { .. } => Fault::HALT,
            Self::Sealed
            | Self::ExposedCursor { .. }
            | Self::Unread { .. }
            | Self::Abandoned
            | Self::Hidden { .. }
            | Self::Gone { .. }
            | Self::NoKey { .. }
            | Self::Unfit { .. }
            | Self::NoColumn { .. }
            | Self::DerivedIds { .. }
            | Self::NoTime { .. }
            | Self::Unordered { .. }
            | Self::AmbiguousOrder(_)
            | Self::Denied { .. }
            | Self::NullInOrder { .. }
            | Self::NoTable { .. }
            | Self::NoGtids
            | Self::NoRows { .. }
            | Self::ReadOnly
            | Self::Replica
            | Self::MarksOnReplica
            | Self::MarksHideBackfill { .. }
            | Self::MarkChangesEvent { .. }
            | Self::UnfitMark { .. }
            | Self::Cascades { .. }
            | Self::Undeletable { .. }
            | Self::Unseen { .. }
            | Self::Notes(_)
            | Self::SchemaIds { .. }
            | Self::Partitions { .. }
            | Self::NoUnit { .. }
            | Self::RowSecurity { .. }
            | Self::HiddenColumns { .. }
            | Self::Answer { .. }
            | Self::TemporaryFile(_) => Fault::HALT.of_setup(),
        };
        Fault {
            has_whole_remedy: true,
            ..fault
        }
    }

    pub(crate) fn remedies(&self) -> Remedies {
        let remedies = Remedies::default();
        match self {
            Self::Interrupted(cause) => cause.remedies(),
            Self::OtherOrder { .. } => remedies
                .with_advice("set `start.backfill.order_by` to the first order")
                .with_from_slot("or start once with --from-slot to begin the backfill anew"),
            Self::OtherChoice => remedies
                .with_advice("restore that key")
                .with_from_slot("or start once with --from-slot to begin the backfill anew")
                .with_accept_gap("--accept-gap applies the change only to the remaining rows"),
            Self::Abandoned => remedies
                .with_advice("restore that key")
                .with_accept_gap("or start once with --accept-gap to leave out the remaining rows"),
            Self::Unread { .. } => remedies
                .with_from_slot(
                    "restore the rows, or make `start.backfill.where` always choose the same ones, and start once with \
                     --from-slot to begin the backfill anew",
                )
                .with_accept_gap("--accept-gap goes on without those rows"),
            Self::Hidden { table } => remedies
                .with_advice(format!("run GRANT SELECT ON {table} TO {ACCOUNT}"))
                .with_accept_gap("a backfill goes on without those rows if you start once with --accept-gap"),
            Self::Gone { .. } => remedies
                .with_advice("give it that name again")
                .with_accept_gap("a backfill goes on without its remaining rows if you start once with --accept-gap"),
            Self::Missed { .. } | Self::PossibleLoss { .. } => remedies.with_accept_gap(
                "send the missing events in another way, and start once with --accept-gap to go on without them",
            ),
            Self::Restored { .. } => remedies
                .with_advice("to send the old rows, start once with --refill")
                .with_accept_gap("to skip them, and send only the newer rows, start once with --accept-gap"),
            Self::Sealed => remedies
                .with_advice("restore the key")
                .with_from_slot("or start once with --from-slot to begin the backfill anew"),
            _ => remedies,
        }
    }
}
