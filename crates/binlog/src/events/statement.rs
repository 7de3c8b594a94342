//! The QUERY event: a statement logged as text, including the BEGIN and COMMIT that enclose rows events.
//!
//! The layout is `Query_event` in MySQL's `libs/mysql/binlog/event/statement_events`. EXECUTE_LOAD_QUERY differs only
//! by a longer post-header, and MariaDB's QUERY_COMPRESSED only by its compressed text.

use bytes::{Buf, Bytes};

use super::error::BinlogError;
use super::format::FormatDescription;
use super::inflate::CompressedBody;
use super::kind::EventKind;
use super::reader::EventReader;

/// The size of a QUERY event's post-header: thread id, duration, schema length, error code and length of the status
/// variables.
const POST_HEADER_LEN: u8 = 4 + 4 + 1 + 2 + 2;

/// A QUERY event: an SQL statement that the binlog holds as text.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueryEvent {
    /// The id of the client connection that ran the statement.
    pub thread_id: u32,
    /// The error code if the statement failed after it had changed data; otherwise 0.
    pub error_code: u16,
    /// The client's default schema, or empty if it had none. The statement can still name other schemas.
    pub schema: String,
    /// The SQL text, in the client's character set.
    pub text: Bytes,
    /// The client's settings as encoded status variables. [`Self::parse_client_session`] decodes them.
    pub variables: Bytes,
}

/// The settings of a client connection that affect the meaning of its DDL statements.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ClientSessionSettings {
    pub sql_mode: u64,
    /// A collation id that identifies the client's character set (`character_set_client`).
    pub collation: Option<u16>,
    /// Whether MySQL committed a change to its data dictionary together with the statement.
    pub has_ddl_xid: bool,
    /// Whether the event is only the start or the rollback of MariaDB's two-phase ALTER, which leaves the table
    /// unchanged.
    pub is_unfinished_alter: bool,
}

impl ClientSessionSettings {
    /// Reads one status variable of a QUERY event. A variable's length depends on its code, so parsing must stop at an
    /// unknown code.
    fn read_status_variable(&mut self, rest: &mut &[u8]) -> Option<()> {
        const ALTER_START: u8 = 2;
        const ALTER_COMMIT: u8 = 4;
        const ALTER_ROLLBACK: u8 = 8;
        const TOO_MANY_SCHEMAS: u8 = 254;
        let skipped = match rest.try_get_u8().ok()? {
            1 => {
                self.sql_mode = rest.try_get_u64_le().ok()?;
                0
            }
            4 => {
                self.collation = rest.try_get_u16_le().ok();
                4
            }
            17 => {
                self.has_ddl_xid = true;
                8
            }
            130 => {
                let flags = rest.try_get_u8().ok()?;
                self.is_unfinished_alter = flags & (ALTER_START | ALTER_ROLLBACK) != 0;
                if flags & (ALTER_COMMIT | ALTER_ROLLBACK) == 0 {
                    0
                } else {
                    8
                }
            }
            16 | 19 | 20 => 1,
            7 | 8 | 18 => 2,
            13 | 128 => 3,
            0 | 3 | 10 => 4,
            9 | 129 => 8,
            // Codes 5 and 6 are the time zone and the catalog, each with a length byte.
            5 | 6 => usize::from(rest.try_get_u8().ok()?),
            // Code 11 holds a user name and a host name, each with a length byte.
            11 => {
                let user = usize::from(rest.try_get_u8().ok()?);
                user + 1 + usize::from(*rest.get(user)?)
            }
            12 => match rest.try_get_u8().ok()? {
                TOO_MANY_SCHEMAS => 0,
                count => rest
                    .split_inclusive(|byte| *byte == 0)
                    .take(count.into())
                    .map(<[u8]>::len)
                    .sum(),
            },
            // Code 131 holds MariaDB's default collations, as pairs of ids.
            131 => 4 * usize::from(rest.try_get_u8().ok()?),
            _ => return None,
        };
        rest.split_off(..skipped).map(drop)
    }
}

impl QueryEvent {
    pub fn parse_client_session(&self) -> ClientSessionSettings {
        let (mut session, mut rest) = (ClientSessionSettings::default(), &self.variables[..]);
        while session.read_status_variable(&mut rest).is_some() {}
        session
    }

    /// Parses a QUERY event, and decompresses its text if necessary.
    ///
    /// # Errors
    /// [`BinlogError::Expands`] if the decompressed text would be longer than `max_event_bytes`.
    pub(super) fn parse(
        format: &FormatDescription,
        max_event_bytes: usize,
        reader: &mut EventReader<'_>,
    ) -> Result<Self, BinlogError> {
        let kind = reader.kind();
        let post_header_len = format.post_header_len(kind)?;
        let Some(more) = post_header_len.checked_sub(POST_HEADER_LEN) else {
            return Err(reader.invalid_field_error("post-header length", post_header_len, "13 or more"));
        };
        let thread_id = reader.read_u32("thread id")?;
        reader.skip("duration", 4)?;
        let schema_len = reader.read_u8("schema length")?;
        let error_code = reader.read_u16("error code")?;
        let variables_len = reader.read_u16("status variables length")?;
        reader.skip("post-header", u64::from(more))?;
        let variables = reader.read_bytes("variables", u64::from(variables_len))?;
        let schema = reader.read_text("schema", u64::from(schema_len))?;
        let end = reader.read_u8("schema name terminator")?;
        if end != 0 {
            return Err(reader.invalid_field_error("schema name terminator", end, "a zero byte"));
        }
        let text = if kind == EventKind::QUERY_COMPRESSED {
            let compressed = CompressedBody::parse(reader)?;
            let size = compressed.stated_uncompressed_len();
            if size > max_event_bytes as u64 {
                return Err(BinlogError::Expands {
                    kind,
                    size,
                    limit: max_event_bytes,
                    rows: None,
                });
            }
            compressed.inflate(Vec::new())?
        } else {
            reader.read_rest()
        };
        Ok(Self {
            thread_id,
            error_code,
            schema,
            text,
            variables,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::events::BinlogEvent;
    use crate::events::tests::sample::{MAX_EVENT_BYTES, compressed, decode, mariadb, mysql, zlib};

    /// Thread, duration, schema's length, error, length of variables.
    fn post_header(schema_len: u8, variables_len: u16) -> Vec<u8> {
        [
            7_u32.to_le_bytes().as_slice(),
            &[0; 4],
            &[schema_len],
            &1_062_u16.to_le_bytes(),
            &variables_len.to_le_bytes(),
        ]
        .concat()
    }

    #[test]
    fn plain_load_and_compressed_query_events_decode_to_the_same_query() {
        let text = b"load data ...";
        let expected = QueryEvent {
            thread_id: 7,
            error_code: 1_062,
            variables: Bytes::from_static(b"abc"),
            schema: "shop".into(),
            text: Bytes::from_static(text),
        };
        let behind = [b"abc".as_slice(), b"shop\0"].concat();
        for (decoder, kind, more, text) in [
            (&mut mysql(), EventKind::QUERY, 0, text.to_vec()),
            (&mut mysql(), EventKind::EXECUTE_LOAD_QUERY, 13, text.to_vec()),
            (
                &mut mariadb(),
                EventKind::QUERY_COMPRESSED,
                0,
                compressed(text.len(), &zlib(text)),
            ),
        ] {
            let data = [post_header(4, 3).as_slice(), &vec![9; more], &behind, &text].concat();
            assert_eq!(
                decode(decoder, kind, data).unwrap(),
                BinlogEvent::Query(expected.clone())
            );
        }
    }

    #[test]
    fn a_query_event_with_wrong_lengths_or_a_non_utf8_schema_is_an_error() {
        let behind = b"abcshop\0BEGIN";
        for (schema_len, variables_len) in [(3, 3), (5, 3), (4, 2), (4, u16::MAX), (u8::MAX, 3)] {
            let data = [post_header(schema_len, variables_len).as_slice(), behind].concat();
            decode(&mut mysql(), EventKind::QUERY, data).unwrap_err();
        }
        let data = [post_header(1, 0).as_slice(), b"\xFF\0BEGIN"].concat();
        let error = decode(&mut mysql(), EventKind::QUERY, data).unwrap_err();
        assert!(matches!(error, BinlogError::NotUtf8 { field: "schema", .. }), "{error}");
    }

    #[test]
    fn a_compressed_query_that_inflates_beyond_the_size_limit_is_an_error() {
        let data = [
            post_header(0, 0).as_slice(),
            b"\0",
            &compressed(MAX_EVENT_BYTES + 1, &zlib(b"few")),
        ]
        .concat();
        let error = decode(&mut mariadb(), EventKind::QUERY_COMPRESSED, data).unwrap_err();
        assert!(matches!(error, BinlogError::Expands { rows: None, .. }), "{error}");
    }
}
