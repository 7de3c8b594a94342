//! Recognises the refusals of a pooler, such as PgBouncer.

use super::PostgresServerError;

/// The message, if the error comes from PgBouncer itself. Such errors share one SQLSTATE, name no routine and are never
/// translated.
fn message_if_from_pgbouncer(error: &PostgresServerError) -> Option<&str> {
    (error.code == "08P01" && error.routine.is_empty()).then_some(&error.message)
}

pub(super) fn is_replication_refusal(error: &PostgresServerError) -> bool {
    message_if_from_pgbouncer(error) == Some("unsupported startup parameter: replication")
}

/// Advice for a permanent refusal by a pooler; `None` for any other error.
pub(super) fn remedy_for_refusal(error: &PostgresServerError) -> Option<&'static str> {
    const REMEDIES: [(&[&str], &str); 3] = [
        (
            &["unsupported startup parameter", "unsupported options startup parameter"],
            "a pooler such as PgBouncer refuses this startup parameter: remove `options` from the DSN, or connect to \
             the server directly",
        ),
        (
            &["authentication failed", "no such user", "login rejected"],
            "a pooler such as PgBouncer refuses the credentials: check the user and password in the DSN, and the \
             pooler's list of users",
        ),
        (
            &["no such database"],
            "a pooler such as PgBouncer does not know the database: check its name in the DSN, and the pooler's list \
             of databases",
        ),
    ];
    // Our prepared statement is missing, or another client's has its name.
    if matches!(&*error.code, "26000" | "42P05") {
        return Some(
            "a pooler such as PgBouncer shares the session with other clients: set its max_prepared_statements above \
             0, or pool_mode = session for this user",
        );
    }
    // If the server refused the pooler's own log-in, the error may be temporary, as when the server is starting.
    let message = message_if_from_pgbouncer(error).filter(|message| !message.starts_with("server login"))?;
    let found = REMEDIES
        .iter()
        .find(|(signs, _)| signs.iter().any(|sign| message.contains(sign)));
    found.map(|(_, remedy)| *remedy)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replication_refusal_is_blamed_on_the_pooler_only_if_its_routine_field_is_empty() {
        let error = |routine: &str| PostgresServerError {
            code: "08P01".to_owned(),
            message: "unsupported startup parameter: replication".to_owned(),
            routine: routine.to_owned(),
            ..PostgresServerError::default()
        };
        assert!(is_replication_refusal(&error("")));
        assert!(!is_replication_refusal(&error("ProcessStartupPacket")));
    }
}
