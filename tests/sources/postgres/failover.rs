//! A standby is promoted. If it has the synchronised slot, the pipeline continues without loss. If not, the pipeline
//! says why it cannot continue.

use std::collections::BTreeSet;
use std::thread::{self, JoinHandle};

use postgres::Client;
use rustix::process::Signal;
use serde_json::Value;

use crate::support::cli::tailpost;
use crate::support::faults::proxy::Proxy;
use crate::support::postgres::connect;
use crate::support::relay::{COMPARE_INTERVAL, Relay};
use crate::support::server::{OwnServer, Postgres};
use crate::support::{DEADLINE, EditText, Emit, OUTBOX, TestBed, eventually, found, variable};

const STANDBY: &str = "-c hot_standby_feedback=on -c sync_replication_slots=on";

/// A primary with a standby, and a pipeline that knows both.
pub(crate) struct Pair {
    primary: OwnServer,
    standby: OwnServer,
    pub(crate) bed: TestBed,
}

impl Pair {
    /// Servers that can synchronise slots. The host's own version may be too old for that.
    pub(crate) fn in_step() -> Self {
        let kind = std::env::var("TAILPOST_TEST_PG_FAILOVER_KIND").unwrap_or_else(|_| "pg17".to_owned());
        Self::of(OwnServer::start(&kind, &[]), STANDBY)
    }

    fn of(primary: OwnServer, standby: &str) -> Self {
        let bed = TestBed::on(primary.addresses(), &variable("TAILPOST_TEST_KAFKA"));
        let standby = OwnServer::standby_of(&primary, standby);
        Self { primary, standby, bed }
    }

    /// The standby's URLs, with the bed's database.
    pub(crate) fn other(&self) -> Postgres {
        self.standby.addresses().in_database(&self.bed.name)
    }

    /// A pipeline with both servers in its DSN, the primary first.
    fn pipeline(&self) -> String {
        let host = |url: &str| url.rsplit(['@', '/']).nth(1).expect("a host").to_owned();
        let (first, second) = (host(&self.bed.postgres.url), host(&self.other().url));
        let both = self.bed.postgres.url.edit(&first, &format!("{first},{second}"));
        OUTBOX.edit("<dsn>", &both)
    }

    pub(crate) fn started(&self) -> Relay {
        let mut relay = self.bed.relay(&self.pipeline());
        relay.start();
        relay.wait_ready();
        relay
    }

    /// Makes the primary hold each event back until the standby has it.
    fn relay_what_the_standby_has(&self) {
        let slot = self.standby.standby_slot();
        let mut admin = self.bed.admin();
        let statement = format!("ALTER SYSTEM SET synchronized_standby_slots = '{slot}'");
        admin.batch_execute(&statement).unwrap();
        admin.execute("SELECT pg_reload_conf()", &[]).unwrap();
    }

    /// Waits until the slot is usable after a promotion. For that, the primary's slot must have moved past what the
    /// standby needs.
    pub(crate) fn wait_in_step(&self) {
        self.wait_until_synchronised(self.bed.admin(), || connect(&self.other().admin_url));
    }

    fn wait_until_synchronised(&self, mut primary: Client, connect_to_standby: impl Fn() -> Client) {
        let ready = "SELECT synced AND NOT temporary AND invalidation_reason IS NULL FROM pg_replication_slots WHERE slot_name = $1";
        eventually(DEADLINE, "the slot in step on the standby", || {
            primary.emit("noise", "moves the slot");
            primary.execute("SELECT pg_log_standby_snapshot()", &[]).unwrap();
            // A new connection wakes the server, which otherwise restarts a failed synchronisation only after a minute.
            let row = connect_to_standby().query_opt(ready, &[&self.bed.slot]).unwrap();
            row.is_some_and(|row| row.get(0))
        });
    }

    /// Waits until the standby has replayed all that the primary has written.
    pub(crate) fn wait_replicated(&self) {
        let end = self.bed.log_end().to_string();
        let mut standby = connect(&self.other().admin_url);
        eventually(DEADLINE, &format!("replicated up to {end}"), || {
            let replayed = standby.query_one("SELECT pg_last_wal_replay_lsn() >= $1::text::pg_lsn", &[&end]);
            replayed.unwrap().get(0)
        });
    }

    /// Stops the standby from receiving the primary's later writes.
    pub(crate) fn cut_off(&self) {
        let mut standby = connect(&self.other().admin_url);
        standby.batch_execute("ALTER SYSTEM SET primary_conninfo = ''").unwrap();
        standby.execute("SELECT pg_reload_conf()", &[]).unwrap();
        eventually(DEADLINE, "the standby cut off", || {
            let receivers = standby.query_one("SELECT count(*) FROM pg_stat_wal_receiver", &[]);
            receivers.unwrap().get::<_, i64>(0) == 0
        });
    }

    /// Kills the primary and promotes the standby. Returns a connection of the application to the new primary.
    pub(crate) fn fail_over(&self) -> Client {
        self.primary.kill();
        let mut standby = connect(&self.other().admin_url);
        let promoted: bool = standby.query_one("SELECT pg_promote()", &[]).unwrap().get(0);
        assert!(promoted);
        connect(&self.other().app_url)
    }
}

/// A planned switch-over: a clean stop and a promotion. Then the old primary follows the new one.
fn switch_over(old: &OwnServer, new: &OwnServer) {
    let (mut on_old, mut on_new) = (connect(&old.addresses().admin_url), connect(&new.addresses().admin_url));
    let folder: String = on_old.query_one("SHOW data_directory", &[]).unwrap().get(0);
    let slot: String = on_new.query_one("SHOW primary_slot_name", &[]).unwrap().get(0);
    let port = new.variable("TAILPOST_TEST_PG_PORT");
    for setting in [
        format!("primary_conninfo = 'host=127.0.0.1 port={port} user=postgres password=postgres-pw dbname=outbox'"),
        format!("primary_slot_name = '{slot}'"),
    ] {
        on_old.batch_execute(&format!("ALTER SYSTEM SET {setting}")).unwrap();
    }
    old.down();
    on_new.execute("SELECT pg_promote()", &[]).unwrap();
    on_new
        .execute("SELECT pg_create_physical_replication_slot($1, true)", &[&slot])
        .unwrap();
    std::fs::write(format!("{folder}/standby.signal"), "").unwrap();
    old.up();
    let mut on_old = connect(&old.addresses().admin_url);
    on_old.execute("SELECT pg_drop_replication_slot($1)", &[&slot]).unwrap();
}

fn payload(connection: u64, number: u64) -> String {
    format!(r#"{{"aggregate_id": "{connection}", "payload": {{"c": {connection}, "n": {number}}}}}"#)
}

/// Writes events until the server is gone. Each transaction also stores its event's number in a table.
fn write_until_the_end(url: &str, connection: u64) -> JoinHandle<u64> {
    let mut app = connect(url);
    thread::spawn(move || {
        for number in 0.. {
            let written = app.transaction().and_then(|mut transaction| {
                let (key, counted) = (connection as i64, number as i64);
                transaction.execute("INSERT INTO written VALUES ($1, $2)", &[&key, &counted])?;
                transaction.emit_all("outbox", &[payload(connection, number)])?;
                transaction.commit()
            });
            if written.is_err() {
                return number;
            }
        }
        unreachable!("the server ends it")
    })
}

#[test]
#[ignore = "make test-all"]
fn a_promotion_under_load_with_a_synchronised_slot_delivers_each_event_once() {
    let pair = Pair::in_step();
    let bed = &pair.bed;
    bed.app()
        .batch_execute("CREATE TABLE written (c bigint, n bigint, PRIMARY KEY (c, n))")
        .unwrap();
    bed.kafka.create_topic(&bed.events(), 3, &[]);
    let mut relay = pair.started();
    pair.relay_what_the_standby_has();
    pair.wait_in_step();
    let checked = tailpost(["check".as_ref(), relay.pipeline_file().as_os_str()]);
    for good in [
        "has failover enabled, so standbys can synchronise it",
        "`synchronized_standby_slots`",
        "is synchronised to this standby",
    ] {
        assert!(checked.stdout.contains(good), "`{good}`: {}", checked.stdout);
    }

    let writers: Vec<_> = (0..3).map(|c| write_until_the_end(&bed.postgres.app_url, c)).collect();
    relay.wait_published(500);
    let mut app = pair.fail_over();
    let tried: Vec<u64> = writers.into_iter().map(|writer| writer.join().unwrap()).collect();
    // Events that are written before the pipeline is back must arrive too.
    for number in 0..200 {
        app.emit("outbox", &payload(9, number));
    }
    relay.wait_ready();
    let survived = app.query("SELECT c, n FROM written", &[]).unwrap();
    let mut expected: BTreeSet<(u64, u64)> = survived
        .iter()
        .map(|row| (row.get::<_, i64>(0) as u64, row.get::<_, i64>(1) as u64))
        .collect();
    assert!(expected.len() >= 500, "{} of {tried:?}", expected.len());
    expected.extend((0..200).map(|number| (9, number)));
    let mut reader = bed.reader(&["events"]);
    let records = reader.exactly(expected.len());
    let found: Vec<(u64, u64)> = records
        .iter()
        .map(|record| {
            let value: Value = serde_json::from_slice(record.value.as_ref().unwrap()).unwrap();
            (value["c"].as_u64().unwrap(), value["n"].as_u64().unwrap())
        })
        .collect();
    // The number of records equals the size of the set, so each event arrived once.
    assert_eq!(found.iter().copied().collect::<BTreeSet<_>>(), expected);
    for connection in [0, 1, 2, 9] {
        let of_key = found.iter().filter(|(c, _)| *c == connection);
        assert!(of_key.clone().is_sorted(), "the order of key {connection}");
    }
    assert_eq!(relay.metric("tailpost_accepted_gaps_total", &[]), 0.0);

    // The old primary comes back, still as a primary, and is the first server in the DSN.
    pair.primary.up();
    let mut old = bed.app();
    old.emit("outbox", &payload(99, 0));
    let mut admin = connect(&pair.other().admin_url);
    let end = "SELECT pg_terminate_backend(active_pid) FROM pg_replication_slots WHERE slot_name = $1";
    admin.execute(end, &[&bed.slot]).unwrap();
    app.emit("outbox", &payload(9, 200));
    reader.exactly(expected.len() + 1);
    assert_eq!(relay.saved().map(|saved| saved.timeline), Some(2));
    // The pipeline refuses to continue on the old primary alone, even with `--accept-gap`.
    relay.sigterm();
    assert_eq!(relay.wait_exit(DEADLINE), 0);
    relay.rewrite(&bed.fill(OUTBOX));
    for word in [&[][..], &["--accept-gap"]] {
        relay.start_with(word);
        relay.wait_halted(&["timeline 1, older than", "on timeline 2"]);
    }
    reader.exactly(expected.len() + 1);
}

#[test]
#[ignore = "make test-all"]
fn a_promotion_under_load_sends_no_commit_that_waited_for_the_synchronous_standby() {
    let pair = Pair::of(OwnServer::start("pg18", &[]), STANDBY);
    let (bed, mut admin) = (&pair.bed, pair.bed.admin());
    bed.run("CREATE TABLE written (c bigint, n bigint, PRIMARY KEY (c, n))");
    bed.kafka.create_topic(&bed.events(), 3, &[]);
    let standby = "SELECT quote_ident(application_name) FROM pg_stat_replication";
    let standby: String = admin.query_one(standby, &[]).unwrap().get(0);
    let setting = format!("ALTER SYSTEM SET synchronous_standby_names = '{standby}'");
    admin.batch_execute(&setting).unwrap();
    admin.execute("SELECT pg_reload_conf()", &[]).unwrap();
    let mut relay = pair.started();
    pair.wait_in_step();
    let writers: Vec<_> = (0..8).map(|c| write_until_the_end(&bed.postgres.app_url, c)).collect();
    relay.wait_published(1000);
    pair.standby.down();
    relay.wait_not_ready("waits for a synchronous standby");
    pair.standby.up();
    relay.wait_ready();
    relay.wait_published(relay.published() + 1000);
    pair.standby.down();
    relay.wait_not_ready("waits for a synchronous standby");
    pair.primary.kill();
    pair.standby.up();
    let mut on_standby = connect(&pair.other().admin_url);
    on_standby.execute("SELECT pg_promote()", &[]).unwrap();
    let tried: u64 = writers.into_iter().map(|writer| writer.join().unwrap() + 1).sum();
    let mut app = connect(&pair.other().app_url);
    app.execute("INSERT INTO written VALUES (9, 0)", &[]).unwrap();
    app.emit("outbox", &payload(9, 0));
    let survived = app.query("SELECT c, n FROM written", &[]).unwrap();
    let expected = BTreeSet::from_iter(survived.iter().map(|row| (row.get::<_, i64>(0), row.get::<_, i64>(1))));
    assert!((expected.len() as u64) < tried, "the promotion has undone no commit");
    let mut reader = bed.reader(&["events"]);
    let found = reader.exactly(expected.len()).iter().map(|record| {
        let value: Value = serde_json::from_slice(record.value.as_ref().unwrap()).unwrap();
        (value["c"].as_i64().unwrap(), value["n"].as_i64().unwrap())
    });
    assert_eq!(BTreeSet::from_iter(found), expected);
}

#[test]
#[ignore = "make test-all"]
fn the_comparison_of_rows_goes_on_after_a_promotion_and_reports_only_a_hidden_row() {
    const INSERT: &str = "INSERT INTO events (aggregate_id, payload) VALUES ('k', '1')";
    let pair = Pair::in_step();
    let bed = &pair.bed;
    bed.run("CREATE TABLE events (id bigserial PRIMARY KEY, aggregate_id text, payload text)");
    let pipeline = pair.pipeline().edit("prefixes: [outbox]", "tables: [public.events]");
    let mut relay = bed.relay(&pipeline).env(COMPARE_INTERVAL, "100");
    relay.start_ready();
    pair.relay_what_the_standby_has();
    pair.wait_in_step();
    let mut old = bed.app();
    let writer = thread::spawn(move || while old.batch_execute(INSERT).is_ok() {});
    relay.wait_published(500);
    let mut app = pair.fail_over();
    writer.join().unwrap();
    (0..200).for_each(|_| app.batch_execute(INSERT).unwrap());
    let rows: i64 = app.query_one("SELECT count(*) FROM events", &[]).unwrap().get(0);
    bed.reader(&["events"]).exactly(rows as usize);
    relay.wait_ready();
    let hide = format!(
        "ALTER PUBLICATION <publication> DROP TABLE events; {INSERT}; ALTER PUBLICATION <publication> ADD TABLE events"
    );
    connect(&pair.other().admin_url)
        .batch_execute(&bed.fill(&hide))
        .unwrap();
    relay.wait_halted(&["the log lacks 1 row of"]);
}

#[test]
#[ignore = "make test-all"]
fn after_a_switch_over_the_slot_of_the_former_primary_is_named_and_never_read() {
    let kind = std::env::var("TAILPOST_TEST_PG_FAILOVER_KIND").unwrap_or_else(|_| "pg17".to_owned());
    let pair = Pair::of(OwnServer::start(&kind, &[("OPTS", STANDBY)]), STANDBY);
    let (bed, second) = (&pair.bed, pair.other());
    let mut relay = bed.relay(&(pair.pipeline() + "  restart: {max_delay: 1s}\n"));
    relay.start_ready();
    pair.wait_in_step();
    let drop_slot = format!("SELECT pg_drop_replication_slot('{}')", bed.slot);
    let publish = |url: &str, number: usize| {
        connect(url).emit("outbox", &payload(0, number as u64));
        bed.reader(&["events"]).exactly(number);
    };

    switch_over(&pair.primary, &pair.standby);
    publish(&second.app_url, 1);
    relay.checked(0, &["warn  failover", &drop_slot]);
    pair.standby.down();
    relay.wait_not_ready(&drop_slot);
    pair.standby.up();
    publish(&second.app_url, 2);

    bed.admin().batch_execute(&drop_slot).unwrap();
    pair.wait_until_synchronised(connect(&second.admin_url), || bed.admin());
    relay.checked(0, &["is synchronised to this standby"]);
    switch_over(&pair.standby, &pair.primary);
    publish(&bed.postgres.app_url, 3);
    assert_eq!(relay.metric("tailpost_accepted_gaps_total", &[]), 0.0);
}

#[test]
#[ignore = "make test-all"]
fn a_promoted_standby_that_waits_for_a_missing_slot_is_named_by_check_and_by_the_start() {
    let pair = Pair::in_step();
    // If the server sends something before it begins to wait, the cause is reported only after this timeout.
    let pipeline = pair.pipeline() + "  delivery: {progress_timeout: 5s}\n";
    let mut relay = pair.bed.relay(&pipeline);
    relay.start_ready();
    pair.relay_what_the_standby_has();
    pair.wait_in_step();
    pair.bed.app().emit("outbox", &payload(0, 0));
    relay.wait_settled(1);
    let mut admin = connect(&pair.other().admin_url);
    let mut set_awaited_slots = |slots: &str| {
        let statement = format!("ALTER SYSTEM SET synchronized_standby_slots = '{slots}'");
        admin.batch_execute(&statement).unwrap();
        admin.execute("SELECT pg_reload_conf()", &[]).unwrap();
    };
    set_awaited_slots(&pair.standby.standby_slot());
    pair.fail_over().emit("outbox", &payload(0, 1));
    relay.wait_not_ready("synchronized_standby_slots");
    relay.checked(1, &["FAIL  failover", "which does not exist"]);
    set_awaited_slots("");
    pair.bed.reader(&["events"]).exactly(2);
}

#[test]
#[ignore = "make test-all"]
fn an_unsynchronised_slot_halts_after_a_promotion_until_the_gap_is_accepted() {
    let pair = Pair::of(OwnServer::postgres(""), "");
    let mut relay = pair
        .bed
        .relay(&pair.pipeline().edit("<publication>", "<publication>, failover: false"));
    relay.start();
    relay.wait_ready();
    pair.bed.app().emit("outbox", r#"{"payload": "before"}"#);
    relay.wait_settled(1);
    pair.bed.wait_confirmed_to_the_end();
    let checked = tailpost(["check".as_ref(), relay.pipeline_file().as_os_str()]);
    assert!(checked.stdout.contains("warn  failover"), "{}", checked.stdout);

    let mut app = pair.fail_over();
    relay.wait_halted(&[
        &pair.bed.slot,
        "does not exist on the server that was promoted to timeline 2",
        "was not synchronised",
        "--accept-gap",
        "17",
    ]);
    app.emit("outbox", r#"{"payload": "missed"}"#);
    relay.start_with(&["--accept-gap"]);
    relay.wait_ready();
    relay.wait_log("a gap was accepted by the operator");
    assert_eq!(relay.metric("tailpost_accepted_gaps_total", &[]), 1.0);
    app.emit("outbox", r#"{"payload": "after"}"#);
    relay.wait_settled(1);
    let mut reader = pair.bed.reader(&["events"]);
    let values: Vec<_> = reader.exactly(2).iter().map(|record| record.value_text()).collect();
    assert_eq!(values, [Some(r#""before""#), Some(r#""after""#)]);
}

#[test]
#[ignore = "make test-all"]
fn events_that_the_new_primary_lacks_halt_until_the_gap_is_accepted() {
    let pair = Pair::in_step();
    let mut relay = pair.started();
    pair.wait_in_step();
    pair.cut_off();
    pair.bed.app().emit("outbox", r#"{"payload": "ahead"}"#);
    let mut reader = pair.bed.reader(&["events"]);
    reader.exactly(1);
    let ahead = found(DEADLINE, "the event saved", || {
        let end = relay.saved()?.last_event_end;
        (end.0 > 0).then_some(end)
    });

    let mut app = pair.fail_over();
    app.emit("outbox", r#"{"payload": "on the new primary"}"#);
    let error = relay.wait_halted(&["timeline 1 were read", "to timeline 2 at", "synchronized_standby_slots"]);
    assert!(error.contains(&ahead.to_string()), "{error}");
    relay.start_with(&["--accept-gap"]);
    relay.wait_ready();
    assert_eq!(relay.metric("tailpost_accepted_gaps_total", &[]), 1.0);
    let values: Vec<_> = reader.exactly(2).iter().map(|record| record.value_text()).collect();
    assert_eq!(values, [Some(r#""ahead""#), Some(r#""on the new primary""#)]);
}

#[test]
#[ignore = "make test-all"]
fn an_idle_checkpoint_ahead_of_the_new_primary_is_rewound_without_loss() {
    let pair = Pair::in_step();
    let mut relay = pair.started();
    pair.bed.app().emit("outbox", r#"{"payload": "before"}"#);
    relay.wait_settled(1);
    pair.wait_in_step();
    pair.cut_off();
    let noise = "SELECT pg_logical_emit_message(true, 'noise', repeat('x', 1000000))";
    for _ in 0..5 {
        pair.bed.admin().execute(noise, &[]).unwrap();
    }
    pair.bed.wait_confirmed_to_the_end();
    let idle = relay.saved().unwrap().base;

    let mut app = pair.fail_over();
    let written = app.emit("outbox", r#"{"payload": "in the place of the noise"}"#);
    assert!(written < idle, "{written} lies before {idle}");
    let mut reader = pair.bed.reader(&["events"]);
    let values: Vec<_> = reader.exactly(2).iter().map(|record| record.value_text()).collect();
    assert_eq!(values, [Some(r#""before""#), Some(r#""in the place of the noise""#)]);
    relay.wait_ready();
    assert_eq!(relay.metric("tailpost_accepted_gaps_total", &[]), 0.0);
}

#[test]
#[ignore = "make test-all"]
fn a_wait_for_synchronized_standby_slots_is_reported_and_causes_no_reconnect() {
    let kind = std::env::var("TAILPOST_TEST_PG_FAILOVER_KIND").unwrap_or_else(|_| "pg17".to_owned());
    let server = OwnServer::start(&kind, &[]);
    let bed = TestBed::on(server.addresses(), &variable("TAILPOST_TEST_KAFKA"));
    let mut relay = bed.relay(&format!("{OUTBOX}  delivery: {{progress_timeout: 5s}}\n"));
    relay.start();
    relay.wait_ready();
    let reading = bed.active_pid();
    let mut admin = bed.admin();
    admin
        .execute("SELECT pg_create_physical_replication_slot('absent', true)", &[])
        .unwrap();
    let set = |admin: &mut Client, statement: &str| {
        admin.batch_execute(statement).unwrap();
        admin.execute("SELECT pg_reload_conf()", &[]).unwrap();
    };
    set(&mut admin, "ALTER SYSTEM SET synchronized_standby_slots = 'absent'");
    bed.app().emit("outbox", r#"{"payload": 1}"#);
    relay.wait_not_ready("standbys in synchronized_standby_slots (absent) have received them");
    // The relay checks each second, logs the cause once, and keeps its connection.
    let before: f64 = relay.metric("tailpost_source_lag_bytes", &[]);
    bed.app().emit("outbox", r#"{"payload": 2}"#);
    eventually(DEADLINE, "the monitor has looked again", || {
        relay.metric("tailpost_source_lag_bytes", &[]) > before
    });
    assert_eq!(relay.count_log("sends no changes although"), 1, "{}", relay.log());
    assert_eq!(bed.active_pid(), reading);
    set(&mut admin, "ALTER SYSTEM RESET synchronized_standby_slots");
    relay.wait_settled(2);
    relay.wait_ready();
    assert_eq!(bed.active_pid(), reading);
}

#[test]
#[ignore = "make test-all"]
fn a_frozen_walsender_is_reported_and_the_pipeline_reconnects() {
    let server = OwnServer::postgres("");
    let bed = TestBed::on(server.addresses(), &variable("TAILPOST_TEST_KAFKA"));
    let mut relay = bed.relay(&format!("{OUTBOX}  delivery: {{progress_timeout: 5s}}\n"));
    relay.start();
    relay.wait_ready();
    bed.wait_confirmed_to_the_end();
    let walsender = bed.active_pid().unwrap();
    let still = rustix::process::Pid::from_raw(walsender).unwrap();
    rustix::process::kill_process(still, Signal::STOP).unwrap();
    bed.app().emit("outbox", r#"{"payload": 1}"#);
    relay.wait_log("the cause is unknown");
    // The suspended process still holds the slot.
    relay.wait_not_ready(&format!("active for pid {walsender}"));
    rustix::process::kill_process(still, Signal::CONT).unwrap();
    relay.wait_settled(1);
    relay.wait_ready();
    bed.reader(&["events"]).exactly(1);
}

#[test]
#[ignore = "make test-all"]
fn the_pipeline_waits_while_the_database_address_points_to_a_standby() {
    let primary = OwnServer::postgres("");
    let bed = TestBed::on(primary.addresses(), &variable("TAILPOST_TEST_KAFKA"));
    let standby = OwnServer::standby_of(&primary, "");
    let [primary_at, standby_at] =
        [&primary, &standby].map(|server| format!("127.0.0.1:{}", server.variable("TAILPOST_TEST_PG_PORT")));
    let address = Proxy::start(&standby_at);
    let lead_to = |server: &str| {
        address.forward_to(server);
        address.cut();
        address.heal();
    };
    let mut relay = bed.relay(&OUTBOX.edit("<dsn>", &bed.postgres.url.edit(&primary_at, &address.address())));
    // The address leads to a standby at the first start, while the relay runs, and at a later start.
    for round in 1..=3 {
        if round == 3 {
            relay.stop();
        }
        lead_to(&standby_at);
        if round != 2 {
            relay.start();
        }
        relay.wait_not_ready("is a standby");
        lead_to(&primary_at);
        relay.wait_ready();
        bed.app().emit("outbox", r#"{"payload": 1}"#);
        bed.values(round);
    }
}

#[test]
#[ignore = "make test-all"]
fn check_does_not_take_its_own_connection_for_a_standby() {
    let bed = TestBed::new();
    let mut relay = bed.relay(OUTBOX);
    relay.run_once();
    let output = relay.checked(0, &[]);
    assert!(!output.contains("warn  failover"), "{output}");
}
