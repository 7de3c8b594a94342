//! A log that was put back to a copy is not taken for the one that was read.

use super::{
    ADVANCE_SLOT, CREATE_SLOT, IN_KAFKA, as_admin, assert_arrived, assert_halts, deliver, drop_slot, for_table, insert,
    lose_state, make_table, run_once_with, with_publication, write,
};
use crate::support::faults::disk_copy::DiskCopy;
use crate::support::server::OwnServer;
use crate::support::{ANY_OUTBOX, Bed, Db, over_each};

over_each!(a_database_restore_halts_even_after_the_log_grows_past_the_checkpoint: postgres, mariadb, #[ignore] mysql);
fn a_database_restore_halts_even_after_the_log_grows_past_the_checkpoint(db: Db) {
    let server = OwnServer::of(db, "");
    let bed = Bed::on(db, &server);
    let mut relay = bed.relay(ANY_OUTBOX);
    deliver(&bed, &mut relay, 1..=1);
    let snapshot = DiskCopy::snapshot(&server);
    deliver(&bed, &mut relay, 2..=30);
    snapshot.restore(&server);
    write(&bed, "outbox", 101..=110);
    assert_halts(&mut relay, &["--accept-gap"]);

    // The log grows past the checkpoint, and the supervisor starts the pipeline again and again.
    write(&bed, "outbox", 111..=150);
    bed.app().write_elsewhere(1);
    for _ in 0..2 {
        assert_halts(&mut relay, &["is not the one that the position", "--accept-gap"]);
    }
    run_once_with(&mut relay, "--accept-gap");
    assert_arrived(&bed, (1..=30).chain(101..=150));
}

// The new transactions have GTIDs that the checkpoint has too.
over_each!(accept_gap_soon_after_a_database_restore_delivers_only_the_events_written_since: mariadb, #[ignore] mysql);
fn accept_gap_soon_after_a_database_restore_delivers_only_the_events_written_since(db: Db) {
    let server = OwnServer::of(db, "");
    let bed = Bed::on(db, &server);
    let mut relay = bed.relay(ANY_OUTBOX);
    deliver(&bed, &mut relay, 1..=1);
    let snapshot = DiskCopy::snapshot(&server);
    deliver(&bed, &mut relay, 2..=30);
    snapshot.restore(&server);
    write(&bed, "outbox", 101..=110);
    assert_halts(&mut relay, &["transactions that the server does not have"]);
    run_once_with(&mut relay, "--accept-gap");
    assert_arrived(&bed, (1..=30).chain(101..=110));
    assert_eq!(bed.reader(&["events"]).all().len(), 40, "nothing is sent again");
}

#[test]
#[ignore = "make test-all"]
fn a_database_restore_halts_a_running_pipeline_even_if_it_was_idle_since_the_backup() {
    let server = OwnServer::postgres("");
    let bed = Bed::on(Db::Postgres, &server);
    let mut relay = bed.relay(&format!("{ANY_OUTBOX}{IN_KAFKA}"));
    deliver(&bed, &mut relay, 1..=1);
    let copy = DiskCopy::cold(&server);
    // The last event is older than the copy, and the checkpoint moves on without events.
    relay.start_ready();
    bed.app().write_elsewhere(1);
    bed.wait_done_to_the_end(&relay);
    relay.freeze();
    copy.restore(&server);
    write(&bed, "outbox", 2..=5);
    bed.app().write_elsewhere(2);
    relay.signal(rustix::process::Signal::CONT);
    relay.wait_halted(&["which tailpost has not read"]);
    assert_halts(&mut relay, &["which tailpost has not read"]);
    run_once_with(&mut relay, "--accept-gap");
    assert_arrived(&bed, 1..=5);
}

#[test]
fn a_slot_rewound_by_a_server_crash_causes_no_warning_and_no_duplicates() {
    let server = OwnServer::postgres("");
    let bed = Bed::on(Db::Postgres, &server);
    let Bed::Postgres(postgres) = &bed else { unreachable!() };
    let mut relay = bed.relay(ANY_OUTBOX);
    deliver(&bed, &mut relay, 1..=3);
    for (last, statement) in [
        (4, "SELECT pg_logical_emit_message(true, 'other', '')"),
        (
            5,
            "SELECT pg_logical_emit_message(false, 'other', 'x'); CREATE TABLE flushes ()",
        ),
    ] {
        postgres.run(statement);
        relay.run_once();
        server.kill();
        server.up();
        assert!(postgres.confirmed() < relay.saved().map(|saved| saved.base));
        relay.checked(0, &[]);
        deliver(&bed, &mut relay, last..=last);
        relay.assert_no_warning();
    }
    assert_eq!(bed.values(5), ["1", "2", "3", "4", "5"]);
}

#[test]
#[ignore = "make test-all"]
fn a_database_restore_halts_a_pipeline_that_resumed_from_its_slot_without_a_checkpoint() {
    let server = OwnServer::postgres("");
    let bed = Bed::on(Db::Postgres, &server);
    let mut relay = bed.relay(ANY_OUTBOX);
    deliver(&bed, &mut relay, 1..=1);
    let snapshot = DiskCopy::snapshot(&server);
    deliver(&bed, &mut relay, 2..=20);
    lose_state(&relay);
    relay.run_once();
    snapshot.restore(&server);
    write(&bed, "outbox", 101..=105);
    bed.app().write_elsewhere(1);
    assert_halts(&mut relay, &["which tailpost has not read"]);
    run_once_with(&mut relay, "--accept-gap");
    assert_arrived(&bed, (1..=20).chain(101..=105));
}

#[test]
#[ignore = "make test-all"]
fn a_database_restore_halts_even_if_the_pipeline_switches_to_another_publication() {
    let server = OwnServer::postgres("");
    let bed = Bed::on(Db::Postgres, &server);
    as_admin(&bed, "CREATE PUBLICATION another");
    let mut relay = bed.relay(ANY_OUTBOX);
    deliver(&bed, &mut relay, 1..=1);
    let snapshot = DiskCopy::snapshot(&server);
    deliver(&bed, &mut relay, 2..=20);
    snapshot.restore(&server);
    write(&bed, "outbox", 101..=105);
    bed.app().write_elsewhere(1);
    relay.rewrite(&bed.fill(&with_publication(ANY_OUTBOX, "another")));
    assert_halts(&mut relay, &["is not the one that the position"]);
    run_once_with(&mut relay, "--accept-gap");
    assert_arrived(&bed, (1..=20).chain(101..=105));
}

/// Puts the slot back to where it was before `work`, as a crash of the server does.
fn set_slot_back_after(bed: &Bed, work: impl FnOnce()) {
    as_admin(
        bed,
        "SELECT pg_copy_logical_replication_slot('<slot>', '<slot>_before')",
    );
    work();
    drop_slot(bed);
    as_admin(
        bed,
        "SELECT pg_copy_logical_replication_slot('<slot>_before', '<slot>')",
    );
}

#[test]
fn a_rewound_slot_does_not_repeat_the_events_of_its_earlier_reader() {
    takes_over_and_goes_back("SELECT pg_logical_emit_message(false, 'heartbeat', ''); CREATE TABLE flushes ()");
    takes_over_and_goes_back(
        "DROP PUBLICATION <publication>; CREATE TABLE t AS SELECT 1; CREATE PUBLICATION <publication>",
    );
}

fn takes_over_and_goes_back(earlier_log: &str) {
    let bed = Bed::new(Db::Postgres);
    as_admin(&bed, "CREATE PUBLICATION <publication>");
    as_admin(&bed, CREATE_SLOT);
    let mut relay = bed.relay(ANY_OUTBOX);
    set_slot_back_after(&bed, || {
        write(&bed, "outbox", 1..=3);
        as_admin(&bed, earlier_log);
        as_admin(&bed, ADVANCE_SLOT);
        relay.run_once();
    });
    relay.checked(0, &[]);
    deliver(&bed, &mut relay, 4..=4);
    assert_arrived(&bed, [4]);
}

#[test]
#[ignore = "make test-all"]
fn a_slot_rewound_to_before_a_publication_change_is_not_mistaken_for_a_database_restore() {
    changes_the_publication_and_goes_back(&for_table());
    changes_the_publication_and_goes_back(&(for_table() + IN_KAFKA));
}

fn changes_the_publication_and_goes_back(pipeline: &str) {
    let bed = Bed::new(Db::Postgres);
    make_table(&bed);
    let mut relay = bed.relay(pipeline);
    relay.run_once();
    set_slot_back_after(&bed, || {
        insert(&bed, 1);
        as_admin(&bed, "CREATE PUBLICATION another FOR TABLE outbox");
        relay.run_once();
        relay.rewrite(&bed.fill(&with_publication(pipeline, "another")));
        insert(&bed, 2);
        relay.run_once();
    });
    insert(&bed, 3);
    relay.checked(0, &[]);
    relay.run_once();
    assert_eq!(bed.values(3), ["1", "2", "3"]);
}
