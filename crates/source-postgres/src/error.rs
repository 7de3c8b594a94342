//! Errors of the PostgreSQL source, and how the pipeline recovers from each.

use std::error::Error;
use std::io;
use std::time::Duration;

use tailpost_clients::hosting::DatabaseHosting;
use tailpost_clients::postgres::{PostgresClientError, PostgresServerError};
use tailpost_clients::tls::{TlsSetupError, is_tls_protocol_error};
use tailpost_core::position::{Lsn, PostgresPosition};
use tailpost_core::report::{Diagnosis, Failure, RecoveryAction};
use tailpost_source::OwnershipError;
use tailpost_source::error::{DatabaseError, Fault, GapKind, REUSED_IDS, Remedies};
use tailpost_source::table_coverage::renamed_outboxes::RowInRenamedOutbox;

use super::connection::managed;
use super::pgoutput::DecodeError;
use super::pgoutput::relation::UnknownRelation;
use super::pgoutput::tuple::TupleError;
use super::pgoutput::wire::WireError;

/// An error of the PostgreSQL source.
#[derive(Debug, thiserror::Error, Failure)]
#[recovery(self.fault().action)]
pub enum PostgresError {
    #[error(transparent)]
    Client(#[from] PostgresClientError),
    #[error("slot `{slot}` does not exist or is invalid, so its log cannot be read")]
    #[remedy("run `tailpost check`. Once the pipeline runs again, `--from rows` reads the rows of a gap")]
    NothingKept { slot: String },
    #[error(
        "the pooler at {address} shares sessions between clients, so tailpost cannot add a new table to the \
         publication"
    )]
    #[remedy("set pool_mode = session for this user, or point the DSN at the server itself")]
    SharedSession { address: String },
    #[error("cannot {action}")]
    Control {
        action: String,
        source: Box<dyn Error + Send + Sync>,
    },
    #[error("the server is shutting down")]
    ShuttingDown,
    #[error("the server was silent for {} s", silence.as_secs())]
    Silent { silence: Duration },
    #[error(
        "the server sent no changes for {} s, although its log has advanced to {log_end} and tailpost has only \
         received up to {received}; the cause is unknown",
        stalled.as_secs()
    )]
    #[remedy("check the server's walsender process {pid}")]
    NoProgress {
        stalled: Duration,
        log_end: Lsn,
        received: Lsn,
        pid: i32,
    },
    #[error("nothing could be handed over to the sink for {} s, so tailpost closed the database connection in order not \
         to block the server", stalled.as_secs())]
    Stalled { stalled: Duration },
    #[error(
        "slot `{slot}` is {} (wal_status `{status}`) while the pipeline is paused or its target takes no events, so \
         tailpost closed the replication connection",
        if status == "lost" { "lost" } else { "about to be lost" }
    )]
    #[remedy("{}", if status == "lost" {
        "resume the pipeline or fix its target; it then names the gap and its repair"
    } else {
        "resume the pipeline or fix its target, or raise max_slot_wal_keep_size"
    })]
    SlotEndangered { slot: String, status: String },
    #[error("PostgreSQL {found} is too old: tailpost needs version 14 or later")]
    Version { found: String },
    #[error("wal_level is `{found}`, expected `logical`")]
    #[remedy("{}", managed::logical_decoding_remedy(*hosting))]
    WalLevel { found: String, hosting: DatabaseHosting },
    #[error("no server in the DSN matches target_session_attrs: found {found}, but the DSN asks for {expected}")]
    SessionAttributes { found: String, expected: &'static str },
    #[error(
        "publication `{publication}` does not exist, and the pipeline file does not let tailpost create it (create: \
         false)"
    )]
    #[remedy("{remedy}")]
    PublicationMissing { publication: String, remedy: String },
    #[error("publication `{publication}` does not exist, although this pipeline has run before: events may be missing")]
    #[remedy(
        "if `publication` was changed in the file, change it back. If it was dropped, run {remedy}, and start again. \
         The pipeline then publishes the events up to the drop, and says whether later ones are missing"
    )]
    PublicationLost { publication: String, remedy: String },
    #[error(
        "publication `{publication}` did not exist yet at the position where slot `{slot}` must continue ({detail}), \
         so the log lacks the rows that were written until it was created"
    )]
    #[remedy("{}", self.remedies())]
    PublicationTooYoung {
        publication: String,
        slot: String,
        detail: String,
    },
    #[error("publication `{publication}` does not publish {tables}, which the pipeline lists")]
    #[remedy("{remedy}")]
    PublicationLacksTables {
        publication: String,
        tables: String,
        remedy: String,
    },
    #[error(
        "no table matches `{pattern}`, which the pipeline lists{hint}. Rows written to such a table before it is in \
         publication `{publication}` are lost"
    )]
    #[remedy(
        "if it was renamed, add its new name to the list. Otherwise create it and start again, or remove the pattern \
         from the list"
    )]
    ListedTableMissing {
        pattern: String,
        hint: String,
        publication: String,
    },
    #[error(transparent)]
    RenamedOutbox(#[from] RowInRenamedOutbox),
    #[error(
        "{table}, which the pipeline lists, is {what}, so its rows are never in the log. Expected a captured table"
    )]
    #[remedy("{remedy}")]
    NotLogged {
        table: String,
        what: String,
        remedy: String,
    },
    #[error("the role {what}, so it cannot create publication `{publication}`")]
    #[remedy("{remedy}")]
    MayNotPublish {
        publication: String,
        what: String,
        remedy: String,
    },
    #[error("the role {what}, so it cannot create a publication for --dev")]
    #[remedy("{USE_ADMINISTRATOR}")]
    DevMayNotPublish { what: String },
    #[error(
        "the table is too large to copy its existing rows into the log: it has {bytes} bytes, and the limit is \
         {limit} bytes"
    )]
    TooLargeToCopy { bytes: u64, limit: u64 },
    #[error("publication `{publication}` does not publish INSERTs, which the pipeline's tables need")]
    #[remedy("{remedy}")]
    PublicationLacksInserts { publication: String, remedy: String },
    #[error(
        "publication `{publication}` would publish UPDATE or DELETE of {tables}, which has no replica identity, so \
         the application's own statements would fail. A DEFERRABLE key does not count as a replica identity, nor does \
         a key with a generated column before PostgreSQL 18. Each partition or child table needs its own"
    )]
    #[remedy("add a primary key{alternative}, or run {statements}")]
    NoReplicaIdentity {
        publication: String,
        tables: String,
        statements: String,
        /// An additional remedy; empty if there is none.
        alternative: &'static str,
    },
    #[error(
        "replication slot `{slot}` does not exist, and the pipeline file does not let tailpost create it (create: \
         false)"
    )]
    #[remedy("run SELECT pg_create_logical_replication_slot('{slot}', 'pgoutput')")]
    SlotMissing { slot: String },
    #[error(
        "replication slot `{slot}` is gone, so the log after the checkpoint at {saved} cannot be read: events may be \
         missing"
    )]
    #[remedy("{}", self.remedies())]
    SlotLost { slot: String, saved: Box<PostgresPosition> },
    #[error("replication slot `{slot}` is {found}, expected {expected}")]
    #[remedy("{remedy}")]
    SlotKind {
        slot: String,
        found: String,
        expected: &'static str,
        remedy: &'static str,
    },
    #[error(
        "replication slot `{slot}` was invalidated by the server ({reason}), expected a valid slot: the unread log is \
         gone and events may be missing"
    )]
    #[remedy("{}", self.remedies())]
    SlotInvalidated { slot: String, reason: String },
    #[error(
        "replication slot `{slot}` is at {confirmed}, ahead of the checkpoint at {saved}: the slot was recreated or \
         advanced, and the events between these positions may be missing"
    )]
    #[remedy("{}", self.remedies())]
    SlotAhead { slot: String, confirmed: Lsn, saved: Lsn },
    #[error("replication slot `{slot}` is active for pid {pid}: waiting until it is free")]
    SlotActive { slot: String, pid: i32 },
    #[error(
        "replication slot `{slot}` is active for pid {pid} (application `{application}`), which is not known to be this \
         pipeline: tailpost takes the slot when that reader ends. If that reader needs the slot, give this pipeline its \
         own `slot`"
    )]
    SlotBusy {
        slot: String,
        pid: i32,
        application: String,
    },
    #[error(transparent)]
    Ownership(#[from] Box<OwnershipError>),
    #[error(
        "replication slot `{slot}` is gone and the pipeline has no checkpoint, but {place} shows that pipeline \
         `{pipeline}` has run before: events may be missing"
    )]
    #[remedy("{}", self.remedies())]
    SlotAndCheckpointLost {
        slot: String,
        pipeline: String,
        place: String,
    },
    #[error(
        "the server's log is not the one that the position {saved} was saved in: {evidence}. The server was restored, \
         rewound or replaced, so published events may be missing from its database"
    )]
    #[remedy("{}", self.remedies())]
    OtherLog { saved: Lsn, evidence: String },
    #[error(
        "the checkpoint is from a different server: this server has system identifier {found}, and the checkpoint has \
         {saved}"
    )]
    #[remedy("{}", self.remedies())]
    OtherServer { found: u64, saved: u64 },
    #[error("the server is on timeline {found}, but the checkpoint at {saved} is on timeline {timeline}, and {reason}")]
    #[remedy("{}", self.remedies())]
    Timeline {
        found: u32,
        timeline: u32,
        saved: Lsn,
        reason: String,
    },
    #[error(
        "the server is on timeline {found}, older than the checkpoint at {saved} on timeline {timeline}: this server \
         is a former primary, and another server was promoted"
    )]
    #[remedy("{}", self.remedies())]
    OlderTimeline { found: u32, timeline: u32, saved: Lsn },
    #[error(
        "events up to {relayed} on timeline {timeline} were read, but the server was promoted to timeline \
         {found} at {switch_point}, before it had received them all: its database lacks some events that are published or held"
    )]
    #[remedy("{}", self.remedies())]
    PastSwitchPoint {
        /// The end of the last transaction or message with relayed events, or the commit LSN of a partly relayed
        /// transaction.
        relayed: Lsn,
        timeline: u32,
        found: u32,
        switch_point: Lsn,
        /// The LSN to resume from. Both timelines share the log before it, and that log is processed.
        resume: Lsn,
    },
    #[error(
        "replication slot `{slot}` {found} on the server that was promoted to timeline {timeline}: the slot was not \
         synchronised to that server, so the log after {saved} cannot be read and events may be missing"
    )]
    #[remedy("{}", self.remedies())]
    SlotNotSynchronised {
        slot: String,
        /// The slot's state in words, such as `does not exist`.
        found: String,
        timeline: u32,
        saved: Lsn,
        how: &'static str,
    },
    #[error(
        "the checkpoint at {saved} is beyond the end of the server's log at {end}: the server lost log that tailpost \
         had already read, or it is a different server"
    )]
    #[remedy("{}", self.remedies())]
    BeyondLog { saved: Lsn, end: Lsn },
    #[error("`start` is {start}, but the oldest position that slot `{slot}` can deliver is {confirmed}")]
    #[remedy("remove `start` from the pipeline file, or set a later position")]
    StartTooEarly { slot: String, start: Lsn, confirmed: Lsn },
    #[error("`start` is {start}, but the server's log ends at {end}, so all new events up to there would be skipped")]
    #[remedy("remove `start` from the pipeline file, or set a position of this server")]
    StartTooLate { start: Lsn, end: Lsn },
    #[error("`start: latest` would skip the events in slot `{slot}`, which is older than its publication")]
    #[remedy("to skip them, write `start: {{lsn: '{end}'}}` instead")]
    LatestSkipsSlot { slot: String, end: Lsn },
    #[error("{}", .0.cause())]
    UnfitOutbox(Diagnosis),
    #[error("a message has the prefix `{prefix}`, which differs from the selected `{selected}` only in case")]
    #[remedy("{}", self.remedies())]
    PrefixCase { prefix: String, selected: String },
    #[error(
        "replication slot `{slot}` does not exist on the standby at {address}: waiting for a primary among the DSN's servers"
    )]
    SlotNotOnStandby { slot: String, address: String },
    #[error(
        "replication slot `{slot}` on the standby at {address} is a synchronised copy of the primary's slot and \
         cannot be read: waiting for a primary among the DSN's servers, or for a promotion"
    )]
    SlotOfPrimary { slot: String, address: String },
    #[error(
        "replication slot `{slot}` on the standby at {address} seems to be left from its time as the primary: waiting \
         until a primary of the DSN answers"
    )]
    #[remedy(
        "make the primary reachable; if it lacks the slot, tailpost reports a gap. If it has the slot too, run SELECT \
         pg_drop_replication_slot('{slot}') on the standby. To read a slot that was made on a standby, add \
         target_session_attrs=standby to the DSN"
    )]
    SlotOfFormerPrimary { slot: String, address: String },
    #[error(
        "the server at {address} is a standby: waiting until this address points to the primary, or the standby is \
         promoted. If you want to read from this standby, fix this error"
    )]
    OnStandby {
        address: String,
        source: Box<PostgresError>,
    },
    #[error("another instance has just created replication slot `{slot}`")]
    SlotCreatedMeanwhile { slot: String },
    #[error("cannot read a replication message from PostgreSQL")]
    Wire(#[from] WireError),
    #[error("cannot decode the pgoutput message at {lsn}")]
    Decode { lsn: Lsn, source: DecodeError },
    #[error("cannot decode the row at {lsn}")]
    UnknownRelation { lsn: Lsn, source: UnknownRelation },
    #[error("cannot decode the row at {lsn}")]
    Row { lsn: Lsn, source: TupleError },
}

impl From<TlsSetupError> for PostgresError {
    fn from(error: TlsSetupError) -> Self {
        Self::Client(error.into())
    }
}

/// A reset takes all grants with it, so no GRANT helps `run --dev` for long.
pub(crate) const USE_ADMINISTRATOR: &str = "put the development database's administrator in the DSN";

impl PostgresError {
    pub(crate) fn from_server_error(action: impl Into<String>, source: PostgresServerError) -> Self {
        PostgresClientError::from_server_error(action, source).into()
    }

    /// The server's own error, if this is one.
    pub(crate) fn as_server_error(&self) -> Option<&PostgresServerError> {
        match self {
            Self::Client(PostgresClientError::Server { source, .. }) => Some(source),
            _ => None,
        }
    }

    /// Converts a `tokio-postgres` error, and extracts the server's own error if there is one.
    pub(crate) fn from_control_error(action: impl Into<String>, error: tokio_postgres::Error) -> Self {
        match error.as_db_error() {
            Some(db) => Self::from_server_error(action, PostgresServerError::from_db_error(db)),
            None => Self::Control {
                action: action.into(),
                source: Box::new(error),
            },
        }
    }

    /// Whether the server has refused a stream because another process reads the slot.
    pub(crate) fn is_slot_in_use(&self) -> bool {
        self.as_server_error().is_some_and(|answer| answer.code == "55006")
    }

    /// Makes a standby's error retryable if the primary may not have that error. A virtual address or a DNS name can
    /// briefly point to a standby.
    pub(crate) fn into_retryable_if_standby_specific(self, address: String) -> Self {
        let primary_may_do = match &self {
            Self::SlotLost { .. }
            | Self::SlotAndCheckpointLost { .. }
            | Self::SlotMissing { .. }
            | Self::SlotNotSynchronised { .. }
            | Self::BeyondLog { .. }
            | Self::OlderTimeline { .. }
            | Self::PublicationLost { .. }
            | Self::WalLevel { .. } => true,
            // A standby is read-only, and cannot decode before PostgreSQL 16.
            _ => self
                .as_server_error()
                .is_some_and(|answer| matches!(&*answer.code, "25006" | "0A000")),
        };
        if primary_may_do {
            Self::OnStandby {
                address,
                source: Box::new(self),
            }
        } else {
            self
        }
    }

    /// Whether another server in the DSN may work despite this error.
    pub(crate) fn may_succeed_on_another_server(&self) -> bool {
        matches!(self, Self::OlderTimeline { .. }) || self.recovery_action() == RecoveryAction::Retry
    }
}

impl DatabaseError for PostgresError {
    #[deny(clippy::wildcard_enum_match_arm)]
    fn fault(&self) -> Fault {
        match self {
            Self::Client(_) if self.is_slot_in_use() => {
                Fault::new(RecoveryAction::StandBy).of_setup().maybe_overtaken()
            }
            Self::Client(error) => Fault {
                is_table_denied: self.as_server_error().is_some_and(|answer| answer.code == "42501"),
                is_lock_timeout: self.as_server_error().is_some_and(|answer| answer.code == "55P03"),
                ..Fault::retry_if(error.is_transient())
                    .of_setup()
                    .denied_if(error.is_auth_or_tls_failure())
            },
            Self::Control { source, .. } => {
                let error = source.downcast_ref::<tokio_postgres::Error>();
                Fault::retry_if(error.is_some_and(|error| error.is_closed() || caused_by_io(error))).of_setup()
            }
            Self::ShuttingDown
            | Self::Silent { .. }
            | Self::NoProgress { .. }
            | Self::OnStandby { .. }
            | Self::SlotNotOnStandby { .. }
            | Self::SlotOfPrimary { .. }
            | Self::SlotOfFormerPrimary { .. }
            | Self::SessionAttributes { .. } => Fault::RETRY,
            // Reconnecting makes the server describe every table again. PostgreSQL 14 omits the description when a
            // table's rows start to arrive under another name, as after a change of publish_via_partition_root.
            Self::UnknownRelation { .. } => Fault::RETRY,
            Self::Stalled { .. } | Self::SlotEndangered { .. } => Fault::new(RecoveryAction::RetryWhenThereIsRoom),
            // Only another instance should use, create or advance this slot.
            Self::SlotActive { .. } => Fault::new(RecoveryAction::StandBy).maybe_overtaken(),
            Self::SlotBusy { .. } => Fault::new(RecoveryAction::WaitForReader).maybe_overtaken(),
            Self::SlotCreatedMeanwhile { .. } => Fault::RETRY.maybe_overtaken(),
            Self::SlotAhead { .. } => Fault::gap(GapKind::LostLog).maybe_overtaken(),
            Self::SlotLost { .. }
            | Self::SlotInvalidated { .. }
            | Self::SlotNotSynchronised { .. }
            | Self::PublicationTooYoung { .. } => Fault::gap(GapKind::LostLog),
            Self::Timeline { .. }
            | Self::OtherServer { .. }
            | Self::PastSwitchPoint { .. }
            | Self::BeyondLog { .. }
            | Self::SlotAndCheckpointLost { .. } => Fault::gap(GapKind::OtherLog),
            Self::OtherLog { .. } => Fault::gap(GapKind::OtherLog).maybe_only_in_stream(),
            Self::RenamedOutbox(_) => RowInRenamedOutbox::FAULT,
            Self::PrefixCase { .. } => Fault {
                has_whole_remedy: true,
                ..Fault::HALT
            },
            Self::SharedSession { .. }
            | Self::Version { .. }
            | Self::WalLevel { .. }
            | Self::PublicationMissing { .. }
            | Self::PublicationLacksTables { .. }
            | Self::PublicationLacksInserts { .. }
            | Self::ListedTableMissing { .. }
            | Self::NotLogged { .. }
            | Self::MayNotPublish { .. }
            | Self::DevMayNotPublish { .. }
            | Self::NoReplicaIdentity { .. }
            | Self::SlotMissing { .. }
            | Self::SlotKind { .. } => Fault::HALT.of_setup(),
            Self::NothingKept { .. }
            | Self::Ownership(_)
            | Self::OlderTimeline { .. }
            | Self::PublicationLost { .. }
            | Self::TooLargeToCopy { .. }
            | Self::StartTooEarly { .. }
            | Self::StartTooLate { .. }
            | Self::LatestSkipsSlot { .. }
            | Self::UnfitOutbox(_)
            | Self::Wire(_)
            | Self::Decode { .. }
            | Self::Row { .. } => Fault::HALT,
        }
    }

    fn remedies(&self) -> Remedies {
        let remedies = Remedies::default();
        match self {
            Self::Ownership(error) => error.remedies(),
            Self::OnStandby { source, .. } => source.remedies(),
            Self::PublicationTooYoung { .. } => remedies
                .with_advice("if the database has an older publication with these tables, name it in `publication`")
                .with_accept_gap(
                    "otherwise start once with --accept-gap, which needs one free replication slot; the events from \
                     the time without the publication are lost",
                ),
            Self::RenamedOutbox(error) => error.remedies(),
            Self::PrefixCase { prefix, .. } => remedies
                .with_advice(format!("add `{prefix}` to `outbox.prefixes`"))
                .with_accept_gap("if such messages are no events, start once with --accept-gap to skip them"),
            Self::SlotLost { slot, .. } => remedies
                .with_advice(format!(
                    "if the DSN or `slot` was changed, change it back. If slot `{slot}_replay` exists, run SELECT \
                     pg_copy_logical_replication_slot('{slot}_replay', '{slot}')"
                ))
                .with_accept_gap(
                    "otherwise start once with --accept-gap to create a new slot and continue from now; the events \
                     since the checkpoint are lost",
                ),
            Self::SlotInvalidated { reason, .. } => remedies
                .with_accept_gap(
                    "start once with --accept-gap to create a new slot and continue from now; the events since the \
                     checkpoint are lost",
                )
                .with_advice(format!("to prevent this in future, {}", invalidation_remedy(reason))),
            Self::SlotAhead { confirmed, .. } => remedies
                .with_advice("if the pipeline has run with another state directory or checkpoint, use that one")
                .with_accept_gap(format!(
                    "otherwise start once with --accept-gap to continue from {confirmed}; the events in between are \
                     lost, unless this pipeline has sent them"
                )),
            Self::SlotAndCheckpointLost { .. } => remedies
                .with_advice("if the DSN or `slot` was changed, change it back")
                .with_accept_gap(
                    "otherwise start once with --accept-gap to create a new slot; the events since that run are lost",
                ),
            Self::OtherLog { .. } => remedies
                .with_advice("point the DSN at the right server")
                .with_accept_gap(
                    "or start once with --accept-gap to publish all events that this server's slot holds, some \
                     perhaps for the second time",
                )
                .with_advice(REUSED_IDS),
            Self::OtherServer { .. } => remedies
                .with_advice(
                    "point the DSN at the right server, or give this pipeline another `metadata.name` if it is a \
                     second pipeline",
                )
                .with_from_slot(
                    "if the pipeline has moved to this server for good, start once with --from-slot; the events that \
                     the old server still held, and those from before the new slot, are lost",
                ),
            Self::Timeline { .. } => remedies
                .with_advice("point the DSN at the right server")
                .with_accept_gap(
                    "or check at which position the failover happened, then start once with --accept-gap to publish \
                     all events that this server's slot holds",
                ),
            Self::OlderTimeline { .. } => remedies
                .with_advice("point the DSN at the promoted server")
                .with_from_slot(
                    "start once with --from-slot only if this server should be the primary again; the events that \
                 the promoted server still holds are then lost",
                ),
            Self::PastSwitchPoint { resume, .. } => remedies
                .with_accept_gap(format!(
                    "review these events, then start once with --accept-gap to continue from {resume}"
                ))
                .with_advice("to prevent this in future, set synchronized_standby_slots on the primary"),
            Self::SlotNotSynchronised { how, .. } => remedies
                .with_accept_gap(
                    "start once with --accept-gap to create a new slot and continue from now; the events since the \
                     checkpoint are lost",
                )
                .with_advice(format!("before the next promotion, {how}")),
            Self::BeyondLog { .. } => remedies
                .with_advice("point the DSN at the right server")
                .with_accept_gap("or start once with --accept-gap to publish all events that this server's slot holds")
                .with_advice(REUSED_IDS),
            _ => remedies,
        }
    }
}

/// How to keep the server from invalidating a slot again, by its `invalidation_reason`.
fn invalidation_remedy(reason: &str) -> &'static str {
    match reason {
        "idle_timeout" => "raise idle_replication_slot_timeout, or set it to 0",
        "rows_removed" => "set hot_standby_feedback = on and primary_slot_name on this standby",
        "wal_level_insufficient" => "set wal_level = logical on the primary",
        _ => "raise max_slot_wal_keep_size",
    }
}

fn caused_by_io(error: &tokio_postgres::Error) -> bool {
    let mut cause = error.source();
    while let Some(error) = cause {
        if let Some(io) = error.downcast_ref::<io::Error>() {
            return !is_tls_protocol_error(io);
        }
        cause = error.source();
    }
    false
}
