//! Parses only the first bytes of a message that is too large to keep.

use bytes::{Buf, Bytes};
use tailpost_core::event::Operation;
use tailpost_core::position::Lsn;

use super::tuple::Tuple;
use super::wire::postgres_to_unix_us;

/// How many bytes of an oversized frame are parsed. They hold the headers and the message's prefix or the row's table
/// id. A longer prefix is cut off.
pub(crate) const HEAD_BYTES: usize = 64 << 10;

/// The message prefix or the table that an oversized frame belongs to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum OversizedFrameHead {
    Message {
        transactional: bool,
        /// The message's prefix, in the database's encoding.
        prefix: Vec<u8>,
    },
    Row {
        relation: u32,
        operation: Operation,
        /// `None` unless the row was inserted. The tuple ends in the middle of a cell.
        inserted: Option<Tuple>,
    },
}

/// Parses the start of an XLogData frame. Returns its start LSN, the server's time in Unix microseconds, and the prefix
/// or table.
///
/// Returns `None` if the frame is neither a logical message nor a row.
pub(crate) fn parse_frame_head(mut body: &[u8]) -> Option<(Lsn, i64, OversizedFrameHead)> {
    if body.try_get_u8().ok()? != b'w' {
        return None;
    }
    let start = Lsn(body.try_get_u64().ok()?);
    let _end = body.try_get_u64().ok()?;
    let clock_us = postgres_to_unix_us(body.try_get_i64().ok()?);
    let head = match body.try_get_u8().ok()? {
        b'M' => {
            let transactional = body.try_get_u8().ok()? & 1 == 1;
            let _lsn = body.try_get_u64().ok()?;
            let length = memchr::memchr(0, body).unwrap_or(body.len());
            OversizedFrameHead::Message {
                transactional,
                prefix: body.get(..length)?.to_vec(),
            }
        }
        tag @ (b'I' | b'U' | b'D') => {
            let operation = match tag {
                b'I' => Operation::Insert,
                b'U' => Operation::Update,
                _ => Operation::Delete,
            };
            let relation = body.try_get_u32().ok()?;
            let inserted = match (operation, body) {
                (Operation::Insert, [b'N', high, low, cells @ ..]) => Some(Tuple::new(
                    u16::from_be_bytes([*high, *low]),
                    Bytes::copy_from_slice(cells),
                )),
                _ => None,
            };
            OversizedFrameHead::Row {
                relation,
                operation,
                inserted,
            }
        }
        _ => return None,
    };
    Some((start, clock_us, head))
}
