//! Synchronous replication: tailpost never stands in for a standby, and publishes nothing that still waits for one.

use std::thread;

use crate::support::mysql::Script;
use crate::support::mysql::binlog::{Binlog, insert, over_each_binlog};
use crate::support::server::OwnServer;
use crate::support::{ANY_OUTBOX, DEADLINE, Emit, OUTBOX, TestBed, eventually, variable};

fn set_standby_names(bed: &TestBed, names: &str) {
    let mut admin = bed.admin();
    admin
        .batch_execute(&format!("ALTER SYSTEM SET synchronous_standby_names = '{names}'"))
        .unwrap();
    admin.batch_execute("SELECT pg_reload_conf()").unwrap();
    // The checkpointer announces the setting to all sessions.
    eventually(DEADLINE, "the setting holds", || {
        admin
            .query_one("SHOW synchronous_standby_names", &[])
            .unwrap()
            .get::<_, &str>(0)
            == names
    });
    admin.batch_execute("CHECKPOINT").unwrap();
}

fn waiting_commits(bed: &TestBed) -> i64 {
    let sql = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
    bed.admin().query_one(sql, &[]).unwrap().get(0)
}

#[test]
fn tailpost_never_acts_as_a_synchronous_standby_and_its_slot_still_advances() {
    // Only the application's commit below asks for a standby, so that a failing test can clean up.
    let server = OwnServer::postgres("-c max_slot_wal_keep_size=64MB -c synchronous_commit=local");
    let bed = TestBed::on(server.addresses(), &variable("TAILPOST_TEST_KAFKA"));
    bed.run("CREATE TABLE orders (id int)");
    let mut relay = bed.relay(OUTBOX);
    for names in ["*", "ANY 1 (*)", "node1, TailPost"] {
        relay.start_ready();
        set_standby_names(&bed, names);
        let mut app = bed.app();
        let commit = thread::spawn(move || {
            app.batch_execute("SET synchronous_commit = on; INSERT INTO orders DEFAULT VALUES")
                .unwrap();
        });
        eventually(DEADLINE, "the commit waits", || waiting_commits(&bed) == 1);
        bed.app().emit("outbox", r#"{"payload": 1}"#);
        relay.wait_published(1);
        let end = bed.log_end();
        relay.checked(0, &["synchronous_standby_names = 'ANY 1 (node1, node2)'"]);
        relay.wait_log("also matches tailpost");
        if names == "*" {
            // Write enough WAL to make the running pipeline confirm its position.
            bed.app().emit("other", &"x".repeat(9 << 20));
            eventually(DEADLINE, "the slot moves", || bed.confirmed() >= Some(end));
            bed.app().emit("outbox", r#"{"payload": 2}"#);
            relay.wait_published(2);
            assert_eq!(relay.metric("tailpost_restarts_total", &[]), 0.0);
        }
        relay.stop();
        assert_eq!(bed.confirmed(), relay.saved().map(|saved| saved.base), "{names}");
        assert_eq!(waiting_commits(&bed), 1, "{names}: no standby has the commit");
        set_standby_names(&bed, "");
        commit.join().unwrap();
    }
    assert_eq!(bed.values(4), ["1", "2", "1", "1"]);
}

#[test]
fn with_synchronous_standbys_a_failing_walsender_halts_the_pipeline_after_its_last_event() {
    let server = OwnServer::postgres("-c synchronous_commit=local -c synchronous_standby_names=away");
    let bed = TestBed::on(server.addresses(), &variable("TAILPOST_TEST_KAFKA"));
    bed.run("CREATE TABLE o (id serial PRIMARY KEY, aggregate_id text DEFAULT 'k', payload text)");
    let mut relay = bed.outboxes("public.o");
    relay.run_once();
    let (insert, publication) = ("INSERT INTO o (payload) VALUES", &bed.publication);
    for statement in [
        format!("{insert} ('1')"),
        format!("DROP PUBLICATION {publication}"),
        format!("{insert} ('2')"),
        format!("CREATE PUBLICATION {publication} FOR TABLE o"),
    ] {
        bed.admin().batch_execute(&statement).unwrap();
    }
    relay.start();
    relay.wait_halted(&["--refill"]);
    assert_eq!(bed.values(1), ["1"]);
}

#[test]
fn an_event_waits_as_long_as_its_commit_waits_for_a_standby() {
    let server = OwnServer::postgres("-c synchronous_commit=local");
    let bed = TestBed::on(server.addresses(), &variable("TAILPOST_TEST_KAFKA"));
    let mut relay = bed.relay(OUTBOX);
    relay.run_once();
    set_standby_names(&bed, "absent");
    bed.app().emit("outbox", r#"{"payload": 1}"#);
    let mut app = bed.app();
    let commit = thread::spawn(move || {
        app.batch_execute("SET synchronous_commit = on").unwrap();
        app.emit("outbox", r#"{"payload": 2}"#)
    });
    eventually(DEADLINE, "the commit waits", || waiting_commits(&bed) == 1);
    bed.app().emit("outbox", r#"{"payload": 3}"#);
    relay.start();
    relay.wait_not_ready("waits for a synchronous standby");
    relay.wait_published(1);
    assert_eq!(bed.values(1), ["1"]);
    set_standby_names(&bed, "");
    commit.join().unwrap();
    assert_eq!(bed.values(3), ["1", "2", "3"]);
    relay.wait_ready();
}

#[test]
#[ignore = "make test-all"]
fn a_paused_pipeline_does_not_block_synchronous_commits_if_a_real_standby_exists() {
    let server = OwnServer::postgres("-c synchronous_commit=local");
    let bed = TestBed::on(server.addresses(), &variable("TAILPOST_TEST_KAFKA"));
    let mut relay = bed.relay(OUTBOX);
    relay.start_ready();
    bed.wait_confirmed_to_the_end();
    let _standby = OwnServer::standby_of(&server, "");
    set_standby_names(&bed, "*");
    assert_eq!(
        crate::support::cli::tailpost(["pause", "--http", &relay.http()]).code,
        0
    );
    let mut app = bed.app();
    app.batch_execute("SET synchronous_commit = on").unwrap();
    let commit = thread::spawn(move || app.emit("outbox", r#"{"payload": 1}"#));
    eventually(DEADLINE, "the commit returns", || commit.is_finished());
}

over_each_binlog!(an_event_waits_as_long_as_its_commit_waits_for_a_replica: gtids, #[ignore] files, #[ignore] mariadb);
fn an_event_waits_as_long_as_its_commit_waits_for_a_replica(binlog: Binlog) {
    let (plugin, prefix) = match binlog {
        Binlog::Mariadb => ("", "GLOBAL rpl_semi_sync_master"),
        _ => ("--plugin-load-add=semisync_source.so", "GLOBAL rpl_semi_sync_source"),
    };
    let (bed, _server) = binlog.own_with(plugin);
    let mut relay = bed.relay(ANY_OUTBOX);
    for (payload, wait_point) in [(1, "AFTER_SYNC"), (3, "AFTER_COMMIT")] {
        insert(&bed, payload);
        bed.run(&format!(
            "SET {prefix}_timeout = 100000, {prefix}_wait_point = {wait_point}, {prefix}_enabled = ON"
        ));
        relay.start_ready();
        relay.wait_published(1);
        thread::scope(|scope| {
            let mut app = bed.app();
            let commit = scope.spawn(move || {
                app.run(&format!("INSERT INTO outbox (payload) VALUES ({})", payload + 1))
                    .unwrap();
            });
            eventually(DEADLINE, "the event is held or published", || {
                relay.count_log("waits for a semi-synchronous replica") > 0 || relay.published() > 1
            });
            let seen = (relay.published(), commit.is_finished());
            bed.run(&format!("SET {prefix}_enabled = OFF"));
            assert_eq!(seen, (1, false), "{wait_point}");
        });
        relay.wait_published(2);
        relay.wait_ready();
        relay.stop();
    }
    assert_eq!(bed.values(4), ["1", "2", "3", "4"]);
}
