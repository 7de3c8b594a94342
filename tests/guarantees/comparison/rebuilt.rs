//! Copies and corrections of delivered rows are no events, and a rebuilt outbox hides no missed row.

use super::{
    Shape, assert_arrived_in_order, assert_once_halts, comparing_often, create_table_sql, relay_after_two_events,
    run_once_with, with_table, write,
};
use crate::support::beds::kept_rows;
use crate::support::db::over_each;
use crate::support::relay::Relay;
use crate::support::{Bed, Db};

/// Each has the outbox's shape, a change of that table, and the migration's change of its copy.
const REBUILDS: [(Shape, &str, &str); 5] = [
    (Shape::Counter, "SELECT", "SELECT"),
    (Shape::Counter, "ALTER TABLE events DROP created_at", "SELECT"),
    (
        Shape::Counter,
        "ALTER TABLE events ALTER seq TYPE int",
        "ALTER TABLE copy ALTER seq TYPE bigint",
    ),
    (Shape::Time, "SELECT", "ALTER TABLE copy ADD seq bigserial UNIQUE"),
    (Shape::Neither, "SELECT", "SELECT"),
];

/// A stopped pipeline that has delivered two events. Its outbox was then rebuilt, and is outside the publication.
fn rebuilt((shape, change, migration): (Shape, &str, &str)) -> (Bed, Relay) {
    let bed = with_table(Bed::new(Db::Postgres), shape);
    bed.app().run(change);
    bed.admin()
        .run(&bed.fill("CREATE PUBLICATION <publication> FOR TABLE events"));
    let relay = relay_after_two_events(&bed, "");
    bed.app().run(&format!(
        "CREATE TABLE copy (LIKE events INCLUDING ALL); INSERT INTO copy SELECT * FROM events; {migration}"
    ));
    if shape == Shape::Counter {
        bed.app().run("ALTER SEQUENCE events_seq_seq OWNED BY copy.seq");
    }
    bed.swap("events", "copy");
    (bed, relay)
}

fn publish(bed: &Bed) {
    bed.admin()
        .run(&bed.fill("ALTER PUBLICATION <publication> ADD TABLE events"));
}

#[test]
fn rows_that_a_migration_copies_into_a_new_outbox_are_not_missed() {
    for rebuild in REBUILDS {
        let (bed, mut relay) = rebuilt(rebuild);
        publish(&bed);
        write(&bed, 3..=3);
        relay.run_once();
        assert_eq!(bed.values(3), ["1", "2", "3"], "{rebuild:?}");
    }
}

#[test]
fn rows_that_a_rebuilt_outbox_gets_before_it_is_published_halt_before_the_next_event() {
    for rebuild in REBUILDS {
        let (bed, mut relay) = rebuilt(rebuild);
        write(&bed, 3..=3);
        publish(&bed);
        write(&bed, 4..=4);
        assert_once_halts(&mut relay, &["of `public.events`", "--refill"]);
        assert_arrived_in_order(&bed, 1..=2);
        run_once_with(&mut relay, "--refill");
        let mut arrived = super::first_copies(&bed);
        if rebuild.0 == Shape::Neither {
            arrived.sort_unstable();
        }
        assert_eq!(arrived, [1, 2, 3, 4], "{rebuild:?}");
        // The key ends on its newest event, although the refill has sent that row before the log.
        let mut reader = bed.committed_reader(&["events"]);
        assert_eq!(reader.all().last().unwrap().value_text(), Some("4"), "{rebuild:?}");
    }
}

fn a_corrected_time_is_no_missed_row(db: Db) {
    let bed = with_table(Bed::new(db), Shape::Time);
    let mut relay = relay_after_two_events(&bed, "");
    bed.app()
        .run("UPDATE events SET created_at = created_at + INTERVAL '1' SECOND; ALTER TABLE events ADD note text");
    write(&bed, 3..=3);
    relay.run_once();
    assert_eq!(bed.values(3), ["1", "2", "3"]);
}
over_each!(a_corrected_time_is_no_missed_row: postgres, #[ignore] mysql, #[ignore] mariadb);

/// The checkpoint remembers only the last of these rows.
fn rows_that_are_copied_through_the_log_are_not_sent_again(db: Db) {
    let bed = with_table(Bed::new(db), Shape::Counter);
    let mut relay = relay_after_two_events(&bed, "");
    let earlier = |number| format!("('k', '{number}', now() - INTERVAL '{}' MINUTE)", 100 - number);
    let rows = Vec::from_iter((3..=40).map(earlier)).join(", ");
    bed.app().run(&format!(
        "INSERT INTO events (aggregate_id, payload, created_at) VALUES {rows}"
    ));
    relay.run_once();
    let create = create_table_sql(db, "events", Shape::Counter);
    bed.app().run(&format!(
        "RENAME TABLE events TO former; {create}; INSERT INTO events SELECT * FROM former WHERE seq > 2"
    ));
    write(&bed, 41..=41);
    relay.run_once();
    assert_eq!(bed.committed_reader(&["events"]).all().len(), 41);
    assert_arrived_in_order(&bed, 1..=41);
}
over_each!(rows_that_are_copied_through_the_log_are_not_sent_again: mysql, mariadb);

over_each!(a_new_table_without_a_time_may_repeat_the_first_event: postgres, mysql, #[ignore] mariadb);
fn a_new_table_without_a_time_may_repeat_the_first_event(db: Db) {
    const CREATE: &str = "CREATE TABLE events (id serial PRIMARY KEY, aggregate_id varchar(40), payload text)";
    const INSERT: &str = "INSERT INTO events (aggregate_id, payload) VALUES ('k', '1')";
    let bed = Bed::new(db);
    bed.app().run(CREATE);
    bed.kafka.create_topic(&bed.events(), 1, &[]);
    let mut relay = kept_rows::relay(&bed, "", "");
    relay.run_once();
    for statements in [INSERT, &format!("DROP TABLE events; {CREATE}; {INSERT}")] {
        bed.app().run(statements);
        relay.run_once();
    }
    let mut reader = bed.committed_reader(&["events"]);
    let ids = Vec::from_iter(reader.exactly(2).iter().map(|record| record.header("df-event-id")));
    assert_ne!(ids[0], ids[1]);
}

over_each!(a_swap_of_an_outbox_that_cannot_be_compared_is_reported: #[ignore] postgres, #[ignore] mariadb);
fn a_swap_of_an_outbox_that_cannot_be_compared_is_reported(db: Db) {
    let bed = with_table(Bed::new(db), Shape::Neither);
    let mut relay = comparing_often(relay_after_two_events(&bed, ""));
    let create = create_table_sql(db, "copy", Shape::Neither);
    bed.app()
        .run(&format!("{create}; INSERT INTO copy SELECT * FROM events"));
    bed.swap("events", "copy");
    relay.start();
    relay.wait_log("tailpost cannot notice it");
}
