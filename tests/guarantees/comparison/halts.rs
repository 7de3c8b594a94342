//! After a suspicious moment, the pipeline stops before the outbox's next event if the log lacks a row.

use super::{
    Shape, assert_arrived_in_order, assert_once_halts, create_table_sql, first_copies, hide, inserts, own_bed,
    relay_after_two_events, run_once_with, with_table, write,
};
use crate::support::beds::kept_rows;
use crate::support::db::over_each;
use crate::support::relay::COMPARE_INTERVAL;
use crate::support::{Bed, DEADLINE, Db, EditText, eventually};

fn assert_halt_and_refill(db: Db, shape: Shape) {
    let (bed, _server) = own_bed(db, shape);
    let mut relay = relay_after_two_events(&bed, "");
    write(&bed, 3..=4);
    hide(&bed, 5..=6);
    write(&bed, 7..=7);
    hide(&bed, 8..=8);
    write(&bed, 9..=9);
    // The halt holds, and `check` predicts it.
    for _ in 0..2 {
        assert_once_halts(&mut relay, &["the log lacks", "events`", "start once with --refill"]);
        let arrived = first_copies(&bed);
        assert!([1, 2, 3, 4].starts_with(&arrived), "{arrived:?}");
    }
    relay.checked(1, &["the log lacks", "--refill"]);
    run_once_with(&mut relay, "--refill");
    write(&bed, 10..=10);
    relay.run_once();
    assert_arrived_in_order(&bed, 1..=10);
}

fn hidden_rows_halt_before_the_next_event_and_a_refill_keeps_the_order(db: Db) {
    assert_halt_and_refill(db, Shape::Counter);
}
over_each!(hidden_rows_halt_before_the_next_event_and_a_refill_keeps_the_order: postgres, mysql, mariadb);

fn hidden_rows_with_random_keys_are_found_by_their_time(db: Db) {
    assert_halt_and_refill(db, Shape::Time);
}
over_each!(hidden_rows_with_random_keys_are_found_by_their_time: postgres, #[ignore] mysql, mariadb);

fn a_running_pipeline_halts_at_once_and_accept_gap_gives_the_rows_up(db: Db) {
    let (bed, _server) = own_bed(db, Shape::Counter);
    let mut relay = relay_after_two_events(&bed, "");
    relay.start_ready();
    hide(&bed, 3..=4);
    write(&bed, 5..=5);
    relay.wait_halted(&["the log lacks 2 rows", "--accept-gap"]);
    assert_arrived_in_order(&bed, 1..=2);
    run_once_with(&mut relay, "--accept-gap");
    relay.run_once();
    assert_arrived_in_order(&bed, [1, 2, 5]);
}
over_each!(a_running_pipeline_halts_at_once_and_accept_gap_gives_the_rows_up: postgres, mysql, #[ignore] mariadb);

fn refill_true_sends_hidden_rows_without_an_operator(db: Db) {
    let (bed, _server) = own_bed(db, Shape::Counter);
    let mut relay = relay_after_two_events(&bed, "refill: true");
    relay.start_ready();
    hide(&bed, 3..=4);
    write(&bed, 5..=5);
    relay.wait_alert("refilled");
    eventually(DEADLINE, "all events", || first_copies(&bed).len() == 5);
    assert_arrived_in_order(&bed, 1..=5);
}
over_each!(refill_true_sends_hidden_rows_without_an_operator: postgres, #[ignore] mysql, #[ignore] mariadb);

fn an_outbox_that_cannot_be_compared_halts_on_evidence(db: Db) {
    let (bed, _server) = own_bed(db, Shape::Neither);
    let mut relay = relay_after_two_events(&bed, "");
    relay.checked(
        0,
        &["is not compared with the log: it has neither a counter nor a time column"],
    );
    hide(&bed, 3..=3);
    write(&bed, 4..=4);
    assert_once_halts(&mut relay, &["the log may lack rows of", "--refill"]);
    assert_arrived_in_order(&bed, 1..=2);
    run_once_with(&mut relay, "--refill");
    relay.run_once();
    let mut arrived = first_copies(&bed);
    arrived.sort_unstable();
    assert_eq!(arrived, [1, 2, 3, 4]);
}
over_each!(an_outbox_that_cannot_be_compared_halts_on_evidence: postgres, mysql, #[ignore] mariadb);

#[test]
fn an_outbox_whose_rows_are_deleted_at_once_halts_on_evidence() {
    let bed = with_table(Bed::new(Db::Postgres), Shape::Counter);
    let mut relay = relay_after_two_events(&bed, "");
    hide(&bed, 3..=3);
    bed.app()
        .run(&format!("{}; DELETE FROM events", inserts("events", 4..=4)));
    assert_once_halts(
        &mut relay,
        &["the log may lack rows of `public.events`", "has joined publication"],
    );
    run_once_with(&mut relay, "--accept-gap");
    assert_arrived_in_order(&bed, [1, 2, 4]);
}

#[test]
fn a_statement_with_a_trigger_halts_a_blackhole_outbox_and_a_heartbeat_does_not() {
    let (bed, _server) = own_bed(Db::Mysql, Shape::Neither);
    kept_rows::grant_on_mysql(&bed, "TRIGGER ON *.*");
    bed.admin().run(
        "ALTER TABLE events ENGINE = BLACKHOLE; CREATE TABLE orders (n int); CREATE TABLE heartbeat (n int); \
         CREATE TRIGGER placed AFTER INSERT ON orders FOR EACH ROW INSERT INTO events (aggregate_id, payload) VALUES ('k', NEW.n)",
    );
    let mut relay = relay_after_two_events(&bed, "");
    let as_statement = |table| {
        bed.admin().run(&format!(
            "SET SESSION binlog_format = STATEMENT; INSERT INTO {table} VALUES (4)"
        ))
    };
    as_statement("heartbeat");
    write(&bed, 3..=3);
    relay.run_once();
    as_statement("orders");
    write(&bed, 5..=5);
    assert_once_halts(&mut relay, &["a trigger of", "orders`", "--accept-gap"]);
    assert_arrived_in_order(&bed, 1..=3);
    run_once_with(&mut relay, "--accept-gap");
    assert_arrived_in_order(&bed, [1, 2, 3, 5]);
}

#[test]
fn an_insert_that_is_logged_as_a_statement_can_be_refilled() {
    let (bed, _server) = own_bed(Db::Mariadb, Shape::Counter);
    let mut relay = relay_after_two_events(&bed, "");
    bed.admin().run(&format!(
        "SET SESSION binlog_format = MIXED; {}",
        inserts("events", 3..=4)
    ));
    write(&bed, 5..=5);
    assert_once_halts(&mut relay, &["as a statement", "--refill"]);
    run_once_with(&mut relay, "--refill");
    relay.run_once();
    assert_arrived_in_order(&bed, 1..=5);
}

#[test]
fn rows_of_a_time_as_an_unlogged_table_halt_although_the_pipeline_was_stopped() {
    let bed = with_table(Bed::new(Db::Postgres), Shape::Counter);
    bed.admin()
        .run(&bed.fill("CREATE PUBLICATION <publication> FOR ALL TABLES"));
    let mut relay = relay_after_two_events(&bed, "");
    bed.app().run("ALTER TABLE events SET UNLOGGED");
    write(&bed, 3..=4);
    bed.app().run("ALTER TABLE events SET LOGGED");
    write(&bed, 5..=5);
    assert_once_halts(&mut relay, &["the log lacks 2 rows of `public.events`"]);
    run_once_with(&mut relay, "--refill");
    assert_arrived_in_order(&bed, 1..=5);
}

#[test]
fn no_event_passes_when_an_unlogged_table_comes_back_while_the_tables_are_listed() {
    let bed = with_table(Bed::new(Db::Postgres), Shape::Counter);
    bed.admin()
        .run(&bed.fill("CREATE PUBLICATION <publication> FOR ALL TABLES"));
    let mut relay = relay_after_two_events(&bed, "").env(COMPARE_INTERVAL, "1");
    for first in [3, 5, 7, 9] {
        relay.start_ready();
        bed.app().run("ALTER TABLE events SET UNLOGGED");
        write(&bed, first..=first);
        relay.wait_not_captured(&["unlogged"]);
        bed.app().run(&format!(
            "ALTER TABLE events SET LOGGED; {}",
            inserts("events", first + 1..=first + 1)
        ));
        relay.wait_halted(&["the log lacks 1 row of `public.events`"]);
        run_once_with(&mut relay, "--refill");
    }
    assert_arrived_in_order(&bed, 1..=10);
}

#[test]
fn a_tenant_that_joins_the_publication_late_gets_its_rows_first_and_once() {
    for shape in [Shape::Counter, Shape::Neither] {
        let bed = with_table(Bed::new(Db::Postgres), Shape::Counter);
        bed.admin()
            .run(&bed.fill("CREATE PUBLICATION <publication> FOR TABLE events"));
        let mut relay = bed.relay(&kept_rows::pipeline(&bed, "", "").edit(".events]", ".events*]"));
        relay.start_ready();
        bed.app().run(&create_table_sql(Db::Postgres, "events_b", shape));
        bed.app().run(&inserts("events_b", 1..=1));
        relay.wait_not_captured(&["events_b"]);
        bed.admin()
            .run(&bed.fill("ALTER PUBLICATION <publication> ADD TABLE events_b"));
        bed.app().run(&inserts("events_b", 2..=2));
        assert_eq!(bed.values(2), ["1", "2"]);
        relay.wait_ready();
        relay.stop();
        relay.run_once();
        assert_eq!(bed.committed_reader(&["events"]).all().len(), 2, "{shape:?}");
    }
}

#[test]
fn one_refill_covers_the_hidden_rows_of_all_outboxes() {
    let bed = with_table(Bed::new(Db::Postgres), Shape::Counter);
    bed.app().run(&create_table_sql(Db::Postgres, "events_b", Shape::Time));
    let mut relay = bed.relay(&kept_rows::pipeline(&bed, "", "").edit(".events]", ".events*]"));
    relay.run_once();
    bed.run_outside_the_log(
        "events, events_b",
        &format!("{}; {}", inserts("events", 1..=1), inserts("events_b", 2..=2)),
    );
    assert_once_halts(&mut relay, &["1 row of `public.events`", "1 row of `public.events_b`"]);
    run_once_with(&mut relay, "--refill");
    relay.run_once();
    assert_arrived_in_order(&bed, 1..=2);
}
