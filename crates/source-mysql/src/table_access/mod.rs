//! Reads, marks and deletes the rows of the selected tables.

mod catalog;
mod foreign_keys;
mod lock_watch;
mod long_query;
mod swap_watch;
mod update_rules;
mod write;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use catalog::has_engine;
use jiff::tz::Offset;
use lock_watch::MysqlLockWatch;
use swap_watch::TableSwapDetector;
use tailpost_backfill::LockWatch;
use tailpost_clients::abandoned_query::DEFAULT_LOCK_TIMEOUT;
use tailpost_clients::mysql::MysqlClientError;
use tailpost_clients::mysql::client::MysqlClient;
use tailpost_clients::mysql::writer::MysqlWriter;
use tailpost_config as config;
use tailpost_config::NamePattern;
use tailpost_core::position::{
    BinlogCoordinates, Checkpoint, DatabaseKind, HighestKeys, Horizon, Horizons, LogCoordinates, LogPosition,
    MysqlBase, Position, RowsBeforeGap,
};
use tailpost_core::report::{ACCOUNT, Diagnosis, Failure, diagnosis, log_failure};
use tailpost_gtid::MariadbGtids;
use tailpost_source::channel::horizons::HorizonWatch;
use tailpost_source::select::ChangeSelector;
use tailpost_source::{LogEnd, SourceError, SqlDialect, TableError};
use tailpost_table_access::{
    QueryRow, RowWrite, SqlConnection, SqlDatabase, TableConnection, TableDescription, TimeColumn, UpdateRules,
    WriteOutcome,
};
use tokio::time::{Instant, sleep};

use super::connection::endpoint::MysqlEndpoint;
use super::connection::server::{
    Flavor, LogGtids, MysqlServerInfo, ServerVariables, has_run_xa_transactions, query_binlog_files, query_gtids_at,
};
use super::error::MysqlError;
use super::history::schema::{SchemaConnection, TablePresence, quoted_table_name};
use super::monitor::coverage::ListedTable;
use super::monitor::horizon::TransactionList;
use super::monitor::{coverage, horizon};
use crate::connection::role::{ReplicationRole, ReplicationStatus};

const READ: &str = "read a table's rows";
const COMMIT_POLL: Duration = Duration::from_millis(50);

/// Values get the same text as in the binlog. READ COMMITTED keeps a write from locking the gaps between rows, into which
/// the application inserts. A second is MySQL's shortest wait for a lock.
const SETTINGS: [&str; 3] = [
    "SET NAMES utf8mb4",
    "SET SESSION time_zone = '+00:00', sql_mode = '', autocommit = 1, innodb_lock_wait_timeout = 1, \
     lock_wait_timeout = 1, sql_select_limit = 18446744073709551615, \
     wait_timeout = 86400 /*!50708 , max_execution_time = 0 */ /*M! , max_statement_time = 0, innodb_lock_wait_timeout = 0 */",
    "SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED",
];

pub(crate) struct MysqlTableConnection {
    client: MysqlClient,
    /// With its session's zone; `None` until a row is marked.
    writer: Option<(MysqlWriter, Offset)>,
    endpoint: MysqlEndpoint,
    facts: MysqlServerInfo,
    selector: ChangeSelector,
    swaps: TableSwapDetector,
    /// How long a query is repeated after lock timeouts.
    lock_timeout: Duration,
}

impl MysqlTableConnection {
    pub(crate) async fn connect(config: &config::MysqlSourceConfig) -> Result<Self, MysqlError> {
        let (endpoint, client) =
            MysqlEndpoint::connect_to_first_usable(&config.dsn, config.galera_node.as_deref()).await?;
        Self::prepare(config, endpoint, client).await
    }

    async fn prepare(
        config: &config::MysqlSourceConfig,
        endpoint: MysqlEndpoint,
        mut client: MysqlClient,
    ) -> Result<Self, MysqlError> {
        let facts = MysqlServerInfo::query(&mut client).await?;
        for statement in SETTINGS {
            client
                .query("prepare the connection for reading rows", statement)
                .await?;
        }
        Ok(Self {
            selector: ChangeSelector::for_mysql(config).with_name_case(facts.variables.name_case()),
            client,
            writer: None,
            endpoint,
            facts,
            swaps: TableSwapDetector::default(),
            lock_timeout: Duration::ZERO,
        })
    }

    async fn list_prepared_transactions(&mut self) -> Result<Vec<QueryRow>, MysqlError> {
        let mut ids = Vec::new();
        self.read_rows_unless_mute("XA RECOVER", &mut |cells| ids.push(cells))
            .await?;
        Ok(ids)
    }

    /// Whether MariaDB's current snapshot has all transactions up to these GTIDs.
    async fn snapshot_includes_gtids(&mut self, wanted: &MariadbGtids) -> Result<bool, MysqlError> {
        let status =
            ServerVariables::from_show_statement(&mut self.client, "SHOW STATUS LIKE 'binlog_snapshot_%'").await?;
        let place = BinlogCoordinates {
            file: status.get("binlog_snapshot_file").unwrap_or_default().into(),
            pos: status.parse_variable("binlog_snapshot_position", "a number")?,
        };
        // Without `gtid_strict_mode`, the numbers can go back. The binlog's end was read after the wanted GTIDs.
        if place.log_coordinates() >= self.facts.binlog_end().log_coordinates() {
            return Ok(true);
        }
        let found = query_gtids_at(&mut self.client, &place).await?.unwrap_or_default();
        let mut wanted = wanted.iter();
        Ok(wanted.all(|gtid| {
            found
                .get(gtid.domain)
                .is_some_and(|last| last.sequence >= gtid.sequence)
        }))
    }
}

/// The server of a running stream.
pub(crate) struct StreamedServer {
    pub(crate) config: Arc<config::MysqlSourceConfig>,
    pub(crate) endpoint: MysqlEndpoint,
}

#[async_trait]
impl SqlDatabase for StreamedServer {
    async fn connect_to_tables(&self) -> Result<TableConnection, SourceError> {
        let client = self.endpoint.connect().await?;
        Ok(Box::new(
            MysqlTableConnection::prepare(&self.config, self.endpoint.clone(), client).await?,
        ))
    }
}

#[async_trait]
impl SqlConnection for MysqlTableConnection {
    fn dialect(&self) -> SqlDialect {
        SqlDialect::Mysql
    }

    fn database_kind(&self) -> DatabaseKind {
        match self.facts.flavor {
            Flavor::Mysql => DatabaseKind::Mysql,
            Flavor::Mariadb => DatabaseKind::Mariadb,
        }
    }

    fn is_primary(&self) -> bool {
        self.facts.variables.accepts_writes()
    }

    async fn describe_selected_tables(&mut self) -> Result<Vec<TableDescription>, SourceError> {
        let deadline = Instant::now() + self.lock_timeout;
        loop {
            match self.describe_tables().await.map_err(SourceError::from) {
                Err(error) if error.is_lock_timeout() && Instant::now() < deadline => {}
                described => return described,
            }
        }
    }

    async fn set_lock_timeout(&mut self, limit: Duration) -> Result<(), SourceError> {
        self.lock_timeout = limit;
        let statement = format!("SET SESSION lock_wait_timeout = {}", DEFAULT_LOCK_TIMEOUT.as_secs());
        self.for_each_row(&statement, &mut drop).await
    }

    async fn set_query_time_limit(&mut self, limit: Duration) -> Result<(), SourceError> {
        let statement = match self.facts.flavor {
            Flavor::Mysql => format!("SET SESSION max_execution_time = {}", limit.as_millis()),
            Flavor::Mariadb => format!("SET SESSION max_statement_time = {}", limit.as_secs()),
        };
        Ok(self
            .client
            .query(READ, &statement)
            .await
            .map(drop)
            .map_err(MysqlError::from)?)
    }

    async fn for_each_row(
        &mut self,
        statement: &str,
        take: &mut (dyn FnMut(QueryRow) + Send),
    ) -> Result<(), SourceError> {
        Ok(self.read_rows_unless_mute(statement, take).await?)
    }

    async fn query_log_end(&mut self) -> Result<LogEnd, SourceError> {
        self.facts.files = query_binlog_files(&mut self.client).await?;
        Ok(LogEnd::Binlog {
            server: self.facts.identity.clone(),
            place: self.facts.binlog_end().log_coordinates(),
        })
    }

    /// The binlog has the rows of an XA transaction at its XA PREPARE, and a snapshot only after its commit.
    async fn wait_for_open_transactions(&mut self) -> Result<(), SourceError> {
        let mut awaited = match self.list_prepared_transactions().await {
            Err(MysqlError::Client(MysqlClientError::Server { source, .. })) if !source.is_transient() => {
                if has_run_xa_transactions(&mut self.client).await? {
                    log_failure!(
                        warn,
                        diagnosis!(
                            "the server runs XA transactions, and the backfill cannot wait for the prepared ones, so \
                             their rows may be missing"
                        )
                        .with_remedy("run GRANT XA_RECOVER_ADMIN ON *.* for the DSN's user")
                    );
                }
                return Ok(());
            }
            listed => listed?,
        };
        while !awaited.is_empty() {
            sleep(COMMIT_POLL).await;
            let prepared = self.list_prepared_transactions().await?;
            awaited.retain(|id| prepared.contains(id));
        }
        Ok(())
    }

    async fn begin_snapshot(
        &mut self,
        tables: &[&TableDescription],
        since: Option<&Position>,
    ) -> Result<(), SourceError> {
        self.swaps = TableSwapDetector::begin(&mut self.client, tables).await?;
        // A condition with NOW() must choose the same rows in each query. MariaDB's `secure_timestamp` forbids this.
        let _ = self.client.query(READ, "SET timestamp = UNIX_TIMESTAMP(NOW(6))").await;
        let since = match since {
            Some(Position::Mysql(position)) => Some(&position.base),
            _ => None,
        };
        loop {
            for statement in [
                "ROLLBACK",
                "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ",
                "START TRANSACTION WITH CONSISTENT SNAPSHOT, READ ONLY",
                "SAVEPOINT unlocked",
            ] {
                self.client.query(READ, statement).await.map_err(MysqlError::from)?;
            }
            match since {
                // MySQL adds a transaction to `gtid_executed` only when it is visible.
                None | Some(MysqlBase::Gtids(_)) => return Ok(()),
                Some(MysqlBase::Mariadb(gtids)) if self.snapshot_includes_gtids(gtids).await? => return Ok(()),
                Some(MysqlBase::Mariadb(_)) => sleep(COMMIT_POLL).await,
                Some(MysqlBase::File(_)) => return Err(TableError::NoGtids.into()),
            }
        }
    }

    async fn release_table_locks(&mut self, table: &TableDescription) -> Result<(), SourceError> {
        if !self.swaps.is_table_unchanged(&mut self.client, table).await? {
            return Err(TableError::Rewritten {
                table: table.name.to_string(),
            }
            .into());
        }
        self.client
            .query(READ, "ROLLBACK TO SAVEPOINT unlocked")
            .await
            .map_err(MysqlError::from)?;
        Ok(())
    }

    async fn try_roll_back_to_snapshot_savepoint(&mut self, error: &SourceError) -> bool {
        error.own().and_then(MysqlError::server_code).is_some()
            && self.client.query(READ, "ROLLBACK TO SAVEPOINT unlocked").await.is_ok()
    }

    async fn connect_lock_watch(&mut self, tables: &[&TableDescription]) -> Result<Box<dyn LockWatch>, SourceError> {
        Ok(Box::new(
            MysqlLockWatch::connect(&self.endpoint, &mut self.client, tables).await?,
        ))
    }

    /// A new server reports a purged binlog as soon as it begins to load a dump, long before it has the rows.
    async fn has_history(
        &mut self,
        saved: &Checkpoint,
        _dated: &[(&TableDescription, TimeColumn)],
        _rows_before: &(dyn Fn(LogCoordinates) -> RowsBeforeGap + Sync),
        _before: &mut RowsBeforeGap,
    ) -> Result<bool, SourceError> {
        let LogPosition::Mysql(saved) = saved.log_position() else {
            return Ok(false);
        };
        let (name, expected) = match &saved.server.uuid {
            Some(uuid) => ("server_uuid", uuid.to_string()),
            None => ("server_id", saved.server.id.to_string()),
        };
        let mut found = None;
        let statement = format!("SHOW GLOBAL VARIABLES LIKE '{name}'");
        self.for_each_row(&statement, &mut |mut cells| found = cells.pop().flatten())
            .await?;
        Ok(found.as_deref() == Some(expected.as_bytes()))
    }

    /// A stopped channel counts too, because somebody may start it again.
    async fn may_receive_replicated_rows(&mut self, _tables: &[TableDescription]) -> Result<bool, SourceError> {
        Ok(ReplicationStatus::query(&mut self.client).await?.role() == ReplicationRole::Replica)
    }

    async fn find_cascading_foreign_keys(
        &mut self,
        tables: &[TableDescription],
    ) -> Result<Vec<Option<String>>, SourceError> {
        Ok(self.search_foreign_keys(tables).await?)
    }

    async fn write_rows(
        &mut self,
        table: &TableDescription,
        writes: &[RowWrite],
        zone: Offset,
    ) -> Result<WriteOutcome, SourceError> {
        self.write_and_commit(table, writes, zone).await
    }

    async fn rehearse_updates(&mut self, updates: &[(&TableDescription, RowWrite)]) -> Result<(), SourceError> {
        // No trigger fires without a row, and the binlog gets nothing.
        for (table, update) in updates {
            self.update_free_rows(table, update, &[], Offset::UTC).await?;
        }
        Ok(())
    }

    async fn describe_update_rules(&mut self, tables: &[&TableDescription]) -> Result<Vec<UpdateRules>, SourceError> {
        let mut rules = Vec::new();
        for table in tables {
            rules.push(self.query_update_rules(table).await?);
        }
        Ok(rules)
    }

    async fn close(self: Box<Self>) {
        self.client.close().await;
        if let Some((writer, _)) = self.writer {
            writer.close().await;
        }
    }

    fn can_hide_tables(&self) -> bool {
        true
    }

    async fn list_tables_hidden_from_user(&mut self, seen: &[TableDescription]) -> Result<Vec<String>, SourceError> {
        let named = self
            .selector
            .table_patterns()
            .filter(|pattern| pattern.is_literal())
            .map(|pattern| pattern.as_str());
        let unseen: Vec<_> = named
            .filter(|name| name.contains('.') && !seen.iter().any(|table| table.matches_name_in_log(name)))
            .collect();
        let mut hidden = Vec::new();
        for name in unseen {
            let mut catalog = SchemaConnection::connect(&self.endpoint).await?;
            hidden.extend(matches!(catalog.query_table(name).await?, TablePresence::Hidden).then(|| name.to_owned()));
            catalog.close().await;
        }
        Ok(hidden)
    }

    async fn warnings_of_unseen_matches(&mut self) -> Result<Vec<Diagnosis>, SourceError> {
        const TABLE_ACCESS_DENIED: u16 = 1142;
        // A name without a database matches in each database.
        let is_open = |pattern: &&NamePattern| !pattern.is_literal() || !pattern.as_str().contains('.');
        let mut warnings = Vec::new();
        for pattern in self.selector.table_patterns().filter(is_open) {
            // The server admits that a table is missing only to a user who could read it.
            let (schema, table) = pattern.to_sql_like_patterns();
            let missing = quoted_table_name(&format!("{schema}.{table}").replace('%', "zq9"));
            let probe = format!("SELECT * FROM {missing} LIMIT 0");
            match self.client.query("test the user's privileges", &probe).await {
                Err(MysqlClientError::Server { source, .. }) if source.code == TABLE_ACCESS_DENIED => warnings.push(
                    diagnosis!(
                        "`{}` can match tables that the DSN's user may not read. The server hides them, so the \
                         backfill leaves their rows out",
                        pattern.as_str()
                    )
                    .with_remedy(format!(
                        "before the first start, run GRANT SELECT ON `{schema}`.* TO {ACCOUNT}"
                    )),
                ),
                Ok(_) | Err(MysqlClientError::Server { .. }) => {}
                Err(error) => return Err(MysqlError::from(error).into()),
            }
        }
        Ok(warnings)
    }

    async fn find_table_without_storage(&mut self) -> Result<Option<String>, SourceError> {
        let tables = coverage::list_tables_with_retries(&mut self.client, &self.selector).await?;
        coverage::require_known_engines(&tables)?;
        let is_wanted = |table: &&ListedTable| table.selection.is_some() && has_engine(table, "BLACKHOLE");
        Ok(tables.iter().find(is_wanted).map(ListedTable::full_name))
    }

    fn require_snapshot_support(&self) -> Result<(), TableError> {
        (self.facts.gtids != LogGtids::Off)
            .then_some(())
            .ok_or(TableError::NoGtids)
    }

    /// While the binlog is on, MariaDB keeps a transaction's table locks after `ROLLBACK TO SAVEPOINT`.
    fn keeps_locks_until_snapshot_ends(&self) -> bool {
        self.facts.flavor == Flavor::Mariadb
    }

    /// MySQL cannot sort rows with large JSON documents.
    fn is_failed_sort(&self, error: &SourceError) -> bool {
        const OUT_OF_SORT_MEMORY: u16 = 1038;
        error.own().and_then(MysqlError::server_code) == Some(OUT_OF_SORT_MEMORY)
    }

    async fn find_obstacle_to_horizons(&mut self) -> Result<Option<Diagnosis>, SourceError> {
        Ok(match horizon::query_open_transactions(&mut self.client).await? {
            TransactionList::Useless(reason) => Some(reason),
            TransactionList::Current(_) | TransactionList::Unknown => None,
        })
    }

    /// Finds a horizon that every later end of the binlog has reached. `None` if a transaction stays open for long, or if
    /// the server does not list them. The `keys` must exist already.
    async fn wait_for_horizon(&mut self, keys: HighestKeys) -> Result<Option<Horizon>, SourceError> {
        // InnoDB renews its list only after a tenth of a second without a reader.
        const POLL_INTERVAL: Duration = Duration::from_millis(200);
        const LOOKS: usize = 15;
        let watch = HorizonWatch::new(Arc::new(Horizons {
            keys,
            ..Horizons::default()
        }));
        for _ in 0..LOOKS {
            sleep(POLL_INTERVAL).await;
            match horizon::query_open_transactions(&mut self.client).await? {
                TransactionList::Current(open) => watch.report(open, LogCoordinates::default()),
                TransactionList::Unknown => {}
                TransactionList::Useless(_) => break,
            }
            if let Some(horizon) = watch.take_horizon() {
                return Ok(Some(horizon));
            }
        }
        Ok(None)
    }
}
