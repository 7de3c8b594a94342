//! The TRANSACTION_PAYLOAD event, which wraps all events of a transaction (`binlog_transaction_compression`). The inner
//! events are read one at a time.
//!
//! Inner events have the usual layout but no checksum, because the payload's checksum covers them. However large the
//! payload expands, memory holds only its compressed bytes, one inner event and zstd's window. For the layout, see
//! `Transaction_payload` in MySQL's `libs/mysql/binlog/event/codecs/binary.cpp`. `Payload_event_buffer_istream` shows
//! what a reader must accept.

use std::{fmt, io};

use bytes::{Buf, Bytes};
use zstd::stream::raw::{DParameter, Decoder, Operation};

use super::error::BinlogError;
use super::header::EventHeader;
use super::kind::EventKind;
use super::reader::EventReader;

const KIND: EventKind = EventKind::TRANSACTION_PAYLOAD;

/// The base-2 logarithm of the largest zstd window that servers write (at level 22) and read: 128 MiB.
const WINDOW_LOG_MAX: u32 = 27;
/// The size of the first allocation for an event inside a payload. The buffer grows only as data arrives, because the
/// stated length may be wrong.
const CHUNK_LEN: usize = 64 << 10;

/// The type codes of the fields that precede the compressed bytes in a TRANSACTION_PAYLOAD event.
mod field {
    pub(super) const END: u64 = 0;
    pub(super) const PAYLOAD_SIZE: u64 = 1;
    pub(super) const COMPRESSION: u64 = 2;
    pub(super) const UNCOMPRESSED_SIZE: u64 = 3;
}

/// The compression algorithm of a transaction payload, as in MySQL's `mysql::binlog::event::compression::type`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Compression {
    Zstd,
    None,
}

/// A TRANSACTION_PAYLOAD event: the events of one transaction, still compressed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TransactionPayload {
    pub compression: Compression,
    /// The total size of the inner events, as stated by the server. Do not trust it for an allocation.
    pub uncompressed_size: Option<u64>,
    pub bytes: Bytes,
}

impl TransactionPayload {
    /// Parses a TRANSACTION_PAYLOAD event: fields made of length-encoded type, length and value, followed by the
    /// compressed bytes.
    ///
    /// # Errors
    /// A field is malformed or missing, the stated payload size is wrong, or the compression algorithm is unknown.
    pub(super) fn parse(reader: &mut EventReader<'_>) -> Result<Self, BinlogError> {
        let (mut size, mut compression, mut uncompressed_size) = (None, None, None);
        loop {
            let of = reader.read_length_encoded("field type")?;
            if of == field::END {
                break;
            }
            let length = reader.read_length_encoded("field length")?;
            let value = reader.read_bytes("field", length)?;
            let mut value = EventReader::new(KIND, &value);
            match of {
                field::PAYLOAD_SIZE => size = Some(value.read_length_encoded("payload size")?),
                field::COMPRESSION => {
                    compression = Some(match value.read_length_encoded("compression")? {
                        0 => Compression::Zstd,
                        255 => Compression::None,
                        found => return Err(value.invalid_field_error("compression", found, "0 (zstd) or 255 (none)")),
                    });
                }
                field::UNCOMPRESSED_SIZE => uncompressed_size = Some(value.read_length_encoded("uncompressed size")?),
                // Skip unknown fields. Newer servers may add fields that older readers are meant to ignore.
                _ => continue,
            }
            value.check_fully_read()?;
        }
        let missing = |field| BinlogError::Missing { kind: KIND, field };
        let bytes = reader.read_bytes("payload", size.ok_or(missing("payload size"))?)?;
        reader.check_fully_read()?;
        Ok(Self {
            compression: compression.ok_or(missing("compression"))?,
            uncompressed_size,
            bytes,
        })
    }
}

/// One event that a [`PayloadReader`] has read from a compressed transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PayloadEvent {
    /// A complete event in its own allocation, so that keeping a slice of it does not keep the whole payload in memory.
    Event(Bytes),
    Oversized(OversizedEvent),
}

/// An event inside a compressed transaction that exceeds the size limit. Its remaining bytes are skipped unless the
/// caller reads them in pieces.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OversizedEvent {
    /// The event's header, whose [`size`](EventHeader::size) is the event's full length.
    pub header: EventHeader,
    /// The first [`HEAD_LEN`](Self::HEAD_LEN) bytes after the event's header, which is enough for
    /// [`begin_large_rows_event`](super::EventDecoder::begin_large_rows_event).
    pub head: Bytes,
}

impl OversizedEvent {
    pub(crate) const HEAD_LEN: usize = 64;
}

/// Reads the events of a compressed transaction in order.
///
/// Each call decompresses at most one event, plus the skipped rest of an oversized event before it.
pub struct PayloadReader {
    input: PayloadInput,
    /// The total uncompressed size of the payload, if the server stated it.
    uncompressed_size: Option<u64>,
    /// The number of uncompressed bytes read from the payload so far.
    given: u64,
    max_event_bytes: usize,
    /// The number of unread bytes of the current oversized event.
    unread_len: usize,
    failed: bool,
}

impl fmt::Debug for PayloadReader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PayloadReader").finish_non_exhaustive()
    }
}

impl PayloadReader {
    /// Creates a reader for the events inside a payload.
    ///
    /// # Errors
    /// zstd cannot allocate memory for its state.
    pub fn new(payload: TransactionPayload, max_event_bytes: usize) -> Result<Self, BinlogError> {
        let input = match payload.compression {
            Compression::None => PayloadInput::Plain(payload.bytes),
            Compression::Zstd => {
                let mut decoder = Decoder::new().map_err(decompression_error)?;
                decoder
                    .set_parameter(DParameter::WindowLogMax(WINDOW_LOG_MAX))
                    .map_err(decompression_error)?;
                PayloadInput::Zstd {
                    decoder,
                    compressed: payload.bytes,
                    in_frame: false,
                }
            }
        };
        Ok(Self {
            input,
            uncompressed_size: payload.uncompressed_size,
            given: 0,
            max_event_bytes,
            unread_len: 0,
            failed: false,
        })
    }

    /// Returns the next event in the payload, or `None` once the payload has been read completely and its size is
    /// correct.
    ///
    /// # Errors
    /// The payload is damaged. All later calls then fail too, so that a damaged payload never seems to end normally.
    pub fn next_event(&mut self) -> Result<Option<PayloadEvent>, BinlogError> {
        if self.failed {
            return Err(BinlogError::AfterError { kind: KIND });
        }
        let next = self.read_event();
        self.failed = next.is_err();
        next
    }

    fn read_event(&mut self) -> Result<Option<PayloadEvent>, BinlogError> {
        while self.next_oversized_piece()?.is_some() {}
        let mut head = [0; EventHeader::LEN];
        match self.read_uncompressed(&mut head)? {
            0 => return self.finish().map(|()| None),
            EventHeader::LEN => {}
            found => {
                return Err(BinlogError::HeaderShort {
                    found,
                    expected: EventHeader::LEN,
                });
            }
        }
        let header = EventHeader::parse(&head)?;
        check_allowed_in_payload(header.kind)?;
        let len = header.event_len();
        if len > self.max_event_bytes {
            let data_len = len - EventHeader::LEN;
            let mut head = vec![0; data_len.min(OversizedEvent::HEAD_LEN)];
            self.read_exact(&header, &mut head)?;
            self.unread_len = data_len - head.len();
            let head = head.into();
            return Ok(Some(PayloadEvent::Oversized(OversizedEvent { header, head })));
        }
        let mut event = Vec::with_capacity(len.min(CHUNK_LEN));
        event.extend_from_slice(&head);
        while event.len() < len {
            let start = event.len();
            let step = (len - start).min(start.max(CHUNK_LEN));
            event.reserve_exact(step);
            event.resize(start + step, 0);
            self.read_exact(&header, event.get_mut(start..).unwrap_or_default())?;
        }
        Ok(Some(PayloadEvent::Event(event.into())))
    }

    /// Returns the next piece of an oversized event, or `None` at the end of that event.
    pub fn next_oversized_piece(&mut self) -> Result<Option<Vec<u8>>, BinlogError> {
        if self.unread_len == 0 {
            return Ok(None);
        }
        let mut piece = vec![0; self.unread_len.min(CHUNK_LEN)];
        if self.read_uncompressed(&mut piece)? < piece.len() {
            return Err(decompression_error(io::ErrorKind::UnexpectedEof.into()));
        }
        self.unread_len -= piece.len();
        Ok(Some(piece))
    }

    /// Fills `out` with the data of the current event, and fails if the payload ends first.
    fn read_exact(&mut self, header: &EventHeader, out: &mut [u8]) -> Result<(), BinlogError> {
        let expected = out.len();
        let found = self.read_uncompressed(out)?;
        if found == expected {
            return Ok(());
        }
        Err(BinlogError::Short {
            kind: header.kind,
            field: "data",
            found,
            expected: expected as u64,
        })
    }

    /// Fills `out` with as many uncompressed bytes as are available, and returns their number.
    fn read_uncompressed(&mut self, out: &mut [u8]) -> Result<usize, BinlogError> {
        let filled = self.input.read_uncompressed(out).map_err(decompression_error)?;
        self.given = self.given.saturating_add(filled as u64);
        match self.uncompressed_size {
            Some(expected) if self.given > expected => Err(self.decompressed_size_error(expected)),
            _ => Ok(filled),
        }
    }

    /// Checks at the end of the payload that all input was consumed and that the uncompressed size is as stated.
    fn finish(&self) -> Result<(), BinlogError> {
        if !self.input.is_at_end() {
            return Err(decompression_error(io::ErrorKind::UnexpectedEof.into()));
        }
        match self.uncompressed_size {
            Some(expected) if self.given != expected => Err(self.decompressed_size_error(expected)),
            _ => Ok(()),
        }
    }

    fn decompressed_size_error(&self, expected: u64) -> BinlogError {
        BinlogError::Decompressed {
            kind: KIND,
            found: self.given,
            expected,
        }
    }
}

/// The bytes of a transaction payload, either uncompressed or with their zstd decoder.
enum PayloadInput {
    Plain(Bytes),
    Zstd {
        decoder: Decoder<'static>,
        compressed: Bytes,
        /// Whether a zstd frame has begun and not yet ended. A payload can consist of several frames.
        in_frame: bool,
    },
}

impl PayloadInput {
    fn read_uncompressed(&mut self, out: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Plain(bytes) => {
                let len = bytes.len().min(out.len());
                if let Some(out) = out.get_mut(..len) {
                    bytes.copy_to_slice(out);
                }
                Ok(len)
            }
            Self::Zstd {
                decoder,
                compressed,
                in_frame,
            } => {
                let mut filled = 0;
                while let Some(room) = out.get_mut(filled..).filter(|room| !room.is_empty()) {
                    // Do not call zstd with empty input between frames: it would report that a new frame has begun.
                    if compressed.is_empty() && !*in_frame {
                        break;
                    }
                    let status = decoder.run_on_buffers(compressed, room)?;
                    compressed.advance(status.bytes_read);
                    filled += status.bytes_written;
                    let ended = status.remaining == 0;
                    let stuck = status.bytes_read == 0 && status.bytes_written == 0 && !ended;
                    *in_frame = !ended;
                    if stuck {
                        break;
                    }
                }
                Ok(filled)
            }
        }
    }

    fn is_at_end(&self) -> bool {
        match self {
            Self::Plain(bytes) => bytes.is_empty(),
            Self::Zstd {
                compressed, in_frame, ..
            } => compressed.is_empty() && !in_frame,
        }
    }
}

/// Rejects event types that control the stream, because they cannot be part of a compressed transaction. In particular,
/// nested payloads could recurse without end.
pub(super) fn check_allowed_in_payload(kind: EventKind) -> Result<(), BinlogError> {
    match kind {
        EventKind::TRANSACTION_PAYLOAD
        | EventKind::FORMAT_DESCRIPTION
        | EventKind::ROTATE
        | EventKind::HEARTBEAT
        | EventKind::HEARTBEAT_V2 => Err(BinlogError::Inside { kind }),
        _ => Ok(()),
    }
}

fn decompression_error(source: io::Error) -> BinlogError {
    BinlogError::Decompress { kind: KIND, source }
}

#[cfg(test)]
mod tests;
