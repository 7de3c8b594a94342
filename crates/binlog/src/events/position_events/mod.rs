//! The binlog events that report the stream's position: ROTATE, which names the next file, and the heartbeats of an
//! idle server.

use super::error::BinlogError;
use super::format::FormatDescription;
use super::header::EventHeader;
use super::reader::EventReader;

/// The type codes of the fields in a HEARTBEAT_V2 event.
mod field {
    pub(super) const END: u64 = 0;
    pub(super) const FILE: u64 = 1;
    pub(super) const POSITION: u64 = 2;
}

/// A ROTATE event, which names the binlog file that the following events come from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RotateEvent {
    pub file: String,
    /// The offset of the next event in the file. The artificial ROTATE at the start of a stream has the requested
    /// offset, which need not be 4.
    pub position: u64,
}

/// A heartbeat event: the binlog position up to which an idle server has sent events, or skipped those that were not
/// requested.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Heartbeat {
    pub file: String,
    pub position: HeartbeatPosition,
}

/// The offset in the binlog file that a heartbeat reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HeartbeatPosition {
    Exact(u64),
    /// Only the low 32 bits of the offset. MySQL's older heartbeat event does not say whether the file has grown past 4
    /// GiB.
    Low32(u32),
}

impl RotateEvent {
    pub(super) fn parse(reader: &mut EventReader<'_>) -> Result<Self, BinlogError> {
        Ok(Self {
            position: reader.read_u64("position")?,
            file: read_binlog_file_name(reader)?,
        })
    }
}

impl Heartbeat {
    /// Parses a HEARTBEAT event. `format` is `None` before the first FORMAT_DESCRIPTION event.
    pub(super) fn parse(
        header: &EventHeader,
        format: Option<&FormatDescription>,
        reader: &mut EventReader<'_>,
    ) -> Result<Self, BinlogError> {
        let mariadb = format.is_some_and(|format| format.mariadb);
        let position = match header.next_position {
            // If the position does not fit in the header's 32 bits, MariaDB writes it after the header.
            0 if mariadb => HeartbeatPosition::Exact(reader.read_u64("position")?),
            low if mariadb => HeartbeatPosition::Exact(u64::from(low)),
            low => HeartbeatPosition::Low32(low),
        };
        let file = read_binlog_file_name(reader)?;
        Ok(Self { file, position })
    }

    /// Parses a HEARTBEAT_V2 event, which MySQL 8.0.26 and later sends on request. Each field has a type and a length,
    /// both length-encoded integers, and then a value.
    pub(super) fn parse_v2(reader: &mut EventReader<'_>) -> Result<Self, BinlogError> {
        let kind = reader.kind();
        let (mut file, mut position) = (None, None);
        loop {
            let of = reader.read_length_encoded("field type")?;
            if of == field::END {
                break;
            }
            let length = reader.read_length_encoded("field length")?;
            let value = reader.read_bytes("field", length)?;
            let mut value = EventReader::new(kind, &value);
            match of {
                field::FILE => file = Some(read_binlog_file_name(&mut value)?),
                field::POSITION => {
                    position = Some(value.read_length_encoded("position")?);
                    value.check_fully_read()?;
                }
                _ => {}
            }
        }
        let missing = |field| BinlogError::Missing { kind, field };
        Ok(Self {
            file: file.ok_or(missing("file"))?,
            position: HeartbeatPosition::Exact(position.ok_or(missing("position"))?),
        })
    }
}

/// Reads the rest of the event as a binlog file name, which must be a base name, a dot and digits.
///
/// The check catches damaged artificial events. Their checksum is recognized only if it matches, so a wrong checksum
/// looks like four more bytes of the name. A position with such a name would point to no file.
fn read_binlog_file_name(reader: &mut EventReader<'_>) -> Result<String, BinlogError> {
    let name = reader.read_rest();
    let text = str::from_utf8(&name).ok().filter(|text| is_binlog_file_name(text));
    text.map(str::to_owned).ok_or_else(|| BinlogError::FileName {
        kind: reader.kind(),
        found: file_name_excerpt(&name),
    })
}

fn is_binlog_file_name(text: &str) -> bool {
    text.rsplit_once('.').is_some_and(|(base, number)| {
        let numbered = !number.is_empty() && number.bytes().all(|byte| byte.is_ascii_digit());
        numbered && !base.is_empty() && !base.contains(char::is_control)
    })
}

/// Shortens an invalid file name for an error message, and escapes its control characters.
fn file_name_excerpt(name: &[u8]) -> String {
    const MAX_CHARS: usize = 64;
    let text = String::from_utf8_lossy(name);
    text.chars().take(MAX_CHARS).flat_map(char::escape_debug).collect()
}

#[cfg(test)]
mod tests;
