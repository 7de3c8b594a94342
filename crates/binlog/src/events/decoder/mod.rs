//! Decodes the bytes of one binlog event into an [`BinlogEvent`]. It verifies the size and checksum, and takes the layout
//! from the preceding FORMAT_DESCRIPTION event.

use bytes::Bytes;

use super::error::BinlogError;
use super::event::{BinlogEvent, Incident};
use super::format::{Checksum, FormatDescription};
use super::gtid::GtidEvent;
use super::header::EventHeader;
use super::kind::EventKind;
use super::large_event::LargeRowsEventBody;
use super::mariadb::{self, MariadbGtidEvent};
use super::payload::{self, TransactionPayload};
use super::position_events::{Heartbeat, RotateEvent};
use super::reader::EventReader;
use super::rows::{RowsEvent, RowsHeader, TableMapEvent, skip_extra_data};
use super::statement::QueryEvent;
use crate::events::xid::XaPrepareEvent;

/// Decodes the binlog events of one connection, in order. Each new connection needs a new decoder.
#[derive(Debug)]
pub struct EventDecoder {
    /// The format of the current binlog file; `None` until the first FORMAT_DESCRIPTION event.
    format: Option<FormatDescription>,
    max_event_bytes: usize,
}

impl EventDecoder {
    /// `max_event_bytes` limits the decompressed size of MariaDB's compressed events. The connection must limit the
    /// size of incoming events itself.
    pub fn new(max_event_bytes: usize) -> Self {
        Self {
            format: None,
            max_event_bytes,
        }
    }

    /// Decodes one complete binlog event, including its header and checksum.
    ///
    /// # Errors
    /// The event is damaged, or does not have the layout of its type. An unknown type is not an error: see
    /// [`BinlogEvent::Unknown`].
    pub fn decode(&mut self, event: Bytes) -> Result<(EventHeader, BinlogEvent), BinlogError> {
        self.decode_borrowed(&event)
    }

    /// Decodes a binlog event like [`decode`](Self::decode), but borrows the bytes so that the caller can keep them.
    pub fn decode_borrowed(&mut self, event: &Bytes) -> Result<(EventHeader, BinlogEvent), BinlogError> {
        let header = EventHeader::parse(event)?;
        check_event_size_matches_header(&header, event)?;
        if header.kind == EventKind::FORMAT_DESCRIPTION {
            let format = parse_format_description(&header, event)?;
            self.format = Some(format.clone());
            return Ok((header, BinlogEvent::FormatDescription(format)));
        }
        let data = self.verify_and_extract_body(&header, event)?;
        let event = self.decode_body(&header, &data)?;
        Ok((header, event))
    }

    /// Decodes one event from inside a compressed transaction (TRANSACTION_PAYLOAD). Such events have no checksum.
    ///
    /// # Errors
    /// Fails like [`decode`](Self::decode), and also if the event type is not allowed inside a payload.
    pub fn decode_payload_event(&self, event: Bytes) -> Result<(EventHeader, BinlogEvent), BinlogError> {
        let header = EventHeader::parse(&event)?;
        check_event_size_matches_header(&header, &event)?;
        payload::check_allowed_in_payload(header.kind)?;
        let data = event.slice(EventHeader::LEN..);
        let event = self.decode_body(&header, &data)?;
        Ok((header, event))
    }

    /// Whether the decoder has received a FORMAT_DESCRIPTION event yet.
    pub fn has_format_description(&self) -> bool {
        self.format.is_some()
    }

    /// Prepares to read a large rows event in pieces, given the first bytes after its header. Returns `None` for other
    /// event types. An event from inside a TRANSACTION_PAYLOAD (`is_inner`) is pushed without its header, and has no
    /// checksum.
    ///
    /// # Errors
    /// `data` is too short, or no FORMAT_DESCRIPTION event has arrived yet.
    pub fn begin_large_rows_event(
        &self,
        header: &EventHeader,
        data: &Bytes,
        is_inner: bool,
    ) -> Result<Option<LargeRowsEventBody>, BinlogError> {
        let (format, mut reader) = (
            self.require_format_description(header)?,
            EventReader::new(header.kind, data),
        );
        let Some(head) = RowsHeader::parse(format, &mut reader)? else {
            return Ok(None);
        };
        skip_extra_data(format, &mut reader)?;
        let body_start = EventHeader::LEN + data.len() - reader.remaining_byte_count();
        let has_checksum = !is_inner && format.checksum == Checksum::Crc32;
        let given = if is_inner { EventHeader::LEN } else { 0 };
        LargeRowsEventBody::new(*header, head, given..body_start, has_checksum, &mut reader).map(Some)
    }

    fn require_format_description(&self, header: &EventHeader) -> Result<&FormatDescription, BinlogError> {
        let kind = header.kind;
        self.format.as_ref().ok_or(BinlogError::BeforeFormat { kind })
    }

    /// Verifies the event's checksum, and returns the bytes between the header and the checksum.
    fn verify_and_extract_body(&self, header: &EventHeader, event: &Bytes) -> Result<Bytes, BinlogError> {
        let end = if header.is_artificial_event() {
            // An artificial event may or may not have a checksum, depending on the client's request or on the previous
            // binlog file. So strip the last four bytes only if they match. A damaged event fails later, when those
            // bytes are parsed as data.
            match stored_and_computed_checksum(header, event) {
                Ok((end, found, expected)) if found == expected => end,
                _ => event.len(),
            }
        } else {
            match self.require_format_description(header)?.checksum {
                Checksum::None => event.len(),
                Checksum::Crc32 => verify_checksum_and_find_end(header, event)?,
            }
        };
        Ok(event.slice(EventHeader::LEN..end))
    }

    fn decode_body(&self, header: &EventHeader, data: &Bytes) -> Result<BinlogEvent, BinlogError> {
        let reader = &mut EventReader::new(header.kind, data);
        let event = match header.kind {
            EventKind::ROTATE => BinlogEvent::Rotate(RotateEvent::parse(reader)?),
            EventKind::HEARTBEAT => BinlogEvent::Heartbeat(Heartbeat::parse(header, self.format.as_ref(), reader)?),
            EventKind::HEARTBEAT_V2 => {
                let heartbeat = Heartbeat::parse_v2(reader)?;
                reader.check_fully_read()?;
                BinlogEvent::Heartbeat(heartbeat)
            }
            _ => self.decode_format_dependent_event(self.require_format_description(header)?, header, reader)?,
        };
        Ok(event)
    }

    /// Decodes the event types whose layout depends on the FORMAT_DESCRIPTION event.
    fn decode_format_dependent_event(
        &self,
        format: &FormatDescription,
        header: &EventHeader,
        reader: &mut EventReader<'_>,
    ) -> Result<BinlogEvent, BinlogError> {
        let event = match header.kind {
            EventKind::QUERY | EventKind::QUERY_COMPRESSED | EventKind::EXECUTE_LOAD_QUERY => {
                BinlogEvent::Query(QueryEvent::parse(format, self.max_event_bytes, reader)?)
            }
            EventKind::XID => {
                reader.skip("post-header", u64::from(format.post_header_len(header.kind)?))?;
                let xid = reader.read_u64("transaction number")?;
                reader.check_fully_read()?;
                BinlogEvent::Xid(xid)
            }
            EventKind::XA_PREPARE => {
                reader.skip("post-header", u64::from(format.post_header_len(header.kind)?))?;
                let prepare = XaPrepareEvent::parse(reader.peek_rest());
                BinlogEvent::XaPrepare(prepare.map_err(|source| reader.malformed_xid_error(source))?)
            }
            EventKind::GTID | EventKind::ANONYMOUS_GTID => BinlogEvent::Gtid(GtidEvent::parse(reader)?),
            EventKind::GTID_TAGGED => BinlogEvent::Gtid(GtidEvent::parse_tagged(reader)?),
            EventKind::PREVIOUS_GTIDS => BinlogEvent::PreviousGtids(reader.read_rest()),
            EventKind::MARIADB_GTID => BinlogEvent::MariadbGtid(MariadbGtidEvent::parse(header, reader)?),
            EventKind::MARIADB_GTID_LIST => BinlogEvent::MariadbGtidList(mariadb::parse_gtid_list(reader)?),
            EventKind::TABLE_MAP => BinlogEvent::TableMap(TableMapEvent::parse(format, reader)?),
            EventKind::TRANSACTION_PAYLOAD => BinlogEvent::TransactionPayload(TransactionPayload::parse(reader)?),
            EventKind::INCIDENT => BinlogEvent::Incident(Incident::parse(reader)?),
            EventKind::START_ENCRYPTION => BinlogEvent::StartEncryption,
            EventKind::STOP
            | EventKind::INTVAR
            | EventKind::APPEND_BLOCK
            | EventKind::DELETE_FILE
            | EventKind::RAND
            | EventKind::USER_VAR
            | EventKind::BEGIN_LOAD_QUERY
            | EventKind::IGNORABLE
            | EventKind::ROWS_QUERY
            | EventKind::TRANSACTION_CONTEXT
            | EventKind::VIEW_CHANGE
            | EventKind::ANNOTATE_ROWS
            | EventKind::BINLOG_CHECKPOINT => BinlogEvent::Informational,
            _ => match RowsEvent::parse(format, self.max_event_bytes, reader)? {
                Some(rows) => BinlogEvent::Rows(rows),
                None => BinlogEvent::Unknown {
                    ignorable: header.is_ignorable(),
                },
            },
        };
        Ok(event)
    }
}

/// Checks that the event has exactly the size that its header states.
fn check_event_size_matches_header(header: &EventHeader, event: &Bytes) -> Result<(), BinlogError> {
    if event.len() == header.event_len() {
        return Ok(());
    }
    Err(BinlogError::Size {
        kind: header.kind,
        found: event.len(),
        expected: header.event_len(),
    })
}

/// Treats the event's last four bytes as a checksum. Returns their offset, their value, and the CRC32 of the bytes
/// before them.
fn stored_and_computed_checksum(header: &EventHeader, event: &[u8]) -> Result<(usize, u32, u32), BinlogError> {
    match event.split_last_chunk() {
        Some((covered, found)) if covered.len() >= EventHeader::LEN => {
            Ok((covered.len(), u32::from_le_bytes(*found), crc32fast::hash(covered)))
        }
        _ => Err(BinlogError::Short {
            kind: header.kind,
            field: "checksum",
            found: event.len().saturating_sub(EventHeader::LEN),
            expected: Checksum::CRC32_LEN as u64,
        }),
    }
}

/// Verifies the event's checksum, and returns the event's length without the checksum.
fn verify_checksum_and_find_end(header: &EventHeader, event: &Bytes) -> Result<usize, BinlogError> {
    let (end, found, expected) = stored_and_computed_checksum(header, event)?;
    if found == expected {
        return Ok(end);
    }
    Err(BinlogError::Checksum {
        kind: header.kind,
        size: event.len(),
        next_position: header.next_position,
        found,
        expected,
    })
}

/// Parses and verifies a FORMAT_DESCRIPTION event, the only event that names its own checksum algorithm.
fn parse_format_description(header: &EventHeader, event: &Bytes) -> Result<FormatDescription, BinlogError> {
    let end = event
        .len()
        .saturating_sub(FormatDescription::TRAILER_LEN)
        .max(EventHeader::LEN);
    let format = FormatDescription::parse(&event.slice(EventHeader::LEN..end))?;
    match format.checksum {
        Checksum::Crc32 => verify_checksum_and_find_end(header, event).map(drop)?,
        // This event has a checksum even when checksums are off, but it may be stale: the server does not recompute it
        // after it changes the event for a stream that starts mid-file. So only check that the algorithm byte is not a
        // damaged "CRC32". Otherwise the checksums of later events would be read as data.
        Checksum::None => {
            let mut with_checksums = event.to_vec();
            if let Some(algorithm) = with_checksums.get_mut(end.saturating_sub(1)) {
                *algorithm = Checksum::CRC32_ALGORITHM;
            }
            let (_, found, expected) = stored_and_computed_checksum(header, &with_checksums)?;
            if found == expected {
                verify_checksum_and_find_end(header, event)?;
            }
        }
    }
    Ok(format)
}

#[cfg(test)]
mod tests;
