//! The first remedy of a halt keeps the events, where that is possible. Each test follows it, and counts.

use std::fs;

use super::{
    IN_KAFKA, as_admin, assert_arrived, assert_halts, at_latest, deliver, drop_slot, for_table, insert, make_table,
    run_once_with, write,
};
use crate::support::beds::managed_admin::ManagedAdmin;
use crate::support::faults::remedy;
use crate::support::kafka::positions::Positions;
use crate::support::mysql::binlog;
use crate::support::relay::Relay;
use crate::support::server::OwnServer;
use crate::support::{ANY_OUTBOX, Bed, DEADLINE, Db, EditText, eventually, over_each};

/// Checks that the line names `first` before it names a flag.
fn assert_comes_first(line: &str, first: &str) {
    let (_, remedy) = line.split_once(" remedy=").expect("a remedy");
    assert!(
        remedy.find(first).expect(first) < remedy.find(" --").unwrap_or(usize::MAX),
        "{line}"
    );
}

#[test]
#[ignore = "make test-all"]
fn restoring_a_lost_slot_from_the_replay_slot_loses_no_event() {
    let bed = Bed::new(Db::Postgres);
    let mut relay = bed.relay(&format!("{ANY_OUTBOX}  replay: {{keep: 1h}}\n"));
    deliver(&bed, &mut relay, 1..=2);
    write(&bed, "outbox", 3..=4);
    drop_slot(&bed);
    let line = assert_halts(&mut relay, &["is gone"]);
    assert_comes_first(&line, "run SELECT");
    ManagedAdmin::create(&bed).run(&format!(
        "SELECT {})",
        remedy::between(&line, "run SELECT ", ").").unwrap()
    ));
    relay.run_once();
    assert_eq!(bed.values(4), ["1", "2", "3", "4"]);
}

over_each!(rows_skipped_with_the_accept_gap_flag_can_be_replayed:
    #[ignore] postgres, #[ignore] mysql, #[ignore] mariadb);
fn rows_skipped_with_the_accept_gap_flag_can_be_replayed(db: Db) {
    let server = OwnServer::of(
        db,
        if db == Db::Postgres {
            "-c max_slot_wal_keep_size=1MB"
        } else {
            ""
        },
    );
    let bed = Bed::on(db, &server);
    make_table(&bed);
    let mut relay = bed.relay(&for_table());
    relay.run_once();
    insert(&bed, 1);
    match &bed {
        Bed::Postgres(postgres) => eventually(DEADLINE, "the slot is lost", || {
            as_admin(
                &bed,
                "SELECT pg_logical_emit_message(true, 'x', ''); SELECT pg_switch_wal(); CHECKPOINT",
            );
            postgres.wal_status().as_deref() == Some("lost")
        }),
        Bed::Mysql(mysql) => binlog::purge_all(mysql),
        Bed::Mongodb(_) => panic!("this test needs SQL"),
    }
    assert_halts(&mut relay, &["--refill", "--accept-gap"]);
    run_once_with(&mut relay, "--accept-gap");
    insert(&bed, 2);
    relay.start_ready();
    let replayed = relay.command(&["replay"], &["--since", "1h", "--from", "rows"]);
    assert!(
        replayed.code == 1 && replayed.stderr.contains("--no-rows-deleted"),
        "{replayed:?}"
    );
    assert_arrived(&bed, 1..=2);
}

#[test]
#[ignore = "make test-all"]
fn a_checkpoint_behind_its_slot_halts_until_the_newer_checkpoint_is_put_back() {
    let bed = Bed::new(Db::Postgres);
    let mut relay = bed.relay(ANY_OUTBOX);
    deliver(&bed, &mut relay, 1..=1);
    let older = fs::read(relay.checkpoint_file()).unwrap();
    deliver(&bed, &mut relay, 2..=2);
    let newer = fs::read(relay.checkpoint_file()).unwrap();
    fs::write(relay.checkpoint_file(), older).unwrap();
    write(&bed, "outbox", 3..=3);
    assert_comes_first(
        &assert_halts(&mut relay, &["ahead of the checkpoint"]),
        "another state directory",
    );
    fs::write(relay.checkpoint_file(), newer).unwrap();
    relay.run_once();
    assert_eq!(bed.values(3), ["1", "2", "3"]);
}

#[test]
#[ignore = "make test-all"]
fn the_suggested_fix_for_a_changed_or_dropped_publication_loses_only_events_written_meanwhile() {
    loses_its_publication(&for_table());
    loses_its_publication(&(for_table() + IN_KAFKA));
}

fn loses_its_publication(pipeline: &str) {
    let server = OwnServer::start("pg15", &[]);
    let bed = Bed::on(Db::Postgres, &server);
    make_table(&bed);
    // Only its owner can add a table to a publication.
    let Bed::Postgres(postgres) = &bed else { unreachable!() };
    as_admin(&bed, "CREATE PUBLICATION <publication> FOR TABLE outbox");
    let mut relay = bed.relay(pipeline);
    relay.run_once();
    insert(&bed, 1);
    relay.rewrite(&bed.fill(pipeline).edit(&postgres.publication, "another"));
    assert_comes_first(
        &assert_halts(&mut relay, &["`another` does not exist"]),
        "change it back",
    );
    relay.rewrite(&bed.fill(pipeline));
    relay.run_once();
    assert_arrived(&bed, [1]);

    insert(&bed, 2);
    as_admin(&bed, "DROP PUBLICATION <publication>");
    insert(&bed, 3);
    let line = assert_halts(&mut relay, &["does not exist"]);
    ManagedAdmin::after_setup(postgres).run(&remedy::between(&line, "dropped, run ", ", and start").unwrap());
    insert(&bed, 4);
    assert_halts(&mut relay, &["did not exist yet", "--accept-gap"]);
    run_once_with(&mut relay, "--accept-gap");
    assert_arrived(&bed, [1, 2, 4]);
}

over_each!(the_printed_import_replaces_an_unusable_checkpoint_file:
    #[ignore] postgres, #[ignore] mysql, #[ignore] mariadb);
fn the_printed_import_replaces_an_unusable_checkpoint_file(db: Db) {
    let bed = Bed::new(db);
    let pipeline = at_latest(&bed, ANY_OUTBOX);
    let mut relay = bed.relay(&pipeline);
    deliver(&bed, &mut relay, 1..=1);
    let import_and_go_on = |relay: &mut Relay, number, fault| {
        write(&bed, "outbox", number..=number);
        remedy::run_command(&assert_halts(relay, &[fault]), "tailpost position import");
        relay.run_once();
    };
    fs::write(relay.checkpoint_file(), "{").unwrap();
    import_and_go_on(&mut relay, 2, "is damaged");
    relay.rewrite(&bed.fill(&pipeline).edit("id: src1", "id: src2"));
    import_and_go_on(&mut relay, 3, "source `src1`");
    assert_eq!(bed.values(3), ["1", "2", "3"]);
}

#[test]
#[ignore = "make test-all"]
fn a_damaged_checkpoint_in_kafka_can_be_repaired_by_importing_the_local_copy() {
    let bed = Bed::new(Db::Mysql);
    let mut relay = bed.relay(&format!("{ANY_OUTBOX}{IN_KAFKA}"));
    deliver(&bed, &mut relay, 1..=1);
    write(&bed, "outbox", 2..=2);
    Positions::of(&bed).put(&format!("{}/src1", bed.name), b"{");
    assert_halts(&mut relay, &["is damaged", "NAME.json.copy"]);
    let (file, state) = (relay.pipeline_file(), relay.state_dir());
    let copy = relay.checkpoint_file().with_extension("json.copy");
    let command = format!("`tailpost position import --replace {file:?} --state-dir {state:?} --from {copy:?}`");
    remedy::run_command(&command, "tailpost position import");
    relay.run_once();
    assert_eq!(bed.values(2), ["1", "2"]);
}

#[test]
fn a_stand_by_without_a_position_names_the_import_before_the_refill() {
    let bed = Bed::new(Db::Mysql);
    make_table(&bed);
    let (mut first, mut second) = (bed.relay(&for_table()), bed.relay(&for_table()));
    insert(&bed, 1);
    first.run_once();
    first.start_ready();
    second.start();
    second.wait_log("standing by");
    first.stop();
    let line = second.wait_halted(&["has run before", "--refill", "--accept-gap"]);
    assert_comes_first(&line, "tailpost position import");
}
