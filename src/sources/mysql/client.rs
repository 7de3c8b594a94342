//! A MySQL client connection: handshake, TLS, authentication, and SQL statements that return rows as text.
//!
//! `mysql_common` provides the handshake packets and the authentication methods. We implement the connection ourselves,
//! because client libraries do not expose raw packets. They decompress transactions without a size limit, skip those
//! that fail to decompress, and do not report checksums. The binlog stream and all SQL statements use this client, so
//! they get the same TLS settings and privileges.
//!
//! Protocol: MySQL source documentation, "Client/Server Protocol", page "Connection Phase".

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use mysql_common::auth::plugins::{AuthProc, ChallengeResponsePlugin, Context, Response};
use mysql_common::collations::CollationId;
use mysql_common::constants::CapabilityFlags;
use mysql_common::io::ParseBuf;
use mysql_common::packets::{AuthPlugin, AuthSwitchRequest, HandshakePacket, HandshakeResponse, SslRequest};
use mysql_common::proto::{MyDeserialize, MySerialize};
use rustls::ClientConfig;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{ServerName, SubjectPublicKeyInfoDer};
use secrecy::ExposeSecret;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use x509_cert::der::Decode;
use x509_cert::der::asn1::{AnyRef, UintRef};
use x509_cert::spki::SubjectPublicKeyInfoRef;

use crate::clients::password::{self, MYSQL_ACCESS_DENIED, PasswordError};
use crate::clients::tls::is_tls_verdict;
use crate::config::{MysqlDsn, MysqlHost, SslMode};
use crate::sources::transport::Transport;

use super::error::MysqlError;
use super::packet::{
    HEADER_BYTES, MAX_PAYLOAD, MysqlServerError, MysqlTextRow, column_name, frame, length_encoded, payload_len,
    raw_row, text_row,
};
use super::server::plain_version;

const DEFAULT_CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for an SQL statement that reads no table of the application.
const QUERY_TIMEOUT: Duration = Duration::from_secs(60);
/// Idle time before TCP keep-alive probes start. They let the kernel detect a dead connection while we are not reading.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(30);
/// Size of the largest event that a server can send.
const MAX_PACKET: u32 = 1 << 30;

const COM_QUIT: u8 = 0x01;
const COM_QUERY: u8 = 0x03;
/// The prefix of a key in PEM format.
const PEM: &[u8] = b"-----BEGIN";

/// A logged-in connection.
#[derive(Debug)]
pub(crate) struct MysqlClient {
    transport: Transport,
    /// Bytes that were received but not parsed yet.
    buffer: BytesMut,
    sequence: u8,
    version: String,
    connection_id: u32,
}

/// The socket of a connection that has requested the binlog. The caller now reads its packets directly.
#[derive(Debug)]
pub(super) struct StartedDump {
    pub(super) transport: Transport,
    pub(super) buffer: BytesMut,
    /// The connection's id in the server's process list.
    pub(super) connection_id: u32,
}

impl MysqlClient {
    /// Connects and logs in.
    ///
    /// # Errors
    /// A failed connection can be retried. A refused login needs the operator.
    pub(super) async fn connect(dsn: &MysqlDsn, host: &MysqlHost, tls: &Arc<ClientConfig>) -> Result<Self, MysqlError> {
        let given = dsn.connect_timeout.filter(|limit| !limit.is_zero());
        let limit = given.unwrap_or(DEFAULT_CONNECT_TIMEOUT);
        let dsn = password::for_mysql(dsn, host).await?;
        match (
            timeout(limit, Self::connect_unbounded(&dsn, host, tls)).await,
            &dsn.auth,
        ) {
            (Ok(Err(MysqlError::Server { source, .. })), Some(auth)) if source.code == MYSQL_ACCESS_DENIED => {
                Err(PasswordError::refused(auth, &source.message).into())
            }
            (Ok(result), _) => result,
            (Err(_), _) => Err(MysqlError::ConnectTimeout {
                address: host.to_string(),
                timeout: limit,
            }),
        }
    }

    async fn connect_unbounded(dsn: &MysqlDsn, host: &MysqlHost, tls: &Arc<ClientConfig>) -> Result<Self, MysqlError> {
        let connecting = |source| MysqlError::Connect {
            address: host.to_string(),
            source,
        };
        let transport = match host {
            MysqlHost::Socket(socket) => Transport::unix(socket).await.map_err(connecting)?,
            MysqlHost::Tcp { name, port } => {
                Transport::Tcp(Transport::tcp(name, *port, KEEPALIVE_IDLE).await.map_err(connecting)?)
            }
        };
        let client = Self {
            transport,
            buffer: BytesMut::with_capacity(8 << 10),
            sequence: 0,
            version: String::new(),
            connection_id: 0,
        };
        client.log_in(dsn, host, tls).await
    }

    /// The version that the server reports, such as `8.4.3` or `10.11.6-MariaDB-log`.
    pub(super) fn version(&self) -> &str {
        &self.version
    }

    pub(super) fn is_tls(&self) -> bool {
        self.transport.is_tls()
    }

    async fn log_in(mut self, dsn: &MysqlDsn, host: &MysqlHost, tls: &Arc<ClientConfig>) -> Result<Self, MysqlError> {
        let greeting = self.packet("log in to the server").await?;
        if let Some(error) = MysqlServerError::parse(&greeting) {
            return Err(MysqlError::server("connect to the server", error));
        }
        // The greeting's first byte must be protocol version 10. Older versions are not supported, and the parser does
        // not check the length.
        if greeting.first() != Some(&10) {
            return Err(malformed("a greeting of protocol version 10"));
        }
        if has_absurd_nonce(&greeting) {
            return Err(malformed("a greeting with a valid nonce length"));
        }
        let greeting = HandshakePacket::deserialize((), &mut ParseBuf(&greeting))
            .map_err(|_| malformed("the server's greeting"))?
            .into_owned();
        self.version = plain_version(&greeting.server_version_str()).to_owned();
        self.connection_id = greeting.connection_id();
        let mut capabilities = CapabilityFlags::CLIENT_PROTOCOL_41
            | CapabilityFlags::CLIENT_SECURE_CONNECTION
            | CapabilityFlags::CLIENT_PLUGIN_AUTH
            | CapabilityFlags::CLIENT_LONG_PASSWORD
            | CapabilityFlags::CLIENT_LONG_FLAG
            | CapabilityFlags::CLIENT_TRANSACTIONS
            | (CapabilityFlags::CLIENT_CONNECT_ATTRS & greeting.capabilities())
            | (CapabilityFlags::CLIENT_PLUGIN_AUTH_LENENC_CLIENT_DATA & greeting.capabilities());
        if dsn.database.is_some() {
            capabilities |= CapabilityFlags::CLIENT_CONNECT_WITH_DB;
        }
        // A Unix socket is local and needs no TLS. Over TCP, the DSN's `ssl-mode` decides.
        let wanted = match host {
            MysqlHost::Tcp { name, .. } if dsn.ssl.mode != SslMode::Disable => Some(name),
            _ => None,
        };
        match (wanted, greeting.capabilities().contains(CapabilityFlags::CLIENT_SSL)) {
            (Some(name), true) => {
                capabilities |= CapabilityFlags::CLIENT_SSL;
                let failed = |source| MysqlError::Tls {
                    address: host.to_string(),
                    source,
                };
                self = self.encrypt(name, tls, capabilities, failed).await?;
            }
            (Some(_), false) if dsn.ssl.mode != SslMode::Prefer => {
                return Err(MysqlError::TlsRefused {
                    address: host.to_string(),
                    mode: dsn.ssl.mode.as_mysql_str(),
                });
            }
            _ => {}
        }
        match self.authenticate(dsn, host, &greeting, capabilities).await {
            Ok(()) => Ok(self),
            // In TLS 1.3, the server rejects a client certificate only after the handshake, so the error shows on the
            // first read.
            Err(MysqlError::Io { source, .. }) if is_tls_verdict(&source) => Err(MysqlError::Tls {
                address: host.to_string(),
                source,
            }),
            Err(error) => Err(error),
        }
    }

    /// Requests TLS from the server and performs the TLS handshake.
    async fn encrypt(
        mut self,
        name: &str,
        tls: &Arc<ClientConfig>,
        capabilities: CapabilityFlags,
        failed: impl Fn(io::Error) -> MysqlError,
    ) -> Result<Self, MysqlError> {
        let mut request = Vec::new();
        // The TLS request has only one byte for the collation id.
        SslRequest::new(capabilities, MAX_PACKET, CollationId::UTF8MB4_GENERAL_CI as u8).serialize(&mut request);
        self.send(&request).await?;
        // Reject plaintext that follows the greeting. An attacker could have injected it, and it would be read as if it
        // came over TLS.
        if !self.buffer.is_empty() {
            return Err(malformed("no data between the greeting and the TLS handshake"));
        }
        let Transport::Tcp(stream) = self.transport else {
            return Err(malformed("TLS over TCP"));
        };
        let name = ServerName::try_from(name.to_owned()).map_err(|error| failed(io::Error::other(error)))?;
        let shaking = TlsConnector::from(Arc::clone(tls)).connect(name, stream);
        let transport = Transport::Tls(Box::new(shaking.await.map_err(failed)?));
        Ok(Self { transport, ..self })
    }

    async fn authenticate(
        &mut self,
        dsn: &MysqlDsn,
        host: &MysqlHost,
        greeting: &HandshakePacket<'_>,
        capabilities: CapabilityFlags,
    ) -> Result<(), MysqlError> {
        let password = dsn.password.as_ref().map(|password| password.expose_secret());
        let mut login = Login {
            password: password.unwrap_or_default().as_bytes(),
            nonce: greeting.nonce(),
            tls: self.transport.is_tls(),
            verified: self.transport.is_tls() && matches!(dsn.ssl.mode, SslMode::VerifyCa | SslMode::VerifyFull),
            local: matches!(host, MysqlHost::Socket(_)),
        };
        let mut plugin = greeting
            .auth_plugin()
            .unwrap_or(AuthPlugin::MysqlNativePassword)
            .into_owned();
        // The greeting may name an authentication method that the user does not have. The server then asks to switch
        // methods, so any first method will do.
        let (mut method, first) = match login.begin(&plugin) {
            Ok(begun) => begun,
            Err(_) => {
                plugin = AuthPlugin::MysqlNativePassword;
                login.begin(&plugin)?
            }
        };
        let attributes = [
            ("program_name", "tailpost"),
            ("_client_version", env!("CARGO_PKG_VERSION")),
        ];
        let attributes = attributes.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let response = HandshakeResponse::new(
            first.data(),
            (8, 0, 0),
            Some(dsn.user.as_bytes()),
            dsn.database.as_ref().map(|database| database.as_bytes()),
            Some(plugin),
            capabilities,
            capabilities
                .contains(CapabilityFlags::CLIENT_CONNECT_ATTRS)
                .then(|| attributes.into_iter().collect()),
            MAX_PACKET,
        );
        let mut out = Vec::new();
        response.serialize(&mut out);
        self.send(&out).await?;
        loop {
            let mut packet = self.packet("log in to the server").await?;
            match packet.first() {
                Some(0x00) => return Ok(()),
                Some(0xFF) => return Err(MysqlError::server("log in to the server", server_error(&packet))),
                Some(0xFE) => {
                    let request = AuthSwitchRequest::deserialize((), &mut ParseBuf(&packet))
                        .map_err(|_| malformed("a request for an authentication method"))?;
                    login.nonce = request.plugin_data().to_vec();
                    let (next, response) = login.begin(&request.auth_plugin())?;
                    method = next;
                    self.send(response.data().unwrap_or_default()).await?;
                }
                Some(0x01) => {
                    packet.advance(1);
                    if packet.starts_with(PEM) && !is_rsa_key(&packet) {
                        return Err(malformed("an RSA public key for encrypting the password"));
                    }
                    let response = method
                        .run(&login, &packet)
                        .map_err(|error| MysqlError::Authentication {
                            reason: error.to_string(),
                        })?;
                    if let Some(data) = response.data() {
                        self.send(data).await?;
                    }
                }
                _ => return Err(malformed("a response to the login request")),
            }
        }
    }

    /// Runs one SQL statement and returns its rows.
    ///
    /// # Errors
    /// Returns the server's error, or a connection failure. After a connection failure the client is unusable.
    pub(crate) async fn query(
        &mut self,
        action: &'static str,
        statement: &str,
    ) -> Result<Vec<MysqlTextRow>, MysqlError> {
        Ok(self.result(action, statement).await?.1)
    }

    /// Like [`Self::query`], but returns each row as a map from lower-case column name to value. NULL values are left
    /// out.
    pub(super) async fn query_named(
        &mut self,
        action: &'static str,
        statement: &str,
    ) -> Result<Vec<HashMap<String, String>>, MysqlError> {
        let (names, rows) = self.result(action, statement).await?;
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
    pub(super) async fn close(mut self) {
        // Ignore a failure to send: the connection closes either way.
        let _ = self.command(&[COM_QUIT]).await;
    }

    /// Runs a statement with a timeout and returns its column names and rows.
    async fn result(
        &mut self,
        action: &'static str,
        statement: &str,
    ) -> Result<(Vec<String>, Vec<MysqlTextRow>), MysqlError> {
        timeout(QUERY_TIMEOUT, self.query_unbounded(action, statement))
            .await
            .unwrap_or(Err(MysqlError::Silent { silence: QUERY_TIMEOUT }))
    }

    async fn query_unbounded(
        &mut self,
        action: &'static str,
        statement: &str,
    ) -> Result<(Vec<String>, Vec<MysqlTextRow>), MysqlError> {
        let (names, mut rows) = (self.begin_query(action, statement).await?, Vec::new());
        while let Some(packet) = self.row_packet(action, &names).await? {
            rows.push(text_row(&packet, names.len() as u64).ok_or_else(|| malformed("a result row"))?);
        }
        Ok((names, rows))
    }

    /// Runs a query without a time limit, and passes on each row as it arrives.
    pub(super) async fn each_row(
        &mut self,
        action: &'static str,
        statement: &str,
        take: &mut (dyn FnMut(Vec<Option<Bytes>>) + Send),
    ) -> Result<(), MysqlError> {
        let names = self.begin_query(action, statement).await?;
        while let Some(packet) = self.row_packet(action, &names).await? {
            take(raw_row(&packet, names.len() as u64).ok_or_else(|| malformed("a result row"))?);
        }
        Ok(())
    }

    /// Sends a statement, and returns the names of its result's columns. A statement without a result has none.
    async fn begin_query(&mut self, action: &'static str, statement: &str) -> Result<Vec<String>, MysqlError> {
        let mut command = vec![COM_QUERY];
        command.extend_from_slice(statement.as_bytes());
        self.command(&command).await?;
        let first = self.packet(action).await?;
        let columns = match first.first() {
            Some(0xFF) => return Err(MysqlError::server(action, server_error(&first))),
            Some(0x00) => return Ok(Vec::new()),
            _ => length_encoded(&mut first.as_ref()).ok_or_else(|| malformed("a query result"))?,
        };
        let mut names = Vec::new();
        for _ in 0..columns {
            names.push(column_name(&self.packet(action).await?).ok_or_else(|| malformed("a column definition"))?);
        }
        // Skip the packet that ends the column descriptions.
        self.packet(action).await?;
        Ok(names)
    }

    /// Reads the next row of a result with these columns; `None` at its end. A row may continue over several packets.
    async fn row_packet(&mut self, action: &'static str, names: &[String]) -> Result<Option<Bytes>, MysqlError> {
        if names.is_empty() {
            return Ok(None);
        }
        let mut packet = self.piece(action, MAX_PAYLOAD).await?;
        match packet.first() {
            Some(0xFF) => return Err(MysqlError::server(action, server_error(&packet))),
            Some(0xFE) if packet.len() < 9 => return Ok(None),
            _ if packet.len() < MAX_PAYLOAD => return Ok(Some(packet)),
            _ => {}
        }
        let mut row = BytesMut::from(&packet[..]);
        while packet.len() == MAX_PAYLOAD {
            if row.len() > MAX_PACKET as usize {
                return Err(malformed("a row under 1 GiB"));
            }
            packet = self.piece(action, MAX_PAYLOAD).await?;
            row.extend_from_slice(&packet);
        }
        Ok(Some(row.freeze()))
    }

    /// Runs a command to which the server answers with OK or an error.
    pub(super) async fn simple_command(&mut self, action: &'static str, command: &[u8]) -> Result<(), MysqlError> {
        let answered = async {
            self.command(command).await?;
            let packet = self.packet(action).await?;
            match packet.first() {
                Some(0x00) => Ok(()),
                Some(0xFF) => Err(MysqlError::server(action, server_error(&packet))),
                _ => Err(malformed("an OK packet or an error packet")),
            }
        };
        timeout(QUERY_TIMEOUT, answered)
            .await
            .unwrap_or(Err(MysqlError::Silent { silence: QUERY_TIMEOUT }))
    }

    /// Waits until the idle connection ends and returns the cause. Between statements, a server sends only its reason
    /// for disconnecting. Cancel safe.
    pub(super) async fn ended(&mut self) -> MysqlError {
        let action = "keep the connection to the server open";
        match self.packet(action).await {
            Ok(packet) if packet.first() == Some(&0xFF) => MysqlError::server(action, server_error(&packet)),
            Ok(_) => malformed("no data between two statements"),
            Err(error) => error,
        }
    }

    /// Sends a command that starts a stream of packets, and returns the socket to the caller.
    pub(super) async fn start(mut self, command: &[u8]) -> Result<StartedDump, MysqlError> {
        self.command(command).await?;
        Ok(StartedDump {
            transport: self.transport,
            buffer: self.buffer,
            connection_id: self.connection_id,
        })
    }

    async fn command(&mut self, payload: &[u8]) -> Result<(), MysqlError> {
        self.sequence = 0;
        self.send(payload).await
    }

    async fn send(&mut self, payload: &[u8]) -> Result<(), MysqlError> {
        let mut out = Vec::with_capacity(payload.len() + HEADER_BYTES);
        self.sequence = frame(payload, self.sequence, &mut out);
        self.transport.write_all(&out).await.map_err(writing)?;
        self.transport.flush().await.map_err(writing)
    }

    /// Reads the next packet's payload. Only a row may continue in another packet.
    async fn packet(&mut self, action: &'static str) -> Result<Bytes, MysqlError> {
        self.piece(action, MAX_PAYLOAD - 1).await
    }

    /// Reads the payload of one packet with at most `limit` bytes.
    async fn piece(&mut self, action: &'static str, limit: usize) -> Result<Bytes, MysqlError> {
        loop {
            if let Some(length) = payload_len(&self.buffer) {
                if length > limit {
                    return Err(malformed("a packet under 16 MiB"));
                }
                if self.buffer.len() >= HEADER_BYTES + length {
                    self.sequence = self.buffer.get(3).map_or(0, |number| number.wrapping_add(1));
                    self.buffer.advance(HEADER_BYTES);
                    return Ok(self.buffer.split_to(length).freeze());
                }
            }
            match self.transport.read_buf(&mut self.buffer).await {
                Ok(0) => return Err(MysqlError::Closed),
                Ok(_) => {}
                Err(source) => return Err(MysqlError::Io { action, source }),
            }
        }
    }
}

/// The data that an authentication method can use.
#[derive(Debug)]
struct Login<'a> {
    password: &'a [u8],
    /// The random challenge that the server sent for this login.
    nonce: Vec<u8>,
    tls: bool,
    /// Whether the connection uses TLS and the server's certificate was verified.
    verified: bool,
    local: bool,
}

impl Login<'_> {
    /// Initializes an authentication method and returns its first response.
    fn begin(&self, plugin: &AuthPlugin<'_>) -> Result<(AuthProc, Response), MysqlError> {
        let name = || String::from_utf8_lossy(plugin.as_bytes()).into_owned();
        match plugin {
            // Any server could ask for the password in clear text. Send it only to a verified or local server.
            AuthPlugin::MysqlClearPassword if !self.verified && !self.local => {
                return Err(MysqlError::ClearTextUnverified);
            }
            AuthPlugin::MysqlOldPassword => return Err(MysqlError::AuthenticationMethod { method: name() }),
            _ => {}
        }
        let refused = |_| MysqlError::AuthenticationMethod { method: name() };
        let mut method = plugin.init().map_err(refused)?;
        let failed = |error: mysql_common::auth::plugins::Error| MysqlError::Authentication {
            reason: error.to_string(),
        };
        let first = method.run(self, &self.nonce).map_err(failed)?;
        Ok((method, first))
    }
}

impl Context for &Login<'_> {
    fn pass(&self) -> &[u8] {
        self.password
    }

    fn is_ipc_transport(&self) -> bool {
        self.local
    }

    fn is_tls_transport(&self) -> bool {
        self.tls
    }

    fn scramble(&self) -> &[u8] {
        &self.nonce
    }

    fn server_key_pem(&self) -> Option<&[u8]> {
        None
    }
}

/// Whether the bytes are an RSA public key in PEM format. The authentication method that encrypts the password does not
/// check this itself.
fn is_rsa_key(pem: &[u8]) -> bool {
    let Ok(key) = SubjectPublicKeyInfoDer::from_pem_slice(pem) else {
        return false;
    };
    let Ok(key) = SubjectPublicKeyInfoRef::from_der(&key) else {
        return false;
    };
    let numbers = key.subject_public_key.as_bytes().and_then(|bytes| {
        let numbers = AnyRef::from_der(bytes).ok()?;
        numbers
            .sequence(|reader| Ok((UintRef::decode(reader)?, UintRef::decode(reader)?)))
            .ok()
    });
    numbers.is_some_and(|(modulus, _)| modulus.as_bytes().len() >= 64)
}

/// Whether the nonce length in the server's greeting is negative as a signed byte. No real server sends that, and the
/// parser does not handle it.
fn has_absurd_nonce(greeting: &[u8]) -> bool {
    // Between the zero-terminated version and the nonce length lie 20 bytes: connection id, 8 bytes of nonce, filler,
    // capabilities, collation, status, capabilities.
    let version_end = memchr::memchr(0, greeting).unwrap_or(greeting.len());
    greeting.get(version_end + 1 + 20).is_some_and(|length| *length >= 0x80)
}

fn server_error(packet: &Bytes) -> MysqlServerError {
    MysqlServerError::parse(packet).unwrap_or_else(|| MysqlServerError {
        code: 0,
        state: String::new(),
        message: "the server's error packet is truncated".to_owned(),
    })
}

fn malformed(expected: &'static str) -> MysqlError {
    MysqlError::Malformed { expected }
}

fn writing(source: io::Error) -> MysqlError {
    MysqlError::Io {
        action: "send data to the server",
        source,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_goes_in_clear_text_only_to_a_verified_or_local_server() {
        let sent = |verified, local| {
            let login = Login {
                password: b"token",
                nonce: Vec::new(),
                tls: true,
                verified,
                local,
            };
            let begun = login.begin(&AuthPlugin::MysqlClearPassword);
            begun.map(drop).map_err(|error| error.to_string())
        };
        assert_eq!([sent(true, false), sent(false, true)], [Ok(()), Ok(())]);
        assert!(sent(false, false).unwrap_err().contains("set ssl-mode=verify-ca"));
    }
}
