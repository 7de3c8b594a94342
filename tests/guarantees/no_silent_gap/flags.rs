//! A recovery flag that stays on the command line takes effect once.

use super::{IN_KAFKA, assert_arrived, at_latest, deliver, drop_slot, lose_state, renamed, run_once_with, write};
use crate::support::{ANY_OUTBOX, Bed, Db, over_each};

#[test]
fn an_accept_gap_flag_left_in_a_helm_chart_accepts_no_second_gap() {
    let bed = Bed::new(Db::Postgres);
    let mut relay = bed.relay(&format!("{ANY_OUTBOX}{IN_KAFKA}"));
    deliver(&bed, &mut relay, 1..=1);
    for (used, next) in [("--accept-gap", "--accept-gap=2"), ("--accept-gap=2", "--accept-gap=3")] {
        drop_slot(&bed);
        run_once_with(&mut relay, used);
        lose_state(&relay);
        run_once_with(&mut relay, used);
        relay.wait_log("--accept-gap is ignored");
        drop_slot(&bed);
        for _ in 0..2 {
            relay.start_with(&[used]);
            relay.wait_halted(&["is gone", &format!("give {next} ")]);
            // The next pod has an empty state directory.
            let _ = std::fs::remove_dir_all(relay.state_dir());
        }
    }
    // After a start without the flag, the plain flag is an operator's answer to that halt.
    relay.start();
    relay.wait_halted(&["is gone"]);
    run_once_with(&mut relay, "--accept-gap");
    drop_slot(&bed);
    relay.start_with(&["--accept-gap"]);
    relay.wait_halted(&["give --accept-gap=4 "]);
}

over_each!(a_recovery_flag_repeated_at_a_restart_skips_no_event: mysql, #[ignore] mariadb);
fn a_recovery_flag_repeated_at_a_restart_skips_no_event(db: Db) {
    let bed = Bed::new(db);
    let Bed::Mysql(mysql) = &bed else { unreachable!() };
    let mut relay = bed.relay(&at_latest(&bed, ANY_OUTBOX));
    deliver(&bed, &mut relay, 1..=1);
    run_once_with(&mut relay, "--from-slot");
    write(&bed, "outbox", 2..=3);
    run_once_with(&mut relay, "--from-slot");
    relay.wait_log("--from-slot is ignored");
    assert_arrived(&bed, 1..=3);

    run_once_with(&mut relay, "--accept-gap");
    mysql.run("SET SESSION binlog_format = STATEMENT; INSERT INTO outbox (payload) VALUES ('90')");
    relay.start_with(&["--accept-gap"]);
    relay.wait_halted(&["as a statement", "give --accept-gap=3 "]);
    write(&bed, "outbox", 4..=4);
    run_once_with(&mut relay, "--accept-gap=3");
    assert_arrived(&bed, 1..=4);

    // A new name does not make the flag new.
    relay.rewrite(&bed.fill(&renamed(&at_latest(&bed, ANY_OUTBOX))));
    relay.start_with(&["--accept-gap"]);
    relay.wait_halted(&["position import", "give --accept-gap=4 "]);
}

#[test]
fn accept_gap_left_in_a_systemd_unit_stays_used_up_after_a_manual_start_without_it() {
    let bed = Bed::new(Db::Postgres);
    let mut by_hand = bed.relay(ANY_OUTBOX);
    let mut unit = by_hand.twin().env("INVOCATION_ID", "set by systemd");
    run_once_with(&mut unit, "--accept-gap");
    drop_slot(&bed);
    by_hand.start();
    by_hand.wait_halted(&["is gone"]);
    unit.start_with(&["--accept-gap"]);
    unit.wait_halted(&["give --accept-gap=2 "]);
    unit.start();
    unit.wait_halted(&["is gone"]);
    run_once_with(&mut unit, "--accept-gap");
}

#[test]
fn in_watch_mode_accept_gap_still_applies_after_a_login_retry_but_not_to_a_second_gap() {
    let bed = Bed::new(Db::Postgres);
    let mut relay = bed.relay(ANY_OUTBOX);
    deliver(&bed, &mut relay, 1..=1);
    drop_slot(&bed);
    bed.admin()
        .run(&bed.fill("REVOKE CONNECT ON DATABASE <name> FROM PUBLIC, app"));
    relay.expect_error("pipeline failed");
    relay.start_with(&["--watch", "--accept-gap"]);
    relay.wait_log("the failed pipeline will start again");
    bed.admin().run(&bed.fill("GRANT CONNECT ON DATABASE <name> TO PUBLIC"));
    relay.wait_ready();
    write(&bed, "outbox", 2..=2);
    relay.wait_published(1);
    relay.stop();
    drop_slot(&bed);
    relay.start_with(&["--watch", "--accept-gap"]);
    relay.wait_log("give --accept-gap=2 ");
}
