//! The reasons why `tailpost init` prints no file.

use std::io;
use std::path::PathBuf;
use std::process::ExitCode;

use tailpost_config::dsn::DsnError;
use tailpost_core::report::{Diagnosis, Failure};
use tailpost_learn::mapping::MappingError;
use tailpost_source::SourceError;

use crate::cli::shared::new_file::NewFileError;
use crate::cli::{BAD_CONFIG, FAILURE};

#[derive(Debug, thiserror::Error, Failure)]
pub(super) enum InitError {
    #[error("{}", .0.cause())]
    Usage(Diagnosis),
    #[error("{}", .0.cause())]
    UnfitOutbox(Diagnosis),
    #[error("the DSN is invalid: {}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "))]
    Dsn(Vec<DsnError>),
    #[error(transparent)]
    Source(#[from] SourceError),
    #[error("{problem}")]
    #[remedy("add {flags}")]
    Unanswered { problem: String, flags: String },
    #[error("the server hides the tables that the DSN's user may not read")]
    #[remedy("do the steps above, and run this command again. With --table, the SQL grants only that table")]
    Hidden,
    #[error("no table that the DSN's user may read looks like an outbox, and the server hides all others")]
    #[remedy("name the outbox with --table; or do the steps above, and run this command again")]
    NoVisibleOutbox,
    #[error("{0}")]
    #[remedy("or run the SQL, and then this command again, so that it can read the rows")]
    UnansweredWithoutRows(Box<Self>),
    #[error("the DSN names no database, and its user sees no outbox")]
    #[remedy("add the application's database to the DSN")]
    NoDatabase,
    #[error("only MySQL and MariaDB have BLACKHOLE tables")]
    #[remedy("leave out --blackhole. On PostgreSQL, a new outbox has no rows anyway")]
    BlackholeWithoutMysql,
    #[error("Galera does not replicate a BLACKHOLE table")]
    #[remedy("leave out --blackhole")]
    BlackholeInCluster,
    #[error("the database has no table `{name}`; a view or a partition does not count")]
    #[remedy("correct --table, or leave it out")]
    NoSuchTable { name: String },
    #[error("neither `{name}` nor the oplog has a document that shows the outbox's fields")]
    #[remedy("let the application write one event. Or add --new-outbox for the usual fields")]
    NoDocuments { name: String },
    #[error("cannot write {}", path.display())]
    #[remedy("give --sql another name")]
    Write { path: PathBuf, source: io::Error },
    #[error(transparent)]
    Mapping(#[from] MappingError),
    #[error(transparent)]
    Output(#[from] NewFileError),
}

impl InitError {
    pub(super) fn exit_code(&self) -> ExitCode {
        ExitCode::from(match self {
            Self::Usage(_)
            | Self::Mapping(MappingError::InvalidOption(_))
            | Self::Dsn(_)
            | Self::NoDatabase
            | Self::BlackholeWithoutMysql
            | Self::BlackholeInCluster
            | Self::NoSuchTable { .. } => BAD_CONFIG,
            Self::Source(_)
            | Self::Unanswered { .. }
            | Self::Hidden
            | Self::UnfitOutbox(_)
            | Self::NoDocuments { .. }
            | Self::NoVisibleOutbox
            | Self::UnansweredWithoutRows(_)
            | Self::Mapping(MappingError::NoPayloadColumn { .. } | MappingError::LargeObject { .. })
            | Self::Write { .. }
            | Self::Output(_) => FAILURE,
        })
    }
}
