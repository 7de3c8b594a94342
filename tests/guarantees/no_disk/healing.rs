//! A gap heals without a person if the outbox keeps its rows, and the file says nothing about it.

use tailpost_core::position::Checkpoint;

use super::{EVENTS, container, shortest};
use crate::support::beds::kept_rows::{self, Writer};
use crate::support::cli::tailpost;
use crate::support::relay::{COMPARE_INTERVAL, Relay};
use crate::support::server::OwnServer;
use crate::support::{Bed, DEADLINE, Db, eventually, over_each};

const MAY_BE_MISSING: &str = "no counter shows that all its rows were still there";

/// A pipeline that has sent the rows `0..10`, and has stopped.
struct Stopped {
    bed: Bed,
    pipeline: String,
    _server: Option<OwnServer>,
}

impl Stopped {
    /// Runs the statement `after_rows` while the pipeline is still running.
    fn new(db: Db, after_rows: &str) -> Self {
        let server = (db != Db::Postgres).then(|| OwnServer::of(db, ""));
        let bed = kept_rows::with_table(Bed::with(db, server.as_ref(), None));
        kept_rows::grant_on_mysql(&bed, "PROCESS ON *.*");
        let pipeline = shortest(&bed, EVENTS);
        let mut relay = container(&bed, &pipeline);
        relay.start_ready();
        (0..10).for_each(|row| kept_rows::insert(&mut bed.app(), row..row + 1));
        relay.wait_published(10);
        bed.app().run(after_rows);
        eventually(DEADLINE, "a horizon after the rows", || {
            let exported = relay.command(&["position", "export"], &[]).stdout;
            let position =
                serde_json::from_str::<serde_json::Value>(&exported).map(|mut document| document["position"].take());
            let saved = position.and_then(serde_json::from_value::<Checkpoint>);
            saved.is_ok_and(|saved| {
                saved
                    .reached_horizon()
                    .is_some_and(|horizon| horizon.keys.of(|_| true) == Some(10))
            })
        });
        relay.stop();
        Self {
            bed,
            pipeline,
            _server: server,
        }
    }

    /// Writes the rows `10..20`, runs the statement, and makes the server forget its log.
    fn lose_log_after(&self, statement: &str) {
        (10..20).for_each(|row| kept_rows::insert(&mut self.bed.app(), row..row + 1));
        self.bed.app().run(statement);
        self.bed.drop_log();
    }

    fn container(&self) -> Relay {
        container(&self.bed, &self.pipeline).env(COMPARE_INTERVAL, "300")
    }

    fn assert_sent(&self, rows: u64) {
        kept_rows::account(rows, self.bed.reader(&["events"]).all()).assert_sound();
    }
}

over_each!(lost_log_heals_by_default_under_load_without_an_alert: postgres, mysql, #[ignore] mariadb);
fn lost_log_heals_by_default_under_load_without_an_alert(db: Db) {
    let stopped = Stopped::new(db, "SELECT 1");
    stopped.lose_log_after("SELECT 1");
    let writer = Writer::start(&stopped.bed, 20, false);
    let mut relay = stopped.container();
    relay.checked(0, &["refills this gap by itself"]);
    relay.start();
    relay.wait_log("refill complete");
    relay.wait_ready();
    let rows = writer.stop();
    let alerts = tailpost(["alert", "check", "--http", &relay.http()]).stdout;
    assert!(
        !alerts.contains("refilled") && !alerts.contains("not_captured"),
        "{alerts}"
    );
    relay.stop();
    stopped.container().run_once();
    stopped.assert_sent(rows);
}

over_each!(rows_that_the_log_lacks_heal_by_default: postgres);
fn rows_that_the_log_lacks_heal_by_default(db: Db) {
    let stopped = Stopped::new(db, "SELECT 1");
    let hidden = r#"INSERT INTO events (id, aggregate_id, payload) VALUES ('e10', '10', '{"c": 0, "n": 10}')"#;
    stopped.bed.run_outside_the_log("events", hidden);
    kept_rows::insert(&mut stopped.bed.app(), 11..12);
    stopped.container().run_once();
    stopped.assert_sent(12);
}

fn assert_alert_lasts_until_accepted(db: Db, deleted: u64) {
    let stopped = Stopped::new(db, "SELECT 1");
    stopped.lose_log_after(&format!("DELETE FROM events WHERE seq = {deleted}"));
    let mut relay = stopped.container();
    relay.expect_error(MAY_BE_MISSING);
    relay.start();
    relay.wait_log("refill complete");
    kept_rows::insert(&mut stopped.bed.app(), 20..21);
    relay.wait_not_captured(&[MAY_BE_MISSING]);
    relay.stop();
    let mut relay = stopped.container();
    relay.start_with(&["--once"]);
    relay.wait_halted(&[MAY_BE_MISSING]);
    stopped.container().run_once_with(&["--accept-gap"]);
    let account = kept_rows::account(21, stopped.bed.reader(&["events"]).all());
    assert_eq!(account.lost, [(0, deleted - 1)]);
}

over_each!(a_row_that_is_deleted_in_the_gap_raises_a_lasting_alert: postgres, #[ignore] mysql);
fn a_row_that_is_deleted_in_the_gap_raises_a_lasting_alert(db: Db) {
    assert_alert_lasts_until_accepted(db, 15);
}

over_each!(the_deleted_last_row_of_a_gap_is_noticed_at_the_next_event: postgres, #[ignore] mysql);
fn the_deleted_last_row_of_a_gap_is_noticed_at_the_next_event(db: Db) {
    assert_alert_lasts_until_accepted(db, 20);
}

over_each!(an_outbox_that_deletes_its_rows_still_halts: postgres, #[ignore] mysql);
fn an_outbox_that_deletes_its_rows_still_halts(db: Db) {
    // One old row is left over, which must not pass for an outbox that keeps its rows.
    let stopped = Stopped::new(db, "DELETE FROM events WHERE seq > 1");
    stopped.lose_log_after("DELETE FROM events WHERE seq > 1");
    let mut relay = stopped.container();
    relay.start();
    relay.wait_halted(&["--accept-gap"]);
}

#[test]
fn a_purged_binlog_without_the_privilege_process_halts_and_names_it() {
    let server = OwnServer::of(Db::Mysql, "");
    let bed = kept_rows::with_table(Bed::with(Db::Mysql, Some(&server), None));
    let mut relay = container(&bed, &shortest(&bed, EVENTS));
    relay.run_once();
    kept_rows::insert(&mut bed.app(), 0..5);
    relay.run_once();
    kept_rows::insert(&mut bed.app(), 5..10);
    bed.drop_log();
    relay.start();
    relay.wait_halted(&["--refill", "GRANT PROCESS ON *.* TO"]);
}

#[test]
fn refill_false_halts_at_a_gap_that_could_heal() {
    let stopped = Stopped::new(Db::Postgres, "SELECT 1");
    stopped.lose_log_after("SELECT 1");
    let mut relay = container(&stopped.bed, &format!("{}  refill: false\n", stopped.pipeline));
    relay.start();
    relay.wait_halted(&["--refill"]);
    stopped.assert_sent(10);
}
