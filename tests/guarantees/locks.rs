//! Nobody's lock delays another table's events, and no query outlives its use.

use crate::support::beds::app::App;
use crate::support::beds::{kept_rows, marked_rows};
use crate::support::cli::tailpost;
use crate::support::relay::Relay;
use crate::support::server::OwnServer;
use crate::support::{Bed, DEADLINE, Db, EditText, eventually, over_each};

/// On PostgreSQL a lock takes a transaction id, for which every new slot on the server waits.
fn bed_for_locks(db: Db) -> (Bed, Option<OwnServer>) {
    let server = (db == Db::Postgres).then(|| OwnServer::of(db, ""));
    (with_tables(Bed::with(db, server.as_ref(), None)), server)
}

/// A bed with the outboxes `events` and `other`, and the table `orders`.
fn with_tables(bed: Bed) -> Bed {
    let bed = marked_rows::with_table(bed);
    bed.create_like("other", "events");
    bed.app().run("CREATE TABLE orders (id serial PRIMARY KEY)");
    if bed.db() == Db::Postgres {
        // The server stores these as expressions, and locks the table to print them.
        bed.app().run(
            "ALTER TABLE other ADD CHECK (status <> ''), ADD twice bigint GENERATED ALWAYS AS (2 * seq) STORED; \
             CREATE UNIQUE INDEX ON other (id, lower(aggregate_id)) WHERE payload IS NOT NULL",
        );
    }
    kept_rows::grant_on_mysql(&bed, &format!("UPDATE, DELETE ON {}.*", bed.name));
    bed
}

fn relay_of_both(bed: &Bed, more: &str) -> Relay {
    bed.relay(&kept_rows::pipeline(bed, "", more).edit("<schema>.events", "<schema>.events, <schema>.other"))
}

fn lock(migration: &mut App, tables: &[&str]) {
    migration.run(&match migration {
        App::Postgres(_) => format!("BEGIN; LOCK TABLE {}", tables.join(", ")),
        _ => format!("LOCK TABLES {} WRITE", tables.join(" WRITE, ")),
    });
}

fn insert_into_other(bed: &Bed) {
    bed.app()
        .run("INSERT INTO other (id, aggregate_id, payload) VALUES ('o', 'k', '{}')");
}

/// The number of statements with this text that run in the bed's database, or wait there.
fn count_statements(bed: &Bed, text: &str) -> u64 {
    let sessions = match bed.db() {
        Db::Postgres => format!(
            "pg_stat_activity WHERE pid <> pg_backend_pid() AND datname = current_database() AND state = 'active' \
             AND query LIKE '%{text}%'"
        ),
        _ => format!(
            "information_schema.PROCESSLIST WHERE ID <> CONNECTION_ID() AND concat(ifnull(DB, ''), INFO) LIKE '%{}%{text}%'",
            bed.name
        ),
    };
    kept_rows::count(&mut bed.admin(), &sessions)
}

fn wait_for_statements(bed: &Bed, text: &str, count: u64) {
    eventually(DEADLINE, &format!("{count} statements with `{text}`"), || {
        count_statements(bed, text) == count
    });
}

fn assert_undisturbed(relay: &Relay) {
    // The first two come from the first start, which is before any lock.
    let expected = ["this is a first start", "has no checkpoint", "binlog as a statement"];
    let is_expected = |line: &str| expected.iter().any(|text| line.contains(text));
    assert_eq!(
        relay.count_lines(|line| line.contains("WARN") && !is_expected(line)),
        0,
        "{}",
        relay.log()
    );
    let alerts = tailpost(["alert", "check", "--http", &relay.http()]);
    assert_eq!(alerts.code, 0, "{alerts:?}");
}

/// Restarts the relay, and sees an event of `events` arrive before and after that.
fn assert_streams_over_a_restart(bed: &Bed, relay: &mut Relay) {
    let published = relay.published();
    kept_rows::insert(&mut bed.app(), 0..1);
    relay.wait_published(published + 1);
    assert_undisturbed(relay);
    relay.stop();
    kept_rows::insert(&mut bed.app(), 1..2);
    relay.start_ready();
    relay.wait_published(1);
    assert_undisturbed(relay);
}

over_each!(a_locked_outbox_delays_neither_another_outbox_nor_a_restart: postgres, mysql, #[ignore] mariadb);
fn a_locked_outbox_delays_neither_another_outbox_nor_a_restart(db: Db) {
    let (bed, _server) = bed_for_locks(db);
    let mut relay = relay_of_both(&bed, &format!("checkpoint: {}", bed.state_table()));
    relay.start_ready();
    let mut migration = bed.app();
    lock(&mut migration, &["other", "orders"]);
    assert_streams_over_a_restart(&bed, &mut relay);
    drop(migration);
    insert_into_other(&bed);
    relay.wait_published(2);
}

over_each!(a_waiting_alter_table_delays_neither_another_outbox_nor_a_restart: #[ignore] postgres, #[ignore] mysql, #[ignore] mariadb);
fn a_waiting_alter_table_delays_neither_another_outbox_nor_a_restart(db: Db) {
    let (bed, _server) = bed_for_locks(db);
    let mut relay = relay_of_both(&bed, marked_rows::MARKS);
    relay.start_ready();
    let (mut report, mut migration) = (bed.app(), bed.app());
    report.run("BEGIN; SELECT * FROM other");
    let altering = std::thread::spawn(move || migration.run("ALTER TABLE other ADD note text"));
    wait_for_statements(&bed, "ALTER TABLE", 1);
    assert_streams_over_a_restart(&bed, &mut relay);
    report.commit();
    altering.join().unwrap();
    insert_into_other(&bed);
    relay.wait_published(2);
}

over_each!(an_exclusive_metadata_lock_delays_neither_another_outbox_nor_a_restart: #[ignore] mysql, #[ignore] mariadb);
fn an_exclusive_metadata_lock_delays_neither_another_outbox_nor_a_restart(db: Db) {
    let (bed, _server) = bed_for_locks(db);
    bed.create_like("other_new", "other");
    let mut relay = relay_of_both(&bed, "");
    relay.start_ready();
    let (mut report, mut migration) = (bed.app(), bed.app());
    report.run("BEGIN; SELECT * FROM other_new");
    // It locks the tables in the order of their names, so it holds `other` while it waits.
    let swapping = std::thread::spawn(move || migration.run("RENAME TABLE other TO other_old, other_new TO other"));
    wait_for_statements(&bed, "RENAME TABLE", 1);
    relay.stop();
    relay.start_ready();
    assert_streams_over_a_restart(&bed, &mut relay);
    report.commit();
    swapping.join().unwrap();
    insert_into_other(&bed);
    relay.wait_published(2);
}

#[test]
#[ignore = "make test-all"]
fn no_kind_of_publication_makes_a_lock_delay_another_outbox_on_postgres_18() {
    let server = OwnServer::start("pg18", &[]);
    for tables in [
        "ALL TABLES",
        "TABLES IN SCHEMA public",
        "TABLE events, other WHERE (seq > 0), orders",
    ] {
        let bed = with_tables(Bed::on(Db::Postgres, &server));
        bed.admin()
            .run(&bed.fill(&format!("CREATE PUBLICATION <publication> FOR {tables}")));
        let mut relay = relay_of_both(&bed, "");
        relay.start_ready();
        let mut migration = bed.app();
        lock(&mut migration, &["other", "orders"]);
        // The server then describes the table again, and tailpost reads the catalog.
        bed.app().run("ANALYZE events");
        kept_rows::insert(&mut bed.app(), 0..1);
        relay.wait_published(1);
        relay.stop();
        kept_rows::insert(&mut bed.app(), 1..2);
        relay.start_ready();
        relay.wait_published(1);
        assert_eq!(
            relay.count_log("match the row filter (seq > 0) never"),
            usize::from(tables.contains("WHERE"))
        );
    }
}

over_each!(marks_and_cleanup_pass_a_locked_outbox_and_return_to_it: #[ignore] postgres, #[ignore] mysql, mariadb);
fn marks_and_cleanup_pass_a_locked_outbox_and_return_to_it(db: Db) {
    for (work, waiting) in [(marked_rows::MARKS, "status = 'NEW'"), ("cleanup: {after: 0s}", "TRUE")] {
        let (bed, _server) = bed_for_locks(db);
        let mut relay = relay_of_both(&bed, work);
        relay.run_once();
        insert_into_other(&bed);
        // The row's lock keeps its mark or its DELETE pending until the table is locked.
        let mut migration = bed.app();
        migration.run("BEGIN; SELECT * FROM other FOR UPDATE");
        relay.start_ready();
        relay.wait_published(1);
        lock(&mut migration, &["other"]);
        for number in 0..2 {
            kept_rows::insert(&mut bed.app(), number..number + 1);
            kept_rows::wait_rows(&bed, &format!("events WHERE {waiting}"), 0);
        }
        assert_undisturbed(&relay);
        drop(migration);
        kept_rows::wait_rows(&bed, &format!("other WHERE {waiting}"), 0);
    }
}

over_each!(a_locked_checkpoint_table_delays_no_event_and_collects_no_sessions: #[ignore] postgres, #[ignore] mysql, #[ignore] mariadb);
fn a_locked_checkpoint_table_delays_no_event_and_collects_no_sessions(db: Db) {
    let (bed, _server) = bed_for_locks(db);
    let mut relay = kept_rows::relay(&bed, "", &format!("checkpoint: {}", bed.state_table()));
    relay.start_ready();
    let mut backup = bed.admin();
    lock(&mut backup, &["tailpost_state"]);
    relay.expect_error("the checkpoint cannot be saved");
    kept_rows::insert(&mut bed.app(), 0..1);
    eventually(2 * DEADLINE, "a save has failed", || {
        assert!(count_statements(&bed, "tailpost_state") <= 1);
        relay.count_log("the checkpoint cannot be saved") > 0
    });
    assert_eq!(relay.count_log("no answer within"), 0, "the server ends the wait");
    kept_rows::insert(&mut bed.app(), 1..2);
    relay.wait_published(2);
    drop(backup);
    relay.wait_ready();
    relay.stop();
}

/// A pipeline that has found a row which the log lacks.
fn relay_after_a_gap(bed: &Bed) -> Relay {
    let mut relay = kept_rows::relay(bed, "", "");
    relay.run_once();
    kept_rows::insert(&mut bed.app(), 0..1);
    relay.run_once();
    bed.run_outside_the_log(
        "events",
        "INSERT INTO events (id, aggregate_id, payload) VALUES ('hidden', 'k', '{}')",
    );
    relay.expect_error("--refill");
    relay.start_with(&["--once"]);
    assert_eq!(relay.wait_exit(DEADLINE), 1, "{}", relay.log());
    relay
}

over_each!(a_backfill_waits_for_its_locked_table_and_a_kill_leaves_no_session: #[ignore] postgres, #[ignore] mysql, #[ignore] mariadb);
fn a_backfill_waits_for_its_locked_table_and_a_kill_leaves_no_session(db: Db) {
    let (bed, _server) = bed_for_locks(db);
    let mut relay = relay_after_a_gap(&bed);
    let mut migration = bed.app();
    lock(&mut migration, &["events"]);
    relay.start_with(&["--refill"]);
    wait_for_statements(&bed, "events", 1);
    relay.sigkill();
    wait_for_statements(&bed, "events", 0);
    relay.start_with(&["--refill"]);
    wait_for_statements(&bed, "events", 1);
    drop(migration);
    relay.wait_published(1);
    assert_eq!(relay.count_log("is reconnecting"), 0, "{}", relay.log());
}

over_each!(a_stop_ends_a_long_query_on_the_server: #[ignore] postgres, #[ignore] mysql, #[ignore] mariadb);
fn a_stop_ends_a_long_query_on_the_server(db: Db) {
    // If the test fails, the query ends only with its server.
    let server = OwnServer::of(db, "");
    let bed = kept_rows::with_table(Bed::on(db, &server));
    kept_rows::insert(&mut bed.app(), 0..1);
    // MySQL's SLEEP would notice the closed connection by itself.
    let endless = match db {
        Db::Postgres => "pg_sleep(1e6 + seq) IS NOT NULL",
        _ => "BENCHMARK(1e15, seq + 1) = 0",
    };
    let mut relay = kept_rows::relay(&bed, &format!("{{backfill: {{where: '{endless}'}}}}"), "");
    relay.start();
    let running = match db {
        Db::Postgres => "pg_stat_activity WHERE wait_event = 'PgSleep'",
        _ => "information_schema.PROCESSLIST WHERE USER = 'tailpost' AND INFO LIKE '%BENCHMARK%' AND TIME > 1",
    };
    let mut admin = bed.admin();
    eventually(DEADLINE, "the query runs", || {
        kept_rows::count(&mut admin, running) == 1
    });
    relay.stop();
    eventually(DEADLINE, "the query ends", || {
        kept_rows::count(&mut admin, running) == 0
    });
}

#[test]
#[ignore = "make test-all"]
fn a_refill_waits_only_for_the_writers_of_an_outbox() {
    let (bed, server) = bed_for_locks(Db::Postgres);
    let neighbour = with_tables(Bed::with(Db::Postgres, server.as_ref(), None));
    let mut relay = relay_after_a_gap(&bed);
    let [mut job, mut foreign_job, mut writer] = [bed.app(), neighbour.app(), bed.app()];
    job.run("BEGIN; INSERT INTO orders DEFAULT VALUES");
    foreign_job.run("BEGIN; INSERT INTO events DEFAULT VALUES");
    writer.begin();
    kept_rows::insert(&mut writer, 1..2);
    relay.start_with(&["--refill"]);
    relay.wait_log("the backfill waits for the transactions that were open at its start");
    writer.commit();
    relay.wait_published(2);
}
