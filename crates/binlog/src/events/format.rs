//! The FORMAT_DESCRIPTION event, which starts each binlog file and describes the layout of the following events.

use bytes::Bytes;

use super::error::BinlogError;
use super::header::EventHeader;
use super::kind::EventKind;
use super::reader::EventReader;

/// The binlog format version that all servers have written since MySQL 5.0.
const BINLOG_VERSION: u16 = 4;
const SERVER_VERSION_LEN: u64 = 50;
/// The first event type code that is specific to MariaDB. All of MySQL's codes are lower.
const MARIADB_KINDS: usize = 160;

/// The kind of checksum at the end of each event in a binlog file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Checksum {
    None,
    /// A CRC32 with the zlib polynomial, computed over all preceding bytes of the event.
    Crc32,
}

impl Checksum {
    /// The size of a CRC32 checksum in bytes.
    pub(super) const CRC32_LEN: usize = 4;
    /// The code for CRC32 in MySQL's `enum_binlog_checksum_alg`.
    pub(super) const CRC32_ALGORITHM: u8 = 1;

    fn from_algorithm(algorithm: u8) -> Result<Self, BinlogError> {
        match algorithm {
            0 => Ok(Self::None),
            Self::CRC32_ALGORITHM => Ok(Self::Crc32),
            found => Err(BinlogError::ChecksumAlgorithm {
                kind: EventKind::FORMAT_DESCRIPTION,
                found,
            }),
        }
    }
}

/// The content of a FORMAT_DESCRIPTION event. It can differ from one binlog file to the next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FormatDescription {
    /// The `@@version` of the server that wrote the binlog file.
    pub server_version: String,
    pub checksum: Checksum,
    pub mariadb: bool,
    /// The post-header length of each event type. Index 0 belongs to type code 1.
    post_header_lens: Bytes,
}

impl FormatDescription {
    /// The size of the checksum field that ends a FORMAT_DESCRIPTION event. The field is present even if checksums are
    /// off.
    pub(super) const TRAILER_LEN: usize = Checksum::CRC32_LEN;

    /// Parses a FORMAT_DESCRIPTION event, given without its header and its checksum field.
    ///
    /// # Errors
    /// The event is malformed, or comes from a server before MySQL 5.6 or MariaDB 5.3, which names no checksum
    /// algorithm.
    pub(super) fn parse(data: &Bytes) -> Result<Self, BinlogError> {
        let mut reader = EventReader::new(EventKind::FORMAT_DESCRIPTION, data);
        let version = reader.read_u16("binlog version")?;
        if version != BINLOG_VERSION {
            return Err(reader.invalid_field_error("binlog version", version, "4"));
        }
        let padded = reader.read_slice("server version", SERVER_VERSION_LEN)?;
        let server_version = padded.split(|byte| *byte == 0).next().unwrap_or_default();
        let server_version = String::from_utf8_lossy(server_version).into_owned();
        reader.skip("creation time", 4)?;
        let header_len = reader.read_u8("header length")?;
        if usize::from(header_len) != EventHeader::LEN {
            return Err(reader.invalid_field_error("header length", header_len, "19"));
        }
        let mut post_header_lens = reader.read_rest();
        let Some((algorithm, lens)) = post_header_lens.split_last() else {
            return Err(BinlogError::Missing {
                kind: EventKind::FORMAT_DESCRIPTION,
                field: "checksum algorithm",
            });
        };
        let checksum = Checksum::from_algorithm(*algorithm)?;
        post_header_lens = post_header_lens.slice_ref(lens);
        // Also recognize MariaDB by its larger number of event types, because a custom build can change the version
        // string.
        let mariadb = server_version.contains("MariaDB") || post_header_lens.len() >= MARIADB_KINDS;
        Ok(Self {
            server_version,
            checksum,
            mariadb,
            post_header_lens,
        })
    }

    /// Returns the length of the post-header, the fixed-size part after the header, for an event type. Newer servers
    /// may make it longer.
    ///
    /// # Errors
    /// The FORMAT_DESCRIPTION event has no entry for this type.
    pub(super) fn post_header_len(&self, kind: EventKind) -> Result<u8, BinlogError> {
        let index = usize::from(kind.0).checked_sub(1);
        let len = index.and_then(|index| self.post_header_lens.get(index));
        len.copied().ok_or(BinlogError::Missing {
            kind,
            field: "post-header length in FORMAT_DESCRIPTION",
        })
    }
}
