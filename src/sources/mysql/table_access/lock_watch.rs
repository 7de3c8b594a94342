//! Notices that a statement waits for the locks of a snapshot on MariaDB.
//!
//! While the binlog is on, MariaDB keeps a transaction's table locks after `ROLLBACK TO SAVEPOINT`. A migration then waits
//! for the snapshot, and every other statement on the table waits behind the migration. So a second connection opens the
//! tables again and again without waiting. That fails exactly when a writer would wait.

use std::convert::Infallible;
use std::time::Duration;

use tokio::time::sleep;

use crate::clients::mysql::MysqlClientError;
use crate::clients::mysql::client::MysqlClient;
use crate::sources::mysql::connection::endpoint::MysqlEndpoint;
use crate::sources::mysql::error::MysqlError;
use crate::sources::table_access::{TableDescription, TableError};

pub(crate) const ER_LOCK_WAIT_TIMEOUT: u16 = 1205;
const ACTION: &str = "look for a migration that waits for the snapshot";
/// Writers wait this long at most behind a migration that waits for an idle snapshot.
const PAUSE: Duration = Duration::from_millis(50);

pub(in crate::sources) struct LockWatch {
    client: MysqlClient,
    /// Opens every table, and reads no row.
    probe: String,
}

impl LockWatch {
    pub(crate) async fn connect(endpoint: &MysqlEndpoint, tables: &[&TableDescription]) -> Result<Self, MysqlError> {
        let mut client = endpoint.connect().await?;
        // With autocommit, the probe itself keeps no lock.
        let settings = "SET SESSION lock_wait_timeout = 0, autocommit = 1";
        client.query(ACTION, settings).await?;
        let opened = tables
            .iter()
            .map(|table| format!(", (SELECT 1 FROM {} LIMIT 0)", table.quoted));
        let probe = format!("DO 1{}", opened.collect::<String>());
        Ok(Self { client, probe })
    }

    /// Returns when the snapshot must end. Cancel safe, if only `close` follows.
    pub(in crate::sources) async fn wait_until_blocking_others(&mut self) -> TableError {
        let Err(error) = self.probe_until_failure().await;
        match error {
            MysqlError::Client(MysqlClientError::Server { source, .. }) if source.code == ER_LOCK_WAIT_TIMEOUT => {
                TableError::GaveWay
            }
            error => TableError::Interrupted(Box::new(error.into())),
        }
    }

    async fn probe_until_failure(&mut self) -> Result<Infallible, MysqlError> {
        loop {
            self.client.query(ACTION, &self.probe).await?;
            sleep(PAUSE).await;
        }
    }

    pub(in crate::sources) async fn close(self) {
        self.client.close().await;
    }
}
