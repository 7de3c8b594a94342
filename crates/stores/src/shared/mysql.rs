//! The shared state in a table of MySQL or MariaDB.

use std::sync::Arc;

use rustls::ClientConfig;
use tailpost_clients::mysql::account::query_user_at_host;
use tailpost_clients::mysql::client::MysqlClient;
use tailpost_clients::mysql::{MysqlClientError, accepts_writes};
use tailpost_clients::tls;
use tailpost_config::{MysqlDsn, MysqlHost, StateTable};
use tailpost_core::delivery::{DeliveryError, DeliveryErrorKind};
use tailpost_core::report::finding::Finding;
use tailpost_core::report::sql::quote_mysql_literal;
use tailpost_core::report::{Failure, diagnosis};

use super::{DocumentCollection, LOCK_TIMEOUT, SharedStoreBackend, StoreContent, no_delete, no_primary, other_table};

const COLUMNS: &str = "(pipeline varchar(63) NOT NULL, kind varchar(32) NOT NULL, id bigint NOT NULL, owner varchar(64), \
                       document longtext, PRIMARY KEY (pipeline, kind, id)) \
                       ENGINE = InnoDB CHARACTER SET utf8mb4 COLLATE utf8mb4_bin";
const NO_SUCH_TABLE: u16 = 1146;
const DATABASE_DENIED: u16 = 1044;
const ACTION: &str = "run a statement";
const CHECKPOINT: &str = "checkpoint";
/// This SQL mode lets a backslash escape, as [`quote_mysql_literal`] needs it.
const SETTINGS: [&str; 3] = [
    "SET NAMES utf8mb4",
    "SET autocommit = 1",
    "SET sql_mode = 'STRICT_ALL_TABLES'",
];

#[derive(Debug)]
pub(super) struct MysqlStoreBackend {
    client: MysqlClient,
    /// The table's name for statements.
    table: String,
    /// The pipeline's name as a literal.
    pipeline: String,
}

impl MysqlStoreBackend {
    /// Connects to the first server that can be written to.
    pub(super) async fn connect(dsn: &MysqlDsn, table: &StateTable, pipeline: &str) -> Result<Self, DeliveryError> {
        let tls =
            tls::client_config(&dsn.ssl, tls::MYSQL).map_err(|error| DeliveryError::refused(error.diagnosis()))?;
        let mut last = DeliveryError::unavailable(no_primary());
        for host in &dsn.hosts {
            match Box::pin(connect_if_writable(dsn, host, &tls)).await {
                Ok(Some(client)) => {
                    return Ok(Self {
                        client,
                        table: table.quoted_name('`'),
                        pipeline: quote_mysql_literal(pipeline),
                    });
                }
                Ok(None) => {}
                Err(error) if error.is_transient() => last = DeliveryError::unavailable(error.diagnosis()),
                Err(ref error @ MysqlClientError::Server { ref source, .. }) if source.code == DATABASE_DENIED => {
                    last = to_delivery_error(error);
                }
                Err(error) => last = DeliveryError::refused(error.diagnosis()),
            }
        }
        Err(last)
    }

    /// Runs a statement, and returns the values of its result that are not NULL. `None` if the table is missing.
    async fn query(&mut self, sql: String) -> Result<Option<Vec<String>>, DeliveryError> {
        match self.client.query(ACTION, &sql).await {
            Ok(rows) => Ok(Some(rows.into_iter().flatten().flatten().collect())),
            Err(MysqlClientError::Server { source, .. }) if source.code == NO_SUCH_TABLE => Ok(None),
            Err(error) => Err(to_delivery_error(&error)),
        }
    }

    /// `read_only` does not stop an administrator, whose writes would stay on a demoted server.
    async fn require_primary(&mut self) -> Result<(), DeliveryError> {
        let is_primary = is_primary(&mut self.client)
            .await
            .map_err(|error| to_delivery_error(&error))?;
        is_primary
            .then_some(())
            .ok_or_else(|| DeliveryError::unavailable(no_primary()))
    }

    fn create_table_sql(&self) -> String {
        format!("CREATE TABLE IF NOT EXISTS {} {COLUMNS}", self.table)
    }

    fn upsert_sql(&self, kind: &str, column: &str, values: &[(i64, String)]) -> String {
        let (table, pipeline) = (&self.table, &self.pipeline);
        let row = |(id, value): &(i64, String)| format!("({pipeline}, '{kind}', {id}, {})", quote_mysql_literal(value));
        format!(
            "INSERT INTO {table} (pipeline, kind, id, {column}) VALUES {} \
             ON DUPLICATE KEY UPDATE {column} = VALUES({column})",
            Vec::from_iter(values.iter().map(row)).join(", ")
        )
    }

    /// Sets one column of the rows with these ids. Creates the rows and the table if they are missing.
    async fn upsert_column(&mut self, kind: &str, column: &str, values: &[(i64, String)]) -> Result<(), DeliveryError> {
        if self.query(self.upsert_sql(kind, column, values)).await?.is_some() {
            return Ok(());
        }
        self.query(self.create_table_sql()).await?;
        let rows = self.query(self.upsert_sql(kind, column, values)).await?;
        rows.map(drop)
            .ok_or_else(|| DeliveryError::unavailable("the table was dropped".to_owned()))
    }

    /// The condition for these documents of the pipeline.
    fn documents_condition(&self, collection: DocumentCollection, ids: &[i64]) -> String {
        let ids = Vec::from_iter(ids.iter().map(i64::to_string)).join(", ");
        format!("{} AND id IN ({ids})", self.pipeline_rows_condition(collection.name()))
    }

    /// The condition for this pipeline's rows of one kind.
    fn pipeline_rows_condition(&self, kind: &str) -> String {
        format!("pipeline = {} AND kind = '{kind}'", self.pipeline)
    }

    async fn select_column(&mut self, column: &str, condition: String) -> Result<Vec<String>, DeliveryError> {
        let sql = format!("SELECT {column} FROM {} WHERE {condition}", self.table);
        Ok(self.query(sql).await?.unwrap_or_default())
    }
}

impl SharedStoreBackend for MysqlStoreBackend {
    async fn check_retention_settings(&mut self, content: StoreContent) -> Result<Vec<Finding>, DeliveryError> {
        match self
            .query(dry_run_sql(format!("DELETE FROM {} WHERE FALSE", self.table)))
            .await
        {
            Err(error) if error.kind == DeliveryErrorKind::Refused => {
                Ok(vec![Finding::warning(content.name(), no_delete())])
            }
            result => result.map(|_| Vec::new()),
        }
    }

    async fn check_write_permission(&mut self) -> Result<(), DeliveryError> {
        if self
            .query(dry_run_sql(self.upsert_sql(CHECKPOINT, "owner", &[(0, String::new())])))
            .await?
            .is_none()
        {
            self.query(dry_run_sql(self.create_table_sql())).await?;
        }
        Ok(())
    }

    async fn claim_checkpoint(&mut self, owner: &str) -> Result<Option<String>, DeliveryError> {
        self.require_primary().await?;
        self.upsert_column(CHECKPOINT, "owner", &[(0, owner.to_owned())])
            .await?;
        self.read_checkpoint().await
    }

    async fn read_checkpoint(&mut self) -> Result<Option<String>, DeliveryError> {
        Ok(self
            .select_column("document", self.pipeline_rows_condition(CHECKPOINT))
            .await?
            .pop())
    }

    async fn read_other_pipelines_checkpoints(&mut self) -> Result<Vec<String>, DeliveryError> {
        self.select_column(
            "document",
            format!("pipeline <> {} AND kind = '{CHECKPOINT}'", self.pipeline),
        )
        .await
    }

    async fn save_checkpoint_if_owner(&mut self, owner: &str, document: &str) -> Result<bool, DeliveryError> {
        self.require_primary().await?;
        let owned = format!(
            "{} AND id = 0 AND owner = {}",
            self.pipeline_rows_condition(CHECKPOINT),
            quote_mysql_literal(owner)
        );
        self.query(format!(
            "UPDATE {} SET document = {} WHERE {owned}",
            self.table,
            quote_mysql_literal(document)
        ))
        .await?;
        // No name becomes the owner twice, so an owner after the UPDATE was the owner during it.
        Ok(!self.select_column("id", owned + " FOR UPDATE").await?.is_empty())
    }

    async fn delete_checkpoint(&mut self) -> Result<(), DeliveryError> {
        self.require_primary().await?;
        let condition = self.pipeline_rows_condition(CHECKPOINT);
        self.query(format!("DELETE FROM {} WHERE {condition}", self.table))
            .await
            .map(drop)
    }

    async fn put_documents(
        &mut self,
        collection: DocumentCollection,
        documents: &[(i64, String)],
    ) -> Result<(), DeliveryError> {
        self.require_primary().await?;
        self.upsert_column(collection.name(), "document", documents).await
    }

    async fn read_documents(
        &mut self,
        collection: DocumentCollection,
        ids: &[i64],
    ) -> Result<Vec<(i64, String)>, DeliveryError> {
        let condition = self.documents_condition(collection, ids) + " AND document IS NOT NULL";
        let mut values = self.select_column("id, document", condition).await?.into_iter();
        let pairs = std::iter::from_fn(|| values.next().zip(values.next()));
        pairs.map(|(id, document)| Ok((parse_id(&id)?, document))).collect()
    }

    async fn read_sign_of_change(&mut self, collection: DocumentCollection) -> Result<Option<String>, DeliveryError> {
        let condition = self.pipeline_rows_condition(collection.name());
        Ok(self.select_column("count(*)", condition).await?.pop())
    }

    async fn list_document_ids(&mut self, collection: DocumentCollection) -> Result<Vec<i64>, DeliveryError> {
        let ids = self
            .select_column("id", self.pipeline_rows_condition(collection.name()))
            .await?;
        ids.iter().map(|id| parse_id(id)).collect()
    }

    async fn remove_documents(&mut self, collection: DocumentCollection, ids: &[i64]) -> Result<(), DeliveryError> {
        self.require_primary().await?;
        let condition = self.documents_condition(collection, ids);
        self.query(format!("DELETE FROM {} WHERE {condition}", self.table))
            .await
            .map(drop)
    }
}

fn parse_id(id: &str) -> Result<i64, DeliveryError> {
    id.parse().map_err(|_| DeliveryError::refused(other_table()))
}

/// Makes the server check the rights for a statement, without running it.
fn dry_run_sql(sql: String) -> String {
    format!("PREPARE trial FROM {}", quote_mysql_literal(&sql))
}

/// Connects to one server. Returns `None` if it is read-only.
async fn connect_if_writable(
    dsn: &MysqlDsn,
    host: &MysqlHost,
    tls: &Arc<ClientConfig>,
) -> Result<Option<MysqlClient>, MysqlClientError> {
    let mut client = MysqlClient::connect(dsn, host, tls).await?;
    for setting in SETTINGS {
        client.query(ACTION, setting).await?;
    }
    client.set_lock_timeout(LOCK_TIMEOUT).await?;
    Ok(is_primary(&mut client).await?.then_some(client))
}

async fn is_primary(client: &mut MysqlClient) -> Result<bool, MysqlClientError> {
    let sql = "SELECT @@read_only AS `read_only`, @@innodb_read_only AS `innodb_read_only`";
    let variables = client.query_as_maps(ACTION, sql).await?.pop().unwrap_or_default();
    Ok(accepts_writes(|name| variables.get(name).map(String::as_str)))
}

/// The SQL with which an administrator gives the DSN's user the rights for the table.
pub(super) async fn grant_statement(dsn: &MysqlDsn, table: &StateTable) -> Option<String> {
    let mut table = table.clone();
    table.schema = table.schema.or_else(|| dsn.database.clone());
    let (name, account) = (table.quoted_name('`'), query_user_at_host(dsn).await?);
    Some(format!(
        "GRANT CREATE, SELECT, INSERT, UPDATE, DELETE ON {name} TO {account}"
    ))
}

fn to_delivery_error(error: &MysqlClientError) -> DeliveryError {
    let MysqlClientError::Server { source, .. } = error else {
        return DeliveryError::unavailable(error.diagnosis());
    };
    let message = &source.message;
    match source.code {
        DATABASE_DENIED | 1142 | 1143 => DeliveryError::refused(
            diagnosis!("{message}, expected the privileges for the table")
                .with_remedy("grant the user CREATE, SELECT, INSERT, UPDATE and DELETE on it"),
        )
        .needing_grant(),
        1049 => DeliveryError::refused(diagnosis!("{message}").with_remedy("create the database, or correct `table`")),
        1054 | 1364 => DeliveryError::refused(diagnosis!("{message}: {}", other_table())),
        _ => DeliveryError::unavailable(message.clone()),
    }
}
