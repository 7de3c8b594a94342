//! What people do to a pipeline never skips an event in silence. `chaos::people` plays such deeds at random.

mod first_start;
mod flags;
mod lost_checkpoint;
mod ownership;
mod publication;
mod remedies;
mod renamed_outbox;
mod restored_log;
mod selection;
mod unique_indexes;

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use crate::support::relay::Relay;
use crate::support::{ANY_OUTBOX, Bed, DEADLINE, Db, EditText, Event, eventually};

/// Added to a pipeline: the checkpoint is in the bed's topic `positions`.
const IN_KAFKA: &str = "  checkpoint: {type: kafka, config: {topic: '<name>.positions', replication_factor: 1}}\n";

/// A bed whose database also has the outboxes `payments` and `invoices`.
fn bed_with_more_outboxes(db: Db) -> Bed {
    let bed = Bed::new(db);
    if let Bed::Mysql(bed) = &bed {
        bed.run("CREATE TABLE payments LIKE outbox; CREATE TABLE invoices LIKE outbox");
    }
    if let Bed::Mongodb(bed) = &bed {
        for name in ["payments", "invoices"] {
            bed.app().run(mongodb::bson::doc! {"create": name});
        }
    }
    bed
}

/// The usual pipeline with these prefixes or tables.
fn selecting(bed: &Bed, outboxes: &[&str]) -> String {
    let outbox = match bed {
        Bed::Postgres(_) => format!("prefixes: [{}]", outboxes.join(", ")),
        _ => format!("tables: [<name>.{}]", outboxes.join(", <name>.")),
    };
    ANY_OUTBOX.edit("<outbox>", &outbox)
}

/// The pipeline with `start: latest`.
fn at_latest(bed: &Bed, pipeline: &str) -> String {
    match bed {
        Bed::Postgres(_) => pipeline.edit("<source>", "<source>, start: latest"),
        _ => pipeline.edit("<source>", "id: src1, dsn: '<dsn>', start: latest"),
    }
}

fn renamed(pipeline: &str) -> String {
    pipeline.edit("{name: <name>}", "{name: <name>-2}")
}

/// Commits one event for each number.
fn write(bed: &Bed, outbox: &str, numbers: RangeInclusive<u64>) {
    let mut app = bed.app();
    numbers.for_each(|number| app.emit_to(outbox, &Event::of(number.to_string()).key("1")));
}

/// Runs the pipeline until it has published these events, and stops it.
fn deliver(bed: &Bed, relay: &mut Relay, numbers: RangeInclusive<u64>) {
    relay.start_ready();
    write(bed, "outbox", numbers.clone());
    relay.wait_published(numbers.count() as u64);
    relay.stop();
}

/// Waits for the highest of these numbers, and checks that exactly these numbers have arrived. Repeats are allowed.
fn assert_arrived(bed: &Bed, numbers: impl IntoIterator<Item = u64>) {
    let expected = BTreeSet::from_iter(numbers);
    let last = expected.last().expect("a number").to_string();
    let mut reader = bed.committed_reader(&["events"]);
    reader.until("the last event", |records| {
        records.iter().any(|record| record.value_text() == Some(&last))
    });
    let arrived = reader
        .all()
        .iter()
        .map(|record| record.value_text().unwrap().parse().unwrap());
    assert_eq!(BTreeSet::from_iter(arrived), expected);
}

/// Runs the pipeline to the end of the log with a flag.
fn run_once_with(relay: &mut Relay, flag: &str) {
    relay.start_with(&["--once", flag]);
    assert_eq!(relay.wait_exit(DEADLINE), 0, "{}", relay.log());
}

/// Checks that `check` fails and that a start halts, both with these texts. Returns the line of the halt.
fn assert_halts(relay: &mut Relay, texts: &[&str]) -> String {
    relay.checked(1, texts);
    relay.start();
    relay.wait_halted(texts)
}

fn lose_state(relay: &Relay) {
    std::fs::remove_dir_all(relay.state_dir()).unwrap();
}

/// A pipeline for the table `outbox` that [`make_table`] creates.
fn for_table() -> String {
    ANY_OUTBOX.edit("<outbox>", "tables: [<schema>.outbox]")
}

fn make_table(bed: &Bed) {
    bed.app().run(
        "DROP TABLE IF EXISTS outbox; \
         CREATE TABLE outbox (id int PRIMARY KEY, payload text, created_at timestamp DEFAULT CURRENT_TIMESTAMP)",
    );
}

fn insert(bed: &Bed, number: u64) {
    bed.app().run(&format!(
        "INSERT INTO outbox (id, payload) VALUES ({number}, '{number}')"
    ));
}

fn as_admin(bed: &Bed, statement: &str) {
    let Bed::Postgres(postgres) = bed else {
        panic!("another database")
    };
    // A slot is free only a moment after its reader has ended.
    eventually(DEADLINE, statement, || {
        postgres.admin().batch_execute(&bed.fill(statement)).is_ok()
    });
}

fn drop_slot(bed: &Bed) {
    as_admin(
        bed,
        "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name = '<slot>'",
    );
}

/// The pipeline with this PostgreSQL publication.
fn with_publication(pipeline: &str, name: &str) -> String {
    pipeline.edit(
        "<source>",
        &format!("id: src1, dsn: '<dsn>', slot: <slot>, publication: {name}"),
    )
}

const CREATE_SLOT: &str = "SELECT pg_create_logical_replication_slot('<slot>', 'pgoutput')";
const ADVANCE_SLOT: &str = "SELECT pg_replication_slot_advance('<slot>', pg_current_wal_lsn())";
