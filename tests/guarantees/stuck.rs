//! A sink accepts nothing for a while, with events in flight and more to come. The source's connection survives or is
//! closed cleanly. Nothing is lost or repeated.

use std::collections::BTreeSet;

use rustix::process::Signal;

use crate::support::beds::mysql::MysqlBed;
use crate::support::load::{Load, Plan};
use crate::support::relay::Relay;
use crate::support::server::{NO_ELECTION, OwnServer, Postgres};
use crate::support::{ANY_OUTBOX, Bed, DEADLINE, Db, EditText, Event, TestBed, eventually, heavy, over_each};

const PLAN: Plan = Plan {
    connections: 2,
    keys: 100,
    messages: 5000,
    batch: 20,
};

/// A pipeline whose in-flight window holds this many events.
fn with_room(events: u64, more: &str) -> String {
    format!("{ANY_OUTBOX}  delivery: {{max_in_flight_events: {events}{more}}}\n")
}

/// Waits until the whole load is written and the in-flight window is full.
fn wait_stuck(relay: &Relay, load: &Load, events: u64) {
    eventually(DEADLINE, "all written", || load.committed() >= PLAN.messages);
    eventually(DEADLINE, "as much in flight as may be", || {
        relay.metric("tailpost_in_flight_events", &[]) >= events as f64
    });
}

#[test]
fn the_source_stays_connected_while_a_broker_is_frozen_beyond_wal_sender_timeout() {
    let _alone = heavy();
    let broker = OwnServer::kafka(NO_ELECTION);
    let bed = TestBed::on(Postgres::shared(), &broker.brokers());
    bed.kafka.create_topic(&bed.events(), 4, &[]);
    let timeout_s = 5;
    let impatient = format!("<dsn>?options=-c%20wal_sender_timeout%3D{timeout_s}s");
    let source = format!("id: src1, dsn: '{impatient}', slot: <slot>, publication: <publication>");
    let mut relay = bed.relay(&with_room(500, "").edit("<source>", &source));
    relay.start();
    relay.wait_ready();
    let walsender = bed.active_pid().expect("the slot is in use");
    let load = Load::start_held(&bed, PLAN);
    load.allow(1000);
    eventually(DEADLINE, "some published", || relay.published() > 0);
    let frozen = broker.freeze();
    load.allow(PLAN.messages);
    wait_stuck(&relay, &load, 500);
    // The relay sends one status update a second, so each update that the server records is another second of waiting.
    let mut admin = bed.admin();
    let mut replies = BTreeSet::new();
    eventually(DEADLINE, "status updates for longer than the timeout", || {
        let row = admin
            .query_opt(
                "SELECT reply_time::text FROM pg_stat_replication WHERE pid = $1",
                &[&walsender],
            )
            .unwrap();
        replies.insert(row.expect("the same connection").get::<_, Option<String>>(0));
        replies.len() > timeout_s + 3
    });
    frozen.thaw();
    let committed = load.finish();
    relay.wait_published(committed.count());
    assert_eq!(bed.active_pid(), Some(walsender));
    assert_eq!(relay.metric("tailpost_restarts_total", &[]), 0.0, "{}", relay.log());
    committed.account(bed.reader(&["events"]).all()).assert_exact();
}

over_each!(the_source_stays_connected_while_a_broker_is_frozen_beyond_net_write_timeout:
    #[ignore] mariadb, #[ignore] mysql);
fn the_source_stays_connected_while_a_broker_is_frozen_beyond_net_write_timeout(db: Db) {
    let _alone = heavy();
    let flavor = db.flavor().expect("a binlog");
    let (server, broker) = (
        OwnServer::mysql(flavor, "--net-write-timeout=2"),
        OwnServer::kafka(NO_ELECTION),
    );
    let bed = MysqlBed::with(flavor, Some(&server), &broker.brokers());
    let mut relay = bed.relay(&with_room(10, ""));
    relay.start();
    relay.wait_ready();
    let reading = bed.dump_of(&relay).expect("the binlog is read");
    let mut app = bed.door.open().unwrap();
    app.emit(&Event::of("{}"));
    relay.wait_published(1);
    let frozen = broker.freeze();
    // More than all buffers on the way hold, so that the server must wait.
    let large = Event::of(format!("\"{}\"", "x".repeat(500_000)));
    for _ in 0..20 {
        app.emit_all(&vec![large.clone(); 3]).unwrap();
    }
    eventually(DEADLINE, "as much in flight as may be", || {
        relay.metric("tailpost_in_flight_events", &[]) >= 10.0
    });
    // Only the relay asks this server for the end of its log, every four seconds.
    let listings = || -> u64 {
        let row: Option<(String, u64)> = bed
            .admin()
            .query_first("SHOW GLOBAL STATUS LIKE 'Com_show_binlogs'")
            .unwrap();
        row.expect("a counter").1
    };
    let before = listings();
    eventually(DEADLINE, "questions for longer than the timeout", || {
        listings() > before + 1
    });
    assert_eq!(bed.dump_of(&relay), Some(reading));
    frozen.thaw();
    relay.wait_published(61);
    assert_eq!(bed.dump_of(&relay), Some(reading));
    assert_eq!(relay.metric("tailpost_restarts_total", &[]), 0.0, "{}", relay.log());
    bed.reader(&["events"]).exactly(61);
}

over_each!(stall_timeout_closes_the_source_connection_until_the_stuck_sink_recovers:
    postgres, #[ignore] mysql, #[ignore] mariadb, #[ignore] mongodb);
fn stall_timeout_closes_the_source_connection_until_the_stuck_sink_recovers(db: Db) {
    let broker = OwnServer::kafka(NO_ELECTION);
    let bed = Bed::with(db, None, Some(&broker));
    bed.kafka.create_topic(&bed.events(), 4, &[]);
    let mut relay = bed.relay(&with_room(200, ", stall_timeout: 1s"));
    relay.start();
    relay.wait_ready();
    let load = Load::start_held(&bed, PLAN);
    load.allow(1000);
    // On a busy machine the first events can stall for a second too, so only later lines count.
    relay.wait_published(1000);
    relay.wait_ready();
    let closed = "connection closed until there is room";
    let before = relay.count_log(closed);
    let frozen = broker.freeze();
    load.allow(PLAN.messages);
    eventually(DEADLINE, "the connection is closed", || {
        relay.count_log(closed) > before
    });
    let said = relay.wait_log(closed);
    assert!(said.contains("nothing could be handed over"), "{said}");
    relay.wait_not_ready("nothing could be handed over");
    eventually(DEADLINE, "nobody reads the log", || bed.reader_of(&relay).is_none());
    wait_stuck(&relay, &load, 200);
    assert_eq!(relay.count_log(closed), before + 1, "{}", relay.log());
    frozen.thaw();
    relay.wait_ready();
    let committed = load.finish();
    relay.wait_published(committed.count());
    committed.account(bed.reader(&["events"]).all()).assert_exact();
}

over_each!(with_a_stuck_sink_sigterm_exits_after_drain_timeout_or_at_a_second_sigterm:
    postgres, #[ignore] mysql, #[ignore] mariadb, #[ignore] mongodb);
fn with_a_stuck_sink_sigterm_exits_after_drain_timeout_or_at_a_second_sigterm(db: Db) {
    let broker = OwnServer::kafka(NO_ELECTION);
    let bed = Bed::with(db, None, Some(&broker));
    bed.kafka.create_topic(&bed.events(), 4, &[]);
    let mut relay = bed.relay(&with_room(200, ", drain_timeout: 1s"));
    relay.start();
    relay.wait_ready();
    let load = Load::start_held(&bed, PLAN);
    load.allow(1000);
    eventually(DEADLINE, "some published", || relay.published() > 0);
    let frozen = broker.freeze();
    load.allow(PLAN.messages);
    wait_stuck(&relay, &load, 200);
    let committed = load.finish();
    relay.sigterm();
    assert_eq!(relay.wait_exit(DEADLINE), 0, "{}", relay.log());
    assert_eq!(relay.count_log("drain_timeout expired"), 1, "{}", relay.log());
    assert_eq!(bed.reader_of(&relay), None);

    relay.rewrite(&bed.fill(&with_room(200, ", drain_timeout: 10m")));
    relay.start();
    relay.wait_ready();
    // The new run has no metadata for the topic yet, so all its records wait.
    eventually(DEADLINE, "events in flight", || {
        relay.metric("tailpost_in_flight_events", &[]) > 0.0
    });
    relay.sigterm();
    relay.wait_not_ready("draining");
    // Signals within the first second count as the first one.
    eventually(DEADLINE, "a later signal ends it", || {
        !relay.signal_unless_ended(Signal::TERM)
    });
    assert_eq!(relay.wait_exit(DEADLINE), 1);
    assert_eq!(relay.count_log("stopped at once"), 1, "{}", relay.log());

    frozen.thaw();
    relay.start_with(&["--once"]);
    assert_eq!(relay.wait_exit(DEADLINE), 0, "{}", relay.log());
    // Records that were in the broker's sockets when it was frozen may arrive twice.
    committed.account(bed.reader(&["events"]).all()).assert_sound();
}
