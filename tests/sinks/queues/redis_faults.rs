//! Redis: a server without room for a client or an entry, an old server, and nodes that announce each other.

use std::net::TcpStream;

use super::{certificates, event, values};
use crate::support::beds::kept_rows;
use crate::support::faults::denial::ONE_ATTEMPT;
use crate::support::load::{Load, Plan};
use crate::support::queues::redis::Redis;
use crate::support::queues::{QUICK, Queue, pipeline, relay};
use crate::support::relay::Relay;
use crate::support::{Bed, DEAD_LETTERS, DEADLINE, Db, EditText, eventually};

#[test]
#[ignore = "make test-all"]
fn delivery_waits_while_the_server_is_at_maxclients() {
    let (bed, redis) = (
        Bed::new(Db::Postgres),
        Redis::start("redis", "--maxclients 10 --requirepass s3cret"),
    );
    let others = Vec::from_iter((0..20).map(|_| TcpStream::connect(redis.address()).unwrap()));
    let mut relay = relay(
        &bed,
        &redis,
        "orders",
        &format!("{ONE_ATTEMPT}, password: s3cret"),
        DEAD_LETTERS,
    );
    relay.start();
    relay.wait_log(": streaming");
    bed.app().emit(&event("orders", "7", "1"));
    relay.wait_not_ready("raise `maxclients`");
    drop(others);
    relay.wait_published(1);
}

#[test]
#[ignore = "make test-all"]
fn delivery_to_a_redis_at_maxmemory_succeeds_by_trimming_entries_older_than_max_age() {
    let (bed, redis) = (Bed::new(Db::Postgres), Redis::start("redis", "--appendonly no"));
    let mut relay = relay(&bed, &redis, "orders", &format!("{QUICK}, max_age: 1h"), "");
    relay.start_ready();
    for id in 1..=20 {
        redis.run::<()>(&["XADD", "orders", &format!("{id}-1"), "value", &"x".repeat(1_000_000)]);
    }
    redis.run::<()>(&["CONFIG", "SET", "maxmemory", "10mb"]);
    bed.app().emit(&event("orders", "7", "1"));
    relay.wait_published(1);
    assert_eq!(values(&redis.read("orders")), ["1"]);
}

#[test]
#[ignore = "make test-all"]
fn the_max_age_setting_is_refused_on_a_redis_version_that_does_not_support_it() {
    let (bed, redis) = (Bed::new(Db::Postgres), Redis::old());
    let mut relay = relay(&bed, &redis, "orders", ", max_age: 1h", DEAD_LETTERS);
    relay.checked(1, &["Redis 6.2 or later"]);
    relay.start();
    relay.wait_halted(&["Redis 6.2 or later"]);
}

/// Starts a relay that finds the primary through this sentinel, and writes to the stream `orders`.
fn started_through(sentinel: &Redis, bed: &Bed) -> Relay {
    let keys = format!("{QUICK}, sentinel: {{master: main}}");
    let mut relay = relay(bed, sentinel, "orders", &keys, "");
    relay.start_ready();
    relay
}

#[test]
#[ignore = "make test-all"]
fn a_planned_fail_over_and_back_loses_nothing() {
    let (bed, old) = (Bed::new(Db::Postgres), Redis::start("redis", ""));
    let (new, sentinel) = (Redis::replica_of(&old), Redis::sentinel_of(&old));
    let mut relay = started_through(&sentinel, &bed);
    let load = Load::start_held(
        &bed,
        Plan {
            connections: 2,
            keys: 20,
            messages: 1_000_000,
            batch: 5,
        },
    );
    let under_load = |what, is_done: &dyn Fn() -> bool| {
        eventually(DEADLINE, what, || {
            load.allow(10);
            is_done()
        });
    };
    under_load("the first event", &|| relay.published() > 0);
    for next in [&new, &old] {
        under_load("the failover begins", &|| {
            sentinel.try_run::<()>(&["SENTINEL", "FAILOVER", "main"]).is_ok()
        });
        under_load("the failover ends", &|| {
            sentinel.info().contains(&format!("address={}", next.address()))
        });
    }
    under_load("the other server follows", &|| {
        new.info().contains("master_link_status:up")
    });
    let events = load.stop();
    relay.wait_published(events.count());
    events.account(&old.read("orders")).assert_sound();
}

#[test]
#[ignore = "make test-all"]
fn a_cluster_node_is_trusted_with_a_certificate_for_the_configured_host() {
    // The certificate is for localhost and 127.0.0.1.
    let options = "--cluster-enabled yes --tls-cluster yes --bind 127.0.0.1 127.0.0.2 --cluster-announce-ip 127.0.0.2";
    let (bed, node) = (Bed::new(Db::Postgres), Redis::start("redis", options));
    node.run::<()>(&["CLUSTER", "ADDSLOTSRANGE", "0", "16383"]);
    let address = node.server().variable("TAILPOST_TEST_REDIS_TLS");
    let keys = format!(
        "url: 'rediss://{address}', cluster: true, tls: {{ca: {}/ca.crt}}",
        certificates()
    );
    let mut relay = bed.relay(&pipeline(("redis", keys), "orders", QUICK, ""));
    relay.start_ready();
    bed.app().emit(&event("orders", "7", "1"));
    relay.wait_published(1);
}

#[test]
#[ignore = "make test-all"]
fn a_write_is_not_acknowledged_while_a_replica_lacks_it_or_no_sentinel_answers() {
    let (bed, primary) = (Bed::new(Db::Postgres), Redis::start("redis", ""));
    let (replica, sentinel) = (Redis::replica_of(&primary), Redis::sentinel_of(&primary));
    let mut relay = started_through(&sentinel, &bed);
    for (before, (node, told)) in (0..).zip([(&replica, "0 of 1 replica"), (&sentinel, "no sentinel confirms")]) {
        let frozen = node.server().freeze();
        bed.app().emit(&event("orders", "7", "1"));
        relay.wait_log(told);
        assert_eq!(relay.published(), before);
        frozen.thaw();
        relay.wait_published(before + 1);
    }
    // A replica that cannot be promoted is no substitute.
    let _backup = Redis::start(
        "redis",
        &format!("--replicaof 127.0.0.1 {} --replica-priority 0", primary.port()),
    );
    eventually(DEADLINE, "the sentinel knows both links", || {
        let replicas: Vec<Vec<String>> = sentinel.run(&["SENTINEL", "REPLICAS", "main"]);
        replicas.concat().iter().filter(|word| *word == "ok").count() == 2
    });
    replica.run::<()>(&["CONFIG", "SET", "masterauth", "wrong"]);
    sentinel.run::<()>(&["SENTINEL", "SET", "main", "down-after-milliseconds", "60000"]);
    primary.run::<()>(&["CLIENT", "KILL", "TYPE", "replica"]);
    eventually(DEADLINE, "the backup follows again", || {
        primary.info().contains("state=online")
    });
    bed.app().emit(&event("orders", "7", "1"));
    relay.wait_log("a replica lacks the last write");
    assert_eq!(relay.published(), 2);
    replica.run::<()>(&["CONFIG", "SET", "masterauth", ""]);
    relay.wait_published(3);
    primary.run::<()>(&["CONFIG", "SET", "appendonly", "no"]);
    bed.relay(&pipeline(primary.sink(), "orders", ", wait_for_replicas: 1", ""))
        .command(&["check"], &[])
        .stdout
        .find("before they are on disk")
        .expect("a warning");
}

#[test]
#[ignore = "make test-all"]
fn a_stream_denied_by_acl_is_reported_and_blocks_only_its_own_events() {
    let (bed, redis) = (Bed::new(Db::Postgres), Redis::start("redis", ""));
    redis.run::<()>(&["ACL", "SETUSER", "default", "resetkeys", "~open"]);
    let mut relay = relay(&bed, &redis, "open", QUICK, "");
    relay.start_ready();
    bed.app().emit(&event("open", "7", "1"));
    relay.wait_published(1);
    let events = (0..20).map(|key| event(if key == 10 { "closed" } else { "open" }, &key.to_string(), "1"));
    bed.app().emit_all(&Vec::from_iter(events)).unwrap();
    relay.wait_published(20);
    relay.wait_not_ready("stream `closed`");
}

#[test]
#[ignore = "make test-all"]
fn a_certificate_that_is_no_longer_trusted_raises_the_denied_alert() {
    let (bed, redis, ca) = (
        Bed::new(Db::Postgres),
        Redis::start("redis", ""),
        tempfile::NamedTempFile::new().unwrap(),
    );
    let trust = |name: &str| std::fs::copy(format!("{}/{name}.crt", certificates()), &ca).unwrap();
    let address = redis.server().variable("TAILPOST_TEST_REDIS_TLS");
    let keys = format!("url: 'rediss://{address}', tls: {{ca: {}}}", ca.path().display());
    let mut relay = bed.relay(&pipeline(("redis", keys), "orders", QUICK, ""));
    trust("ca");
    relay.start_ready();
    bed.app().emit(&event("orders", "7", "1"));
    relay.wait_published(1);
    trust("other-ca");
    redis.run::<()>(&["CLIENT", "KILL", "TYPE", "normal"]);
    bed.app().emit(&event("orders", "7", "2"));
    assert!(relay.wait_alert("denied").contains("certificate"));
    trust("ca");
    relay.wait_published(2);
}

const LOSS: &str = "was promoted before it had caught up";

/// Publishes an event while the only replica is stopped. Then promotes that replica, and publishes another event.
fn fail_over_to_a_returned_replica(has_caught_up: bool) {
    let (bed, old) = (Bed::new(Db::Postgres), Redis::start("redis", ""));
    let (new, sentinel) = (Redis::replica_of(&old), Redis::sentinel_of(&old));
    let mut relay = relay(
        &bed,
        &sentinel,
        "orders",
        &format!("{QUICK}, sentinel: {{master: main}}"),
        "",
    );
    relay.start_with(&["--watch"]);
    relay.wait_ready();
    relay.expect_error(LOSS);
    bed.app().emit(&event("copied", "7", "0"));
    relay.wait_published(1);
    new.crash();
    bed.app().emit(&event("orders", "7", "1"));
    let committed = jiff::Timestamp::now();
    relay.wait_published(2);
    relay.wait_log("is stopped or hidden, and lacks the events since");
    let file = std::fs::read_to_string(relay.pipeline_file()).unwrap();
    let edit = |relay: &mut Relay, text: String| {
        let starts = relay.count_log(": streaming");
        relay.rewrite(&text);
        eventually(DEADLINE, "the edited pipeline reads", || {
            relay.count_log(": streaming") > starts
        });
    };
    edit(&mut relay, format!("{file}# an edit\n"));
    if !has_caught_up {
        old.run::<()>(&["ACL", "SETUSER", "default", "-psync", "-sync"]);
    }
    new.restart();
    eventually(DEADLINE, "the failover begins", || {
        new.info().contains("master_link_status:up") == has_caught_up
            && sentinel.try_run::<()>(&["SENTINEL", "FAILOVER", "main"]).is_ok()
    });
    eventually(DEADLINE, "the failover ends", || {
        sentinel.info().contains(&format!("address={}", new.address()))
    });
    old.crash();
    if !has_caught_up {
        relay.wait_not_ready(LOSS);
    }
    bed.app().emit(&event("orders", "7", "2"));
    // An edit starts the counts again.
    relay.wait_published(1);
    assert_eq!(values(&new.read("orders"))[0] == "1", has_caught_up);
    assert_eq!(relay.count_log(LOSS), usize::from(!has_caught_up));
    if !has_caught_up {
        let alert = relay.wait_alert("failed");
        let since = alert.split("--since ").last().unwrap().split('`').next().unwrap();
        assert!(since.parse::<jiff::Timestamp>().unwrap() < committed, "{alert}");
        assert!(alert.contains("`--sink "), "{alert}");
        relay.expect_error("its change has no effect");
        relay.rewrite("spec: 7");
        assert_eq!(
            crate::support::cli::tailpost(["reload", "--http", &relay.http()]).code,
            2
        );
        let (before_sinks, sinks) = file.split_once("sinks:").unwrap();
        edit(
            &mut relay,
            format!("{before_sinks}sinks:{}", sinks.edit_first("id: ", "id: renamed-")),
        );
        relay.wait_not_ready("`--sink renamed-");
        relay.sigterm();
        assert_eq!(relay.wait_exit(DEADLINE), 0);
        relay.start();
        relay.wait_not_ready(since);
        assert_eq!(
            crate::support::cli::tailpost(["reload", "--http", &relay.http()]).code,
            0
        );
    }
    relay.wait_ready();
}

#[test]
#[ignore = "make test-all"]
fn a_fail_over_to_a_replica_that_has_not_caught_up_is_reported() {
    fail_over_to_a_returned_replica(false);
}

#[test]
#[ignore = "make test-all"]
fn a_fail_over_to_a_replica_that_has_caught_up_reports_no_loss() {
    fail_over_to_a_returned_replica(true);
}

#[test]
#[ignore = "make test-all"]
fn the_promotion_of_a_replica_that_has_just_lost_its_data_is_reported() {
    let (bed, old) = (Bed::new(Db::Postgres), Redis::start("redis", ""));
    let (new, sentinel) = (Redis::replica_of(&old), Redis::sentinel_of(&old));
    let mut relay = started_through(&sentinel, &bed);
    relay.expect_error(LOSS);
    bed.app().emit(&event("orders", "7", "1"));
    relay.wait_published(1);
    old.run::<()>(&["ACL", "SETUSER", "default", "-psync", "-sync"]);
    let address = old.address();
    let (host, port) = address.split_once(':').unwrap();
    new.run::<()>(&["REPLICAOF", "NO", "ONE"]);
    new.run::<()>(&["FLUSHALL"]);
    new.run::<()>(&["REPLICAOF", host, port]);
    eventually(DEADLINE, "the failover begins", || {
        sentinel.try_run::<()>(&["SENTINEL", "FAILOVER", "main"]).is_ok()
    });
    relay.wait_not_ready(LOSS);
}

#[test]
#[ignore = "make test-all"]
fn possible_data_loss_is_reported_if_redis_failed_over_and_back_while_tailpost_was_down() {
    let (bed, primary) = (Bed::new(Db::Postgres), Redis::start("redis", ""));
    let (replica, sentinel) = (Redis::replica_of(&primary), Redis::sentinel_of(&primary));
    let mut relay = started_through(&sentinel, &bed);
    relay.expect_error(LOSS);
    replica.crash();
    bed.app().emit(&event("orders", "7", "1"));
    relay.wait_published(1);
    relay.sigkill();
    let empty = Redis::start("redis", "");
    let address = empty.address();
    let (host, port) = address.split_once(':').unwrap();
    primary.run::<()>(&["REPLICAOF", host, port]);
    eventually(DEADLINE, "the copy", || {
        primary.info().contains("master_link_status:up")
    });
    primary.run::<()>(&["REPLICAOF", "NO", "ONE"]);
    relay.start();
    relay.wait_not_ready(LOSS);
    // A damaged note must not end the alert.
    relay.sigkill();
    std::fs::write(relay.state_dir().join(format!("{}.fail-over", bed.name)), "").unwrap();
    relay.expect_error("the record of possible losses");
    relay.start();
    relay.wait_not_ready("the record of possible losses");
}

#[test]
#[ignore = "make test-all"]
fn delivery_alerts_and_waits_while_the_redis_info_or_wait_permission_is_revoked() {
    let (bed, primary) = (Bed::new(Db::Postgres), Redis::start("redis", ""));
    let (_replica, sentinel) = (Redis::replica_of(&primary), Redis::sentinel_of(&primary));
    let mut relay = started_through(&sentinel, &bed);
    bed.app().emit(&event("orders", "7", "1"));
    relay.wait_published(1);
    for (before, command) in (1..).zip(["INFO", "WAIT"]) {
        primary.run::<()>(&["ACL", "SETUSER", "default", &format!("-{command}")]);
        bed.app().emit(&event("orders", "7", "1"));
        assert!(relay.wait_alert("denied").contains(&format!("refuses {command}")));
        assert_eq!(relay.published(), before);
        primary.run::<()>(&["ACL", "SETUSER", "default", &format!("+{command}")]);
        relay.wait_published(before + 1);
    }
}

#[test]
#[ignore = "make test-all"]
fn the_clean_up_keeps_rows_through_a_restart_until_a_stopped_replica_has_their_events() {
    let (bed, primary) = (kept_rows::bed(Db::Postgres), Redis::start("redis", ""));
    let (replica, sentinel) = (Redis::replica_of(&primary), Redis::sentinel_of(&primary));
    let sink = format!(
        "redis, config: {{id: r, {}{QUICK}, sentinel: {{master: main}}}}",
        sentinel.sink().1
    );
    let pipeline = kept_rows::pipeline(&bed, "", "cleanup: {after: 0s}");
    let mut relay = bed.relay(&pipeline.edit("kafka, config: {id: k1, brokers: '<brokers>'}", &sink));
    relay.start_ready();
    replica.crash();
    let mut app = bed.app();
    kept_rows::insert(&mut app, 0..3);
    relay.wait_published(3);
    relay.wait_log("rows are kept for sink `r`");
    // The next process has made none of these writes, finds no note of them, and cannot write one.
    relay.sigterm();
    assert_eq!(relay.wait_exit(DEADLINE), 0);
    std::fs::remove_file(relay.state_dir().join(format!("{}.fail-over", bed.name))).unwrap();
    std::fs::create_dir(relay.state_dir().join(format!("{}.fail-over.tmp", bed.name))).unwrap();
    assert!(
        relay
            .command(&["check"], &[])
            .stdout
            .contains("has more replicas than `wait_for_replicas`")
    );
    relay.start_ready();
    relay.wait_log("lacks the events since the start of this process");
    relay.wait_log("cannot save the warning of possible losses");
    eventually(DEADLINE, "two rounds that keep the rows", || {
        relay.metric("tailpost_cleanup_failures_total", &[]) >= 2.0
    });
    assert_eq!(kept_rows::count(&mut app, "events"), 3);
    replica.restart();
    eventually(DEADLINE, "the rows are deleted", || {
        kept_rows::count(&mut app, "events") == 0
    });
}
