//! A pooler between tailpost and the server, such as PgBouncer.
//!
//! PgBouncer 1.23 and later gives each replication connection a server process of its own. In transaction mode an ordinary
//! connection shares its process with other clients. Only the adoption of a new table cannot work that way.

use std::sync::Arc;

use rustls::ClientConfig;

use super::control::{Control, first};
use super::endpoint::PostgresEndpoint;
use super::error::{PostgresError, PostgresServerError};
use crate::config::PostgresDsn;

/// The message, if the error comes from PgBouncer itself. Such errors share one SQLSTATE, name no routine and are never
/// translated.
fn own_message(error: &PostgresServerError) -> Option<&str> {
    (error.code == "08P01" && error.routine.is_empty()).then_some(&error.message)
}

pub(super) fn refuses_replication(error: &PostgresServerError) -> bool {
    own_message(error) == Some("unsupported startup parameter: replication")
}

/// Advice for a permanent refusal by a pooler; `None` for any other error.
pub(super) fn remedy(error: &PostgresServerError) -> Option<&'static str> {
    const REMEDIES: [(&[&str], &str); 3] = [
        (
            &["unsupported startup parameter", "unsupported options startup parameter"],
            "a pooler such as PgBouncer refuses this startup parameter: remove `options` from the DSN, or connect to \
             the server directly",
        ),
        (
            &["authentication failed", "no such user", "login rejected"],
            "a pooler such as PgBouncer refuses the login: check the user and password in the DSN, and the pooler's \
             list of users",
        ),
        (
            &["no such database"],
            "a pooler such as PgBouncer does not know the database: check its name in the DSN, and the pooler's list of databases",
        ),
    ];
    // Our prepared statement is missing, or another client's has its name.
    if matches!(&*error.code, "26000" | "42P05") {
        return Some(
            "a pooler such as PgBouncer shares the session with other clients: set its max_prepared_statements above 0, or pool_mode = session for this user",
        );
    }
    // If the server refused the pooler's own log-in, the error may be temporary, as when the server is starting.
    let message = own_message(error).filter(|message| !message.starts_with("server login"))?;
    let found = REMEDIES
        .iter()
        .find(|(signs, _)| signs.iter().any(|sign| message.contains(sign)));
    found.map(|(_, remedy)| *remedy)
}

/// Checks that `control` keeps its server process between transactions.
///
/// A second connection opens a transaction. A pooler in transaction mode lends it the process that was used last, or moves
/// `control` to another one.
///
/// # Errors
/// [`PostgresError::SharedSession`]
pub(super) async fn check_own_session(
    control: &Control,
    dsn: &PostgresDsn,
    endpoint: &PostgresEndpoint,
    tls: &Arc<ClientConfig>,
) -> Result<(), PostgresError> {
    const ACTION: &str = "check whether the pooler shares sessions between clients";
    async fn pid(control: &Control) -> Result<i32, PostgresError> {
        first(&control.rows(ACTION, "SELECT pg_backend_pid()", &[]).await?, ACTION)
    }
    let before = pid(control).await?;
    let other = Control::connect(dsn, endpoint, tls).await?;
    other.execute(ACTION, "BEGIN").await?;
    let is_own = pid(&other).await? != before && pid(control).await? == before;
    other.execute(ACTION, "ROLLBACK").await?;
    match is_own {
        true => Ok(()),
        false => Err(PostgresError::SharedSession {
            address: endpoint.address(),
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sources::Recovery;

    fn error(code: &str, message: &str, routine: &str) -> PostgresServerError {
        PostgresServerError {
            code: code.to_owned(),
            message: message.to_owned(),
            routine: routine.to_owned(),
            ..PostgresServerError::default()
        }
    }

    #[test]
    fn a_refusal_of_the_pooler_halts_and_a_full_pooler_is_waited_for() {
        for (message, expected) in [
            ("unsupported startup parameter in options: work_mem", Recovery::Halt),
            ("SASL authentication failed", Recovery::Halt),
            ("no such database: shop", Recovery::Halt),
            ("no more connections allowed (max_client_conn)", Recovery::Retry),
            ("query_wait_timeout", Recovery::Retry),
        ] {
            let error = error("08P01", message, "");
            assert_eq!(
                error.to_string().contains("PgBouncer"),
                expected == Recovery::Halt,
                "{error}"
            );
            assert_eq!(PostgresError::server("log in", error).recovery(), expected, "{message}");
        }
        let message = "unsupported startup parameter: replication";
        assert!(refuses_replication(&error("08P01", message, "")));
        assert!(!refuses_replication(&error("08P01", message, "ProcessStartupPacket")));
    }
}
