//! The measurements of an outbox table that keeps its rows, on each SQL database.

mod cleanup;
mod comparison;
mod marks;
mod pace;

use std::slice;
use std::time::Duration;

use crate::bench::Bench;
use crate::error::BenchError;
use crate::mysql::Mysql;
use crate::pipeline::{Pipeline, Tailpost};
use crate::postgres::{PUBLICATION, Postgres, Way};
use crate::process::Usage;
use crate::results::Results;
use crate::{backlogs_mysql, backlogs_postgres, mysql, postgres};

const DRAINED_ROWS: u64 = 1_000_000;
const TIMEOUT: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(50);
const LONG_AGO: &str = "'2020-01-01'";
const PAYLOAD: &str = "repeat('7', 200)";
const NOW: &str = "current_timestamp(6)";

/// A database with the outbox table `kept`.
trait KeptRows {
    fn run(&mut self, statement: &str) -> Result<(), BenchError>;
    fn rows(&mut self, statement: &str) -> Result<u64, BenchError>;
    /// A table expression with 100 rows.
    fn hundred(&self) -> &'static str;
    /// An expression for a whole number.
    fn milliseconds_between(&self, from: &str, to: &str) -> String;
    /// Creates one more outbox like `kept`.
    fn create_tenant(&mut self, table: &str) -> Result<(), BenchError>;
    /// Says whether the next rows reach the pipeline.
    fn set_logged(&mut self, is_logged: bool) -> Result<(), BenchError>;

    /// Whether the next start would read old log again. Then lets the following drain move past that log.
    fn rereads_log(&mut self) -> Result<bool, BenchError> {
        Ok(false)
    }

    /// Inserts up to a million rows in one statement.
    fn insert(&mut self, rows: u64, payload: &str, time: &str) -> Result<(), BenchError> {
        let hundred = self.hundred();
        self.run(&format!(
            "INSERT INTO kept (payload, created_at) SELECT {payload}, {time} FROM {hundred} a, {hundred} b, {hundred} c LIMIT {rows}"
        ))
    }
}

impl KeptRows for postgres::Backlog<'_> {
    fn run(&mut self, statement: &str) -> Result<(), BenchError> {
        self.execute(statement)
    }

    fn rows(&mut self, statement: &str) -> Result<u64, BenchError> {
        self.count(statement)
    }

    fn hundred(&self) -> &'static str {
        "generate_series(1, 100)"
    }

    fn milliseconds_between(&self, from: &str, to: &str) -> String {
        format!("(extract(epoch FROM {to} - {from}) * 1000)::int8")
    }

    fn create_tenant(&mut self, table: &str) -> Result<(), BenchError> {
        self.execute(&format!(
            "CREATE TABLE {table} (LIKE kept INCLUDING ALL); GRANT SELECT ON {table} TO PUBLIC; \
             ALTER PUBLICATION {PUBLICATION} ADD TABLE {table}"
        ))
    }

    fn rereads_log(&mut self) -> Result<bool, BenchError> {
        self.execute("CHECKPOINT")?;
        let behind = "SELECT count(*) FROM pg_replication_slots WHERE slot_name = current_database() \
                      AND pg_current_wal_lsn() - restart_lsn > 1000000";
        Ok(self.count(behind)? > 0)
    }

    fn set_logged(&mut self, is_logged: bool) -> Result<(), BenchError> {
        self.execute(&if is_logged {
            format!("ALTER TABLE kept SET LOGGED; ALTER PUBLICATION {PUBLICATION} ADD TABLE kept")
        } else {
            format!("ALTER PUBLICATION {PUBLICATION} DROP TABLE kept; ALTER TABLE kept SET UNLOGGED")
        })
    }
}

impl KeptRows for mysql::Backlog<'_> {
    fn run(&mut self, statement: &str) -> Result<(), BenchError> {
        self.execute(statement)
    }

    fn rows(&mut self, statement: &str) -> Result<u64, BenchError> {
        self.count(statement)
    }

    fn hundred(&self) -> &'static str {
        "hundred"
    }

    fn milliseconds_between(&self, from: &str, to: &str) -> String {
        format!("timestampdiff(MICROSECOND, {from}, {to}) DIV 1000")
    }

    fn create_tenant(&mut self, table: &str) -> Result<(), BenchError> {
        self.execute(&format!("CREATE TABLE {table} LIKE kept"))
    }

    fn set_logged(&mut self, is_logged: bool) -> Result<(), BenchError> {
        self.execute(&format!("SET sql_log_bin = {}", u8::from(is_logged)))
    }
}

/// A kind of row of the benchmark: the start of its name, the further columns of its table, and its measurement.
type Measurement = (
    &'static str,
    &'static str,
    fn(&Bench, &mut Results, &mut dyn KeptRows, &Pipeline, (&str, &str)) -> Result<(), BenchError>,
);

const MEASUREMENTS: [Measurement; 3] = [
    ("cleanup", "", cleanup::measure),
    ("comparison", "", comparison::measure),
    (
        "marks",
        ", status varchar(9) DEFAULT 'NEW', sent_at <time> NULL",
        marks::measure,
    ),
];

pub fn measure(bench: &Bench, results: &mut Results, server: &Postgres, mysqls: &[Mysql]) -> Result<(), BenchError> {
    for (kind, columns, measure_row) in MEASUREMENTS {
        let row = format!("{kind}-postgres");
        if bench.settings.wants(&row) {
            let (name, columns) = (bench.unique_name(), columns.replace("<time>", "timestamptz"));
            let mut database = server.backlog(&name)?;
            database.execute(&format!(
                "CREATE TABLE kept (id bigserial PRIMARY KEY, payload text, created_at timestamptz DEFAULT now(){columns}); \
                 GRANT SELECT, UPDATE, DELETE ON kept TO PUBLIC; ALTER PUBLICATION {PUBLICATION} ADD TABLE kept"
            ))?;
            let mut pipeline = backlogs_postgres::pipeline(&name, &database.dsn(Way::Tcp), &name, &name);
            pipeline.source = pipeline.source.replace("prefixes: [outbox]", "tables: [public.kept]");
            measure_row(bench, results, &mut database, &pipeline, (&row, "PostgreSQL"))?;
        }
        for server in mysqls {
            let row = format!("{kind}-{}", server.flavor.name());
            if bench.settings.wants(&row) {
                let (name, columns) = (bench.unique_name(), columns.replace("<time>", "timestamp(6)"));
                let mut database = server.backlog(&name)?;
                database.execute(&format!(
                    "CREATE TABLE kept (id bigint AUTO_INCREMENT PRIMARY KEY, payload text, \
                     created_at timestamp(6) DEFAULT now(6){columns}) ENGINE = InnoDB"
                ))?;
                database.allow_changes()?;
                let source = database.source().replace(".outbox]", ".kept]");
                let pipeline = backlogs_mysql::pipeline(&name, source, &name);
                measure_row(bench, results, &mut database, &pipeline, (&row, server.flavor.title()))?;
            }
        }
    }
    Ok(())
}

/// PostgreSQL decodes the log before a slot's position again at each start, until the slot has moved past it.
fn pass_old_log(tailpost: &Tailpost, database: &mut dyn KeptRows, pipeline: &Pipeline) -> Result<(), BenchError> {
    while database.rereads_log()? {
        database.insert(1, PAYLOAD, NOW)?;
        tailpost.drain(slice::from_ref(pipeline))?;
    }
    Ok(())
}

/// Fills the emptied table, and times the drain of its rows.
fn drain_new_rows(
    bench: &Bench,
    tailpost: &Tailpost,
    database: &mut dyn KeptRows,
    pipeline: &Pipeline,
) -> Result<Usage, BenchError> {
    let events = bench.settings.events(DRAINED_ROWS);
    database.run("TRUNCATE kept")?;
    database.insert(1, PAYLOAD, NOW)?;
    tailpost.drain(slice::from_ref(pipeline))?;
    pass_old_log(tailpost, database, pipeline)?;
    for _ in 0..100 {
        database.insert(events / 100, PAYLOAD, NOW)?;
    }
    let before = bench.broker.count(&pipeline.topic)?;
    let usage = tailpost.drain(slice::from_ref(pipeline))?;
    match bench.broker.count(&pipeline.topic)? - before {
        found if found == events => Ok(usage),
        found => Err(BenchError::Wrong {
            topic: pipeline.topic.clone(),
            found: format!("{found} new records"),
            expected: events.to_string(),
        }),
    }
}
