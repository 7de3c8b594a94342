//! A backfill is complete only when the target has every row.

use super::{ALL, assert_completed, held};
use crate::support::beds::kept_rows;
use crate::support::server::OwnServer;
use crate::support::target::Answer;
use crate::support::{Bed, DEAD_LETTERS, DEADLINE, Db, eventually, ordinary_tables, over_each};

#[test]
fn a_table_swap_that_keeps_the_counter_during_a_backfill_loses_no_row() {
    let (bed, target, mut relay) = held(Db::Postgres, "");
    bed.app()
        .run("INSERT INTO ghost SELECT * FROM events; ALTER SEQUENCE events_seq_seq OWNED BY ghost.seq");
    bed.admin()
        .run(&bed.fill("ALTER PUBLICATION <publication> ADD TABLE ghost"));
    bed.swap("events", "ghost");
    assert_completed(&target, &mut relay);
    kept_rows::insert(&mut bed.app(), 30_000..30_001);
    relay.wait_published(30_001);
}

over_each!(a_table_swap_during_a_backfill_loses_no_row: postgres, #[ignore] mysql, #[ignore] mariadb);
fn a_table_swap_during_a_backfill_loses_no_row(db: Db) {
    let (bed, target, mut relay) = held(db, "");
    bed.app().run("INSERT INTO ghost SELECT * FROM events");
    if db == Db::Postgres {
        bed.admin()
            .run(&bed.fill("ALTER PUBLICATION <publication> ADD TABLE ghost"));
    }
    bed.swap("events", "ghost");
    assert_completed(&target, &mut relay);
    // On PostgreSQL, the copy has lost its sequence with the former table.
    bed.app()
        .run("INSERT INTO events (seq, id, aggregate_id, payload) VALUES (30001, 'next', 'k', '{}')");
    relay.wait_published(30_001);
    relay.wait_ready();
}

#[test]
fn a_row_that_the_log_lacks_during_a_backfill_is_noticed() {
    let (bed, target, mut relay) = held(Db::Postgres, "");
    relay.expect_error("the log lacks 1 row");
    bed.run_outside_the_log(
        "events",
        "INSERT INTO events (id, aggregate_id, payload) VALUES ('late', 'k', '{}')",
    );
    target.behave(|_, _| Answer::Status(200));
    target.let_go();
    relay.wait_log("the log lacks 1 row");
}

#[test]
#[ignore = "make test-all"]
fn a_row_count_mismatch_halts_the_backfill_also_after_a_restart() {
    let bed = kept_rows::bed(Db::Postgres);
    kept_rows::insert(&mut bed.app(), 0..10);
    // Only the query that counts sees all rows.
    let mut relay = kept_rows::relay(
        &bed,
        "{backfill: {where: \"seq > 3 OR current_query() LIKE 'SELECT count%'\"}}",
        "",
    );
    for _ in 0..2 {
        relay.start();
        relay.wait_halted(&["differ by 3", "--from-slot"]);
        assert_eq!(relay.count_log("backfill complete"), 0);
    }
}

#[test]
#[ignore = "make test-all"]
fn a_backfill_loses_no_row_if_the_primary_key_type_is_outside_the_search_path() {
    let bed = kept_rows::bed(Db::Postgres);
    bed.admin()
        .run("CREATE SCHEMA more; GRANT USAGE ON SCHEMA more TO PUBLIC; CREATE EXTENSION citext SCHEMA more");
    kept_rows::insert(&mut bed.app(), 0..17_000);
    bed.app().run(
        "UPDATE events SET id = upper(id) WHERE seq % 3 = 0; \
         ALTER TABLE events DROP seq, DROP created_at, ALTER id TYPE more.citext COLLATE \"C\", ADD PRIMARY KEY (id)",
    );
    kept_rows::relay(&bed, "{backfill: {order_by: [id]}}", "").run_once();
    let values = std::collections::BTreeSet::from_iter(bed.values(17_000));
    assert_eq!(values.len(), 17_000);
}

#[test]
#[ignore = "make test-all"]
fn a_backfill_delivers_a_json_payload_larger_than_the_sort_buffer() {
    let bed = kept_rows::bed(Db::Mysql);
    let mut app = bed.app();
    kept_rows::insert(&mut app, 0..300);
    app.run("ALTER TABLE events DROP seq, MODIFY payload json, ADD PRIMARY KEY (id)");
    app.run("UPDATE events SET payload = JSON_SET(payload, '$.text', repeat('x', 400000)) WHERE id = 'e150'");
    kept_rows::relay(&bed, ALL, "").run_once();
    bed.values(300);
}

over_each!(a_backfill_halts_without_select_rights_and_waits_for_a_prepared_transaction:
    #[ignore] mariadb, #[ignore] mysql);
fn a_backfill_halts_without_select_rights_and_waits_for_a_prepared_transaction(db: Db) {
    let server = OwnServer::of(db, "");
    let bed = kept_rows::with_table(Bed::on(db, &server));
    let (mut app, mut admin) = (bed.app(), bed.admin());
    kept_rows::insert(&mut app, 0..1);
    admin.run("REVOKE SELECT ON *.* FROM tailpost@'%'; /*!80000 GRANT XA_RECOVER_ADMIN ON *.* TO tailpost@'%' */");
    admin.run("GRANT SELECT ON outbox TO tailpost@'%'");
    let mut hidden = kept_rows::relay(&bed, ALL, "");
    hidden.start();
    hidden.wait_halted(&["cannot see table", "GRANT SELECT ON"]);
    admin.run("GRANT SELECT (seq, id, payload) ON events TO tailpost@'%'");
    hidden.checked(1, &["cannot read all columns"]);
    admin.run("GRANT SELECT ON *.* TO tailpost@'%'");

    app.run("XA START 'x'");
    kept_rows::insert(&mut app, 1..2);
    app.run("XA END 'x'; XA PREPARE 'x'");
    let mut relay = kept_rows::relay(&bed, ALL, "");
    relay.start();
    relay.wait_not_ready("the backfill waits for");
    app.run("XA COMMIT 'x'");
    relay.wait_log("backfill complete");
    kept_rows::account(2, bed.reader(&["events"]).all()).assert_exact();
}

#[test]
#[ignore = "make test-all"]
fn sql_select_limit_does_not_truncate_a_backfill() {
    let server = OwnServer::of(Db::Mariadb, "");
    let bed = kept_rows::with_table(Bed::on(Db::Mariadb, &server));
    kept_rows::insert(&mut bed.app(), 0..4000);
    bed.admin().run("SET GLOBAL sql_select_limit = 1000");
    let mut relay = kept_rows::relay(&bed, ALL, "");
    relay.run_once();
    assert_eq!(
        (relay.count_log("backfill started"), bed.reader(&["events"]).all().len()),
        (1, 4000)
    );
}

#[test]
#[ignore = "make test-all"]
fn check_fails_for_row_level_security_and_suggests_bypassrls() {
    let bed = kept_rows::bed(Db::Postgres);
    bed.app()
        .run("ALTER TABLE events ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY");
    let said = kept_rows::relay(&bed, ALL, "cleanup: {after: 0s}").checked(1, &["BYPASSRLS"]);
    let mut failures = said.lines().filter(|line| line.contains("FAIL"));
    assert!(failures.all(|line| !line.contains("GRANT SELECT")), "{said}");
}

#[test]
#[ignore = "make test-all"]
fn a_backfill_resumes_without_saving_masked_primary_key_values_in_the_checkpoint() {
    let bed = Bed::new(Db::Postgres);
    bed.app()
        .run("CREATE TABLE users AS SELECT n || '@example.org' AS email FROM generate_series(1, 1000) n");
    bed.app().run("ALTER TABLE users ADD PRIMARY KEY (email)");
    let pipeline = kept_rows::exactly_once(&kept_rows::with_start(&bed, &ordinary_tables("public.users"), ALL))
        + "  processors: [{type: mask, rules: [{path: email, action: hash, key: a key of sixteen bytes}]}]\n\
           \x20 delivery: {max_in_flight_events: 100}\n";
    let mut relay = bed.relay(&pipeline);
    relay.arm(Some("send:600"));
    relay.start();
    eventually(DEADLINE, "the kill", || !relay.runs());
    relay.wait_killed();
    relay.arm(None);
    relay.run_once();
    bed.committed_reader(&["events"]).exactly(1000);
    let saved: String = bed
        .reader(&["positions"])
        .all()
        .iter()
        .filter_map(|record| record.value_text())
        .collect();
    assert!(saved.contains("email") && !saved.contains("@example"), "{saved}");
}

#[test]
#[ignore = "make test-all"]
fn removing_the_where_filter_during_a_backfill_halts_until_the_backfill_starts_over() {
    let bed = kept_rows::bed(Db::Postgres);
    kept_rows::insert(&mut bed.app(), 0..600);
    let with = |start| {
        bed.fill(&kept_rows::exactly_once(&kept_rows::pipeline(
            &bed,
            start,
            "delivery: {max_in_flight_events: 20}",
        )))
    };
    let mut relay = bed.relay(&with("{backfill: {where: seq > 100}}"));
    // The first commit of a start has only a position, and the second may. Before its first row, a backfill may change.
    relay.arm(Some("after_commit:2"));
    eventually(DEADLINE, "a commit with rows", || {
        relay.start();
        relay.wait_killed();
        !bed.reader(&["events"]).all().is_empty()
    });
    relay.arm(None);
    relay.rewrite(&with(ALL));
    relay.start();
    relay.wait_halted(&["has changed in the middle", "--from-slot"]);
    relay.start_with(&["--from-slot"]);
    relay.wait_published(600);
}

over_each!(a_backfill_rejects_a_row_with_a_byte_that_is_invalid_in_its_charset: #[ignore] mysql, #[ignore] mariadb);
fn a_backfill_rejects_a_row_with_a_byte_that_is_invalid_in_its_charset(db: Db) {
    let bed = kept_rows::bed(db);
    bed.app().run("ALTER TABLE events MODIFY payload text CHARSET cp1250");
    bed.app()
        .run("INSERT INTO events (id, aggregate_id, payload) VALUES ('a', 'k', X'41C58142'), ('b', 'k', X'A33F')");
    let mut relay = kept_rows::relay(&bed, ALL, DEAD_LETTERS.trim());
    relay.run_once();
    assert_eq!(bed.values(1), ["Ł?"]);
    assert_eq!(relay.count_log("is not valid in its character set"), 1);
}
