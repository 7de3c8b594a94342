//! With `refill: true`, lost log needs no operator. Any doubt about the database still halts the pipeline.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::process::Signal;

use super::{REFILL, assert_all_arrive, deliver_first_rows, insert_old_rows, own_bed, wait_for_horizon};
use crate::support::beds::app::Door;
use crate::support::beds::kept_rows::{self, IN_A_TOPIC, Writer};
use crate::support::faults::disk_copy::DiskCopy;
use crate::support::relay::Relay;
use crate::support::server::OwnServer;
use crate::support::target::{Answer, Target};
use crate::support::{ANY_OUTBOX, Bed, DEADLINE, Db, EditText, Event, eventually, heavy, over_each, reaches};

fn wait_for_more_rows(writer: &Writer, rows: u64) {
    reaches(writer.ask_for(rows), "rows", || writer.next());
}

over_each!(lost_log_is_refilled_under_load_in_spite_of_kills_and_a_long_transaction:
    postgres, #[ignore] mysql, #[ignore] mariadb);
fn lost_log_is_refilled_under_load_in_spite_of_kills_and_a_long_transaction(db: Db) {
    let (bed, _server) = own_bed(db);
    kept_rows::allow_deletes(&bed);
    let with_cleanup = |after| kept_rows::pipeline(&bed, "", &format!("{REFILL}\n  cleanup: {{after: {after}}}"));
    let mut relay = bed.relay(&with_cleanup("7d"));
    relay.checked(0, &["heals by itself"]);
    deliver_first_rows(&bed, &mut relay, 2000);
    let mut long = bed.app();
    long.begin();
    long.run(r#"INSERT INTO events (id, aggregate_id, payload) VALUES ('long', 'long', '{"c": 1, "n": 0}')"#);
    let writer = Writer::start(&bed, 2000, false);
    relay.wait_published(8000);
    relay.sigkill();
    long.commit();
    wait_for_more_rows(&writer, 1000);
    bed.drop_log();
    wait_for_more_rows(&writer, 500);
    relay.checked(0, &["The next start refills this gap by itself", "would send"]);

    // The first kill comes when PostgreSQL has its new slot, and the checkpoint is still the old one.
    for failpoint in ["before_save:1", "after_save:1", "send:3000", "after_save:2"] {
        relay.arm(Some(failpoint));
        relay.start();
        relay.wait_killed();
    }
    relay.arm(None);
    relay.start_ready();
    wait_for_more_rows(&writer, 500);
    let rows = writer.stop();
    wait_for_horizon(&bed, &relay);
    let account = assert_all_arrive(&bed, rows);
    assert!(account.doubled.keys().all(|(_, number)| *number >= 2000), "{account}");
    assert!(relay.wait_alert("refilled").contains("were deleted"));
    assert!(relay.metric("tailpost_last_refill_timestamp_seconds", &[]) > 0.0);
    assert_eq!(relay.metric("tailpost_accepted_gaps_total", &[]), 0.0);

    let verified = relay.command(&["verify", "--json"], &["--since", "1h"]);
    let report: serde_json::Value = serde_json::from_str(&verified.stdout).unwrap();
    let [found, doubled] = ["found", "doubled"].map(|outcome| report["counts"][outcome].as_u64().unwrap_or(0));
    assert_eq!((verified.code, found + doubled), (0, rows + 1), "{verified:?}");
    relay.stop();
    relay.rewrite(&bed.fill(&with_cleanup("0s")));
    relay.start_ready();
    kept_rows::wait_rows(&bed, "events", 0);
}

over_each!(the_copy_of_a_lost_checkpoint_bounds_the_refill_of_a_purged_binlog: mysql, #[ignore] mariadb);
fn the_copy_of_a_lost_checkpoint_bounds_the_refill_of_a_purged_binlog(db: Db) {
    let (bed, _server) = own_bed(db);
    let mut relay = kept_rows::relay(&bed, "", REFILL);
    deliver_first_rows(&bed, &mut relay, 100);
    relay.stop();
    std::fs::remove_file(relay.checkpoint_file()).unwrap();
    kept_rows::insert(&mut bed.app(), 100..200);
    bed.drop_log();
    relay.run_once();
    let account = assert_all_arrive(&bed, 200);
    assert!(account.doubled.is_empty(), "{account}");
}

#[test]
#[ignore = "make test-all"]
fn a_slot_that_is_invalidated_under_a_running_pipeline_is_refilled_while_a_stand_by_waits() {
    let (bed, _server) = own_bed(Db::Postgres);
    let Bed::Postgres(postgres) = &bed else { unreachable!() };
    let pipeline = kept_rows::pipeline(&bed, "", REFILL) + IN_A_TOPIC;
    let mut relays = [bed.relay(&pipeline), bed.relay(&pipeline)];
    relays[0].start_ready();
    relays[1].start();
    relays[1].wait_not_ready("standing by");
    let writer = Writer::start(&bed, 0, false);
    relays[0].wait_published(1000);
    relays.iter_mut().for_each(Relay::freeze);
    let mut admin = bed.admin();
    let mut limit_slots = |size: &str| {
        admin.run(&format!("ALTER SYSTEM SET max_slot_wal_keep_size = '{size}'"));
        admin.run("SELECT pg_reload_conf()");
    };
    limit_slots("1MB");
    eventually(DEADLINE, "the slot is lost", || {
        bed.admin().run("SELECT pg_switch_wal(); CHECKPOINT");
        postgres.wal_status().as_deref() == Some("lost")
    });
    limit_slots("-1");
    relays.iter().for_each(|relay| relay.signal(Signal::CONT));
    wait_for_more_rows(&writer, 2000);
    assert_all_arrive(&bed, writer.stop());
    assert!(relays.iter().any(|relay| relay.log().contains("was invalidated")));
    assert!(relays.iter().all(|relay| !relay.log().contains("the same id")));
    assert!(relays.iter_mut().all(Relay::runs));
}

#[test]
#[ignore = "make test-all"]
fn a_promotion_on_postgres_16_is_refilled() {
    let primary = OwnServer::start("pg16", &[]);
    let bed = kept_rows::with_table(Bed::on(Db::Postgres, &primary));
    let standby = OwnServer::standby_of(&primary, "");
    let (old, new) = (
        primary.addresses().in_database(&bed.name),
        standby.addresses().in_database(&bed.name),
    );
    let host = |url: &str| url.rsplit(['@', '/']).nth(1).unwrap().to_owned();
    let both = old
        .url
        .edit(&host(&old.url), &format!("{},{}", host(&old.url), host(&new.url)));
    let mut relay = bed.relay(&bed.fill(&kept_rows::pipeline(&bed, "", REFILL)).edit(&old.url, &both));
    deliver_first_rows(&bed, &mut relay, 2000);
    let writer = Writer::start(&bed, 2000, false);
    relay.wait_published(4000);
    relay.freeze();
    wait_for_more_rows(&writer, 1000);
    let mut rows = writer.stop();
    let mut app = Door::new(Db::Postgres, &new.app_url).open().unwrap();
    eventually(DEADLINE, "the standby has all rows", || {
        kept_rows::count(&mut app, "events") == rows
    });
    primary.kill();
    relay.signal(Signal::CONT);
    Door::new(Db::Postgres, &new.admin_url)
        .open()
        .unwrap()
        .run("SELECT pg_promote()");
    eventually(DEADLINE, "the refill is complete", || {
        kept_rows::insert(&mut app, rows..rows + 10);
        rows += 10;
        relay.log().contains("refill complete")
    });
    let account = assert_all_arrive(&bed, rows);
    assert!(account.doubled.keys().all(|(_, number)| *number >= 2000), "{account}");
}

#[test]
#[ignore = "make test-all"]
fn after_a_restart_of_the_server_the_last_row_shows_that_it_was_not_restored() {
    let (bed, server) = own_bed(Db::Postgres);
    let mut relay = kept_rows::relay(&bed, "", REFILL);
    relay.run_once();
    let refill_after_restart = |relay: &mut Relay, first: u64| {
        server.down();
        server.up();
        bed.drop_log();
        kept_rows::insert(&mut bed.app(), first..first + 10);
        relay.run_once();
    };
    // The pipeline has had no event, and then its last event has come by a refill.
    refill_after_restart(&mut relay, 0);
    refill_after_restart(&mut relay, 10);
    relay.start_ready();
    let mut app = bed.app();
    app.begin();
    app.run("SAVEPOINT nested");
    kept_rows::insert(&mut app, 20..30);
    app.commit();
    wait_for_horizon(&bed, &relay);
    relay.stop();
    bed.app()
        .run("ALTER TABLE events ALTER created_at DROP DEFAULT, ALTER created_at DROP NOT NULL");
    refill_after_restart(&mut relay, 30);
    // The last row proves the server's history only up to that row. So the later horizon does not count.
    let account = assert_all_arrive(&bed, 40);
    assert!(
        account.doubled.keys().all(|(_, number)| (20..30).contains(number)),
        "{account}"
    );
}

// The application fills the time, as Rails does.
over_each!(a_counter_shows_the_rows_of_the_gap_among_rows_that_the_file_leaves_out: mariadb, mysql);
fn a_counter_shows_the_rows_of_the_gap_among_rows_that_the_file_leaves_out(db: Db) {
    let (bed, _server) = own_bed(db);
    bed.app()
        .run("ALTER TABLE events MODIFY created_at datetime(6) DEFAULT (utc_timestamp(6) + 0)");
    insert_old_rows(&bed);
    let mut relay = kept_rows::relay(&bed, kept_rows::FROM_NOW, REFILL);
    deliver_first_rows(&bed, &mut relay, 10);
    relay.checked(0, &["heals by itself"]);
    relay.stop();
    kept_rows::insert(&mut bed.app(), 10..12);
    bed.drop_log();
    relay.run_once();
    assert_all_arrive(&bed, 12).assert_exact();
    assert_eq!(bed.committed_reader(&["events"]).all().len(), 12);
}

over_each!(a_refill_ends_although_the_binlog_expires_meanwhile: mariadb, #[ignore] mysql);
fn a_refill_ends_although_the_binlog_expires_meanwhile(db: Db) {
    let (bed, _server) = own_bed(db);
    let (target, is_open) = target_that_waits();
    let more = format!("{REFILL}\n  delivery: {{max_in_flight_events: 10}}");
    let mut relay = kept_rows::relay_to(&bed, &target, "", &more);
    relay.run_once();
    kept_rows::insert(&mut bed.app(), 0..500);
    bed.drop_log();
    kept_rows::insert(&mut bed.app(), 500..510);
    // A refill repeats the rows of the last two seconds before a horizon.
    eventually(DEADLINE, "the rows are older than that", || {
        kept_rows::count(&mut bed.app(), "events WHERE created_at > now() - INTERVAL 3 SECOND") == 0
    });
    relay.start();
    relay.wait_log("refill started");
    kept_rows::insert(&mut bed.app(), 510..515);
    bed.drop_log();
    is_open.store(true, Ordering::Relaxed);
    let second = relay.wait_log("refill sends 5 rows");
    relay.wait_published(515);
    assert_eq!(
        (relay.count_log("refill started"), relay.published()),
        (2, 515),
        "{second}"
    );
}

/// A target that answers 503 until the flag is set.
fn target_that_waits() -> (Target, Arc<AtomicBool>) {
    let is_open = Arc::new(AtomicBool::new(false));
    let seen = Arc::clone(&is_open);
    let target = Target::new(move |_, _| Answer::Status(if seen.load(Ordering::Relaxed) { 200 } else { 503 }));
    (target, is_open)
}

#[test]
#[ignore = "make test-all"]
fn a_second_gap_during_a_refill_gives_no_warning_of_equal_ids() {
    let bed = kept_rows::bed(Db::Postgres);
    let (target, is_open) = target_that_waits();
    let mut relay = kept_rows::relay_to(&bed, &target, "", REFILL);
    relay.run_once();
    kept_rows::insert(&mut bed.app(), 0..20);
    bed.drop_log();
    relay.start();
    eventually(DEADLINE, "the refill's rows are on their way", || {
        relay
            .metrics()
            .is_some_and(|metrics| metrics.sum("tailpost_events_received_total", &[]) == 20.0)
    });
    relay.freeze();
    bed.drop_log();
    relay.signal(Signal::CONT);
    reaches(2, "refills", || relay.count_log("refill started") as u64);
    is_open.store(true, Ordering::Relaxed);
    relay.wait_published(40);
    assert_eq!(relay.count_log("the same id"), 0);
}

/// The event's row gets the time at which its statement began to wait.
#[test]
#[ignore = "make test-all"]
fn no_horizon_passes_the_waiting_statement_of_a_scheduled_event() {
    let (bed, _server) = own_bed(Db::Mysql);
    let mut admin = bed.admin();
    admin.run("SET GLOBAL event_scheduler = ON; CREATE TABLE due (n int)");
    let mut relay = kept_rows::relay(&bed, "", REFILL);
    let mut migration = bed.admin();
    migration.run("LOCK TABLES due WRITE");
    admin.run("CREATE EVENT reminders ON SCHEDULE AT CURRENT_TIMESTAMP DO INSERT INTO events (id) SELECT n FROM due");
    let waiting = "FROM information_schema.PROCESSLIST WHERE INFO LIKE 'INSERT%due'";
    eventually(DEADLINE, "the event has waited for a while", || {
        admin.text(&format!("SELECT concat(count(*), '') {waiting} AND TIME > 3")) == "1"
    });
    let began: i64 = admin
        .text(&format!("SELECT concat(unix_timestamp() - TIME + 1, '') {waiting}"))
        .parse()
        .unwrap();
    relay.run_once();
    let horizons = relay.position().unwrap().horizons().unwrap().list.clone();
    assert!(
        horizons.iter().all(|horizon| horizon.time_us <= began * 1_000_000),
        "{horizons:?}"
    );
}

#[test]
#[ignore = "make test-all"]
fn rows_that_get_old_transaction_ids_after_a_restore_are_refilled() {
    let (bed, server) = own_bed(Db::Postgres);
    let mut relay = kept_rows::relay(&bed, "", REFILL);
    deliver_first_rows(&bed, &mut relay, 10);
    let copy = DiskCopy::snapshot(&server);
    let use_ids = |count| {
        let mut app = bed.app();
        (0..count).for_each(|_| app.run("SELECT pg_current_xact_id()"));
    };
    use_ids(100);
    let xid = |relay: &Relay| {
        let saved = relay.position()?;
        saved.horizons()?.last_reached_at(saved.log_coordinates())?.xid
    };
    relay.stop();
    let before = xid(&relay).unwrap();
    relay.start_ready();
    eventually(DEADLINE, "a horizon after those transactions", || {
        xid(&relay) > Some(before + 50)
    });
    relay.stop();
    copy.restore(&server);
    bed.drop_log();
    kept_rows::insert(&mut bed.app(), 10..12);
    use_ids(200);
    bed.app().write_elsewhere(1);
    relay.run_once();
    assert_all_arrive(&bed, 12);
}

#[test]
#[ignore = "make test-all"]
fn a_purged_binlog_on_another_server_halts() {
    let (bed, _server) = own_bed(Db::Mariadb);
    let mut relay = kept_rows::relay(&bed, "", REFILL);
    deliver_first_rows(&bed, &mut relay, 10);
    relay.stop();
    kept_rows::insert(&mut bed.app(), 10..12);
    bed.drop_log();
    bed.admin().run("SET GLOBAL server_id = 4711");
    relay.start();
    relay.wait_halted(&["may have been restored", "--refill"]);
}

over_each!(rows_that_the_application_dates_in_the_past_are_refilled_too:
    #[ignore] mysql, #[ignore] postgres, #[ignore] mariadb);
fn rows_that_the_application_dates_in_the_past_are_refilled_too(db: Db) {
    let (bed, _server) = own_bed(db);
    let mut relay = kept_rows::relay(&bed, "", REFILL);
    deliver_first_rows(&bed, &mut relay, 10);
    let insert_old = |n| {
        bed.app().run(&format!(
            r#"INSERT INTO events (id, aggregate_id, payload, created_at) VALUES ('e{n}', '1', '{{"c": 0, "n": {n}}}', '2020-01-01')"#
        ));
    };
    insert_old(10);
    relay.wait_published(11);
    // The doubt outlasts a refill.
    for first in [11, 14] {
        relay.stop();
        insert_old(first);
        kept_rows::insert(&mut bed.app(), first + 1..first + 3);
        bed.drop_log();
        relay.start_ready();
        wait_for_horizon(&bed, &relay);
        assert!(relay.position().unwrap().horizons().unwrap().distrusts_times);
    }
    assert_all_arrive(&bed, 17);
}

#[test]
fn a_database_from_a_dump_on_the_same_server_halts() {
    let (bed, server) = own_bed(Db::Postgres);
    let mut relay = kept_rows::relay(&bed, "", REFILL);
    deliver_first_rows(&bed, &mut relay, 10);
    relay.stop();
    bed.drop_log();
    let mut admin = Door::new(Db::Postgres, &server.addresses().admin_url).open().unwrap();
    eventually(DEADLINE, "a copy of the database", || {
        admin.try_run(&bed.fill("CREATE DATABASE copy TEMPLATE <name>")).is_ok()
    });
    admin.run(&bed.fill("DROP DATABASE <name> WITH (FORCE)"));
    admin.run(&bed.fill("ALTER DATABASE copy RENAME TO <name>"));
    relay.start();
    relay.wait_halted(&["may have been restored", "--refill"]);
}

/// InnoDB gives a fresh list of transactions only to the first of several readers within a tenth of a second.
#[test]
#[ignore = "make test-all"]
fn pipelines_that_start_together_on_one_server_all_get_horizons() {
    let (first, server) = own_bed(Db::Mariadb);
    let beds = [first, kept_rows::with_table(Bed::on(Db::Mariadb, &server))];
    let mut relays = beds.each_ref().map(|bed| kept_rows::relay(bed, "", REFILL));
    relays.iter_mut().for_each(Relay::start);
    for (bed, relay) in beds.iter().zip(&mut relays) {
        relay.wait_ready();
        kept_rows::insert(&mut bed.app(), 0..1);
        wait_for_horizon(bed, relay);
    }
}

#[test]
#[ignore = "make test-all"]
fn no_horizon_passes_a_prepared_transaction() {
    let server = OwnServer::postgres("-c max_prepared_transactions=1");
    let bed = kept_rows::with_table(Bed::on(Db::Postgres, &server));
    let mut relay = kept_rows::relay(&bed, "", REFILL);
    deliver_first_rows(&bed, &mut relay, 10);
    relay.stop();
    let mut app = bed.app();
    app.begin();
    kept_rows::insert(&mut app, 10..11);
    app.run("PREPARE TRANSACTION 'x'");
    let horizons = |relay: &Relay| relay.position().unwrap().horizons().unwrap().list.clone();
    let before = horizons(&relay);
    kept_rows::insert(&mut app, 11..12);
    relay.run_once();
    assert_eq!(horizons(&relay), before);
}

over_each!(a_replica_records_no_horizon: mariadb, #[ignore] mysql);
fn a_replica_records_no_horizon(db: Db) {
    let (bed, _server) = own_bed(db);
    bed.admin().run(match db {
        Db::Mariadb => "CHANGE MASTER TO master_host = '127.0.0.1'",
        _ => "CHANGE REPLICATION SOURCE TO source_host = '127.0.0.1'",
    });
    let mut relay = kept_rows::relay(&bed, "", REFILL);
    relay.checked(
        0,
        &["may wait for --refill, because the server can get rows from another server"],
    );
    relay.run_once();
    assert_eq!(relay.position().unwrap().horizons().unwrap().list, []);
}

#[test]
#[ignore = "make test-all"]
fn a_gap_during_a_backfill_sends_all_rows() {
    let bed = kept_rows::bed(Db::Postgres);
    kept_rows::insert(&mut bed.app(), 0..3000);
    let mut relay = kept_rows::relay(&bed, "{backfill: true}", REFILL);
    relay.arm(Some("after_save:1"));
    relay.start();
    relay.wait_killed();
    kept_rows::insert(&mut bed.app(), 3000..3010);
    bed.drop_log();
    relay.arm(None);
    relay.run_once();
    assert_all_arrive(&bed, 3010);
}

over_each!(a_restored_database_halts_until_an_operator_asks_for_the_refill: postgres, mariadb, #[ignore] mysql);
fn a_restored_database_halts_until_an_operator_asks_for_the_refill(db: Db) {
    let (bed, server) = own_bed(db);
    let mut relay = kept_rows::relay(&bed, "", REFILL);
    deliver_first_rows(&bed, &mut relay, 10);
    let copy = DiskCopy::snapshot(&server);
    let insert_singly = |numbers: std::ops::Range<u64>| {
        let mut app = bed.app();
        numbers.for_each(|number| kept_rows::insert(&mut app, number..number + 1));
    };
    insert_singly(10..30);
    wait_for_horizon(&bed, &relay);
    relay.stop();
    copy.restore(&server);
    // The new rows get the transaction ids and the positions of the lost ones.
    insert_singly(30..70);
    bed.app().write_elsewhere(1);
    let mut assert_halts = || {
        relay.checked(1, &["may have been restored"]);
        relay.start();
        relay.wait_halted(&["may have been restored", "--refill"]);
    };
    assert_halts();
    if db == Db::Postgres {
        // A base backup has no slots.
        bed.drop_log();
        assert_halts();
    }
    relay.start_with(&["--refill", "--once"]);
    assert_eq!(relay.wait_exit(DEADLINE), 0);
    assert_all_arrive(&bed, 70);
}

over_each!(messages_and_blackhole_tables_halt_even_with_the_flag: postgres, mysql);
fn messages_and_blackhole_tables_halt_even_with_the_flag(db: Db) {
    let server = OwnServer::of(db, "");
    let bed = Bed::on(db, &server);
    let mut relay = bed.relay(&format!("{ANY_OUTBOX}  {REFILL}\n"));
    relay.run_once();
    bed.app().emit(&Event::of("1"));
    bed.drop_log();
    let events = if db == Db::Postgres { "messages" } else { "BLACKHOLE" };
    for flags in [&[][..], &["--refill"]] {
        relay.start_with(flags);
        relay.wait_halted(&["No refill is possible", events, "--accept-gap"]);
    }
}

#[test]
#[ignore = "make test-all"]
fn a_gap_after_a_million_rows_causes_few_repeats() {
    const DELIVERED: u64 = 1_000_000;
    let _heavy = heavy();
    for db in [Db::Postgres, Db::Mysql, Db::Mariadb] {
        let (bed, _server) = own_bed(db);
        let mut relay = kept_rows::relay(&bed, "", REFILL);
        relay.start_ready();
        kept_rows::insert(&mut bed.app(), 0..DELIVERED);
        relay.wait_published(DELIVERED);
        let writer = Writer::start(&bed, DELIVERED, false);
        relay.wait_published(DELIVERED + 6000);
        relay.sigkill();
        wait_for_more_rows(&writer, 1000);
        let rows = writer.stop();
        bed.drop_log();
        relay.run_once();
        let repeats = assert_all_arrive(&bed, rows).doubled.len();
        println!("{db:?}: {repeats} repeats");
        assert!(repeats <= 7000, "{db:?}: {repeats} repeats");
    }
}
