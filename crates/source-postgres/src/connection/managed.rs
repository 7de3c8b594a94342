//! Recognises a managed PostgreSQL service, and words the remedies that differ there.

use tailpost_clients::hosting::DatabaseHosting;
use tailpost_clients::postgres::PostgresClientError;

use super::control::{ControlConnection, first_cell};
use crate::error::PostgresError;

pub(crate) const SET_WAL_LEVEL: &str = "ALTER SYSTEM SET wal_level = 'logical'";

/// A setting and a role that identify each managed service. AlloyDB comes first, because it also has those of Cloud
/// SQL.
const MARKS: [(DatabaseHosting, &str, &str); 6] = [
    (DatabaseHosting::AlloyDb, "alloydb.logical_decoding", "alloydbsuperuser"),
    (
        DatabaseHosting::CloudSql,
        "cloudsql.logical_decoding",
        "cloudsqlsuperuser",
    ),
    (DatabaseHosting::Rds, "rds.logical_replication", "rds_superuser"),
    (DatabaseHosting::Azure, "azure.extensions", "azure_pg_admin"),
    (DatabaseHosting::Neon, "neon.timeline_id", "neon_superuser"),
    (DatabaseHosting::Supabase, "supautils.reserved_roles", "supabase_admin"),
];

/// Detects the managed service. A failed query counts as "not found", because the result only affects the wording of
/// advice.
pub(crate) async fn detect_hosting(control: &ControlConnection) -> DatabaseHosting {
    const SETTING: &str = "SELECT current_setting($1, true) IS NOT NULL";
    const ROLE: &str = "SELECT EXISTS (SELECT FROM pg_roles WHERE rolname = $1)";
    const FUNCTION: &str = "SELECT EXISTS (SELECT FROM pg_proc WHERE proname = $1)";
    // Check settings before roles, because a restored dump can bring in the roles of another service.
    let settings = MARKS.map(|(hosting, setting, _)| (hosting, SETTING, setting));
    let roles = MARKS.map(|(hosting, _, role)| (hosting, ROLE, role));
    for (hosting, sql, name) in settings.into_iter().chain(roles) {
        match has_hosting_indicator(control, sql, name).await {
            Ok(true) if hosting == DatabaseHosting::Rds => {
                let is_aurora = has_hosting_indicator(control, FUNCTION, "aurora_version")
                    .await
                    .unwrap_or(false);
                return if is_aurora { DatabaseHosting::Aurora } else { hosting };
            }
            Ok(true) => return hosting,
            Ok(false) | Err(PostgresError::Client(PostgresClientError::Server { .. })) => {}
            Err(_) => break,
        }
    }
    DatabaseHosting::SelfManaged
}

async fn has_hosting_indicator(control: &ControlConnection, sql: &str, name: &str) -> Result<bool, PostgresError> {
    const ACTION: &str = "check whether the server belongs to a managed service";
    first_cell(&control.query_rows(ACTION, sql, &[&name]).await?, ACTION)
}

/// Adapts the advice in the error for a refused replication connection to the managed service.
pub(crate) async fn add_hosting_remedy(control: &ControlConnection, mut error: PostgresError) -> PostgresError {
    if let PostgresError::Client(PostgresClientError::Server { source, .. }) = &mut error {
        source.hosting = detect_hosting(control).await;
    }
    error
}

pub(crate) fn logical_decoding_remedy(hosting: DatabaseHosting) -> String {
    let change = match hosting {
        DatabaseHosting::Neon => return "on Neon, enable Logical Replication in the project's settings".to_owned(),
        DatabaseHosting::Rds | DatabaseHosting::Aurora => "set rds.logical_replication = 1",
        DatabaseHosting::CloudSql => "set cloudsql.logical_decoding = on",
        DatabaseHosting::AlloyDb => "set alloydb.logical_decoding = on",
        DatabaseHosting::SelfManaged | DatabaseHosting::Azure | DatabaseHosting::Supabase => "set wal_level = logical",
    };
    hosting.describe_how_to_change_setting(change, SET_WAL_LEVEL) + ", then restart the server"
}
