//! Why MongoDB cannot be read, and what the pipeline does about it.

use std::error::Error;

use mongodb::error::ErrorKind;
use tailpost_clients::password::PasswordError;
use tailpost_core::position::ClusterTime;
use tailpost_core::report::error_text::one_line_excerpt;
use tailpost_core::report::{Diagnosis, Failure, RecoveryAction, diagnosis};
use tailpost_source::error::{DatabaseError, Fault, GapKind, Remedies};
use tailpost_source::ownership::START_OF_OTHER_SERVER;
use tailpost_source::table_coverage::renamed_outboxes::RowInRenamedOutbox;

/// The server's error codes.
pub(crate) const TIME_LIMIT: i32 = 50;
pub(crate) const HISTORY_LOST: i32 = 286;
pub(crate) const EVENT_TOO_LARGE: i32 = 10334;
const UNAUTHORIZED: i32 = 13;
const LOGIN_FAILED: i32 = 18;
/// No retry helps against these: a wrong value or option, an unknown command, operator or stage, and a server without
/// change streams.
const BAD_REQUEST: [i32; 7] = [2, 9, 59, 115, 168, 40324, 40573];
/// The errors of a query that can pass: networks, shutdowns, elections, time limits, moved chunks, and killed or expired
/// cursors. Any other error of a query comes again.
const PASSING: [i32; 31] = [
    6, 7, 24, 43, 50, 63, 89, 91, 112, 133, 134, 150, 175, 189, 202, 234, 237, 249, 262, 279, 286, 391, 462, 9001,
    10107, 11600, 11601, 11602, 13388, 13435, 13436,
];

/// The server forgets the command at its restart.
pub(crate) const KEEP_OPLOG: &str = "set storage.oplogMinRetentionHours to 72 in each member's configuration file, or \"Minimum \
    Oplog Window\" on Atlas. Until the next restart, db.adminCommand({replSetResizeOplog: 1, minRetentionHours: 72}) does the same";
pub(crate) const READ: &str = "read the outbox's documents";

#[derive(Debug, thiserror::Error, Failure)]
#[recovery(self.fault().action)]
pub enum MongodbError {
    #[error("the DSN cannot be used: {0}")]
    #[remedy("correct `dsn`")]
    Dsn(String),
    #[error(transparent)]
    Password(#[from] PasswordError),
    #[error("the server refuses the credentials ({answer})")]
    #[remedy(
        "correct the user and the password. If the user is not in the DSN's database, add `authSource=admin` to the \
         DSN"
    )]
    Login { answer: String, may_renew: bool },
    #[error("the DSN's user may not {action}")]
    #[remedy(
        "give it the role `read` on the outbox's database, or `readAnyDatabase` if `outbox.tables` can match several \
         databases"
    )]
    Denied { action: &'static str },
    #[error("cannot {action}: {answer} (error {code})")]
    Server {
        action: &'static str,
        code: i32,
        answer: String,
    },
    #[error("cannot {action}: {answer} (error {code})")]
    #[remedy("{}", remedy_for_refusal(action))]
    Refused {
        action: &'static str,
        code: i32,
        answer: String,
    },
    #[error("cannot {action}: {}", reason.cause())]
    Unavailable {
        action: &'static str,
        reason: Diagnosis,
        /// The addresses at which the driver has looked for a primary; empty for any other failure.
        tried: Vec<String>,
    },
    #[error("the server's answer is not valid: expected {0}")]
    Answer(&'static str),
    #[error("the server is no member of a replica set, so it has no change stream")]
    #[remedy("start it with --replSet rs0, and run rs.initiate(). One member is enough")]
    NoReplicaSet,
    #[error("the change stream has ended, because its database was dropped or the server closed it")]
    StreamEnded,
    #[error("the replica set has held an election, and the change stream must follow the primary")]
    NewElection,
    #[error("nothing could be handed over to the sink for {0} s, so tailpost closed the change stream")]
    Stalled(u64),
    #[error("the oplog no longer has cluster time {0}, so the events after the checkpoint may be gone")]
    #[remedy("{remedies}", remedies = self.remedies())]
    RolledOver(ClusterTime),
    #[error("the server is another replica set than the checkpoint's, or was restored: {sign}")]
    #[remedy("{}", self.remedies())]
    OtherHistory { sign: &'static str },
    #[error("another collection was renamed to the outbox `{0}`, and its documents are no events of the change stream")]
    #[remedy("{remedies}", remedies = self.remedies())]
    Replaced(String),
    #[error(transparent)]
    RenamedOutbox(#[from] RowInRenamedOutbox),
    #[error("cluster time {time} is {place} the oplog")]
    #[remedy("{remedy}. If {START_OF_OTHER_SERVER}")]
    OutsideOplog {
        time: ClusterTime,
        place: &'static str,
        remedy: String,
    },
    #[error("the server cannot send an event at or after cluster time {0}, because it has more than 16 MiB")]
    #[remedy(
        "look up its `ts` in local.oplog.rs, and run `tailpost position set --accept-gap --cluster-time` with the \
         next counter. That skips the other events up to that time too, so then find them with `tailpost verify \
         --from rows`"
    )]
    TooLarge(ClusterTime),
    #[error("`where` of `start.backfill` is no filter of MongoDB: {0}")]
    Filter(String),
}

impl MongodbError {
    pub(crate) fn from_driver(action: &'static str, error: mongodb::error::Error) -> Self {
        let short = |text: &str| one_line_excerpt(text.as_bytes());
        let login = |answer: &str| Self::Login {
            answer: short(answer),
            may_renew: false,
        };
        // The driver reports every failed step of a login in the same way, and keeps the server's answer as the cause.
        let cause = error
            .source()
            .and_then(|cause| cause.downcast_ref::<Box<mongodb::error::Error>>());
        let cause =
            cause.filter(|cause| matches!(&*cause.kind, ErrorKind::Command(answer) if PASSING.contains(&answer.code)));
        match *cause.map_or(&error, |cause| cause).kind.clone() {
            ErrorKind::Authentication { message, .. } => login(&message),
            ErrorKind::Command(answer) => match answer.code {
                UNAUTHORIZED => Self::Denied { action },
                LOGIN_FAILED => login(&answer.message),
                code if BAD_REQUEST.contains(&code) || action == READ && !PASSING.contains(&code) => Self::Refused {
                    action,
                    code,
                    answer: short(&answer.message),
                },
                code => Self::Server {
                    action,
                    code,
                    answer: short(&answer.message),
                },
            },
            ErrorKind::InvalidArgument { message, .. }
            | ErrorKind::InvalidTlsConfig { message, .. }
            | ErrorKind::IncompatibleServer { message, .. } => Self::Dsn(short(&message)),
            ErrorKind::ServerSelection { message, .. } => Self::Unavailable {
                action,
                reason: summarize_failed_selection(&message),
                tried: Vec::from_iter(servers_in(&message).map(|(address, _)| address.to_owned())),
            },
            other => Self::Unavailable {
                action,
                reason: short(&other.to_string()).into(),
                tried: Vec::new(),
            },
        }
    }

    /// The code of the server's answer.
    pub(crate) fn code(&self) -> Option<i32> {
        match self {
            Self::Server { code, .. } | Self::Refused { code, .. } => Some(*code),
            _ => None,
        }
    }

    pub(crate) fn has_code(&self, wanted: i32) -> bool {
        self.code() == Some(wanted)
    }

    pub(crate) fn is_gap(&self) -> bool {
        self.fault().gap.is_some()
    }
}

impl DatabaseError for MongodbError {
    #[deny(clippy::wildcard_enum_match_arm)]
    fn fault(&self) -> Fault {
        match self {
            Self::Password(_) | Self::Unavailable { .. } | Self::StreamEnded | Self::NewElection => {
                Fault::RETRY.of_setup()
            }
            Self::Stalled(_) => Fault::new(RecoveryAction::RetryWhenThereIsRoom).of_setup(),
            Self::Server { .. } => Fault::RETRY.of_setup(),
            Self::Refused { .. } => Fault::HALT.of_setup(),
            Self::Login { may_renew, .. } => Fault::retry_if(*may_renew).of_setup().denied_if(!may_renew),
            Self::Denied { .. } => Fault::HALT.of_setup().denied_if(true),
            Self::RolledOver(_) => Fault::gap(GapKind::LostLog).maybe_overtaken(),
            Self::OtherHistory { .. } | Self::Replaced(_) => Fault::gap(GapKind::OtherLog),
            Self::TooLarge(_) => Fault::HALT,
            Self::RenamedOutbox(_) => RowInRenamedOutbox::FAULT,
            Self::Dsn(_) | Self::Answer(_) | Self::NoReplicaSet | Self::OutsideOplog { .. } | Self::Filter(_) => {
                Fault::HALT.of_setup()
            }
        }
    }

    fn remedies(&self) -> Remedies {
        let remedies = Remedies::default();
        match self {
            Self::RolledOver(_) => remedies
                .with_accept_gap("start once with --accept-gap, which continues at the oldest entry of the oplog")
                .with_advice(format!("to keep a longer oplog, {KEEP_OPLOG}")),
            Self::OtherHistory { .. } => remedies.with_advice("correct the DSN").with_accept_gap(
                "or start once with --accept-gap, which sends this server's events from the time of the last \
                 published event on",
            ),
            Self::RenamedOutbox(error) => error.remedies(),
            Self::Replaced(_) => remedies.with_accept_gap("if they need not be sent, start once with --accept-gap"),
            _ => remedies,
        }
    }
}

fn remedy_for_refusal(action: &str) -> &'static str {
    if action == READ {
        "correct `where` and `order_by` of `start.backfill`. If the server cannot sort so many keys, let `where` choose fewer documents"
    } else {
        "use a replica set or a sharded cluster of MongoDB 7 or later"
    }
}

/// The address and the state of each server in the driver's message.
fn servers_in(message: &str) -> impl Iterator<Item = (&str, &str)> {
    message.split("{ Address: ").skip(1).map(|server| {
        let piece = |start: &str, end: &str| server.split_once(start)?.1.split(end).next();
        let state = piece("Error: Kind: ", ", labels:").or_else(|| piece("Type: ", ","));
        (
            piece("", ",").unwrap_or_default(),
            state.unwrap_or_default().trim_end_matches([' ', '}', ']']),
        )
    })
}

/// The driver describes every server at length, and with times that change at each attempt.
fn summarize_failed_selection(message: &str) -> Diagnosis {
    let servers = servers_in(message).map(|(address, state)| format!("{address} ({state})"));
    match Vec::from_iter(servers).join(", ") {
        none if none.is_empty() => {
            diagnosis!("the DSN leads to no member of its replica set").with_remedy("correct `replicaSet`")
        }
        servers => diagnosis!("no primary answers: {servers}"),
    }
}

impl From<bson::error::Error> for MongodbError {
    fn from(_: bson::error::Error) -> Self {
        Self::Answer("BSON with the usual fields")
    }
}
