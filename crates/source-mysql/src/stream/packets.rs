//! Splits the received bytes into packets and passes their binlog events to the assembler.

use bytes::{Buf, Bytes, BytesMut};
use tailpost_binlog::events::EventHeader;
use tailpost_clients::mysql::MysqlClientError;
use tailpost_clients::mysql::packet::{HEADER_BYTES, MAX_PAYLOAD, payload_len};

use super::{BinlogStream, BinlogStreamOptions, HEAD_BYTES, LargeEventReader, MAX_COMMENT, TURN_BYTES, WHOLE_PACKET};
use crate::connection::dump_error::error_from_packet;
use crate::error::MysqlError;

impl BinlogStream {
    /// Processes the complete events in the buffer until a batch is full or the reader must pause. Returns `true` if
    /// more events may be buffered.
    pub(super) fn process_buffered_events(&mut self, options: &BinlogStreamOptions) -> Result<bool, MysqlError> {
        let before = self.assembler.bytes_read();
        loop {
            let full = self.assembler.is_batch_full();
            let read = self.assembler.bytes_read().wrapping_sub(before);
            if full || read >= TURN_BYTES || self.assembler.table_awaiting_lookup().is_some() {
                return Ok(true);
            }
            if self.assembler.try_advance_unfinished_event()? {
                continue;
            }
            let goes_on = if self.large.is_some() {
                self.try_continue_large_event()?
            } else {
                self.try_process_next_packet(options)?
            };
            if !goes_on {
                return Ok(false);
            }
        }
    }

    /// Processes the first packet in the buffer. Returns `false` if it has not fully arrived yet.
    fn try_process_next_packet(&mut self, options: &BinlogStreamOptions) -> Result<bool, MysqlError> {
        let Some(length) = payload_len(&self.buffer) else {
            return Ok(false);
        };
        let here = self.buffer.len() - HEADER_BYTES;
        if length > WHOLE_PACKET && here < length {
            return self.try_begin_large_event(length, options);
        }
        if here < length {
            return Ok(false);
        }
        if length == MAX_PAYLOAD || length as u64 > self.message_limit {
            return self.try_begin_large_event(length, options);
        }
        self.buffer.advance(HEADER_BYTES);
        let packet = self.buffer.split_to(length).freeze();
        match packet.first() {
            Some(0x00) => self.assembler.process_raw_event(packet.slice(1..))?,
            _ => return Err(error_from_packet(&packet, options)),
        }
        Ok(true)
    }

    /// Decides from the first bytes of a large event whether to buffer it whole or process it in pieces.
    fn try_begin_large_event(&mut self, length: usize, options: &BinlogStreamOptions) -> Result<bool, MysqlError> {
        let Some(start) = self.buffer.get(HEADER_BYTES..) else {
            return Ok(false);
        };
        let start = start.get(..length.min(start.len())).unwrap_or_default();
        if start.len() < HEAD_BYTES.min(length) {
            return Ok(false);
        }
        let head = Bytes::copy_from_slice(start.get(..HEAD_BYTES.min(start.len())).unwrap_or_default());
        if head.first() != Some(&0x00) {
            // The packet is not an event. It is probably malformed, because error packets are small.
            return Err(error_from_packet(&head, options));
        }
        let event = head.slice(1..);
        let kept = self.assembler.decide_whether_to_buffer_event(&event, MAX_COMMENT)?;
        self.buffer.advance(HEADER_BYTES + 1);
        self.large = Some(LargeEventReader {
            kept: kept.then(BytesMut::new),
            rest: length - 1,
            goes_on: length == MAX_PAYLOAD,
            size: EventHeader::parse(&event).map_or(0, |header| header.event_len()),
        });
        Ok(true)
    }

    /// Processes the bytes of a large event that have arrived. Returns `false` if more bytes are needed.
    fn try_continue_large_event(&mut self) -> Result<bool, MysqlError> {
        let Some(large) = &mut self.large else {
            return Ok(true);
        };
        let piece = self.buffer.split_to(large.rest.min(self.buffer.len()));
        large.rest -= piece.len();
        if let Some(kept) = &mut large.kept {
            kept.extend_from_slice(&piece);
            if kept.len() > large.size {
                return Err(MysqlError::Client(MysqlClientError::Malformed {
                    expected: "a binlog event that is not longer than the size in its header",
                }));
            }
        } else {
            self.assembler.append_large_event_bytes(&piece);
        }
        if large.rest > 0 {
            // Let the assembler process each piece before more is read.
            return Ok(!piece.is_empty());
        }
        if large.goes_on {
            let Some(length) = payload_len(&self.buffer) else {
                return Ok(false);
            };
            self.buffer.advance(HEADER_BYTES);
            large.rest = length;
            large.goes_on = length == MAX_PAYLOAD;
            return Ok(true);
        }
        let kept = self.large.take().and_then(|large| large.kept);
        if let Some(event) = kept {
            self.assembler.process_raw_event(event.freeze())?;
        } else if self.assembler.is_large_event_partly_received() {
            return Err(MysqlError::Client(MysqlClientError::Malformed {
                expected: "a binlog event that is not shorter than the size in its header",
            }));
        }
        Ok(true)
    }
}
