//! Notices that a statement waits for the locks of a snapshot.
//!
//! A migration waits for those locks, and every other statement on the table waits behind the migration. So a second
//! connection opens the tables again and again with the shortest timeout. That fails exactly when a writer would wait.

use std::convert::Infallible;
use std::time::Duration;

use async_trait::async_trait;
use tailpost_backfill::LockWatch;
use tailpost_clients::mysql::client::MysqlClient;
use tailpost_clients::mysql::{ER_LOCK_WAIT_TIMEOUT, MysqlClientError};
use tailpost_source::{SourceError, TableError};
use tailpost_table_access::TableDescription;
use tokio::time::sleep;

use crate::connection::endpoint::MysqlEndpoint;
use crate::error::MysqlError;

const ACTION: &str = "look for a migration that waits for the snapshot";
/// Writers wait this long behind a migration on MariaDB. MySQL adds its shortest timeout, which is a second.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(crate) struct MysqlLockWatch {
    client: MysqlClient,
    /// Opens every table, and reads no row.
    probe: String,
    /// The id of the snapshot's connection; `None` if a proxy has led the two connections to different servers.
    watched_id: Option<u64>,
}

impl MysqlLockWatch {
    pub(crate) async fn connect(
        endpoint: &MysqlEndpoint,
        watched: &mut MysqlClient,
        tables: &[&TableDescription],
    ) -> Result<Self, MysqlError> {
        let mut client = endpoint.connect().await?;
        // With autocommit, the probe itself keeps no lock.
        let settings = "SET SESSION autocommit = 1, lock_wait_timeout = 1 /*M! , lock_wait_timeout = 0 */";
        client.query(ACTION, settings).await?;
        let opened = tables
            .iter()
            .map(|table| format!(", (SELECT 1 FROM {} LIMIT 0)", table.quoted));
        let probe = format!("DO 1{}", opened.collect::<String>());
        let server = "SELECT @@server_id, @@hostname, @@port";
        let is_same_server = client.query(ACTION, server).await? == watched.query(ACTION, server).await?;
        let id = watched.query(ACTION, "SELECT CONNECTION_ID()").await?;
        let watched_id = id
            .iter()
            .flatten()
            .flatten()
            .find_map(|id| id.parse().ok())
            .filter(|_| is_same_server);
        Ok(Self {
            client,
            probe,
            watched_id,
        })
    }

    async fn probe_until_failure(&mut self) -> Result<Infallible, MysqlError> {
        loop {
            self.client.query(ACTION, &self.probe).await?;
            sleep(POLL_INTERVAL).await;
        }
    }
}

#[async_trait]
impl LockWatch for MysqlLockWatch {
    async fn wait_until_blocking_others(&mut self) -> TableError {
        let Err(error) = self.probe_until_failure().await;
        match error {
            MysqlError::Client(MysqlClientError::Server { source, .. }) if source.code == ER_LOCK_WAIT_TIMEOUT => {
                TableError::GaveWay
            }
            error => TableError::Interrupted(Box::new(error.into())),
        }
    }

    async fn cancel_watched_query(&mut self) -> Result<(), SourceError> {
        if let Some(id) = self.watched_id {
            self.client
                .query(ACTION, &format!("KILL QUERY {id}"))
                .await
                .map_err(MysqlError::from)?;
        }
        Ok(())
    }

    async fn close(self: Box<Self>) {
        self.client.close().await;
    }
}
