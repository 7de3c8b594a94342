//! Opens a connection and logs in. Ordinary and replication connections share this code, so they see the same TLS and rights.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use fallible_iterator::FallibleIterator;
use futures_util::future::BoxFuture;
use postgres_protocol::authentication::md5_hash;
use postgres_protocol::message::backend::{AuthenticationSaslBody, Message};
use postgres_protocol::message::frontend;
use rustls::ClientConfig;
use tailpost_config::{PostgresDsn, SslMode};
use tokio::time::timeout;
use tokio_postgres::config::ChannelBinding;

use super::backend::{
    BackendConnection, malformed_message_error, parse_error_response, unexpected_message_error, write_failed_error,
};
use super::endpoint::{PostgresEndpoint, connect_with_tls_fallback, open_transport};
use super::error::PostgresClientError;
use super::pooler;
use crate::password;
use crate::password::PasswordError;
use crate::private_address::is_private_address;
use crate::scram::{PLAIN_MECHANISM, PLUS_MECHANISM, ScramChannelBinding, ScramError, ScramExchange};
use crate::tls::{channel_binding_hash, is_tls_protocol_error};
use crate::transport::Transport;

const DEFAULT_CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Whether a changed setting lasts for the database session or for one transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SettingScope {
    Session,
    Transaction,
}

/// SQL that switches off the timeouts of the role or database, which are meant for applications. It also lifts the bound on
/// waits for locks, because creating a slot can wait a long time for other transactions.
pub fn disable_timeouts_sql(scope: SettingScope) -> String {
    format!(
        "SELECT set_config(name, '0', {}) FROM unnest(ARRAY['statement_timeout', 'lock_timeout', \
         'idle_in_transaction_session_timeout', 'transaction_timeout', 'idle_session_timeout']) AS name \
         WHERE current_setting(name, true) IS NOT NULL",
        scope == SettingScope::Transaction
    )
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConnectionKind {
    Ordinary,
    Replication,
}

pub fn application_name(dsn: &PostgresDsn) -> &str {
    dsn.config.get_application_name().unwrap_or("tailpost")
}

/// Connects to one server and logs in, within the DSN's `connect_timeout`.
///
/// # Errors
/// The server is unreachable, which is retried, or refuses the log-in, which needs an operator.
pub fn connect<'a>(
    dsn: &'a PostgresDsn,
    endpoint: &'a PostgresEndpoint,
    tls: &'a Arc<ClientConfig>,
    kind: ConnectionKind,
) -> BoxFuture<'a, Result<BackendConnection, PostgresClientError>> {
    Box::pin(async move {
        let with_password = password::resolve_postgres_password(dsn, &endpoint.host, endpoint.port).await?;
        let dsn = &*with_password;
        let given = dsn.config.get_connect_timeout().filter(|limit| !limit.is_zero());
        let limit = given.copied().unwrap_or(DEFAULT_CONNECT_TIMEOUT);
        let connecting = connect_with_tls_fallback(dsn, |mode| async move {
            let transport = open_transport(dsn, endpoint, tls, mode).await?;
            if dsn.ssl.mode == SslMode::Unstated && transport.is_clear_text_beyond(is_private_address) {
                let address = endpoint.address();
                return Err(PostgresClientError::ClearText { address });
            }
            let mut backend = BackendConnection::new(transport);
            match (log_in(&mut backend, dsn, kind).await, &dsn.auth) {
                (Ok(()), _) => Ok(backend),
                // RDS checks tokens with PAM, whose refusal has the same code as one by pg_hba.conf.
                (Err(PostgresClientError::Server { source, .. }), Some(auth))
                    if source.code == "28P01" || source.message.contains("PAM") =>
                {
                    Err(PasswordError::force_renewal_after_rejection(auth, &source.message).into())
                }
                (Err(error), _) => Err(add_address_to_error(error, endpoint.address(), kind)),
            }
        });
        timeout(limit, Box::pin(connecting)).await.unwrap_or_else(|_| {
            Err(PostgresClientError::ConnectTimeout {
                address: endpoint.address(),
                timeout: limit,
            })
        })
    })
}

fn add_address_to_error(error: PostgresClientError, address: String, kind: ConnectionKind) -> PostgresClientError {
    match error {
        // In TLS 1.3, the server rejects a client certificate only after the handshake, so the error appears on the
        // first read.
        PostgresClientError::Malformed { source } if is_tls_protocol_error(&source) => {
            PostgresClientError::Tls { address, source }
        }
        PostgresClientError::Io { source, .. } => PostgresClientError::Connect { address, source },
        PostgresClientError::Closed => PostgresClientError::Connect {
            address,
            source: io::Error::new(io::ErrorKind::UnexpectedEof, error.to_string()),
        },
        PostgresClientError::Server { source, .. } if pooler::is_replication_refusal(&source) => {
            PostgresClientError::PoolerWithoutReplication {
                address,
                answer: source,
            }
        }
        PostgresClientError::Server { source, .. } if kind == ConnectionKind::Ordinary => PostgresClientError::Server {
            action: format!("connect to PostgreSQL at {address}"),
            source,
        },
        error => error,
    }
}

async fn log_in(
    backend: &mut BackendConnection,
    dsn: &PostgresDsn,
    kind: ConnectionKind,
) -> Result<(), PostgresClientError> {
    let config = &dsn.config;
    let user = config.get_user().unwrap_or("postgres");
    // Other settings are sent later with SET, because a pooler refuses most of them as start-up parameters.
    let mut parameters = vec![
        ("user", user),
        ("database", config.get_dbname().unwrap_or(user)),
        ("application_name", application_name(dsn)),
        ("client_encoding", "UTF8"),
    ];
    parameters.extend((kind == ConnectionKind::Replication).then_some(("replication", "database")));
    parameters.extend(config.get_options().map(|options| ("options", options)));
    let mut out = BytesMut::new();
    frontend::startup_message(parameters, &mut out).map_err(write_failed_error)?;
    backend.send(&mut out).await?;
    authenticate(backend, dsn, user).await?;
    loop {
        match backend.read_message_skipping_notices().await? {
            Message::BackendKeyData(body) => backend.cancel_key = (body.process_id(), body.secret_key()),
            Message::ParameterStatus(_) => {}
            Message::ReadyForQuery(_) => return fetch_pid_and_detect_pooler(backend).await,
            Message::ErrorResponse(body) => {
                return Err(PostgresClientError::from_server_error(
                    "open a replication connection",
                    parse_error_response(&body)?,
                ));
            }
            other => return Err(unexpected_message_error(&other, "the server's parameters")),
        }
    }
}

/// A pooler makes up the process id that it sends with the log-in, so the server is asked for the real one.
async fn fetch_pid_and_detect_pooler(backend: &mut BackendConnection) -> Result<(), PostgresClientError> {
    let rows = backend.query("SELECT pg_backend_pid()").await?;
    let pid = rows.first().and_then(|row| row.first()?.as_deref()?.parse().ok());
    let pid = pid.ok_or_else(|| PostgresClientError::Unexpected {
        found: "an invalid reply to pg_backend_pid()".to_owned(),
        expected: "a process id",
    })?;
    backend.is_pooled = pid != backend.cancel_key.0;
    backend.pid = pid;
    Ok(())
}

async fn authenticate(
    backend: &mut BackendConnection,
    dsn: &PostgresDsn,
    user: &str,
) -> Result<(), PostgresClientError> {
    let config = &dsn.config;
    let password = || config.get_password().ok_or(PostgresClientError::PasswordMissing);
    let bound_only = config.get_channel_binding() == ChannelBinding::Require;
    let mut out = BytesMut::new();
    loop {
        match backend.read_message_skipping_notices().await? {
            Message::AuthenticationOk if bound_only => {
                return Err(PostgresClientError::ChannelBinding {
                    reason: "the server did not ask for SCRAM authentication",
                });
            }
            Message::AuthenticationOk => return Ok(()),
            Message::AuthenticationCleartextPassword if !bound_only => {
                let is_local = |address: IpAddr| address.to_canonical().is_loopback();
                if dsn.ssl.mode == SslMode::Unstated && backend.transport.is_clear_text_beyond(is_local) {
                    return Err(PostgresClientError::ClearTextPassword);
                }
                frontend::password_message(password()?, &mut out).map_err(write_failed_error)?;
                backend.send(&mut out).await?;
            }
            Message::AuthenticationMd5Password(body) if !bound_only => {
                let hash = md5_hash(user.as_bytes(), password()?, body.salt());
                frontend::password_message(hash.as_bytes(), &mut out).map_err(write_failed_error)?;
                backend.send(&mut out).await?;
            }
            Message::AuthenticationSasl(body) => {
                return authenticate_scram(backend, &body, password()?, dsn).await;
            }
            Message::AuthenticationGss | Message::AuthenticationSspi | Message::AuthenticationKerberosV5 => {
                return Err(PostgresClientError::AuthenticationMethod {
                    method: "GSSAPI or SSPI",
                });
            }
            Message::AuthenticationCleartextPassword | Message::AuthenticationMd5Password(_) => {
                return Err(PostgresClientError::ChannelBinding {
                    reason: "the server asked for a cleartext or md5 password instead of SCRAM",
                });
            }
            Message::ErrorResponse(body) => {
                return Err(PostgresClientError::from_server_error(
                    "log in to PostgreSQL",
                    parse_error_response(&body)?,
                ));
            }
            other => return Err(unexpected_message_error(&other, "an authentication request")),
        }
    }
}

async fn authenticate_scram(
    backend: &mut BackendConnection,
    offer: &AuthenticationSaslBody,
    password: &[u8],
    dsn: &PostgresDsn,
) -> Result<(), PostgresClientError> {
    let binding = choose_channel_binding(
        offer,
        server_certificate_hash(&backend.transport),
        dsn.config.get_channel_binding(),
    )?;
    let mechanism = binding.mechanism();
    let exchange = ScramExchange::new(password, binding);
    let mut out = BytesMut::new();
    frontend::sasl_initial_response(mechanism, exchange.first_message().as_bytes(), &mut out)
        .map_err(write_failed_error)?;
    backend.send(&mut out).await?;

    let Message::AuthenticationSaslContinue(challenge) = read_scram_message(backend).await? else {
        return Err(missing_scram_proof_error());
    };
    let (answer, server_proof) = exchange.answer_challenge(challenge.data(), &dsn.memory).await?;
    frontend::sasl_response(answer.as_bytes(), &mut out).map_err(write_failed_error)?;
    backend.send(&mut out).await?;

    let Message::AuthenticationSaslFinal(last) = read_scram_message(backend).await? else {
        return Err(missing_scram_proof_error());
    };
    server_proof.verify(last.data())?;
    match read_scram_message(backend).await? {
        Message::AuthenticationOk => Ok(()),
        other => Err(unexpected_message_error(&other, "the end of the authentication")),
    }
}

async fn read_scram_message(backend: &mut BackendConnection) -> Result<Message, PostgresClientError> {
    match backend.read_message_skipping_notices().await? {
        Message::ErrorResponse(body) => Err(PostgresClientError::from_server_error(
            "log in to PostgreSQL",
            parse_error_response(&body)?,
        )),
        message => Ok(message),
    }
}

/// The error for a server that skips a SCRAM step, as an impostor that does not know the password would.
fn missing_scram_proof_error() -> PostgresClientError {
    ScramError::NoProof.into()
}

fn choose_channel_binding(
    offer: &AuthenticationSaslBody,
    end_point: Option<Vec<u8>>,
    wanted: ChannelBinding,
) -> Result<ScramChannelBinding, PostgresClientError> {
    let mechanisms: Vec<&str> = offer.mechanisms().collect().map_err(malformed_message_error)?;
    let (plain, plus) = (
        mechanisms.contains(&PLAIN_MECHANISM),
        mechanisms.contains(&PLUS_MECHANISM),
    );
    match (plus, end_point) {
        (true, Some(hash)) if wanted != ChannelBinding::Disable => Ok(ScramChannelBinding::EndPoint(hash)),
        _ if wanted == ChannelBinding::Require => Err(PostgresClientError::ChannelBinding {
            reason: if plus {
                "the signature algorithm of the server's certificate has no hash function that channel binding \
                     can use"
            } else {
                "the server does not offer SCRAM-SHA-256-PLUS"
            },
        }),
        (false, Some(_)) if plain && wanted != ChannelBinding::Disable => Ok(ScramChannelBinding::NotOffered),
        _ if plain => Ok(ScramChannelBinding::Unused),
        _ => Err(PostgresClientError::AuthenticationMethod {
            method: "SASL without SCRAM-SHA-256",
        }),
    }
}

fn server_certificate_hash(transport: &Transport) -> Option<Vec<u8>> {
    let Transport::Tls(stream) = transport else {
        return None;
    };
    let (_, connection) = stream.get_ref();
    connection.peer_certificates()?.first().and_then(channel_binding_hash)
}
