//! A replay exits with 1 if it cannot reach all wanted events, and its slot keeps moving.

use super::{count, incomplete, replay};
use crate::support::{Bed, DEADLINE, Db, eventually, over_each, stored};

#[test]
fn a_young_slot_or_a_clean_up_fails_a_replay_of_older_events() {
    let bed = stored::bed(Db::Postgres);
    let mut relay = stored::relay(&bed, "", "");
    relay.run_once();
    stored::insert(&mut bed.app(), 0..100);
    relay.run_once();
    relay.rewrite(&bed.fill(&stored::pipeline(&bed, "", "replay: {keep: 24h}")));
    relay.start_ready();
    stored::insert(&mut bed.app(), 100..101);
    relay.wait_published(1);
    assert_eq!(
        count(&incomplete(&relay, &["--since", "2h", "--dry-run"], "--from rows")),
        1
    );
    assert_eq!(
        count(&replay(&relay, &["--since", "2h", "--dry-run", "--from", "rows"])),
        101
    );
    relay.rewrite(&bed.fill(&stored::pipeline(&bed, "", "cleanup: {after: 0s}")));
    incomplete(&relay, &["--since", "2h", "--dry-run"], "`cleanup.after` is");
}

#[test]
fn local_times_fail_a_replay_until_the_file_names_their_zone() {
    let bed = stored::bed(Db::Mysql);
    let mut app = bed.app();
    app.run("ALTER TABLE events MODIFY created_at datetime(6) DEFAULT now(6); SET time_zone = '+08:00'");
    let mut relay = stored::relay(&bed, "", "");
    relay.start_ready();
    stored::insert(&mut app, 0..5);
    relay.wait_published(5);
    let options = ["--since", "1h", "--from", "rows", "--dry-run"];
    incomplete(&relay, &options, "have a time in the future");
    let zoned = stored::pipeline(&bed, "", "").replace("type: outbox,", "type: outbox, time_zone: Asia/Shanghai,");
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
    move || stored::count(&mut admin, &moved) == 1
}

#[test]
fn the_second_slot_moves_with_once_and_after_a_change_of_the_publication() {
    let bed = stored::bed(Db::Postgres);
    let keeping = |keep: &str| bed.fill(&stored::pipeline(&bed, "", &format!("replay: {{keep: {keep}}}")));
    let mut relay = bed.relay(&keeping("1s"));
    relay.run_once();
    stored::insert(&mut bed.app(), 0..1);
    let mut moved = has_moved(&bed);
    eventually(DEADLINE, "a run that moves the slot", || {
        relay.run_once();
        moved()
    });
    stored::insert(&mut bed.app(), 1..2);
    bed.admin()
        .run("CREATE PUBLICATION newer FOR TABLE events WITH (publish = 'insert')");
    relay.rewrite(&keeping("1h"));
    relay.run_once();
    relay.rewrite(&keeping("1s").replace(&bed.fill("<publication>"), "newer"));
    relay.start_ready();
    eventually(
        DEADLINE,
        "the slot passes the older publication's rows",
        has_moved(&bed),
    );
}

over_each!(a_range_covers_whole_dates_and_the_hour_that_the_clocks_repeat: postgres, mysql, mariadb);
fn a_range_covers_whole_dates_and_the_hour_that_the_clocks_repeat(db: Db) {
    let bed = stored::bed(db);
    let mut app = bed.app();
    let local = if db == Db::Postgres { "timestamp" } else { "datetime" };
    app.run(&format!(
        "ALTER TABLE events ADD clock {local}, ADD dated date DEFAULT '2026-10-25'"
    ));
    app.run("INSERT INTO events (id, payload, clock) VALUES ('a', '1', '2026-10-25 02:45'), ('b', '2', '2026-10-25 02:15'), ('c', '3', '2026-10-25 03:15')");
    let pipeline = stored::pipeline(&bed, "{backfill: true}", "");
    let mut relay = bed.relay(&pipeline.replace("type: outbox,", "type: outbox, time_zone: Europe/Berlin,"));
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
