//! Decodes the pgoutput protocol, version 1 with logical messages. Each XLogData payload holds one message.
//!
//! Messages borrow or share the payload's memory. Only table descriptions and TRUNCATE lists allocate, bounded by the
//! payload's real size. [`wire`] parses the enclosing frames; [`decode_relation`](relation) and
//! [`tuple`](mod@tuple) build tables and rows. See "Logical Replication Message Formats" in PostgreSQL's
//! documentation. `tests/data/golden/pgoutput` has real streams.
//!
//! tailpost does not ask for unfinished transactions (`streaming`). It could not recognise a logical message that a
//! savepoint has rolled back.

pub(crate) mod encoding;
pub(crate) mod oversized;
mod reader;
pub(crate) mod relation;
pub(crate) mod tuple;
pub(crate) mod types;
pub(crate) mod wire;

use bytes::Bytes;
use reader::MessageReader;
use tailpost_core::position::Lsn;
use tailpost_core::report::Failure;
use tuple::{OldTuple, Tuple};
use wire::MessageTag;

const TRANSACTIONAL: u8 = 1;
const PART_OF_IDENTITY: u8 = 1;
const CASCADE: u8 = 1;
const RESTART_IDENTITY: u8 = 2;

/// One pgoutput message. Times are in Unix microseconds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum PgoutputMessage<'p> {
    Begin {
        /// The LSN of the commit record, which identifies the transaction.
        final_lsn: Lsn,
        commit_time_us: i64,
        xid: u32,
    },
    Commit {
        /// PostgreSQL does not use these flags yet.
        flags: u8,
        commit_lsn: Lsn,
        /// The LSN just after the commit record. It is safe to resume there.
        end_lsn: Lsn,
        commit_time_us: i64,
    },
    /// Follows Begin if the transaction was replicated to this server from another.
    Origin {
        /// The commit's LSN on the origin server.
        lsn: Lsn,
        name: &'p str,
    },
    Relation(RelationMessage<'p>),
    /// Describes a type that is not built in. It is sent before the table description that uses the type.
    Type {
        id: u32,
        schema: &'p str,
        name: &'p str,
    },
    Insert {
        relation: u32,
        new: Tuple,
    },
    Update {
        relation: u32,
        /// The old row; `None` if the replica identity's columns did not change.
        old: Option<OldTuple>,
        new: Tuple,
    },
    Delete {
        relation: u32,
        old: OldTuple,
    },
    Truncate {
        relations: Vec<u32>,
        cascade: bool,
        restart_identity: bool,
    },
    /// An application's `pg_logical_emit_message`.
    Message {
        /// Whether the message is part of a transaction. A non-transactional message is sent even after a rollback.
        transactional: bool,
        /// The end of the message's log record. For a transactional message, it can equal the `final_lsn` of Begin.
        lsn: Lsn,
        prefix: &'p str,
        /// The application's bytes. They may be empty and need not be UTF-8.
        content: Bytes,
    },
    /// PostgreSQL 18.0 to 18.6 send this after a large rollback, although they have streamed nothing (bug 19616).
    /// A Stream Start fails to decode, so there are never changes to discard.
    StreamAbort,
}

/// A table's description, which the server sends before its first change and again when it has changed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RelationMessage<'p> {
    pub id: u32,
    /// The schema's name; empty for `pg_catalog`.
    pub schema: &'p str,
    pub name: &'p str,
    pub identity: ReplicaIdentity,
    /// The columns that the publication includes.
    pub columns: Vec<RelationColumn<'p>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RelationColumn<'p> {
    /// Whether the column is part of the replica identity.
    pub key: bool,
    pub name: &'p str,
    pub type_id: u32,
    /// The type's modifier, such as a length or precision; -1 if there is none.
    pub type_modifier: i32,
}

/// Which columns the log has of a row that was updated or deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum ReplicaIdentity {
    /// The log has the primary key's columns, if the table has a primary key.
    Default,
    Nothing,
    Full,
    /// The log has the columns of a chosen unique index.
    Index,
}

/// A payload is not valid pgoutput in the requested version. Retrying cannot help, so the stream stops until an
/// operator acts.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Failure)]
pub enum DecodeError {
    #[error("pgoutput message is empty")]
    Empty,
    #[error("pgoutput message has the unknown tag {tag}")]
    UnknownTag { tag: MessageTag },
    #[error("pgoutput message {tag} belongs to a prepared transaction, because the slot has two_phase enabled")]
    #[remedy("use a slot without two_phase")]
    TwoPhase { tag: MessageTag },
    #[error(
        "pgoutput message {tag} belongs to an uncommitted transaction, but tailpost did not ask the server to stream \
         such transactions"
    )]
    Streamed { tag: MessageTag },
    #[error("pgoutput message {tag} is truncated in its {field}: found {found} bytes, expected {expected}")]
    Short {
        tag: MessageTag,
        field: &'static str,
        found: usize,
        expected: usize,
    },
    #[error("pgoutput message {tag} has extra bytes at its end: found {found} bytes, expected {expected}")]
    Trailing {
        tag: MessageTag,
        found: usize,
        expected: usize,
    },
    #[error("pgoutput message {tag} has an unterminated {field}: expected a zero byte at its end")]
    Unended { tag: MessageTag, field: &'static str },
    #[error("pgoutput message {tag} has a {field} that is not UTF-8")]
    NotUtf8 { tag: MessageTag, field: &'static str },
    #[error("pgoutput message {tag} has the unknown {field} {kind}")]
    UnknownKind {
        tag: MessageTag,
        field: &'static str,
        kind: MessageTag,
    },
    #[error("pgoutput message {tag} has the unknown {field} {flags:#010b}")]
    UnknownFlags {
        tag: MessageTag,
        field: &'static str,
        flags: u8,
    },
}

/// Decodes the payload of one XLogData.
///
/// # Errors
/// The payload is not exactly one message of protocol version 1. Messages of prepared and streamed transactions have
/// their own errors.
#[inline(always)]
pub(crate) fn decode(payload: &Bytes) -> Result<PgoutputMessage<'_>, DecodeError> {
    let mut reader = MessageReader::from_message(payload)?;
    let tag = reader.tag();
    let message = match tag.0 {
        b'M' => decode_logical_message(&mut reader),
        b'B' => decode_begin(&mut reader),
        b'C' => decode_commit(&mut reader),
        b'I' => decode_insert(&mut reader),
        b'U' => decode_update(&mut reader),
        b'D' => decode_delete(&mut reader),
        b'T' => decode_truncate(&mut reader),
        b'R' => decode_relation(&mut reader).map(PgoutputMessage::Relation),
        b'Y' => decode_type(&mut reader),
        b'O' => decode_origin(&mut reader),
        b'A' => decode_stream_abort(&mut reader),
        b'b' | b'P' | b'K' | b'r' | b'p' => Err(DecodeError::TwoPhase { tag }),
        b'S' | b'E' | b'c' => Err(DecodeError::Streamed { tag }),
        _ => Err(DecodeError::UnknownTag { tag }),
    }?;
    reader.check_fully_read()?;
    Ok(message)
}

fn decode_begin<'p>(reader: &mut MessageReader<'p>) -> Result<PgoutputMessage<'p>, DecodeError> {
    Ok(PgoutputMessage::Begin {
        final_lsn: reader.read_lsn("final LSN")?,
        commit_time_us: reader.read_time_us("commit time")?,
        xid: reader.read_u32("transaction id")?,
    })
}

fn decode_commit<'p>(reader: &mut MessageReader<'p>) -> Result<PgoutputMessage<'p>, DecodeError> {
    Ok(PgoutputMessage::Commit {
        flags: reader.read_u8("flags")?,
        commit_lsn: reader.read_lsn("commit LSN")?,
        end_lsn: reader.read_lsn("end LSN")?,
        commit_time_us: reader.read_time_us("commit time")?,
    })
}

fn decode_origin<'p>(reader: &mut MessageReader<'p>) -> Result<PgoutputMessage<'p>, DecodeError> {
    Ok(PgoutputMessage::Origin {
        lsn: reader.read_lsn("origin LSN")?,
        name: reader.read_c_string("origin name")?,
    })
}

fn decode_stream_abort<'p>(reader: &mut MessageReader<'p>) -> Result<PgoutputMessage<'p>, DecodeError> {
    reader.read_u32("transaction id")?;
    reader.read_u32("subtransaction id")?;
    Ok(PgoutputMessage::StreamAbort)
}

fn decode_relation<'p>(reader: &mut MessageReader<'p>) -> Result<RelationMessage<'p>, DecodeError> {
    let id = reader.read_u32("relation id")?;
    let schema = reader.read_c_string("schema name")?;
    let name = reader.read_c_string("table name")?;
    let identity = match reader.read_u8("replica identity")? {
        b'd' => ReplicaIdentity::Default,
        b'n' => ReplicaIdentity::Nothing,
        b'f' => ReplicaIdentity::Full,
        b'i' => ReplicaIdentity::Index,
        kind => return Err(reader.unknown_kind_error("replica identity", kind)),
    };
    let mut columns = Vec::new();
    for _ in 0..reader.read_u16("column count")? {
        columns.push(RelationColumn {
            key: reader.read_flags("column flags", PART_OF_IDENTITY)? & PART_OF_IDENTITY != 0,
            name: reader.read_c_string("column name")?,
            type_id: reader.read_u32("column type")?,
            type_modifier: reader.read_i32("column type modifier")?,
        });
    }
    Ok(RelationMessage {
        id,
        schema,
        name,
        identity,
        columns,
    })
}

fn decode_type<'p>(reader: &mut MessageReader<'p>) -> Result<PgoutputMessage<'p>, DecodeError> {
    Ok(PgoutputMessage::Type {
        id: reader.read_u32("type id")?,
        schema: reader.read_c_string("schema name")?,
        name: reader.read_c_string("type name")?,
    })
}

fn decode_insert<'p>(reader: &mut MessageReader<'p>) -> Result<PgoutputMessage<'p>, DecodeError> {
    let relation = reader.read_u32("relation id")?;
    match reader.read_u8("tuple kind")? {
        b'N' => Ok(PgoutputMessage::Insert {
            relation,
            new: reader.read_tuple()?,
        }),
        kind => Err(reader.unknown_kind_error("tuple kind", kind)),
    }
}

fn decode_update<'p>(reader: &mut MessageReader<'p>) -> Result<PgoutputMessage<'p>, DecodeError> {
    let relation = reader.read_u32("relation id")?;
    let mut kind = reader.read_u8("tuple kind")?;
    let mut old = None;
    if kind != b'N' {
        old = Some(decode_old_tuple(reader, kind)?);
        kind = reader.read_u8("tuple kind")?;
    }
    match kind {
        b'N' => Ok(PgoutputMessage::Update {
            relation,
            old,
            new: reader.read_tuple()?,
        }),
        kind => Err(reader.unknown_kind_error("tuple kind", kind)),
    }
}

fn decode_delete<'p>(reader: &mut MessageReader<'p>) -> Result<PgoutputMessage<'p>, DecodeError> {
    let relation = reader.read_u32("relation id")?;
    let kind = reader.read_u8("tuple kind")?;
    Ok(PgoutputMessage::Delete {
        relation,
        old: decode_old_tuple(reader, kind)?,
    })
}

fn decode_old_tuple(reader: &mut MessageReader<'_>, kind: u8) -> Result<OldTuple, DecodeError> {
    match kind {
        b'K' => reader.read_tuple().map(OldTuple::Key),
        b'O' => reader.read_tuple().map(OldTuple::Full),
        kind => Err(reader.unknown_kind_error("tuple kind", kind)),
    }
}

fn decode_truncate<'p>(reader: &mut MessageReader<'p>) -> Result<PgoutputMessage<'p>, DecodeError> {
    let count = reader.read_u32("relation count")?;
    let options = reader.read_flags("options", CASCADE | RESTART_IDENTITY)?;
    let mut relations = Vec::new();
    for _ in 0..count {
        relations.push(reader.read_u32("relation id")?);
    }
    Ok(PgoutputMessage::Truncate {
        relations,
        cascade: options & CASCADE != 0,
        restart_identity: options & RESTART_IDENTITY != 0,
    })
}

fn decode_logical_message<'p>(reader: &mut MessageReader<'p>) -> Result<PgoutputMessage<'p>, DecodeError> {
    Ok(PgoutputMessage::Message {
        transactional: reader.read_flags("flags", TRANSACTIONAL)? & TRANSACTIONAL != 0,
        lsn: reader.read_lsn("LSN")?,
        prefix: reader.read_c_string("prefix")?,
        content: reader.read_length_prefixed_shared("content")?,
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn error(payload: &[u8]) -> String {
        decode(&Bytes::copy_from_slice(payload)).unwrap_err().diagnosis().line()
    }

    #[test]
    fn message_content_is_decoded_without_copying_the_payload() {
        let payload = Bytes::from_static(b"M\x01\0\0\0\0\0\0\0\x07outbox\0\0\0\0\x03\xFF\0a");
        let content = payload.slice(payload.len() - 3..);
        let message = decode(&payload).unwrap();
        let expected = PgoutputMessage::Message {
            transactional: true,
            lsn: Lsn(7),
            prefix: "outbox",
            content,
        };
        assert_eq!(message, expected);
        let PgoutputMessage::Message { content, .. } = message else {
            unreachable!()
        };
        assert_eq!(content.as_ptr_range().end, payload.as_ptr_range().end);
    }

    #[test]
    fn an_unknown_message_tag_gives_an_error_that_names_it() {
        assert_eq!(error(b""), "pgoutput message is empty");
        assert_eq!(error(b"Zrest"), "pgoutput message has the unknown tag `Z`");
        assert_eq!(error(b"\x01rest"), "pgoutput message has the unknown tag 0x01");
    }

    #[test]
    fn two_phase_and_streamed_transaction_messages_fail_to_decode_with_distinct_errors() {
        for tag in *b"bPKrp" {
            assert_eq!(
                decode(&Bytes::from(vec![tag, 0])),
                Err(DecodeError::TwoPhase { tag: MessageTag(tag) })
            );
        }
        for tag in *b"SEc" {
            assert_eq!(
                decode(&Bytes::from(vec![tag, 0])),
                Err(DecodeError::Streamed { tag: MessageTag(tag) })
            );
        }
    }

    #[test]
    fn a_length_or_count_beyond_the_payload_gives_a_truncation_error() {
        assert_eq!(
            error(b"M\0\0\0\0\0\0\0\0\0p\0\xFF\xFF\xFF\xFFabc"),
            "pgoutput message `M` is truncated in its content: found 3 bytes, expected 4294967295",
        );
        assert_eq!(
            error(b"I\0\0\0\x01N\xFF\xFFnnn"),
            "pgoutput message `I` is truncated in its cell kind: found 0 bytes, expected 1",
        );
        assert_eq!(
            error(b"R\0\0\0\x01s\0t\0d\xFF\xFF\x01a\0"),
            "pgoutput message `R` is truncated in its column type: found 0 bytes, expected 4",
        );
        assert_eq!(
            error(b"T\xFF\xFF\xFF\xFF\0\0\0\0\x01\0"),
            "pgoutput message `T` is truncated in its relation id: found 1 bytes, expected 4",
        );
    }

    #[test]
    fn unknown_flags_invalid_strings_and_trailing_bytes_are_errors() {
        let cases: [(&[u8], &str); 9] = [
            (
                b"T\0\0\0\0\0!",
                "`T` has extra bytes at its end: found 7 bytes, expected 6",
            ),
            (b"T\0\0\0\0\x04", "`T` has the unknown options 0b00000100"),
            (
                b"M\x03\0\0\0\0\0\0\0\0p\0\0\0\0\0",
                "`M` has the unknown flags 0b00000011",
            ),
            (
                b"M\0\0\0\0\0\0\0\0\0\xFF\0\0\0\0\0",
                "`M` has a prefix that is not UTF-8",
            ),
            (
                b"M\0\0\0\0\0\0\0\0\0prefix",
                "`M` has an unterminated prefix: expected a zero byte at its end",
            ),
            (b"R\0\0\0\x01s\0t\0x\0\0", "`R` has the unknown replica identity `x`"),
            (b"I\0\0\0\x01K\0\0", "`I` has the unknown tuple kind `K`"),
            (b"U\0\0\0\x01K\0\0K\0\0", "`U` has the unknown tuple kind `K`"),
            (b"D\0\0\0\x01O\0\x01x", "`D` has the unknown cell kind `x`"),
        ];
        for (payload, expected) in cases {
            assert_eq!(error(payload), format!("pgoutput message {expected}"));
        }
    }

    #[test]
    fn truncate_decodes_its_cascade_and_restart_identity_options() {
        for (options, cascade, restart_identity) in
            [(0, false, false), (1, true, false), (2, false, true), (3, true, true)]
        {
            let payload = Bytes::from(vec![b'T', 0, 0, 0, 2, options, 0, 0, 0, 7, 0, 0, 1, 0]);
            let relations = vec![7, 256];
            assert_eq!(
                decode(&payload),
                Ok(PgoutputMessage::Truncate {
                    relations,
                    cascade,
                    restart_identity
                })
            );
        }
    }

    proptest! {
        #[test]
        fn decoding_arbitrary_bytes_never_panics(payload: Vec<u8>) {
            let _ = decode(&Bytes::from(payload));
        }

        #[test]
        fn decoding_never_allocates_more_entries_than_the_payload_has_bytes(tag in prop::sample::select(b"RT".to_vec()), body: Vec<u8>) {
            let payload = Bytes::from([&[tag], body.as_slice()].concat());
            match decode(&payload) {
                Ok(PgoutputMessage::Truncate { relations, .. }) => prop_assert!(relations.capacity() <= payload.len()),
                Ok(PgoutputMessage::Relation(relation)) => prop_assert!(relation.columns.capacity() <= payload.len()),
                _ => {}
            }
        }
    }
}
