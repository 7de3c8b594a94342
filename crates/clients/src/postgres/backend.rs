//! Reads protocol messages and runs simple queries on a connection that is not streaming yet.
//!
//! Protocol: PostgreSQL documentation, "Frontend/Backend Protocol".

use std::io;

use bytes::{Buf, Bytes, BytesMut};
use futures_util::future::BoxFuture;
use postgres_protocol::message::backend::{self, DataRowBody, Message};
use postgres_protocol::message::frontend;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::error::{PostgresClientError, PostgresServerError};
use crate::transport::Transport;

/// The size limit for messages before streaming starts. PostgreSQL sends only short messages then.
const MAX_SETUP_FRAME: u64 = 1 << 20;

/// A row of a simple query, as text.
pub type PostgresTextRow = Vec<Option<String>>;

/// The socket to one process of the server.
#[derive(Debug)]
pub struct BackendConnection {
    pub transport: Transport,
    /// Bytes that were received but not parsed yet.
    pub buffer: BytesMut,
    /// The server process's id, which `pg_replication_slots.active_pid` names.
    pub pid: i32,
    /// Whether the connection goes through a pooler, such as PgBouncer.
    pub is_pooled: bool,
    /// The process id and the secret from the login, which a pooler makes up.
    pub(super) cancel_key: (i32, i32),
}

impl BackendConnection {
    pub fn new(transport: Transport) -> Self {
        Self {
            transport,
            buffer: BytesMut::with_capacity(8 << 10),
            pid: 0,
            is_pooled: false,
            cancel_key: (0, 0),
        }
    }

    /// Runs one statement with the simple query protocol and returns its rows.
    pub fn query<'a>(
        &'a mut self,
        statement: &'a str,
    ) -> BoxFuture<'a, Result<Vec<PostgresTextRow>, PostgresClientError>> {
        Box::pin(async move {
            let mut out = BytesMut::new();
            frontend::query(statement, &mut out).map_err(write_failed_error)?;
            self.send(&mut out).await?;
            let mut rows = Vec::new();
            let mut failed = None;
            loop {
                let message = match self.read_frame().await {
                    // A fatal error ends the connection, and it names the cause. A pooler's late refusal comes this way.
                    Err(_) if failed.is_some() => break,
                    message => message?,
                };
                match message {
                    Message::DataRow(body) => rows.push(parse_text_row(&body)?),
                    Message::ErrorResponse(body) => failed = Some(parse_error_response(&body)?),
                    // PostgreSQL 18 only warns of a missing publication, and skips the rows.
                    Message::NoticeResponse(body) => match parse_error_fields(body.fields())? {
                        notice if notice.is_missing_publication() => failed = Some(notice),
                        notice => log_notice(&notice),
                    },
                    Message::ReadyForQuery(_) => break,
                    Message::RowDescription(_)
                    | Message::CommandComplete(_)
                    | Message::ParameterStatus(_)
                    | Message::EmptyQueryResponse => {}
                    other => return Err(unexpected_message_error(&other, "the result of a statement")),
                }
            }
            match failed {
                // The error names only the statement's first word, which is the command.
                Some(error) => Err(PostgresClientError::from_server_error(
                    format!("run {}", statement.split(' ').next().unwrap_or_default()),
                    error,
                )),
                None => Ok(rows),
            }
        })
    }

    pub async fn send(&mut self, out: &mut BytesMut) -> Result<(), PostgresClientError> {
        self.transport.write_all(out).await.map_err(write_failed_error)?;
        self.transport.flush().await.map_err(write_failed_error)?;
        out.clear();
        Ok(())
    }

    /// Returns the next message that is not a notice. Notices are logged.
    pub(crate) async fn read_message_skipping_notices(&mut self) -> Result<Message, PostgresClientError> {
        loop {
            // Skip NegotiateProtocolVersion: tailpost does not depend on any protocol option.
            if self.peek_tag().await? == b'v' {
                self.skip_frame().await?;
                continue;
            }
            match self.read_frame().await? {
                Message::NoticeResponse(body) => log_notice(&parse_error_fields(body.fields())?),
                message => return Ok(message),
            }
        }
    }

    pub async fn read_frame(&mut self) -> Result<Message, PostgresClientError> {
        let header = self.peek_header().await?;
        self.fill_buffer(frame_len(&header)?).await?;
        Message::parse(&mut self.buffer)
            .map_err(malformed_message_error)?
            .ok_or(PostgresClientError::Closed)
    }

    pub async fn peek_tag(&mut self) -> Result<u8, PostgresClientError> {
        Ok(self.peek_header().await?.tag())
    }

    pub async fn skip_frame(&mut self) -> Result<(), PostgresClientError> {
        let length = frame_len(&self.peek_header().await?)?;
        self.fill_buffer(length).await?;
        self.buffer.advance(length);
        Ok(())
    }

    async fn peek_header(&mut self) -> Result<backend::Header, PostgresClientError> {
        self.fill_buffer(5).await?;
        let header = backend::Header::parse(&self.buffer)
            .map_err(malformed_message_error)?
            .ok_or(PostgresClientError::Closed)?;
        let length = frame_len(&header)? as u64;
        if length > MAX_SETUP_FRAME {
            // A server that cannot fork sends its error as bare text, without a length.
            if header.tag() == b'E' {
                return Err(PostgresClientError::NoProcess);
            }

            return Err(PostgresClientError::Frame {
                tag: header.tag(),
                length,
                limit: MAX_SETUP_FRAME,
            });
        }
        Ok(header)
    }

    async fn fill_buffer(&mut self, length: usize) -> Result<(), PostgresClientError> {
        while self.buffer.len() < length {
            if self
                .transport
                .read_buf(&mut self.buffer)
                .await
                .map_err(read_failed_error)?
                == 0
            {
                return Err(PostgresClientError::Closed);
            }
        }
        Ok(())
    }
}

/// The length of the whole frame. The header's length field counts itself but not the tag byte.
fn frame_len(header: &backend::Header) -> Result<usize, PostgresClientError> {
    usize::try_from(header.len())
        .map(|length| length + 1)
        .map_err(|_| PostgresClientError::Frame {
            tag: header.tag(),
            length: u64::MAX,
            limit: MAX_SETUP_FRAME,
        })
}

pub fn parse_error_response(body: &backend::ErrorResponseBody) -> Result<PostgresServerError, PostgresClientError> {
    parse_error_fields(body.fields())
}

/// Parses an error or notice from the server. `frame` holds the whole message, with tag and length.
pub fn parse_error_or_notice(frame: Bytes) -> Result<PostgresServerError, PostgresClientError> {
    match Message::parse(&mut BytesMut::from(frame)).map_err(malformed_message_error)? {
        Some(Message::ErrorResponse(body)) => parse_error_fields(body.fields()),
        Some(Message::NoticeResponse(body)) => parse_error_fields(body.fields()),
        _ => Err(PostgresClientError::Unexpected {
            found: "a message of an unexpected type".to_owned(),
            expected: "an error message or a notice",
        }),
    }
}

pub fn parse_error_fields(mut fields: backend::ErrorFields<'_>) -> Result<PostgresServerError, PostgresClientError> {
    let mut error = PostgresServerError::default();
    while let Some(field) = fallible_iterator::FallibleIterator::next(&mut fields).map_err(malformed_message_error)? {
        let text = String::from_utf8_lossy(field.value_bytes()).into_owned();
        match field.type_() {
            // Prefer the severity in field V, which is never translated, to field S.
            b'V' => error.severity = text,
            b'S' if error.severity.is_empty() => error.severity = text,
            b'C' => error.code = text,
            b'M' => error.message = text,
            b'D' => error.detail = Some(text),
            b'H' => error.hint = Some(text),
            b'R' => error.routine = text,
            _ => {}
        }
    }
    Ok(error)
}

pub fn log_notice(notice: &PostgresServerError) {
    // A log filter for the sources includes this line.
    tracing::info!(
        target: "tailpost_source_postgres",
        severity = notice.severity,
        code = notice.code,
        message = notice.message,
        "PostgreSQL sent a notice"
    );
}

fn parse_text_row(body: &DataRowBody) -> Result<PostgresTextRow, PostgresClientError> {
    let mut ranges = body.ranges();
    let mut row = PostgresTextRow::new();
    while let Some(range) = fallible_iterator::FallibleIterator::next(&mut ranges).map_err(malformed_message_error)? {
        let cell = range.and_then(|range| body.buffer().get(range));
        row.push(cell.map(|bytes| String::from_utf8_lossy(bytes).into_owned()));
    }
    Ok(row)
}

/// Classifies a read error. Invalid data means that the peer violated TLS; any other error is a broken connection.
pub fn read_failed_error(source: io::Error) -> PostgresClientError {
    match source.kind() {
        io::ErrorKind::InvalidData => malformed_message_error(source),
        _ => PostgresClientError::Io {
            action: "read from PostgreSQL",
            source,
        },
    }
}

/// The error for bytes that violate the protocol. It is not retried, because a new connection would get the same bytes.
pub(crate) fn malformed_message_error(source: io::Error) -> PostgresClientError {
    PostgresClientError::Malformed { source }
}

pub(crate) fn write_failed_error(source: io::Error) -> PostgresClientError {
    PostgresClientError::Io {
        action: "write to PostgreSQL",
        source,
    }
}

pub fn unexpected_message_error(message: &Message, expected: &'static str) -> PostgresClientError {
    let found = match message {
        Message::CopyData(_) | Message::CopyDone => "a CopyData or CopyDone message",
        Message::DataRow(_) | Message::RowDescription(_) => "a row",
        Message::ReadyForQuery(_) => "a ReadyForQuery message",
        _ => "a message of an unexpected type",
    };
    PostgresClientError::Unexpected {
        found: found.to_owned(),
        expected,
    }
}
