//! With `refill: true`, a refill that cannot be shown to be harmless halts the pipeline, and sends nothing.

use super::{REFILL, assert_all_arrive, deliver_first_rows, insert_old_rows, own_bed, run_once_with, wait_for_horizon};
use crate::support::beds::kept_rows;
use crate::support::relay::Relay;
use crate::support::server::OwnServer;
use crate::support::{Bed, DEADLINE, Db, eventually, over_each};

const LEFT_OUT: &str = "may be from before the first start";

/// Checks that `check` and a start both name the doubt, and that the topic still has this many records.
#[track_caller]
fn assert_waits_for_operator(bed: &Bed, relay: &mut Relay, risk: &str, records: usize) {
    let texts = [
        "A refill would send",
        "Only an operator",
        risk,
        "start once with --refill",
    ];
    relay.checked(1, &texts);
    relay.start();
    relay.wait_halted(&texts);
    assert_eq!(bed.committed_reader(&["events"]).all().len(), records);
}

// Without the privilege PROCESS, nothing shows which rows were read.
over_each!(all_rows_are_sent_only_if_the_pipeline_has_left_none_out: #[ignore] mariadb, mysql);
fn all_rows_are_sent_only_if_the_pipeline_has_left_none_out(db: Db) {
    let server = OwnServer::of(db, "");
    for start in [
        kept_rows::FROM_NOW,
        "{backfill: {where: 'seq = 7'}}",
        "{backfill: true}",
    ] {
        let bed = kept_rows::with_table(Bed::on(db, &server));
        insert_old_rows(&bed);
        let mut relay = kept_rows::relay(&bed, start, REFILL);
        relay.run_once();
        kept_rows::insert(&mut bed.app(), 0..5);
        relay.run_once();
        let outlook = relay.checked(0, &["may wait for --refill", "GRANT PROCESS ON *.* TO"]);
        assert!(!outlook.contains("no event yet"), "{outlook}");
        kept_rows::insert(&mut bed.app(), 5..6);
        bed.drop_log();
        match start {
            kept_rows::FROM_NOW => assert_waits_for_operator(
                &bed,
                &mut relay,
                &format!("100 rows of `{}.events` {LEFT_OUT}", bed.name),
                5,
            ),
            "{backfill: true}" => {
                relay.run_once();
                assert_all_arrive(&bed, 6);
            }
            _ => assert_waits_for_operator(&bed, &mut relay, LEFT_OUT, 6),
        }
    }
}

/// The UPDATE gives the old row a new transaction id.
#[test]
fn an_update_of_a_row_that_the_file_leaves_out_halts() {
    let bed = kept_rows::bed(Db::Postgres);
    insert_old_rows(&bed);
    let mut relay = kept_rows::relay(&bed, "", &format!("{REFILL}\n  existing_rows: skip"));
    deliver_first_rows(&bed, &mut relay, 10);
    relay.stop();
    bed.app().run("UPDATE events SET payload = payload WHERE seq = 91");
    bed.drop_log();
    assert_waits_for_operator(&bed, &mut relay, LEFT_OUT, 10);
}

#[test]
#[ignore = "make test-all"]
fn the_rows_of_an_accepted_gap_are_not_sent_in_the_next_gap() {
    let server = OwnServer::of(Db::Mariadb, "");
    let bed = kept_rows::with_table(Bed::on(Db::Mariadb, &server));
    let mut relay = kept_rows::relay(&bed, "", REFILL);
    kept_rows::insert(&mut bed.app(), 0..5);
    relay.run_once();
    kept_rows::insert(&mut bed.app(), 5..10);
    bed.drop_log();
    run_once_with(&mut relay, "--accept-gap");
    kept_rows::insert(&mut bed.app(), 10..11);
    bed.drop_log();
    assert_waits_for_operator(&bed, &mut relay, "an accepted gap", 5);
}

over_each!(rows_whose_later_events_the_clean_up_has_deleted_halt: postgres, mariadb);
fn rows_whose_later_events_the_clean_up_has_deleted_halt(db: Db) {
    let server = OwnServer::of(db, "");
    let bed = kept_rows::with_table(Bed::on(db, &server));
    kept_rows::allow_deletes(&bed);
    let mut relay = kept_rows::relay(&bed, "", REFILL);
    relay.run_once();
    kept_rows::insert(&mut bed.app(), 0..10);
    relay.run_once();
    let with_cleanup = kept_rows::pipeline(&bed, "", &format!("{REFILL}\n  cleanup: {{after: 0s}}"));
    relay.rewrite(&bed.fill(&with_cleanup));
    relay.checked(0, &["may wait for --refill", "set `cleanup.after` to 10m"]);
    relay.start_ready();
    kept_rows::insert(&mut bed.app(), 1000..1010);
    relay.wait_published(10);
    kept_rows::wait_rows(&bed, "events", 10);
    relay.stop();
    bed.app().run("UPDATE events SET payload = payload");
    kept_rows::insert(&mut bed.app(), 20..21);
    bed.drop_log();
    assert_waits_for_operator(&bed, &mut relay, "can end on an old event", 20);
}

#[test]
#[ignore = "make test-all"]
fn a_clean_up_that_has_left_the_file_still_counts() {
    let server = OwnServer::of(Db::Mariadb, "");
    let bed = kept_rows::with_table(Bed::on(Db::Mariadb, &server));
    kept_rows::allow_deletes(&bed);
    kept_rows::insert(&mut bed.app(), 0..10);
    let mut relay = kept_rows::relay(&bed, "{backfill: true}", REFILL);
    for more in ["", "cleanup: {after: 0s}", ""] {
        relay.rewrite(&bed.fill(&kept_rows::pipeline(
            &bed,
            "{backfill: true}",
            &format!("{REFILL}\n  {more}"),
        )));
        relay.run_once();
    }
    kept_rows::insert(&mut bed.app(), 10..11);
    bed.drop_log();
    assert_waits_for_operator(&bed, &mut relay, "can end on an old event", 10);
}

/// `now()` is the start of a transaction, and the transaction that began first can commit last.
#[test]
fn a_time_does_not_show_the_order_of_two_events_of_one_key_unless_the_file_names_it() {
    let (bed, _server) = own_bed(Db::Postgres);
    bed.app().run("ALTER TABLE events DROP seq, ADD PRIMARY KEY (id)");
    let mut relay = kept_rows::relay(&bed, "", REFILL);
    relay.checked(0, &["may wait for --refill", "GENERATED ALWAYS AS IDENTITY"]);
    deliver_first_rows(&bed, &mut relay, 10);
    relay.stop();
    kept_rows::insert(&mut bed.app(), 10..1010);
    bed.drop_log();
    relay.start_ready();
    wait_for_horizon(&bed, &relay);
    relay.stop();
    kept_rows::insert(&mut bed.app(), 1010..2011);
    bed.drop_log();
    assert_waits_for_operator(&bed, &mut relay, "the events of 1 key can come in a wrong order", 1010);
    relay.rewrite(&bed.fill(&kept_rows::pipeline(
        &bed,
        "{backfill: {order_by: [created_at, payload]}}",
        REFILL,
    )));
    relay.run_once();
    assert_all_arrive(&bed, 2011);
}

/// A new slot waits for the open transactions, and their rows belong to the refill.
#[test]
#[ignore = "make test-all"]
fn a_key_that_gets_its_second_row_after_the_decision_halts() {
    let (bed, _server) = own_bed(Db::Postgres);
    bed.app().run("ALTER TABLE events DROP seq, ADD PRIMARY KEY (id)");
    let mut relay = kept_rows::relay(&bed, "", REFILL);
    relay.run_once();
    bed.drop_log();
    kept_rows::insert(&mut bed.app(), 0..1);
    let mut open = bed.app();
    open.begin();
    kept_rows::insert(&mut open, 1000..1001);
    relay.start();
    eventually(DEADLINE, "the new slot waits", || {
        bed.admin().text("SELECT count(*)::text FROM pg_replication_slots") == "1"
    });
    open.commit();
    relay.wait_halted(&["can come in a wrong order"]);
    assert_eq!(bed.committed_reader(&["events"]).all().len(), 0);
}

// ALTER TABLE numbers the rows that are there in the order of their storage, which is that of the key on MySQL.
over_each!(a_counter_that_is_added_in_the_gap_shows_the_order_only_of_later_rows:
    #[ignore] mariadb, #[ignore] postgres, #[ignore] mysql);
fn a_counter_that_is_added_in_the_gap_shows_the_order_only_of_later_rows(db: Db) {
    let (bed, _server) = own_bed(db);
    bed.app().run("ALTER TABLE events DROP seq, ADD PRIMARY KEY (id)");
    let mut relay = kept_rows::relay(&bed, "", REFILL);
    deliver_first_rows(&bed, &mut relay, 10);
    relay.stop();
    for n in [10, 1010, 2010] {
        kept_rows::insert(&mut bed.app(), n..n + 1);
    }
    let counter = match db {
        Db::Postgres => "bigint GENERATED ALWAYS AS IDENTITY",
        _ => "BIGINT AUTO_INCREMENT UNIQUE",
    };
    bed.app().run(&format!("ALTER TABLE events ADD seq {counter}"));
    bed.drop_log();
    assert_waits_for_operator(&bed, &mut relay, "can come in a wrong order", 10);
    relay.checked(1, &["in the order of created_at, seq"]);
    run_once_with(&mut relay, "--refill");

    relay.start_ready();
    kept_rows::insert(&mut bed.app(), 11..12);
    let (second, built) = ("floor(unix_timestamp(now()))", "unix_timestamp(max(create_time))");
    let is_later = format!(
        "SELECT concat({second} > {built} + 1) FROM information_schema.tables WHERE table_schema = database() AND table_name = 'events'"
    );
    eventually(DEADLINE, "the second of the migration is over", || {
        db == Db::Postgres || bed.app().text(&is_later) == "1"
    });
    kept_rows::insert(&mut bed.app(), 12..13);
    wait_for_horizon(&bed, &relay);
    relay.stop();
    kept_rows::insert(&mut bed.app(), 3000..6000);
    bed.drop_log();
    relay.checked(0, &["refills this gap by itself", "in the order of seq"]);
}

over_each!(a_counter_that_becomes_the_primary_key_in_the_gap_is_not_trusted: postgres, #[ignore] mysql, #[ignore] mariadb);
fn a_counter_that_becomes_the_primary_key_in_the_gap_is_not_trusted(db: Db) {
    let (bed, _server) = own_bed(db);
    bed.app().run("ALTER TABLE events DROP seq, ADD PRIMARY KEY (id)");
    let mut relay = kept_rows::relay(&bed, "", REFILL);
    deliver_first_rows(&bed, &mut relay, 10);
    relay.stop();
    for n in [10, 1010, 2010] {
        kept_rows::insert(&mut bed.app(), n..n + 1);
    }
    bed.app().run(match db {
        Db::Postgres => "ALTER TABLE events DROP CONSTRAINT events_pkey, ADD seq bigserial PRIMARY KEY",
        _ => "ALTER TABLE events DROP PRIMARY KEY, ADD seq BIGINT AUTO_INCREMENT PRIMARY KEY",
    });
    bed.drop_log();
    assert_waits_for_operator(&bed, &mut relay, "can come in a wrong order", 10);
}

#[test]
fn an_added_counter_does_not_order_the_old_rows_that_a_rewrite_brings_into_the_gap() {
    // The second statement erases the first one's transaction id from the catalog.
    assert_old_rows_halt_after(&[
        "ALTER TABLE events ALTER payload TYPE jsonb USING payload::jsonb",
        "ALTER TABLE events ALTER payload SET NOT NULL",
    ]);
}

#[test]
#[ignore = "make test-all"]
fn an_added_counter_does_not_order_the_old_rows_that_an_update_brings_into_the_gap() {
    assert_old_rows_halt_after(&["UPDATE events SET payload = payload WHERE seq = 1"]);
    assert_old_rows_halt_after(&["UPDATE events SET payload = payload"]);
}

fn assert_old_rows_halt_after(statements: &[&str]) {
    let (bed, _server) = own_bed(Db::Postgres);
    bed.app().run("ALTER TABLE events DROP seq, ADD PRIMARY KEY (id)");
    insert_old_rows(&bed);
    bed.app()
        .run("ALTER TABLE events ADD seq bigint GENERATED ALWAYS AS IDENTITY");
    let mut relay = kept_rows::relay(&bed, "{backfill: true}", REFILL);
    relay.run_once();
    deliver_first_rows(&bed, &mut relay, 1);
    relay.stop();
    relay.checked(0, &["heals by itself"]);
    for statement in statements {
        bed.app().run(statement);
    }
    bed.drop_log();
    assert_waits_for_operator(&bed, &mut relay, "can come in a wrong order", 101);
}

/// MySQL remembers only the second of a migration.
fn wait_for_next_second(bed: &Bed) {
    let second = || bed.app().text("SELECT concat(floor(extract(second FROM now())), '')");
    let began = second();
    eventually(DEADLINE, "the next second", || second() != began);
}

// ALTER TABLE gives its own time to the rows that are there.
over_each!(a_time_column_that_is_added_does_not_make_left_out_rows_new:
    #[ignore] mariadb, #[ignore] postgres, #[ignore] mysql);
fn a_time_column_that_is_added_does_not_make_left_out_rows_new(db: Db) {
    let (bed, _server) = own_bed(db);
    insert_old_rows(&bed);
    let (without_counter_key, migrations): (_, &[&str]) = match db {
        Db::Postgres => (
            "DROP CONSTRAINT events_pkey",
            &[
                "ADD created_at timestamptz NOT NULL DEFAULT now()",
                "ALTER payload TYPE jsonb USING payload::jsonb",
            ],
        ),
        _ => (
            "DROP PRIMARY KEY, ADD UNIQUE (seq)",
            &["ADD created_at TIMESTAMP(6) NOT NULL DEFAULT CURRENT_TIMESTAMP(6)"],
        ),
    };
    bed.app().run(&format!(
        "ALTER TABLE events DROP created_at, {without_counter_key}, ADD PRIMARY KEY (id)"
    ));
    let mut relay = kept_rows::relay(&bed, kept_rows::FROM_NOW, REFILL);
    relay.start_ready();
    eventually(DEADLINE, "a horizon", || {
        relay.position().is_some_and(|saved| saved.reached_horizon().is_some())
    });
    relay.stop();
    wait_for_next_second(&bed);
    for migration in migrations {
        bed.app().run(&format!("ALTER TABLE events {migration}"));
    }
    relay.checked(0, &["may wait for --refill", "was altered lately"]);
    kept_rows::insert(&mut bed.app(), 0..1);
    bed.drop_log();
    assert_waits_for_operator(&bed, &mut relay, LEFT_OUT, 0);
}

over_each!(a_backfill_does_not_follow_a_counter_that_a_migration_has_added: mariadb, postgres, #[ignore] mysql);
fn a_backfill_does_not_follow_a_counter_that_a_migration_has_added(db: Db) {
    let bed = kept_rows::bed(db);
    bed.app().run("ALTER TABLE events DROP seq, ADD PRIMARY KEY (id)");
    // The ids of one key's rows sort in another order than they are written.
    for n in 0..12 {
        kept_rows::insert(&mut bed.app(), n * 1000..n * 1000 + 1);
    }
    bed.app().run("UPDATE events SET aggregate_id = '0' WHERE id = 'e0'");
    wait_for_next_second(&bed);
    bed.app().run(match db {
        Db::Postgres => "ALTER TABLE events ADD seq bigint GENERATED ALWAYS AS IDENTITY",
        _ => "ALTER TABLE events ADD seq BIGINT AUTO_INCREMENT UNIQUE",
    });
    if db == Db::Postgres {
        bed.app()
            .run("ALTER TABLE events ALTER payload TYPE jsonb USING payload::jsonb");
    }
    kept_rows::relay(&bed, "{backfill: true}", "").run_once();
    let mut reader = bed.committed_reader(&["events"]);
    let ids = Vec::from_iter(
        reader
            .all()
            .iter()
            .map(|record| record.header("df-event-id").unwrap().to_owned()),
    );
    assert_eq!(ids, Vec::from_iter((0..12).map(|n| format!("e{}", n * 1000))));
}
