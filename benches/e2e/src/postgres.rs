//! PostgreSQL: backlogs in a database's log, slots at their start, and the baseline `pg_recvlogical`.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Command;

use postgres::types::ToSql;
use postgres::{Client, NoTls};

use crate::error::{BenchError, Tried};
use crate::pipeline::Pipeline;
use crate::process::{Usage, run};
use crate::servers::{Address, programs, variable};
use crate::wait::wait_until;

/// The one publication of each database.
pub const PUBLICATION: &str = "bench";

/// A server.
pub struct Postgres {
    connector: Address,
    admin: Address,
    socket: String,
    programs: PathBuf,
}

/// How a reader connects. No way uses TLS.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Way {
    Tcp,
    Socket,
    /// Through a proxy at this port of 127.0.0.1.
    Proxied(u16),
}

impl Postgres {
    pub fn from_environment() -> Result<Self, BenchError> {
        Ok(Self {
            connector: Address::parse(&variable("TAILPOST_TEST_PG_URL")?)?,
            admin: Address::parse(&variable("TAILPOST_TEST_PG_ADMIN_URL")?)?,
            socket: variable("TAILPOST_TEST_PG_SOCKET_DIR")?,
            programs: programs("pg")?,
        })
    }

    pub fn version(&self) -> Result<String, BenchError> {
        let row = self
            .client("postgres")?
            .query_one("SHOW server_version", &[])
            .tried("ask for the version")?;
        row.try_get(0).tried("the version")
    }

    fn client(&self, database: &str) -> Result<Client, BenchError> {
        let url = self.admin.url(database);
        Client::connect(&url, NoTls).tried(format!("connect to database {database}"))
    }

    /// A new database with an empty publication.
    pub fn backlog(&self, name: &str) -> Result<Backlog<'_>, BenchError> {
        let mut server = self.client("postgres")?;
        server
            .batch_execute(&format!("CREATE DATABASE {name}"))
            .tried("make a database")?;
        let mut backlog = Backlog {
            postgres: self,
            client: self.client(name)?,
            name: name.to_owned(),
            columns: 0,
        };
        backlog.execute(FILL)?;
        backlog.execute(&format!("CREATE PUBLICATION {PUBLICATION} WITH (publish = 'insert')"))?;
        Ok(backlog)
    }
}

/// Writes the events from `first` up to but not including `past`, `batch` per transaction.
const FILL: &str = r#"
CREATE PROCEDURE fill(first bigint, past bigint, batch bigint, pad int) LANGUAGE plpgsql AS $$
DECLARE
  behind text := '","event_type":"Placed","payload":{"n":';
  close text := ',"pad":"' || repeat('x', pad) || '"}}';
BEGIN
  WHILE first < past LOOP
    PERFORM pg_logical_emit_message(true, 'outbox', '{"id":"' || n || '","aggregate_type":"Order","aggregate_id":"'
      || (n * 37 % 1000) || behind || n || close)
      FROM generate_series(first, least(first + batch, past) - 1) n;
    COMMIT;
    first := first + batch;
  END LOOP;
END $$"#;

/// Events that wait in a database's log. Dropping this drops the database.
pub struct Backlog<'a> {
    postgres: &'a Postgres,
    client: Client,
    name: String,
    /// Number of columns of the outbox table, if there is one.
    columns: usize,
}

/// The column names of a table with `count` columns.
fn names(count: u64) -> impl Iterator<Item = String> {
    let own = ["payload", "id", "aggregate_type", "aggregate_id", "event_type"]
        .into_iter()
        .map(str::to_owned);
    let more = (0..count).map(|at| format!("c{at}"));
    own.chain(more).take(usize::try_from(count).unwrap_or(usize::MAX))
}

/// PostgreSQL has no unsigned integers. No backlog comes near `i64::MAX`.
fn signed(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

impl Backlog<'_> {
    pub fn execute(&mut self, statement: &str) -> Result<(), BenchError> {
        self.client
            .batch_execute(statement)
            .tried(format!("run {:.60}", statement.trim()))
    }

    /// Appends these events, as messages.
    pub fn fill(&mut self, numbers: Range<u64>, batch: u64, pad: usize) -> Result<(), BenchError> {
        self.execute(&format!(
            "CALL fill({}, {}, {batch}, {pad})",
            numbers.start, numbers.end
        ))
    }

    /// Creates a slot at the current end of the log.
    pub fn slot(&mut self, name: &str) -> Result<(), BenchError> {
        self.execute(&format!(
            "SELECT pg_create_logical_replication_slot('{}', 'pgoutput')",
            self.slot_name(name)
        ))
    }

    pub fn slot_name(&self, name: &str) -> String {
        format!("{}_{name}", self.name)
    }

    /// Copies a slot for one reader.
    pub fn twin(&mut self, of: &str, name: &str) -> Result<String, BenchError> {
        let (of, twin) = (self.slot_name(of), self.slot_name(name));
        self.execute(&format!("SELECT pg_copy_logical_replication_slot('{of}', '{twin}')"))?;
        Ok(twin)
    }

    pub fn drop_slot(&mut self, slot: &str) -> Result<(), BenchError> {
        // The server releases a slot a moment after its reader has gone.
        let active = format!("SELECT count(*) FROM pg_replication_slots WHERE active AND slot_name = '{slot}'");
        wait_until("the release of a slot", || Ok(self.count(&active)? == 0))?;
        self.execute(&format!("SELECT pg_drop_replication_slot('{slot}')"))
    }

    /// Drops the slots of these pipelines.
    pub fn drop_slots_of(&mut self, pipelines: &[Pipeline]) -> Result<(), BenchError> {
        for pipeline in pipelines {
            self.drop_own_slot(&pipeline.name)?;
        }
        Ok(())
    }

    /// Drops a slot by the name that was given to [`Self::slot`] or [`Self::twin`].
    pub fn drop_own_slot(&mut self, name: &str) -> Result<(), BenchError> {
        self.drop_slot(&self.slot_name(name))
    }

    /// Creates and publishes a table `outbox` with this number of columns: the payload, the other four outbox columns,
    /// then filler columns.
    pub fn outbox_table(&mut self, columns: u64) -> Result<(), BenchError> {
        let columns: Vec<String> = names(columns).map(|name| format!("{name} text")).collect();
        self.execute(&format!("CREATE TABLE outbox ({})", columns.join(", ")))?;
        self.execute(&format!("ALTER PUBLICATION {PUBLICATION} ADD TABLE outbox"))?;
        self.columns = columns.len();
        Ok(())
    }

    pub fn mean_payload_bytes(&mut self) -> Result<u64, BenchError> {
        let query = "SELECT avg(octet_length(payload))::int8 FROM outbox";
        let row = self.client.query_one(query, &[]).tried("measure the payloads")?;
        Ok(row.get::<_, i64>(0).unsigned_abs())
    }

    /// Appends these events as rows of the table `outbox`.
    pub fn fill_table(&mut self, numbers: Range<u64>, batch: u64, pad: usize) -> Result<(), BenchError> {
        let own = ["n", "'Order'", "n * 37 % 1000", "'Placed'"].into_iter();
        let values: Vec<&str> = own
            .chain(std::iter::repeat("'some value'"))
            .take(self.columns - 1)
            .collect();
        let values: String = values.iter().map(|value| format!(", {value}")).collect();
        let statement = format!(
            r#"INSERT INTO outbox SELECT '{{"n":' || n || ',"pad":"' || repeat('x', {pad}) || '"}}'{values}
               FROM generate_series($1::int8, $2::int8 - 1) n"#
        );
        let statement = self.client.prepare(&statement).tried("prepare an insert")?;
        for first in numbers.clone().step_by(usize::try_from(batch).unwrap_or(usize::MAX)) {
            let past = (first + batch).min(numbers.end);
            self.client
                .execute(&statement, &[&signed(first), &signed(past)])
                .tried("insert rows")?;
        }
        Ok(())
    }

    /// Returns a function that commits a range of events as messages, for the latency rows.
    pub fn committer(&mut self, pad: usize) -> Result<impl FnMut(u64, u64) -> Result<(), BenchError>, BenchError> {
        let mut client = self.postgres.client(&self.name)?;
        let statement = format!(
            r#"SELECT pg_logical_emit_message(true, 'outbox', '{{"id":"' || n
               || '","aggregate_type":"Order","aggregate_id":"' || (n * 37 % 1000)
               || '","event_type":"Placed","payload":{{"n":' || n || ',"pad":"' || repeat('x', {pad}) || '"}}}}')
               FROM generate_series($1::int8, $2::int8 - 1) n"#
        );
        let statement = client.prepare(&statement).tried("prepare a message")?;
        Ok(move |first, past| {
            let numbers: [&(dyn ToSql + Sync); 2] = [&signed(first), &signed(past)];
            client.execute(&statement, &numbers).map(drop).tried("write a message")
        })
    }

    /// Number of active readers.
    pub fn readers(&mut self) -> Result<usize, BenchError> {
        let statement = "SELECT count(*) FROM pg_replication_slots WHERE active AND database = current_database()";
        Ok(usize::try_from(self.count(statement)?).unwrap_or_default())
    }

    /// The result of a `SELECT count(*)`.
    pub fn count(&mut self, statement: &str) -> Result<u64, BenchError> {
        let row = self.client.query_one(statement, &[]).tried(statement)?;
        row.try_get(0).map(i64::unsigned_abs).tried(statement)
    }

    /// The connector's server and login, and the database's name.
    pub fn address(&self) -> (&Address, &str) {
        (&self.postgres.connector, &self.name)
    }

    /// The server's `host:port`.
    pub fn server(&self) -> String {
        let Address { host, port, .. } = &self.postgres.connector;
        format!("{host}:{port}")
    }

    pub fn admin_dsn(&self) -> String {
        format!("{}?sslmode=disable", self.postgres.admin.url(&self.name))
    }

    /// The connector's DSN.
    pub fn dsn(&self, way: Way) -> String {
        match way {
            Way::Tcp => format!("{}?sslmode=disable", self.postgres.connector.url(&self.name)),
            Way::Socket | Way::Proxied(_) => self.keywords(way),
        }
    }

    fn keywords(&self, way: Way) -> String {
        let Postgres { connector, socket, .. } = self.postgres;
        let (host, port) = match way {
            Way::Tcp => (connector.host.clone(), connector.port.clone()),
            Way::Socket => (socket.clone(), connector.port.clone()),
            Way::Proxied(port) => ("127.0.0.1".to_owned(), port.to_string()),
        };
        let Address { user, password, .. } = connector;
        format!(
            "host={host} port={port} user={user} password={password} dbname={} sslmode=disable",
            self.name
        )
    }

    /// Reads a slot's backlog to the current end of the log, and discards it.
    pub fn recvlogical(&mut self, slot: &str, way: Way, log: &Path) -> Result<Usage, BenchError> {
        let row = self
            .client
            .query_one("SELECT pg_current_wal_flush_lsn()::text", &[])
            .tried("ask for the end")?;
        let end: String = row.try_get(0).tried("the log's end")?;
        let mut command = Command::new(self.postgres.programs.join("pg_recvlogical"));
        command.args([
            "--start",
            "--no-loop",
            "-f",
            "/dev/null",
            "--slot",
            slot,
            "--endpos",
            &end,
        ]);
        command.args(["-o", "proto_version=1", "-o", "messages=true"]);
        command.args([
            "-o",
            &format!("publication_names={PUBLICATION}"),
            "-d",
            &self.keywords(way),
        ]);
        run(&mut command, log)
    }

    fn clean(&mut self) -> Result<(), BenchError> {
        self.execute(
            "SELECT pg_terminate_backend(active_pid) FROM pg_replication_slots
             WHERE database = current_database() AND active",
        )?;
        self.execute(
            "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE database = current_database()",
        )?;
        let mut server = self.postgres.client("postgres")?;
        let statement = format!("DROP DATABASE {} WITH (FORCE)", self.name);
        server.batch_execute(&statement).tried("drop a database")?;
        // Flush now, so that these writes do not disturb the next measurement.
        server.batch_execute("CHECKPOINT").tried("checkpoint")
    }
}

impl Drop for Backlog<'_> {
    fn drop(&mut self) {
        if let Err(error) = self.clean() {
            eprintln!("database {} stays behind: {error}", self.name);
        }
    }
}
