//! Ordinary work causes no halt and no alert, although the outbox is compared all the time.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use super::{
    Shape, assert_arrived_in_order, comparing_often, create_table_sql, first_copies, inserts, key_of, own_bed,
    relay_after_two_events, with_table, write,
};
use crate::support::beds::kept_rows;
use crate::support::db::over_each;
use crate::support::server::OwnServer;
use crate::support::{Bed, DEADLINE, Db, EditText, eventually, heavy};

/// A moment after which the outboxes must be compared, although it hides no row.
fn cast_doubt(bed: &Bed, round: u64) {
    bed.admin().run(&bed.fill(&match bed.db() {
        Db::Postgres => format!(
            "ALTER PUBLICATION <publication> OWNER TO {}",
            ["pg_database_owner", "CURRENT_USER"][round as usize % 2]
        ),
        _ => format!("SET SESSION binlog_format = STATEMENT; INSERT INTO heartbeat VALUES ({round})"),
    }));
}

/// Writes transactions until `is_done`, and returns the committed numbers. Those of several writers commit out of order.
fn write_until(bed: &Bed, writer: u64, is_done: &AtomicBool) -> Vec<u64> {
    let (mut app, mut committed) = (bed.app(), Vec::new());
    for number in (writer * 1_000_000..).take_while(|_| !is_done.load(Ordering::Relaxed)) {
        let key = key_of(number);
        app.begin();
        app.run(&inserts("events", number..=number));
        app.run(if bed.db() == Db::Postgres {
            "SELECT pg_sleep(0.005)"
        } else {
            "DO SLEEP(0.005)"
        });
        match number % 7 {
            0 => {
                app.rollback();
                continue;
            }
            1 => app.run(&format!("DELETE FROM events WHERE id = '{key}'")),
            _ => {}
        }
        app.commit();
        committed.push(number);
        match number % 7 {
            2 => app.run(&format!("DELETE FROM events WHERE id = '{key}'")),
            3 => app.run(&format!("UPDATE events SET status = 'seen' WHERE id = '{key}'")),
            _ => {}
        }
    }
    committed
}

fn assert_harmless_work_passes(db: Db, shape: Shape) {
    let _heavy = heavy();
    let (bed, _server) = own_bed(db, shape);
    bed.app()
        .run("CREATE TABLE heartbeat (n int); CREATE INDEX by_id ON events (id)");
    if db == Db::Postgres {
        bed.admin()
            .run(&bed.fill("CREATE PUBLICATION <publication> FOR TABLE events WITH (publish = 'insert')"));
    }
    let mut relay = comparing_often(bed.relay(&kept_rows::pipeline(&bed, "", "").edit(".events]", ".events*]")));
    relay.start_ready();
    let is_done = AtomicBool::new(false);
    let mut long = bed.app();
    long.begin();
    long.run(&inserts("events", 1..=1));
    let mut expected = BTreeSet::from([1]);
    thread::scope(|scope| {
        let (bed, is_done) = (&bed, &is_done);
        let writers = [1, 2, 3].map(|writer| scope.spawn(move || write_until(bed, writer, is_done)));
        let steps = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            for round in 0..12 {
                let published = relay.published();
                cast_doubt(bed, round);
                relay.wait_published(published + 40);
                match round {
                    3 | 8 => {
                        relay.sigkill();
                        relay.start_ready();
                    }
                    5 => long.commit(),
                    6 => {
                        let create = create_table_sql(db, "events_b", Shape::Counter);
                        bed.admin().run(&bed.fill(&match db {
                            Db::Postgres => format!(
                                "{create}; ALTER TABLE events_b OWNER TO app; ALTER PUBLICATION <publication> ADD TABLE events_b"
                            ),
                            _ => create,
                        }));
                        bed.app().run(&inserts("events_b", 2..=3));
                        expected.extend(2..=3);
                    }
                    _ => {}
                }
            }
        }));
        is_done.store(true, Ordering::Relaxed);
        expected.extend(writers.into_iter().flat_map(|writer| writer.join().unwrap()));
        steps.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    });
    bed.wait_done_to_the_end(&relay);
    relay.wait_ready();
    relay.stop();
    relay.run_once();
    assert_eq!(BTreeSet::from_iter(first_copies(&bed)), expected);
    assert_eq!(
        relay.count_lines(|line| line.contains("cannot compare") || line.contains("refill")),
        0
    );
}

fn harmless_work_under_load_causes_no_halt_and_no_alert(db: Db) {
    assert_harmless_work_passes(db, Shape::Counter);
}
over_each!(harmless_work_under_load_causes_no_halt_and_no_alert: postgres, mysql, #[ignore] mariadb);

fn harmless_work_with_random_keys_causes_no_halt_and_no_alert(db: Db) {
    assert_harmless_work_passes(db, Shape::Time);
}
over_each!(harmless_work_with_random_keys_causes_no_halt_and_no_alert: postgres, #[ignore] mysql, mariadb);

/// PostgreSQL logs a transaction before its rows are visible. A missing synchronous standby makes that moment last.
#[test]
fn rows_that_are_logged_long_before_they_are_visible_cause_no_alert() {
    let server = OwnServer::postgres("-c synchronous_standby_names=absent -c synchronous_commit=local");
    let bed = with_table(Bed::on(Db::Postgres, &server), Shape::Counter);
    let mut relay = comparing_often(relay_after_two_events(&bed, ""));
    relay.start_ready();
    let (mut app, mut admin) = (bed.app(), bed.admin());
    app.run("SET synchronous_commit = on");
    let commit = thread::spawn(move || app.run(&inserts("events", 3..=4)));
    relay.wait_not_ready("waits for a synchronous standby");
    assert_eq!(admin.text("SELECT count(*)::text FROM events"), "2");
    admin.run("SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'");
    commit.join().unwrap();
    relay.wait_published(2);
    relay.stop();
    relay.run_once();
    assert_arrived_in_order(&bed, 1..=4);
    assert_eq!(relay.count_log("the log lacks"), 0, "{}", relay.log());
}

#[test]
fn row_filters_and_new_partitions_cause_no_halt() {
    let bed = Bed::new(Db::Postgres);
    let partition = |number: u64| {
        let (from, to) = (number * 10, number * 10 + 10);
        format!("CREATE TABLE part{number} PARTITION OF events FOR VALUES FROM ({from}) TO ({to})")
    };
    let create = create_table_sql(Db::Postgres, "events", Shape::Counter);
    bed.app()
        .run(&format!("{create} PARTITION BY RANGE (seq); {}", partition(0)));
    bed.kafka.create_topic(&bed.events(), 1, &[]);
    let filter = |condition: &str| format!("events WHERE ({condition})");
    let options = "WITH (publish = 'insert', publish_via_partition_root = true)";
    let create = format!(
        "CREATE PUBLICATION <publication> FOR TABLE {} {options}",
        filter("payload <> '3'")
    );
    bed.admin().run(&bed.fill(&create));
    let mut relay = relay_after_two_events(&bed, "");
    write(&bed, 3..=9);
    bed.app().run(&partition(1));
    write(&bed, 10..=12);
    relay.run_once();
    // A wider filter does not ask for the rows that the earlier one has left out.
    let widen = format!("ALTER PUBLICATION <publication> SET TABLE {}", filter("payload <> '0'"));
    bed.admin().run(&bed.fill(&widen));
    write(&bed, 13..=13);
    relay.run_once();
    assert_arrived_in_order(&bed, (1..=13).filter(|number| *number != 3));
}

#[test]
fn a_late_commit_behind_a_large_backlog_makes_the_log_be_read_again() {
    let _heavy = heavy();
    let bed = with_table(Bed::new(Db::Postgres), Shape::Counter);
    let mut relay = relay_after_two_events(&bed, "");
    let mut long = bed.app();
    long.begin();
    long.run(&inserts("events", 3..=3));
    cast_doubt(&bed, 1);
    bed.admin().run("GRANT SELECT ON events TO PUBLIC");
    bed.app().run(
        "INSERT INTO events (aggregate_id, payload) SELECT 'other', lpad(n::text, 100000, '0') FROM generate_series(4, 450) n",
    );
    long.commit();
    relay.run_once();
    assert_eq!(relay.count_log("had to read far ahead"), 1, "{}", relay.log());
    eventually(DEADLINE, "all events", || first_copies(&bed).len() == 450);
    assert_arrived_in_order(&bed, [1, 2].into_iter().chain(4..=450).chain([3]));
}

#[test]
#[ignore = "make test-all"]
fn an_update_or_delete_through_a_hidden_view_is_no_sign_of_missed_events() {
    let (bed, _server) = own_bed(Db::Mysql, Shape::Neither);
    bed.admin().run(
        "CREATE TABLE orders (n int); INSERT INTO orders VALUES (1); CREATE VIEW open_orders AS SELECT * FROM orders",
    );
    kept_rows::grant_on_mysql(&bed, "SELECT ON *.*");
    bed.admin().run("ALTER TABLE events ENGINE = BLACKHOLE");
    let mut relay = relay_after_two_events(&bed, "");
    bed.admin()
        .run("SET SESSION binlog_format = STATEMENT; UPDATE open_orders SET n = 2; DELETE FROM open_orders");
    write(&bed, 3..=3);
    relay.run_once();
    assert_arrived_in_order(&bed, 1..=3);
}
