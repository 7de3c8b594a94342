//! Finds the settings, privileges and objects that a PostgreSQL server lacks for a pipeline.

use tailpost_base::config;
use tailpost_base::model::report::error_text::error_chain;
use tailpost_io::clients::postgres::PostgresClientError;
use tokio_postgres::error::SqlState;

use super::PostgresDiscovery;
use crate::DatabaseHosting;
use crate::discovery::{FoundTable, NewOutbox, OutboxPlan, ServerSetup};
use crate::postgres::connection::client::ReplicationClient;
use crate::postgres::connection::control::{column_value, first_cell, quote_identifier};
use crate::postgres::connection::managed;
use crate::postgres::error::PostgresError;
use crate::postgres::publication::admin_setup::{plan_publication_setup, unless_it_exists};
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
        let role = self.query_quoted_name("SELECT session_user::text").await?;
        self.plan_wal_level_change(&mut setup).await?;
        self.plan_replication_grant(&role, &mut setup).await;
        match outbox {
            OutboxPlan::Table(table) => {
                let earlier = setup.statements.len();
                self.plan_read_grants(table, &role, has_backfill, &mut setup).await?;
                setup.grants_reading = setup.statements.len() > earlier;
            }
            OutboxPlan::New(new) => self.plan_emit_function_setup(new, &mut setup).await?,
        }
        plan_publication_setup(&self.control, config, &role, &mut setup).await?;
        setup.existing_slot = self
            .control
            .query_slot(&config.slot)
            .await?
            .map(|_| config.slot.clone());
        Ok(setup)
    }

    async fn query_quoted_name(&self, sql: &str) -> Result<String, PostgresError> {
        let name: String = first_cell(&self.control.query_rows(ACTION, sql, &[]).await?, ACTION)?;
        Ok(quote_identifier(&name))
    }

    async fn plan_wal_level_change(&self, setup: &mut ServerSetup) -> Result<(), PostgresError> {
        match wal_level::require_logical_decoding(&self.control, self.control.is_in_recovery().await?).await {
            Ok(_) => {}
            Err(PostgresError::WalLevel {
                hosting: DatabaseHosting::SelfManaged,
                ..
            }) => {
                setup.statements.push(managed::SET_WAL_LEVEL.to_owned());
                setup
                    .other_steps
                    .push("restart the server after the SQL, because it changes wal_level".to_owned());
            }
            Err(PostgresError::WalLevel { hosting, .. }) => {
                setup.other_steps.push(managed::logical_decoding_remedy(hosting));
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Tests the privilege by connecting, because managed services grant it in their own ways.
    async fn plan_replication_grant(&self, role: &str, setup: &mut ServerSetup) {
        let Err(error) = Box::pin(ReplicationClient::connect(&self.dsn, &self.endpoint, &self.tls)).await else {
            return;
        };
        match managed::add_hosting_remedy(&self.control, error).await {
            PostgresError::Client(PostgresClientError::Server { source, .. })
                if source.code == SqlState::INSUFFICIENT_PRIVILEGE.code()
                    && source.hosting != DatabaseHosting::Neon =>
            {
                setup.statements.push(match source.hosting {
                    DatabaseHosting::Rds | DatabaseHosting::Aurora => format!("GRANT rds_replication TO {role}"),
                    _ => format!("ALTER ROLE {role} REPLICATION"),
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
        setup: &mut ServerSetup,
    ) -> Result<(), PostgresError> {
        let sql = "SELECT has_schema_privilege(n.oid, 'USAGE'), has_table_privilege(c.oid, 'SELECT'), row_security_active(c.oid) \
                   FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace WHERE nspname = $1 AND relname = $2";
        let schema = quote_identifier(&table.schema);
        let name = quote_identifier(&table.name);
        for row in self
            .control
            .query_rows(ACTION, sql, &[&table.schema, &table.name])
            .await?
        {
            if !column_value::<bool>(&row, 0, ACTION)? {
                setup
                    .statements
                    .push(format!("GRANT USAGE ON SCHEMA {schema} TO {role}"));
            }
            if !column_value::<bool>(&row, 1, ACTION)? {
                setup
                    .statements
                    .push(format!("GRANT SELECT ON {schema}.{name} TO {role}"));
            }
            if has_backfill && column_value::<bool>(&row, 2, ACTION)? {
                setup.statements.push(format!(
                    "-- The backfill needs this. It lifts row security on all tables that the role may use.\n\
                     ALTER ROLE {role} BYPASSRLS"
                ));
            }
        }
        Ok(())
    }

    async fn plan_emit_function_setup(&self, new: &NewOutbox, setup: &mut ServerSetup) -> Result<(), PostgresError> {
        const OWNER: &str = "SELECT pg_get_userbyid(datdba)::text FROM pg_database WHERE datname = current_database()";
        const EXISTS: &str =
            "SELECT EXISTS (SELECT FROM pg_proc WHERE pronamespace = to_regnamespace('outbox') AND proname = 'emit')";
        let exists: bool = first_cell(&self.control.query_rows(ACTION, EXISTS, &[]).await?, ACTION)?;
        if !exists {
            let create = [
                include_str!("emit.sql")
                    .trim_end()
                    .replace("MAX_BYTES", &new.max_event_bytes.to_string()),
                "REVOKE ALL ON FUNCTION outbox.emit FROM PUBLIC".to_owned(),
                include_str!("revoke_defaults.sql").trim_end().to_owned(),
            ];
            setup.statements.extend([
                "CREATE SCHEMA IF NOT EXISTS outbox".to_owned(),
                unless_it_exists(&create.join(";\n")),
            ]);
        }
        let application = match &new.app_role {
            Some(role) => quote_identifier(role),
            None if exists => return Ok(()),
            None => self.query_quoted_name(OWNER).await?,
        };
        setup.statements.extend([
            format!("GRANT USAGE ON SCHEMA outbox TO {application}"),
            format!("GRANT EXECUTE ON FUNCTION outbox.emit TO {application}"),
        ]);
        setup.other_steps.push(format!(
            "once tailpost logs `streaming`, emit as the role {application}: SELECT outbox.emit('Order', '42', 'Placed', \
             '{{\"total\": 99}}')"
        ));
        Ok(())
    }
}
