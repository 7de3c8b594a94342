//! Publishes to core NATS, and waits until the server has handled the messages.
//!
//! The server refuses a message only by a later error line. Its answer to `PING` follows all such lines, and needs no
//! permission. The client library cannot wait for that answer, so this module speaks the protocol itself.

use std::io;
use std::time::Duration;

use async_nats::{HeaderMap, ServerInfo};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use rustls::pki_types::ServerName;
use secrecy::ExposeSecret;
use serde_json::{Value, json};
use tailpost_config::{HostPort, NatsConfig, NatsLogin, TlsSettings};
use tailpost_core::delivery::DeliveryError;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use super::{
    connect_to_any_server, credentials_file_error, login_refused_error, store_announced_servers, unreachable_error,
};
use crate::tls;
use crate::transport::Transport;

const MAX_LINE: u64 = 64 << 10;
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(60);

/// A cancelled or failed call makes the connection unusable.
#[derive(Debug)]
pub struct CoreNatsPublisher {
    socket: BufReader<Transport>,
    /// The part of the server's next line that has arrived.
    line: Vec<u8>,
    unsent: Vec<u8>,
    unsent_messages: usize,
    server: ServerInfo,
}

impl CoreNatsPublisher {
    pub fn connect(config: &NatsConfig) -> BoxFuture<'_, Result<Self, DeliveryError>> {
        Box::pin(async move {
            let name = &format!("NATS {}", config.servers);
            connect_to_any_server(config, |address| async move {
                let connected = timeout(
                    config.servers.connect_timeout,
                    Box::pin(Self::connect_to(config, &address, name)),
                )
                .await;
                connected.map_err(|_| unreachable_error(name, &"no answer within `connect_timeout`"))?
            })
            .await
        })
    }

    async fn connect_to(config: &NatsConfig, address: &HostPort, name: &str) -> Result<Self, DeliveryError> {
        let failed = |error: io::Error| unreachable_error(name, &error);
        let socket = Transport::connect_tcp(&address.host, address.port, KEEPALIVE_INTERVAL)
            .await
            .map_err(failed)?;
        let mut publisher = Self {
            socket: BufReader::new(Transport::Tcp(socket)),
            line: Vec::new(),
            unsent: Vec::new(),
            unsent_messages: 0,
            server: ServerInfo::default(),
        };
        if !publisher.read_line().await.map_err(failed)?.starts_with("INFO") {
            return Err(unreachable_error(name, &"the server does not greet as NATS does"));
        }
        let mut servers = config.servers.clone();
        if publisher.server.tls_required {
            servers.tls.get_or_insert(TlsSettings::SYSTEM);
        }
        publisher.socket = BufReader::new(
            match (
                tls::tls_config_for_queue_servers(&servers)?,
                publisher.socket.into_inner(),
            ) {
                (Some(tls), Transport::Tcp(socket)) => {
                    let host =
                        ServerName::try_from(address.host.clone()).map_err(|error| unreachable_error(name, &error))?;
                    Transport::Tls(Box::new(
                        TlsConnector::from(tls).connect(host, socket).await.map_err(failed)?,
                    ))
                }
                (_, socket) => socket,
            },
        );
        let mut greeting = build_login_fields(config, name, &publisher.server.nonce).await?;
        for (key, value) in [
            ("name", json!("tailpost")),
            ("verbose", json!(false)),
            ("headers", json!(true)),
            ("protocol", json!(1)),
        ] {
            greeting[key] = value;
        }
        publisher.unsent = format!("CONNECT {greeting}\r\n").into_bytes();
        match publisher.flush_messages(config).await {
            Ok(_) => Ok(publisher),
            Err(error) if error.to_string().eq_ignore_ascii_case("authorization violation") => {
                Err(login_refused_error(name, &error))
            }
            Err(error) => Err(failed(error)),
        }
    }

    pub fn max_payload(&self) -> usize {
        self.server.max_payload
    }

    /// Whether an idle connection is still usable.
    pub fn is_open(&mut self) -> bool {
        while let Some(line) = self.read_line().now_or_never() {
            if !line.is_ok_and(|line| line == "PING" || line.starts_with("INFO")) {
                return false;
            }
        }
        true
    }

    /// Adds a message for the next [`Self::flush_messages`]. Returns false if the message is too large.
    pub fn buffer_message_if_fits(&mut self, subject: &str, headers: &HeaderMap, payload: &[u8]) -> bool {
        let headers = encode_headers(headers);
        let size = headers.len() + payload.len();
        if size > self.max_payload() {
            return false;
        }
        let command = format!("HPUB {subject} {} {size}\r\n", headers.len());
        for part in [command.as_bytes(), &headers, payload, b"\r\n"] {
            self.unsent.extend_from_slice(part);
        }
        self.unsent_messages += 1;
        true
    }

    /// Sends the messages, and returns the server's error for each message that lacks a permission.
    pub async fn flush_messages(&mut self, config: &NatsConfig) -> io::Result<Vec<String>> {
        self.unsent.extend_from_slice(b"PING\r\n");
        self.socket.write_all(&std::mem::take(&mut self.unsent)).await?;
        self.socket.flush().await?;
        let (max, mut violations) = (std::mem::take(&mut self.unsent_messages), Vec::new());
        loop {
            let line = self.read_line().await?;
            match line.strip_prefix("-ERR").map(|error| error.trim_matches([' ', '\''])) {
                Some(error) if error.starts_with("Permissions Violation") && violations.len() < max => {
                    violations.push(error.to_owned());
                }
                Some(error) => return Err(io::Error::other(error)),
                None if line == "PONG" => break,
                None => {}
            }
        }
        store_announced_servers(config, &self.server);
        Ok(violations)
    }

    /// Cancel safe.
    async fn read_line(&mut self) -> io::Result<String> {
        let room = MAX_LINE.saturating_sub(self.line.len() as u64);
        (&mut self.socket).take(room).read_until(b'\n', &mut self.line).await?;
        if !self.line.ends_with(b"\n") {
            return Err(io::Error::other("the server closed the connection, or is not NATS"));
        }
        let line = String::from_utf8_lossy(std::mem::take(&mut self.line).trim_ascii()).into_owned();
        if let Some(info) = line.strip_prefix("INFO") {
            self.server = serde_json::from_str(info)?;
        } else if line == "PING" {
            self.unsent.extend_from_slice(b"PONG\r\n");
        }
        Ok(line)
    }
}

/// The headers as they are sent. They count towards a message's size.
pub fn encode_headers(headers: &HeaderMap) -> Vec<u8> {
    let mut bytes = b"NATS/1.0\r\n".to_vec();
    for (name, values) in headers.iter() {
        for value in values {
            bytes.extend(format!("{name}: {value}\r\n").bytes());
        }
    }
    bytes.extend_from_slice(b"\r\n");
    bytes
}

/// The fields of `CONNECT` that log in.
async fn build_login_fields(config: &NatsConfig, name: &str, nonce: &str) -> Result<Value, DeliveryError> {
    let sign = |seed: &str| {
        let pair = nkeys::KeyPair::from_seed(seed.trim()).ok()?;
        Some((
            pair.public_key(),
            URL_SAFE_NO_PAD.encode(pair.sign(nonce.as_bytes()).ok()?),
        ))
    };
    Ok(
        match (&config.login, &config.servers.username, &config.servers.password) {
            (Some(NatsLogin::Token(token)), ..) => json!({"auth_token": token.expose_secret()}),
            (Some(NatsLogin::Nkey(seed)), ..) => {
                let (key, signature) =
                    sign(seed.expose_secret()).ok_or_else(|| login_refused_error(name, &"the seed is invalid"))?;
                json!({"nkey": key, "sig": signature})
            }
            (Some(NatsLogin::CredentialsFile(path)), ..) => {
                let text = super::read_credentials_file(path).await?;
                let mut blocks = text.split("-BEGIN ").skip(1).filter_map(|block| block.lines().nth(1));
                let (Some(jwt), Some((_, signature))) = (blocks.next(), blocks.next().and_then(sign)) else {
                    return Err(credentials_file_error(path, &"it has another form"));
                };
                json!({"jwt": jwt.trim(), "sig": signature})
            }
            (None, Some(user), Some(password)) => json!({"user": user, "pass": password.expose_secret()}),
            (None, Some(token), None) => json!({"auth_token": token}),
            (None, None, _) => json!({}),
        },
    )
}
