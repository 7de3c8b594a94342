//! The messages inside the CopyData frames of a replication stream: the server's XLogData and keep-alives, and our
//! status updates.
//!
//! [`pgoutput`](crate::pgoutput) decodes the payload of XLogData. This module converts between Unix time and
//! PostgreSQL's epoch. See "Streaming Replication Protocol" in PostgreSQL's documentation.

use std::fmt;

use bytes::{Buf, BufMut, Bytes, BytesMut, TryGetError};
use tailpost_core::position::Lsn;

/// 2000-01-01 00:00 UTC, where PostgreSQL's clocks start, in Unix microseconds.
pub(crate) const EPOCH_US: i64 = 946_684_800_000_000;

/// The size of an XLogData header: tag, start LSN, end LSN and time.
const XLOG_DATA_HEADER_LEN: usize = 1 + 8 + 8 + 8;
/// The size of a keep-alive: tag, end LSN, time and reply flag.
const KEEP_ALIVE_LEN: usize = 1 + 8 + 8 + 1;
/// The size of a status update: tag, three LSNs, time and reply flag.
const STANDBY_STATUS_LEN: usize = 1 + 3 * 8 + 8 + 1;

/// A message from the server, sent in one CopyData frame.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ReplicationMessage {
    XLogData {
        /// The change's LSN. It is not monotonic: a BEGIN has the LSN of its first change, and a table description has
        /// 0/0.
        start: Lsn,
        end: Lsn,
        /// When the server sent the message, in Unix microseconds.
        clock_us: i64,
        /// One message of the output plugin, sharing the frame's memory.
        payload: Bytes,
    },
    KeepAlive {
        /// How far the server has read its log. During a transaction, this can be that transaction's commit LSN.
        end: Lsn,
        /// When the server sent the keep-alive, in Unix microseconds.
        clock_us: i64,
        /// The server ends the connection unless a status update comes soon.
        reply_requested: bool,
    },
}

/// A frame violates the replication protocol. Retrying cannot help: an operator must check any proxy between tailpost
/// and the server.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WireError {
    #[error("replication frame is empty")]
    Empty,
    #[error("replication frame of {length} bytes has the unknown tag {tag}: expected `w` or `k`")]
    UnknownTag { tag: MessageTag, length: usize },
    #[error("replication frame {tag} is truncated: found {found} bytes, expected {expected} or more")]
    Short {
        tag: MessageTag,
        found: usize,
        expected: usize,
    },
    #[error("replication frame {tag} has extra bytes at its end: found {found} bytes, expected {expected}")]
    Trailing {
        tag: MessageTag,
        found: usize,
        expected: usize,
    },
}

impl ReplicationMessage {
    /// Parses one CopyData frame's content, without copying the payload.
    ///
    /// # Errors
    /// The frame is neither XLogData nor a keep-alive, or has the wrong length.
    pub(crate) fn parse(frame: Bytes) -> Result<Self, WireError> {
        let found = frame.len();
        let tag = MessageTag(*frame.first().ok_or(WireError::Empty)?);
        let short = |expected| move |_: TryGetError| WireError::Short { tag, found, expected };
        match tag.0 {
            b'w' => Self::parse_xlog_data(frame).map_err(short(XLOG_DATA_HEADER_LEN)),
            b'k' if found > KEEP_ALIVE_LEN => Err(WireError::Trailing {
                tag,
                found,
                expected: KEEP_ALIVE_LEN,
            }),
            b'k' => Self::parse_keep_alive(frame).map_err(short(KEEP_ALIVE_LEN)),
            _ => Err(WireError::UnknownTag { tag, length: found }),
        }
    }

    fn parse_xlog_data(mut frame: Bytes) -> Result<Self, TryGetError> {
        frame.try_get_u8()?;
        Ok(Self::XLogData {
            start: Lsn(frame.try_get_u64()?),
            end: Lsn(frame.try_get_u64()?),
            clock_us: postgres_to_unix_us(frame.try_get_i64()?),
            payload: frame,
        })
    }

    fn parse_keep_alive(mut frame: Bytes) -> Result<Self, TryGetError> {
        frame.try_get_u8()?;
        Ok(Self::KeepAlive {
            end: Lsn(frame.try_get_u64()?),
            clock_us: postgres_to_unix_us(frame.try_get_i64()?),
            reply_requested: frame.try_get_u8()? != 0,
        })
    }
}

/// The "standby status update" message, which keeps the connection alive and confirms a position.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct StandbyStatus {
    /// The LSN that tailpost has received. The server only shows it to operators.
    pub written: Lsn,
    /// The confirmed LSN. The server may immediately and permanently remove the log before it.
    pub flushed: Lsn,
    /// The applied LSN. The server only shows it to operators.
    pub applied: Lsn,
    /// Our clock, in Unix microseconds.
    pub clock_us: i64,
    /// Asks the server for a keep-alive.
    pub reply_requested: bool,
}

impl StandbyStatus {
    /// Appends the content of one CopyData frame.
    pub(crate) fn encode(&self, out: &mut BytesMut) {
        out.reserve(STANDBY_STATUS_LEN);
        out.put_u8(b'r');
        out.put_u64(self.written.0);
        out.put_u64(self.flushed.0);
        out.put_u64(self.applied.0);
        out.put_i64(unix_to_postgres_us(self.clock_us));
        out.put_u8(u8::from(self.reply_requested));
    }
}

/// Converts microseconds since 2000 to Unix microseconds, saturating on overflow.
pub(crate) fn postgres_to_unix_us(postgres_us: i64) -> i64 {
    postgres_us.saturating_add(EPOCH_US)
}

/// Converts Unix microseconds to microseconds since 2000, saturating on overflow.
pub(crate) fn unix_to_postgres_us(unix_us: i64) -> i64 {
    unix_us.saturating_sub(EPOCH_US)
}

/// The byte that identifies a message's type. It is displayed as the letter that the protocol's documentation uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct MessageTag(pub u8);

impl fmt::Display for MessageTag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            byte if byte.is_ascii_graphic() => write!(f, "`{}`", char::from(byte)),
            byte => write!(f, "0x{byte:02X}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn xlog_data(payload: &[u8]) -> Vec<u8> {
        [
            b"w".as_slice(),
            &7_u64.to_be_bytes(),
            &9_u64.to_be_bytes(),
            &1_i64.to_be_bytes(),
            payload,
        ]
        .concat()
    }

    fn keep_alive(reply: u8) -> Vec<u8> {
        [b"k".as_slice(), &9_u64.to_be_bytes(), &(-1_i64).to_be_bytes(), &[reply]].concat()
    }

    fn parse(frame: &[u8]) -> Result<ReplicationMessage, WireError> {
        ReplicationMessage::parse(Bytes::copy_from_slice(frame))
    }

    #[test]
    fn xlog_data_gives_its_payload_without_a_copy() {
        let frame = Bytes::from(xlog_data(b"payload"));
        let inside = frame.as_ptr().wrapping_add(XLOG_DATA_HEADER_LEN);
        let message = ReplicationMessage::parse(frame).unwrap();
        let ReplicationMessage::XLogData {
            start,
            end,
            clock_us,
            payload,
        } = message
        else {
            panic!("{message:?}");
        };
        assert_eq!((start, end, clock_us), (Lsn(7), Lsn(9), 946_684_800_000_001));
        assert_eq!((&payload[..], payload.as_ptr()), (b"payload".as_slice(), inside));
    }

    #[test]
    fn keep_alives_say_whether_a_reply_is_wanted() {
        for (byte, reply_requested) in [(0, false), (1, true)] {
            let clock_us = 946_684_799_999_999;
            let expected = ReplicationMessage::KeepAlive {
                end: Lsn(9),
                clock_us,
                reply_requested,
            };
            assert_eq!(parse(&keep_alive(byte)), Ok(expected));
        }
    }

    #[test]
    fn a_truncated_frame_gives_an_error_with_its_tag_and_lengths() {
        for frame in [xlog_data(b""), keep_alive(1)] {
            for found in 1..frame.len() {
                let error = parse(&frame[..found]).unwrap_err();
                let (tag, expected) = (MessageTag(frame[0]), frame.len());
                assert_eq!(error, WireError::Short { tag, found, expected });
            }
        }
        let error = parse(b"w123").unwrap_err().to_string();
        assert_eq!(
            error,
            "replication frame `w` is truncated: found 4 bytes, expected 25 or more"
        );
    }

    #[test]
    fn frames_that_are_too_long_empty_or_of_another_kind_are_errors() {
        let long = [keep_alive(0), vec![0]].concat();
        assert_eq!(
            parse(&long),
            Err(WireError::Trailing {
                tag: MessageTag(b'k'),
                found: 19,
                expected: 18
            })
        );
        assert_eq!(parse(b""), Err(WireError::Empty));
        for (frame, name) in [(b"zz", "`z`"), (b"\x07z", "0x07"), (b" z", "0x20"), (b"\xFFz", "0xFF")] {
            let expected = format!("replication frame of 2 bytes has the unknown tag {name}: expected `w` or `k`");
            assert_eq!(parse(frame).unwrap_err().to_string(), expected);
        }
    }

    #[test]
    fn epoch_conversion_saturates_instead_of_overflowing() {
        assert_eq!((postgres_to_unix_us(0), unix_to_postgres_us(0)), (EPOCH_US, -EPOCH_US));
        assert_eq!(
            (postgres_to_unix_us(i64::MAX), unix_to_postgres_us(i64::MIN)),
            (i64::MAX, i64::MIN)
        );
    }

    proptest! {
        #[test]
        fn parsing_an_arbitrary_frame_never_panics(tag in prop_oneof![Just(b'w'), Just(b'k'), any::<u8>()], rest: Vec<u8>) {
            let _ = parse(&[&[tag], rest.as_slice()].concat());
        }

        #[test]
        fn a_standby_status_update_encodes_all_its_fields(lsns: [u64; 3], clock: i64, reply_requested: bool, before: Vec<u8>) {
            let [written, flushed, applied] = lsns.map(Lsn);
            let clock_us = postgres_to_unix_us(clock);
            let status = StandbyStatus { written, flushed, applied, clock_us, reply_requested };
            let mut out = BytesMut::from(before.as_slice());
            status.encode(&mut out);

            let mut content = out.split_off(before.len());
            prop_assert_eq!(out, before);
            prop_assert_eq!(content.len(), STANDBY_STATUS_LEN);
            prop_assert_eq!(content.get_u8(), b'r');
            let [written, flushed, applied] = [0; 3].map(|_| Lsn(content.get_u64()));
            let clock_us = postgres_to_unix_us(content.get_i64());
            let reply_requested = content.get_u8() != 0;
            prop_assert_eq!(StandbyStatus { written, flushed, applied, clock_us, reply_requested }, status);
        }
    }
}
