//! Plans the settings, privileges and tables that a pipeline needs on MySQL or MariaDB, and finds which of them are missing.

use tailpost_clients::hosting::DatabaseHosting;
use tailpost_clients::mysql::MysqlClientError;
use tailpost_config::MysqlHost;
use tailpost_core::report::shell::quote_for_shell;
use tailpost_core::report::{Failure, diagnosis};
use tailpost_source::SourceError;
use tailpost_source::contract::DatabaseDiscovery;
use tailpost_source::discovery::{FoundTable, NEW_OUTBOX, NewOutbox, OutboxPlan, ServerSetup};

use super::{MysqlDiscovery, quote_name};
use crate::connection::managed::{SET_RDS_RETENTION, remedy_for_global_variable};
use crate::connection::server::{ServerVariables, quote_literal};
use crate::error::MysqlError;
use crate::history::schema::quoted_table_name;
use crate::monitor::retention::{RDS_SETTING, query_rds_hours};
use crate::start::session::{is_full_row_image, register_as_replica};

/// The server's error codes for a missing privilege on a database, a table, a column and the whole server.
const DENIED: [u16; 4] = [1044, 1142, 1143, 1227];

/// The start of the comment on a table that the script has created.
const OWN_OUTBOX: &str = "From tailpost init, for payloads of ";

const WHY_PROCESS: &str = "With PROCESS, a gap from a purged binlog heals by itself. It also reveals the statements of all \
                           sessions, with their values.";

const PRINT_WRONG_SETTINGS: &str = "SELECT 'add log_bin, binlog_format = ROW and binlog_row_image = FULL, in your \
    service''s console or the option file' AS `To do`\n  FROM DUAL WHERE NOT (@@global.log_bin AND @@global.binlog_format = \
    'ROW' AND @@global.binlog_row_image LIKE 'FULL%')";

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
            None => setup.add(self.grant_statement("SELECT", &probed), true),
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
                    .into(),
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
        setup.add(self.grant_statement("SELECT", &format!("{exact}.*")), true);
        Ok(())
    }

    pub(super) async fn list_missing_setup(
        &mut self,
        outbox: &OutboxPlan,
        marked_columns: &[String],
    ) -> Result<ServerSetup, SourceError> {
        let mut setup = self.plan_binlog_settings_and_grants().await?;
        match outbox {
            OutboxPlan::New(new) => self.plan_outbox_table_creation(new, &mut setup).await?,
            OutboxPlan::Table(table) => {
                self.plan_existing_table(table, &mut setup).await?;
                self.plan_update_grant(table, marked_columns, &mut setup).await?;
            }
        }
        Ok(setup)
    }

    /// Only another server needs these statements, because `init` has read the table here.
    async fn plan_existing_table(&mut self, table: &FoundTable, setup: &mut ServerSetup) -> Result<(), MysqlError> {
        let name = format!("{}.{}", quote_name(&table.schema), quote_name(&table.name));
        if table.name == NEW_OUTBOX {
            let shown = self
                .client
                .query("read the table's definition", &format!("SHOW CREATE TABLE {name}"))
                .await?;
            let mut texts = shown.iter().flatten().flatten();
            if let Some((sql, limit)) = texts.find_map(|sql| Some((sql, size_limit_of_own_outbox(sql)?))) {
                let is_blackhole = sql.contains(") ENGINE=BLACKHOLE");
                if is_blackhole {
                    self.plan_blackhole_engine(&table.schema, false, setup).await?;
                }
                setup.add_to_script(&create_outbox_statement(&name, limit, is_blackhole));
            }
        }
        setup.add_to_script(&self.grant_statement("SELECT", &name));
        Ok(())
    }

    async fn plan_update_grant(
        &mut self,
        table: &FoundTable,
        columns: &[String],
        setup: &mut ServerSetup,
    ) -> Result<(), MysqlError> {
        let columns = Vec::from_iter(columns.iter().map(|name| quote_name(name)));
        if columns.is_empty() {
            return Ok(());
        }
        let name = format!("{}.{}", quote_name(&table.schema), quote_name(&table.name));
        let values = Vec::from_iter(columns.iter().map(|column| format!("{column} = {column}"))).join(", ");
        let may_update = self
            .may_run_statement(&format!("EXPLAIN UPDATE {name} SET {values} WHERE FALSE"))
            .await?;
        setup.add(
            self.grant_statement(&format!("UPDATE ({})", columns.join(", ")), &name),
            !may_update,
        );
        Ok(())
    }

    async fn plan_outbox_table_creation(
        &mut self,
        new: &NewOutbox,
        setup: &mut ServerSetup,
    ) -> Result<(), SourceError> {
        let database = self.database.clone().unwrap_or_default();
        let name = format!("{}.{NEW_OUTBOX}", quote_name(&database));
        let exists = self.list_tables().await?.iter().any(|table| table.name == NEW_OUTBOX);
        if exists {
            setup.other_steps.push(diagnosis!(
                "{name} exists already. To map its own columns, leave out --new-outbox"
            ));
        }
        if new.is_blackhole {
            self.plan_blackhole_engine(&database, !exists, setup).await?;
        }
        setup.add(
            create_outbox_statement(&name, &new.max_event_bytes.to_string(), new.is_blackhole),
            !exists,
        );
        let may_read = self.may_read_table(&name).await?;
        setup.add(self.grant_statement("SELECT", &name), !may_read);
        if let Some(role) = &new.app_role {
            let account: Vec<_> = role.splitn(2, '@').map(quote_name).collect();
            setup.add(format!("GRANT INSERT ON {name} TO {}", account.join("@")), true);
        }
        Ok(())
    }

    /// The engine is a plugin in MariaDB. Some services have removed it from MySQL.
    async fn plan_blackhole_engine(
        &mut self,
        database: &str,
        is_table_missing: bool,
        setup: &mut ServerSetup,
    ) -> Result<(), MysqlError> {
        const INSTALL: &str = "INSTALL SONAME 'ha_blackhole'";
        const LIST: &str = "SELECT 1 FROM information_schema.ENGINES WHERE ENGINE = 'BLACKHOLE' AND SUPPORT <> 'NO'";
        let is_missing = self.client.query("list the storage engines", LIST).await?.is_empty();
        if self.is_mariadb() {
            setup.add_to_script(&conditional_statement(&format!("NOT EXISTS ({LIST})"), INSTALL));
            if is_missing {
                setup.add_missing(INSTALL.to_owned());
            }
            setup.add(require_engine_on_replicas(database), is_table_missing);
        } else if is_missing {
            setup
                .other_steps
                .push("leave out --blackhole, because this server lacks that engine".into());
        }
        Ok(())
    }

    fn is_mariadb(&self) -> bool {
        self.client.version().contains("MariaDB")
    }

    async fn plan_binlog_settings_and_grants(&mut self) -> Result<ServerSetup, MysqlError> {
        let variables = ServerVariables::query(&mut self.client).await?;
        let mut setup = plan_binlog_setting_changes(&variables);
        if matches!(variables.hosting(), DatabaseHosting::Rds | DatabaseHosting::Aurora) {
            self.plan_rds_retention(&mut setup).await?;
        }
        setup.client = self.client_command();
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
        setup.add_to_script(&self.grant_statement("REPLICATION SLAVE, REPLICATION CLIENT", "*.*"));
        if !missing.is_empty() {
            setup.add_missing(self.grant_statement(&missing.join(", "), "*.*"));
        }
        let process = (WHY_PROCESS, self.grant_statement("PROCESS", "*.*"));
        setup.script.push_str(&ServerSetup::format_offer(&process));
        if !self
            .may_run_statement("SELECT 1 FROM information_schema.INNODB_TRX")
            .await?
        {
            setup.offered.push(process);
        }
        Ok(setup)
    }

    /// The service keeps no binlog by default. The grant lets the pipeline watch that setting.
    async fn plan_rds_retention(&mut self, setup: &mut ServerSetup) -> Result<(), MysqlError> {
        let hours = query_rds_hours(&mut self.client).await?;
        let is_unset =
            format!("EXISTS (SELECT 1 FROM mysql.rds_configuration WHERE name = '{RDS_SETTING}' AND value IS NULL)");
        setup.add(
            conditional_statement(&is_unset, SET_RDS_RETENTION),
            hours.flatten().is_none(),
        );
        setup.add(
            self.grant_statement("SELECT", "mysql.rds_configuration"),
            hours.is_none(),
        );
        Ok(())
    }

    fn client_command(&self) -> String {
        let server = match self.endpoint.host() {
            // For `localhost`, the client would ignore the port and use its default socket.
            MysqlHost::Tcp { name, port } => format!("--protocol=tcp -h {} -P {port}", quote_for_shell(name)),
            MysqlHost::Socket(path) => format!("-S {}", quote_for_shell(&path.to_string_lossy())),
        };
        format!(
            "{} {server} -u root -p <",
            if self.is_mariadb() { "mariadb" } else { "mysql" }
        )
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

fn create_outbox_statement(quoted_name: &str, max_event_bytes: &str, is_blackhole: bool) -> String {
    // BLACKHOLE counts from 1 in each statement, and MySQL refuses a default such as UUID() there. So that table has no
    // id, and its events get theirs from the binlog. It has a key only because of `sql_require_primary_key`.
    let (id, index, engine) = if is_blackhole {
        ("\n  unused_key BIGINT AUTO_INCREMENT PRIMARY KEY,", "", "BLACKHOLE")
    } else {
        (
            "\n  id BIGINT AUTO_INCREMENT PRIMARY KEY,",
            ",\n  INDEX (created_at)",
            "InnoDB",
        )
    };
    let columns = include_str!("outbox_columns.sql")
        .trim_end()
        .replace("MAX_BYTES", max_event_bytes);
    format!(
        "CREATE TABLE IF NOT EXISTS {quoted_name} ({id}\n{columns}{index}\n) ENGINE = {engine} DEFAULT CHARSET = utf8mb4 \
         COMMENT = '{OWN_OUTBOX}{max_event_bytes} bytes at most'"
    )
}

/// Stops the script before it creates the table, because MariaDB replicates CREATE TABLE but not INSTALL SONAME.
fn require_engine_on_replicas(database: &str) -> String {
    const STOP: &str = "SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = 'a replica is connected: install ha_blackhole on each \
        replica, then set @replicas_have_blackhole to TRUE in this script'";
    let is_unconfirmed = format!(
        "NOT @replicas_have_blackhole
  AND (SELECT VARIABLE_VALUE > 0 FROM information_schema.GLOBAL_STATUS WHERE VARIABLE_NAME = 'SLAVES_CONNECTED')
  AND NOT EXISTS (SELECT 1 FROM information_schema.TABLES WHERE TABLE_SCHEMA = {} AND TABLE_NAME = '{NEW_OUTBOX}')",
        quote_literal(database)
    );
    format!(
        "-- A replica without the engine stops at this table. Run INSTALL SONAME 'ha_blackhole' on each, and then write TRUE here.
SET @replicas_have_blackhole = FALSE;\n{}",
        conditional_statement(&is_unconfirmed, STOP)
    )
}

/// `None` unless the script of an earlier `init` has created the table.
fn size_limit_of_own_outbox(definition: &str) -> Option<&str> {
    let (_, rest) = definition.split_once(OWN_OUTBOX)?;
    rest.split(' ').next().filter(|limit| limit.parse::<u64>().is_ok())
}

/// Runs a SET GLOBAL only if the administrator may, because the client stops a script at the first error.
fn if_permitted(change: &str) -> String {
    const MAY_SET: &str = "EXISTS (SELECT 1 FROM information_schema.USER_PRIVILEGES WHERE REPLACE(GRANTEE, CHAR(39 USING ascii), '') = CURRENT_USER()
  AND PRIVILEGE_TYPE IN ('SUPER', 'SYSTEM_VARIABLES_ADMIN'))";
    conditional_statement(MAY_SET, change)
}

fn conditional_statement(condition: &str, change: &str) -> String {
    format!(
        "SET @change = IF({condition}, '{}', 'DO 0');\nPREPARE change_setting FROM @change;\nEXECUTE change_setting",
        change.replace('\'', "''")
    )
}

fn is_access_denied_error(error: &MysqlClientError) -> bool {
    matches!(error, MysqlClientError::Server { source, .. } if DENIED.contains(&source.code))
}

fn plan_binlog_setting_changes(variables: &ServerVariables) -> ServerSetup {
    let mut setup = ServerSetup::default();
    setup.begin_section("As an administrator");
    setup.other_steps.extend(
        variables
            .require_file_based_binlog()
            .err()
            .map(|error| error.diagnosis()),
    );
    let mut require = |name, value, is_usable: fn(&str) -> bool| {
        if variables.get(name).is_none_or(is_usable) {
            return;
        }
        let change = remedy_for_global_variable(variables.hosting(), name, value);
        if variables.hosting() == DatabaseHosting::SelfManaged {
            setup.add_to_script(&if_permitted(&change));
            setup.add_missing(change);
            setup.other_steps.push(diagnosis!(
                "also put {name} = {value} into the server's option file, and let the application reconnect"
            ));
        } else {
            setup.other_steps.push(change.into());
        }
    };
    require("binlog_format", "'ROW'", |format| format == "ROW");
    require("binlog_row_image", "'FULL'", is_full_row_image);
    setup.add_to_script(PRINT_WRONG_SETTINGS);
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
        assert_eq!(
            plan("/usr").statements,
            ["-- As an administrator\nSET GLOBAL binlog_format = 'ROW'"]
        );
        let managed = plan("/rdsdbbin/mysql");
        assert!(managed.statements.is_empty() && managed.other_steps[0].line().contains("parameter group"));
    }
}
