//! A test bed on PostgreSQL: the test's own database, slot, publication and topics, which are deleted at the end.

use std::ops::Deref;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::thread;

use postgres::Client;
use tailpost_core::position::Lsn;

use super::app::Door;
use super::topics::Plot;
use crate::support::postgres::connect;
use crate::support::relay::Relay;
use crate::support::server::Postgres;
use crate::support::{DEADLINE, Db, EditText, eventually, found, unique_name, variable};

/// A pipeline that sends messages with the prefix `outbox` unchanged to the bed's topic.
pub const OUTBOX: &str = "
apiVersion: tailpost/v1
kind: Pipeline
metadata: {name: <name>}
spec:
  source:
    type: postgres
    config: {id: pg1, dsn: '<dsn>', slot: <slot>, publication: <publication>, outbox: {prefixes: [outbox]}}
  processors:
    - {type: outbox, topic: '<topic>', raw_payload: true}
  sinks:
    - {type: kafka, config: {id: k1, brokers: '<brokers>'}}
";

/// A test's own database, slot, publication and topics.
pub struct TestBed {
    /// The server's addresses, with the bed's database.
    pub postgres: Postgres,
    pub slot: String,
    pub publication: String,
    server: Postgres,
    plot: Plot,
}

impl Deref for TestBed {
    type Target = Plot;

    fn deref(&self) -> &Plot {
        &self.plot
    }
}

impl TestBed {
    /// On the shared servers.
    pub fn new() -> Self {
        Self::on(Postgres::shared(), &variable("TAILPOST_TEST_KAFKA"))
    }

    /// On these servers.
    pub fn on(server: Postgres, brokers: &str) -> Self {
        Self::with_options(server, brokers, "")
    }

    /// On the shared servers, with a database in this encoding.
    pub fn in_encoding(encoding: &str) -> Self {
        let options = format!("ENCODING '{encoding}' LOCALE 'C' TEMPLATE template0");
        Self::with_options(Postgres::shared(), &variable("TAILPOST_TEST_KAFKA"), &options)
    }

    fn with_options(server: Postgres, brokers: &str, options: &str) -> Self {
        let name = unique_name();
        let mut admin = connect(&server.admin_url);
        let role = role_of(&server.url);
        // Since version 15, a new database goes through the WAL by default, which every other test's slot must then read.
        let strategy = "SELECT CASE WHEN current_setting('server_version_num')::int >= 150000 THEN 'STRATEGY FILE_COPY' ELSE '' END";
        let strategy: String = admin.query_one(strategy, &[]).unwrap().get(0);
        for statement in [
            format!(
                "CREATE DATABASE {name} OWNER {} {options} {strategy}",
                role_of(&server.app_url)
            ),
            format!("GRANT CREATE ON DATABASE {name} TO {role}"),
        ] {
            admin
                .batch_execute(&statement)
                .unwrap_or_else(|error| panic!("{statement}: {error:?}"));
        }
        let postgres = server.in_database(&name);
        Self {
            plot: Plot::new(&name, brokers, Door::new(Db::Postgres, &postgres.app_url)),
            postgres,
            slot: format!("{name}_slot"),
            publication: format!("{name}_pub"),
            server,
        }
    }

    /// Replaces the placeholders in a text with the bed's names.
    pub fn fill(&self, template: &str) -> String {
        let template = template
            .edit_if_present("<type>", "postgres")
            .edit_if_present(
                "<source>",
                "id: src1, dsn: '<dsn>', slot: <slot>, publication: <publication>",
            )
            .edit_if_present("<outbox>", "prefixes: [outbox]")
            .edit_if_present("<schema>", "public")
            .edit_if_present("<dsn>", &self.postgres.url)
            .edit_if_present("<slot>", &self.slot)
            .edit_if_present("<publication>", &self.publication);
        self.plot.fill(&template)
    }

    /// A relay with this pipeline file (after `fill`), not started yet. Each relay has its own state directory.
    pub fn relay(&self, pipeline: &str) -> Relay {
        let mut relay = Relay::with_file_and_halts(&self.name, &self.fill(pipeline));
        relay.keep_secret(&self.password());
        relay
    }

    /// The password in the relay's DSN.
    pub fn password(&self) -> String {
        let config: postgres::Config = self.postgres.url.parse().expect("a PostgreSQL URL");
        let password = config.get_password().expect("a URL with a password");
        String::from_utf8(password.to_vec()).expect("a text password")
    }

    /// A connection of the application.
    pub fn app(&self) -> Client {
        connect(&self.postgres.app_url)
    }

    /// Runs statements as the application, in one transaction.
    pub fn run(&self, statements: &str) {
        self.app().batch_execute(statements).unwrap();
    }

    /// A relay for these outbox tables.
    pub fn outboxes(&self, tables: &str) -> Relay {
        self.relay(&OUTBOX.edit("prefixes: [outbox]", &format!("tables: [{tables}]")))
    }

    /// A relay for these captured tables.
    pub fn ordinary(&self, tables: &str) -> Relay {
        self.relay(&crate::support::ordinary_tables(tables))
    }

    /// A connection of the administrator.
    pub fn admin(&self) -> Client {
        connect(&self.postgres.admin_url)
    }

    /// The slot's confirmed position.
    pub fn confirmed(&self) -> Option<Lsn> {
        let statement = "SELECT confirmed_flush_lsn::text FROM pg_replication_slots WHERE slot_name = $1";
        let row = self
            .admin()
            .query_opt(statement, &[&self.slot])
            .expect("read the slot")?;
        Some(row.get::<_, Option<&str>>(0)?.parse().expect("an LSN"))
    }

    /// Where the server's log ends now.
    pub fn log_end(&self) -> Lsn {
        let end: String = self
            .admin()
            .query_one("SELECT pg_current_wal_flush_lsn()::text", &[])
            .expect("the log's end")
            .get(0);
        end.parse().expect("an LSN")
    }

    /// Waits until the slot has confirmed all that was written up to now.
    pub fn wait_confirmed_to_the_end(&self) {
        let end = self.log_end();
        eventually(DEADLINE, &format!("the slot confirmed up to {end}"), || {
            self.confirmed() >= Some(end)
        });
    }

    /// The slot's `wal_status`.
    pub fn wal_status(&self) -> Option<String> {
        let statement = "SELECT wal_status FROM pg_replication_slots WHERE slot_name = $1";
        let row = self
            .admin()
            .query_opt(statement, &[&self.slot])
            .expect("read the slot")?;
        row.get(0)
    }

    /// The pid of the server process that uses the slot.
    pub fn active_pid(&self) -> Option<i32> {
        let statement = "SELECT active_pid FROM pg_replication_slots WHERE slot_name = $1";
        let row = self
            .admin()
            .query_opt(statement, &[&self.slot])
            .expect("read the slot")?;
        row.get(0)
    }

    fn clean(&self) -> Result<(), postgres::Error> {
        let mut admin = Client::connect(&self.server.admin_url, postgres::NoTls)?;
        let slots = "SELECT slot_name::text FROM pg_replication_slots WHERE database = $1";
        for row in admin.query(slots, &[&self.name])? {
            let slot: &str = row.get(0);
            // Terminate the walsender first. It takes a moment to release the slot.
            found(DEADLINE, &format!("slot {slot} dropped"), || {
                let end = "SELECT pg_terminate_backend(active_pid) FROM pg_replication_slots WHERE slot_name = $1";
                admin.query(end, &[&slot]).ok()?;
                // A temporary slot may have disappeared in the meantime.
                let drop = "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name = $1";
                admin.query(drop, &[&slot]).ok()
            });
        }
        admin.batch_execute(&format!("DROP DATABASE {} WITH (FORCE)", self.name))
    }
}

impl Drop for TestBed {
    fn drop(&mut self) {
        // The test's own server may be gone by now, and is wiped anyway. A second panic in a failed test would abort
        // the other tests too.
        match catch_unwind(AssertUnwindSafe(|| self.clean())) {
            Ok(Ok(())) => {}
            Ok(Err(error)) => eprintln!("{} stays behind in PostgreSQL: {error}", self.name),
            Err(panic) if thread::panicking() => drop(panic),
            Err(panic) => resume_unwind(panic),
        }
    }
}

fn role_of(url: &str) -> String {
    let config: postgres::Config = url.parse().expect("a PostgreSQL URL");
    config.get_user().expect("a URL with a user").to_owned()
}
