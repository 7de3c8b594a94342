//! Lets a snapshot give way to a migration that waits for its locks. Writers would wait behind that migration.

use super::{QueryRow, TableConnection, TableDescription, TableError};
use crate::SourceError;
use crate::mysql::MysqlLockWatch;
use crate::postgres::PostgresLockWatch;

/// A second connection that watches the connection with the snapshot.
pub(crate) enum LockWatch {
    Postgres(Box<PostgresLockWatch>),
    Mysql(Box<MysqlLockWatch>),
    Unneeded,
}

impl LockWatch {
    /// Drops `reading` and cancels its query if a migration waits. The snapshot's connection must then be closed.
    pub(crate) async fn run_unless_blocking_others(
        mut self,
        reading: impl Future<Output = Result<(), SourceError>>,
    ) -> Result<(), SourceError> {
        let result = tokio::select! {
            biased; // writers go first
            error = self.wait_until_blocking_others() => {
                self.cancel_watched_query().await;
                Err(error.into())
            }
            read = reading => read,
        };
        if let Self::Mysql(watch) = self {
            watch.close().await;
        }
        result
    }

    async fn wait_until_blocking_others(&mut self) -> TableError {
        match self {
            Self::Postgres(watch) => watch.wait_until_blocking_others().await,
            Self::Mysql(watch) => watch.wait_until_blocking_others().await,
            Self::Unneeded => std::future::pending().await,
        }
    }

    /// A server notices a closed connection only when it sends a row, and a sort sends none before its end.
    async fn cancel_watched_query(&mut self) {
        // After a failure, the query still ends at its first row.
        match self {
            Self::Postgres(watch) => drop(watch.cancel_watched_query().await),
            Self::Mysql(watch) => drop(watch.cancel_watched_query().await),
            Self::Unneeded => {}
        }
    }
}

impl TableConnection {
    /// The watch for a whole snapshot of these tables. Only MariaDB needs it, because [`Self::release_table_locks`] does
    /// not work there.
    pub(crate) async fn open_snapshot_lock_watch(
        &mut self,
        tables: &[&TableDescription],
    ) -> Result<LockWatch, SourceError> {
        Ok(match self {
            Self::Mysql(connection) if connection.keeps_locks_until_snapshot_ends() => {
                LockWatch::Mysql(Box::new(connection.connect_lock_watch(tables).await?))
            }
            Self::Mysql(_) | Self::Postgres(_) => LockWatch::Unneeded,
        })
    }

    /// Like [`Self::for_each_row`], for a query in a snapshot that takes too long for a migration of `table` to wait.
    pub(crate) async fn for_each_row_unless_blocking_others(
        &mut self,
        table: &TableDescription,
        statement: &str,
        take: &mut (dyn FnMut(QueryRow) + Send),
    ) -> Result<(), SourceError> {
        let watch = match self {
            Self::Postgres(connection) => LockWatch::Postgres(Box::new(connection.connect_lock_watch().await?)),
            // The whole snapshot is watched already.
            Self::Mysql(connection) if connection.keeps_locks_until_snapshot_ends() => LockWatch::Unneeded,
            Self::Mysql(connection) => LockWatch::Mysql(Box::new(connection.connect_lock_watch(&[table]).await?)),
        };
        watch
            .run_unless_blocking_others(self.for_each_row(statement, take))
            .await
    }
}
