//! A connection that changes the application's rows with prepared statements, through `mysql_async`.
//!
//! That crate takes neither our login nor our certificate verifier. So this module maps the DSN to its options, by the rules of
//! [`crate::tls`].

use std::error::Error;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
pub use mysql_async::Value as MysqlParameter;
use mysql_async::prelude::Queryable;
use mysql_async::{ClientIdentity, Conn, IoError, OptsBuilder, SslOpts};
use openssl::pkcs12::Pkcs12;
use openssl::pkey::PKey;
use openssl::stack::Stack;
use openssl::x509::X509;
use secrecy::ExposeSecret;
use tailpost_config::small_file::read_small_file;
use tailpost_config::{MysqlHost, SslMode, TlsSettings};
use tokio::time::timeout;

use super::MysqlClientError;
use super::client::{MysqlClient, MysqlServer};
use super::packet::MysqlServerError;
use crate::abandoned_query::cancel_if_abandoned;
use crate::password;

const STATEMENT_TIMEOUT: Duration = Duration::from_secs(60);
const KEEPALIVE_IDLE: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub struct MysqlWriter(Conn, Arc<MysqlServer>);

impl MysqlWriter {
    /// Connects to the server of `reader`. Whether that connection has TLS decides `ssl-mode=preferred`.
    pub fn connect(reader: &MysqlClient) -> BoxFuture<'static, Result<Self, MysqlClientError>> {
        let (server, uses_tls) = (Arc::clone(&reader.server), reader.is_tls());
        Box::pin(async move {
            let MysqlServer { dsn, host, .. } = &*server;
            const ACTION: &str = "log in to write the marks";
            let refused = |reason: String| MysqlClientError::WriterLogin {
                address: host.to_string(),
                reason,
            };
            let dsn = password::resolve_mysql_password(dsn, host).await?;
            let tls = uses_tls
                .then(|| tls_options(&dsn.ssl))
                .transpose()
                .map_err(|error| refused(error.to_string()))?;
            let is_verified = uses_tls && matches!(dsn.ssl.mode, SslMode::VerifyCa | SslMode::VerifyFull);
            let options = OptsBuilder::default()
                .user(Some(&dsn.user))
                .pass(dsn.password.as_ref().map(ExposeSecret::expose_secret))
                .ssl_opts(tls)
                .prefer_socket(false)
                // No two statements are equal, and the server limits the prepared ones of all its clients together.
                .stmt_cache_size(0)
                .connect_attribute("program_name", "tailpost");
            let options = match host {
                MysqlHost::Socket(path) => options
                    .socket(Some(path.to_string_lossy()))
                    .enable_cleartext_plugin(true),
                MysqlHost::Tcp { name, port } => options
                    .ip_or_hostname(name)
                    .tcp_port(*port)
                    .tcp_keepalive(Some(KEEPALIVE_IDLE))
                    .enable_cleartext_plugin(is_verified),
            };
            match answer_in_time(Conn::new(options)).await? {
                Ok(connection) => Ok(Self(connection, Arc::clone(&server))),
                Err(error @ (mysql_async::Error::Driver(_) | mysql_async::Error::Io(IoError::Tls(_)))) => {
                    Err(refused(error.to_string()))
                }
                Err(error) => Err(to_client_error(ACTION, error)),
            }
        })
    }

    /// Runs a statement, and returns the number of rows that it has changed.
    ///
    /// # Errors
    /// After any error but the server's, the connection is unusable.
    pub fn execute<'a>(
        &'a mut self,
        action: &'static str,
        statement: &'a str,
        parameters: Vec<MysqlParameter>,
    ) -> BoxFuture<'a, Result<u64, MysqlClientError>> {
        Box::pin(async move {
            let (server, id) = (Arc::clone(&self.1), self.0.id());
            let running = async {
                if parameters.is_empty() {
                    return self.0.query_drop(statement).await.map(|()| self.0.affected_rows());
                }
                let prepared = self.0.prep(statement).await?;
                let changed = self
                    .0
                    .exec_drop(&prepared, parameters)
                    .await
                    .map(|()| self.0.affected_rows());
                let closed = self.0.close(prepared).await;
                changed.and_then(|rows| closed.map(|()| rows))
            };
            answer_in_time(cancel_if_abandoned(running, || server.kill_query(id, statement)))
                .await?
                .map_err(|error| to_client_error(action, error))
        })
    }

    pub fn close(self) -> BoxFuture<'static, ()> {
        Box::pin(async move { drop(answer_in_time(self.0.disconnect()).await) })
    }
}

async fn answer_in_time<T>(request: impl Future<Output = T>) -> Result<T, MysqlClientError> {
    timeout(STATEMENT_TIMEOUT, request)
        .await
        .map_err(|_| MysqlClientError::Silent {
            silence: STATEMENT_TIMEOUT,
        })
}

fn to_client_error(action: &'static str, error: mysql_async::Error) -> MysqlClientError {
    match error {
        mysql_async::Error::Server(mysql_async::ServerError { code, state, message }) => {
            MysqlClientError::from_server_error(action, MysqlServerError { code, state, message })
        }
        mysql_async::Error::Io(IoError::Io(source)) => MysqlClientError::Io { action, source },
        error => MysqlClientError::Io {
            action,
            source: io::Error::other(error.to_string()),
        },
    }
}

fn tls_options(tls: &TlsSettings) -> Result<SslOpts, Box<dyn Error>> {
    let own_roots = tls.root_cert.as_ref().filter(|path| *path != Path::new("system"));
    let checks_chain = tls.root_cert.is_some() || matches!(tls.mode, SslMode::VerifyCa | SslMode::VerifyFull);
    let files = tls.client_cert.as_deref().zip(tls.client_key.as_deref());
    Ok(SslOpts::default()
        .with_root_certs(Vec::from_iter(own_roots.map(|path| path.clone().into())))
        .with_disable_built_in_roots(own_roots.is_some())
        .with_danger_accept_invalid_certs(!checks_chain)
        .with_danger_skip_domain_validation(tls.mode != SslMode::VerifyFull)
        .with_client_identity(files.map(|(cert, key)| read_identity(cert, key)).transpose()?))
}

/// `mysql_async` takes a client certificate only as a PKCS #12 archive.
fn read_identity(cert: &Path, key: &Path) -> Result<ClientIdentity, Box<dyn Error>> {
    let mut chain = X509::stack_from_pem(&read_small_file(cert)?)?.into_iter();
    let own = chain.next().ok_or("the file of ssl-cert has no certificate")?;
    let mut issuers = Stack::new()?;
    chain.try_for_each(|issuer| issuers.push(issuer))?;
    let key = PKey::private_key_from_pem(&read_small_file(key)?)?;
    let archive = Pkcs12::builder().cert(&own).pkey(&key).ca(issuers).build2("")?;
    Ok(ClientIdentity::new(archive.to_der()?.into()))
}
