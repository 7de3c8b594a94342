//! Plans the settings, privileges and objects that a pipeline needs on PostgreSQL, and finds which of them are missing.
//!
//! A DBA must be able to approve the script at a glance. So it has plain statements, in sections that say who must run
//! them. A DO block is only for a statement that has no IF NOT EXISTS, or that differs by service.

use tailpost_clients::hosting::DatabaseHosting;
use tailpost_clients::postgres::PostgresClientError;
use tailpost_config as config;
use tailpost_core::report::shell::quote_for_shell;
use tailpost_core::report::{Failure, diagnosis};
use tailpost_source::discovery::{FoundTable, NewOutbox, OutboxPlan, ServerSetup};
use tailpost_source::select::ChangeSelector;
use tokio_postgres::config::Host;
use tokio_postgres::error::SqlState;

use super::PostgresDiscovery;
use crate::admin_sql::{BREAK, do_block, wrap_long_lines};
use crate::connection::client::ReplicationClient;
use crate::connection::control::{SLOTS_FOLLOW, column_value, first_cell, quote_identifier, quote_literal};
use crate::connection::managed;
use crate::connection::managed::SET_WAL_LEVEL;
use crate::error::PostgresError;
use crate::publication::PublicationCoverage;
use crate::publication::admin_setup::{PublicationSetup, quote_roles};
use crate::publication::readers::query_slot_readers;
use crate::start::wal_level;

const ACTION: &str = "find out what the database lacks";

const HANDOVER: &str = "3. As an administrator. This handover is optional, and a failure is only a warning.
-- As the publication's owner, tailpost can leave a mark on it, which later reveals a lost slot.
-- The change needs the privileges of the old and the new owner. The block revokes what it grants.";

/// The privileges that the role needs to read an outbox table.
#[derive(Default)]
struct TableAccess {
    /// Whether every role may use the table's schema.
    has_public_schema: bool,
    may_read: bool,
    hides_rows: bool,
    bypasses_row_security: bool,
}

impl PostgresDiscovery {
    pub(super) async fn list_missing_setup(
        &self,
        config: &config::PostgresSourceConfig,
        outbox: &OutboxPlan,
        has_backfill: bool,
        marked_columns: &[String],
    ) -> Result<ServerSetup, PostgresError> {
        const EMIT_FUNCTION: &str =
            "SELECT FROM pg_proc WHERE pronamespace = to_regnamespace('outbox') AND proname = 'emit'";
        const DATABASE: &str = "SELECT session_user::text, pg_get_userbyid(datdba)::text, \
            has_database_privilege('public', oid, 'CONNECT') FROM pg_database WHERE datname = current_database()";
        let rows = self.control.query_rows(ACTION, DATABASE, &[]).await?;
        let role: String = first_cell(&rows, ACTION)?;
        let (database_owner, is_open): (String, bool) =
            (column_value(&rows[0], 1, ACTION)?, column_value(&rows[0], 2, ACTION)?);
        let mut setup = ServerSetup::for_client(self.psql_command());
        let selector = ChangeSelector::for_postgres(config);
        let coverage = PublicationCoverage::read(&self.control, config, &selector).await?;
        let publication = PublicationSetup::plan(&self.control, coverage, (&role, &database_owner), &mut setup).await?;
        let access = match outbox {
            OutboxPlan::Table(table) => self.query_table_access(table).await?,
            OutboxPlan::New(_) => TableAccess::default(),
        };

        setup.begin_section("1. As an administrator");
        self.plan_replication_grant(&role, &mut setup).await;
        if has_backfill && (access.hides_rows || access.bypasses_row_security) {
            let reason = "-- The backfill needs this. It lifts row security on all tables that the role may use.";
            let give = give_attribute(&role, "BYPASSRLS", &ask_for_attribute("BYPASSRLS"));
            setup.add(format!("{reason}\n{give}"), access.hides_rows);
        }
        if !is_open {
            let [database, role] = [&self.database, &role].map(|name| quote_identifier(name));
            setup.add_to_script(&wrap_long_lines(&format!(
                "GRANT CONNECT ON DATABASE {database}{BREAK}TO {role}"
            )));
        }
        if let Some(grant) = publication.grant_create {
            setup.add(grant, publication.is_missing);
        }
        self.plan_wal_level_change(&mut setup).await?;

        let (object, owners) = match outbox {
            OutboxPlan::Table(_) => ("table", quote_roles(&publication.owners)),
            OutboxPlan::New(_) => ("database", quote_identifier(&database_owner)),
        };
        let owner = format!("the {object}'s owner, {}", owners.replace(char::is_control, " "));
        setup.begin_section(&format!("2. As {owner}. This also fits into a migration."));
        setup.owner = Some(owner);
        let functions = self.control.query_rows(ACTION, EMIT_FUNCTION, &[]).await?;
        let has_emit_function = !functions.is_empty();
        match outbox {
            OutboxPlan::Table(table) => {
                plan_read_grants(table, &role, &access, &mut setup);
                self.plan_update_grant(table, &role, marked_columns, &mut setup).await?;
                setup.grants_reading = !access.may_read || has_backfill && access.hides_rows;
            }
            OutboxPlan::New(new) => plan_emit_function(new, has_emit_function, &database_owner, &mut setup),
        }
        for statement in publication.set_logged {
            setup.add(statement, true);
        }
        setup.add(publication.create, publication.is_missing);

        setup.begin_section(HANDOVER);
        setup.add(publication.hand_over, publication.is_missing);
        let has_slot = self.control.query_slot(&config.slot).await?.is_some();
        let mut is_slot_used = has_slot;
        if let OutboxPlan::New(_) = outbox {
            setup.add(revoke_emit_message(&role, &config.slot), !has_emit_function);
            plan_slot(&config.slot, has_slot, &mut setup);
            let readers = query_slot_readers(&self.control).await?;
            is_slot_used &= readers.iter().any(|reader| reader.slot() == config.slot);
        }
        setup.existing_slot = is_slot_used.then(|| config.slot.clone());
        Ok(setup)
    }

    fn psql_command(&self) -> String {
        let host = match &self.endpoint.host {
            Host::Tcp(name) => name.clone(),
            Host::Unix(directory) => directory.display().to_string(),
        };
        let [host, database] = [&host, &self.database].map(|word| quote_for_shell(word));
        format!(
            "psql -h {host} -p {} -d {database} -v ON_ERROR_STOP=1 -f",
            self.endpoint.port
        )
    }

    async fn plan_wal_level_change(&self, setup: &mut ServerSetup) -> Result<(), PostgresError> {
        match wal_level::require_logical_decoding(&self.control, self.control.is_in_recovery().await?).await {
            Ok(_) => {}
            Err(PostgresError::WalLevel {
                hosting: DatabaseHosting::SelfManaged,
                ..
            }) => {
                setup.add_missing(SET_WAL_LEVEL.to_owned());
                // PL/pgSQL cannot run ALTER SYSTEM, so only psql can put a condition on it.
                setup.script.push_str(&format!(
                    "SELECT $${SET_WAL_LEVEL}$$\n  WHERE current_setting('is_superuser')::bool \\gexec\n"
                ));
                setup
                    .other_steps
                    .push("restart the server after the SQL, because it changes wal_level".into());
            }
            Err(PostgresError::WalLevel { hosting, .. }) => {
                setup.other_steps.push(managed::logical_decoding_remedy(hosting).into());
            }
            Err(error) => return Err(error),
        }
        setup.add_to_script(&do_block(&format!(
            "BEGIN
  IF current_setting('wal_level') <> 'logical'
    AND current_setting('server_version_num')::int < {} THEN
    RAISE WARNING 'To do: restart the server with wal_level = logical. On a managed service, '
      'set it in the console. tailpost check names the setting.';
  END IF;
END",
            wal_level::DECODES_ON_DEMAND
        )));
        Ok(())
    }

    /// Tests the privilege by connecting, because managed services grant it in their own ways.
    async fn plan_replication_grant(&self, role: &str, setup: &mut ServerSetup) {
        let on_rds = format!("GRANT rds_replication TO {}", quote_identifier(role));
        let fallback = format!(
            "IF to_regrole('rds_replication') IS NOT NULL THEN{BREAK}{on_rds};\n  ELSE {}; END IF",
            ask_for_attribute("REPLICATION")
        );
        setup.add_to_script(&give_attribute(role, "REPLICATION", &fallback));
        let Err(error) = Box::pin(ReplicationClient::connect(&self.dsn, &self.endpoint, &self.tls)).await else {
            return;
        };
        match managed::add_hosting_remedy(&self.control, error).await {
            PostgresError::Client(PostgresClientError::Server { source, .. })
                if source.code == SqlState::INSUFFICIENT_PRIVILEGE.code()
                    && source.hosting != DatabaseHosting::Neon =>
            {
                setup.add_missing(match source.hosting {
                    DatabaseHosting::Rds | DatabaseHosting::Aurora => on_rds,
                    _ => format!("ALTER ROLE {} REPLICATION", quote_identifier(role)),
                });
            }
            error => setup.other_steps.push(error.diagnosis()),
        }
    }

    async fn query_table_access(&self, table: &FoundTable) -> Result<TableAccess, PostgresError> {
        let sql = "SELECT has_schema_privilege('public', n.oid, 'USAGE'), \
                   has_schema_privilege(n.oid, 'USAGE') AND has_table_privilege(c.oid, 'SELECT'), row_security_active(c.oid), \
                   relrowsecurity AND (SELECT rolbypassrls FROM pg_roles WHERE rolname = current_user) \
                   FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace WHERE nspname = $1 AND relname = $2";
        let rows = self
            .control
            .query_rows(ACTION, sql, &[&table.schema, &table.name])
            .await?;
        let Some(row) = rows.first() else {
            return Ok(TableAccess::default());
        };
        Ok(TableAccess {
            has_public_schema: column_value(row, 0, ACTION)?,
            may_read: column_value(row, 1, ACTION)?,
            hides_rows: column_value(row, 2, ACTION)?,
            bypasses_row_security: column_value(row, 3, ACTION)?,
        })
    }

    async fn plan_update_grant(
        &self,
        table: &FoundTable,
        role: &str,
        columns: &[String],
        setup: &mut ServerSetup,
    ) -> Result<(), PostgresError> {
        const MAY_UPDATE: &str = "SELECT bool_and(has_column_privilege(c.oid, name, 'UPDATE')) IS TRUE FROM unnest($3::text[]) name, \
            pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace WHERE nspname = $1 AND relname = $2";

        if columns.is_empty() {
            return Ok(());
        }
        let rows = self
            .control
            .query_rows(ACTION, MAY_UPDATE, &[&table.schema, &table.name, &columns])
            .await?;
        let columns = Vec::from_iter(columns.iter().map(|name| quote_identifier(name))).join(", ");
        let [schema, name, role] = [&*table.schema, &table.name, role].map(quote_identifier);
        let grant = format!("GRANT UPDATE ({columns}){BREAK}ON {schema}.{name}{BREAK}TO {role}");
        setup.add(wrap_long_lines(&grant), !first_cell::<bool>(&rows, ACTION)?);
        Ok(())
    }
}

fn plan_emit_function(new: &NewOutbox, exists: bool, database_owner: &str, setup: &mut ServerSetup) {
    let create = include_str!("emit.sql").replace("MAX_BYTES", &new.max_event_bytes.to_string());
    let grant_to_owner = match new.app_role {
        Some(_) => "",
        None => include_str!("grant_emit_to_owner.sql"),
    };
    setup.add("CREATE SCHEMA IF NOT EXISTS outbox".to_owned(), !exists);
    // A second run must keep the function and its grants as they are.
    let block = format!(
        "DECLARE grantee regrole;\nBEGIN\n{create}{grant_to_owner}EXCEPTION WHEN duplicate_function THEN NULL;\nEND"
    );
    setup.add(do_block(&block), !exists);
    if let Some(role) = new.app_role.as_deref().map(quote_identifier) {
        setup.add(format!("GRANT USAGE ON SCHEMA outbox TO {role}"), true);
        setup.add(format!("GRANT EXECUTE ON FUNCTION outbox.emit TO {role}"), true);
    } else if exists {
        return;
    }
    setup.other_steps.push(diagnosis!(
        "once the slot exists, emit as the role {}: SELECT outbox.emit('Order', '42', 'Placed', \
             '{{\"total\": 99}}')",
        quote_identifier(new.app_role.as_deref().unwrap_or(database_owner))
    ));
}

/// Another slot's reader may need the function, and only a superuser can change its privileges.
fn revoke_emit_message(role: &str, slot: &str) -> String {
    let block = format!(
        "DECLARE form regprocedure;
BEGIN
  FOR form IN SELECT oid FROM pg_proc WHERE proname = 'pg_logical_emit_message'
    AND has_function_privilege('public', oid, 'EXECUTE') LOOP
    IF NOT current_setting('is_superuser')::bool OR EXISTS (SELECT FROM pg_replication_slots
      WHERE database = current_database() AND slot_name <> '{slot}') THEN
      RAISE WARNING 'To do: every role can write events with pg_logical_emit_message. Unless '
        'others need it, let a superuser revoke it as docs/application.md shows.';
      RETURN;
    END IF;
    EXECUTE format('REVOKE EXECUTE ON FUNCTION %s FROM PUBLIC', form);
    EXECUTE format('GRANT EXECUTE ON FUNCTION %s TO pg_database_owner, %I, %s', form,{BREAK}{},
      (SELECT proowner::regrole FROM pg_proc WHERE oid = 'outbox.emit'::regproc));
  END LOOP;
END",
        quote_literal(role)
    );
    format!(
        "-- Without this, every role could write events, and bypass outbox.emit.\n\
         -- Undo it for a pg_upgrade from 16 or earlier: see docs/operate/database-upgrade.md.\n{}",
        do_block(&block)
    )
}

/// A message is in no table, so only a slot that exists before it can keep it.
fn plan_slot(slot: &str, exists: bool, setup: &mut ServerSetup) {
    setup.begin_section(&format!(
        "4. As a role with REPLICATION, outside any transaction or migration.
-- The slot keeps the server's WAL until tailpost has read the events in it. Limit that WAL in the server's settings:
--   max_slot_wal_keep_size = '10GB'
-- If the pipeline will not run, drop the slot:
--   SELECT pg_drop_replication_slot('{slot}');"
    ));
    // The server would refuse a transaction that has written only after it has reserved the slot.
    let block = format!(
        "DECLARE slot name := '{slot}';
BEGIN
  IF pg_current_xact_id_if_assigned() IS NOT NULL THEN RAISE active_sql_transaction;
  ELSIF current_setting('server_version_num')::int < {SLOTS_FOLLOW}
  THEN PERFORM pg_create_logical_replication_slot(slot, 'pgoutput');
  ELSE PERFORM pg_create_logical_replication_slot(slot, 'pgoutput', failover => true); END IF;
EXCEPTION WHEN duplicate_object THEN NULL;
WHEN active_sql_transaction OR insufficient_privilege OR object_not_in_prerequisite_state THEN
  RAISE WARNING 'To do: run section 4 again, or start tailpost, before any event: %', SQLERRM;
END"
    );
    setup.add(do_block(&block), !exists);
}

/// `tailpost check` and a backfill read the table.
fn plan_read_grants(table: &FoundTable, role: &str, access: &TableAccess, setup: &mut ServerSetup) {
    let [schema, name, role] = [&*table.schema, &table.name, role].map(quote_identifier);
    let usage = (!access.has_public_schema).then(|| format!("USAGE ON SCHEMA {schema}"));
    for privilege in usage.into_iter().chain([format!("SELECT ON {schema}.{name}")]) {
        setup.add(
            wrap_long_lines(&format!("GRANT {privilege}{BREAK}TO {role}")),
            !access.may_read,
        );
    }
}

/// The PL/pgSQL of `fallback` runs if the administrator may not give the attribute.
fn give_attribute(role: &str, attribute: &str, fallback: &str) -> String {
    do_block(&format!(
        "BEGIN
  IF NOT EXISTS (SELECT FROM pg_roles WHERE rolname = {}{BREAK}AND (rol{} OR rolsuper))
  THEN ALTER ROLE {} {attribute}; END IF;
EXCEPTION WHEN insufficient_privilege THEN  -- Managed services have their own ways.
  {fallback};
END",
        quote_literal(role),
        attribute.to_lowercase(),
        quote_identifier(role)
    ))
}

fn ask_for_attribute(attribute: &str) -> String {
    format!("RAISE WARNING 'To do: give the role {attribute}, in the console or as a superuser'")
}
