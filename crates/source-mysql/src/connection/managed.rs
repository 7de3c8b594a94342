//! Detects a managed MySQL or MariaDB service, and adapts the advice in error messages to that service.

use tailpost_clients::hosting::DatabaseHosting;

use super::server::ServerVariables;

pub(crate) const SET_RDS_RETENTION: &str = "CALL mysql.rds_set_configuration('binlog retention hours', 168)";

pub(crate) fn detect_hosting(variables: &ServerVariables) -> DatabaseHosting {
    let has = |name| variables.get(name).is_some();
    let contains = |name, mark| variables.get(name).is_some_and(|value| value.contains(mark));
    if has("aurora_version") {
        DatabaseHosting::Aurora
    } else if contains("basedir", "/rdsdbbin/") {
        DatabaseHosting::Rds
    } else if contains("version", "-google") || has("cloudsql_iam_authentication") {
        DatabaseHosting::CloudSql
    } else if contains("version", "-azure") || has("aad_auth_only") {
        DatabaseHosting::Azure
    } else {
        DatabaseHosting::SelfManaged
    }
}

/// Returns the advice for changing a setting on the running server. `value` must be in SQL syntax.
pub(crate) fn remedy_for_global_variable(hosting: DatabaseHosting, name: &str, value: &str) -> String {
    let setting = format!("{name} = {value}");
    hosting.describe_how_to_change_setting(&format!("set {setting}"), &format!("SET GLOBAL {setting}"))
}

/// Returns the advice for a `change` of settings that needs a server restart.
pub(crate) fn remedy_for_change_needing_restart(hosting: DatabaseHosting, change: &str) -> String {
    hosting.describe_how_to_change_setting(change, &format!("{change} in the server's option file"))
        + ", then restart the server"
}

pub(crate) fn remedy_for_disabled_binlog(hosting: DatabaseHosting) -> String {
    match hosting {
        DatabaseHosting::Rds => {
            "on Amazon RDS, switch automated backups on (a backup retention period above 0)".to_owned()
        }
        DatabaseHosting::CloudSql => "on Cloud SQL, switch point-in-time recovery on (--enable-bin-log)".to_owned(),
        DatabaseHosting::Aurora => remedy_for_change_needing_restart(hosting, "set binlog_format = ROW"),
        _ => remedy_for_change_needing_restart(hosting, "add log_bin"),
    }
}

pub(crate) fn remedy_for_short_retention(hosting: DatabaseHosting) -> String {
    const RAISE: &str = "raise binlog_expire_logs_seconds";
    match hosting {
        DatabaseHosting::Rds | DatabaseHosting::Aurora => {
            format!("on Amazon RDS and Aurora, keep the binlog longer with {SET_RDS_RETENTION}")
        }
        DatabaseHosting::CloudSql => {
            "on Cloud SQL, keep transaction logs for more days (--retained-transaction-log-days)".to_owned()
        }
        _ => hosting.describe_how_to_change_setting(RAISE, RAISE),
    }
}

#[cfg(test)]
mod tests {

    use tailpost_core::report::Failure;

    use super::*;
    use crate::MysqlError;

    /// These services cannot be started in the tests; the marks are those that their users report.
    #[test]
    fn each_managed_service_is_detected_and_gets_service_specific_remedies() {
        for (mark, binlog_on, setting, retention) in [
            (
                ("aurora_version", "3.08.0"),
                "binlog_format = ROW in the DB cluster",
                "DB cluster parameter group",
                "binlog retention hours",
            ),
            (
                ("basedir", "/rdsdbbin/mysql-8.0.40.R1/"),
                "automated backups",
                "DB parameter group",
                "binlog retention hours",
            ),
            (
                ("version", "8.0.37-google"),
                "point-in-time recovery",
                "database flags",
                "transaction logs",
            ),
            (
                ("aad_auth_only", "OFF"),
                "server parameters",
                "server parameters",
                "server parameters",
            ),
            (
                ("basedir", "/usr/"),
                "option file",
                "SET GLOBAL",
                "binlog_expire_logs_seconds",
            ),
        ] {
            let hosting = detect_hosting(&ServerVariables::from_pairs(&[mark]));
            let found = "MIXED".to_owned();
            for (remedy, expected) in [
                (MysqlError::BinlogOff { hosting }.diagnosis().line(), binlog_on),
                (MysqlError::BinlogFormat { found, hosting }.diagnosis().line(), setting),
                (remedy_for_short_retention(hosting), retention),
            ] {
                let is_refused = remedy.contains("SET GLOBAL") || remedy.contains("option file");
                assert!(remedy.contains(expected), "{remedy}");
                assert!(!is_refused || hosting == DatabaseHosting::SelfManaged, "{remedy}");
            }
        }
    }
}
