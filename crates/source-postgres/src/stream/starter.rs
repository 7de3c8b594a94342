//! Starts replication streams from one slot of one server.

use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use futures_util::future::BoxFuture;
use rustls::ClientConfig;
use tailpost_clients::postgres::PostgresClientError;
use tailpost_clients::postgres::endpoint::PostgresEndpoint;
use tailpost_config as config;
use tailpost_core::position::Lsn;
use tailpost_source::ownership::IdentityLocks;
use tailpost_table_access::bytea;
use tokio::time::{sleep, timeout};

use super::socket::{ReplicationSocket, write_standby_status_update};
use crate::connection::client::ReplicationClient;
use crate::connection::control::{quote_identifier, quote_literal};
use crate::connection::server_choice::identify_system;
use crate::error::PostgresError;
use crate::pgoutput::encoding::Encoding;
use crate::start::ownership::take_identity_locks;
use crate::start::setup::ClusterFacts;

/// The time limit for the server's answer to START_REPLICATION. The server answers before it reads any log.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the server may take to free the slot of a closed stream, and the pause between two checks.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);
const RELEASE_POLL: Duration = Duration::from_millis(5);

#[derive(Debug, Clone)]
pub(crate) struct ReplicationStarter {
    pub(crate) config: Arc<config::PostgresSourceConfig>,
    pub(crate) endpoint: PostgresEndpoint,
    pub(crate) tls: Arc<ClientConfig>,
    pub(crate) server: ClusterFacts,
    pub(crate) encoding: Encoding,
    /// The locks by which a standby instance knows the pipeline; `None` until a stream is to be started.
    pub(crate) identity_locks: Option<Arc<IdentityLocks>>,
}

impl ReplicationStarter {
    pub(crate) fn connect(&self) -> BoxFuture<'_, Result<ReplicationClient, PostgresError>> {
        Box::pin(ReplicationClient::connect(&self.config.dsn, &self.endpoint, &self.tls))
    }

    /// Opens another replication connection. Returns `None` if the address now leads to another server or timeline.
    pub(crate) async fn connect_if_same_server(&self) -> Result<Option<ReplicationClient>, PostgresError> {
        let mut client = self.connect().await?;
        let found = identify_system(&mut client).await?;
        let is_same =
            (found.system_identifier, found.timeline) == (self.server.system_identifier, self.server.timeline);
        Ok(is_same.then_some(client))
    }

    /// Closes a stream, and waits until the server has freed its slot. A pooler closes our connection before that.
    pub(crate) async fn close_and_wait_for_free_slot(
        &self,
        link: ReplicationSocket,
        client: &mut ReplicationClient,
    ) -> Result<(), PostgresError> {
        let holds_slot = format!(
            "SELECT 1 FROM pg_catalog.pg_replication_slots WHERE active_pid = {}",
            link.pid()
        );
        link.close().await;
        let waiting = async {
            while !client.query(&holds_slot).await?.is_empty() {
                sleep(RELEASE_POLL).await;
            }
            Ok(())
        };
        let released = timeout(RELEASE_TIMEOUT, waiting).await;
        released.unwrap_or(Err(PostgresError::Silent {
            silence: RELEASE_TIMEOUT,
        }))
    }

    /// Starts a stream at `from`, or at the slot's position for [`Lsn::ZERO`]. The confirmation `confirm` is sent
    /// together with the command.
    pub(crate) async fn start_stream(
        &self,
        mut client: ReplicationClient,
        from: Lsn,
        confirm: Option<Lsn>,
    ) -> Result<ReplicationSocket, PostgresError> {
        let mut status = BytesMut::new();
        if let Some(confirmed) = confirm {
            write_standby_status_update(&mut status, confirmed, confirmed, false);
        }
        // Names in publication_names are folded and split at commas like identifiers, so the name is quoted inside the string.
        let command = format!(
            "START_REPLICATION SLOT {} LOGICAL {from} (proto_version '1', publication_names {}, messages 'true')",
            quote_identifier(&self.config.slot),
            quote_literal(&quote_identifier(&self.config.publication)),
        );
        let starting = async {
            if let Some(identity_locks) = &self.identity_locks {
                take_identity_locks(&mut client, identity_locks).await?;
            }
            let command = match self.encoding {
                Encoding::Utf8 => command.into_bytes(),
                _ => disable_encoding_conversion(&mut client, &command).await?,
            };
            client.start_replication(&command, &status).await
        };
        let started = timeout(START_TIMEOUT, starting).await;
        Ok(ReplicationSocket::new(
            started.unwrap_or(Err(PostgresError::Silent { silence: START_TIMEOUT }))?,
        ))
    }
}

/// Makes the server send text as it is stored: see [`crate::pgoutput::encoding`]. Returns the command in the database's encoding.
async fn disable_encoding_conversion(client: &mut ReplicationClient, command: &str) -> Result<Vec<u8>, PostgresError> {
    let rows = client
        .query(&format!(
            "SELECT convert_to({}, getdatabaseencoding())",
            quote_literal(command)
        ))
        .await?;
    client.query("SET client_encoding = 'SQL_ASCII'").await?;
    let cell = rows.into_iter().flatten().flatten().next();
    let bytes = cell.and_then(|text| bytea::parse(text.into()).ok());
    bytes.map(Vec::from).ok_or_else(|| {
        PostgresError::Client(PostgresClientError::Unexpected {
            found: "an invalid reply to convert_to()".to_owned(),
            expected: "a bytea",
        })
    })
}
