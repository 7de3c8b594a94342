//! Dead letters as an operator sees them, whether they are stored in an SQLite file, a Kafka topic or a shared store.

pub mod access;
mod counter;
mod document;
pub mod given_up;
mod location;
pub mod notifier;
mod selection;
mod shared;
mod store;
mod topic;
mod writer;

use std::fmt;
use std::path::Path;
use std::str::FromStr;

pub use counter::DeadLetterCounter;
pub use location::DeadLetterLocation;
pub use selection::{LetterQuery, SelectedLetters};
pub use shared::SharedDeadLetters;
pub use store::{DeadLetterStore, DeadLetterStoreError};
use tailpost_config::Pipeline;
use tailpost_core::dead_letter::StoredDeadLetter;
use tailpost_core::report::finding::Finding;
use tailpost_state::disk::RequiredWritablePath;
pub use topic::replay_marker_record;
pub(crate) use topic::{DeadLetterTopicError, EventHeaderNames};
pub use writer::DeadLetterWriter;

/// Checks that the pipeline's dead-letter file can be written, without creating it. Returns `None` if the pipeline has
/// no such file.
pub fn check_dead_letter_store(pipeline: &Pipeline, state_dir: &Path) -> Option<Finding> {
    let DeadLetterLocation::File(file) = DeadLetterLocation::from_pipeline(pipeline, state_dir)? else {
        return None;
    };
    Some(
        RequiredWritablePath::for_sqlite("dead letters", file.path, "`path` of spec.dead_letter")
            .check_access_and_space(),
    )
}

/// The replay outcome of a dead letter that its target has acknowledged.
pub const PUBLISHED: &str = "published";

/// Identifies a dead letter within its store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum DeadLetterId {
    /// The number of a dead letter in an SQLite file or a shared store.
    Row(i64),
    /// The partition and offset of a dead letter in a Kafka topic.
    Record { partition: i32, offset: i64 },
}

impl DeadLetterId {
    fn as_row(self) -> Option<i64> {
        match self {
            Self::Row(id) => Some(id),
            Self::Record { .. } => None,
        }
    }
}

impl fmt::Display for DeadLetterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Row(id) => id.fmt(f),
            Self::Record { partition, offset } => write!(f, "{partition}:{offset}"),
        }
    }
}

/// The error for a string that is not a valid id of a dead letter.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("expected the id of a dead letter: a number if it is in a file, or partition:offset if it is in a topic")]
pub struct ParseDeadLetterIdError;

impl FromStr for DeadLetterId {
    type Err = ParseDeadLetterIdError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let id = match text.split_once(':') {
            None => text.parse().ok().map(Self::Row),
            Some((partition, offset)) => partition
                .parse()
                .ok()
                .zip(offset.parse().ok())
                .map(|(partition, offset)| Self::Record { partition, offset }),
        };
        id.ok_or(ParseDeadLetterIdError)
    }
}

/// The time and outcome of a dead letter's most recent replay.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LastReplay {
    /// The time of the replay, in RFC 3339 format.
    pub at: String,
    /// [`PUBLISHED`] if the replay succeeded, otherwise the reason why it failed.
    pub outcome: String,
}

impl LastReplay {
    pub fn is_published(&self) -> bool {
        self.outcome == PUBLISHED
    }
}

/// A stored dead letter, with its id and its most recent replay.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedDeadLetter {
    pub id: DeadLetterId,
    pub letter: StoredDeadLetter,
    pub replay: Option<LastReplay>,
}

impl ListedDeadLetter {
    /// Whether the most recent replay delivered this dead letter to its target.
    pub fn is_replayed(&self) -> bool {
        self.replay.as_ref().is_some_and(LastReplay::is_published)
    }
}

/// A dead letter as it was read, with the outcome of its new replay.
pub type ReplayOutcome<'a> = (&'a ListedDeadLetter, LastReplay);
