//! Backfills the usual outbox table, whose primary key is random and whose order is that of `created_at`.

use super::LONG_CAP;
use super::cluster::Cluster;
use super::drain::{self, Arrivals};
use super::outbox::Cells;
use super::topic_set::{ONE_TOPIC, TopicSet};
use crate::backlogs_mysql;
use crate::backlogs_postgres::{PAD, table_pipeline};
use crate::bench::Bench;
use crate::compare::{Row, Way, alternate};
use crate::error::BenchError;
use crate::event::{Expected, Keys};
use crate::mysql::Mysql;
use crate::pipeline::Pipeline;
use crate::postgres::{self, PUBLICATION, Postgres};
use crate::process::Usage;
use crate::results::Results;

pub const POSTGRES_ROW: &str = "backfill-postgres";
pub const MYSQL_ROW: &str = "backfill-mysql";
const ROWS: u64 = 500_000;
/// Each table's name in the results, its number of rows, and whether it has the index.
const TABLES: [(&str, u64, bool); 3] = [
    ("50,000 rows, no index", ROWS / 10, false),
    ("500,000 rows, no index", ROWS, false),
    ("500,000 rows, an index", ROWS, true),
];
const COLUMNS: &str = "aggregate_type varchar(64), aggregate_id varchar(64), event_type varchar(64), payload text";
const INDEX: &str = "CREATE INDEX by_time ON outbox (created_at)";

/// The values of [`COLUMNS`] for the number `n`.
fn values() -> String {
    let cells = Cells::new(Keys::Usual, 1);
    format!("'Order', {}, 'Placed', {}", cells.key, cells.payload())
}

pub fn of_postgres(bench: &Bench, results: &mut Results, server: &Postgres) -> Result<(), BenchError> {
    let cluster = Cluster::shared(0)?;
    let topics = &TopicSet::create(bench, &cluster, ONE_TOPIC, &[])?;
    let mut ways = Vec::new();
    for (side, rows, has_index) in TABLES {
        let (rows, mut database) = (bench.settings.events(rows), server.backlog(&bench.unique_name())?);
        database.execute(&format!(
            "CREATE TABLE outbox (id uuid, {COLUMNS}, created_at timestamptz NOT NULL DEFAULT now());
             INSERT INTO outbox SELECT md5(n::text)::uuid, {}, timestamptz '2020-01-01' + n * interval '1 ms'
               FROM generate_series(0, {rows} - 1) n;
             ALTER TABLE outbox ADD PRIMARY KEY (id);
             GRANT SELECT ON outbox TO PUBLIC;
             ALTER PUBLICATION {PUBLICATION} ADD TABLE outbox",
            values()
        ))?;
        if has_index {
            database.execute(INDEX)?;
        }
        database.execute("VACUUM ANALYZE outbox")?;
        ways.push(Way::new(side, move |name| {
            let mut pipeline = table_pipeline(name, &database.dsn(postgres::Way::Tcp), name, &topics.template());
            pipeline.source = pipeline
                .source
                .replace("outbox: {", "start: {backfill: true}, outbox: {");
            let usage = run(bench, pipeline, topics, rows)?;
            database.drop_slot(name).map(|()| usage)
        }));
    }
    compare(bench, results, POSTGRES_ROW, "PostgreSQL", ways)
}

pub fn of_mysql(bench: &Bench, results: &mut Results, server: &Mysql) -> Result<(), BenchError> {
    let cluster = Cluster::shared(0)?;
    let topics = &TopicSet::create(bench, &cluster, ONE_TOPIC, &[])?;
    let mut ways = Vec::new();
    for (side, rows, has_index) in TABLES {
        let (rows, mut database) = (bench.settings.events(rows), server.backlog(&bench.unique_name())?);
        database.execute("DROP TABLE outbox")?;
        database.execute(&format!(
            "CREATE TABLE outbox (id char(36) PRIMARY KEY, {COLUMNS},
               created_at timestamp(6) NOT NULL DEFAULT now(6)) ENGINE = InnoDB"
        ))?;
        // The fill is much faster without the binlog, and in the order of the primary key.
        database.execute("SET sql_log_bin = 0")?;
        database.execute(&format!(
            "INSERT INTO outbox SELECT bin_to_uuid(unhex(left(sha2(n, 256), 32))), {},
               timestamp '2020-01-01 00:00:00' + INTERVAL n * 1000 MICROSECOND
             FROM (SELECT a.n * 10000 + b.n * 100 + c.n AS n FROM hundred a, hundred b, hundred c) numbers
             WHERE n < {rows} ORDER BY 1",
            values()
        ))?;
        if has_index {
            database.execute(INDEX)?;
        }
        database.execute("ANALYZE TABLE outbox")?;
        ways.push(Way::new(side, move |name| {
            let source = database.source_from("backfill: true");
            run(
                bench,
                backlogs_mysql::pipeline(name, source, &topics.template()),
                topics,
                rows,
            )
        }));
    }
    compare(bench, results, MYSQL_ROW, "MySQL", ways)
}

fn run(bench: &Bench, pipeline: Pipeline, topics: &TopicSet<'_>, rows: u64) -> Result<Usage, BenchError> {
    let expected = Expected::written(0..rows, PAD);
    let verify = |usage| Arrivals::new(topics, &expected).verify(usage);
    drain::verified(&bench.tailpost, &[pipeline], bench.settings.cap * LONG_CAP, verify)
}

fn compare(bench: &Bench, results: &mut Results, row: &str, title: &str, ways: Vec<Way<'_>>) -> Result<(), BenchError> {
    let largest = Expected::written(0..bench.settings.events(ROWS), PAD);
    results
        .comparisons
        .push(alternate(bench, Row::new(row, title, &largest), ways)?);
    Ok(())
}
