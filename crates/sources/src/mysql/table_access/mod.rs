//! Reads and deletes the rows of the selected tables.

mod delete;
pub(super) mod lock_watch;
mod swap_watch;

use std::sync::Arc;
use std::time::Duration;

use lock_watch::MysqlLockWatch;
use swap_watch::TableSwapDetector;
use tailpost_base::config;
use tailpost_base::config::NamePattern;
use tailpost_base::model::event::SelectedAs;
use tailpost_base::model::position::gtid::MariadbGtids;
use tailpost_base::model::position::{
    BinlogCoordinates, DatabaseKind, DescribedColumn, HighestKeys, Horizon, Horizons, LogCoordinates, MysqlBase,
    Position,
};
use tailpost_base::model::row::{Column, ColumnKind, Table};
use tailpost_io::clients::mysql::MysqlClientError;
use tailpost_io::clients::mysql::client::MysqlClient;
use tokio::time::sleep;

use super::connection::endpoint::MysqlEndpoint;
use super::connection::server::{
    Flavor, LogGtids, MysqlServerInfo, ServerVariables, has_run_xa_transactions, query_binlog_files, query_gtids_at,
    quote_literal,
};
use super::error::MysqlError;
use super::history::schema::{SchemaConnection, TablePresence, quoted_table_name};
use super::monitor::coverage::{self, ListedTable};
use super::monitor::horizon::{self, TransactionList};
use crate::SourceError;
use crate::horizons::HorizonWatch;
use crate::mysql::connection::role::{ReplicationRole, query_replication_role};
use crate::select::ChangeSelector;
use crate::sql::{CatalogColumn, ColumnUse, LogEnd, QueryRow, SqlDialect, TableDescription, TableError};
use crate::type_name::parse_declared_type;

const READ: &str = "read a table's rows";
const COMMIT_POLL: Duration = Duration::from_millis(50);

/// Values get the same text as in the binlog. READ COMMITTED keeps a DELETE from locking the gaps between rows, into which
/// the application inserts.
const SETTINGS: [&str; 3] = [
    "SET NAMES utf8mb4",
    "SET SESSION time_zone = '+00:00', sql_mode = '', autocommit = 1, innodb_lock_wait_timeout = 1, \
     sql_select_limit = 18446744073709551615, \
     wait_timeout = 86400 /*!50708 , max_execution_time = 0 */ /*M! , max_statement_time = 0, innodb_lock_wait_timeout = 0 */",
    "SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED",
];

pub(crate) struct MysqlTableConnection {
    client: MysqlClient,
    endpoint: MysqlEndpoint,
    facts: MysqlServerInfo,
    selector: ChangeSelector,
    swaps: TableSwapDetector,
}

impl MysqlTableConnection {
    pub(crate) async fn connect(config: &config::MysqlSourceConfig) -> Result<Self, MysqlError> {
        let (endpoint, mut client) =
            MysqlEndpoint::connect_to_first_usable(&config.dsn, config.galera_node.as_deref()).await?;
        let facts = MysqlServerInfo::query(&mut client).await?;
        for statement in SETTINGS {
            client
                .query("prepare the connection for reading rows", statement)
                .await?;
        }
        Ok(Self {
            selector: ChangeSelector::for_mysql(config).with_name_case(facts.variables.name_case()),
            client,
            endpoint,
            facts,
            swaps: TableSwapDetector::default(),
        })
    }

    pub(crate) fn is_primary(&self) -> bool {
        self.facts.variables.accepts_writes()
    }

    /// A stopped channel counts too, because somebody may start it again.
    pub(crate) async fn has_replication_channel(&mut self) -> Result<bool, MysqlError> {
        Ok(query_replication_role(&mut self.client).await? == ReplicationRole::Replica)
    }

    pub(crate) fn database_kind(&self) -> DatabaseKind {
        match self.facts.flavor {
            Flavor::Mysql => DatabaseKind::Mysql,
            Flavor::Mariadb => DatabaseKind::Mariadb,
        }
    }

    pub(crate) async fn limit_query_time(&mut self, limit: Duration) -> Result<(), MysqlError> {
        let seconds = limit.as_secs();
        let millis = limit.as_millis();
        let statement = format!(
            "SET SESSION lock_wait_timeout = {seconds} /*!50708 , max_execution_time = {millis} */ \
             /*M! , max_statement_time = {seconds} */"
        );
        Ok(self.client.query(READ, &statement).await.map(drop)?)
    }

    pub(crate) fn has_gtids(&self) -> bool {
        self.facts.gtids != LogGtids::Off
    }

    pub(crate) async fn close(self) {
        self.client.close().await;
    }

    pub(crate) async fn describe_selected_tables(&mut self) -> Result<Vec<TableDescription>, MysqlError> {
        let mut catalog = SchemaConnection::connect(&self.endpoint).await?;
        let mut tables = Vec::new();
        for listed in coverage::list_tables_with_retries(&mut self.client, &self.selector).await? {
            let Some(selection) = listed.selection.filter(|_| !has_engine(&listed, "BLACKHOLE")) else {
                continue;
            };
            match catalog.query_table(&listed.full_name()).await? {
                TablePresence::There(present) => {
                    tables.push(self.describe_table(&listed, selection, &present.table.columns).await?);
                }
                TablePresence::Gone => {}
                TablePresence::Hidden => {
                    return Err(MysqlError::ColumnsHidden {
                        table: listed.full_name(),
                    });
                }
            }
        }
        catalog.close().await;
        Ok(tables)
    }

    pub(crate) async fn find_selected_blackhole_table(&mut self) -> Result<Option<String>, MysqlError> {
        let tables = coverage::list_tables_with_retries(&mut self.client, &self.selector).await?;
        let is_wanted = |table: &&ListedTable| table.selection.is_some() && has_engine(table, "BLACKHOLE");
        Ok(tables.iter().find(is_wanted).map(ListedTable::full_name))
    }

    pub(crate) async fn find_obstacle_to_horizons(&mut self) -> Result<Option<&'static str>, MysqlError> {
        Ok(match horizon::query_open_transactions(&mut self.client).await? {
            TransactionList::Useless(reason) => Some(reason),
            TransactionList::Current(_) | TransactionList::Unknown => None,
        })
    }

    /// Finds a horizon that every later end of the binlog has reached. `None` if a transaction stays open for long, or if
    /// the server does not list them. The `keys` must exist already.
    pub(crate) async fn wait_for_horizon(&mut self, keys: HighestKeys) -> Result<Option<Horizon>, MysqlError> {
        // InnoDB renews its list only after a tenth of a second without a reader.
        const PAUSE: Duration = Duration::from_millis(200);
        const LOOKS: usize = 15;
        let watch = HorizonWatch::new(Arc::new(Horizons {
            keys,
            ..Horizons::default()
        }));
        for _ in 0..LOOKS {
            sleep(PAUSE).await;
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

    async fn describe_table(
        &mut self,
        listed: &ListedTable,
        selection: SelectedAs,
        described: &[DescribedColumn],
    ) -> Result<TableDescription, MysqlError> {
        let (columns, mut stored): (Vec<Column>, Vec<CatalogColumn>) = described.iter().map(describe_column).unzip();
        let of_table = format!(
            "TABLE_SCHEMA = {} AND TABLE_NAME = {}",
            quote_literal(&listed.schema),
            quote_literal(&listed.name)
        );
        let statement = format!("SELECT COLUMN_NAME, lower(EXTRA) FROM information_schema.COLUMNS WHERE {of_table}");
        for row in self
            .client
            .query("read the columns that the server fills", &statement)
            .await?
        {
            let [Some(name), Some(extra)] = &row[..] else { continue };
            let Some(at) = columns.iter().position(|column| column.name == *name) else {
                continue;
            };
            stored[at].follows_updates = extra.contains("on update");
            if extra.contains("auto_increment") && columns[at].kind == ColumnKind::Integer {
                stored[at].usable_as = ColumnUse::Counter { is_in_blocks: false };
            }
        }
        let statement = format!(
            "SELECT COLUMN_NAME FROM information_schema.STATISTICS WHERE {of_table} AND INDEX_NAME = 'PRIMARY' \
             ORDER BY SEQ_IN_INDEX"
        );
        let order = self.client.query("read a table's primary key", &statement).await?;
        let order: Vec<String> = order.into_iter().flatten().flatten().collect();
        let mut key: Vec<usize> = (0..columns.len()).filter(|at| columns[*at].key).collect();
        key.sort_by_key(|at| order.iter().position(|name| *name == columns[*at].name));
        let obstacle = format!(
            "its storage engine has no snapshots. Remedy: run ALTER TABLE {} ENGINE = InnoDB",
            quoted_table_name(&listed.full_name())
        );
        Ok(TableDescription {
            dialect: SqlDialect::Mysql,
            name: listed.full_name().into(),
            quoted: quoted_table_name(&listed.full_name()),
            partitions: Vec::new(),
            selection,
            table: Arc::new(Table {
                database: listed.schema.clone(),
                schema: listed.schema.clone(),
                name: listed.name.clone(),
                keyed: !key.is_empty(),
                id_restarts: false,
                name_case: self.selector.name_case(),
                columns,
            }),
            columns: stored,
            key,
            key_index: (!order.is_empty()).then_some("PRIMARY"),
            hides_rows: false,
            hides_columns: self.has_unreadable_columns(listed).await?,
            published: None,
            obstacle: (!has_engine(listed, "InnoDB")).then_some(obstacle),
        })
    }

    /// The catalog lists only the columns on which the user has a right. `*` needs the right on all of them.
    async fn has_unreadable_columns(&mut self, listed: &ListedTable) -> Result<bool, MysqlError> {
        const DENIED: [u16; 2] = [1142, 1143];
        let statement = format!("SELECT * FROM {} LIMIT 0", quoted_table_name(&listed.full_name()));
        match self.client.query(READ, &statement).await {
            Err(MysqlClientError::Server { source, .. }) if DENIED.contains(&source.code) => Ok(true),
            answer => Ok(answer.map(|_| false)?),
        }
    }

    pub(crate) async fn find_inaccessible_tables(&self, seen: &[TableDescription]) -> Result<Vec<String>, MysqlError> {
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

    pub(crate) async fn warnings_of_unseen_matches(&mut self) -> Result<Vec<String>, MysqlError> {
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
                Err(MysqlClientError::Server { source, .. }) if source.code == TABLE_ACCESS_DENIED => warnings.push(format!(
                    "`{}` can match tables that the DSN's user may not read. The server hides them, so the backfill leaves \
                     their rows out. Remedy: before the first start, run GRANT SELECT ON `{schema}`.* to the DSN's user",
                    pattern.as_str()
                )),
                Ok(_) | Err(MysqlClientError::Server { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(warnings)
    }

    /// The binlog has the rows of an XA transaction at its XA PREPARE, and a snapshot only after its commit.
    pub(crate) async fn wait_for_prepared_transactions(&mut self) -> Result<(), MysqlError> {
        let mut awaited = match self.list_prepared_transactions().await {
            Err(MysqlError::Client(MysqlClientError::Server { source, .. })) if !source.is_transient() => {
                if has_run_xa_transactions(&mut self.client).await? {
                    tracing::warn!(
                        "the server runs XA transactions, and the backfill cannot wait for the prepared ones, so their \
                         rows may be missing. Remedy: run GRANT XA_RECOVER_ADMIN ON *.* for the DSN's user"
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

    async fn list_prepared_transactions(&mut self) -> Result<Vec<QueryRow>, MysqlError> {
        let mut ids = Vec::new();
        self.for_each_row("XA RECOVER", &mut |cells| ids.push(cells)).await?;
        Ok(ids)
    }

    pub(crate) async fn begin_snapshot(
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
                self.client.query(READ, statement).await?;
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

    pub(crate) async fn check_unchanged_and_unlock_table(
        &mut self,
        table: &TableDescription,
    ) -> Result<(), SourceError> {
        if !self.swaps.is_table_unchanged(&mut self.client, table).await? {
            return Err(TableError::Rewritten {
                table: table.name.to_string(),
            }
            .into());
        }
        self.client.query(READ, "ROLLBACK TO SAVEPOINT unlocked").await?;
        Ok(())
    }

    pub(crate) async fn try_roll_back_to_snapshot_savepoint(&mut self, error: &SourceError) -> bool {
        error.own().and_then(MysqlError::server_code).is_some()
            && self.client.query(READ, "ROLLBACK TO SAVEPOINT unlocked").await.is_ok()
    }

    /// While the binlog is on, MariaDB keeps a transaction's table locks after `ROLLBACK TO SAVEPOINT`.
    pub(crate) fn keeps_locks_until_snapshot_ends(&self) -> bool {
        self.facts.flavor == Flavor::Mariadb
    }

    pub(crate) async fn connect_lock_watch(
        &mut self,
        tables: &[&TableDescription],
    ) -> Result<MysqlLockWatch, MysqlError> {
        MysqlLockWatch::connect(&self.endpoint, &mut self.client, tables).await
    }

    pub(crate) async fn query_log_end(&mut self) -> Result<LogEnd, MysqlError> {
        self.facts.files = query_binlog_files(&mut self.client).await?;
        Ok(LogEnd::Binlog {
            server: self.facts.identity.clone(),
            place: self.facts.binlog_end().log_coordinates(),
        })
    }

    pub(crate) async fn for_each_row(
        &mut self,
        statement: &str,
        take: &mut (dyn FnMut(QueryRow) + Send),
    ) -> Result<(), MysqlError> {
        Ok(self.client.for_each_row(READ, statement, take).await?)
    }
}

fn has_engine(table: &ListedTable, name: &str) -> bool {
    table
        .engine
        .as_ref()
        .is_some_and(|engine| engine.eq_ignore_ascii_case(name))
}

/// Describes a column with the kind that the binlog's decoder gives it.
fn describe_column(described: &DescribedColumn) -> (Column, CatalogColumn) {
    let quoted = format!("`{}`", described.name.replace('`', "``"));
    let type_name = described.column_type.split(['(', ' ']).next().unwrap_or_default();
    let (kind, usable_as) = match type_name {
        "tinyint" | "smallint" | "mediumint" | "int" | "bigint" | "year" => (ColumnKind::Integer, ColumnUse::Order),
        "bit" => (ColumnKind::Binary, ColumnUse::Nothing),
        "decimal" => (ColumnKind::Numeric, ColumnUse::Order),
        "float" | "double" => (ColumnKind::Float, ColumnUse::Nothing),
        "json" => (ColumnKind::Json, ColumnUse::Nothing),
        "uuid" => (ColumnKind::Uuid, ColumnUse::Order),
        "date" => (ColumnKind::Text, ColumnUse::Date),
        "datetime" => (ColumnKind::Text, ColumnUse::LocalTime),
        "timestamp" => (ColumnKind::Text, ColumnUse::Time),
        "time" | "inet4" | "inet6" => (ColumnKind::Text, ColumnUse::Order),
        // These sort by their number, and compare by their text.
        "enum" | "set" => (ColumnKind::Text, ColumnUse::Nothing),
        _ if described.charset.is_some() => (ColumnKind::Text, ColumnUse::Order),
        _ => (ColumnKind::Binary, ColumnUse::Order),
    };
    // Each byte of latin1 is a character.
    let has_gaps = |charset: &String| !charset.starts_with("utf") && charset != "latin1";
    let is_converted =
        usable_as == ColumnUse::Order && !described.key && described.charset.as_ref().is_some_and(has_gaps);
    // The binlog has no leading zeros, and all digits of a float.
    let selected = if kind == ColumnKind::Float {
        format!("{quoted} * 1e0")
    } else if described.column_type.ends_with("zerofill") {
        format!("{quoted} + 0")
    } else if is_converted {
        // The server would write `?` for a byte that is no character. Such a text comes as its bytes, after the byte FF.
        let text = format!("CONVERT({quoted} USING utf8mb4)");
        format!(
            "IF(CHAR_LENGTH(REPLACE({text}, '?', '')) < CHAR_LENGTH(REPLACE({quoted}, '?', '')), \
                 CONCAT(X'FF', CAST({quoted} AS BINARY)), CAST({text} AS BINARY))"
        )
    } else {
        quoted.clone()
    };
    let column = Column {
        name: described.name.clone(),
        kind,
        declared: parse_declared_type(&described.column_type, DatabaseKind::Mysql),
        key: described.key,
    };
    let stored = CatalogColumn {
        quoted,
        selected,
        usable_as,
        is_widened: type_name == "float",
        follows_updates: false,
    };
    (column, stored)
}
