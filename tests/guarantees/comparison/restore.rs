//! A dump that is restored into the live database is not sent again unasked.

use super::{
    Shape, assert_arrived_in_order, assert_once_halts, create_table_sql, inserts, relay_after_two_events,
    run_once_with, with_table, write,
};
use crate::support::db::over_each;
use crate::support::relay::Relay;
use crate::support::{Bed, Db};

const RESTORED: &str = "was dropped and has come back with old rows";

/// Runs the statements of a dump with the delivered rows and with an older row 0. Then the application writes event 3.
fn restore(bed: &Bed, shape: Shape) {
    let keys = |verb: &str| match bed.db() {
        Db::Postgres => String::new(),
        _ => format!("/*!40000 ALTER TABLE events {verb} KEYS */; "),
    };
    let old = match shape {
        Shape::Neither => "INSERT INTO dump (id, payload) VALUES ('old', '0')",
        _ => "INSERT INTO dump (seq, id, payload, created_at) VALUES (-1, 'old', '0', '2020-01-01')",
    };
    bed.create_like("dump", "events");
    bed.app().run(&format!(
        "INSERT INTO dump SELECT * FROM events; {old}; DROP TABLE events CASCADE; {}; {}INSERT INTO events SELECT * FROM dump; {}",
        create_table_sql(bed.db(), "events", shape),
        keys("DISABLE"),
        keys("ENABLE") + "DROP TABLE dump",
    ));
    if bed.db() == Db::Postgres && shape == Shape::Counter {
        bed.app()
            .run("SELECT setval(pg_get_serial_sequence('events', 'seq'), 2)");
    }
}

fn halted_by_restore(db: Db, shape: Shape) -> (Bed, Relay) {
    let bed = with_table(Bed::new(db), shape);
    let mut relay = relay_after_two_events(&bed, "");
    restore(&bed, shape);
    for _ in 0..2 {
        assert_once_halts(&mut relay, &[RESTORED, "--refill", "--accept-gap"]);
    }
    relay.checked(1, &[RESTORED]);
    write(&bed, 3..=3);
    assert_eq!(bed.values(2), ["1", "2"]);
    (bed, relay)
}

fn a_restored_dump_halts_and_accept_gap_sends_only_the_new_rows(db: Db) {
    for shape in [Shape::Counter, Shape::Neither] {
        let (bed, mut relay) = halted_by_restore(db, shape);
        run_once_with(&mut relay, "--accept-gap");
        write(&bed, 4..=4);
        // The flag decides nothing about a later row, however old it looks.
        if shape == Shape::Counter {
            bed.app()
                .run("INSERT INTO events (seq, id, payload, created_at) VALUES (-2, 'late', '5', '2019-01-01')");
        } else {
            write(&bed, 5..=5);
        }
        relay.run_once();
        assert_eq!(bed.values(5), ["1", "2", "3", "4", "5"], "{shape:?}");
    }
}
over_each!(a_restored_dump_halts_and_accept_gap_sends_only_the_new_rows: postgres, mysql, #[ignore] mariadb);

fn refill_sends_the_rows_of_a_restored_dump(db: Db) {
    let (bed, mut relay) = halted_by_restore(db, Shape::Counter);
    run_once_with(&mut relay, "--refill");
    relay.run_once();
    assert_arrived_in_order(&bed, [1, 2, 0, 3]);
}
over_each!(refill_sends_the_rows_of_a_restored_dump: postgres, #[ignore] mysql, mariadb);

fn an_outbox_that_a_migration_creates_again_stops_nothing(db: Db) {
    let bed = with_table(Bed::new(db), Shape::Counter);
    let mut relay = relay_after_two_events(&bed, "");
    let create = create_table_sql(db, "events", Shape::Counter);
    bed.app().run(&format!(
        "DROP TABLE events CASCADE; {create}; {}",
        inserts("events", 3..=3)
    ));
    relay.run_once();
    bed.app()
        .run("INSERT INTO events (id, payload, created_at) VALUES ('late', '4', now() - INTERVAL '5' MINUTE)");
    relay.run_once();
    assert_arrived_in_order(&bed, 1..=4);
}
over_each!(an_outbox_that_a_migration_creates_again_stops_nothing: postgres, mysql, #[ignore] mariadb);
