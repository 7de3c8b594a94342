//! Lists a database's tables for `tailpost init`, and reads a few rows.

mod setup;

use std::sync::Arc;

use async_trait::async_trait;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use rustls::ClientConfig;
use tailpost_clients::postgres::PostgresClientError;
use tailpost_clients::postgres::endpoint::{PostgresEndpoint, session_attrs_to_try};
use tailpost_clients::tls;
use tailpost_config::{PostgresDsn, SourceConfig};
use tailpost_source::contract::DatabaseDiscovery;
use tailpost_source::discovery::{
    DiscoveredSourceSettings, FirstStart, FoundColumn, FoundTable, NEW_OUTBOX, OutboxPlan, RowGroup, ServerSetup,
    StoredType,
};
use tailpost_source::{SourceError, SqlDialect};
use tokio_postgres::error::SqlState;

use super::OLDEST_VERSION;
use super::connection::control::{
    ControlConnection, check_target_session_attrs, column_value, first_cell, quote_identifier,
};
use super::error::PostgresError;
use super::moving_rows::UpdatedPartitionKey;
use super::publication::catalog::GENERATED_COLUMNS;
use super::unique_indexes::query_unique_indexes;

/// `$1` says whether the log can have stored generated columns. A domain counts as its base type.
const COLUMNS: &str = "
SELECT n.nspname::text, c.relname::text, a.attname::text, CASE b.typtype WHEN 'e' THEN 'enum' ELSE b.typname::text END, NOT a.attnotnull,
    EXISTS (SELECT FROM pg_index i WHERE i.indrelid = c.oid AND i.indisunique AND i.indisvalid AND i.indnkeyatts = 1 AND i.indkey[0] = a.attnum AND i.indpred IS NULL),
    a.attidentity <> '' OR EXISTS (
        SELECT FROM pg_attrdef f JOIN pg_depend d ON (d.classid, d.objid) = ('pg_attrdef'::regclass, f.oid) JOIN pg_sequence s ON s.seqrelid = d.refobjid
        WHERE (f.adrelid, f.adnum) = (c.oid, a.attnum)),
    a.attgenerated = '' OR a.attgenerated = 's' AND $1, EXISTS (SELECT FROM pg_inherits WHERE inhrelid = c.oid),
    EXISTS (SELECT FROM pg_index WHERE indrelid = c.oid AND indisprimary),
    pg_stat_get_tuples_deleted(c.oid) > 0 OR EXISTS (SELECT FROM pg_inherits WHERE inhparent = c.oid AND pg_stat_get_tuples_deleted(inhrelid) > 0),
    coalesce((SELECT pg_get_expr(adbin, 0) FROM pg_attrdef WHERE (adrelid, adnum) = (c.oid, a.attnum) AND a.attgenerated = ''), ''),
    ARRAY(SELECT enumlabel::text FROM pg_enum WHERE enumtypid = b.oid)
FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace JOIN pg_attribute a ON a.attrelid = c.oid
    JOIN pg_type t ON t.oid = a.atttypid JOIN pg_type b ON b.oid = coalesce(nullif(t.typbasetype, 0), t.oid)
WHERE c.relkind IN ('r', 'p') AND NOT c.relispartition AND n.nspname !~ '^(pg_|information_schema$)'
    AND a.attnum > 0 AND NOT a.attisdropped
ORDER BY 1, 2, a.attnum";

pub struct PostgresDiscovery {
    pub(crate) dsn: PostgresDsn,
    pub(crate) database: String,
    control: ControlConnection,
    endpoint: PostgresEndpoint,
    tls: Arc<ClientConfig>,
}

impl PostgresDiscovery {
    pub async fn connect(dsn: &PostgresDsn) -> Result<Self, PostgresError> {
        let mut failure = PostgresError::Client(PostgresClientError::Closed);
        for wanted in session_attrs_to_try(dsn) {
            for endpoint in PostgresEndpoint::list_from_dsn(dsn) {
                failure = match Box::pin(Self::connect_to(dsn, endpoint)).await {
                    Ok(server) => match check_target_session_attrs(wanted, server.control.is_in_recovery().await?) {
                        Ok(()) => return Ok(server),
                        Err(error) => error,
                    },
                    Err(error) => error,
                };
            }
        }
        Err(failure)
    }

    async fn connect_to(dsn: &PostgresDsn, endpoint: PostgresEndpoint) -> Result<Self, PostgresError> {
        let tls = tls::client_config(&dsn.ssl, tls::LIBPQ)?;
        let control = ControlConnection::connect(dsn, &endpoint, &tls).await?;
        if control.version() < OLDEST_VERSION {
            return Err(PostgresError::Version {
                found: control.query_setting("server_version").await?,
            });
        }
        Ok(Self {
            dsn: dsn.clone(),
            database: control.query_database_name().await?,
            control,
            endpoint,
            tls,
        })
    }

    /// Returns the error code if the server refuses the query, or ends it at the time limit.
    async fn read_rows(
        &self,
        query: &str,
        take: &mut (dyn FnMut(Vec<Option<Bytes>>) + Send),
    ) -> Result<Option<String>, PostgresError> {
        const ACTION: &str = "read a few rows of the outbox";
        const BEGIN: &str = "BEGIN READ ONLY; SET LOCAL statement_timeout = '5s'; SET LOCAL DateStyle = ISO";
        self.control.execute(ACTION, BEGIN).await?;
        let refusal = match self.control.for_each_row(ACTION, query, take).await {
            Ok(_) => None,
            Err(PostgresError::Client(PostgresClientError::Server { source, .. })) => Some(source.code.clone()),
            Err(error) => return Err(error),
        };
        self.control.execute(ACTION, "ROLLBACK").await?;
        Ok(refusal)
    }
}

fn classify_column_type(name: &str) -> StoredType {
    match name {
        "json" | "jsonb" => StoredType::Json,
        "hstore" => StoredType::Map,
        "varchar" | "bpchar" | "name" | "enum" | "ltree" | "ulid" => StoredType::ShortText,
        "text" | "citext" | "xml" => StoredType::LongText,
        "bytea" => StoredType::Binary,
        "oid" => StoredType::LargeObject,
        "uuid" => StoredType::Uuid,
        "int2" | "int4" | "int8" | "numeric" => StoredType::Integer,
        "bool" => StoredType::Boolean,
        "_text" | "_varchar" => StoredType::TextArray,
        "_bytea" => StoredType::BinaryArray,
        "timestamptz" => StoredType::Instant,
        "timestamp" => StoredType::LocalTime,
        _ => StoredType::Other,
    }
}

#[async_trait]
impl DatabaseDiscovery for PostgresDiscovery {
    fn database_name(&self) -> Option<&str> {
        Some(&self.database)
    }

    fn preferred_schema(&self) -> Option<&str> {
        self.dsn.schema.as_deref()
    }

    fn dialect(&self) -> Option<SqlDialect> {
        Some(SqlDialect::Postgres)
    }

    async fn list_tables(&mut self) -> Result<Vec<FoundTable>, SourceError> {
        const ACTION: &str = "list the database's tables";
        let logs_generated = self.control.version() >= GENERATED_COLUMNS;
        let mut tables = Vec::new();
        for row in self.control.query_rows(ACTION, COLUMNS, &[&logs_generated]).await? {
            let column = FoundColumn {
                name: column_value(&row, 2, ACTION)?,
                stored_as: classify_column_type(column_value(&row, 3, ACTION)?),
                is_nullable: column_value(&row, 4, ACTION)?,
                is_unique: column_value(&row, 5, ACTION)?,
                is_counter: column_value(&row, 6, ACTION)?,
                default: FoundColumn::parse_default(column_value(&row, 11, ACTION)?),
                labels: column_value(&row, 12, ACTION)?,
                samples: Vec::new(),
            };
            let table = FoundTable::reuse_last_or_append_table(
                &mut tables,
                column_value(&row, 0, ACTION)?,
                column_value(&row, 1, ACTION)?,
            );
            let is_logged: bool = column_value(&row, 7, ACTION)?;
            table.is_child = column_value(&row, 8, ACTION)?;
            table.allows_backfill = column_value(&row, 9, ACTION)?;
            table.has_deleted_rows = column_value(&row, 10, ACTION)?;
            if is_logged {
                table.columns.push(column);
            } else {
                table.unlogged_columns.push(column.name);
            }
        }
        for UpdatedPartitionKey { root, column, .. } in UpdatedPartitionKey::read_all(&self.control).await? {
            if let Some(table) = tables
                .iter_mut()
                .find(|table| table.schema == root.schema && table.name == root.name)
            {
                table.updated_partition_column = Some(column);
            }
        }
        Ok(tables)
    }

    async fn read_sample_rows(&mut self, table: &mut FoundTable) -> Result<(), SourceError> {
        const LENGTH: usize = FoundColumn::SAMPLE_LENGTH;
        const ACTION: &str = "find the table";
        let sql = "SELECT c.oid FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace WHERE nspname = $1 AND relname = $2";
        let rows = self
            .control
            .query_rows(ACTION, sql, &[&table.schema, &table.name])
            .await?;
        let indexes = query_unique_indexes(&self.control, &[first_cell(&rows, ACTION)?]).await?;
        table.unique_indexes = indexes.into_values().flatten().collect();
        let query = table.sample_rows_sql(quote_identifier, |column, stored_as| match stored_as {
            StoredType::Binary => format!("translate(encode(substr({column}, 1, {LENGTH}), 'base64'), chr(10), '')"),
            _ => format!("left({column}::text, {LENGTH})"),
        });
        let refusal = self.read_rows(&query, &mut |row| table.push_sample_row(row)).await?;
        table.is_read_denied = refusal.is_some_and(|code| code == SqlState::INSUFFICIENT_PRIVILEGE.code());
        let binary = table
            .columns
            .iter_mut()
            .filter(|column| column.stored_as == StoredType::Binary);
        for sample in binary.flat_map(|column| &mut column.samples).flatten() {
            *sample = STANDARD.decode(&sample).unwrap_or_default().into();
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
        let mut rows = Vec::new();
        let query = table.row_groups_sql(quote_identifier, status, time, condition);
        self.read_rows(&query, &mut |row| rows.push(row)).await?;
        Ok(rows.iter().filter_map(|row| RowGroup::from_cells(row)).collect())
    }

    async fn query_source_settings(&mut self, outbox: &OutboxPlan) -> Result<DiscoveredSourceSettings, SourceError> {
        let mut settings = DiscoveredSourceSettings::for_table(outbox, None, FirstStart::NewSlot);
        settings.pattern_names_database = false;
        if let OutboxPlan::New(_) = outbox {
            (settings.outbox_key, settings.pattern) = ("prefixes", NEW_OUTBOX.to_owned());
        }
        Ok(settings)
    }

    async fn plan_setup(
        &mut self,
        source: &SourceConfig,
        outbox: &OutboxPlan,
        has_backfill: bool,
        marked_columns: &[String],
    ) -> Result<ServerSetup, SourceError> {
        let SourceConfig::Postgres(config) = source else {
            unreachable!("the source has the DSN's type")
        };
        Ok(self
            .list_missing_setup(config, outbox, has_backfill, marked_columns)
            .await?)
    }
}
