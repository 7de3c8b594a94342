//! Ends an abandoned statement over a second connection. Each user may end its own statements.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use rustls::ClientConfig;
use tailpost_config::{MysqlDsn, MysqlHost};

use super::MysqlClient;
use crate::mysql::MysqlClientError;

const ACTION: &str = "end an abandoned statement";
/// The process list shows 100 characters of a statement, and can garble those outside ASCII.
const COMPARED_CHARS: usize = 80;

/// The arguments for a further connection to the same server.
#[derive(Debug)]
pub(crate) struct MysqlServer {
    pub(crate) dsn: MysqlDsn,
    pub(crate) host: MysqlHost,
    pub(super) tls: Arc<ClientConfig>,
}

impl MysqlServer {
    /// Behind a proxy, the id may belong to another session. So the session must also show this statement.
    pub(crate) fn kill_query(self: Arc<Self>, connection_id: u32, statement: &str) -> BoxFuture<'static, ()> {
        let comparable = |letter: &char| letter.is_ascii() && *letter != '?';
        let start = String::from_iter(statement.trim().chars().take(COMPARED_CHARS).take_while(comparable));
        let killing = async move {
            let mut second = MysqlClient::connect(&self.dsn, &self.host, &self.tls).await?;
            // These statements do not wait, and to kill them in turn might never end.
            second.kills_abandoned_queries = false;
            let id = connection_id.to_string();
            let sessions = second.query_as_maps(ACTION, "SHOW PROCESSLIST").await?;
            let own = sessions.iter().find(|session| session.get("id") == Some(&id));
            if own.is_some_and(|own| own.get("info").is_some_and(|shown| shown.starts_with(&start))) {
                second.query(ACTION, &format!("KILL QUERY {id}")).await?;
            }
            second.close().await;
            Ok::<_, MysqlClientError>(())
        };
        Box::pin(async { drop(killing.await) })
    }
}
