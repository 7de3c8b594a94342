//! Plans the settings, privileges and objects that a pipeline needs on PostgreSQL, and finds which of them are missing.

use tailpost_base::config;
use tailpost_base::model::report::error_text::error_chain;
use tailpost_io::clients::postgres::PostgresClientError;
use tokio_postgres::error::SqlState;

use super::PostgresDiscovery;
use crate::DatabaseHosting;
use crate::discovery::{FoundTable, NewOutbox, OutboxPlan, ServerSetup};
use crate::postgres::admin_sql::{do_block, print_to_do, with_rights_of_owners};
use crate::postgres::connection::client::ReplicationClient;
use crate::postgres::connection::control::{column_value, first_cell, quote_identifier, quote_literal};
use crate::postgres::connection::managed::{self, SET_WAL_LEVEL};
use crate::postgres::error::PostgresError;
use crate::postgres::publication::admin_setup::{OwnerSteps, plan_publication_setup};
use crate::postgres::start::wal_level;

const ACTION: &str = "find out what the database lacks";

impl PostgresDiscovery {
    pub(super) async fn list_missing_setup(
        &self,
        config: &config::PostgresSourceConfig,
        outbox: &OutboxPlan,
        has_backfill: bool,
    ) -> Result<ServerSetup, PostgresError> {
        let mut setup = ServerSetup::default();
        let mut plan = OwnerSteps::default();
        let role = self.query_name("SELECT session_user::text").await?;
        plan.steps.push(format!(
            "IF NOT has_database_privilege({0}, current_database(), 'CONNECT')
THEN EXECUTE format('GRANT CONNECT ON DATABASE %I TO %I', current_database(), {0}); END IF",
            quote_literal(&role)
        ));
        self.plan_replication_grant(&role, &mut setup).await;
        match outbox {
            OutboxPlan::Table(table) => {
                self.plan_read_grants(table, &role, has_backfill, &mut plan, &mut setup)
                    .await?
            }
            OutboxPlan::New(new) => self.plan_emit_function_setup(new, &mut plan, &mut setup).await?,
        }
        plan_publication_setup(&self.control, config, &role, &mut plan, &mut setup).await?;
        setup.add(
            with_rights_of_owners(&role, &plan.quoted_tables, &plan.steps),
            plan.is_missing,
        );
        self.plan_wal_level_change(&mut setup).await?;
        setup.existing_slot = self
            .control
            .query_slot(&config.slot)
            .await?
            .map(|_| config.slot.clone());
        Ok(setup)
    }

    async fn query_name(&self, sql: &str) -> Result<String, PostgresError> {
        first_cell(&self.control.query_rows(ACTION, sql, &[]).await?, ACTION)
    }

    async fn plan_wal_level_change(&self, setup: &mut ServerSetup) -> Result<(), PostgresError> {
        let mut step =
            format!("set wal_level = logical in your service's console, or run {SET_WAL_LEVEL} as a superuser");
        match wal_level::require_logical_decoding(&self.control, self.control.is_in_recovery().await?).await {
            Ok(_) => {}
            Err(PostgresError::WalLevel {
                hosting: DatabaseHosting::SelfManaged,
                ..
            }) => {
                setup.statements.push(SET_WAL_LEVEL.to_owned());
                // PL/pgSQL cannot run ALTER SYSTEM, so only psql can put a condition on it.
                setup.script.extend([
                    "\nSELECT $$",
                    SET_WAL_LEVEL,
                    "$$ WHERE current_setting('is_superuser')::bool \\gexec\n",
                ]);
                step = "if you are no superuser, set wal_level = logical in your service's console".to_owned();
                setup
                    .other_steps
                    .push("restart the server after the SQL, because it changes wal_level".to_owned());
            }
            Err(PostgresError::WalLevel { hosting, .. }) => {
                setup.other_steps.push(managed::logical_decoding_remedy(hosting));
            }
            Err(error) => return Err(error),
        }
        setup.add_to_script(&do_block(&format!(
            "BEGIN
IF current_setting('wal_level') <> 'logical' AND current_setting('server_version_num')::int < {} THEN
  {};
END IF;
END",
            wal_level::DECODES_ON_DEMAND,
            print_to_do(&format!(
                "{step}. Then restart the server. `tailpost check` names each service's setting"
            ))
        )));
        Ok(())
    }

    /// Tests the privilege by connecting, because managed services grant it in their own ways.
    async fn plan_replication_grant(&self, role: &str, setup: &mut ServerSetup) {
        let on_rds = format!("GRANT rds_replication TO {}", quote_identifier(role));
        let fallback = format!(
            "IF to_regrole('rds_replication') IS NOT NULL THEN {on_rds};\n  ELSE {}; END IF",
            ask_for_attribute(role, "REPLICATION")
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
                setup.statements.push(match source.hosting {
                    DatabaseHosting::Rds | DatabaseHosting::Aurora => on_rds,
                    _ => format!("ALTER ROLE {} REPLICATION", quote_identifier(role)),
                });
            }
            error => setup.other_steps.push(error_chain(&error)),
        }
    }

    /// `tailpost check` and a backfill read the table.
    async fn plan_read_grants(
        &self,
        table: &FoundTable,
        role: &str,
        has_backfill: bool,
        plan: &mut OwnerSteps,
        setup: &mut ServerSetup,
    ) -> Result<(), PostgresError> {
        let sql = "SELECT has_schema_privilege(n.oid, 'USAGE') AND has_table_privilege(c.oid, 'SELECT'), row_security_active(c.oid), \
                   relrowsecurity AND (SELECT rolbypassrls FROM pg_roles WHERE rolname = current_user) \
                   FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace WHERE nspname = $1 AND relname = $2";
        let [schema, name, quoted_role] = [&*table.schema, &table.name, role].map(quote_identifier);
        plan.steps.extend([
            // Before PostgreSQL 15, the schema `public` belongs to a superuser.
            format!(
                "IF NOT has_schema_privilege({}, {}, 'USAGE') THEN GRANT USAGE ON SCHEMA {schema} TO {quoted_role}; END IF",
                quote_literal(role),
                quote_literal(&table.schema)
            ),
            format!("GRANT SELECT ON {schema}.{name} TO {quoted_role}"),
        ]);
        for row in self
            .control
            .query_rows(ACTION, sql, &[&table.schema, &table.name])
            .await?
        {
            let flag = |column| column_value::<bool>(&row, column, ACTION);
            let (may_read, hides_rows, bypasses_row_security) = (flag(0)?, flag(1)?, flag(2)?);
            plan.is_missing |= !may_read;
            setup.grants_reading = !may_read || has_backfill && hides_rows;
            if has_backfill && (hides_rows || bypasses_row_security) {
                let give = give_attribute(role, "BYPASSRLS", &ask_for_attribute(role, "BYPASSRLS"));
                let reason = "-- The backfill needs this. It lifts row security on all tables that the role may use.";
                setup.add(format!("{reason}\n{give}"), hides_rows);
            }
        }
        Ok(())
    }

    async fn plan_emit_function_setup(
        &self,
        new: &NewOutbox,
        plan: &mut OwnerSteps,
        setup: &mut ServerSetup,
    ) -> Result<(), PostgresError> {
        const OWNER: &str = "SELECT pg_get_userbyid(datdba)::text FROM pg_database WHERE datname = current_database()";
        const EXISTS: &str =
            "SELECT EXISTS (SELECT FROM pg_proc WHERE pronamespace = to_regnamespace('outbox') AND proname = 'emit')";
        let grant = |role: &str| {
            format!("GRANT USAGE ON SCHEMA outbox TO {role}; GRANT EXECUTE ON FUNCTION outbox.emit TO {role}")
        };
        let mut create = vec![
            "CREATE SCHEMA IF NOT EXISTS outbox".to_owned(),
            include_str!("emit.sql")
                .trim_end()
                .replace("MAX_BYTES", &new.max_event_bytes.to_string()),
            "REVOKE ALL ON FUNCTION outbox.emit FROM PUBLIC".to_owned(),
            include_str!("revoke_defaults.sql").trim_end().to_owned(),
        ];
        if new.app_role.is_none() {
            create.push(format!("EXECUTE format('{}', ({OWNER}))", grant("%1$I")));
        }
        plan.steps
            .push(format!("IF NOT ({EXISTS}) THEN\n{};\nEND IF", create.join(";\n")));
        plan.steps
            .extend(new.app_role.as_ref().map(|role| grant(&quote_identifier(role))));
        let exists: bool = first_cell(&self.control.query_rows(ACTION, EXISTS, &[]).await?, ACTION)?;
        let application = match &new.app_role {
            Some(role) => quote_identifier(role),
            None if exists => return Ok(()),
            None => quote_identifier(&self.query_name(OWNER).await?),
        };
        plan.is_missing = true;
        setup.other_steps.push(format!(
            "once tailpost logs `streaming`, emit as the role {application}: SELECT outbox.emit('Order', '42', 'Placed', \
             '{{\"total\": 99}}')"
        ));
        Ok(())
    }
}

/// The PL/pgSQL of `fallback` runs if the administrator may not give the attribute.
fn give_attribute(role: &str, attribute: &str, fallback: &str) -> String {
    do_block(&format!(
        "BEGIN
IF NOT EXISTS (SELECT FROM pg_roles WHERE rolname = {} AND (rol{} OR rolsuper)) THEN
  ALTER ROLE {} {attribute};
END IF;
EXCEPTION WHEN insufficient_privilege THEN
  {fallback};
END",
        quote_literal(role),
        attribute.to_lowercase(),
        quote_identifier(role)
    ))
}

fn ask_for_attribute(role: &str, attribute: &str) -> String {
    print_to_do(&format!(
        "give the role {role} the right {attribute}, in your service's console or as a superuser"
    ))
}
