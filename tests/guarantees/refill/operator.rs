//! `--refill` is the first remedy of a halt, and holds for one start.

use rustix::process::Signal;

use super::{REFILL, assert_all_arrive, deliver_first_rows, own_bed, run_once_with, wait_for_horizon};
use crate::support::beds::kept_rows;
use crate::support::faults::remedy;
use crate::support::relay::Relay;
use crate::support::{Bed, Db, EditText, over_each};

/// Returns the first flag in the remedy of the halt.
fn halt_with_flag(relay: &mut Relay, flags: &[&str]) -> String {
    relay.start_with(flags);
    let line = relay.wait_halted(&["--accept-gap"]);
    let (_, remedy) = line.split_once(" remedy=").unwrap();
    format!("--{}", remedy::between(remedy, " --", " ").unwrap())
}

over_each!(the_first_remedy_sends_the_counted_rows_of_one_gap: postgres, mariadb, #[ignore] mysql);
fn the_first_remedy_sends_the_counted_rows_of_one_gap(db: Db) {
    let (bed, _server) = own_bed(db);
    let mut relay = kept_rows::relay(&bed, "", "");
    deliver_first_rows(&bed, &mut relay, 100);
    relay.stop();
    kept_rows::insert(&mut bed.app(), 100..117);
    bed.drop_log();
    relay.checked(1, &["--refill", "would send 17 rows"]);
    assert_eq!(halt_with_flag(&mut relay, &[]), "--refill");
    run_once_with(&mut relay, "--refill");
    assert_all_arrive(&bed, 117).assert_exact();
    let verified = relay.command(&["verify"], &["--since", "1h"]);
    assert_eq!(verified.code, 0, "{verified:?}");

    kept_rows::insert(&mut bed.app(), 117..120);
    bed.drop_log();
    assert_eq!(halt_with_flag(&mut relay, &["--refill"]), "--refill=2");
    run_once_with(&mut relay, "--refill=2");
    assert_all_arrive(&bed, 120);
}

#[test]
#[ignore = "make test-all"]
fn a_refill_that_could_do_harm_waits_for_the_operator() {
    type Edit = fn(&Bed, &str) -> String;
    let cases: [(&str, Edit); 3] = [
        ("exactly_once", |_, pipeline| kept_rows::exactly_once(pipeline)),
        ("no id column", |_, pipeline| {
            pipeline.edit("raw_payload: true", "raw_payload: true, columns: {event_id: null}")
        }),
        ("can come in a wrong order", |bed, pipeline| {
            bed.app()
                .run("ALTER TABLE events DROP seq, DROP created_at, ADD PRIMARY KEY (id)");
            pipeline.to_owned()
        }),
    ];
    for (objection, edit) in cases {
        let bed = kept_rows::bed(Db::Postgres);
        let mut relay = bed.relay(&edit(&bed, &kept_rows::pipeline(&bed, "", REFILL)));
        relay.run_once();
        kept_rows::insert(&mut bed.app(), 0..1000);
        kept_rows::insert(&mut bed.app(), 1000..1010);
        bed.drop_log();
        relay.start();
        relay.wait_halted(&["Only an operator", objection]);
        run_once_with(&mut relay, "--refill");
        assert_all_arrive(&bed, 1010).assert_exact();
    }
}

#[test]
#[ignore = "make test-all"]
fn accept_gap_ends_a_refill_that_has_begun() {
    let bed = kept_rows::bed(Db::Postgres);
    let mut relay = kept_rows::relay(&bed, "", "");
    relay.run_once();
    bed.app()
        .run("ALTER TABLE events DROP seq, ALTER created_at DROP NOT NULL, ADD PRIMARY KEY (id)");
    bed.app()
        .run("INSERT INTO events (id, payload, created_at) VALUES ('a', '1', now()), ('b', '2', NULL)");
    bed.drop_log();
    relay.start_with(&["--refill"]);
    relay.wait_halted(&["NULL in one of the columns"]);
    run_once_with(&mut relay, "--accept-gap");
    assert!(relay.log().contains("some rows of the refill are not published"));
    assert!(relay.position().unwrap().backfill_position().is_none());
}

#[test]
#[ignore = "make test-all"]
fn a_second_gap_in_one_run_names_the_value_with_which_the_flag_works_again() {
    let bed = kept_rows::bed(Db::Postgres);
    let mut relay = kept_rows::relay(&bed, "", "");
    relay.run_once();
    kept_rows::insert(&mut bed.app(), 0..5);
    bed.drop_log();
    relay.start_with(&["--refill"]);
    relay.wait_log("refill complete");
    wait_for_horizon(&bed, &relay);
    relay.freeze();
    bed.drop_log();
    kept_rows::insert(&mut bed.app(), 5..7);
    relay.signal(Signal::CONT);
    relay.wait_halted(&["start once with --refill=2 "]);
    run_once_with(&mut relay, "--refill=2");
    assert_all_arrive(&bed, 7);
}

#[test]
#[ignore = "make test-all"]
fn the_commands_beside_a_pipeline_in_a_gap_point_to_check_and_verify_finds_an_accepted_gap() {
    let (bed, _server) = own_bed(Db::Mariadb);
    let mut relay = kept_rows::relay(&bed, "", REFILL);
    deliver_first_rows(&bed, &mut relay, 10);
    relay.stop();
    kept_rows::insert(&mut bed.app(), 10..20);
    bed.drop_log();
    for (command, options) in [
        ("verify", &["--since", "1h", "--from", "rows"][..]),
        ("replay", &["--since", "1h", "--from", "rows", "--dry-run"]),
        ("tail", &["--pending"]),
    ] {
        let ended = relay.command(&[command], options);
        let is_harmless = ended.stderr.contains("`tailpost check`") && !ended.stderr.contains("--accept-gap");
        assert!(ended.code != 0 && is_harmless, "{ended:?}");
    }
    run_once_with(&mut relay, "--accept-gap");
    let verified = relay.command(&["verify"], &["--since", "1h", "--no-rows-deleted"]);
    assert!(
        verified.code == 1 && verified.stdout.contains("10 missing"),
        "{verified:?}"
    );
}

/// The application deletes each row at once, so the rest of the binlog has the only copy of an event.
#[test]
#[ignore = "make test-all"]
fn a_refill_of_an_empty_table_reads_the_rest_of_the_binlog() {
    let (bed, _server) = own_bed(Db::Mariadb);
    let mut relay = kept_rows::relay(&bed, "", "");
    relay.run_once();
    bed.app().write_elsewhere(1);
    bed.drop_log();
    kept_rows::insert(&mut bed.app(), 0..3);
    bed.app().run("DELETE FROM events");
    run_once_with(&mut relay, "--refill");
    assert_all_arrive(&bed, 3);
}
