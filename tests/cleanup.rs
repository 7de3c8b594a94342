//! `cleanup` deletes outbox rows, but only delivered ones.

use crate::support::relay::Relay;
use crate::support::stored::{self, Writer};
use crate::support::target::{Answer, Target};
use crate::support::{Bed, DEADLINE, Db, eventually, over_each, reaches};

fn cleaned(relay: &Relay) -> u64 {
    relay.metric("tailpost_cleanup_rows_total", &[]) as u64
}

over_each!(while_the_target_is_away_no_undelivered_row_is_deleted: postgres + mysql, mariadb);
fn while_the_target_is_away_no_undelivered_row_is_deleted(db: Db) {
    let bed = stored::bed(db);
    stored::allow_deletes(&bed);
    let target = Target::new(|_, _| Answer::Status(200));
    let mut relay = stored::relay_to(&bed, &target, "", "cleanup: {after: 0s}");
    relay.start_ready();
    let (writer, mut app) = (Writer::start(&bed, 0, false), bed.app());
    reaches(500, "deleted rows", || cleaned(&relay));
    // A target that hangs leaves the pipeline ready, so only the position holds the clean-up back.
    target.behave(|_, _| Answer::Hold);
    let first_undelivered = writer.next() + 10;
    let goal = first_undelivered + 5_000;
    eventually(DEADLINE, "5,000 more rows", || {
        let committed = writer.next();
        let rest = format!("events WHERE seq > {first_undelivered}");
        assert!(stored::count(&mut app, &rest) >= committed.saturating_sub(first_undelivered));
        committed >= goal
    });
    target.behave(|_, _| Answer::Status(200));
    target.let_go();
    let written = writer.stop();
    reaches(written, "deleted rows", || cleaned(&relay));
    assert_eq!((stored::count(&mut app, "events"), relay.published()), (0, written));
}

over_each!(young_and_locked_rows_stay: postgres + mariadb, mysql);
fn young_and_locked_rows_stay(db: Db) {
    let bed = stored::bed(db);
    stored::allow_deletes(&bed);
    let mut relay = stored::relay(&bed, "", "cleanup: {after: 10s, batch_size: 1}");
    relay.checked(0, &["delivered rows of", "by `created_at`"]);
    relay.start_ready();
    let (mut app, mut holder) = (bed.app(), bed.app());
    app.run(
        "INSERT INTO events (seq, id, payload, created_at) VALUES (1, 'locked', '1', '2030-01-01'), \
         (2, 'old', '2', '2030-01-01'), (3, 'young', '3', '2030-01-01')",
    );
    app.run("UPDATE events SET created_at = '2020-01-01' WHERE seq < 3");
    holder.run("BEGIN; UPDATE events SET payload = '0' WHERE seq = 1");
    reaches(1, "deleted rows", || cleaned(&relay));
    assert_eq!(app.text("SELECT min(id) FROM events WHERE seq < 3"), "locked");
    holder.commit();
    reaches(2, "deleted rows", || cleaned(&relay));
    assert_eq!(
        (
            app.text("SELECT min(id) FROM events"),
            stored::count(&mut app, "events")
        ),
        ("young".to_owned(), 1)
    );
    assert_eq!(relay.metric("tailpost_cleanup_failures_total", &[]), 0.0);
}

over_each!(rows_from_before_the_first_start_are_deleted_only_if_published_or_given_up: postgres + mysql, mariadb);
fn rows_from_before_the_first_start_are_deleted_only_if_published_or_given_up(db: Db) {
    let bed = stored::bed(db);
    stored::allow_deletes(&bed);
    let mut app = bed.app();
    stored::insert(&mut app, 0..300);
    let mut relay = stored::relay(&bed, "latest", "cleanup: {after: 0s}");
    relay.checked(0, &["warn  clean-up", "would delete unpublished"]);
    relay.start();
    relay.wait_halted(&["rows from before this first start", "delete_unpublished"]);
    assert_eq!((stored::count(&mut app, "events"), relay.checkpoint()), (300, None));
    relay.rewrite(&bed.fill(&stored::pipeline(&bed, "{backfill: true}", "cleanup: {after: 0s}")));
    relay.start_ready();
    reaches(300, "deleted rows", || cleaned(&relay));
    stored::account(300, bed.reader(&["events"]).all()).assert_exact();
}

/// Adds `cleanup` to a pipeline that has run without it. `change` chooses the checkpoint's store.
fn added_later(db: Db, change: impl Fn(String) -> String) {
    let bed = stored::bed(db);
    stored::allow_deletes(&bed);
    let mut app = bed.app();
    stored::insert(&mut app, 0..3);
    let with = |cleanup: &str| change(stored::pipeline(&bed, "latest", cleanup));
    let mut relay = bed.relay(&with(""));
    relay.run_once();
    let refuses = |relay: &mut Relay, pipeline: &str, table: &str| {
        relay.rewrite(&bed.fill(pipeline));
        let texts = [
            &*format!("{table}`, so that table may have"),
            "delete_unpublished: true",
        ];
        if relay.checkpoint().is_some() {
            relay.checked(1, &texts);
        }
        relay.start();
        relay.wait_halted(&texts);
    };
    let guarded = with("cleanup: {after: 0s}");
    refuses(&mut relay, &guarded, "events");
    assert_eq!(stored::count(&mut app, "events"), 3);

    relay.rewrite(&bed.fill(&with("cleanup: {after: 0s, delete_unpublished: true}")));
    stored::insert(&mut app, 3..4);
    relay.run_once();
    relay.rewrite(&bed.fill(&guarded));
    relay.start_ready();
    reaches(4, "deleted rows", || cleaned(&relay));
    relay.stop();
    refuses(
        &mut relay,
        &guarded.replace(".events]", ".events, <schema>.more]"),
        "more",
    );
}

over_each!(a_clean_up_that_is_added_later_needs_the_operators_word: postgres + mysql, mariadb);
fn a_clean_up_that_is_added_later_needs_the_operators_word(db: Db) {
    added_later(db, |pipeline| pipeline);
}

#[test]
fn a_clean_up_that_is_added_later_needs_the_operators_word_with_exactly_once_too() {
    added_later(Db::Postgres, |pipeline| {
        pipeline.replace("id: k1,", "id: k1, exactly_once: true,")
            + "  checkpoint: {type: kafka, config: {topic: '<name>.positions', replication_factor: 1}}\n"
    });
}

#[test]
fn check_tells_of_a_missing_privilege_or_time_column() {
    let bed = stored::bed(Db::Mysql);
    stored::relay(&bed, "", "cleanup: {after: 1h}").checked(1, &["FAIL  clean-up: run GRANT SELECT, DELETE ON"]);
    stored::relay(&bed, "", "cleanup: {after: 1h, column: at}").checked(1, &["has no column `at`", "cleanup.column"]);
    stored::relay(&bed, "", "cleanup: {after: 1h, column: id}").checked(1, &["is neither a time nor an integer"]);
}

#[test]
fn an_old_partition_is_dropped_once_its_rows_are_delivered() {
    let bed = Bed::new(Db::Postgres);
    let mut app = bed.app();
    app.run(
        "CREATE TABLE events (id text, payload text, created_at timestamptz, PRIMARY KEY (id, created_at)) \
           PARTITION BY RANGE (created_at); \
         CREATE TABLE past PARTITION OF events FOR VALUES FROM (MINVALUE) TO ('2021-01-01'); \
         CREATE TABLE present PARTITION OF events FOR VALUES FROM ('2021-01-01') TO (MAXVALUE)",
    );
    let target = Target::new(|_, _| Answer::Hold);
    let mut relay = stored::relay_to(&bed, &target, "", "cleanup: {after: 1s, drop_partitions: true}");
    relay.checked(
        0,
        &["partitions of `public.events` are dropped by `created_at`; 1 are old now"],
    );
    relay.run_once();
    app.run("INSERT INTO events VALUES ('a', '1', '2020-06-01'), ('b', '2', '2022-06-01')");
    relay.start_ready();
    target.wait(1);
    // The clean-up has found the partition, and waits for the position.
    let waits = "pg_stat_activity WHERE datname = current_database() AND query LIKE 'SELECT pg_current_wal_insert%'";
    let Bed::Postgres(postgres) = &bed else {
        panic!("PostgreSQL")
    };
    let mut admin = crate::support::app::App::Postgres(Box::new(postgres.admin()));
    eventually(DEADLINE, "a waiting clean-up", || stored::count(&mut admin, waits) == 1);
    assert_eq!(stored::count(&mut app, "events"), 2);
    target.behave(|_, _| Answer::Status(200));
    target.let_go();
    relay.wait_log("old partition dropped");
    let left = (
        stored::count(&mut app, "events"),
        stored::count(&mut app, "pg_class WHERE relname = 'past'"),
    );
    assert_eq!((left, relay.published()), ((1, 0), 2));
}
