//! A replay exits with 1 if it cannot reach all wanted events, and its slot keeps moving.

use super::{count, incomplete, replay};
use crate::support::beds::kept_rows;
use crate::support::server::OwnServer;
use crate::support::{Bed, DEADLINE, Db, EditText, eventually, over_each};

#[test]
#[ignore = "make test-all"]
fn a_replay_fails_as_incomplete_if_its_range_starts_before_the_retained_wal_or_rows() {
    let bed = kept_rows::bed(Db::Postgres);
    let mut relay = kept_rows::relay(&bed, "", "");
    relay.run_once();
    kept_rows::insert(&mut bed.app(), 0..100);
    relay.run_once();
    relay.rewrite(&bed.fill(&kept_rows::pipeline(&bed, "", "replay: {keep: 24h}")));
    relay.start_ready();
    kept_rows::insert(&mut bed.app(), 100..101);
    relay.wait_published(1);
    assert_eq!(
        count(&incomplete(&relay, &["--since", "2h", "--dry-run"], "--from rows")),
        1
    );
    assert_eq!(
        count(&replay(&relay, &["--since", "2h", "--dry-run", "--from", "rows"])),
        101
    );
    relay.rewrite(&bed.fill(&kept_rows::pipeline(&bed, "", "cleanup: {after: 0s}")));
    incomplete(&relay, &["--since", "2h", "--dry-run"], "`cleanup.after` is");
}

#[test]
#[ignore = "make test-all"]
fn local_timestamps_fail_a_replay_until_their_time_zone_is_configured() {
    in_a_local_time("+08:00", "Asia/Shanghai", "have a time in the future");
    in_a_local_time("-10:00", "Pacific/Honolulu", "hours behind their commits");
}

fn in_a_local_time(offset: &str, zone: &str, complaint: &str) {
    let bed = kept_rows::bed(Db::Mysql);
    let mut app = bed.app();
    app.run(&format!(
        "ALTER TABLE events MODIFY created_at datetime(6) DEFAULT now(6); SET time_zone = '{offset}'"
    ));
    // The backfill's row is older than any zone could make it.
    app.run("INSERT INTO events (id, payload, created_at) VALUES ('old', '1', '2020-01-01')");
    let mut relay = kept_rows::relay(&bed, "{backfill: true}", "");
    relay.start_ready();
    kept_rows::insert(&mut app, 0..5);
    relay.wait_published(6);
    let options = ["--since", "1h", "--from", "rows", "--dry-run"];
    incomplete(&relay, &options, complaint);
    let zoned = kept_rows::pipeline(&bed, "{backfill: true}", "")
        .edit("type: outbox,", &format!("type: outbox, time_zone: {zone},"));
    relay.rewrite(&bed.fill(&zoned));
    assert_eq!(count(&replay(&relay, &options)), 5);
}

/// The condition that the slot for replays has passed the present end of the log.
fn has_moved(bed: &Bed) -> impl FnMut() -> bool + use<> {
    let mut admin = bed.admin();
    let end = admin.text("SELECT pg_current_wal_lsn()::text");
    let moved = bed.fill(&format!(
        "pg_replication_slots WHERE slot_name = '<slot>_replay' AND confirmed_flush_lsn >= '{end}'"
    ));
    move || kept_rows::count(&mut admin, &moved) == 1
}

#[test]
#[ignore = "make test-all"]
fn the_slot_that_retains_wal_for_replays_advances_in_once_mode_and_with_a_new_publication() {
    let bed = kept_rows::bed(Db::Postgres);
    let keeping = |keep: &str| bed.fill(&kept_rows::pipeline(&bed, "", &format!("replay: {{keep: {keep}}}")));
    let mut relay = bed.relay(&keeping("1s"));
    relay.run_once();
    kept_rows::insert(&mut bed.app(), 0..1);
    let mut moved = has_moved(&bed);
    eventually(DEADLINE, "a run that moves the slot", || {
        relay.run_once();
        moved()
    });
    kept_rows::insert(&mut bed.app(), 1..2);
    bed.admin()
        .run("CREATE PUBLICATION newer FOR TABLE events WITH (publish = 'insert')");
    relay.rewrite(&keeping("1h"));
    relay.run_once();
    relay.rewrite(&keeping("1s").edit(&bed.fill("<publication>"), "newer"));
    relay.start_ready();
    eventually(
        DEADLINE,
        "the slot passes the older publication's rows",
        has_moved(&bed),
    );
}

over_each!(a_replay_range_covers_whole_dates_and_the_repeated_daylight_saving_hour:
    #[ignore] postgres, #[ignore] mysql, #[ignore] mariadb);
fn a_replay_range_covers_whole_dates_and_the_repeated_daylight_saving_hour(db: Db) {
    let bed = kept_rows::bed(db);
    let mut app = bed.app();
    let local = if db == Db::Postgres { "timestamp" } else { "datetime" };
    app.run(&format!(
        "ALTER TABLE events ADD clock {local}, ADD dated date DEFAULT '2026-10-25'"
    ));
    app.run("INSERT INTO events (id, payload, clock) VALUES ('a', '1', '2026-10-25 02:45'), ('b', '2', '2026-10-25 02:15'), ('c', '3', '2026-10-25 03:15')");
    let pipeline = kept_rows::pipeline(&bed, "{backfill: true}", "");
    let mut relay = bed.relay(&pipeline.edit("type: outbox,", "type: outbox, time_zone: Europe/Berlin,"));
    relay.run_once();
    relay.start_ready();
    for (column, events) in [("clock", 2), ("dated", 3)] {
        let options = format!(
            "--since 2026-10-25T00:30:00Z --until 2026-10-25T01:30:00Z --from rows --dry-run --time-column {column}"
        );
        assert_eq!(
            count(&replay(&relay, &Vec::from_iter(options.split(' ')))),
            events,
            "{column}"
        );
    }
}

#[test]
#[ignore = "make test-all"]
fn a_replay_fails_as_incomplete_if_rows_in_its_range_were_deleted() {
    let bed = kept_rows::bed(Db::Postgres);
    let mut relay = kept_rows::relay(&bed, "", "cleanup: {after: 0s}");
    relay.start_ready();
    kept_rows::insert(&mut bed.app(), 0..10);
    kept_rows::wait_rows(&bed, "events", 0);
    for (more, cause) in [
        ("cleanup: {after: 24h}", "the cleanup deletes"),
        ("", "published rows were deleted"),
    ] {
        relay.stop();
        relay.rewrite(&bed.fill(&kept_rows::pipeline(&bed, "", more)));
        relay.start_ready();
        kept_rows::insert(&mut bed.app(), 10..11);
        relay.wait_published(1);
        incomplete(&relay, &["--since", "1h", "--dry-run"], cause);
    }
    let since = jiff::Timestamp::now().to_string();
    assert_eq!(count(&replay(&relay, &["--since", &since, "--dry-run"])), 0);
}

over_each!(a_replay_notices_a_purge_that_has_kept_the_oldest_row: postgres, #[ignore] mysql, #[ignore] mariadb);
fn a_replay_notices_a_purge_that_has_kept_the_oldest_row(db: Db) {
    let bed = kept_rows::bed(db);
    // Without an integer key, a row is known by its time.
    bed.app().run("CREATE TABLE events2 (id varchar(9) PRIMARY KEY, payload text, created_at timestamp(6) DEFAULT current_timestamp(6))");
    let mut relay = bed.relay(&kept_rows::pipeline(&bed, "latest", "").edit("<schema>.events", "'<schema>.events*'"));
    relay.run_once();
    kept_rows::insert(&mut bed.app(), 0..10);
    for id in ["a", "b", "c"] {
        bed.app()
            .run(&format!("INSERT INTO events2 (id, payload) VALUES ('{id}', '1')"));
    }
    relay.run_once();
    let options = ["--since", "1h", "--from", "rows", "--dry-run"];
    assert_eq!(count(&replay(&relay, &options)), 13);
    for (table, id) in [("events", "e5"), ("events2", "b")] {
        bed.app().run(&format!("DELETE FROM {table} WHERE id = '{id}'"));
        incomplete(&relay, &options, &format!("{table}` may lack events"));
    }
}

#[test]
#[ignore = "make test-all"]
fn a_replay_fails_as_incomplete_if_it_cannot_find_the_backfilled_rows_in_its_range() {
    let bed = kept_rows::bed(Db::Postgres);
    kept_rows::insert(&mut bed.app(), 0..5);
    bed.app()
        .run("ALTER TABLE events ADD sent bool; UPDATE events SET created_at = now() - interval '1 minute'");
    let mut relay = kept_rows::relay(&bed, "{backfill: {where: sent IS NULL}}", "replay: {keep: 1h}");
    relay.run_once();
    relay.start_ready();
    incomplete(&relay, &["--since", "1h"], "the rows of a backfill");
    assert_eq!(count(&replay(&relay, &["--since", "1h", "--from", "rows"])), 5);
    bed.app().run("UPDATE events SET sent = true WHERE seq > 1");
    incomplete(&relay, &["--since", "1h", "--from", "rows"], "no longer tells");
    bed.app().run("UPDATE events SET sent = true");
    incomplete(&relay, &["--since", "1h", "--from", "rows"], "were deleted or changed");
}

over_each!(a_replay_finds_an_xa_transaction_prepared_in_an_earlier_binlog_file: #[ignore] mariadb, #[ignore] mysql);
fn a_replay_finds_an_xa_transaction_prepared_in_an_earlier_binlog_file(db: Db) {
    let server = OwnServer::of(db, "");
    let bed = kept_rows::with_table(Bed::on(db, &server));
    let (mut relay, mut app) = (kept_rows::relay(&bed, "latest", ""), bed.app());
    relay.start_ready();
    app.run("XA START 'x'");
    kept_rows::insert(&mut app, 0..5);
    app.run("XA END 'x'; XA PREPARE 'x'");
    bed.admin().run("FLUSH BINARY LOGS");
    let since = jiff::Timestamp::from_second(jiff::Timestamp::now().as_second() + 2).unwrap();
    eventually(DEADLINE, "a time after the new file's first second", || {
        jiff::Timestamp::now() > since
    });
    app.run("XA COMMIT 'x'");
    relay.wait_published(5);
    assert_eq!(count(&replay(&relay, &["--since", &since.to_string(), "--dry-run"])), 5);
}

over_each!(a_replay_from_the_table_fails_if_a_row_has_a_null_or_placeholder_timestamp:
    #[ignore] postgres, #[ignore] mysql, #[ignore] mariadb);
fn a_replay_from_the_table_fails_if_a_row_has_a_null_or_placeholder_timestamp(db: Db) {
    let bed = kept_rows::bed(db);
    bed.app()
        .run("ALTER TABLE events ADD millis bigint DEFAULT 0, ADD dated date DEFAULT '0001-01-01', ADD nothing date");
    let mut relay = kept_rows::relay(&bed, "", "");
    relay.start_ready();
    kept_rows::insert(&mut bed.app(), 0..2);
    relay.wait_published(2);
    for column in ["millis", "dated", "nothing"] {
        incomplete(
            &relay,
            &["--since", "1h", "--from", "rows", "--time-column", column],
            "have no time",
        );
    }
}

over_each!(a_replay_fails_as_incomplete_if_one_of_two_outbox_tables_was_emptied_or_renamed:
    #[ignore] postgres, #[ignore] mysql, #[ignore] mariadb);
fn a_replay_fails_as_incomplete_if_one_of_two_outbox_tables_was_emptied_or_renamed(db: Db) {
    let bed = kept_rows::bed(db);
    bed.create_like("events2", "events");
    let mut relay =
        bed.relay(&kept_rows::pipeline(&bed, kept_rows::FROM_NOW, "").edit("<schema>.events", "'<schema>.events*'"));
    relay.run_once();
    kept_rows::insert(&mut bed.app(), 0..1);
    bed.app().run("INSERT INTO events2 (id, payload) VALUES ('o', '1')");
    relay.run_once();
    let options = ["--since", "1h", "--from", "rows", "--dry-run"];
    assert_eq!(count(&replay(&relay, &options)), 2);
    bed.app().run("DELETE FROM events2");
    incomplete(&relay, &options, "events2` may lack events");
    bed.app().run("ALTER TABLE events2 RENAME TO old_events");
    incomplete(&relay, &options, "events2` had events within the range");
}
