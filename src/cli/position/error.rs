//! Why a position could not be shown, moved or set.

use std::io;

use crate::model::position::Lsn;
use crate::sources::SourceError;
use crate::stores::checkpoints::{CheckpointError, DocumentError};

#[derive(Debug, thiserror::Error)]
pub(in crate::cli) enum PositionError {
    #[error(transparent)]
    Checkpoint(#[from] CheckpointError),
    /// A request to the database server failed.
    #[error(transparent)]
    Source(#[from] SourceError),
    #[error(
        "pipeline `{pipeline}` has no position in {place}: the pipeline has not run yet, or its checkpoint is stored \
         elsewhere (see --store and --state-dir)"
    )]
    NothingSaved { pipeline: String, place: String },
    #[error("{place} already has another position of this pipeline, {saved}: pass --replace to discard that position")]
    Occupied { place: String, saved: String },
    #[error(transparent)]
    Offset(#[from] super::debezium::OffsetError),
    #[error(
        "cannot keep the checkpoint in Kafka, because the pipeline's sink is not a Kafka sink: pass `--store file`"
    )]
    NoCluster,
    #[error("stdin does not contain an exported position")]
    Document(#[source] DocumentError),
    #[error(
        "the imported position belongs to {found}, expected {expected}: if both read the same database, pass \
         --as-this to import the position anyway"
    )]
    Foreign { found: String, expected: String },
    #[error("the imported position is for {found}, but the pipeline's source is {expected}")]
    OtherDatabase {
        found: &'static str,
        expected: &'static str,
    },
    #[error(
        "setting the position skips or repeats the events between the saved position and the new position: pass \
         --accept-gap to confirm"
    )]
    GapNotAccepted,
    #[error("{found} is not a position in the log of {database}: expected {expected}")]
    OtherLog {
        found: &'static str,
        database: &'static str,
        expected: &'static str,
    },
    #[error("LSN {lsn} is after the end of the server's WAL: expected {end} or an earlier LSN")]
    BeyondLog { lsn: Lsn, end: Lsn },
    #[error("cannot format the position as JSON")]
    Json(#[source] serde_json::Error),
    #[error("cannot read stdin")]
    Input(#[source] io::Error),
    #[error("cannot write to stdout")]
    Output(#[source] io::Error),
}

impl PositionError {
    /// Whether the error is caused by wrong command-line arguments.
    pub(super) fn is_usage(&self) -> bool {
        matches!(self, Self::GapNotAccepted | Self::NoCluster | Self::OtherLog { .. })
    }
}
