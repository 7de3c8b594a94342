//! A MySQL client connection: its packets, and SQL statements that return rows.
//!
//! `mysql_common` provides the handshake packets and the authentication methods. We implement the connection ourselves,
//! because client libraries do not expose raw packets. They decompress transactions without a size limit, skip those
//! that fail to decompress, and do not report checksums. The binlog stream and all SQL statements use this client, so
//! they get the same TLS settings and privileges.

mod kill;
mod login;

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use futures_util::future::BoxFuture;
use rustls::ClientConfig;
use tailpost_config::{MysqlDsn, MysqlHost};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

pub(super) use self::kill::MysqlServer;
use super::ER_LOCK_WAIT_TIMEOUT;
use super::error::MysqlClientError;
use super::packet::{
    HEADER_BYTES, MAX_PAYLOAD, MysqlServerError, MysqlTextRow, RawRow, encode_packets, parse_column_name,
    parse_raw_row, payload_len, read_length_encoded_int, to_text_row,
};
use crate::abandoned_query::{DEFAULT_LOCK_TIMEOUT, cancel_if_abandoned};
use crate::password;
use crate::password::{MYSQL_ACCESS_DENIED, PasswordError};
use crate::transport::{ReadActivity, Transport};

const DEFAULT_CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for an SQL statement that reads no table of the application.
const QUERY_TIMEOUT: Duration = Duration::from_secs(60);
const SILENT: MysqlClientError = MysqlClientError::Silent { silence: QUERY_TIMEOUT };
/// Idle time before TCP keep-alive probes start. They let the kernel detect a dead connection while we are not reading.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(30);
/// Size of the largest event that a server can send.
const MAX_PACKET: u32 = 1 << 30;

const COM_QUIT: u8 = 0x01;
const COM_QUERY: u8 = 0x03;

/// A logged-in connection, which follows the rule of [`crate::abandoned_query`].
#[derive(Debug)]
pub struct MysqlClient {
    transport: Transport,
    /// Bytes that were received but not parsed yet.
    buffer: BytesMut,
    sequence: u8,
    version: String,
    connection_id: u32,
    activity: ReadActivity,
    /// Whether an answer is outstanding. If its query was abandoned, all further ones fail, because they would get that answer.
    awaits_answer: bool,
    pub(super) server: Arc<MysqlServer>,
    kills_abandoned_queries: bool,
    /// Whether the last result has ended with warnings.
    has_warnings: bool,
}

/// The socket of a connection that has requested the binlog. The caller now reads its packets directly.
#[derive(Debug)]
pub struct BinlogDumpConnection {
    pub transport: Transport,
    pub buffer: BytesMut,
    /// The connection's id in the server's process list.
    pub connection_id: u32,
}

impl MysqlClient {
    /// Connects and logs in.
    ///
    /// # Errors
    /// A failed connection can be retried. A refused login needs the operator.
    pub fn connect<'a>(
        dsn: &'a MysqlDsn,
        host: &'a MysqlHost,
        tls: &'a Arc<ClientConfig>,
    ) -> BoxFuture<'a, Result<Self, MysqlClientError>> {
        Box::pin(async move {
            let given = dsn.connect_timeout.filter(|limit| !limit.is_zero());
            let limit = given.unwrap_or(DEFAULT_CONNECT_TIMEOUT);
            let server = Arc::new(MysqlServer {
                dsn: dsn.clone(),
                host: host.clone(),
                tls: Arc::clone(tls),
            });
            let dsn = password::resolve_mysql_password(dsn, host).await?;
            match (
                timeout(limit, Self::connect_without_timeout(&dsn, server)).await,
                &dsn.auth,
            ) {
                (Ok(Err(MysqlClientError::Server { source, .. })), Some(auth))
                    if source.code == MYSQL_ACCESS_DENIED =>
                {
                    Err(PasswordError::force_renewal_after_rejection(auth, &source.message).into())
                }
                (Ok(result), _) => result,
                (Err(_), _) => Err(MysqlClientError::ConnectTimeout {
                    address: host.to_string(),
                    timeout: limit,
                }),
            }
        })
    }

    /// `dsn` has the present password.
    async fn connect_without_timeout(dsn: &MysqlDsn, server: Arc<MysqlServer>) -> Result<Self, MysqlClientError> {
        let MysqlServer { host, tls, .. } = &*server;
        let connecting = |source| MysqlClientError::Connect {
            address: host.to_string(),
            source,
        };
        let transport = match host {
            MysqlHost::Socket(socket) => Transport::connect_unix(socket).await.map_err(connecting)?,
            MysqlHost::Tcp { name, port } => Transport::Tcp(
                Transport::connect_tcp(name, *port, KEEPALIVE_IDLE)
                    .await
                    .map_err(connecting)?,
            ),
        };
        let client = Self {
            transport,
            buffer: BytesMut::with_capacity(8 << 10),
            sequence: 0,
            version: String::new(),
            connection_id: 0,
            activity: ReadActivity::default(),
            awaits_answer: false,
            server: Arc::clone(&server),
            kills_abandoned_queries: false,
            has_warnings: false,
        };
        let mut client = client.log_in(dsn, host, tls).await?;
        client.set_lock_timeout(DEFAULT_LOCK_TIMEOUT).await?;
        client.kills_abandoned_queries = true;
        Ok(client)
    }

    /// Bounds the waits for the locks of tables and rows, in whole seconds.
    pub async fn set_lock_timeout(&mut self, limit: Duration) -> Result<(), MysqlClientError> {
        let seconds = limit.as_secs();
        let statement = format!("SET SESSION lock_wait_timeout = {seconds}, innodb_lock_wait_timeout = {seconds}");
        self.query("limit the wait for locks", &statement).await.map(drop)
    }

    /// The version that the server reports, such as `8.4.3` or `10.11.6-MariaDB-log`.
    pub fn version(&self) -> &str {
        &self.version
    }

    pub fn read_activity(&self) -> ReadActivity {
        self.activity.clone()
    }

    pub fn is_tls(&self) -> bool {
        self.transport.is_tls()
    }

    /// Runs one SQL statement and returns its rows.
    ///
    /// # Errors
    /// Returns the server's error, or a connection failure. After a connection failure the client is unusable.
    pub fn query<'a>(
        &'a mut self,
        action: &'static str,
        statement: &'a str,
    ) -> BoxFuture<'a, Result<Vec<MysqlTextRow>, MysqlClientError>> {
        Box::pin(async move { Ok(self.query_with_timeout(action, statement).await?.1) })
    }

    /// Like [`Self::query`], but returns each row as a map from lower-case column name to value. NULL values are left
    /// out.
    pub async fn query_as_maps(
        &mut self,
        action: &'static str,
        statement: &str,
    ) -> Result<Vec<HashMap<String, String>>, MysqlClientError> {
        let (names, rows) = self.query_with_timeout(action, statement).await?;
        let named = |row: MysqlTextRow| {
            names
                .iter()
                .zip(row)
                .filter_map(|(name, cell)| Some((name.to_lowercase(), cell?)))
                .collect()
        };
        Ok(rows.into_iter().map(named).collect())
    }

    /// Sends COM_QUIT, so that the server does not log an aborted connection.
    pub async fn close(mut self) {
        // Ignore a failure to send: the connection closes either way.
        let _ = self.send_command(&[COM_QUIT]).await;
    }

    /// Runs a statement with a timeout and returns its column names and rows.
    async fn query_with_timeout(
        &mut self,
        action: &'static str,
        statement: &str,
    ) -> Result<(Vec<String>, Vec<MysqlTextRow>), MysqlClientError> {
        let mut rows = Vec::new();
        let mut take = |row| rows.push(to_text_row(row));
        let names = timeout(QUERY_TIMEOUT, self.run_statement(action, statement, &mut take)).await;
        Ok((names.unwrap_or(Err(SILENT))?, rows))
    }

    /// Runs a query without a time limit, and passes on each row as it arrives.
    pub async fn for_each_row(
        &mut self,
        action: &'static str,
        statement: &str,
        take: &mut (dyn FnMut(RawRow) + Send),
    ) -> Result<(), MysqlClientError> {
        self.run_statement(action, statement, take).await.map(drop)
    }

    /// Returns the names of the columns. If information_schema cannot lock a table, it leaves the table's facts out, and only
    /// warns. Such a query passes its rows on, and then fails with a lock timeout.
    async fn run_statement(
        &mut self,
        action: &'static str,
        statement: &str,
        take: &mut (dyn FnMut(RawRow) + Send),
    ) -> Result<Vec<String>, MysqlClientError> {
        let names = self.exchange(action, statement, take).await?;
        let mut is_incomplete = false;
        if std::mem::take(&mut self.has_warnings) && statement.contains("information_schema") {
            let code = Some(Bytes::from(ER_LOCK_WAIT_TIMEOUT.to_string()));
            let mut look = |warning: RawRow| is_incomplete |= warning.get(1) == Some(&code);
            self.exchange(action, "SHOW WARNINGS", &mut look).await?;
        }
        if is_incomplete {
            return Err(MysqlClientError::lock_timeout(action));
        }
        Ok(names)
    }

    /// Sends a statement, and reads its whole answer.
    async fn exchange(
        &mut self,
        action: &'static str,
        statement: &str,
        take: &mut (dyn FnMut(RawRow) + Send),
    ) -> Result<Vec<String>, MysqlClientError> {
        let server = self.kills_abandoned_queries.then(|| Arc::clone(&self.server));
        let id = self.connection_id;
        let reading = async {
            let names = self.begin_query(action, statement).await?;
            while let Some(packet) = self.read_row_packet(action, &names).await? {
                take(parse_raw_row(&packet, names.len() as u64).ok_or_else(|| malformed_packet_error("a result row"))?);
            }
            Ok(names)
        };
        let answer = match server {
            Some(server) => cancel_if_abandoned(reading, || server.kill_query(id, statement)).await,
            None => reading.await,
        };
        self.awaits_answer &= !matches!(answer, Ok(_) | Err(MysqlClientError::Server { .. }));
        answer
    }

    /// Sends a statement, and returns the names of its result's columns. A statement without a result has none.
    async fn begin_query(&mut self, action: &'static str, statement: &str) -> Result<Vec<String>, MysqlClientError> {
        let mut command = vec![COM_QUERY];
        command.extend_from_slice(statement.as_bytes());
        self.send_command(&command).await?;
        let first = self.read_packet(action).await?;
        let columns = match first.first() {
            Some(0xFF) => return Err(MysqlClientError::from_server_error(action, parse_server_error(&first))),
            Some(0x00) => return Ok(Vec::new()),
            _ => {
                read_length_encoded_int(&mut first.as_ref()).ok_or_else(|| malformed_packet_error("a query result"))?
            }
        };
        let mut names = Vec::new();
        for _ in 0..columns {
            names.push(
                parse_column_name(&self.read_packet(action).await?)
                    .ok_or_else(|| malformed_packet_error("a column definition"))?,
            );
        }
        // Skip the packet that ends the column descriptions.
        self.read_packet(action).await?;
        Ok(names)
    }

    /// Reads the next row of a result with these columns; `None` at its end. A row may continue over several packets.
    async fn read_row_packet(
        &mut self,
        action: &'static str,
        names: &[String],
    ) -> Result<Option<Bytes>, MysqlClientError> {
        if names.is_empty() {
            return Ok(None);
        }
        let mut packet = self.read_packet_with_limit(action, MAX_PAYLOAD).await?;
        match packet.first() {
            Some(0xFF) => return Err(MysqlClientError::from_server_error(action, parse_server_error(&packet))),
            Some(0xFE) if packet.len() < 9 => {
                self.has_warnings = packet.get(1..3) != Some(&[0, 0]);
                return Ok(None);
            }
            _ if packet.len() < MAX_PAYLOAD => return Ok(Some(packet)),
            _ => {}
        }
        let mut row = BytesMut::from(&packet[..]);
        while packet.len() == MAX_PAYLOAD {
            if row.len() > MAX_PACKET as usize {
                return Err(malformed_packet_error("a row under 1 GiB"));
            }
            packet = self.read_packet_with_limit(action, MAX_PAYLOAD).await?;
            row.extend_from_slice(&packet);
        }
        Ok(Some(row.freeze()))
    }

    /// Runs a command to which the server answers with OK or an error.
    pub async fn run_command_expecting_ok(
        &mut self,
        action: &'static str,
        command: &[u8],
    ) -> Result<(), MysqlClientError> {
        let answered = async {
            self.send_command(command).await?;
            let packet = self.read_packet(action).await?;
            self.awaits_answer = false;
            match packet.first() {
                Some(0x00) => Ok(()),
                Some(0xFF) => Err(MysqlClientError::from_server_error(action, parse_server_error(&packet))),
                _ => Err(malformed_packet_error("an OK packet or an error packet")),
            }
        };
        timeout(QUERY_TIMEOUT, answered).await.unwrap_or(Err(SILENT))
    }

    /// Waits until the idle connection ends and returns the cause. Between statements, a server sends only its reason
    /// for disconnecting. Cancel safe.
    pub async fn wait_for_disconnect(&mut self) -> MysqlClientError {
        let action = "keep the connection to the server open";
        match self.read_packet(action).await {
            Ok(packet) if packet.first() == Some(&0xFF) => {
                MysqlClientError::from_server_error(action, parse_server_error(&packet))
            }
            Ok(_) => malformed_packet_error("no data between two statements"),
            Err(error) => error,
        }
    }

    /// Sends a command that starts a stream of packets, and returns the socket to the caller.
    pub async fn start_binlog_dump(mut self, command: &[u8]) -> Result<BinlogDumpConnection, MysqlClientError> {
        self.send_command(command).await?;
        Ok(BinlogDumpConnection {
            transport: self.transport,
            buffer: self.buffer,
            connection_id: self.connection_id,
        })
    }

    async fn send_command(&mut self, payload: &[u8]) -> Result<(), MysqlClientError> {
        if std::mem::replace(&mut self.awaits_answer, true) {
            return Err(MysqlClientError::Closed);
        }
        self.sequence = 0;
        self.send_payload(payload).await
    }

    async fn send_payload(&mut self, payload: &[u8]) -> Result<(), MysqlClientError> {
        let mut out = Vec::with_capacity(payload.len() + HEADER_BYTES);
        self.sequence = encode_packets(payload, self.sequence, &mut out);
        self.transport.write_all(&out).await.map_err(write_failed_error)?;
        self.transport.flush().await.map_err(write_failed_error)
    }

    /// Reads the next packet's payload. Only a row may continue in another packet.
    async fn read_packet(&mut self, action: &'static str) -> Result<Bytes, MysqlClientError> {
        self.read_packet_with_limit(action, MAX_PAYLOAD - 1).await
    }

    /// Reads the payload of one packet with at most `limit` bytes.
    async fn read_packet_with_limit(&mut self, action: &'static str, limit: usize) -> Result<Bytes, MysqlClientError> {
        loop {
            if let Some(length) = payload_len(&self.buffer) {
                if length > limit {
                    return Err(malformed_packet_error("a packet under 16 MiB"));
                }
                if self.buffer.len() >= HEADER_BYTES + length {
                    self.sequence = self.buffer.get(3).map_or(0, |number| number.wrapping_add(1));
                    self.buffer.advance(HEADER_BYTES);
                    return Ok(self.buffer.split_to(length).freeze());
                }
            }
            match self.transport.read_buf(&mut self.buffer).await {
                Ok(0) => return Err(MysqlClientError::Closed),
                Ok(_) => self.activity.note_read(),
                Err(source) => return Err(MysqlClientError::Io { action, source }),
            }
        }
    }
}

fn parse_server_error(packet: &Bytes) -> MysqlServerError {
    MysqlServerError::parse(packet).unwrap_or_else(|| MysqlServerError {
        code: 0,
        state: String::new(),
        message: "the server's error packet is truncated".to_owned(),
    })
}

fn malformed_packet_error(expected: &'static str) -> MysqlClientError {
    MysqlClientError::Malformed { expected }
}

fn write_failed_error(source: io::Error) -> MysqlClientError {
    MysqlClientError::Io {
        action: "send data to the server",
        source,
    }
}
