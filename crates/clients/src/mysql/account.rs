//! Finds the name of the account that a GRANT statement must have.

use futures_util::future::BoxFuture;
use tailpost_config::MysqlDsn;
use tailpost_core::report::sql::quote_mysql_literal;

use super::client::MysqlClient;
use crate::tls;

/// The account of the DSN's user, as `'user'@'host'`. Only the server knows its host part. `None` if no login works.
pub fn query_user_at_host(dsn: &MysqlDsn) -> BoxFuture<'_, Option<String>> {
    Box::pin(async move {
        // A user without rights may not select a database.
        let mut dsn = dsn.clone();
        dsn.database = None;
        let tls = tls::client_config(&dsn.ssl, tls::MYSQL).ok()?;
        for host in &dsn.hosts {
            let Ok(mut client) = Box::pin(MysqlClient::connect(&dsn, host, &tls)).await else {
                continue;
            };
            let rows = client.query("read the user's account", "SELECT CURRENT_USER()").await;
            client.close().await;
            let account = rows.ok()?.pop()?.pop()??;
            let (user, host) = account.rsplit_once('@')?;
            return Some(format!("{}@{}", quote_mysql_literal(user), quote_mysql_literal(host)));
        }
        None
    })
}
