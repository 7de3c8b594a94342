//! Notices that a statement waits for a table lock of the snapshot's connection.

use std::time::Duration;

use async_trait::async_trait;
use tailpost_backfill::LockWatch;
use tailpost_source::{SourceError, TableError};
use tokio::time::sleep;

use super::PostgresTableConnection;
use crate::connection::control::{ControlConnection, first_cell};
use crate::error::PostgresError;
use crate::stream::starter::ReplicationStarter;

const ACTION: &str = "look for a migration that waits for the snapshot";
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// CREATE INDEX CONCURRENTLY waits for the snapshot too, but not for a table lock, so no writer waits behind it.
const IS_BLOCKING: &str =
    "EXISTS (SELECT FROM pg_locks WHERE NOT granted AND locktype = 'relation' AND $1 = ANY (pg_blocking_pids(pid)))";

pub(super) struct PostgresLockWatch {
    control: ControlConnection,
    watched_pid: i32,
}

impl PostgresLockWatch {
    pub(super) async fn connect(watched: &PostgresTableConnection) -> Result<Self, PostgresError> {
        let ReplicationStarter {
            config, endpoint, tls, ..
        } = &watched.starter;
        let pid = watched
            .control
            .query_rows(ACTION, "SELECT pg_backend_pid()", &[])
            .await?;
        Ok(Self {
            watched_pid: first_cell(&pid, ACTION)?,
            control: ControlConnection::connect(&config.dsn, endpoint, tls).await?,
        })
    }
}

#[async_trait]
impl LockWatch for PostgresLockWatch {
    async fn wait_until_blocking_others(&mut self) -> TableError {
        let sql = format!("SELECT {IS_BLOCKING}");
        loop {
            let rows = self.control.query_rows(ACTION, &sql, &[&self.watched_pid]).await;
            match rows.and_then(|rows| first_cell(&rows, ACTION)) {
                Ok(false) => sleep(POLL_INTERVAL).await,
                Ok(true) => return TableError::GaveWay,
                Err(error) => return TableError::Interrupted(Box::new(error.into())),
            }
        }
    }

    async fn cancel_watched_query(&mut self) -> Result<(), SourceError> {
        let sql = format!("SELECT pg_cancel_backend($1) WHERE {IS_BLOCKING}");
        self.control.query_rows(ACTION, &sql, &[&self.watched_pid]).await?;
        Ok(())
    }
}
