//! The comparison of an outbox's rows with the log: it finds each row that the log lacks, and nothing else.

mod alerts;
mod halts;
mod harmless;
mod possible_loss;
mod rebuilt;
mod restore;

use std::collections::HashSet;
use std::ops::RangeInclusive;

use crate::support::beds::kept_rows;
use crate::support::relay::{COMPARE_INTERVAL, Relay};
use crate::support::server::OwnServer;
use crate::support::{Bed, DEADLINE, Db};

/// The columns by which the rows of the table `events` can be told apart.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Shape {
    Counter,
    /// A random key, and a time with an index.
    Time,
    /// A random key alone.
    Neither,
}

fn create_table_sql(db: Db, table: &str, shape: Shape) -> String {
    let (counter, time, random) = match db {
        Db::Postgres => (
            "bigserial",
            "timestamptz NOT NULL DEFAULT now()",
            "gen_random_uuid()::text",
        ),
        _ => ("bigint AUTO_INCREMENT", "timestamp(6) NOT NULL DEFAULT now(6)", "''"),
    };
    let columns =
        format!("id varchar(40) NOT NULL DEFAULT {random}, aggregate_id varchar(40), payload text, status varchar(9)");
    match shape {
        Shape::Counter => format!("CREATE TABLE {table} (seq {counter} PRIMARY KEY, {columns}, created_at {time})"),
        Shape::Time => format!(
            "CREATE TABLE {table} ({columns}, created_at {time}, PRIMARY KEY (id)); CREATE INDEX by_time ON {table} (created_at)"
        ),
        Shape::Neither => format!("CREATE TABLE {table} ({columns}, PRIMARY KEY (id))"),
    }
}

/// Every reader of a binlog sees a logged statement, so such a test needs a server of its own.
fn own_bed(db: Db, shape: Shape) -> (Bed, OwnServer) {
    let server = OwnServer::of(db, "");
    (with_table(Bed::on(db, &server), shape), server)
}

fn with_table(bed: Bed, shape: Shape) -> Bed {
    bed.app().run(&create_table_sql(bed.db(), "events", shape));
    bed.kafka.create_topic(&bed.events(), 1, &[]);
    bed
}

fn comparing_often(relay: Relay) -> Relay {
    relay.env(COMPARE_INTERVAL, "300")
}

/// A key that does not show the order of the rows.
fn key_of(number: u64) -> u64 {
    number.reverse_bits()
}

/// One statement for each number. The events have one key, and the number as their payload.
fn inserts(table: &str, numbers: RangeInclusive<u64>) -> String {
    let insert = |number| {
        format!(
            "INSERT INTO {table} (id, aggregate_id, payload) VALUES ('{}', 'k', '{number}')",
            key_of(number)
        )
    };
    Vec::from_iter(numbers.map(insert)).join("; ")
}

fn write(bed: &Bed, numbers: RangeInclusive<u64>) {
    let mut app = bed.app();
    numbers.for_each(|number| app.run(&inserts("events", number..=number)));
}

/// Writes rows that the log lacks, at a moment that tailpost can notice.
fn hide(bed: &Bed, numbers: RangeInclusive<u64>) {
    match bed.db() {
        Db::Postgres => bed.run_outside_the_log("events", &inserts("events", numbers)),
        _ => bed.admin().run(&format!(
            "CREATE OR REPLACE VIEW old_name AS SELECT * FROM events; SET SESSION binlog_format = STATEMENT; {}",
            inserts("old_name", numbers)
        )),
    }
}

/// The numbers in the topic, without their duplicates.
fn first_copies(bed: &Bed) -> Vec<u64> {
    let mut seen = HashSet::new();
    let mut reader = bed.committed_reader(&["events"]);
    let numbers = reader
        .all()
        .iter()
        .map(|record| record.value_text().unwrap().parse().unwrap());
    numbers.filter(|number| seen.insert(*number)).collect()
}

fn assert_arrived_in_order(bed: &Bed, numbers: impl IntoIterator<Item = u64>) {
    assert_eq!(first_copies(bed), Vec::from_iter(numbers));
}

fn run_once_with(relay: &mut Relay, flag: &str) {
    relay.start_with(&["--once", flag]);
    assert_eq!(relay.wait_exit(DEADLINE), 0, "{}", relay.log());
}

fn assert_once_halts(relay: &mut Relay, texts: &[&str]) -> String {
    relay.start_with(&["--once"]);
    relay.wait_halted(texts)
}

/// A pipeline that has delivered the events 1 and 2, and is stopped.
fn relay_after_two_events(bed: &Bed, more: &str) -> Relay {
    let mut relay = kept_rows::relay(bed, "", more);
    relay.run_once();
    write(bed, 1..=2);
    relay.run_once();
    relay
}
