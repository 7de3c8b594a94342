//! The shared state in a PostgreSQL table. No statement is prepared, so a pooler in transaction mode works too.

use std::sync::Arc;

use tokio_postgres::config::{Host, TargetSessionAttrs};
use tokio_postgres::error::SqlState;
use tokio_postgres::types::{FromSqlOwned, ToSql, Type};
use tokio_postgres::{Client, Row};
use tokio_postgres_rustls::MakeRustlsConnect;
use tokio_util::task::AbortOnDropHandle;

use super::{Shelf, StateServer};
use crate::clients::password::{self, PasswordError};
use crate::clients::tls;
use crate::config::{PostgresDsn, StateTable};
use crate::model::delivery::DeliveryError;
use crate::model::error_text::error_chain;

const COLUMNS: &str = "(pipeline text NOT NULL, kind text NOT NULL, id bigint NOT NULL, owner text, document text, \
                       PRIMARY KEY (pipeline, kind, id))";
/// With `off`, a crash of the server would lose a checkpoint whose position was already confirmed.
const DURABLE: &str = "SELECT set_config('synchronous_commit', 'local', false) \
                       WHERE current_setting('synchronous_commit') = 'off'";

#[derive(Debug)]
pub(super) struct PostgresState {
    client: Client,
    _connection: AbortOnDropHandle<Result<(), tokio_postgres::Error>>,
    /// The table's name for statements.
    table: String,
    pipeline: String,
}

type Parameter<'a> = (&'a (dyn ToSql + Sync), Type);

impl PostgresState {
    pub(super) async fn connect(dsn: &PostgresDsn, table: &StateTable, pipeline: &str) -> Result<Self, DeliveryError> {
        let tls =
            tls::client_config(&dsn.ssl, tls::LIBPQ).map_err(|error| DeliveryError::refused(error_chain(&error)))?;
        // A token for RDS is for one server, which is then the only one.
        let host = dsn.config.get_hosts().first().cloned();
        let host = host.unwrap_or_else(|| Host::Tcp("localhost".to_owned()));
        let port = dsn.config.get_ports().first().copied().unwrap_or(5432);
        let with_password = password::for_postgres(dsn, &host, port).await;
        let with_password = with_password.map_err(|error| DeliveryError::unavailable(error.to_string()))?;
        let mut config = with_password.config.clone();
        config.target_session_attrs(TargetSessionAttrs::ReadWrite);
        if config.get_hosts().is_empty() && config.get_hostaddrs().is_empty() {
            config.host_path("/var/run/postgresql");
        }
        let connected = config.connect(MakeRustlsConnect::new(Arc::unwrap_or_clone(tls))).await;
        let (client, connection) = connected.map_err(|error| match (error.as_db_error(), &dsn.auth) {
            (Some(answer), Some(auth)) if answer.code().code().starts_with("28") => {
                DeliveryError::unavailable(PasswordError::refused(auth, answer.message()).to_string())
            }
            _ => failure(error),
        })?;
        let state = Self {
            client,
            _connection: AbortOnDropHandle::new(tokio::spawn(connection)),
            table: table.quoted('"'),
            pipeline: pipeline.to_owned(),
        };
        state.client.batch_execute(DURABLE).await.map_err(failure)?;
        Ok(state)
    }

    /// Runs a statement in which `$1` is the pipeline and `$2` is `kind`. Returns `None` if the table is missing.
    async fn query(&self, sql: &str, kind: &str, more: &[Parameter<'_>]) -> Result<Option<Vec<Row>>, DeliveryError> {
        let own: [Parameter<'_>; 2] = [(&self.pipeline, Type::TEXT), (&kind, Type::TEXT)];
        let sql = sql.replace("<table>", &self.table);
        match self.client.query_typed(&sql, &[&own[..], more].concat()).await {
            Err(error) if error.code() == Some(&SqlState::UNDEFINED_TABLE) => Ok(None),
            rows => rows.map(Some).map_err(failure),
        }
    }

    /// Like [`Self::query`], but creates a missing table.
    async fn write(&self, sql: &str, kind: &str, more: &[Parameter<'_>]) -> Result<Option<Vec<Row>>, DeliveryError> {
        if let Some(rows) = self.query(sql, kind, more).await? {
            return Ok(Some(rows));
        }
        let create = format!("CREATE TABLE IF NOT EXISTS {} {COLUMNS}", self.table);
        self.client.batch_execute(&create).await.map_err(failure)?;
        let rows = self.query(sql, kind, more).await?;
        rows.map(Some)
            .ok_or_else(|| DeliveryError::unavailable("the table was dropped".to_owned()))
    }

    async fn select(&self, kind: &str, id: i64) -> Result<Option<String>, DeliveryError> {
        let sql = "SELECT document FROM <table> WHERE pipeline = $1 AND kind = $2 AND id = $3";
        Ok(column(self.query(sql, kind, &[(&id, Type::INT8)]).await?)?
            .pop()
            .flatten())
    }
}

impl StateServer for PostgresState {
    async fn claim(&mut self, owner: &str) -> Result<Option<String>, DeliveryError> {
        let sql = "INSERT INTO <table> (pipeline, kind, id, owner) VALUES ($1, $2, 0, $3) \
                   ON CONFLICT (pipeline, kind, id) DO UPDATE SET owner = $3 RETURNING document";
        Ok(column(self.write(sql, "checkpoint", &[(&owner, Type::TEXT)]).await?)?
            .pop()
            .flatten())
    }

    async fn read(&mut self) -> Result<Option<String>, DeliveryError> {
        self.select("checkpoint", 0).await
    }

    async fn read_others(&mut self) -> Result<Vec<String>, DeliveryError> {
        let sql = "SELECT document FROM <table> WHERE pipeline <> $1 AND kind = $2 AND document IS NOT NULL";
        column(self.query(sql, "checkpoint", &[]).await?)
    }

    async fn save(&mut self, owner: &str, document: &str) -> Result<bool, DeliveryError> {
        let sql =
            "UPDATE <table> SET document = $4 WHERE pipeline = $1 AND kind = $2 AND id = 0 AND owner = $3 RETURNING id";
        let rows = self
            .query(sql, "checkpoint", &[(&owner, Type::TEXT), (&document, Type::TEXT)])
            .await?;
        Ok(rows.is_some_and(|rows| !rows.is_empty()))
    }

    async fn put(&mut self, shelf: Shelf, documents: &[(i64, String)]) -> Result<(), DeliveryError> {
        let sql = "INSERT INTO <table> (pipeline, kind, id, document) SELECT $1, $2, * FROM unnest($3, $4) \
                   ON CONFLICT (pipeline, kind, id) DO UPDATE SET document = excluded.document";
        let (ids, texts): (Vec<i64>, Vec<&str>) = documents.iter().map(|(id, text)| (*id, text.as_str())).unzip();
        self.write(
            sql,
            shelf.name(),
            &[(&ids, Type::INT8_ARRAY), (&texts, Type::TEXT_ARRAY)],
        )
        .await
        .map(drop)
    }

    async fn document(&mut self, shelf: Shelf, id: i64) -> Result<Option<String>, DeliveryError> {
        self.select(shelf.name(), id).await
    }

    async fn ids(&mut self, shelf: Shelf) -> Result<Vec<i64>, DeliveryError> {
        let sql = "SELECT id FROM <table> WHERE pipeline = $1 AND kind = $2";
        column(self.query(sql, shelf.name(), &[]).await?)
    }

    async fn remove(&mut self, shelf: Shelf, ids: &[i64]) -> Result<(), DeliveryError> {
        let sql = "DELETE FROM <table> WHERE pipeline = $1 AND kind = $2 AND id = ANY($3)";
        self.query(sql, shelf.name(), &[(&ids, Type::INT8_ARRAY)])
            .await
            .map(drop)
    }
}

/// The first value of each row.
fn column<T: FromSqlOwned>(rows: Option<Vec<Row>>) -> Result<Vec<T>, DeliveryError> {
    let values = rows.into_iter().flatten().map(|row| row.try_get(0));
    values
        .collect::<Result<_, _>>()
        .map_err(|_| DeliveryError::refused(OTHER_TABLE.to_owned()))
}

const OTHER_TABLE: &str =
    "the table has other columns, expected a table that tailpost created: set `table` to a new name";

fn failure(error: tokio_postgres::Error) -> DeliveryError {
    // Leave out the error's detail, which can quote a row.
    let Some(error) = error.as_db_error() else {
        return DeliveryError::unavailable(error_chain(&error));
    };
    let message = error.message();
    match error.code().code() {
        "28000" | "28P01" | "3D000" => DeliveryError::refused(format!("{message}, expected a login: correct `dsn`")),
        "42501" | "3F000" => DeliveryError::refused(format!(
            "{message}, expected the rights for the table: grant the user CREATE on its schema, or create the table and \
             grant SELECT, INSERT, UPDATE and DELETE"
        )),
        "42703" | "42P10" | "42804" | "42883" | "42809" => DeliveryError::refused(format!("{message}: {OTHER_TABLE}")),
        _ => DeliveryError::unavailable(message.to_owned()),
    }
}
