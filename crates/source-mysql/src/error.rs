//! The errors of the binlog source, and how to recover from each.

use std::time::Duration;

use tailpost_binlog::events::BinlogError;
use tailpost_binlog::events::xid::XidError;
use tailpost_binlog::rows::{PlanError, RowError, TableMapError};
use tailpost_clients::hosting::DatabaseHosting;
use tailpost_clients::mysql::packet::{MysqlServerError, OR_BY_ROLE};
use tailpost_clients::mysql::{ER_LOCK_WAIT_TIMEOUT, MysqlClientError};
use tailpost_core::position::{BinlogCoordinates, MysqlPosition, ServerIdentity};
use tailpost_core::report::{ACCOUNT, Diagnosis, Failure, RecoveryAction};
use tailpost_source::error::{DatabaseError, Fault, GapKind, REUSED_IDS, Remedies};
use tailpost_source::ownership::START_OF_OTHER_SERVER;
use tailpost_source::table_coverage::renamed_outboxes::RowInRenamedOutbox;

use super::connection::endpoint::TriedServer;
use super::connection::managed;

/// An error of the binlog source. Each message says what was found and what was expected, and gives the remedy if a
/// person must act.
#[derive(Debug, thiserror::Error, Failure)]
#[recovery(self.fault().action)]
pub enum MysqlError {
    #[error("{}", .0.cause())]
    UnfitOutbox(Diagnosis),
    #[error(transparent)]
    Client(#[from] MysqlClientError),
    #[error("the server is read-only (read_only or innodb_read_only is on), like a replica that has not been promoted")]
    ReadOnly,
    #[error("none of the DSN's servers is a writable primary: {}", tried.diagnosis().cause())]
    NoServer { tried: Vec<TriedServer> },
    #[error(
        "the server's binlog grows, but only heartbeats arrived for {} s, and no event after {place}: tailpost \
         reconnects", waited.as_secs()
    )]
    NoProgress { place: BinlogCoordinates, waited: Duration },
    #[error("nothing could be handed over to the sink for {} s, so tailpost closed the database connection until the \
         in-flight window has room", stalled.as_secs())]
    Stalled { stalled: Duration },
    #[error("the binlog has unexpected content at {place}: found {found}, expected {expected}")]
    Unexpected {
        found: String,
        place: BinlogCoordinates,
        expected: &'static str,
    },
    #[error("the server returned `{found}` for {what}: expected {expected}")]
    Answer {
        what: &'static str,
        found: String,
        expected: &'static str,
    },

    #[error("the database server is {found}, expected MySQL 8.0 or later, or MariaDB 10.6 or later")]
    Version { found: String },
    #[error("the DSN's user lacks the privilege to replicate (the server says {code}: {message})")]
    #[remedy("run GRANT REPLICATION SLAVE ON *.* TO {ACCOUNT}")]
    #[remedy("{OR_BY_ROLE}")]
    MayNotReplicate { code: u16, message: String },
    #[error("log_bin is off, so the server writes no binlog")]
    #[remedy("{}", managed::remedy_for_disabled_binlog(*hosting))]
    BinlogOff { hosting: DatabaseHosting },
    #[error(
        "binlog_storage_engine is `{found}`, and tailpost cannot read a binlog inside a storage engine; expected a \
         binlog in plain files"
    )]
    #[remedy(
        "{}, or read a replica that has a plain binlog",
        managed::remedy_for_change_needing_restart(*hosting, "unset binlog_storage_engine")
    )]
    BinlogInEngine { found: String, hosting: DatabaseHosting },
    #[error("binlog_format is `{found}`, expected `ROW`")]
    #[remedy(
        "{}; the change applies only to new connections of the application",
        managed::remedy_for_global_variable(*hosting, "binlog_format", "'ROW'")
    )]
    BinlogFormat { found: String, hosting: DatabaseHosting },
    #[error(
        "binlog_row_image is `{found}`, expected `FULL`: the binlog omits columns that an INSERT leaves at their \
         default, so an outbox event could lack columns"
    )]
    #[remedy(
        "{}; the change applies only to new connections of the application",
        managed::remedy_for_global_variable(*hosting, "binlog_row_image", "'FULL'")
    )]
    RowImage { found: String, hosting: DatabaseHosting },
    #[error("the server refuses to send unread transactions from before gtid_mode was ON ({detail})")]
    #[remedy(
        "{}, and change it back to ON once tailpost has caught up",
        managed::remedy_for_global_variable(*hosting, "gtid_mode", "ON_PERMISSIVE")
    )]
    AnonymousBacklog { detail: String, hosting: DatabaseHosting },

    #[error(
        "the source is in use by connection {connection} of the server, which holds the pipeline's lock: waiting \
         until the lock is free"
    )]
    InUse { connection: String },
    #[error(
        "connection {connection} of the server holds the pipeline's lock, and may be an older tailpost or another \
         pipeline with this name, or have another version of the file: waiting until the lock is free. If it is another \
         pipeline, give one of them another `metadata.name`"
    )]
    LockBusy { connection: String },
    #[error(transparent)]
    Ownership(#[from] Box<tailpost_source::OwnershipError>),
    #[error(
        "the server refuses GET_LOCK ({message}), which tailpost needs so that only one instance of the pipeline runs"
    )]
    #[remedy("{remedy}")]
    LockDenied { message: String, remedy: &'static str },
    #[error("the lock that keeps other instances of the pipeline out was lost: {}", reason.cause())]
    LockLost { reason: Diagnosis },
    #[error(
        "another replica with server_id {server_id} has connected, so the server closed tailpost's connection; \
         expected a unique server_id for each replica"
    )]
    #[remedy("set another `server_id` in spec.source.config")]
    DuplicateServerId { server_id: u32 },
    #[error(
        "the server has purged binlog files that tailpost still needs: {detail}. The saved position is {saved}; the \
         oldest position on the server is {oldest}"
    )]
    #[remedy("{}", self.remedies())]
    Purged {
        hosting: DatabaseHosting,
        saved: Box<MysqlPosition>,
        oldest: String,
        detail: String,
    },
    #[error(
        "the position {saved} includes transactions that the server does not have ({missing}): the server lost them, \
         was restored from a backup, or is a different server"
    )]
    #[remedy("{}", self.remedies())]
    Ahead { saved: Box<MysqlPosition>, missing: String },
    #[error(
        "the DSN leads to a different server: found {found}, but the checkpoint refers to binlog files of {saved}, \
         which this server does not have"
    )]
    #[remedy("{}", self.remedies())]
    OtherServer {
        found: ServerIdentity,
        saved: ServerIdentity,
    },
    #[error("the checkpoint uses {saved}, but the server {found}")]
    #[remedy("{}", self.remedies())]
    OtherKind { saved: &'static str, found: &'static str },
    #[error("the start position is a {given}, but the server {found}")]
    #[remedy("if {START_OF_OTHER_SERVER}")]
    StartKind { given: &'static str, found: &'static str },
    #[error("the start position is after the GTIDs {start}, but the server lacks {missing}: {}", reason.cause())]
    #[remedy("if {START_OF_OTHER_SERVER}")]
    StartMissing {
        start: String,
        missing: String,
        reason: Diagnosis,
    },
    #[error("the start position {place} is not the start of a binlog event (the server says {code}: {message})")]
    #[remedy("find a valid position with SHOW BINLOG EVENTS or mysqlbinlog. If {START_OF_OTHER_SERVER}")]
    StartInside {
        place: BinlogCoordinates,
        code: u16,
        message: String,
    },
    #[error("the start position is {place}, which the server does not have; its binlog goes from {oldest} to {newest}")]
    #[remedy("name a position in that range. If {START_OF_OTHER_SERVER}")]
    StartPlace {
        place: BinlogCoordinates,
        oldest: BinlogCoordinates,
        newest: BinlogCoordinates,
    },
    #[error("the position {place} is beyond 4 GiB in its binlog file, and the replication protocol cannot start there")]
    #[remedy("{}", self.remedies())]
    BeyondProtocol { place: BinlogCoordinates },

    #[error("cannot decode the binlog at {place}")]
    Binlog {
        place: BinlogCoordinates,
        source: Box<BinlogError>,
    },
    #[error("cannot decode the TABLE_MAP event at {place}")]
    TableMap {
        place: BinlogCoordinates,
        source: TableMapError,
    },
    #[error("cannot read the XA transaction id at {place}")]
    Xid { place: BinlogCoordinates, source: XidError },
    #[error("cannot decode the rows of table `{table}` at {place}")]
    Plan {
        table: String,
        place: BinlogCoordinates,
        source: Box<PlanError>,
    },
    #[error("cannot decode a row of `{table}` in transaction {transaction}, which ends at or after {place}")]
    Row {
        table: String,
        transaction: String,
        place: BinlogCoordinates,
        source: Box<RowError>,
    },
    #[error(
        "`{verb}` on table `{table}` was written to the binlog as a statement, at {place}, so tailpost cannot read \
         its rows. A session or the server has binlog_format = STATEMENT or MIXED"
    )]
    #[remedy("{}", self.remedies())]
    StatementForm {
        verb: String,
        table: String,
        place: BinlogCoordinates,
        transaction: String,
    },
    #[error(
        "a row of `{table}` at {place} came without its column `{column}`: a connection of the application, or the \
         server, has a binlog_row_image other than FULL"
    )]
    #[remedy("{}", self.remedies())]
    RowIncomplete {
        table: String,
        column: String,
        place: BinlogCoordinates,
    },
    #[error(
        "an UPDATE at {place} replaced the payload of a row of `{table}`, which has the unique index `{index}`. If that \
         was an upsert, its event would never be sent"
    )]
    #[remedy("{}", self.remedies())]
    Upsert {
        table: String,
        index: String,
        place: BinlogCoordinates,
    },
    #[error(
        "an update of `{table}` in transaction {transaction}, at {place}, changed a part of the JSON document \
         `{column}`, and the binlog has only that part: a connection of the application, or the server, has \
         PARTIAL_JSON in binlog_row_value_options"
    )]
    #[remedy("{}", self.remedies())]
    PartialUpdate {
        table: String,
        column: String,
        place: BinlogCoordinates,
        transaction: String,
    },
    #[error(
        "column `{column}` of `{table}` at {place} is not in the database any more as it was when the row was \
         written, or the DSN's user may not see the column. The binlog does not say whether its {bytes} bytes are a \
         UUID, INET4, INET6 or BINARY value, so their format in the record could change"
    )]
    #[remedy("{}", self.remedies())]
    UnknownValueForm {
        table: String,
        column: String,
        bytes: u16,
        place: BinlogCoordinates,
    },
    #[error(
        "key column `{column}` of `{table}` at {place} is `{now}` in the database, but was `{before}` when it was \
         last read, so the format of the record's key would change"
    )]
    #[remedy(
        "if rows from before the type change may still be unread, restore the column's old type until tailpost has \
         read up to that change. After that, or if you want the new format from this position on, start again: \
         tailpost then uses the type that the column has in the database"
    )]
    KeyRetyped {
        table: String,
        column: String,
        before: String,
        now: String,
        place: BinlogCoordinates,
    },
    #[error("the binlog has no column names for `{table}`, and the DSN's user may not see the table's columns")]
    #[remedy("run GRANT SELECT ON {table} TO {ACCOUNT}")]
    #[remedy("{OR_BY_ROLE}")]
    ColumnsHidden { table: String },
    #[error(
        "the binlog has no column names, and tailpost would have to follow more than {limit} DDL statements to find \
         them"
    )]
    #[remedy("start at a later binlog position, and set binlog_row_metadata = FULL")]
    TooMuchDdl { limit: usize },
    #[error(
        "the server's binlog is not the one that the position {saved} was saved in: {evidence}. The binlog was reset, \
         or the server was rebuilt, restored or replaced, so the events after that position in the old binlog are \
         missing"
    )]
    #[remedy("{}", self.remedies())]
    OtherLog {
        saved: Box<MysqlPosition>,
        evidence: String,
    },
    #[error(
        "the server is node `{node}` of a Galera cluster, whose nodes share neither binlog positions nor locks, so \
         tailpost cannot move between them"
    )]
    #[remedy("set `galera_node: {node}` in spec.source.config to read this one node only")]
    Galera { node: String },
    #[error(
        "the server is {found}, expected the Galera node `{expected}` (galera_node): waiting until the DSN leads to \
         that node"
    )]
    #[remedy("if `galera_node` was written for another cluster, change or remove it")]
    OtherNode { found: String, expected: String },
    #[error(
        "transaction {transaction} is read a second time, because it is too large to buffer and may have undone rows"
    )]
    ReadAgain { transaction: String },
    #[error(
        "the transaction at {place} has inserted a row into `{table}` and then changed its event, but that event is \
         published already, because the transaction is too large to buffer"
    )]
    #[remedy("{}", self.remedies())]
    LateUpdate { table: String, place: BinlogCoordinates },
    #[error(
        "XA transaction {xid} and the other prepared XA transactions together hold more than {limit} bytes of events, \
         which is the most that tailpost buffers"
    )]
    #[remedy("{}", self.remedies())]
    XaTooLarge { xid: String, limit: usize },
    #[error(transparent)]
    RenamedOutbox(#[from] RowInRenamedOutbox),
    #[error(
        "the server wrote an incident event into its binlog at {place}: `{message}`; changes may be missing from the \
         binlog"
    )]
    #[remedy("{}", self.remedies())]
    Incident { place: BinlogCoordinates, message: String },
    #[error(
        "transaction {transaction} has rows at {place} that the server split into fragments (PARTIAL_ROW_DATA), which \
         tailpost cannot read"
    )]
    #[remedy("{}", self.remedies())]
    Fragments {
        place: BinlogCoordinates,
        transaction: String,
    },
}

impl MysqlError {
    pub(crate) fn from_server_error(action: &'static str, source: MysqlServerError) -> Self {
        MysqlClientError::from_server_error(action, source).into()
    }

    /// `None` unless the server has answered with an error.
    pub(crate) fn server_code(&self) -> Option<u16> {
        match self {
            Self::Client(MysqlClientError::Server { source, .. }) => Some(source.code),
            _ => None,
        }
    }
}

impl DatabaseError for MysqlError {
    #[deny(clippy::wildcard_enum_match_arm)]
    fn fault(&self) -> Fault {
        match self {
            Self::Client(error) => Fault {
                is_table_denied: matches!(self.server_code(), Some(1142 | 1143)),
                is_lock_timeout: self.server_code() == Some(ER_LOCK_WAIT_TIMEOUT),
                ..Fault::retry_if(error.is_transient())
                    .of_setup()
                    .denied_if(error.is_auth_or_tls_failure())
            },
            Self::NoServer { tried } => {
                let faults = || tried.iter().map(|tried| tried.error.fault());
                Fault {
                    is_setup: faults().all(|fault| fault.is_setup),
                    is_access_denied: faults().any(|fault| fault.is_access_denied),
                    ..Fault::retry_if(faults().any(|fault| fault.action != RecoveryAction::Halt))
                }
            }
            Self::ReadOnly | Self::OtherNode { .. } | Self::NoProgress { .. } => Fault::RETRY,
            Self::Stalled { .. } => Fault::new(RecoveryAction::RetryWhenThereIsRoom),
            Self::LockLost { .. } => Fault::RETRY.maybe_overtaken(),
            Self::InUse { .. } => Fault::new(RecoveryAction::StandBy).maybe_overtaken(),
            Self::LockBusy { .. } => Fault::new(RecoveryAction::WaitForReader).maybe_overtaken(),
            Self::Purged { .. } => Fault::gap(GapKind::LostLog).maybe_only_in_stream(),
            Self::Ahead { .. } => Fault::gap(GapKind::OtherLog).maybe_only_in_stream(),
            Self::OtherServer { .. } | Self::OtherKind { .. } | Self::OtherLog { .. } => Fault::gap(GapKind::OtherLog),
            Self::RenamedOutbox(_) => RowInRenamedOutbox::FAULT,
            Self::ReadAgain { .. } => Fault::new(RecoveryAction::RetryWhenThereIsRoom),
            Self::StatementForm { .. }
            | Self::RowIncomplete { .. }
            | Self::Upsert { .. }
            | Self::PartialUpdate { .. }
            | Self::LateUpdate { .. }
            | Self::UnknownValueForm { .. }
            | Self::XaTooLarge { .. }
            | Self::Incident { .. }
            | Self::Fragments { .. }
            | Self::BeyondProtocol { .. } => Fault::HALT,
            Self::Ownership(error) => error.fault(),
            Self::MayNotReplicate { .. } | Self::ColumnsHidden { .. } => Fault::HALT.of_setup().denied_if(true),
            Self::Answer { .. }
            | Self::Version { .. }
            | Self::BinlogOff { .. }
            | Self::BinlogInEngine { .. }
            | Self::BinlogFormat { .. }
            | Self::RowImage { .. }
            | Self::AnonymousBacklog { .. }
            | Self::UnfitOutbox(_)
            | Self::LockDenied { .. }
            | Self::DuplicateServerId { .. }
            | Self::Galera { .. } => Fault::HALT.of_setup(),
            Self::Unexpected { .. }
            | Self::StartKind { .. }
            | Self::StartMissing { .. }
            | Self::StartInside { .. }
            | Self::StartPlace { .. }
            | Self::Binlog { .. }
            | Self::TableMap { .. }
            | Self::Xid { .. }
            | Self::Plan { .. }
            | Self::Row { .. }
            | Self::KeyRetyped { .. }
            | Self::TooMuchDdl { .. } => Fault::HALT,
        }
    }

    fn remedies(&self) -> Remedies {
        let remedies = Remedies::default();
        match self {
            Self::Ownership(error) => error.remedies(),
            Self::Purged { hosting, .. } => remedies
                .with_advice("with GTIDs, point the DSN at a replica that still has these transactions")
                .with_accept_gap(
                    "otherwise start once with --accept-gap to continue from the oldest position; the events in \
                     between are lost",
                )
                .with_advice(format!(
                    "for the future, {}",
                    managed::remedy_for_short_retention(*hosting)
                )),
            Self::Ahead { .. } => remedies
                .with_advice("point the DSN at the right server")
                .with_accept_gap(
                    "or start once with --accept-gap to continue with the transactions that this server has; the \
                     events in files that it has purged are lost",
                )
                .with_advice(REUSED_IDS),
            Self::OtherServer { .. } => remedies
                .with_advice("point the DSN at the right server")
                .with_accept_gap(
                    "or start once with --accept-gap to continue from this server's oldest binlog file; the events \
                 in files that it has purged are lost",
                ),
            Self::OtherKind { .. } => remedies
                .with_advice("undo the change of the server or its settings")
                .with_accept_gap(
                    "or start once with --accept-gap to continue from the server's oldest binlog file; the events in \
                     files that it has purged are lost",
                ),
            Self::BeyondProtocol { .. } => remedies
                .with_from_slot(
                    "set `start` to the beginning of that file and start once with --from-slot, which sends the \
                     file's events again",
                )
                .with_accept_gap(
                    "or run FLUSH BINARY LOGS on the server, then start once with --accept-gap to continue from the \
                     next file; the events in the rest of this file are lost",
                )
                .with_advice("for the future, turn GTIDs on (gtid_mode)"),
            Self::StatementForm { transaction, .. } => remedies
                .with_advice(format!(
                    "set binlog_format to ROW, and send the changes of transaction {transaction} in that table by \
                     hand"
                ))
                .with_accept_gap(
                    "then start once with --accept-gap, which skips all such statements that are in the binlog at \
                     that time",
                ),
            Self::RowIncomplete { .. } => remedies
                .with_advice("set binlog_row_image to FULL, and send the row's event by hand")
                .with_accept_gap(
                    "then start once with --accept-gap, which skips all such rows that are in the binlog at that \
                     time",
                ),
            Self::Upsert { .. } => remedies
                .with_advice(
                    "let the application insert a new row for each event, also for the updated rows. If UPDATEs are \
                     never events, set `on_update: skip` in the outbox processor",
                )
                .with_accept_gap("to skip the UPDATEs that are in the binlog now, start once with --accept-gap"),
            Self::PartialUpdate { .. } => remedies
                .with_advice("unset that option, and send the current values of the affected rows by hand")
                .with_accept_gap(
                    "then start once with --accept-gap, which skips all such updates that are in the binlog at that \
                     time",
                ),
            Self::UnknownValueForm { .. } => remedies
                .with_advice(
                    "GRANT SELECT on the table, if that privilege is missing. Otherwise restore the column's old \
                     name and type until tailpost has read up to the ALTER TABLE",
                )
                .with_accept_gap(
                    "or start once with --accept-gap, which publishes such values as bytes (`\\x…`) for all rows that \
                     are in the binlog at that time",
                ),
            Self::OtherLog { .. } => remedies
                .with_advice("point the DSN at the right server")
                .with_accept_gap(
                    "or start once with --accept-gap to publish all events that this server's binlog has; the events \
                     in files that it has purged are lost",
                )
                .with_advice(REUSED_IDS),
            Self::LateUpdate { .. } => remedies
                .with_advice("let the application insert each row with its final values, or use smaller transactions")
                .with_accept_gap(
                    "then start once with --accept-gap, and send the rows of that transaction again with `tailpost replay`",
                ),
            Self::RenamedOutbox(error) => error.remedies(),
            Self::XaTooLarge { .. } => remedies
                .with_accept_gap(
                    "send this transaction's events by hand, then start once with --accept-gap to skip its rows",
                )
                .with_advice("for the future, use smaller XA transactions"),
            Self::Incident { .. } => {
                remedies.with_accept_gap("check which changes were lost, then start once with --accept-gap")
            }
            Self::Fragments { .. } => remedies
                .with_advice(
                    "raise binlog_row_event_fragment_threshold above the size of the largest row. If the rows belong \
                     to this pipeline, send them by hand",
                )
                .with_accept_gap(
                    "then start once with --accept-gap, which skips all such rows that are in the binlog at that \
                     time",
                ),
            _ => remedies,
        }
    }
}
