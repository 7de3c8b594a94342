//! How much log the database server retains, and how much is left before it drops unsent events.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tailpost_core::position::LogCoordinates;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum RetainedLog {
    /// The WAL that PostgreSQL retains for the replication slot.
    Slot {
        slot: String,
        /// Bytes of WAL from the slot's `restart_lsn` to the end of the log; `None` if the server no longer retains WAL
        /// for the slot.
        bytes: Option<u64>,
        wal_status: Option<String>,
        /// The WAL that the server may still write before it gives the slot up; `None` without a limit.
        left_bytes: Option<u64>,
        /// `max_slot_wal_keep_size`.
        limit_bytes: Option<u64>,
        /// How long less than half of the limit has been left, without a rise.
        #[serde(default)]
        low_seconds: f64,
    },
    /// The binlog files of MySQL or MariaDB. The server's settings decide how long they are kept, regardless of any
    /// reader.
    Binlog {
        oldest_file: String,
        files: u64,
        bytes: u64,
        /// How long a closed file stays; `None` if files do not expire, or the server does not tell.
        window_seconds: Option<u64>,
        /// How long it takes until the checkpoint's file expires.
        left_seconds: Option<u64>,
    },
    /// MongoDB's oplog, which drops its oldest entries regardless of any reader.
    Oplog {
        bytes: u64,
        /// How long an entry stays, at the average rate of writing.
        window_seconds: u64,
        /// How long it takes until the oplog drops the checkpoint's entry.
        left_seconds: u64,
    },
}

impl RetainedLog {
    pub fn bytes(&self) -> Option<u64> {
        match self {
            Self::Slot { bytes, .. } => *bytes,
            Self::Binlog { bytes, .. } | Self::Oplog { bytes, .. } => Some(*bytes),
        }
    }

    /// The time that an oplog has left, and its whole window.
    pub fn oplog_seconds(&self) -> Option<(u64, u64)> {
        match *self {
            Self::Oplog {
                left_seconds,
                window_seconds,
                ..
            } => Some((left_seconds, window_seconds)),
            Self::Slot { .. } | Self::Binlog { .. } => None,
        }
    }

    /// The time that the checkpoint's binlog file has left, and the server's expiry.
    pub fn binlog_seconds(&self) -> Option<(u64, u64)> {
        match *self {
            Self::Binlog {
                left_seconds,
                window_seconds,
                ..
            } => left_seconds.zip(window_seconds),
            Self::Slot { .. } | Self::Oplog { .. } => None,
        }
    }

    /// The WAL that a slot has left, and its limit. A lost slot has none left, even without a limit.
    pub fn slot_bytes(&self) -> Option<(u64, Option<u64>)> {
        match *self {
            Self::Slot {
                left_bytes,
                limit_bytes,
                ..
            } => Some((left_bytes?, limit_bytes)),
            Self::Binlog { .. } | Self::Oplog { .. } => None,
        }
    }

    /// The WAL that a slot has left, if that is less than half of its limit.
    pub fn low_slot_bytes(&self) -> Option<u64> {
        let (left, limit) = self.slot_bytes()?;
        (left == 0 || Some(left.saturating_mul(2)) < limit).then_some(left)
    }

    /// Whether less than half of the slot's room, or of the time for which the server keeps its log, is left.
    pub(crate) fn is_half_used(&self) -> bool {
        let seconds = self.binlog_seconds().or(self.oplog_seconds());
        self.low_slot_bytes().is_some() || seconds.is_some_and(|(left, window)| left < window / 2)
    }

    /// Adds the time since the `earlier` observation to `low_seconds`, unless the slot has recovered.
    pub fn continue_from(&mut self, earlier: &Self, elapsed: Duration) {
        let has_stayed_low = self
            .low_slot_bytes()
            .is_some_and(|left| Some(left) <= earlier.low_slot_bytes());
        if let (
            Self::Slot { low_seconds, .. },
            Self::Slot {
                low_seconds: before, ..
            },
            true,
        ) = (self, earlier, has_stayed_low)
        {
            *low_seconds = before + elapsed.as_secs_f64();
        }
    }
}

/// The bytes from `place` to the end of the log. `files` has the end of each file, and is empty if the end is not known.
pub fn bytes_to_log_end(files: &[LogCoordinates], place: LogCoordinates) -> Option<u64> {
    files.first()?;
    let bytes = files.iter().filter(|file| file.file >= place.file).map(|end| {
        let done = if end.file == place.file { place.offset } else { 0 };
        end.offset.saturating_sub(done)
    });
    Some(bytes.sum())
}
