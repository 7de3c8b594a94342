//! The application keeps its own statuses, and meets neither a deadlock nor a lasting lock.

use std::thread;
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rustix::process::Signal;

use super::{assert_succeeds, file_for_http, http_sink};
use crate::support::beds::kept_rows;
use crate::support::beds::marked_rows::{MARKS, bed, count_with, wait_status};
use crate::support::target::{Answer, Target};
use crate::support::{DEADLINE, Db, EditText, eventually, heavy, over_each, reaches};

over_each!(a_mark_replaces_only_the_status_with_which_the_row_was_written: postgres, mysql, #[ignore] mariadb);
fn a_mark_replaces_only_the_status_with_which_the_row_was_written(db: Db) {
    let (bed, target) = (bed(db), Target::new(|_, _| Answer::Status(200)));
    let mut app = bed.app();
    app.run("ALTER TABLE events ALTER status DROP DEFAULT");
    let mut relay = kept_rows::relay_to(&bed, &target, "", MARKS);
    relay.run_once();
    app.run(
        "INSERT INTO events (id, payload, status) VALUES ('a', '1', 'OPEN'), ('b', '2', 'OPEN'), ('c', '3', 'LATER'); \
         UPDATE events SET status = 'CONFIRMED' WHERE id = 'b'",
    );
    relay.run_once();
    assert_eq!((count_with(&bed, "SENT"), count_with(&bed, "CONFIRMED")), (2, 1));
    app.run("UPDATE events SET status = 'ARCHIVED' WHERE id = 'a'; UPDATE events SET status = 'OPEN' WHERE id = 'c'");
    assert_succeeds(&relay, &["replay"], &["--since", "1h", "--from", "rows"]);
    let requests = target.requests().len();
    assert_succeeds(&relay, &["replay"], &["--kept"]);
    assert_eq!(target.requests().len(), requests);
    assert_eq!(
        ["ARCHIVED", "CONFIRMED", "SENT"].map(|status| count_with(&bed, status)),
        [1, 1, 1]
    );
}

#[test]
fn a_replay_keeps_a_status_with_which_few_rows_were_written() {
    let bed = bed(Db::Postgres);
    let (mut relay, mut app) = (kept_rows::relay(&bed, "", MARKS), bed.app());
    relay.run_once();
    kept_rows::insert(&mut app, 0..5);
    app.run("INSERT INTO events (id, aggregate_id, payload, status) VALUES ('rare', 'k', '1', 'SKIPPED')");
    relay.run_once();
    app.run("UPDATE events SET status = 'SKIPPED' WHERE id = 'e1'; UPDATE events SET status = 'NEW' WHERE id = 'e2'");
    assert_succeeds(&relay, &["replay"], &["--kept"]);
    assert_succeeds(&relay, &["replay"], &["--since", "1h", "--from", "rows"]);
    assert_eq!((count_with(&bed, "SENT"), count_with(&bed, "SKIPPED")), (5, 1));
}

#[test]
fn a_replay_does_not_guess_which_status_waits_before_the_first_new_row() {
    let bed = bed(Db::Postgres);
    let mut relay = kept_rows::relay(&bed, "", "");
    kept_rows::insert(&mut bed.app(), 0..3);
    relay.run_once();
    bed.app().run("UPDATE events SET status = 'CANCELLED' WHERE id = 'e1'");
    relay.rewrite(&bed.fill(&kept_rows::pipeline(&bed, "", MARKS)));
    for options in [&["--kept"][..], &["--since", "1h", "--from", "rows"]] {
        let ended = relay.command(&["replay"], options);
        assert!(ended.stderr.contains("have several statuses"), "{ended:?}");
    }
    kept_rows::insert(&mut bed.app(), 3..4);
    relay.run_once();
    assert_succeeds(&relay, &["replay"], &["--kept"]);
    assert_eq!((count_with(&bed, "SENT"), count_with(&bed, "CANCELLED")), (3, 1));
}

#[test]
fn a_refill_keeps_the_status_of_a_delivered_row() {
    let bed = bed(Db::Postgres);
    let mut relay = kept_rows::relay(&bed, "", MARKS);
    relay.run_once();
    kept_rows::insert(&mut bed.app(), 0..1);
    relay.run_once();
    kept_rows::insert(&mut bed.app(), 1..3);
    bed.app().run("UPDATE events SET status = 'CANCELLED' WHERE id = 'e1'");
    bed.drop_log();
    relay.run_once_with(&["--refill"]);
    assert_eq!((count_with(&bed, "SENT"), count_with(&bed, "CANCELLED")), (2, 1));
}

#[test]
fn a_row_whose_payload_was_erased_is_marked_but_no_new_row_with_its_key() {
    let (bed, target) = (bed(Db::Postgres), Target::new(|_, _| Answer::Status(200)));
    let mut relay = bed.relay(&file_for_http(&bed, &http_sink("t", &target), ""));
    relay.run_once();
    let mut app = bed.app();
    kept_rows::insert(&mut app, 0..2);
    app.run("UPDATE events SET payload = '{}' WHERE id = 'e0'; DELETE FROM events WHERE id = 'e1'");
    app.run("INSERT INTO events (seq, id, aggregate_id, payload) VALUES (2, 'again', 'k', '\"held\"')");
    target.behave(|request, _| {
        if request.text().contains("held") {
            Answer::Hold
        } else {
            Answer::Status(200)
        }
    });
    relay.start_ready();
    wait_status(&bed, "SENT", 1);
    assert_eq!(app.text("SELECT status FROM events WHERE id = 'again'"), "NEW");
    relay.sigkill();
}

over_each!(many_locked_rows_hold_up_no_other: postgres, mysql, mariadb);
fn many_locked_rows_hold_up_no_other(db: Db) {
    let bed = bed(db);
    let (mut relay, mut holder) = (kept_rows::relay(&bed, "", MARKS), bed.app());
    relay.run_once();
    kept_rows::insert(&mut holder, 0..400);
    holder.begin();
    (1..=50).for_each(|seq| holder.run(&format!("UPDATE events SET last_error = 'held' WHERE seq = {seq}")));
    relay.start_ready();
    wait_status(&bed, "SENT", 350);
    holder.rollback();
    wait_status(&bed, "SENT", 400);
}

over_each!(a_trigger_sees_the_zone_of_the_file: postgres, mysql, #[ignore] mariadb);
fn a_trigger_sees_the_zone_of_the_file(db: Db) {
    let bed = bed(db);
    kept_rows::allow_deletes(&bed);
    bed.admin().run(if db == Db::Postgres {
        "ALTER TABLE events ADD touched timestamp; CREATE TABLE gone (sent_at timestamptz, touched timestamp, deleted timestamp); \
         GRANT ALL ON gone TO PUBLIC; \
         CREATE FUNCTION touch() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.touched = now(); RETURN NEW; END'; \
         CREATE FUNCTION keep() RETURNS trigger LANGUAGE plpgsql \
         AS 'BEGIN INSERT INTO gone VALUES (OLD.sent_at, OLD.touched, now()); RETURN OLD; END'; \
         CREATE TRIGGER touch BEFORE UPDATE ON events FOR EACH ROW EXECUTE FUNCTION touch(); \
         CREATE TRIGGER keep BEFORE DELETE ON events FOR EACH ROW EXECUTE FUNCTION keep()"
    } else {
        "ALTER TABLE events ADD touched datetime ON UPDATE now(), MODIFY sent_at timestamp(6) NULL, \
         DROP PRIMARY KEY, ADD PRIMARY KEY (seq, created_at); \
         CREATE TABLE gone (sent_at timestamp NULL, touched datetime, deleted datetime); \
         CREATE TRIGGER keep BEFORE DELETE ON events FOR EACH ROW INSERT INTO gone VALUES (OLD.sent_at, OLD.touched, now())"
    });
    let file =
        kept_rows::pipeline(&bed, "", MARKS).edit("raw_payload: true", "raw_payload: true, time_zone: Asia/Kolkata");
    let mut relay = bed.relay(&file);
    relay.run_once();
    kept_rows::insert(&mut bed.app(), 0..3);
    relay.run_once();
    relay.rewrite(&bed.fill(&(file + "  cleanup: {after: 0s}\n")));
    relay.start_ready();
    kept_rows::insert(&mut bed.app(), 3..4);
    kept_rows::wait_rows(&bed, "gone", 1);
    let mut admin = bed.admin();
    admin.run(if db == Db::Postgres {
        "SET TIME ZONE 'Asia/Kolkata'"
    } else {
        "SET time_zone = '+05:30'"
    });
    let is_now = |column: &str| format!("{column} BETWEEN now() - INTERVAL '1' HOUR AND now() + INTERVAL '1' HOUR");
    let marked = format!("events WHERE {} AND {}", is_now("sent_at"), is_now("touched"));
    assert_eq!(kept_rows::count(&mut admin, &marked), 3);
    assert_eq!(
        kept_rows::count(&mut admin, &format!("gone WHERE {}", is_now("deleted"))),
        1
    );
}

over_each!(a_refused_mark_shows_no_value_of_its_row: postgres, mysql);
fn a_refused_mark_shows_no_value_of_its_row(db: Db) {
    let bed = bed(db);
    bed.admin().run(if db == Db::Postgres {
        "ALTER TABLE events ADD CONSTRAINT tried CHECK (status = 'NEW' OR id <> 'a'); \
         CREATE FUNCTION tell() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN RAISE '%', NEW.payload USING ERRCODE = 'TP001'; END$$; \
         CREATE TRIGGER tell BEFORE UPDATE ON events FOR EACH ROW WHEN (NEW.id = 'b') EXECUTE FUNCTION tell()"
    } else {
        "ALTER TABLE events ADD CONSTRAINT tried CHECK (status = 'NEW' OR id <> 'a'); \
         CREATE TRIGGER tell BEFORE UPDATE ON events FOR EACH ROW \
         IF NEW.id = 'b' THEN SET @told = NEW.payload; SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = @told; END IF"
    });
    let mut relay = kept_rows::relay(&bed, "", MARKS);
    relay.keep_secret("ann@example.org");
    relay.start_ready();
    for (id, text) in [("a", "tried"), ("b", "only the server's log")] {
        bed.app().run(&format!(
            "DELETE FROM events; INSERT INTO events (id, payload) VALUES ('{id}', '\"ann@example.org\"')"
        ));
        eventually(DEADLINE, text, || {
            let status = relay.status().to_string();
            assert!(!status.contains("ann@") && !relay.log().contains("ann@"), "{status}");
            status.contains(text)
        });
    }
}

over_each!(the_application_meets_no_deadlock_and_no_lock_of_a_frozen_relay: postgres, mysql, mariadb);
fn the_application_meets_no_deadlock_and_no_lock_of_a_frozen_relay(db: Db) {
    work_beside_the_marks(db, 16_000);
}

over_each!(the_application_is_not_harmed_in_a_minute_of_load: #[ignore] postgres, #[ignore] mysql, #[ignore] mariadb);
fn the_application_is_not_harmed_in_a_minute_of_load(db: Db) {
    let _heavy = heavy();
    work_beside_the_marks(db, 120_000);
}

over_each!(deletes_through_an_index_that_ends_with_the_status_meet_no_deadlock: #[ignore] mysql, #[ignore] mariadb);
fn deletes_through_an_index_that_ends_with_the_status_meet_no_deadlock(db: Db) {
    let bed = bed(db);
    let mut app = bed.app();
    app.run("CREATE INDEX of_aggregate ON events (aggregate_id, status)");
    let mut relay = kept_rows::relay(&bed, "", MARKS);
    relay.start_ready();
    let mut random = StdRng::seed_from_u64(1);
    for round in 0..10 {
        kept_rows::insert(&mut app, round * 1000..(round + 1) * 1000);
        let deadline = Instant::now() + DEADLINE;
        while count_with(&bed, "NEW") > 0 {
            assert!(Instant::now() < deadline, "the rows get no marks");
            for _ in 0..20 {
                let key = random.random_range(0..1000);
                app.run(&format!("DELETE FROM events WHERE aggregate_id = '{key}'"));
            }
        }
    }
}

/// Writes 2,000 rows a second. Meanwhile the application cancels and purges rows through an index, at its server's default
/// isolation level, and the relay is killed and frozen.
fn work_beside_the_marks(db: Db, rows: u64) {
    const STEP: u64 = 200;
    let bed = bed(db);
    kept_rows::allow_deletes(&bed);
    bed.app()
        .run("CREATE INDEX waiting ON events (status, aggregate_id); ALTER TABLE events ADD cancelled int");
    let mut relay = kept_rows::relay(&bed, "", &format!("{MARKS}\n  cleanup: {{after: 3s}}"));
    relay.start_ready();
    let mut app = bed.app();
    // One connection, so that each deadlock is with the relay.
    let work = || {
        let (mut random, begun) = (StdRng::seed_from_u64(1), Instant::now());
        for first in (0..rows).step_by(STEP as usize) {
            kept_rows::insert(&mut app, first..first + STEP);
            loop {
                let from = random.random_range(100..990);
                let to = from + 5;
                let key = random.random_range(0..1000);
                app.run(&format!(
                    "UPDATE events SET status = 'CANCELLED', cancelled = 1 WHERE status = 'NEW' AND aggregate_id = '{key}'; \
                     DELETE FROM events WHERE status = 'SENT' AND aggregate_id BETWEEN '{from}' AND '{to}'"
                ));
                // This sets the pace of the load, and waits for nothing.
                thread::sleep(Duration::from_millis(10));
                if begun.elapsed() > Duration::from_micros((first + STEP) * 500) {
                    break;
                }
            }
            assert_eq!(
                kept_rows::count(&mut app, "events WHERE status = 'SENT' AND cancelled = 1"),
                0
            );
        }
    };
    thread::scope(|scope| {
        let worker = scope.spawn(work);
        let mut other = bed.app();
        let mut wait_for_rows = |count: u64| {
            let mut highest = || {
                other
                    .text("SELECT concat(coalesce(max(seq), 0), '') FROM events")
                    .parse::<u64>()
                    .unwrap()
            };
            let wanted = highest() + count;
            eventually(2 * DEADLINE, "further rows", || {
                worker.is_finished() || highest() >= wanted
            });
        };
        for round in (0..).take_while(|_| !worker.is_finished()) {
            wait_for_rows(4_000 + round % 5 * STEP);
            if round % 2 == 0 {
                // The application must get on while the relay is frozen.
                relay.freeze();
                wait_for_rows(2_000);
                relay.signal(Signal::CONT);
            } else {
                relay.sigkill();
                relay.start();
            }
        }
    });
    reaches(rows, "rows that no longer wait", || {
        rows - kept_rows::count(&mut app, "events WHERE status = 'NEW'")
    });
    relay.sigkill();
}
