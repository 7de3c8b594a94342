//! `drop_partitions` drops only partitions that are delivered and no longer in use.

use crate::support::beds::kept_rows;
use crate::support::target::{Answer, Target};
use crate::support::{Bed, DEADLINE, Db, eventually};

const DROPPING: &str = "cleanup: {after: 1s, drop_partitions: true}";

/// A bed whose table `events` has the partitions `p0`, `p1` and so on between these bounds.
fn partitioned(time_type: &str, bounds: &[&str]) -> Bed {
    let bed = Bed::new(Db::Postgres);
    let mut app = bed.app();
    app.run(&format!(
        "CREATE TABLE events (id text, payload text, created_at {time_type}, PRIMARY KEY (id, created_at)) PARTITION BY RANGE (created_at)"
    ));
    for (at, ends) in bounds.windows(2).enumerate() {
        app.run(&format!(
            "CREATE TABLE p{at} PARTITION OF events FOR VALUES FROM ({}) TO ({})",
            ends[0], ends[1]
        ));
    }
    bed
}

fn partitions(bed: &Bed) -> String {
    bed.app()
        .text("SELECT string_agg(relname, ' ' ORDER BY relname) FROM pg_class WHERE relname ~ '^p[0-9]$'")
}

/// Waits until the cleanup has read a partition, and waits for the checkpoint.
fn wait_for_the_scan(bed: &Bed) {
    let waits = "pg_stat_activity WHERE datname = current_database() AND query LIKE 'SELECT pg_current_wal_insert%'";
    let mut admin = bed.admin();
    crate::support::reaches(1, "waiting cleanups", || kept_rows::count(&mut admin, waits));
}

#[test]
#[ignore = "make test-all"]
fn an_old_partition_is_dropped_once_all_its_rows_are_delivered() {
    let bed = partitioned("timestamptz", &["MINVALUE", "'2020-01-01'", "'2021-01-01'", "MAXVALUE"]);
    let (mut app, target) = (bed.app(), Target::new(|_, _| Answer::Hold));
    app.run("INSERT INTO events VALUES ('before the first start', '0', '2019-06-01')");
    let mut relay = kept_rows::relay_to(&bed, &target, kept_rows::FROM_NOW, DROPPING);
    relay.checked(
        0,
        &["partitions of `public.events` are dropped by `created_at`; 2 are old now"],
    );
    relay.run_once();
    app.run("INSERT INTO events VALUES ('a', '1', '2020-06-01'), ('b', '2', '2022-06-01')");
    relay.start_ready();
    target.wait(1);
    wait_for_the_scan(&bed);
    assert_eq!(partitions(&bed), "p0 p1 p2");
    target.behave(|_, _| Answer::Status(200));
    target.let_go();
    relay.wait_log("old partition dropped");
    kept_rows::wait_kept(&relay, 1);
    assert_eq!((&*partitions(&bed), kept_rows::count(&mut app, "events")), ("p0 p2", 2));
}

#[test]
#[ignore = "make test-all"]
fn cleanup_does_not_drop_a_partition_that_can_still_receive_rows() {
    let ends_in_los_angeles = "now() AT TIME ZONE 'America/Los_Angeles' + interval '2h'";
    for (time_type, bounds, left) in [
        (
            "timestamp",
            &["MINVALUE", "'2020-01-01'", ends_in_los_angeles, "MAXVALUE"][..],
            "p1 p2",
        ),
        ("timestamptz", &["MINVALUE", "'2020-01-01'", "'2021-01-01'"], "p1"),
        ("bigint", &["0", "100000000", "200000000"], "p0 p1"),
        ("bigserial", &["0", "100000000", "200000000"], "p0 p1"),
    ] {
        let bed = partitioned(time_type, bounds);
        let mut relay = kept_rows::relay(&bed, "", DROPPING);
        relay.start_ready();
        // The count ends the first round.
        kept_rows::wait_kept(&relay, 0);
        assert_eq!(partitions(&bed), left, "{time_type}");
    }
}

#[test]
#[ignore = "make test-all"]
fn a_partition_drop_times_out_on_a_foreign_key_lock_and_succeeds_after_a_restart() {
    let bed = partitioned("timestamptz", &["MINVALUE", "'2020-01-01'", "MAXVALUE"]);
    let (mut app, mut report) = (bed.app(), bed.app());
    app.run("CREATE TABLE orders (id int PRIMARY KEY); ALTER TABLE events ADD order_id int REFERENCES orders");
    report.run("BEGIN; SELECT count(*) FROM orders");
    let mut relay = kept_rows::relay(&bed, "", DROPPING);
    relay.start_ready();
    relay.wait_log("old partition detached");
    // The count ends the first round.
    kept_rows::wait_kept(&relay, 0);
    assert_eq!(app.text("SELECT to_regclass('p0')::text"), "p0");
    app.run("SET lock_timeout = '30s'; INSERT INTO orders VALUES (1)");
    relay.sigkill();
    report.commit();
    relay.start();
    relay.wait_log("old partition dropped");
    assert_eq!(partitions(&bed), "p1");
}

#[test]
#[ignore = "make test-all"]
fn a_partition_drop_waits_for_the_open_transaction_of_another_role() {
    let bed = partitioned("timestamptz", &["MINVALUE", "'2020-01-01'", "MAXVALUE"]);
    let (mut relay, mut other) = (kept_rows::relay(&bed, "", DROPPING), bed.admin());
    other.begin();
    relay.start_ready();
    // The count ends the first round.
    kept_rows::wait_kept(&relay, 0);
    assert_eq!(partitions(&bed), "p0 p1");
    other.commit();
    relay.wait_log("old partition dropped");
}

#[test]
#[ignore = "make test-all"]
fn cleanup_keeps_a_partition_that_a_user_detached_after_a_failed_drop() {
    let bed = partitioned("timestamptz", &["MINVALUE", "'2020-01-01'", "MAXVALUE"]);
    let (mut relay, mut app) = (kept_rows::relay(&bed, "", DROPPING), bed.app());
    relay.run_once();
    app.run(
        "COMMENT ON TABLE p0 IS 'mine'; INSERT INTO events VALUES ('a', '1', '2019-06-01'); \
         CREATE TABLE uses (id text, at timestamptz, FOREIGN KEY (id, at) REFERENCES events); INSERT INTO uses VALUES ('a', '2019-06-01')",
    );
    relay.start_ready();
    relay.wait_log("violates foreign key");
    eventually(DEADLINE, "the partition's own comment", || {
        app.text("SELECT obj_description('p0'::regclass)") == "mine"
    });
    relay.stop();
    app.run("DROP TABLE uses; ALTER TABLE events DETACH PARTITION p0; ALTER TABLE p0 RENAME TO p9");
    relay.start_ready();
    // The count ends the first round.
    kept_rows::wait_kept(&relay, 0);
    assert_eq!(partitions(&bed), "p1 p9");
}

#[test]
#[ignore = "make test-all"]
fn check_fails_if_another_database_role_owns_a_partition() {
    let bed = partitioned("timestamptz", &["MINVALUE", "'2020-01-01'", "MAXVALUE"]);
    bed.admin().run("ALTER TABLE p0 OWNER TO CURRENT_USER");
    kept_rows::relay(&bed, "", DROPPING).checked(1, &["does not own it and all its partitions"]);
}

#[test]
#[ignore = "make test-all"]
fn a_row_that_gets_into_a_detached_partition_after_its_scan_is_not_dropped() {
    let bed = partitioned("timestamptz", &["MINVALUE", "'2020-01-01'", "MAXVALUE"]);
    let (mut app, target) = (bed.app(), Target::new(|_, _| Answer::Hold));
    let mut relay = kept_rows::relay_to(&bed, &target, "", DROPPING);
    relay.run_once();
    app.run(
        "ALTER TABLE events DETACH PARTITION p0; INSERT INTO events VALUES ('a', '1', now()); \
         COMMENT ON TABLE p0 IS 'tailpost drops this old partition of public.events: public.p0'",
    );
    relay.start_ready();
    target.wait(1);
    wait_for_the_scan(&bed);
    app.run("INSERT INTO p0 VALUES ('late', '2', '2019-06-01')");
    target.behave(|_, _| Answer::Status(200));
    target.let_go();
    relay.wait_log("1 row of the detached");
    assert_eq!(kept_rows::count(&mut app, "p0"), 1);
}
