//! Reads and deletes the rows that the selected tables store. The backfill, the replay and the clean-up use this module.

pub(crate) mod backfill;
mod cheap_queries;
mod explain;
mod lock_watch;
pub(crate) mod refill;
mod statements;
mod table;

use std::time::Duration;

pub(crate) use crate::TableError;
use bytes::Bytes;
pub use cheap_queries::RowChoice;
pub(super) use explain::PlannedSort;
pub use statements::TimeRange;
pub(super) use statements::{SqlDialect, join_with_and};
pub(super) use table::{CatalogColumn, ColumnUse, TableDescription, TimeColumn};
use tailpost_base::config::SourceConfig;
use tailpost_base::model::position::{
    ClusterTime, HighestKeys, Horizon, LogCoordinates, Lsn, Position, ServerIdentity,
};
use tailpost_base::status::SourceStatus;
use tokio::time::timeout;

use super::SourceError;
use super::mongodb::MongodbServer;
use super::mysql::MysqlTableConnection;
use super::postgres::PostgresTableConnection;

/// How long the wait for open transactions may take before a warning is logged.
const COMMIT_PATIENCE: Duration = Duration::from_secs(5);

/// A row of a query's result. `None` is NULL. A binary value has the form in which its server sends it.
pub(super) type QueryRow = Vec<Option<Bytes>>;

/// A database in a temporary file, with the one table `rows`. SQLite writes the file only when its cache is full.
pub(super) fn open_temporary_database(columns: &str) -> Result<rusqlite::Connection, TableError> {
    let database = rusqlite::Connection::open("")?;
    // Nothing has to survive, so one transaction stays open and has no journal.
    database.execute_batch(&format!(
        "PRAGMA journal_mode = OFF; PRAGMA cache_size = -8192; CREATE TABLE rows {columns} WITHOUT ROWID; BEGIN"
    ))?;
    Ok(database)
}

/// A connection to the server whose log the source reads.
pub(super) enum TableConnection {
    Postgres(Box<PostgresTableConnection>),
    Mysql(Box<MysqlTableConnection>),
}

/// The end of a DELETE.
#[derive(Debug)]
pub(super) enum DeleteOutcome {
    Rows(u64),
    /// The statement gave way to a lock of the application.
    GaveWay,
    /// A constraint or a trigger keeps one of the rows.
    Refused(Box<SourceError>),
}

/// A place in the log. Every transaction that a connection has seen so far is before it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LogEnd {
    Wal {
        system: u64,
        timeline: u32,
        lsn: Lsn,
    },
    Binlog {
        server: ServerIdentity,
        place: LogCoordinates,
    },
    Oplog(ClusterTime),
}

impl LogEnd {
    /// The present end of the source's log.
    pub async fn query_current(source: &SourceConfig) -> Result<Self, SourceError> {
        if let Some(config) = source.as_mongodb() {
            return Ok(Self::Oplog(
                MongodbServer::connect(&config.dsn).await?.query_topology().await?.end,
            ));
        }
        let mut connection = TableConnection::connect(source).await?;
        let end = connection.query_log_end().await;
        connection.close().await;
        end
    }

    /// Whether a reader at `position` has read everything before this place. `None` if the position is in another log.
    pub fn is_reached_at(&self, position: &Position) -> Option<bool> {
        match (self, position) {
            (_, Position::Backfill(_)) => Some(false),
            (_, Position::InRow(inside)) => self.is_reached_at(&inside.before),
            (Self::Wal { system, timeline, lsn }, Position::Postgres(position)) => {
                ((*system, *timeline) == (position.system_identifier, position.timeline)).then(|| position.base >= *lsn)
            }
            (Self::Binlog { server, place }, Position::Mysql(position)) => {
                (server.is_same(&position.server)).then(|| position.place.log_coordinates() >= *place)
            }
            (Self::Oplog(end), Position::Mongodb(position)) => Some(position.time >= *end),
            _ => None,
        }
    }
}

impl TableConnection {
    pub(super) async fn connect(source: &SourceConfig) -> Result<Self, SourceError> {
        Ok(match source {
            SourceConfig::Postgres(config) => {
                Self::Postgres(Box::new(Box::pin(PostgresTableConnection::connect(config)).await?))
            }
            SourceConfig::Mysql(config) => {
                Self::Mysql(Box::new(Box::pin(MysqlTableConnection::connect(config)).await?))
            }
            SourceConfig::Mongodb(_) => return Err(TableError::NoSql.into()),
        })
    }

    /// The selected tables that store rows, in the order of their names.
    pub(super) async fn list_tables(&mut self) -> Result<Vec<TableDescription>, SourceError> {
        let mut tables = match self {
            Self::Postgres(connection) => connection.list_tables().await?,
            Self::Mysql(connection) => connection.describe_selected_tables().await?,
        };
        tables.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(tables)
    }

    /// The tables that the pipeline file names in full, and that the DSN's user cannot see.
    pub(super) async fn list_tables_hidden_from_user(
        &self,
        seen: &[TableDescription],
    ) -> Result<Vec<String>, SourceError> {
        match self {
            Self::Postgres(_) => Ok(Vec::new()),
            Self::Mysql(connection) => Ok(connection.find_inaccessible_tables(seen).await?),
        }
    }

    /// A warning for each pattern of a backfill that can match tables which the DSN's user cannot see.
    pub(super) async fn warnings_of_unseen_matches(&mut self) -> Result<Vec<String>, SourceError> {
        match self {
            Self::Postgres(_) => Ok(Vec::new()),
            Self::Mysql(connection) => Ok(connection.warnings_of_unseen_matches().await?),
        }
    }

    /// A selected table that writes its rows only to the log.
    pub(super) async fn find_table_without_storage(&mut self) -> Result<Option<String>, SourceError> {
        match self {
            Self::Postgres(_) => Ok(None),
            Self::Mysql(connection) => Ok(connection.find_selected_blackhole_table().await?),
        }
    }

    /// The reason why the source cannot record horizons on this server.
    pub(super) async fn find_obstacle_to_horizons(&mut self) -> Result<Option<&'static str>, SourceError> {
        match self {
            Self::Postgres(_) => Ok(None),
            Self::Mysql(connection) => Ok(connection.find_obstacle_to_horizons().await?),
        }
    }

    /// A horizon for the position at which a refill goes on with the log. Only a binlog needs one, because it can expire
    /// while the rows are sent. The next refill then need not send them all again.
    pub(super) async fn wait_for_horizon(&mut self, keys: HighestKeys) -> Result<Option<Horizon>, SourceError> {
        match self {
            Self::Postgres(_) => Ok(None),
            Self::Mysql(connection) => Ok(connection.wait_for_horizon(keys).await?),
        }
    }

    /// The tables whose rows PostgreSQL's source is about to copy into the log.
    pub(super) async fn list_tables_awaiting_copy(&self) -> Result<Vec<String>, SourceError> {
        match self {
            Self::Postgres(connection) => Ok(connection.list_tables_awaiting_copy().await?),
            Self::Mysql(_) => Ok(Vec::new()),
        }
    }

    /// Waits for the transactions whose rows may be in the log so far, and would not be in a snapshot yet.
    pub(super) async fn wait_for_open_transactions(&mut self, source_status: &SourceStatus) -> Result<(), SourceError> {
        let waiting = async {
            match self {
                Self::Postgres(connection) => Ok(connection.wait_for_open_transactions().await?),
                Self::Mysql(connection) => Ok(connection.wait_for_prepared_transactions().await?),
            }
        };
        let mut waiting = std::pin::pin!(waiting);
        if let Ok(waited) = timeout(COMMIT_PATIENCE, &mut waiting).await {
            return waited;
        }
        let _obstacle = source_status.report_why_start_waits(
            "the backfill waits for the transactions that were open at its start. Remedy: end any transaction that \
             hangs, also a prepared one"
                .to_owned(),
        );
        waiting.await
    }

    /// Begins a snapshot of these tables. With `since`, the snapshot has every transaction before that position: a
    /// transaction is in the log a moment before it is visible.
    pub(super) async fn begin_snapshot(
        &mut self,
        tables: &[&TableDescription],
        since: Option<&Position>,
    ) -> Result<(), SourceError> {
        match self {
            Self::Postgres(connection) => Ok(connection.begin_snapshot(tables).await?),
            Self::Mysql(connection) => connection.begin_snapshot(tables, since).await,
        }
    }

    /// Releases the snapshot's locks on `table`, so that a migration need not wait for the snapshot's end. Writers
    /// would wait behind that migration.
    ///
    /// # Errors
    /// The table was rewritten or replaced since the snapshot began, so the rows that were just read are incomplete.
    pub(super) async fn release_table_locks(&mut self, table: &TableDescription) -> Result<(), SourceError> {
        match self {
            Self::Postgres(connection) => connection.release_table_locks(table).await,
            Self::Mysql(connection) => connection.check_unchanged_and_unlock_table(table).await,
        }
    }

    /// Makes the snapshot usable again after the server has refused a query. Returns false for any other error, and if
    /// the snapshot is lost.
    pub(super) async fn try_roll_back_to_snapshot_savepoint(&mut self, error: &SourceError) -> bool {
        match self {
            Self::Postgres(connection) => connection.try_roll_back_to_snapshot_savepoint(error).await,
            Self::Mysql(connection) => connection.try_roll_back_to_snapshot_savepoint(error).await,
        }
    }

    pub(super) async fn query_log_end(&mut self) -> Result<LogEnd, SourceError> {
        Ok(match self {
            Self::Postgres(connection) => connection.query_log_end().await?,
            Self::Mysql(connection) => connection.query_log_end().await?,
        })
    }

    /// Runs a query without a time limit, and passes on each row as it arrives.
    pub(super) async fn for_each_row(
        &mut self,
        statement: &str,
        take: &mut (dyn FnMut(QueryRow) + Send),
    ) -> Result<(), SourceError> {
        match self {
            Self::Postgres(connection) => Ok(connection.for_each_row(statement, take).await?),
            Self::Mysql(connection) => Ok(connection.for_each_row(statement, take).await?),
        }
    }

    /// Like [`Self::for_each_row`], for a query by a list of primary keys. [`Self::release_table_locks`] must follow.
    pub(super) async fn for_each_row_preferring_index(
        &mut self,
        statement: &str,
        take: &mut (dyn FnMut(QueryRow) + Send),
    ) -> Result<(), SourceError> {
        match self {
            // PostgreSQL would read all of a medium-sized table for each long list.
            Self::Postgres(_) => {
                self.for_each_row(&format!("SET LOCAL enable_seqscan = off; {statement}"), take)
                    .await
            }
            Self::Mysql(_) => self.for_each_row(statement, take).await,
        }
    }

    /// Runs a query about `table` that returns one number.
    pub(super) async fn query_number(&mut self, table: &TableDescription, statement: &str) -> Result<u64, SourceError> {
        let mut cell = None;
        self.for_each_row(statement, &mut |mut cells| cell = cells.pop().flatten())
            .await?;
        Ok(table.parse_number(cell)?)
    }

    pub(super) async fn count_rows(&mut self, table: &TableDescription, condition: &str) -> Result<u64, SourceError> {
        self.query_number(
            table,
            &format!("SELECT count(*) FROM {} WHERE {condition}", table.quoted),
        )
        .await
    }

    /// Counts the rows of each condition in one scan.
    pub(super) async fn count_per_condition<const N: usize>(
        &mut self,
        table: &TableDescription,
        conditions: [String; N],
    ) -> Result<[u64; N], SourceError> {
        let sums = conditions
            .each_ref()
            .map(|condition| format!("count(CASE WHEN {condition} THEN 1 END)"));
        let statement = format!(
            "SELECT {} FROM {} WHERE ({})",
            sums.join(", "),
            table.quoted,
            conditions.join(") OR (")
        );
        let mut row = QueryRow::new();
        self.for_each_row(&statement, &mut |cells| row = cells).await?;
        let counts: Vec<u64> = row
            .into_iter()
            .map(|cell| table.parse_number(cell))
            .collect::<Result<_, _>>()?;
        Ok(counts
            .try_into()
            .map_err(|_| table.unexpected_result_error("one number for each condition"))?)
    }

    /// Like [`Self::count_rows`], but stops at `most`.
    pub(super) async fn count_rows_up_to(
        &mut self,
        table: &TableDescription,
        condition: &str,
        most: u64,
    ) -> Result<u64, SourceError> {
        let rows = format!("SELECT 1 FROM {} WHERE {condition} LIMIT {most}", table.quoted);
        self.query_number(table, &format!("SELECT count(*) FROM ({rows}) counted"))
            .await
    }

    pub(super) fn as_postgres(&self) -> Option<&PostgresTableConnection> {
        match self {
            Self::Postgres(connection) => Some(connection),
            Self::Mysql(_) => None,
        }
    }

    /// Whether the server may get rows of these tables from another server.
    pub(super) async fn may_receive_replicated_rows(
        &mut self,
        tables: &[TableDescription],
    ) -> Result<bool, SourceError> {
        Ok(match self {
            Self::Postgres(connection) => connection.is_any_subscription_target(tables).await?,
            Self::Mysql(connection) => connection.has_replication_channel().await?,
        })
    }

    /// A foreign key that passes a DELETE of the table's rows on, as `table.key`; `None` if the DSN's user sees none.
    pub(super) async fn find_cascading_foreign_key(
        &mut self,
        table: &TableDescription,
    ) -> Result<Option<String>, SourceError> {
        Ok(match self {
            Self::Postgres(connection) => connection.find_cascading_foreign_key(table).await?,
            Self::Mysql(connection) => connection.find_cascading_foreign_key(table).await?,
        })
    }

    /// Deletes the rows that meet the condition, in a transaction of its own.
    pub(super) async fn delete_rows(
        &mut self,
        table: &TableDescription,
        condition: &str,
    ) -> Result<DeleteOutcome, SourceError> {
        Ok(match self {
            Self::Postgres(connection) => connection.delete_rows(&table.delete_sql(condition)).await?,
            Self::Mysql(connection) => connection.delete_rows(table, condition).await?,
        })
    }

    /// Fails if a snapshot cannot be placed in the server's log.
    pub(super) fn require_snapshot_support(&self) -> Result<(), TableError> {
        match self {
            Self::Mysql(connection) if !connection.has_gtids() => Err(TableError::NoGtids),
            Self::Mysql(_) | Self::Postgres(_) => Ok(()),
        }
    }

    /// Fails unless the server accepts writes.
    pub(super) fn require_primary(&self) -> Result<(), TableError> {
        let is_primary = match self {
            Self::Postgres(connection) => connection.is_primary(),
            Self::Mysql(connection) => connection.is_primary(),
        };
        is_primary.then_some(()).ok_or(TableError::ReadOnly)
    }

    pub(super) async fn close(self) {
        if let Self::Mysql(connection) = self {
            connection.close().await;
        }
    }
}
