//! Redis: the fields of an entry, trimming, users and TLS, and a cluster whose nodes hang or trade slots.

use super::{certificates, event, values};
use crate::support::queues::redis::Redis;
use crate::support::queues::{QUICK, Queue, pipeline, relay};
use crate::support::{Bed, DEAD_LETTERS, DEADLINE, Db, eventually};

#[test]
fn stream_entries_have_their_fields_and_only_wrongtype_events_are_dead_lettered() {
    let (bed, redis) = (Bed::new(Db::Postgres), Redis::start("valkey", ""));
    redis.run::<()>(&["SET", "shop:taken", "1"]);
    let mut relay = relay(
        &bed,
        &redis,
        "taken",
        ", prefix: 'shop:', wait_for_fsync: true",
        DEAD_LETTERS,
    );
    relay.checked(1, &["`shop:taken` holds a string"]);
    relay.start_ready();
    bed.app()
        .emit_all(&[event("taken", "7", "1"), event("orders:eu", "8", "[2]").id("e2")])
        .unwrap();
    relay.wait_settled(2);
    let fields = ["key", "value", "df-event-id"];
    let records = redis.read("shop:orders:eu");
    assert_eq!(
        (records.len(), fields.map(|name| records[0].header(name).unwrap())),
        (1, ["8", "[2]", "e2"])
    );
    assert!(relay.letters("dead.sqlite")[0].letter.error.contains("WRONGTYPE"));
}

#[test]
#[ignore = "make test-all"]
fn in_a_transaction_sent_in_parts_only_the_wrongtype_event_is_dead_lettered() {
    for keys in ["", ", exactly_once: true"] {
        let (bed, redis) = (Bed::new(Db::Postgres), Redis::start("redis", ""));
        redis.run::<()>(&["SET", "taken", "1"]);
        let mut relay = relay(&bed, &redis, "first", keys, DEAD_LETTERS);
        relay.run_once();
        // The later streams are new to the sink when it has already sent several parts.
        let topic = |number| match number {
            0..150 => "first",
            200 => "taken",
            _ => "second",
        };
        let payloads: Vec<String> = (0..300).map(|number| format!("\"{number:01000}\"")).collect();
        let events = payloads.iter().enumerate();
        let events: Vec<_> = events
            .map(|(number, payload)| event(topic(number), "7", payload))
            .collect();
        bed.app().emit_all(&events).unwrap();
        relay.run_once();
        let numbers = |stream| -> Vec<usize> {
            let number = |value: &str| value.trim_matches('"').parse().unwrap();
            values(&redis.read(stream)).into_iter().map(number).collect()
        };
        assert_eq!(numbers("first"), Vec::from_iter(0..150), "{keys}");
        assert_eq!(numbers("second"), Vec::from_iter((150..200).chain(201..300)), "{keys}");
        assert_eq!(relay.letters("dead.sqlite").len(), 1, "{keys}");
    }
}

#[test]
fn the_example_pipeline_delivers_to_redis() {
    let redis = Redis::start("redis", "");
    super::example::runs(
        &redis,
        "orders",
        &[("REDIS_URL", &format!("redis://{}", redis.address()))],
    );
}

#[test]
fn streams_are_trimmed_by_max_length_or_max_age() {
    // Redis trims whole nodes of a stream, which here have one entry each.
    let redis = Redis::start("redis", "--stream-node-max-entries 1");
    for (keys, kept) in [
        (", max_length: 2, entry: compact", ["2", "3"].as_slice()),
        (", max_age: 1h, entry: compact", &["1", "2", "3"]),
    ] {
        let bed = Bed::new(Db::Postgres);
        redis.run::<()>(&["XADD", &bed.name, "1-1", "7", "from 1970"]);
        let mut relay = relay(&bed, &redis, &bed.name, keys, "");
        relay.start_ready();
        bed.app()
            .emit_all(&["1", "2", "3"].map(|payload| event(&bed.name, "7", payload)))
            .unwrap();
        relay.wait_published(3);
        let records = redis.read(&bed.name);
        assert_eq!(
            records
                .iter()
                .map(|record| record.header("7").unwrap())
                .collect::<Vec<_>>(),
            kept
        );
    }
}

#[test]
fn an_acl_user_with_the_documented_rights_can_do_everything_over_tls() {
    let (bed, redis) = (Bed::new(Db::Postgres), Redis::start("redis", ""));
    let rights = "+xadd +multi +exec +watch +type +hset +hget +hdel +hkeys +wait +waitaof +select +cluster|slots";
    let user = ["ACL", "SETUSER", "relay", "on", ">s3cret", "~shop:*"]
        .into_iter()
        .chain(rights.split(' '));
    redis.run::<()>(&user.collect::<Vec<_>>());
    let relay = |password: &str, prefix: &str| {
        let address = redis.server().variable("TAILPOST_TEST_REDIS_TLS");
        let keys = format!(
            "url: 'rediss://relay:{password}@{address}/0', tls: {{ca: {}/ca.crt}}",
            certificates()
        );
        let mut relay = bed.relay(&pipeline(
            ("redis", keys),
            "orders",
            &format!(", prefix: '{prefix}', exactly_once: true"),
            "",
        ));
        relay.keep_secret(password);
        relay.start();
        relay
    };
    relay("0ther", "shop:").wait_halted(&["WRONGPASS"]);
    relay("s3cret", "bank:").wait_halted(&["NOPERM"]);
    let mut relay = relay("s3cret", "shop:");
    relay.wait_ready();
    bed.app().emit(&event("orders", "7", "1"));
    relay.wait_published(1);
    assert_eq!(values(&redis.read("shop:orders")), ["1"]);
}

/// Three primaries with a third of the slots each, and a replica of the first.
pub fn cluster() -> [Redis; 4] {
    let nodes = [(); 4].map(|()| Redis::start("redis", "--cluster-enabled yes --cluster-node-timeout 3000"));
    for (node, (first, last)) in nodes.iter().zip([("0", "5460"), ("5461", "10922"), ("10923", "16383")]) {
        node.run::<()>(&["CLUSTER", "ADDSLOTSRANGE", first, last]);
    }
    for node in &nodes[1..] {
        let bus = node.server().variable("TAILPOST_TEST_REDIS_BUS_PORT");
        nodes[0].run::<()>(&["CLUSTER", "MEET", "127.0.0.1", &node.port(), &bus]);
    }
    let first: String = nodes[0].run(&["CLUSTER", "MYID"]);
    eventually(DEADLINE, "the replica knows its primary", || {
        nodes[3].try_run::<()>(&["CLUSTER", "REPLICATE", &first]).is_ok()
    });
    eventually(DEADLINE, "a working cluster", || {
        let is_whole = |node: &Redis| {
            node.run::<String>(&["CLUSTER", "INFO"]).contains("cluster_state:ok")
                && node.run::<String>(&["CLUSTER", "NODES"]).contains("slave")
        };
        nodes.iter().all(is_whole) && nodes[3].info().contains("master_link_status:up")
    });
    nodes
}

#[test]
#[ignore = "make test-all"]
fn the_sink_fails_over_when_the_only_configured_cluster_node_hangs() {
    let (bed, nodes) = (Bed::new(Db::Postgres), cluster());
    // These streams have the slots 3300, 7365 and 15495, one on each primary.
    let streams = ["b", "c", "a"];
    relay(&bed, &nodes[0], "b", "", "").checked(1, &["set `cluster: true`"]);
    let mut relay = relay(
        &bed,
        &nodes[0],
        "b",
        &format!("{QUICK}, cluster: true, connect_timeout: 2s"),
        "",
    );
    relay.checked(0, &[&nodes[1].address(), &nodes[2].address()]);
    relay.start_ready();
    let emit = |payload: &str| {
        bed.app()
            .emit_all(&streams.map(|stream| event(stream, stream, payload)))
            .unwrap();
    };
    emit("1");
    relay.wait_published(3);
    eventually(DEADLINE, "the replica has the stream", || {
        nodes[3].run::<u64>(&["DBSIZE"]) == 1
    });

    let frozen = nodes[0].server().freeze();
    emit("2");
    relay.wait_published(6);
    for (node, stream) in [&nodes[3], &nodes[1], &nodes[2]].into_iter().zip(streams) {
        assert_eq!(values(&node.read(stream)), ["1", "2"], "{stream}");
    }
    frozen.thaw();

    // The old primary comes back as a replica, and then takes its slots back.
    eventually(DEADLINE, "the old primary follows", || {
        nodes[0].info().contains("master_link_status:up")
    });
    eventually(DEADLINE, "the old primary leads", || {
        let _ = nodes[0].try_run::<()>(&["CLUSTER", "FAILOVER"]);
        nodes[0].info().contains("role:master")
    });
    emit("3");
    relay.wait_published(9);
    assert_eq!(values(&nodes[0].read("b")), ["1", "2", "3"]);
}
