//! The framing of MySQL's client/server protocol, and the few packet types that a client reads outside the binlog
//! stream.
//!
//! Protocol: MySQL source documentation, "Client/Server Protocol", page "Protocol Basics".

use tailpost_core::report::error_text::error_chain;
use tailpost_core::report::{ACCOUNT, Diagnosis, Failure, RecoveryAction};

use std::fmt;

use bytes::{Buf, Bytes};

/// Size of a packet header: a three-byte little-endian length and a one-byte sequence number.
pub const HEADER_BYTES: usize = 4;
/// Maximum payload of one packet. A payload of exactly this length continues in the next packet.
pub const MAX_PAYLOAD: usize = 0xFF_FFFF;

/// Returns the payload length of the first packet in the buffer, or `None` if its header is incomplete.
pub fn payload_len(buffer: &[u8]) -> Option<usize> {
    let [a, b, c, _] = *buffer.first_chunk::<HEADER_BYTES>()?;
    Some(u32::from_le_bytes([a, b, c, 0]) as usize)
}

/// Splits a payload into packets that are numbered from `sequence`. Returns the next unused sequence number.
pub(crate) fn encode_packets(payload: &[u8], mut sequence: u8, out: &mut Vec<u8>) -> u8 {
    let mut rest = payload;
    loop {
        let (now, later) = rest.split_at(rest.len().min(MAX_PAYLOAD));
        // The length is at most MAX_PAYLOAD, so it fits in three bytes.
        let length = (now.len() as u32).to_le_bytes();
        out.extend_from_slice(&[length[0], length[1], length[2], sequence]);
        out.extend_from_slice(now);
        sequence = sequence.wrapping_add(1);
        if now.len() < MAX_PAYLOAD {
            return sequence;
        }
        rest = later;
    }
}

/// An error that the server reported.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MysqlServerError {
    /// The error number, such as 1236. MySQL's error reference lists these numbers.
    pub code: u16,
    /// The SQLSTATE code. It is empty for errors before the login.
    pub state: String,
    pub message: String,
}

impl MysqlServerError {
    /// Reads an ERR packet, whose first byte is 0xFF.
    pub fn parse(payload: &Bytes) -> Option<Self> {
        let mut rest = payload.clone();
        if rest.try_get_u8().ok()? != 0xFF {
            return None;
        }
        let code = rest.try_get_u16_le().ok()?;
        let mut state = String::new();
        if rest.first() == Some(&b'#') && rest.len() >= 6 {
            state = String::from_utf8_lossy(rest.get(1..6)?).into_owned();
            rest.advance(6);
        }
        Some(Self {
            code,
            state,
            message: String::from_utf8_lossy(&rest).into_owned(),
        })
    }
}

/// Text that is appended to any advice to GRANT a privilege, because a granted role is not automatically active after
/// login.
pub const OR_BY_ROLE: &str = "if a role of the user has that privilege, activate the role with SET DEFAULT ROLE";

impl fmt::Display for MysqlServerError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the server says {}", self.code)?;
        if !self.state.is_empty() {
            write!(f, " ({})", self.state)?;
        }
        write!(f, ": {}", self.message.trim_end_matches('.'))?;
        if self.code == 1045 {
            f.write_str("; expected the password that the server has for that user and host")?;
        }
        Ok(())
    }
}

impl std::error::Error for MysqlServerError {}

impl MysqlServerError {
    fn lacks_privilege(&self) -> bool {
        matches!(self.code, 1142 | 1143 | 1227)
    }

    fn remedy(&self) -> Option<String> {
        let grant = |privileges| format!("run GRANT {privileges} ON *.* TO {ACCOUNT}");
        Some(match self.code {
            1045 | 1698 => {
                "check the user and password in the DSN, and from which hosts the user may connect".to_owned()
            }
            1044 | 1049 => "check the database's name in the DSN, and the user's privileges".to_owned(),
            1130 => "allow the DSN's user to connect from this host".to_owned(),
            1142 | 1143 => format!(
                "run GRANT SELECT ON each of the pipeline's tables TO {ACCOUNT}, and grant DELETE for a cleanup"
            ),
            1227 if self.message.contains("REPLICATION SLAVE") => grant("REPLICATION SLAVE"),
            1227 if self.message.contains("BINLOG MONITOR") => grant("BINLOG MONITOR"),
            1227 => grant("REPLICATION CLIENT"),
            1129 => "fix the cause of the failed connections, then run FLUSH HOSTS (or TRUNCATE \
                performance_schema.host_cache)"
                .to_owned(),
            1820 | 1862 => "set a new password for the DSN's user".to_owned(),
            3118 | 4151 => format!("run ALTER USER {ACCOUNT} ACCOUNT UNLOCK"),
            3159 => "set ssl-mode=required or stricter in the DSN, because the server accepts only TLS connections"
                .to_owned(),
            1040 | 1203 | 1226 => "raise max_connections or the resource limits of the DSN's user".to_owned(),
            _ => return None,
        })
    }
}

impl Failure for MysqlServerError {
    fn diagnosis(&self) -> Diagnosis {
        Diagnosis::from(error_chain(self))
            .with_remedies(self.remedy())
            .with_remedies(self.lacks_privilege().then_some(OR_BY_ROLE))
    }

    /// Whether a retry can help: the server is starting, stopping or overloaded, or it lost the connection. The codes
    /// are from MySQL's error reference.
    fn recovery_action(&self) -> RecoveryAction {
        RecoveryAction::retry_if(matches!(
            self.code,
            1040 | 1041 | 1053 | 1080 | 1135 | 1152 | 1158
                ..=1161 | 1184 | 1203 | 1205 | 1213 | 1226 | 1317 | 1412 | 1927 | 3024 | 3032 | 3168 | 3169 | 4031
        ))
    }
}

/// A row of a query result in the text protocol.
pub type MysqlTextRow = Vec<Option<String>>;

pub type RawRow = Vec<Option<Bytes>>;

/// Parses one row of a query result. Returns `None` if the bytes are malformed.
pub(crate) fn parse_raw_row(payload: &Bytes, columns: u64) -> Option<RawRow> {
    let mut rest = payload.as_ref();
    let mut row = Vec::new();
    for _ in 0..columns {
        if rest.first() == Some(&0xFB) {
            rest.advance(1);
            row.push(None);
            continue;
        }
        let length = usize::try_from(read_length_encoded_int(&mut rest)?).ok()?;
        row.push(Some(payload.slice_ref(rest.get(..length)?)));
        rest.advance(length);
    }
    rest.is_empty().then_some(row)
}

pub fn to_text_row(row: RawRow) -> MysqlTextRow {
    let text = |cell: Option<Bytes>| Some(String::from_utf8_lossy(&cell?).into_owned());
    row.into_iter().map(text).collect()
}

/// Extracts the column name from a column description. The name follows the catalog, the schema and two table names.
pub(crate) fn parse_column_name(mut description: &[u8]) -> Option<String> {
    let mut texts = std::iter::from_fn(|| {
        let length = usize::try_from(read_length_encoded_int(&mut description)?).ok()?;
        description.split_off(..length)
    });
    texts.nth(4).map(|name| String::from_utf8_lossy(name).into_owned())
}

/// Reads a length-encoded integer.
pub(crate) fn read_length_encoded_int(rest: &mut &[u8]) -> Option<u64> {
    let first = rest.try_get_u8().ok()?;
    match length_encoded_int_width(first)? {
        0 => Some(u64::from(first)),
        width => rest.try_get_uint_le(width).ok(),
    }
}

/// The number of bytes after the first byte of a length-encoded integer. With 0, that byte is the value. `None` if no
/// integer begins with that byte.
fn length_encoded_int_width(first: u8) -> Option<usize> {
    match first {
        0..=0xFA => Some(0),
        0xFC => Some(2),
        0xFD => Some(3),
        0xFE => Some(8),
        0xFB | 0xFF => None,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_payload_that_fills_its_packet_is_followed_by_an_empty_packet() {
        let mut out = Vec::new();
        assert_eq!(encode_packets(&vec![7; MAX_PAYLOAD], 255, &mut out), 1);
        assert_eq!(out.len(), MAX_PAYLOAD + 2 * HEADER_BYTES);
        assert_eq!(payload_len(&out), Some(MAX_PAYLOAD));
        assert_eq!(out[MAX_PAYLOAD + HEADER_BYTES..], [0, 0, 0, 0]);
        out.clear();
        assert_eq!(encode_packets(b"abc", 3, &mut out), 4);
        assert_eq!(out, b"\x03\0\0\x03abc");
    }

    #[test]
    fn error_packets_are_parsed_with_and_without_a_sql_state() {
        let error = MysqlServerError::parse(&Bytes::from_static(b"\xff\x15\x04#28000Access denied")).unwrap();
        assert_eq!((error.code, error.state.as_str()), (1045, "28000"));
        assert!(
            error.diagnosis().line().contains("check the user and password"),
            "{error}"
        );
        let error = MysqlServerError::parse(&Bytes::from_static(b"\xff\x10\x04Too many connections")).unwrap();
        assert_eq!((error.code, error.message.as_str()), (1040, "Too many connections"));
        assert!(error.is_transient());
    }

    proptest! {
        #[test]
        fn parsing_arbitrary_bytes_never_panics(bytes: Vec<u8>, columns in 0_u64..5) {
            let bytes = Bytes::from(bytes);
            let _ = MysqlServerError::parse(&bytes);
            let _ = parse_raw_row(&bytes, columns).map(to_text_row);
            let _ = payload_len(&bytes);
        }
    }
}
