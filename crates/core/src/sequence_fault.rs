//! The ways in which an event's number can be out of sequence.

use serde::{Deserialize, Serialize};

/// The ways in which a sequence number can be wrong.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SequenceFault {
    /// The number equals the aggregate's highest number so far.
    Repeat,
    /// The number is more than one above the aggregate's highest number so far.
    Gap,
    /// The number is below the aggregate's highest number so far.
    Backwards,
}

impl SequenceFault {
    pub const ALL: [Self; 3] = [Self::Repeat, Self::Gap, Self::Backwards];

    pub fn label(self) -> &'static str {
        match self {
            Self::Repeat => "repeat",
            Self::Gap => "gap",
            Self::Backwards => "backwards",
        }
    }
}
