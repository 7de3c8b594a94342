//! Measures how long an application's transactions take while the cleanup deletes old rows at its default rate. The
//! baseline is the same pipeline without a cleanup. [`pace`] measures its speed, and [`marks`] the marking of rows.

mod marks;
mod pace;

use std::thread;
use std::time::{Duration, Instant};

use crate::bench::Bench;
use crate::error::BenchError;
use crate::latency::quantiles;
use crate::mysql::Mysql;
use crate::pipeline::Pipeline;
use crate::postgres::{PUBLICATION, Postgres, Way};
use crate::results::{Latency, LatencySide, Quantiles, Results};
use crate::{backlogs_mysql, backlogs_postgres, mysql, postgres, targets};

/// The new rows are younger than `after` for a whole round. With this `after`, the first cleanup comes after a second.
const CLEANUP: &str = "cleanup: {after: 10s}";
const TICK: Duration = Duration::from_millis(1);
const TRANSACTIONS: u64 = 5_000;
/// The old rows for one round: twice as many as the cleanup can delete in that time.
const OLD_ROWS: u64 = 60_000;
const TIMEOUT: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(50);
const COUNT_ALL: &str = "SELECT count(*) FROM kept";
const COUNT_OLD: &str = "SELECT count(*) FROM kept WHERE created_at < '2021-01-01'";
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

const MEASUREMENTS: [Measurement; 2] = [
    ("cleanup", "", measure_cleanup),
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

fn measure_cleanup(
    bench: &Bench,
    results: &mut Results,
    database: &mut dyn KeptRows,
    plain: &Pipeline,
    (row, title): (&str, &str),
) -> Result<(), BenchError> {
    let _topic = bench.broker.topic(&plain.topic)?;
    let cleaning = Pipeline {
        more: CLEANUP.to_owned(),
        ..plain.clone()
    };
    // The first start makes the slot, so that all rows below are events.
    bench.tailpost.drain(std::slice::from_ref(plain))?;
    results
        .verdicts
        .push(pace::keep_up(bench, database, &cleaning, row, title)?);
    results.cleanups.push(Latency {
        row: row.to_owned(),
        title: title.to_owned(),
        per_second: 1_000,
        sides: in_turn(bench, database, &cleaning, plain)?.into(),
    });
    let drains = pace::drain(bench, database, [&cleaning, plain], (row, title))?;
    results
        .verdicts
        .push(targets::rate(&drains, [0, 1], pace::MIN_DRAIN_RATIO));
    results.comparisons.push(drains);
    Ok(())
}

/// Runs rounds with and without the cleanup in turn. The first pair does not count.
fn in_turn(
    bench: &Bench,
    database: &mut dyn KeptRows,
    cleaning: &Pipeline,
    plain: &Pipeline,
) -> Result<[LatencySide; 2], BenchError> {
    let mut sides = ["with cleanup", "without"].map(|name| LatencySide {
        name: name.to_owned(),
        rounds: Vec::new(),
    });
    for pair in 0..=bench.settings.pairs {
        for at in [pair % 2, 1 - pair % 2] {
            let times = round(bench, database, [cleaning, plain][at], cleaning)?;
            eprintln!("{}, {}: {times:?}", plain.name, sides[at].name);
            sides[at].rounds.extend((pair > 0).then_some(times));
        }
    }
    Ok(sides)
}

/// Fills the table with old, delivered rows. Then times the transactions while `pipeline` runs.
fn round(
    bench: &Bench,
    database: &mut dyn KeptRows,
    pipeline: &Pipeline,
    cleaning: &Pipeline,
) -> Result<Quantiles, BenchError> {
    let missing = OLD_ROWS.saturating_sub(database.rows(COUNT_OLD)?);
    database.insert(missing, PAYLOAD, LONG_AGO)?;
    // A drain writes the notes, and deletes nothing.
    bench.tailpost.drain(std::slice::from_ref(cleaning))?;
    let insert = format!("INSERT INTO kept (payload) VALUES ({PAYLOAD})");
    let (published, cleans) = (bench.broker.count(&pipeline.topic)?, !pipeline.more.is_empty());
    let running = bench.tailpost.start(std::slice::from_ref(pipeline))?;
    database.run(&insert)?;
    let begun = Instant::now();
    while bench.broker.count(&pipeline.topic)? == published || cleans && database.rows(COUNT_OLD)? >= OLD_ROWS {
        if begun.elapsed() > TIMEOUT {
            let (what, seconds) = ("no event or no cleanup".to_owned(), TIMEOUT.as_secs());
            return Err(BenchError::Late { what, seconds });
        }
        thread::sleep(POLL);
    }
    let (before, begun, mut times) = (database.rows(COUNT_ALL)?, Instant::now(), Vec::new());
    for tick in 0..bench.settings.events(TRANSACTIONS) {
        let due = begun + TICK * u32::try_from(tick).unwrap_or(u32::MAX);
        thread::sleep(due.saturating_duration_since(Instant::now()));
        let sent = Instant::now();
        database.run(&insert)?;
        times.push(sent.elapsed().as_secs_f64() * 1e3);
    }
    let deleted = (before + times.len() as u64).saturating_sub(database.rows(COUNT_ALL)?);
    eprintln!("{deleted} rows were deleted in {:.1?}", begun.elapsed());
    running.stop()?;
    Ok(quantiles(times))
}
