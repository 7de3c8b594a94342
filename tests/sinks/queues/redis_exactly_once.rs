//! Exactly once with Redis: no event comes twice, through kills, a takeover and a failover.

use rand::RngExt;
use rustix::process::Signal;

use super::{event, values};
use crate::support::load::{Load, Plan};
use crate::support::queues::redis::Redis;
use crate::support::queues::{Queue, pipeline, relay};
use crate::support::{Bed, DEADLINE, Db, eventually, heavy, over_each, reaches};

const EXACTLY_ONCE: &str = ", exactly_once: true";
const RESTART: &str = "  restart: {base_delay: 100ms, max_delay: 1s}\n";

over_each!(each_event_arrives_once_despite_kills_a_take_over_and_a_fail_over:
    postgres, #[ignore] mysql, #[ignore] mariadb);
fn each_event_arrives_once_despite_kills_a_take_over_and_a_fail_over(db: Db) {
    const KILLS: u64 = 20;
    const SHARE: u64 = 1000;
    let _alone = heavy();
    let (bed, primary) = (Bed::new(db), Redis::start("redis", ""));
    let replica = Redis::replica_of(&primary);
    let sentinel = Redis::sentinel_of(&primary);
    let keys =
        format!("{EXACTLY_ONCE}, sentinel: {{master: main}}, wait_for_replicas: 1, batch_size: 200, concurrency: 1");
    let [mut first, mut second] = [(); 2].map(|()| relay(&bed, &sentinel, "orders", &keys, RESTART));
    first.start_ready();
    let plan = Plan {
        connections: 2,
        keys: 100,
        messages: (KILLS + 2) * SHARE,
        batch: 200,
    };
    let load = Load::start_held(&bed, plan);
    for run in 1..=KILLS {
        load.allow(SHARE);
        let enough = rand::rng().random_range(1..SHARE / 2);
        reaches(enough, &format!("published in run {run}"), || first.published());
        first.sigkill();
        if run < KILLS {
            first.start_ready();
        }
        if run == KILLS - 1 {
            // A standby instance with its own state directory takes over after the last kill.
            second.start();
            second.wait_log("standing by");
        }
    }
    second.wait_ready();

    let length = |redis: &Redis| redis.try_run::<u64>(&["XLEN", "orders"]).unwrap_or(0);
    load.allow(SHARE);
    eventually(DEADLINE, "the new records", || length(&primary) > KILLS * SHARE);
    primary.crash();
    load.allow(SHARE);
    eventually(DEADLINE, "the failover", || replica.info().contains("role:master"));
    // The old primary must follow, because each commit waits for one replica.
    primary.restart();
    eventually(DEADLINE, "the old primary has loaded its data", || {
        let follows = primary.try_run::<()>(&["REPLICAOF", "127.0.0.1", &replica.port()]);
        follows.is_ok()
    });
    let committed = load.finish();
    eventually(2 * DEADLINE, "all records", || length(&replica) >= committed.count());
    second.wait_ready();
    second.stop();
    assert!(!second.log().contains("delivery failed: delivery failed"));
    committed.account(&replica.read("orders")).assert_exact();
}

#[test]
fn a_commit_whose_outcome_is_unknown_is_not_repeated() {
    let (bed, redis) = (Bed::new(Db::Postgres), Redis::start("valkey", ""));
    let mut relay = relay(&bed, &redis, "orders", EXACTLY_ONCE, "");
    relay.run_once();
    bed.app()
        .emit_all(&["1", "2"].map(|payload| event("orders", "7", payload)))
        .unwrap();
    relay.arm(Some("after_entries:1"));
    relay.start();
    relay.wait_killed();
    assert!(!redis.read("orders").is_empty());
    relay.arm(None);
    relay.run_once();
    assert_eq!(values(&redis.read("orders")), ["1", "2"]);
}

#[test]
fn the_session_continues_when_redis_closes_the_idle_lookup_connection() {
    let (bed, redis) = (Bed::new(Db::Postgres), Redis::start("redis", ""));
    let mut relay = relay(&bed, &redis, "orders", EXACTLY_ONCE, "");
    relay.start_ready();
    bed.app().emit(&event("orders", "7", "1"));
    relay.wait_published(1);
    let clients = redis.run::<String>(&["CLIENT", "LIST"]);
    let asker = clients.lines().find(|client| client.contains(" cmd=type ")).unwrap();
    let id = asker.split([' ', '=']).nth(1).unwrap();
    assert_eq!(redis.run::<u64>(&["CLIENT", "KILL", "ID", id]), 1);
    bed.app().emit(&event("orders", "7", "2"));
    relay.wait_published(2);
    assert_eq!(relay.metric("tailpost_restarts_total", &[]), 0.0);
}

#[test]
fn a_fenced_instance_reclaims_the_checkpoint_and_writes_no_duplicate() {
    let (bed, redis) = (Bed::new(Db::Postgres), Redis::start("redis", ""));
    let mut relay = relay(&bed, &redis, "orders", EXACTLY_ONCE, RESTART);
    relay.start_ready();
    bed.app().emit(&event("orders", "7", "1"));
    relay.wait_published(1);
    let key = format!("tailpost:{}:checkpoint", bed.name);
    // This is what a newer instance does first. The old one must not commit again without reading the checkpoint.
    relay.freeze();
    bed.app().emit(&event("orders", "7", "2"));
    redis.run::<()>(&["HSET", &key, "owner", "a newer instance"]);
    relay.signal(Signal::CONT);
    relay.wait_log("this instance is fenced");
    relay.wait_published(2);
    assert_eq!(values(&redis.read("orders")), ["1", "2"]);
    assert_ne!(redis.run::<String>(&["HGET", &key, "owner"]), "a newer instance");
}

#[test]
fn an_entry_that_redis_refuses_is_dead_lettered_or_halts_the_pipeline() {
    let (bed, redis) = (Bed::new(Db::Postgres), Redis::start("redis", ""));
    redis.run::<()>(&["SET", "taken", "1"]);
    let mut relay = relay(
        &bed,
        &redis,
        "orders",
        EXACTLY_ONCE,
        &format!("{RESTART}  dead_letter: {{type: redis}}\n"),
    );
    relay.start_ready();
    let large = format!("\"{}\"", "x".repeat(1_100_000));
    let mut app = bed.app();
    app.emit_all(&[
        event("orders", "7", "1"),
        event("taken", "7", "2"),
        event("orders", "7", &large),
        event("later", "7", "3"),
    ])
    .unwrap();
    relay.wait_settled(4);
    // The key's type changes after the session has looked at it.
    redis.run::<()>(&["SET", "later", "1"]);
    app.emit_all(&[event("later", "7", "4"), event("orders", "7", "5")])
        .unwrap();
    relay.wait_settled(6);
    assert_eq!(values(&redis.read("orders")), ["1", "5"]);
    let letters = relay.command(&["dlq", "list"], &["--json"]).stdout;
    assert_eq!(letters.matches("permanent_failure").count(), 3, "{letters}");
    assert_eq!(relay.command(&["dlq", "purge"], &["--all", "--yes"]).code, 0);
    let key = format!("tailpost:{}:dead_letter", bed.name);
    assert_eq!(
        redis.run::<u64>(&["HLEN", &key]),
        0,
        "no piece of the large one is left"
    );

    // A stream with the highest possible id fails only inside EXEC.
    redis.run::<()>(&["XADD", "full", "18446744073709551615-18446744073709551615", "a", "b"]);
    app.emit_all(&[event("orders", "7", "7"), event("full", "7", "6")])
        .unwrap();
    relay.wait_halted(&["the checkpoint was set back", "exhausted the last possible ID"]);
    redis.run::<()>(&["DEL", "full"]);
    relay.run_once();
    assert_eq!(values(&redis.read("full")), ["6"]);
}

#[test]
#[ignore = "make test-all"]
fn exactly_once_delivers_to_a_cluster_if_the_streams_share_a_hash_tag() {
    let (bed, nodes) = (Bed::new(Db::Postgres), super::redis::cluster());
    let keys = format!("{EXACTLY_ONCE}, cluster: true, wait_for_replicas: 1, prefix: '{{b}}:'");
    let mut relay = bed.relay(&pipeline(nodes[2].sink(), "orders", &keys, ""));
    relay.start_ready();
    bed.app()
        .emit_all(&[event("orders", "7", "1"), event("bills", "7", "2")])
        .unwrap();
    relay.wait_published(2);
    assert_eq!(
        values(&[nodes[0].read("{b}:orders"), nodes[0].read("{b}:bills")].concat()),
        ["1", "2"]
    );
}
