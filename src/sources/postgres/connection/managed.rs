//! Recognises a managed PostgreSQL service, and words the remedies that differ there.

use super::control::{Control, first_cell};
use crate::clients::postgres::PostgresClientError;
use crate::sources::Hosting;
use crate::sources::postgres::error::PostgresError;

pub(crate) const SET_WAL_LEVEL: &str = "ALTER SYSTEM SET wal_level = 'logical'";

/// A setting and a role that identify each managed service. AlloyDB comes first, because it also has those of Cloud
/// SQL.
const MARKS: [(Hosting, &str, &str); 6] = [
    (Hosting::AlloyDb, "alloydb.logical_decoding", "alloydbsuperuser"),
    (Hosting::CloudSql, "cloudsql.logical_decoding", "cloudsqlsuperuser"),
    (Hosting::Rds, "rds.logical_replication", "rds_superuser"),
    (Hosting::Azure, "azure.extensions", "azure_pg_admin"),
    (Hosting::Neon, "neon.timeline_id", "neon_superuser"),
    (Hosting::Supabase, "supautils.reserved_roles", "supabase_admin"),
];

/// Detects the managed service. A failed query counts as "not found", because the result only affects the wording of
/// advice.
pub(crate) async fn detect_hosting(control: &Control) -> Hosting {
    const SETTING: &str = "SELECT current_setting($1, true) IS NOT NULL";
    const ROLE: &str = "SELECT EXISTS (SELECT FROM pg_roles WHERE rolname = $1)";
    const FUNCTION: &str = "SELECT EXISTS (SELECT FROM pg_proc WHERE proname = $1)";
    // Check settings before roles, because a restored dump can bring in the roles of another service.
    let settings = MARKS.map(|(hosting, setting, _)| (hosting, SETTING, setting));
    let roles = MARKS.map(|(hosting, _, role)| (hosting, ROLE, role));
    for (hosting, sql, name) in settings.into_iter().chain(roles) {
        match has_hosting_indicator(control, sql, name).await {
            Ok(true) if hosting == Hosting::Rds => {
                let is_aurora = has_hosting_indicator(control, FUNCTION, "aurora_version")
                    .await
                    .unwrap_or(false);
                return if is_aurora { Hosting::Aurora } else { hosting };
            }
            Ok(true) => return hosting,
            Ok(false) | Err(PostgresError::Client(PostgresClientError::Server { .. })) => {}
            Err(_) => break,
        }
    }
    Hosting::SelfManaged
}

async fn has_hosting_indicator(control: &Control, sql: &str, name: &str) -> Result<bool, PostgresError> {
    const ACTION: &str = "check whether the server belongs to a managed service";
    first_cell(&control.query_rows(ACTION, sql, &[&name]).await?, ACTION)
}

/// Adapts the advice in the error for a refused replication connection to the managed service.
pub(crate) async fn add_hosting_remedy(control: &Control, mut error: PostgresError) -> PostgresError {
    if let PostgresError::Client(PostgresClientError::Server { source, .. }) = &mut error {
        source.hosting = detect_hosting(control).await;
    }
    error
}

pub(crate) fn logical_decoding_remedy(hosting: Hosting) -> String {
    let change = match hosting {
        Hosting::Neon => return "on Neon, enable Logical Replication in the project's settings".to_owned(),
        Hosting::Rds | Hosting::Aurora => "set rds.logical_replication = 1",
        Hosting::CloudSql => "set cloudsql.logical_decoding = on",
        Hosting::AlloyDb => "set alloydb.logical_decoding = on",
        Hosting::SelfManaged | Hosting::Azure | Hosting::Supabase => "set wal_level = logical",
    };
    hosting.remedy(change, SET_WAL_LEVEL) + ", then restart the server"
}
