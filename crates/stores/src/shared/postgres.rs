//! The shared state in a PostgreSQL table. No statement is prepared, so a pooler in transaction mode works too.

use std::fmt::Write;

use tailpost_clients::postgres::client::PostgresClient;
use tailpost_clients::postgres::endpoint::PostgresEndpoint;
use tailpost_clients::postgres::login::ConnectionKind;
use tailpost_clients::postgres::{PostgresClientError, login};
use tailpost_clients::tls;
use tailpost_config::{PostgresDsn, StateTable};
use tailpost_core::delivery::DeliveryError;
use tailpost_core::report::error_text::error_chain;
use tailpost_core::report::finding::Finding;
use tailpost_core::report::{Failure, diagnosis};
use tokio_postgres::Row;
use tokio_postgres::error::SqlState;
use tokio_postgres::types::{FromSqlOwned, ToSql, Type};

use super::{DocumentCollection, LOCK_TIMEOUT, SharedStoreBackend, StoreContent, no_delete, no_primary, other_table};

const GRANT: &str =
    "grant the user CREATE on the table's schema, or create the table and grant SELECT, INSERT, UPDATE and DELETE";
const COLUMNS: &str = "(pipeline text NOT NULL, kind text NOT NULL, id bigint NOT NULL, owner text, document text, \
                       PRIMARY KEY (pipeline, kind, id))";
/// With `off`, a crash of the server would lose a checkpoint whose position was already confirmed.
/// Each write sets this, because a pooler may give it another session.
const DURABLE: &str = "CASE current_setting('synchronous_commit') WHEN 'off' \
                       THEN set_config('synchronous_commit', 'local', true) END";

#[derive(Debug)]
pub(super) struct PostgresStoreBackend {
    client: PostgresClient,
    /// The table's name for statements.
    table: String,
    pipeline: String,
    schema: Option<String>,
    /// Whether the database can store every character.
    is_utf8: bool,
}

type Parameter<'a> = (&'a (dyn ToSql + Sync), Type);

impl PostgresStoreBackend {
    pub(super) async fn connect(dsn: &PostgresDsn, table: &StateTable, pipeline: &str) -> Result<Self, DeliveryError> {
        let client = Box::pin(connect_to_primary(dsn)).await?;
        let sql = "SELECT current_setting('server_encoding') = 'UTF8'";
        let is_utf8 = client.run(|client| client.query_typed(sql, &[])).await;
        Ok(Self {
            client,
            table: table.quoted_name('"'),
            pipeline: pipeline.to_owned(),
            schema: table.schema.clone(),
            is_utf8: first_column_values::<bool>(Some(is_utf8.map_err(to_delivery_error)?))? == [true],
        })
    }

    /// The JSON document in characters that the database has.
    fn escape_json_for_database_encoding(&self, document: &str) -> String {
        if self.is_utf8 {
            return document.to_owned();
        }
        let mut text = String::with_capacity(document.len());
        for unit in document.encode_utf16() {
            match u8::try_from(unit) {
                Ok(byte) if byte.is_ascii() => text.push(byte.into()),
                _ => _ = write!(text, "\\u{unit:04x}"),
            }
        }
        text
    }

    async fn query_typed(&self, sql: &str, parameters: &[Parameter<'_>]) -> Result<Vec<Row>, tokio_postgres::Error> {
        self.client.run(|client| client.query_typed(sql, parameters)).await
    }

    /// Runs a statement in which `$1` is the pipeline and `$2` is `kind`. Returns `None` if the table is missing.
    async fn query(&self, sql: &str, kind: &str, more: &[Parameter<'_>]) -> Result<Option<Vec<Row>>, DeliveryError> {
        let own: [Parameter<'_>; 2] = [(&self.pipeline, Type::TEXT), (&kind, Type::TEXT)];
        let sql = sql.replace("<durable>", DURABLE).replace("<table>", &self.table);
        match self.query_typed(&sql, &[&own[..], more].concat()).await {
            Err(error) if error.code() == Some(&SqlState::UNDEFINED_TABLE) => Ok(None),
            rows => rows.map(Some).map_err(to_delivery_error),
        }
    }

    /// Like [`Self::query`], but creates a missing table.
    async fn query_and_create_table_if_missing(
        &self,
        sql: &str,
        kind: &str,
        more: &[Parameter<'_>],
    ) -> Result<Option<Vec<Row>>, DeliveryError> {
        if let Some(rows) = self.query(sql, kind, more).await? {
            return Ok(Some(rows));
        }
        let create = format!("CREATE TABLE IF NOT EXISTS {} {COLUMNS}", self.table);
        self.query_typed(&create, &[]).await.map_err(to_delivery_error)?;
        let rows = self.query(sql, kind, more).await?;
        rows.map(Some)
            .ok_or_else(|| DeliveryError::unavailable("the table was dropped".to_owned()))
    }
}

impl SharedStoreBackend for PostgresStoreBackend {
    async fn check_retention_settings(&mut self, content: StoreContent) -> Result<Vec<Finding>, DeliveryError> {
        let sql = "SELECT WHERE NOT has_table_privilege(to_regclass($1), 'DELETE')";
        let rows = self
            .query_typed(sql, &[(&self.table, Type::TEXT)])
            .await
            .map_err(to_delivery_error)?;
        Ok(rows
            .iter()
            .map(|_| Finding::warning(content.name(), no_delete()))
            .collect())
    }

    async fn check_write_permission(&mut self) -> Result<(), DeliveryError> {
        let sql = "SELECT coalesce(has_table_privilege(to_regclass($1), 'INSERT'), \
                   has_schema_privilege(coalesce($2, current_schema()), 'CREATE'), false)";
        let rows = self
            .query_typed(sql, &[(&self.table, Type::TEXT), (&self.schema, Type::TEXT)])
            .await;
        if first_column_values::<bool>(Some(rows.map_err(to_delivery_error)?))? == [true] {
            Ok(())
        } else {
            Err(DeliveryError::refused(
                diagnosis!("the user may not create the table, or not insert into it").with_remedy(GRANT),
            )
            .needing_grant())
        }
    }

    async fn claim_checkpoint(&mut self, owner: &str) -> Result<Option<String>, DeliveryError> {
        let sql = "INSERT INTO <table> (pipeline, kind, id, owner) VALUES ($1, $2, 0, $3) \
                   ON CONFLICT (pipeline, kind, id) DO UPDATE SET owner = $3 RETURNING document, <durable>";
        Ok(first_column_values(
            self.query_and_create_table_if_missing(sql, "checkpoint", &[(&owner, Type::TEXT)])
                .await?,
        )?
        .pop()
        .flatten())
    }

    async fn read_checkpoint(&mut self) -> Result<Option<String>, DeliveryError> {
        let sql = "SELECT document FROM <table> WHERE pipeline = $1 AND kind = $2 AND id = 0";
        Ok(first_column_values(self.query(sql, "checkpoint", &[]).await?)?
            .pop()
            .flatten())
    }

    async fn read_other_pipelines_checkpoints(&mut self) -> Result<Vec<String>, DeliveryError> {
        let sql = "SELECT document FROM <table> WHERE pipeline <> $1 AND kind = $2 AND document IS NOT NULL";
        first_column_values(self.query(sql, "checkpoint", &[]).await?)
    }

    async fn save_checkpoint_if_owner(&mut self, owner: &str, document: &str) -> Result<bool, DeliveryError> {
        let sql = "UPDATE <table> SET document = $4 WHERE pipeline = $1 AND kind = $2 AND id = 0 AND owner = $3 \
                   RETURNING <durable>";
        let rows = self
            .query(
                sql,
                "checkpoint",
                &[
                    (&owner, Type::TEXT),
                    (&self.escape_json_for_database_encoding(document), Type::TEXT),
                ],
            )
            .await?;
        Ok(rows.is_some_and(|rows| !rows.is_empty()))
    }

    async fn delete_checkpoint(&mut self) -> Result<(), DeliveryError> {
        self.query(
            "DELETE FROM <table> WHERE pipeline = $1 AND kind = $2",
            "checkpoint",
            &[],
        )
        .await
        .map(drop)
    }

    async fn put_documents(
        &mut self,
        collection: DocumentCollection,
        documents: &[(i64, String)],
    ) -> Result<(), DeliveryError> {
        let sql = "INSERT INTO <table> (pipeline, kind, id, document) SELECT $1, $2, * FROM unnest($3, $4) \
                   ON CONFLICT (pipeline, kind, id) DO UPDATE SET document = excluded.document RETURNING <durable>";
        let (ids, texts): (Vec<i64>, Vec<String>) = documents
            .iter()
            .map(|(id, text)| (*id, self.escape_json_for_database_encoding(text)))
            .unzip();
        self.query_and_create_table_if_missing(
            sql,
            collection.name(),
            &[(&ids, Type::INT8_ARRAY), (&texts, Type::TEXT_ARRAY)],
        )
        .await
        .map(drop)
    }

    async fn read_documents(
        &mut self,
        collection: DocumentCollection,
        ids: &[i64],
    ) -> Result<Vec<(i64, String)>, DeliveryError> {
        // The subquery keeps the index in use, also while the table's statistics are from before these rows.
        let sql = "SELECT wanted, (SELECT document FROM <table> WHERE pipeline = $1 AND kind = $2 AND id = wanted) \
                   FROM unnest($3) AS wanted";
        let rows = self.query(sql, collection.name(), &[(&ids, Type::INT8_ARRAY)]).await?;
        let read = |row: Row| Ok(Some(row.try_get(0)?).zip(row.try_get::<_, Option<String>>(1)?));
        let documents = rows.into_iter().flatten().filter_map(|row| read(row).transpose());
        documents
            .collect::<Result<_, tokio_postgres::Error>>()
            .map_err(|_| DeliveryError::refused(other_table()))
    }

    async fn read_sign_of_change(&mut self, collection: DocumentCollection) -> Result<Option<String>, DeliveryError> {
        let sql = "SELECT count(*)::text FROM <table> WHERE pipeline = $1 AND kind = $2";
        Ok(first_column_values(self.query(sql, collection.name(), &[]).await?)?.pop())
    }

    async fn list_document_ids(&mut self, collection: DocumentCollection) -> Result<Vec<i64>, DeliveryError> {
        let sql = "SELECT id FROM <table> WHERE pipeline = $1 AND kind = $2";
        first_column_values(self.query(sql, collection.name(), &[]).await?)
    }

    async fn remove_documents(&mut self, collection: DocumentCollection, ids: &[i64]) -> Result<(), DeliveryError> {
        let sql = "DELETE FROM <table> WHERE pipeline = $1 AND kind = $2 AND id = ANY($3)";
        self.query(sql, collection.name(), &[(&ids, Type::INT8_ARRAY)])
            .await
            .map(drop)
    }
}

/// Logs in to the first of the DSN's servers that can be written to.
async fn connect_to_primary(dsn: &PostgresDsn) -> Result<PostgresClient, DeliveryError> {
    let tls = tls::client_config(&dsn.ssl, tls::LIBPQ).map_err(|error| DeliveryError::refused(error.diagnosis()))?;
    let mut last = no_primary();
    for endpoint in PostgresEndpoint::list_from_dsn(dsn) {
        let writable = async {
            let mut backend = login::connect(dsn, &endpoint, &tls, ConnectionKind::Ordinary).await?;
            let rows = backend
                .query("SELECT WHERE current_setting('transaction_read_only') = 'off'")
                .await?;
            Ok::<_, PostgresClientError>((!rows.is_empty()).then_some(backend))
        };
        match writable.await {
            Ok(Some(backend)) => {
                let client = PostgresClient::take_over(backend, (dsn.clone(), endpoint, tls), LOCK_TIMEOUT);
                return client.await.map_err(to_delivery_error);
            }
            Ok(None) => {}
            Err(error) if error.is_transient() => last = error.diagnosis(),
            Err(error) => return Err(DeliveryError::refused(error.diagnosis())),
        }
    }
    Err(DeliveryError::unavailable(last))
}

/// The first value of each row.
fn first_column_values<T: FromSqlOwned>(rows: Option<Vec<Row>>) -> Result<Vec<T>, DeliveryError> {
    let values = rows.into_iter().flatten().map(|row| row.try_get(0));
    values
        .collect::<Result<_, _>>()
        .map_err(|_| DeliveryError::refused(other_table()))
}

/// The SQL with which an administrator prepares the table for the DSN's user.
pub(super) fn grant_statements(dsn: &PostgresDsn, table: &StateTable) -> Option<String> {
    let quote = |name: &str| format!("\"{}\"", name.replace('"', "\"\""));
    let (role, name) = (quote(dsn.config.get_user()?), table.quoted_name('"'));
    let schema = table.schema.as_deref().map(quote);
    let usage = schema
        .map(|schema| format!("CREATE SCHEMA IF NOT EXISTS {schema}; GRANT USAGE ON SCHEMA {schema} TO {role}; "));
    Some(format!(
        "{}CREATE TABLE IF NOT EXISTS {name} {COLUMNS}; GRANT SELECT, INSERT, UPDATE, DELETE ON {name} TO {role}",
        usage.unwrap_or_default()
    ))
}

fn to_delivery_error(error: tokio_postgres::Error) -> DeliveryError {
    // Leave out the error's detail, which can quote a row.
    let Some(error) = error.as_db_error() else {
        return DeliveryError::unavailable(error_chain(&error));
    };
    let message = error.message();
    match error.code().code() {
        "42501" | "3F000" => {
            DeliveryError::refused(diagnosis!("{message}, expected the privileges for the table").with_remedy(GRANT))
                .needing_grant()
        }
        "42703" | "42P10" | "42804" | "42883" | "42809" => {
            DeliveryError::refused(diagnosis!("{message}: {}", other_table()))
        }
        _ => DeliveryError::unavailable(message.to_owned()),
    }
}
