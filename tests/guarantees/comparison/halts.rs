//! After a suspicious moment, the pipeline stops before the outbox's next event if the log lacks a row.

use std::thread;

use super::{
    Shape, assert_arrived_in_order, assert_once_halts, create_table_sql, first_copies, hide, inserts, own_bed,
    relay_after_two_events, run_once_with, with_table, write,
};
use crate::support::beds::kept_rows;
use crate::support::db::over_each;
use crate::support::relay::COMPARE_INTERVAL;
use crate::support::server::OwnServer;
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

/// The server logs a transaction before its changes are visible. A missing synchronous standby makes that moment last.
#[test]
fn no_event_passes_from_the_transaction_that_brings_its_table_back() {
    let server = OwnServer::postgres("-c synchronous_standby_names=absent -c synchronous_commit=local");
    let bed = with_table(Bed::on(Db::Postgres, &server), Shape::Counter);
    let (mut app, mut admin) = (bed.app(), bed.admin());
    admin.run(&bed.fill("CREATE PUBLICATION <publication> FOR ALL TABLES"));
    let mut relay = relay_after_two_events(&bed, "");
    relay.start_ready();
    app.run("ALTER TABLE events SET UNLOGGED");
    write(&bed, 3..=3);
    relay.wait_not_captured(&["unlogged"]);
    app.run("SET synchronous_commit = on");
    let commit =
        thread::spawn(move || app.run(&format!("ALTER TABLE events SET LOGGED; {}", inserts("events", 4..=4))));
    eventually(DEADLINE, "a wait for the transaction, or its event", || {
        relay.count_log("waits for a synchronous standby") > 0 || relay.published() > 0
    });
    admin.run("SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'");
    commit.join().unwrap();
    relay.wait_halted(&["the log lacks 1 row of `public.events`"]);
    run_once_with(&mut relay, "--refill");
    assert_arrived_in_order(&bed, 1..=4);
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

#[test]
fn a_counter_that_begins_anew_in_a_recreated_outbox_hides_no_row() {
    for is_restarted in [false, true] {
        let bed = with_table(Bed::new(Db::Postgres), Shape::Counter);
        bed.admin()
            .run(&bed.fill("CREATE PUBLICATION <publication> FOR TABLE events"));
        let mut relay = relay_after_two_events(&bed, "");
        relay.start_ready();
        let create = create_table_sql(Db::Postgres, "events", Shape::Counter);
        bed.app().run(&format!("DROP TABLE events CASCADE; {create}"));
        write(&bed, 3..=5);
        relay.wait_not_captured(&["does not publish"]);
        if is_restarted {
            relay.stop();
        }
        bed.admin()
            .run(&bed.fill("ALTER PUBLICATION <publication> ADD TABLE events"));
        write(&bed, 6..=6);
        if is_restarted {
            relay.start();
        }
        relay.wait_halted(&["the log lacks 3 rows of `public.events`"]);
        run_once_with(&mut relay, "--refill");
        assert_arrived_in_order(&bed, 1..=6);
    }
}

#[test]
fn evidence_halts_if_a_missed_row_can_lie_behind_an_earlier_one() {
    const INSERT: &str = "INSERT INTO events (aggregate_id, payload";
    let ahead =
        format!("{INSERT}, created_at) VALUES ('k', '1', now() + interval '1 hour'); {INSERT}) VALUES ('k', '2')");
    let blocks = format!("{INSERT}, n) VALUES ('k', '1', 1), ('k', '2', 51)");
    let assigned = "ALTER TABLE events DROP id, ADD n bigint PRIMARY KEY DEFAULT 2";
    for (shape, change, rows) in [(Shape::Time, "SELECT", ahead), (Shape::Neither, assigned, blocks)] {
        let bed = with_table(Bed::new(Db::Postgres), shape);
        bed.app().run(&format!("{change}; {rows}"));
        let mut relay = kept_rows::relay(&bed, "", "");
        relay.run_once();
        if shape == Shape::Time {
            write(&bed, 3..=3);
            relay.run_once();
        }
        bed.run_outside_the_log("events", &format!("{INSERT}) VALUES ('k', '4')"));
        assert_once_halts(&mut relay, &["the log may lack rows of `public.events`"]);
        run_once_with(&mut relay, "--refill");
        assert!(first_copies(&bed).contains(&4), "{shape:?}");
    }
}

#[test]
fn evidence_holds_the_next_event_back_while_the_comparison_gets_no_connection() {
    let bed = with_table(Bed::new(Db::Postgres), Shape::Counter);
    let run = |statements: &str| bed.admin().run(&bed.fill(statements));
    run("CREATE PUBLICATION <publication> FOR TABLE events");
    let mut relay = relay_after_two_events(&bed, "");
    run("ALTER DATABASE <name> CONNECTION LIMIT 1");
    relay.expect_error("not captured");
    relay.start();
    relay.wait_log("cannot compare the outbox's rows");
    run("ALTER PUBLICATION <publication> SET (publish = '')");
    run(&inserts("events", 3..=3));
    relay.wait_log("does not publish INSERTs");
    run("ALTER PUBLICATION <publication> SET (publish = 'insert')");
    run(&inserts("events", 4..=4));
    eventually(DEADLINE, "a third attempt", || {
        relay.count_log("too many connections") > 3
    });
    run("ALTER DATABASE <name> CONNECTION LIMIT -1");
    relay.wait_halted(&["the log lacks 1 row of `public.events`"]);
    assert_arrived_in_order(&bed, 1..=2);
}
