//! An ordinary SQL connection, which follows the rule of [`crate::abandoned_query`].

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use futures_util::future::BoxFuture;
use postgres_protocol::message::frontend;
use rustls::ClientConfig;
use tailpost_config::{PostgresDsn, SslMode};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::Mutex;
use tokio::task::{AbortHandle, JoinHandle};
use tokio_postgres::Client;

use super::backend::BackendConnection;
use super::endpoint::{PostgresEndpoint, open_transport};
use super::handover::into_tokio_postgres;
use super::login::SettingScope;
use crate::abandoned_query::cancel_if_abandoned;
use crate::transport::ReadActivity;

/// The arguments for a further connection to the same server.
pub type PostgresServer = (PostgresDsn, PostgresEndpoint, Arc<ClientConfig>);

/// SQL that bounds the waits for locks; zero is no bound. It also ends a statement whose process was killed. Only Linux has
/// that check in all versions, and other servers refuse the setting.
pub fn limit_waits_sql(scope: SettingScope, lock_timeout: Duration) -> String {
    format!(
        "SELECT set_config('lock_timeout', '{}', {local}), \
         CASE WHEN version() LIKE '%linux%' THEN set_config('client_connection_check_interval', '200ms', {local}) END",
        lock_timeout.as_millis(),
        local = scope == SettingScope::Transaction
    )
}

#[derive(Debug)]
pub struct PostgresClient {
    client: Client,
    /// The task that drives the connection. Its result says why the connection ended.
    driver: JoinHandle<Result<(), tokio_postgres::Error>>,
    session: Arc<OpenSession>,
    /// Locked while a cancel request is under way, because that request would also end the next query.
    cancelling: Arc<Mutex<()>>,
    pub activity: ReadActivity,
    /// A pooler may lend the session to other clients between our statements, so no setting may be left in it.
    pub is_pooled: bool,
}

/// Keeps the socket open. A pooler passes a cancel request on only while its client is connected.
#[derive(Debug)]
struct OpenSession {
    server: PostgresServer,
    cancel_key: (i32, i32),
    is_tls: bool,
    driver: AbortHandle,
}

impl PostgresClient {
    /// Takes over a connection that has logged in to `server`.
    pub fn take_over(
        backend: BackendConnection,
        server: PostgresServer,
        lock_timeout: Duration,
    ) -> BoxFuture<'static, Result<Self, tokio_postgres::Error>> {
        Box::pin(async move {
            let (cancel_key, is_tls, is_pooled) = (backend.cancel_key, backend.transport.is_tls(), backend.is_pooled);
            let activity = ReadActivity::default();
            let (client, connection) = into_tokio_postgres(backend, activity.clone()).await?;
            let driver = tokio::spawn(connection);
            let session = Arc::new(OpenSession {
                server,
                cancel_key,
                is_tls,
                driver: driver.abort_handle(),
            });
            if !is_pooled {
                let limits = limit_waits_sql(SettingScope::Session, lock_timeout);
                client.batch_execute(&limits).await?;
            }
            Ok(Self {
                client,
                driver,
                session,
                cancelling: Arc::default(),
                activity,
                is_pooled,
            })
        })
    }

    pub fn server(&self) -> &PostgresServer {
        &self.session.server
    }

    /// Runs a query. If the future is dropped, the server is told to cancel it.
    pub async fn run<'a, F: Future>(&'a self, query: impl FnOnce(&'a Client) -> F) -> F::Output {
        drop(self.cancelling.lock().await);
        cancel_if_abandoned(query(&self.client), || {
            let (session, cancelling) = (Arc::clone(&self.session), Arc::clone(&self.cancelling).try_lock_owned());
            Box::pin(async move {
                let _ = session.send_cancel_request().await;
                drop(cancelling);
            })
        })
        .await
    }

    /// Makes all further queries fail.
    pub fn close(&self) {
        self.driver.abort();
    }

    /// Waits until the connection has ended, with the server's reason if it gave one. Cancel safe.
    pub async fn wait_until_closed(&mut self) -> Option<tokio_postgres::Error> {
        (&mut self.driver).await.ok().and_then(Result::err)
    }
}

impl OpenSession {
    /// Needs no login and no free connection. The server closes the socket when it has acted.
    async fn send_cancel_request(&self) -> io::Result<()> {
        let (dsn, endpoint, tls) = &self.server;
        let mode = if self.is_tls {
            SslMode::Require
        } else {
            SslMode::Disable
        };
        let mut transport = open_transport(dsn, endpoint, tls, mode)
            .await
            .map_err(io::Error::other)?;
        let mut request = BytesMut::new();
        frontend::cancel_request(self.cancel_key.0, self.cancel_key.1, &mut request);
        transport.write_all(&request).await?;
        transport.flush().await?;
        transport.read_u8().await.map(drop)
    }
}

impl Drop for OpenSession {
    fn drop(&mut self) {
        self.driver.abort();
    }
}
