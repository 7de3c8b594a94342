//! The errors that end the demo early, with their remedies.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use rdkafka::error::KafkaError;
use tailpost_core::report::Failure;
use tailpost_stores::checkpoints::file::FileStoreError;

use super::database::RequiredServerPrograms;

/// Why the demo failed. Errors about a child process include the last lines of its log.
#[derive(Debug, thiserror::Error, Failure)]
pub(super) enum DemoError {
    #[error(
        "cannot find the {} server programs ({}): {}; or set {} to the directory that contains them",
        wanted.name, wanted.programs, wanted.install, wanted.variable
    )]
    NoPrograms { wanted: &'static RequiredServerPrograms },
    #[error(
        "{} is `{}`, but the {} server programs ({}) are not in that directory: set the variable to the directory \
         that contains them",
        wanted.variable, path.display(), wanted.name, wanted.programs
    )]
    NotItsPrograms {
        wanted: &'static RequiredServerPrograms,
        path: PathBuf,
    },
    #[error(
        "{} in `{}` has version {found}, but the demo needs {}.{} or later: install a newer version, or set {} to the \
         directory of a newer version",
        wanted.name, path.display(), wanted.oldest.0, wanted.oldest.1, wanted.variable
    )]
    OldPrograms {
        wanted: &'static RequiredServerPrograms,
        path: PathBuf,
        found: String,
    },
    #[error(
        "the database server cannot run as root, and this machine has no user `postgres`, `mysql` or `nobody` to run \
         it: run the demo as an ordinary user"
    )]
    NoServerUser,
    #[error("cannot create a temporary directory in `{}` (set TMPDIR to a writable directory)", parent.display())]
    Folder { parent: PathBuf, source: io::Error },
    #[error(
        "cannot find a suitable temporary directory: the database server's user must have access to the directory, \
         and its path must be shorter than {limit} bytes; set TMPDIR to such a directory"
    )]
    NoFolder { limit: usize },
    #[error("cannot remove the temporary directory `{}`", path.display())]
    FolderStays { path: PathBuf, source: io::Error },
    #[error("cannot {action}")]
    Io { action: &'static str, source: io::Error },
    #[error("cannot run `{}`", program.display())]
    Spawn { program: PathBuf, source: io::Error },
    #[error("{what} exited unexpectedly ({status}){log}")]
    Ended {
        what: &'static str,
        status: String,
        log: String,
    },
    #[error("timed out after {} s while waiting for {what}{log}", limit.as_secs())]
    Deadline {
        what: &'static str,
        limit: Duration,
        log: String,
    },
    #[error("cannot {action} (the demo's PostgreSQL server)")]
    Postgres {
        action: &'static str,
        source: tokio_postgres::Error,
    },
    #[error("cannot {action} (the demo's MySQL or MariaDB server)")]
    Mysql {
        action: &'static str,
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    #[error("cannot {action} (the demo's MongoDB server)")]
    Mongodb {
        action: &'static str,
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    #[error("the demo's database server returned `{found}`, expected {expected}")]
    Answer { expected: &'static str, found: String },
    #[error("cannot {action} (the demo's in-process Kafka broker)")]
    Kafka { action: &'static str, source: KafkaError },
    #[error("the demo's Kafka consumer stopped: {reason}")]
    Consumer { reason: String },
    #[error("cannot read the relay's checkpoint")]
    Checkpoint(#[from] FileStoreError),
    #[error("the demo read an unexpected record from Kafka: topic `{topic}`, {what}")]
    Stranger { topic: String, what: String },
    #[error("Kafka received a record for the order that was rolled back, expected no record")]
    RolledBackArrived,
    #[error(
        "{lost} messages were lost, {out_of_order} arrived out of order, and {changed_ids} duplicates had a different \
         event id; expected 0 of each"
    )]
    Bad {
        lost: u64,
        out_of_order: u64,
        changed_ids: u64,
    },
    #[error("cannot write to stdout")]
    Output(#[from] io::Error),
}
