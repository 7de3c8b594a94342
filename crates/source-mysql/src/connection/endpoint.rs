//! Chooses which of the DSN's servers to read. All connections of a session go to that server.

use std::sync::Arc;

use rustls::ClientConfig;
use tailpost_clients::mysql::MysqlClientError;
use tailpost_clients::mysql::client::MysqlClient;
use tailpost_clients::tls;
use tailpost_config::{MysqlDsn, MysqlHost};
use tailpost_core::report::{Diagnosis, Failure, diagnosis};

use super::server::ServerVariables;
use crate::error::MysqlError;

/// One server of a DSN.
#[derive(Debug, Clone)]
pub(crate) struct MysqlEndpoint {
    dsn: MysqlDsn,
    host: MysqlHost,
    tls: Arc<ClientConfig>,
    /// The required Galera node. Every connection is checked against it, because a load balancer can send each to a
    /// different node.
    galera_node: Option<String>,
}

/// A failed attempt to use a server from the DSN: the server's address and the error.
#[derive(Debug)]
pub struct TriedServer {
    host: MysqlHost,
    pub error: MysqlError,
}

impl Failure for TriedServer {
    fn diagnosis(&self) -> Diagnosis {
        match &self.error {
            MysqlError::Client(error) if error.names_address() => self.error.diagnosis(),
            error => diagnosis!("{}: {error}", self.host),
        }
    }
}

impl MysqlEndpoint {
    /// Returns all servers of a DSN, in the DSN's order.
    ///
    /// # Errors
    /// Fails if the files named in the DSN's TLS options cannot be loaded.
    pub(crate) fn all_from_dsn(dsn: &MysqlDsn) -> Result<Vec<Self>, MysqlError> {
        let tls = tls::client_config(&dsn.ssl, tls::MYSQL).map_err(MysqlClientError::from)?;
        let endpoint = |host: &MysqlHost| Self {
            dsn: dsn.clone(),
            host: host.clone(),
            tls: Arc::clone(&tls),
            galera_node: None,
        };
        Ok(dsn.hosts.iter().map(endpoint).collect())
    }

    /// Connects to the DSN's server. If the DSN lists several, takes the first that accepts writes, because a replica
    /// may lack transactions until it is promoted. In a Galera cluster, only the node `galera_node` is accepted.
    ///
    /// # Errors
    /// Returns the only server's error, or [`MysqlError::NoServer`] with the errors of all servers.
    pub(crate) async fn connect_to_first_usable(
        dsn: &MysqlDsn,
        galera_node: Option<&str>,
    ) -> Result<(Self, MysqlClient), MysqlError> {
        let mut tried = Vec::new();
        for endpoint in Self::all_from_dsn(dsn)? {
            let connected = endpoint.connect_if_usable(galera_node).await;
            match connected {
                Ok(client) => {
                    return Ok((
                        Self {
                            galera_node: galera_node.map(str::to_owned),
                            ..endpoint
                        },
                        client,
                    ));
                }
                Err(error) if dsn.hosts.len() == 1 => return Err(error),
                Err(error) => tried.push(TriedServer {
                    host: endpoint.host,
                    error,
                }),
            }
        }
        Err(MysqlError::NoServer { tried })
    }

    async fn connect_if_usable(&self, galera_node: Option<&str>) -> Result<MysqlClient, MysqlError> {
        let mut client = self.connect().await?;
        let variables = ServerVariables::query(&mut client).await?;
        require_expected_galera_node(&variables, galera_node)?;
        if self.dsn.hosts.len() == 1 || galera_node.is_some() || variables.accepts_writes() {
            Ok(client)
        } else {
            Err(MysqlError::ReadOnly)
        }
    }

    /// Opens a connection that uses UTF-8 regardless of the server's settings.
    pub(crate) async fn connect(&self) -> Result<MysqlClient, MysqlError> {
        let mut client = MysqlClient::connect(&self.dsn, &self.host, &self.tls).await?;
        client
            .query("set the connection's character set", "SET NAMES utf8mb4")
            .await?;
        if let Some(node) = &self.galera_node {
            require_expected_galera_node(&ServerVariables::query(&mut client).await?, Some(node))?;
        }
        Ok(client)
    }

    pub(crate) fn host(&self) -> &MysqlHost {
        &self.host
    }
}

fn require_expected_galera_node(variables: &ServerVariables, wanted: Option<&str>) -> Result<(), MysqlError> {
    match (variables.galera_node(), wanted) {
        (Some(node), None) => Err(MysqlError::Galera { node: node.to_owned() }),
        (found, Some(expected)) if found != wanted => Err(MysqlError::OtherNode {
            found: found.map_or_else(|| "not a Galera node".to_owned(), |node| format!("the node `{node}`")),
            expected: expected.to_owned(),
        }),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use tailpost_core::report::RecoveryAction;

    use super::*;

    fn tried(host: &str, error: MysqlError) -> TriedServer {
        let name = host.to_owned();
        TriedServer {
            host: MysqlHost::Tcp { name, port: 3306 },
            error,
        }
    }

    fn refused() -> MysqlError {
        MysqlError::Client(MysqlClientError::Connect {
            address: "db1:3306".to_owned(),
            source: io::ErrorKind::ConnectionRefused.into(),
        })
    }

    fn wrong_password() -> MysqlError {
        let reason = "no".to_owned();
        MysqlError::Client(MysqlClientError::Authentication { reason })
    }

    #[test]
    fn connecting_is_retried_unless_every_server_fails_permanently() {
        let all = |tried: Vec<TriedServer>| MysqlError::NoServer { tried }.recovery_action();
        assert_eq!(
            all(vec![tried("db1", refused()), tried("db2", wrong_password())]),
            RecoveryAction::Retry
        );
        assert_eq!(
            all(vec![tried("db1", wrong_password()), tried("db2", MysqlError::ReadOnly)]),
            RecoveryAction::Retry
        );
        assert_eq!(
            all(vec![tried("db1", wrong_password()), tried("db2", wrong_password())]),
            RecoveryAction::Halt
        );
    }

    #[test]
    fn the_error_for_no_usable_server_names_each_server_once_with_its_reason() {
        let tried = vec![tried("db1", refused()), tried("db2", MysqlError::ReadOnly)];
        assert_eq!(
            MysqlError::NoServer { tried }.diagnosis().line(),
            "none of the DSN's servers is a writable primary: cannot connect to db1:3306: connection refused; \
             db2:3306: the server is read-only (read_only or innodb_read_only is on), like a replica that has not been \
             promoted"
        );
    }

    /// These servers cannot be started in the tests; the values are those that their documentation describes.
    #[test]
    fn a_percona_cluster_node_is_refused_and_an_aurora_reader_counts_as_read_only() {
        let server = ServerVariables::from_pairs;
        let percona = server(&[
            ("wsrep_provider", "/usr/lib/galera4/libgalera_smm.so"),
            ("wsrep_node_name", "pxc1"),
        ]);
        assert!(
            matches!(require_expected_galera_node(&percona, None), Err(MysqlError::Galera { node }) if node == "pxc1")
        );
        assert!(require_expected_galera_node(&server(&[("wsrep_provider", "none")]), None).is_ok());
        assert!(!server(&[("read_only", "OFF"), ("innodb_read_only", "ON")]).accepts_writes());
        assert!(server(&[("read_only", "OFF"), ("innodb_read_only", "OFF")]).accepts_writes());
    }
}
