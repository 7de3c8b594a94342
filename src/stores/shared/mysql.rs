//! The shared state in a table of MySQL or MariaDB.

use mysql_async::prelude::{FromValue, Queryable};
use mysql_async::{ClientIdentity, Conn, DriverError, Error, OptsBuilder, Row, SslOpts, Value};
use secrecy::ExposeSecret;

use super::{Shelf, StateServer};
use crate::clients::password::{self, MYSQL_ACCESS_DENIED, PasswordError};
use crate::clients::tls;
use crate::config::{MysqlDsn, MysqlHost, Ssl, SslMode, StateTable};
use crate::model::delivery::DeliveryError;

const COLUMNS: &str = "(pipeline varchar(63) NOT NULL, kind varchar(32) NOT NULL, id bigint NOT NULL, owner varchar(64), \
                       document longtext, PRIMARY KEY (pipeline, kind, id)) \
                       ENGINE = InnoDB CHARACTER SET utf8mb4 COLLATE utf8mb4_bin";
const NO_SUCH_TABLE: u16 = 1146;

#[derive(Debug)]
pub(super) struct MysqlState {
    connection: Conn,
    /// The table's name for statements.
    table: String,
    pipeline: String,
}

impl MysqlState {
    /// Connects to the first server that can be written to.
    pub(super) async fn connect(dsn: &MysqlDsn, table: &StateTable, pipeline: &str) -> Result<Self, DeliveryError> {
        let mut last =
            DeliveryError::unavailable("each server is read-only, expected a primary: correct `dsn`".to_owned());
        for host in &dsn.hosts {
            let with_password = password::for_mysql(dsn, host).await;
            let with_password = with_password.map_err(|error| DeliveryError::unavailable(error.to_string()))?;
            match (writable(&with_password, host).await, &dsn.auth) {
                (Ok(Some(connection)), _) => {
                    return Ok(Self {
                        connection,
                        table: table.quoted('`'),
                        pipeline: pipeline.to_owned(),
                    });
                }
                (Ok(None), _) => {}
                (Err(Error::Server(answer)), Some(auth)) if answer.code == MYSQL_ACCESS_DENIED => {
                    last = DeliveryError::unavailable(PasswordError::refused(auth, &answer.message).to_string());
                }
                (Err(error), _) => last = failure(error),
            }
        }
        Err(last)
    }

    /// Runs a statement whose last two parameters are the pipeline and `kind`. Returns `None` if the table is missing.
    async fn query(&mut self, sql: &str, first: &[Value], kind: &str) -> Result<Option<Vec<Row>>, DeliveryError> {
        let parameters = [first, &[Value::from(&self.pipeline), Value::from(kind)]].concat();
        match self
            .connection
            .exec(sql.replace("<table>", &self.table), parameters)
            .await
        {
            Err(Error::Server(error)) if error.code == NO_SUCH_TABLE => Ok(None),
            rows => rows.map(Some).map_err(failure),
        }
    }

    /// Like [`Self::query`], but creates a missing table.
    async fn write(&mut self, sql: &str, first: &[Value], kind: &str) -> Result<(), DeliveryError> {
        if self.query(sql, first, kind).await?.is_some() {
            return Ok(());
        }
        let create = format!("CREATE TABLE IF NOT EXISTS {} {COLUMNS}", self.table);
        self.connection.query_drop(create).await.map_err(failure)?;
        let rows = self.query(sql, first, kind).await?;
        rows.map(drop)
            .ok_or_else(|| DeliveryError::unavailable("the table was dropped".to_owned()))
    }

    async fn select(&mut self, kind: &str, id: i64) -> Result<Option<String>, DeliveryError> {
        let sql = "SELECT document FROM <table> WHERE id = ? AND pipeline = ? AND kind = ?";
        Ok(column(self.query(sql, &[id.into()], kind).await?)?.pop().flatten())
    }
}

impl StateServer for MysqlState {
    async fn claim(&mut self, owner: &str) -> Result<Option<String>, DeliveryError> {
        let sql = "INSERT INTO <table> (id, owner, pipeline, kind) VALUES (0, ?, ?, ?) \
                   ON DUPLICATE KEY UPDATE owner = VALUES(owner)";
        self.write(sql, &[owner.into()], "checkpoint").await?;
        self.read().await
    }

    async fn read(&mut self) -> Result<Option<String>, DeliveryError> {
        self.select("checkpoint", 0).await
    }

    async fn read_others(&mut self) -> Result<Vec<String>, DeliveryError> {
        let sql = "SELECT document FROM <table> WHERE document IS NOT NULL AND pipeline <> ? AND kind = ?";
        column(self.query(sql, &[], "checkpoint").await?)
    }

    async fn save(&mut self, owner: &str, document: &str) -> Result<bool, DeliveryError> {
        let sql = "UPDATE <table> SET document = ? WHERE id = 0 AND owner = ? AND pipeline = ? AND kind = ?";
        let rows = self.query(sql, &[document.into(), owner.into()], "checkpoint").await?;
        Ok(rows.is_some() && self.connection.affected_rows() > 0)
    }

    async fn put(&mut self, shelf: Shelf, documents: &[(i64, String)]) -> Result<(), DeliveryError> {
        let sql = "INSERT INTO <table> (id, document, pipeline, kind) VALUES (?, ?, ?, ?) \
                   ON DUPLICATE KEY UPDATE document = VALUES(document)";
        for (id, document) in documents {
            self.write(sql, &[id.into(), document.into()], shelf.name()).await?;
        }
        Ok(())
    }

    async fn document(&mut self, shelf: Shelf, id: i64) -> Result<Option<String>, DeliveryError> {
        self.select(shelf.name(), id).await
    }

    async fn ids(&mut self, shelf: Shelf) -> Result<Vec<i64>, DeliveryError> {
        column(
            self.query(
                "SELECT id FROM <table> WHERE pipeline = ? AND kind = ?",
                &[],
                shelf.name(),
            )
            .await?,
        )
    }

    async fn remove(&mut self, shelf: Shelf, ids: &[i64]) -> Result<(), DeliveryError> {
        let ids: Vec<String> = ids.iter().map(i64::to_string).collect();
        let sql = format!(
            "DELETE FROM <table> WHERE id IN ({}) AND pipeline = ? AND kind = ?",
            ids.join(", ")
        );
        self.query(&sql, &[], shelf.name()).await.map(drop)
    }
}

/// Connects to one server. Returns `None` if it is read-only.
async fn writable(dsn: &MysqlDsn, host: &MysqlHost) -> Result<Option<Conn>, Error> {
    let options = OptsBuilder::default()
        .user(Some(&dsn.user))
        .pass(dsn.password.as_ref().map(ExposeSecret::expose_secret))
        .db_name(dsn.database.as_ref())
        .prefer_socket(false)
        // Tokens go in clear text, so only to a verified server.
        .enable_cleartext_plugin(matches!(dsn.ssl.mode, SslMode::VerifyCa | SslMode::VerifyFull))
        // A save that writes the same document again must still count its row.
        .client_found_rows(true)
        .init(vec!["SET autocommit = 1"]);
    let options = match host {
        MysqlHost::Tcp { name, port } => options
            .ip_or_hostname(name)
            .tcp_port(*port)
            .ssl_opts(tls_options(&dsn.ssl)),
        MysqlHost::Socket(path) => options.socket(Some(path.to_string_lossy())),
    };
    let mut connection = match Conn::new(options.clone()).await {
        Err(Error::Driver(DriverError::NoClientSslFlagFromServer)) if dsn.ssl.mode == SslMode::Prefer => {
            Conn::new(options.ssl_opts(None)).await?
        }
        connection => connection?,
    };
    let read_only: Option<String> = connection.query_first("SELECT CAST(@@read_only AS CHAR)").await?;
    Ok(matches!(read_only.as_deref(), Some("0" | "OFF")).then_some(connection))
}

/// The library's settings for an `ssl-mode`, with the rules of [`crate::clients::tls`].
fn tls_options(ssl: &Ssl) -> Option<SslOpts> {
    tls::install_provider();
    let options = SslOpts::default().with_danger_skip_domain_validation(ssl.mode != SslMode::VerifyFull);
    let identity = ssl.client_cert.clone().zip(ssl.client_key.clone());
    let options =
        options.with_client_identity(identity.map(|(cert, key)| ClientIdentity::new(cert.into(), key.into())));
    let roots = match (ssl.mode, &ssl.root_cert) {
        (SslMode::Disable, _) => return None,
        (SslMode::Prefer | SslMode::Require, None) => return Some(options.with_danger_accept_invalid_certs(true)),
        (_, Some(path)) => vec![path.clone().into()],
        (_, None) => {
            let system = rustls_native_certs::load_native_certs().certs;
            system
                .into_iter()
                .map(|certificate| certificate.to_vec().into())
                .collect()
        }
    };
    Some(options.with_disable_built_in_roots(true).with_root_certs(roots))
}

/// The first value of each row.
fn column<T: FromValue>(rows: Option<Vec<Row>>) -> Result<Vec<T>, DeliveryError> {
    let values = rows.into_iter().flatten().map(|mut row| row.take_opt(0)?.ok());
    values
        .collect::<Option<_>>()
        .ok_or_else(|| DeliveryError::refused(OTHER_TABLE.to_owned()))
}

const OTHER_TABLE: &str =
    "the table has other columns, expected a table that tailpost created: set `table` to a new name";

fn failure(error: Error) -> DeliveryError {
    let Error::Server(error) = error else {
        return DeliveryError::unavailable(error.to_string());
    };
    let message = error.message;
    match error.code {
        MYSQL_ACCESS_DENIED | 1049 => DeliveryError::refused(format!("{message}, expected a login: correct `dsn`")),
        1044 | 1142 | 1143 => DeliveryError::refused(format!(
            "{message}, expected the rights for the table: grant the user CREATE, SELECT, INSERT, UPDATE and DELETE on it"
        )),
        1054 | 1364 => DeliveryError::refused(format!("{message}: {OTHER_TABLE}")),
        _ => DeliveryError::unavailable(message),
    }
}
