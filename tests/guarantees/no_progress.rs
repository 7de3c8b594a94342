//! A pipeline that stands still shows that everywhere, whatever the cause. A harmless state raises no alert.

use std::thread::sleep;
use std::time::{Duration, Instant};

use crate::support::beds::kept_rows;
use crate::support::cli::tailpost;
use crate::support::faults::proxy::Proxy;
use crate::support::relay::Relay;
use crate::support::server::OwnServer;
use crate::support::target::{Answer, Target};
use crate::support::{ANY_OUTBOX, Bed, DEADLINE, Db, EditText, Event, eventually, over_each};

const LARGE: usize = 600_000;
const QUICK_RESTARTS: &str = "  restart: {base_delay: 20ms, max_delay: 20ms}\n";
const IMPATIENT: &str = "  delivery: {progress_timeout: 5s}\n";

/// Leads the connections of the pipeline's first DSN through a proxy.
pub(super) fn behind_proxy(bed: &Bed, pipeline: &str) -> (String, Proxy) {
    let pipeline = bed.fill(pipeline);
    let dsn = pipeline.split('\'').find(|part| part.contains("://")).unwrap();
    let address = dsn.split(['@', '/']).nth(3).unwrap();
    let proxy = Proxy::start(address);
    // Without TLS, the proxy can read the traffic.
    let options = match bed.db() {
        Db::Postgres => "?sslmode=disable",
        Db::Mysql | Db::Mariadb => "?ssl-mode=DISABLED",
        Db::Mongodb => "&directConnection=true",
    };
    let by_proxy = dsn.edit(address, &proxy.address()) + options;
    (pipeline.edit(dsn, &by_proxy), proxy)
}

/// Whether each way to watch a pipeline shows a standstill: `/readyz`, `status`, the page, `alert check` and two metrics.
fn alarms(relay: &Relay) -> [bool; 6] {
    let http = relay.http();
    [
        relay.get("/readyz").unwrap().code == 503,
        tailpost(["status", "--http", &http]).code == 1,
        relay.get("/").unwrap().body.contains("</i>stuck"),
        tailpost(["alert", "check", "--stalled", "5s", "--http", &http])
            .stdout
            .contains(": stalled: "),
        relay.metric("tailpost_stalled_seconds", &[]) >= 5.0,
        relay.metric("tailpost_ready", &[]) < 1.0,
    ]
}

fn wait_for_alarms(relay: &Relay, expected: bool) {
    eventually(DEADLINE * 2, &format!("all alarms are {expected}"), || {
        (relay.metric("tailpost_stalled_seconds", &[]) >= 5.0) == expected && alarms(relay) == [expected; 6]
    });
}

/// A bed, and a pipeline from its table `outbox` to the target.
fn bed_and_pipeline(db: Db, server: Option<&OwnServer>, target: &Target, start: &str) -> (Bed, String) {
    let bed = Bed::with(db, server, None);
    let mut pipeline = target.pipeline(", ordering: source") + IMPATIENT;
    match db {
        Db::Postgres => {
            bed.app().run(
                "CREATE TABLE outbox (seq serial PRIMARY KEY, id text, aggregate_type text, aggregate_id text, \
                 event_type text, topic text, payload text)",
            );
            pipeline = pipeline.edit("<outbox>", "tables: [public.outbox]");
        }
        Db::Mysql | Db::Mariadb => bed.admin().run(
            "DROP TABLE outbox; CREATE TABLE outbox (seq serial PRIMARY KEY, id text, aggregate_type text, \
             aggregate_id text, event_type text, topic text, payload longtext)",
        ),
        Db::Mongodb => {}
    }
    let pipeline = kept_rows::with_start(&bed, &pipeline, start);
    (bed, pipeline)
}

fn insert(bed: &Bed, payload: &str) {
    bed.app().insert_all(&[Event::of(payload)]).unwrap();
}

#[derive(Clone, Copy, PartialEq)]
enum Phase {
    Stream,
    Backfill,
}

#[derive(Clone, Copy, PartialEq)]
enum Cause {
    /// Only the connection that carries the event goes mute. The server answers on all others.
    MuteSource,
    MuteTarget,
    MuteStore,
    EndlessRestarts,
}

fn a_standstill_shows_everywhere_until_it_ends(db: Db, phase: Phase, cause: Cause) {
    // The binlog of other tests would use up the proxy's limit.
    let server = matches!(cause, Cause::MuteSource | Cause::EndlessRestarts).then(|| OwnServer::of(db, ""));
    let target = Target::new(|_, _| Answer::Hold);
    let start = if phase == Phase::Backfill {
        "{backfill: true}"
    } else {
        ""
    };
    let (bed, pipeline) = bed_and_pipeline(db, server.as_ref(), &target, start);
    let (pipeline, source) = behind_proxy(&bed, &pipeline);
    let store_bed = Bed::new(Db::Postgres);
    store_bed.admin().run("GRANT CREATE ON SCHEMA public TO PUBLIC");
    let (checkpoint, store) = behind_proxy(&store_bed, "  checkpoint: {type: postgres, config: {dsn: '<dsn>'}}\n");
    let mut relay = bed.relay(&format!("{pipeline}{checkpoint}  restart: {{max_delay: 2s}}\n"));
    match cause {
        Cause::MuteSource => source.clog(LARGE / 2),
        Cause::EndlessRestarts => source.limit(LARGE / 2),
        Cause::MuteTarget | Cause::MuteStore => {}
    }
    if phase == Phase::Stream {
        relay.start_ready();
    }
    insert(&bed, &"1".repeat(LARGE));
    if phase == Phase::Backfill {
        relay.start();
    }
    if cause == Cause::MuteStore {
        relay.expect_error("the checkpoint cannot be saved");
        target.wait(1);
        store.clog(0);
    }
    if cause != Cause::MuteTarget {
        target.let_go();
    }
    wait_for_alarms(&relay, true);

    source.heal();
    store.heal();
    target.let_go();
    assert!(target.wait(1)[0].text().len() >= LARGE);
    wait_for_alarms(&relay, false);
}

/// The attribute of a row applies to PostgreSQL. The other databases are never part of `make test`.
macro_rules! standstills {
    ($($(#[$tier:meta])? $name:ident: $phase:ident, $cause:ident;)+) => {$(
        over_each!($name: $(#[$tier])? postgres, #[ignore] mysql, #[ignore] mariadb, #[ignore] mongodb);
        fn $name(db: Db) {
            a_standstill_shows_everywhere_until_it_ends(db, Phase::$phase, Cause::$cause);
        }
    )+};
}

standstills! {
    #[ignore] a_mute_source_stalls_a_stream: Stream, MuteSource;
    #[ignore] a_mute_target_stalls_a_stream: Stream, MuteTarget;
    a_mute_store_stalls_a_stream: Stream, MuteStore;
    #[ignore] endless_restarts_stall_a_stream: Stream, EndlessRestarts;
    #[ignore] a_mute_source_stalls_a_backfill: Backfill, MuteSource;
    a_mute_target_stalls_a_backfill: Backfill, MuteTarget;
    #[ignore] a_mute_store_stalls_a_backfill: Backfill, MuteStore;
    #[ignore] endless_restarts_stall_a_backfill: Backfill, EndlessRestarts;
}

over_each!(a_query_that_waits_for_a_lock_stalls_a_backfill: #[ignore] postgres, #[ignore] mysql, #[ignore] mariadb);
fn a_query_that_waits_for_a_lock_stalls_a_backfill(db: Db) {
    let lock = match db {
        Db::Postgres => "pg_advisory_lock(1) IS NOT NULL",
        _ => "get_lock(hex(4711), 600) = 1",
    };
    let target = Target::new(|_, _| Answer::Status(200));
    let (bed, pipeline) = bed_and_pipeline(db, None, &target, &format!("{{backfill: {{where: '{lock}'}}}}"));
    insert(&bed, "1");
    let mut holder = bed.app();
    holder.run(&format!("SELECT {lock}"));
    let mut relay = bed.relay(&pipeline);
    relay.start_ready();
    wait_for_alarms(&relay, true);
    drop(holder);
    target.wait(1);
    wait_for_alarms(&relay, false);
}

/// Watches for longer than a source may be silent, and runs `meanwhile` every second.
fn assert_never_stalled(relays: &[(&str, &Relay)], mut meanwhile: impl FnMut()) {
    let end = Instant::now() + Duration::from_secs(40);
    while Instant::now() < end {
        for (case, relay) in relays {
            let status = &relay.status()["pipelines"][0];
            assert!(status["stalled_seconds"].as_f64().unwrap() < 5.0, "{case}: {status:#}");
        }
        meanwhile();
        sleep(Duration::from_secs(1));
    }
}

over_each!(an_idle_outbox_never_stalls: #[ignore] postgres, #[ignore] mysql, #[ignore] mariadb, #[ignore] mongodb);
fn an_idle_outbox_never_stalls(db: Db) {
    let server = OwnServer::of(db, "");
    let beds = [(); 5].map(|()| Bed::on(db, &server));
    let store_bed = Bed::new(Db::Postgres);
    let store = if db == Db::Mongodb { &store_bed } else { &beds[0] };
    let mut in_table = beds[0].relay(&format!("{ANY_OUTBOX}  checkpoint: {}\n", store.state_table()));
    let mut stand_by = in_table.twin();
    let mut exactly_once = beds[1].relay(&kept_rows::exactly_once(ANY_OUTBOX));
    let (mut dev, mut paused) = (beds[2].relay(ANY_OUTBOX), beds[3].relay(ANY_OUTBOX));
    in_table.start_ready();
    stand_by.start();
    stand_by.wait_not_ready("standing by");
    exactly_once.start_ready();
    dev.start_with(&["--dev"]);
    dev.wait_ready();
    paused.start_ready();
    assert_eq!(tailpost(["pause", "--http", &paused.http()]).code, 0);
    let relays = [
        ("a checkpoint in a table", &in_table),
        ("a standby instance", &stand_by),
        ("exactly once", &exactly_once),
        ("--dev", &dev),
        ("a pause", &paused),
    ];
    assert_never_stalled(&relays, || {});
    let mut neighbour = beds[4].app();
    assert_never_stalled(&relays, || neighbour.emit(&Event::of("1")));
    assert_eq!(alarms(&in_table), [false; 6]);
}

over_each!(a_long_step_never_stalls: #[ignore] postgres, #[ignore] mysql, #[ignore] mariadb, #[ignore] mongodb);
fn a_long_step_never_stalls(db: Db) {
    let server = OwnServer::of(db, "");
    let slow_filter = match db {
        Db::Postgres => "pg_sleep(50) IS NOT NULL",
        Db::Mysql | Db::Mariadb => "sleep(50) = 0",
        Db::Mongodb => {
            r#"{"$$expr": {"$$function": {"body": "function() { const end = Date.now() + 50000; while (Date.now() < end); return true; }", "args": [], "lang": "js"}}}"#
        }
    };
    let slow_target = Target::new(|_, _| {
        sleep(Duration::from_millis(500));
        Answer::Status(200)
    });
    let (bed, pipeline) = bed_and_pipeline(db, Some(&server), &slow_target, "");
    let mut sending = bed.relay(&pipeline);
    sending.start_ready();
    let transaction = Vec::from_iter((0..500).map(|_| Event::of("1")));
    bed.app().insert_all(&transaction).unwrap();

    let start = format!("{{backfill: {{where: '{slow_filter}'}}}}");
    let (bed, pipeline) = bed_and_pipeline(db, Some(&server), &slow_target, &start);
    insert(&bed, "1");
    let mut querying = bed.relay(&pipeline);
    querying.start_ready();
    assert_never_stalled(&[("a slow target", &sending), ("a long query", &querying)], || {});
    assert_eq!((querying.published(), alarms(&querying)), (0, [false; 6]));
}

/// A relay whose connections to the database cannot carry a large event.
fn relay_behind_narrow_proxy(bed: &Bed, pipeline: &str) -> (Relay, Proxy) {
    let (pipeline, proxy) = behind_proxy(bed, pipeline);
    proxy.limit(LARGE / 2);
    (bed.relay(&(pipeline + QUICK_RESTARTS)), proxy)
}

fn assert_down_until_healed(bed: &Bed, relay: &mut Relay, proxy: &Proxy) {
    eventually(DEADLINE, "the alert", || {
        let alerts = tailpost(["alert", "check", "--stalled", "3s", "--http", &relay.http()]).stdout;
        alerts.contains(": down: ")
    });
    // Keep a stream open before the large event. If a keep-alive has moved its position, that is progress, and it must fail anew.
    eventually(DEADLINE, "an open stream is not ready", || {
        let readiness = relay.get("/readyz").unwrap();
        match readiness.code {
            200 => proxy.limit(LARGE / 2),
            _ => proxy.clog(LARGE / 2),
        }
        readiness.body.contains("attempts have failed at the same place")
    });
    proxy.heal();
    assert_eq!(bed.values(1)[0].len(), LARGE);
    relay.wait_ready();
}

over_each!(a_stream_that_fails_at_one_event_is_down: postgres, #[ignore] mariadb, #[ignore] mongodb);
fn a_stream_that_fails_at_one_event_is_down(db: Db) {
    let server = OwnServer::of(db, "");
    let bed = Bed::on(db, &server);
    let (mut relay, proxy) = relay_behind_narrow_proxy(&bed, ANY_OUTBOX);
    relay.start_ready();
    bed.app().emit(&Event::of("1".repeat(LARGE)));
    assert_down_until_healed(&bed, &mut relay, &proxy);
}

over_each!(a_backfill_that_fails_at_one_row_is_down: #[ignore] postgres, #[ignore] mariadb);
fn a_backfill_that_fails_at_one_row_is_down(db: Db) {
    let server = OwnServer::of(db, "");
    let bed = kept_rows::with_table(Bed::on(db, &server));
    if db != Db::Postgres {
        bed.app().run("ALTER TABLE events MODIFY payload longtext");
    }
    bed.app().run(&format!(
        "INSERT INTO events (id, payload) VALUES ('a', repeat('1', {LARGE}))"
    ));
    let (mut relay, proxy) = relay_behind_narrow_proxy(&bed, &kept_rows::pipeline(&bed, "{backfill: true}", ""));
    relay.start();
    assert_down_until_healed(&bed, &mut relay, &proxy);
}
