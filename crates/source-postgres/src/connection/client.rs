//! A replication connection: its settings, simple queries and START_REPLICATION.
//!
//! `postgres-protocol` provides the messages, except for the CopyBoth mode that a replication stream uses.
//! Protocol: PostgreSQL documentation, "Streaming Replication Protocol".

use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut, BytesMut};
use postgres_protocol::message::backend::Message;
use rustls::ClientConfig;
use tailpost_clients::postgres::backend::{
    BackendConnection, PostgresTextRow, log_notice, parse_error_fields, parse_error_response, unexpected_message_error,
};
use tailpost_clients::postgres::endpoint::PostgresEndpoint;
use tailpost_clients::postgres::login::{ConnectionKind, SettingScope, disable_timeouts_sql};
use tailpost_clients::postgres::{PostgresClientError, login};
use tailpost_config::PostgresDsn;
use tokio::time::timeout;
use tokio_postgres::error::SqlState;

use crate::error::PostgresError;

/// The time limit for the setup statements after the log-in.
const SETUP_TIMEOUT: Duration = Duration::from_secs(30);

/// Settings that fix the text format of values, overriding those of the role or database. tailpost publishes that text.
pub(crate) const TEXT_SETTINGS: [(&str, &str); 6] = [
    ("client_encoding", "UTF8"),
    ("DateStyle", "ISO"),
    ("IntervalStyle", "postgres"),
    ("TimeZone", "UTC"),
    ("extra_float_digits", "3"),
    ("bytea_output", "hex"),
];

/// An authenticated connection in replication mode.
#[derive(Debug)]
pub(crate) struct ReplicationClient {
    backend: BackendConnection,
}

impl ReplicationClient {
    /// Connects to one server and logs in.
    ///
    /// # Errors
    /// The server is unreachable, which is retried, or refuses the log-in, which needs an operator.
    pub(crate) async fn connect(
        dsn: &PostgresDsn,
        endpoint: &PostgresEndpoint,
        tls: &Arc<ClientConfig>,
    ) -> Result<Self, PostgresError> {
        let backend = login::connect(dsn, endpoint, tls, ConnectionKind::Replication).await?;
        let mut client = Self { backend };
        let set_up = timeout(SETUP_TIMEOUT, client.set_up_session(dsn, endpoint)).await;
        set_up.map_err(|_| PostgresError::Silent { silence: SETUP_TIMEOUT })??;
        Ok(client)
    }

    async fn set_up_session(&mut self, dsn: &PostgresDsn, endpoint: &PostgresEndpoint) -> Result<(), PostgresError> {
        // Some poolers drop the `replication` parameter. The server then reports this command as an SQL syntax error.
        match self.query("IDENTIFY_SYSTEM").await {
            Err(PostgresError::Client(PostgresClientError::Server { source, .. }))
                if source.code == SqlState::SYNTAX_ERROR.code() =>
            {
                let address = endpoint.address();
                return Err(PostgresError::Client(PostgresClientError::PoolerWithoutReplication {
                    address,
                    answer: source,
                }));
            }
            result => result?,
        };
        let mut settings = TEXT_SETTINGS.to_vec();
        // With a short timeout, the server soon frees the slot of a lost connection for the next instance. Any role may
        // set it.
        if !dsn
            .config
            .get_options()
            .is_some_and(|given| given.contains("wal_sender_timeout"))
        {
            settings.push(("wal_sender_timeout", "10s"));
        }
        let statements: String = settings
            .iter()
            .map(|(name, value)| format!("SET {name} = '{value}';"))
            .collect();
        self.query(&(statements + &disable_timeouts_sql(SettingScope::Session)))
            .await
            .map(drop)
    }

    pub(crate) fn is_tls(&self) -> bool {
        self.backend.transport.is_tls()
    }

    /// Runs statements by the simple protocol and returns their rows.
    pub(crate) async fn query(&mut self, statement: &str) -> Result<Vec<PostgresTextRow>, PostgresError> {
        Ok(self.backend.query(statement).await?)
    }

    /// Starts streaming. Returns the socket, with any bytes already received after the server's answer.
    ///
    /// `command` is in the connection's encoding. The frames in `following` go out in the same write.
    ///
    /// # Errors
    /// The server refuses to stream from the slot; see `fault` of [`PostgresError`].
    pub(crate) async fn start_replication(
        self,
        command: &[u8],
        following: &[u8],
    ) -> Result<BackendConnection, PostgresError> {
        let mut backend = self.backend;
        let mut out = BytesMut::new();
        out.put_u8(b'Q');
        out.put_u32(u32::try_from(command.len() + 5).unwrap_or(u32::MAX));
        out.put_slice(command);
        out.put_u8(0);
        out.put_slice(following);
        backend.send(&mut out).await?;
        loop {
            // CopyBothResponse, which the message parser does not know.
            if backend.peek_tag().await? == b'W' {
                backend.skip_frame().await?;
                return Ok(backend);
            }
            match backend.read_frame().await? {
                Message::NoticeResponse(body) => log_notice(&parse_error_fields(body.fields())?),
                Message::ErrorResponse(body) => {
                    return Err(PostgresError::from_server_error(
                        "start replication",
                        parse_error_response(&body)?,
                    ));
                }
                Message::ParameterStatus(_) => {}
                other => return Err(unexpected_message_error(&other, "the start of a replication stream").into()),
            }
        }
    }
}
