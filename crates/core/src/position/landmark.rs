//! The evidence by which a position recognises its PostgreSQL log.
//!
//! A server that is put back to a copy of its disk keeps its system identifier and timeline, and writes other transactions
//! at the same LSNs. So a position remembers the last transaction or message that the server sent.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::Lsn;

/// The last thing that was read before a position. The server sent no change between it and the position.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Landmark {
    /// A transaction with at least one change, selected or not. `commit` is the start of its commit record.
    Transaction { commit: Lsn, xid: u32, time_us: i64 },
    /// A message outside a transaction. `checksum` is 0 if the message was too large to read.
    Message { end: Lsn, checksum: u32 },
    /// Nothing was read since the pipeline began at this position of its slot. Each transaction before the position was
    /// committed by `time_us` of the server's clock.
    SlotStart { at: Lsn, time_us: i64 },
    /// Nothing was read since the pipeline began here, and the log before is not wanted.
    ChosenStart(Lsn),
}

impl Landmark {
    pub fn lsn(self) -> Lsn {
        match self {
            Self::Transaction { commit: lsn, .. }
            | Self::Message { end: lsn, .. }
            | Self::SlotStart { at: lsn, .. }
            | Self::ChosenStart(lsn) => lsn,
        }
    }

    /// Whether the server sends this transaction or message in a stream that starts at `lsn`.
    pub fn is_after(self, lsn: Lsn) -> bool {
        match self {
            Self::Transaction { commit, .. } => commit >= lsn,
            Self::Message { end, .. } => end > lsn,
            Self::SlotStart { .. } | Self::ChosenStart(_) => false,
        }
    }

    /// A key in the order of the log. A commit record can begin where a message ends.
    pub fn sort_key(self) -> (Lsn, bool) {
        (self.lsn(), matches!(self, Self::Transaction { .. }))
    }

    pub fn is_same(self, other: Self) -> bool {
        match (self, other) {
            (Self::Message { checksum: 0, .. }, _) | (_, Self::Message { checksum: 0, .. }) => {
                self.sort_key() == other.sort_key()
            }
            _ => self == other,
        }
    }
}

impl fmt::Display for Landmark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Transaction { commit, xid, time_us } => {
                write!(f, "transaction {xid} at {commit}")?;
                match jiff::Timestamp::from_microsecond(time_us) {
                    Ok(time) => write!(f, " (committed {time})"),
                    Err(_) => Ok(()),
                }
            }
            Self::Message { end, .. } => write!(f, "the message at {end}"),
            Self::SlotStart { at: lsn, .. } | Self::ChosenStart(lsn) => write!(f, "the start at {lsn}"),
        }
    }
}
