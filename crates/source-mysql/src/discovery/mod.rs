//! Lists a database's tables for `tailpost init`, and reads a few rows.

mod setup;

use async_trait::async_trait;
use bytes::Bytes;
use tailpost_clients::mysql::MysqlClientError;
use tailpost_clients::mysql::account::query_user_at_host;
use tailpost_clients::mysql::client::MysqlClient;
use tailpost_config::{MysqlDsn, SourceConfig};
use tailpost_source::contract::DatabaseDiscovery;
use tailpost_source::discovery::{
    DiscoveredSourceSettings, FirstStart, FoundColumn, FoundTable, OutboxPlan, RowGroup, ServerSetup, StoredType,
};
use tailpost_source::{SourceError, SqlDialect};

use super::connection::endpoint::MysqlEndpoint;
use super::connection::server::{Flavor, flavor_from_version, query_binlog_files, quote_literal};
use super::connection::unique_indexes::query_unique_indexes;
use super::error::MysqlError;

pub struct MysqlDiscovery {
    pub(crate) database: Option<String>,
    /// The node that answered, if the server is in a Galera cluster.
    pub(crate) galera_node: Option<String>,
    /// The user as a GRANT statement names it.
    account: String,
    client: MysqlClient,
    endpoint: MysqlEndpoint,
}

impl MysqlDiscovery {
    pub async fn connect(dsn: &MysqlDsn) -> Result<Self, MysqlError> {
        // The server refuses a login to a database in which the user has no privilege yet.
        let mut dsn = dsn.clone();
        let database = dsn.database.take();
        let mut connected = MysqlEndpoint::connect_to_first_usable(&dsn, None).await;
        let galera_node = connected.as_ref().err().and_then(galera_node_from_error);
        if galera_node.is_some() {
            connected = MysqlEndpoint::connect_to_first_usable(&dsn, galera_node.as_deref()).await;
        }
        let (endpoint, mut client) = connected?;
        flavor_from_version(client.version())?;
        client
            .query("set the connection's time zone", "SET SESSION time_zone = '+00:00'")
            .await?;
        if let Some(database) = &database {
            const NO_PRIVILEGE: u16 = 1044;
            match client
                .query("open the database", &format!("USE {}", quote_name(database)))
                .await
            {
                Err(MysqlClientError::Server { source, .. }) if source.code == NO_PRIVILEGE => {}
                opened => drop(opened?),
            }
        }
        let account = Box::pin(query_user_at_host(&dsn))
            .await
            .ok_or(MysqlClientError::Closed)?;
        Ok(Self {
            account,
            database,
            galera_node,
            client,
            endpoint,
        })
    }

    /// The server counts no deletes for an ordinary user. But a table must have lost rows if it is empty after a write,
    /// or if its counter begins above the highest usual offset.
    async fn shows_deleted_rows(&mut self, table: &FoundTable) -> Result<bool, MysqlError> {
        let counter = table.columns.iter().find(|column| column.is_counter);
        let query = match counter.filter(|_| table.has_samples()) {
            Some(counter) => format!(
                "SELECT MIN({}) > @@auto_increment_increment FROM {}.{}",
                quote_name(&counter.name),
                quote_name(&table.schema),
                quote_name(&table.name)
            ),
            None if table.has_samples() => return Ok(false),
            None => format!(
                "SELECT UPDATE_TIME IS NOT NULL OR AUTO_INCREMENT > 1 FROM information_schema.TABLES \
                 WHERE TABLE_SCHEMA = {} AND TABLE_NAME = {}",
                quote_literal(&table.schema),
                quote_literal(&table.name)
            ),
        };
        // MySQL keeps these figures for a day by default. MariaDB refuses this statement, and needs none.
        self.read_rows("SET SESSION information_schema_stats_expiry = 0")
            .await?;
        Ok(self.read_rows(&query).await?.concat() == [Some("1".into())])
    }

    /// Gives no rows if the server refuses the query.
    async fn read_rows(&mut self, query: &str) -> Result<Vec<Vec<Option<Bytes>>>, MysqlError> {
        let mut rows = Vec::new();
        let mut take = |row| rows.push(row);
        match self
            .client
            .for_each_row("read a few rows of the outbox", query, &mut take)
            .await
        {
            Ok(()) | Err(MysqlClientError::Server { .. }) => Ok(rows),
            Err(error) => Err(error.into()),
        }
    }

    pub(crate) async fn has_gtids(&mut self) -> Result<bool, MysqlError> {
        // MariaDB always has GTIDs, and refuses this query.
        let rows = self.read_rows("SELECT @@GLOBAL.gtid_mode").await?;
        Ok(rows.iter().flatten().flatten().all(|mode| mode == "ON"))
    }

    /// Prefers GTIDs, which need no privilege and stay valid after a failover.
    pub(crate) async fn query_log_end(&mut self) -> Result<FirstStart, MysqlError> {
        let statement = match flavor_from_version(self.client.version())? {
            Flavor::Mysql => "SELECT IF(@@GLOBAL.gtid_mode = 'ON', @@GLOBAL.gtid_executed, '')",
            Flavor::Mariadb => "SELECT @@GLOBAL.gtid_binlog_pos",
        };
        let rows = self.client.query("read the server's GTIDs", statement).await?;
        if let Some(gtids) = rows.into_iter().flatten().flatten().find(|gtids| !gtids.is_empty()) {
            return Ok(FirstStart::AfterGtids(gtids.replace('\n', "")));
        }
        match query_binlog_files(&mut self.client).await {
            Ok(mut files) => Ok(files.pop().map_or(FirstStart::WholeLog, FirstStart::InFile)),
            Err(MysqlError::Client(MysqlClientError::Server { .. })) => Ok(FirstStart::WholeLog),
            Err(error) => Err(error),
        }
    }
}

fn galera_node_from_error(error: &MysqlError) -> Option<String> {
    match error {
        MysqlError::Galera { node } => Some(node.clone()),
        MysqlError::NoServer { tried } => tried.iter().find_map(|server| galera_node_from_error(&server.error)),
        _ => None,
    }
}

fn quote_name(name: &str) -> String {
    format!("`{}`", name.replace('`', "``"))
}

fn enum_labels(column_type: &str) -> Vec<String> {
    let list = column_type
        .strip_prefix("enum('")
        .and_then(|rest| rest.strip_suffix("')"));
    Vec::from_iter(list.iter().flat_map(|list| list.split("','")).map(str::to_owned))
}

fn classify_column_type(column_type: &str) -> StoredType {
    match column_type.split(['(', ' ']).next().unwrap_or_default() {
        "json" => StoredType::Json,
        "char" | "varchar" | "enum" | "tinytext" => StoredType::ShortText,
        "text" | "mediumtext" | "longtext" => StoredType::LongText,
        "uuid" => StoredType::Uuid,
        _ if column_type.ends_with("binary(16)") => StoredType::Uuid,
        "binary" | "varbinary" | "tinyblob" | "blob" | "mediumblob" | "longblob" => StoredType::Binary,
        "tinyint" | "smallint" | "mediumint" | "int" | "bigint" | "decimal" => StoredType::Integer,
        "bit" if column_type == "bit(1)" => StoredType::Boolean,
        "timestamp" => StoredType::Instant,
        "datetime" => StoredType::LocalTime,
        _ => StoredType::Other,
    }
}

#[async_trait]
impl DatabaseDiscovery for MysqlDiscovery {
    fn database_name(&self) -> Option<&str> {
        self.database.as_deref()
    }

    fn dialect(&self) -> Option<SqlDialect> {
        Some(SqlDialect::Mysql)
    }

    async fn list_tables(&mut self) -> Result<Vec<FoundTable>, SourceError> {
        let in_scope = match &self.database {
            Some(database) => format!("TABLE_SCHEMA = {}", quote_literal(database)),
            None => "TABLE_SCHEMA NOT IN ('mysql', 'sys', 'information_schema', 'performance_schema')".to_owned(),
        };
        // A table that keeps no rows enforces no key, and its counter restarts. The window function has a column of its
        // own, because MariaDB gives NULL for it inside a condition.
        let statement = format!(
            "SELECT c.TABLE_SCHEMA, c.TABLE_NAME, COLUMN_NAME, COLUMN_TYPE, IS_NULLABLE = 'YES', \
               IF(keeps_rows, COLUMN_KEY, ''), \
               SUM(COLUMN_KEY = 'PRI') OVER (PARTITION BY c.TABLE_SCHEMA, c.TABLE_NAME), \
               keeps_rows AND EXTRA LIKE '%auto_increment%', COLUMN_DEFAULT, is_innodb \
             FROM information_schema.COLUMNS c JOIN ( \
               SELECT DISTINCT TABLE_SCHEMA, TABLE_NAME, ENGINE NOT IN ('BLACKHOLE', 'MEMORY') AS keeps_rows, \
                 ENGINE = 'InnoDB' AS is_innodb \
               FROM information_schema.TABLES WHERE {in_scope} AND TABLE_TYPE IN ('BASE TABLE', 'SYSTEM VERSIONED') \
             ) t USING (TABLE_SCHEMA, TABLE_NAME) WHERE c.{in_scope} \
             ORDER BY CAST(c.TABLE_SCHEMA AS BINARY), CAST(c.TABLE_NAME AS BINARY), ORDINAL_POSITION"
        );
        let mut tables = Vec::new();
        for row in self
            .client
            .query("list the database's tables", &statement)
            .await
            .map_err(MysqlError::from)?
        {
            let mut cells = row.into_iter();
            let [
                schema,
                table,
                name,
                column_type,
                nullable,
                key,
                primary_columns,
                counter,
                default,
                is_innodb,
            ] = std::array::from_fn(|_| cells.next().flatten().unwrap_or_default());
            let column = FoundColumn {
                name,
                stored_as: classify_column_type(&column_type),
                is_nullable: nullable == "1",
                is_unique: key == "UNI" || (key == "PRI" && primary_columns == "1"),
                is_counter: counter == "1",
                default: FoundColumn::parse_default(&default),
                labels: enum_labels(&column_type),
                samples: Vec::new(),
            };
            let table = FoundTable::reuse_last_or_append_table(&mut tables, schema, table);
            table.allows_backfill = is_innodb == "1" && primary_columns != "0";
            table.columns.push(column);
        }
        Ok(tables)
    }

    async fn read_sample_rows(&mut self, table: &mut FoundTable) -> Result<(), SourceError> {
        let query = table.sample_rows_sql(quote_name, |column, stored_as| match stored_as {
            StoredType::Other => "NULL".to_owned(),
            _ => format!("LEFT({column}, {})", FoundColumn::SAMPLE_LENGTH),
        });
        for row in self.read_rows(&query).await? {
            table.push_sample_row(row);
        }
        table.has_deleted_rows = self.shows_deleted_rows(table).await?;
        // A BLACKHOLE table has no unique column, and no conflicts.
        if table.allows_backfill || table.columns.iter().any(|column| column.is_unique) {
            table.unique_indexes = query_unique_indexes(&mut self.client, &[(&table.schema, &table.name)])
                .await?
                .concat();
        }
        Ok(())
    }

    async fn count_row_groups(
        &mut self,
        table: &FoundTable,
        status: Option<&str>,
        time: Option<&str>,
        condition: &str,
    ) -> Result<Vec<RowGroup>, SourceError> {
        let rows = self
            .read_rows(&table.row_groups_sql(quote_name, status, time, condition))
            .await?;
        Ok(rows.iter().filter_map(|row| RowGroup::from_cells(row)).collect())
    }

    async fn plan_setup_if_read_access_denied(
        &mut self,
        table: Option<&str>,
    ) -> Result<Option<ServerSetup>, SourceError> {
        Ok(self.plan_grant_to_read(table).await?)
    }

    async fn query_source_settings(&mut self, outbox: &OutboxPlan) -> Result<DiscoveredSourceSettings, SourceError> {
        let start = self.query_log_end().await?;
        Ok(DiscoveredSourceSettings {
            galera_node: self.galera_node.clone(),
            allows_backfill: self.has_gtids().await?,
            ..DiscoveredSourceSettings::for_table(outbox, self.database_name(), start)
        })
    }

    async fn plan_setup(
        &mut self,
        _source: &SourceConfig,
        outbox: &OutboxPlan,
        _has_backfill: bool,
        marked_columns: &[String],
    ) -> Result<ServerSetup, SourceError> {
        Ok(self.list_missing_setup(outbox, marked_columns).await?)
    }

    async fn close(self: Box<Self>) {
        self.client.close().await;
    }
}
