//! Why a position could not be shown, moved or set.

use std::io;

use tailpost_core::report::Failure;
use tailpost_source::contract::GivenPositionError;
use tailpost_stores::checkpoints::{CheckpointError, DocumentError};

#[derive(Debug, thiserror::Error, Failure)]
pub(super) enum PositionError {
    #[error(transparent)]
    Checkpoint(#[from] CheckpointError),
    #[error(transparent)]
    Given(#[from] GivenPositionError),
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
    #[error("{0} does not contain an exported position")]
    Document(String, #[source] DocumentError),
    #[error(
        "the imported position belongs to {found}, expected {expected}: if both read the same database, pass \
         --as-this to import the position anyway"
    )]
    Foreign { found: String, expected: String },
    #[error(
        "setting the position skips or duplicates the events between the saved position and the new position: pass \
         --accept-gap to confirm"
    )]
    GapNotAccepted,
    #[error("cannot format the position as JSON")]
    Json(#[source] serde_json::Error),
    #[error("cannot read {0}")]
    Input(String, #[source] io::Error),
    #[error(transparent)]
    NewFile(#[from] crate::cli::shared::new_file::NewFileError),
    #[error("cannot write to stdout")]
    Output(#[source] io::Error),
}

impl PositionError {
    /// Whether the error is caused by wrong command-line arguments.
    pub(super) fn is_usage_error(&self) -> bool {
        matches!(
            self,
            Self::GapNotAccepted | Self::NoCluster | Self::Given(GivenPositionError::OtherLog { .. })
        )
    }
}
