//! The 19-byte header at the start of every binlog event.

use bytes::{Buf, TryGetError};

use super::error::BinlogError;
use super::kind::EventKind;

/// The header of a binlog event. See "binlog event header", version 4, in MySQL's internals manual.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EventHeader {
    /// The statement's start time, in Unix seconds on the server's clock. It is 0 in artificial events, which exist
    /// only in the stream.
    pub timestamp: u32,
    pub kind: EventKind,
    /// The id of the server that originally wrote the event.
    pub server_id: u32,
    /// The size of the whole event in bytes, including header and checksum.
    pub size: u32,
    /// The low 32 bits of the next event's offset in the binlog file. It is 0 in artificial events, and in events that
    /// MariaDB wrote before it knew their offset.
    pub next_position: u32,
    pub flags: u16,
}

impl EventHeader {
    pub const LEN: usize = 19;

    /// Header flag: the server generated this event for the stream, and it is in no binlog file
    /// (LOG_EVENT_ARTIFICIAL_F).
    const ARTIFICIAL: u16 = 0x20;
    /// Header flag: a reader that does not know this event type may skip the event (LOG_EVENT_IGNORABLE_F).
    const IGNORABLE: u16 = 0x80;
    /// Header flag: the statement depends on its client connection, for example through a temporary table
    /// (LOG_EVENT_THREAD_SPECIFIC_F).
    const THREAD_SPECIFIC: u16 = 0x4;

    /// Parses the header at the start of a binlog event. The rest of the event may be missing.
    ///
    /// # Errors
    /// There are fewer than 19 bytes, or the stated event size is smaller than the header.
    pub fn parse(event: &[u8]) -> Result<Self, BinlogError> {
        let header = Self::read_fields(event).map_err(|_| BinlogError::HeaderShort {
            found: event.len(),
            expected: Self::LEN,
        })?;
        if header.event_len() < Self::LEN {
            return Err(BinlogError::Size {
                kind: header.kind,
                found: event.len(),
                expected: header.event_len(),
            });
        }
        Ok(header)
    }

    fn read_fields(mut bytes: &[u8]) -> Result<Self, TryGetError> {
        Ok(Self {
            timestamp: bytes.try_get_u32_le()?,
            kind: EventKind(bytes.try_get_u8()?),
            server_id: bytes.try_get_u32_le()?,
            size: bytes.try_get_u32_le()?,
            next_position: bytes.try_get_u32_le()?,
            flags: bytes.try_get_u16_le()?,
        })
    }

    /// The event's [`size`](Self::size) as a `usize`. It saturates at `usize::MAX`, a length that no event in memory
    /// can have.
    pub fn event_len(&self) -> usize {
        usize::try_from(self.size).unwrap_or(usize::MAX)
    }

    pub fn is_thread_specific(&self) -> bool {
        self.flags & Self::THREAD_SPECIFIC != 0
    }

    /// The event's [`timestamp`](Self::timestamp) in Unix microseconds.
    pub fn time_us(&self) -> i64 {
        i64::from(self.timestamp) * 1_000_000
    }

    pub(crate) fn is_ignorable(&self) -> bool {
        self.flags & Self::IGNORABLE != 0
    }

    /// Whether the server generated this event for the stream, so that the binlog file's checksum setting does not
    /// apply. Such events are heartbeats, a ROTATE that announces the stream's position, and MariaDB's GTID list for a
    /// reader that starts mid-file.
    pub fn is_artificial_event(&self) -> bool {
        match self.kind {
            EventKind::HEARTBEAT | EventKind::HEARTBEAT_V2 => true,
            EventKind::ROTATE => self.flags & Self::ARTIFICIAL != 0 || self.next_position == 0,
            EventKind::MARIADB_GTID_LIST => self.flags & Self::ARTIFICIAL != 0,
            _ => false,
        }
    }
}
