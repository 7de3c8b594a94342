//! A pooler between tailpost and the server, such as PgBouncer.
//!
//! PgBouncer 1.23 and later gives each replication connection a server process of its own. In transaction mode an ordinary
//! connection shares its process with other clients. Only the adoption of a new table cannot work that way.

use std::sync::Arc;

use rustls::ClientConfig;
use tailpost_clients::postgres::endpoint::PostgresEndpoint;
use tailpost_config::PostgresDsn;

use super::control::{ControlConnection, first_cell};
use crate::error::PostgresError;

/// One probe can miss a shared session, because a third client may take or return a process at that moment.
const PROBES: usize = 10;

/// Checks that `control` keeps its server process between transactions.
///
/// A second connection opens a transaction. A pooler in transaction mode lends it the process that was used last, or moves
/// `control` to another one.
///
/// # Errors
/// [`PostgresError::SharedSession`]
pub(crate) async fn check_session_not_shared(
    control: &ControlConnection,
    dsn: &PostgresDsn,
    endpoint: &PostgresEndpoint,
    tls: &Arc<ClientConfig>,
) -> Result<(), PostgresError> {
    const ACTION: &str = "check whether the pooler shares sessions between clients";
    async fn query_backend_pid(control: &ControlConnection) -> Result<i32, PostgresError> {
        first_cell(
            &control.query_rows(ACTION, "SELECT pg_backend_pid()", &[]).await?,
            ACTION,
        )
    }
    let before = query_backend_pid(control).await?;
    let other = ControlConnection::connect(dsn, endpoint, tls).await?;
    for _ in 0..PROBES {
        other.execute(ACTION, "BEGIN").await?;
        let is_own = query_backend_pid(&other).await? != before && query_backend_pid(control).await? == before;
        other.execute(ACTION, "ROLLBACK").await?;
        // The process of `other` is now the one that was used last.
        if !is_own || query_backend_pid(control).await? != before {
            return Err(PostgresError::SharedSession {
                address: endpoint.address(),
            });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use tailpost_clients::postgres::PostgresServerError;
    use tailpost_core::report::{Failure, RecoveryAction};

    use super::*;

    fn error(code: &str, message: &str, routine: &str) -> PostgresServerError {
        PostgresServerError {
            code: code.to_owned(),
            message: message.to_owned(),
            routine: routine.to_owned(),
            ..PostgresServerError::default()
        }
    }

    #[test]
    fn a_login_refused_by_the_pooler_halts_but_a_full_pooler_is_retried() {
        for (message, expected) in [
            (
                "unsupported startup parameter in options: work_mem",
                RecoveryAction::Halt,
            ),
            ("SASL authentication failed", RecoveryAction::Halt),
            ("no such database: shop", RecoveryAction::Halt),
            ("no more connections allowed (max_client_conn)", RecoveryAction::Retry),
            ("query_wait_timeout", RecoveryAction::Retry),
        ] {
            let error = error("08P01", message, "");
            assert_eq!(
                error.diagnosis().line().contains("PgBouncer"),
                expected == RecoveryAction::Halt,
                "{error}"
            );
            assert_eq!(
                PostgresError::from_server_error("log in", error).recovery_action(),
                expected,
                "{message}"
            );
        }
    }
}
