//! Finds the settings, privileges and tables that a MySQL or MariaDB server lacks for a pipeline.

use tailpost_io::clients::mysql::MysqlClientError;

use super::{MysqlDiscovery, quote_name};
use crate::DatabaseHosting;
use crate::SourceError;
use crate::contract::DatabaseDiscovery;
use crate::discovery::{NEW_OUTBOX, NewOutbox, OutboxPlan, ServerSetup};
use crate::mysql::connection::managed::remedy_for_global_variable;
use crate::mysql::connection::server::ServerVariables;
use crate::mysql::error::MysqlError;
use crate::mysql::history::schema::quoted_table_name;
use crate::mysql::start::session::{is_full_row_image, register_as_replica};

/// The server's error codes for a missing privilege on a database, a table, a column and the whole server.
const DENIED: [u16; 4] = [1044, 1142, 1143, 1227];

const WHY_PROCESS: &str = "PROCESS lets a refill tell which rows a purged binlog had. It also reveals the statements of all \
                           sessions, with their values.";

impl MysqlDiscovery {
    pub(super) async fn plan_grant_to_read(&mut self, table: Option<&str>) -> Result<Option<ServerSetup>, MysqlError> {
        let (probed, whole_database) = match (table, self.database.as_deref().map(quote_name)) {
            (Some(table), _) if table.contains('.') => (quoted_table_name(table), None),
            (Some(table), Some(database)) => (format!("{database}.{}", quote_name(table)), None),
            // The server admits that a table is missing only to a user who may read the whole database.
            (None, Some(database)) => (format!("{database}.tailpost_no_such_table"), Some(database)),
            (_, None) => return Ok(None),
        };
        if self.may_read_table(&probed).await? {
            return Ok(None);
        }
        let mut setup = self.plan_binlog_settings_and_grants().await?;
        match whole_database {
            Some(database) => self.plan_database_grant(&database, &mut setup).await?,
            None => setup.statements.push(self.grant_statement("SELECT", &probed)),
        }
        Ok(Some(setup))
    }

    /// The last resort while no table's name is known.
    async fn plan_database_grant(&mut self, quoted: &str, setup: &mut ServerSetup) -> Result<(), MysqlError> {
        // The server applies only one of a user's matching database grants, so a new grant can take privileges away.
        let grants = self.client.query("list the user's privileges", "SHOW GRANTS").await?;
        let is_on_database =
            |grant: &String| grant.contains(".* TO ") && !grant.contains(" *.* ") && !grant.ends_with(" PUBLIC");
        if grants.iter().flatten().flatten().any(is_on_database) {
            setup.other_steps.push(
                "add --table or --new-outbox, because a grant on the database could hide the user's other grants"
                    .to_owned(),
            );
            return Ok(());
        }
        let variables =
            ServerVariables::from_show_statement(&mut self.client, "SHOW GLOBAL VARIABLES LIKE 'partial_revokes'")
                .await?;
        // Without partial revokes, the database's name in a grant is a LIKE pattern.
        let exact = if variables.is_on("partial_revokes") {
            quoted.to_owned()
        } else {
            quoted.replace('\\', r"\\").replace('_', r"\_").replace('%', r"\%")
        };
        setup
            .statements
            .push(self.grant_statement("SELECT", &format!("{exact}.*")));
        Ok(())
    }

    pub(super) async fn list_missing_setup(&mut self, outbox: &OutboxPlan) -> Result<ServerSetup, SourceError> {
        let mut setup = self.plan_binlog_settings_and_grants().await?;
        if let OutboxPlan::New(new) = outbox {
            self.plan_outbox_table_creation(new, &mut setup).await?;
        }
        Ok(setup)
    }

    async fn plan_outbox_table_creation(
        &mut self,
        new: &NewOutbox,
        setup: &mut ServerSetup,
    ) -> Result<(), SourceError> {
        let name = format!(
            "{}.{NEW_OUTBOX}",
            quote_name(self.database.as_deref().unwrap_or_default())
        );
        if self.list_tables().await?.iter().any(|table| table.name == NEW_OUTBOX) {
            setup.other_steps.push(format!(
                "{name} exists already. To map its own columns, leave out --new-outbox"
            ));
        } else {
            let create = include_str!("outbox.sql")
                .trim_end()
                .replace("MAX_BYTES", &new.max_event_bytes.to_string());
            setup.statements.push(create.replace("OUTBOX_NAME", &name));
        }
        if !self.may_read_table(&name).await? {
            setup.statements.push(self.grant_statement("SELECT", &name));
        }
        if let Some(role) = &new.app_role {
            let account: Vec<_> = role.splitn(2, '@').map(quote_name).collect();
            setup
                .statements
                .push(format!("GRANT INSERT ON {name} TO {}", account.join("@")));
        }
        Ok(())
    }

    async fn plan_binlog_settings_and_grants(&mut self) -> Result<ServerSetup, MysqlError> {
        let mut setup = plan_binlog_setting_changes(&ServerVariables::query(&mut self.client).await?);
        // The id is random, so that no replica loses its entry in the server's list. Our entry ends with the connection.
        let mut replica = self.endpoint.connect().await?;
        let registered = register_as_replica(&mut replica, rand::random_range(1 << 31..u32::MAX)).await;
        replica.close().await;
        let mut missing = Vec::new();
        match registered {
            Err(MysqlError::MayNotReplicate { .. }) => missing.push("REPLICATION SLAVE"),
            Err(MysqlError::Client(error)) if is_access_denied_error(&error) => missing.push("REPLICATION SLAVE"),
            registered => registered?,
        }
        if !self.may_run_statement("SHOW BINARY LOGS").await? {
            missing.push("REPLICATION CLIENT");
        }
        if !missing.is_empty() {
            setup.statements.push(self.grant_statement(&missing.join(", "), "*.*"));
        }
        if !self
            .may_run_statement("SELECT 1 FROM information_schema.INNODB_TRX")
            .await?
        {
            setup
                .offered
                .push((WHY_PROCESS, self.grant_statement("PROCESS", "*.*")));
        }
        Ok(setup)
    }

    fn grant_statement(&self, privileges: &str, object: &str) -> String {
        format!("GRANT {privileges} ON {object} TO {}", self.account)
    }

    /// `*` needs the privilege on each column. The catalog lists only the columns on which the user has one.
    async fn may_read_table(&mut self, quoted: &str) -> Result<bool, MysqlError> {
        self.may_run_statement(&format!("SELECT * FROM {quoted} LIMIT 0")).await
    }

    /// True also if the statement fails for another reason than a privilege.
    async fn may_run_statement(&mut self, statement: &str) -> Result<bool, MysqlError> {
        match self.client.query("test the user's privileges", statement).await {
            Ok(_) => Ok(true),
            Err(error @ MysqlClientError::Server { .. }) => Ok(!is_access_denied_error(&error)),
            Err(error) => Err(error.into()),
        }
    }
}

fn is_access_denied_error(error: &MysqlClientError) -> bool {
    matches!(error, MysqlClientError::Server { source, .. } if DENIED.contains(&source.code))
}

fn plan_binlog_setting_changes(variables: &ServerVariables) -> ServerSetup {
    let mut setup = ServerSetup::default();
    setup.other_steps.extend(
        variables
            .require_file_based_binlog()
            .err()
            .map(|error| error.to_string()),
    );
    let mut require = |name, value, is_usable: fn(&str) -> bool| {
        if variables.get(name).is_none_or(is_usable) {
            return;
        }
        let change = remedy_for_global_variable(variables.hosting(), name, value);
        if variables.hosting() == DatabaseHosting::SelfManaged {
            setup.statements.push(change);
            setup.other_steps.push(format!(
                "also put {name} = {value} into the server's option file, and let the application reconnect"
            ));
        } else {
            setup.other_steps.push(change);
        }
    };
    require("binlog_format", "'ROW'", |format| format == "ROW");
    require("binlog_row_image", "'FULL'", is_full_row_image);
    setup
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrong_binlog_format_gives_sql_except_on_a_managed_service() {
        let plan = |basedir| {
            plan_binlog_setting_changes(&ServerVariables::from_pairs(&[
                ("log_bin", "ON"),
                ("binlog_format", "MIXED"),
                ("basedir", basedir),
            ]))
        };
        assert_eq!(plan("/usr").statements, ["SET GLOBAL binlog_format = 'ROW'"]);
        let managed = plan("/rdsdbbin/mysql");
        assert!(managed.statements.is_empty() && managed.other_steps[0].contains("parameter group"));
    }
}
