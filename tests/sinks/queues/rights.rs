//! For each queue: the least rights in docs/connect/queues.md work, and a right that is taken away is waited for.

use futures_util::StreamExt;

use super::event;
use crate::support::faults::denial::{ONE_ATTEMPT, outlast_denial};
use crate::support::queues::aws_mock::AwsMock;
use crate::support::queues::nats::{AS_RELAY, Nats, record_of, users};
use crate::support::queues::rabbitmq::Rabbitmq;
use crate::support::queues::redis::Redis;
use crate::support::queues::{Queue, pipeline, relay, wait_for};
use crate::support::{Bed, DEAD_LETTERS, DEADLINE, Db, EditText};

fn allow_orders(nats: &Nats, allows: bool) {
    if allows {
        nats.replace_in_settings("nothing", "orders");
    } else {
        nats.replace_in_settings("orders", "nothing");
    }
}

#[test]
#[ignore = "make test-all"]
fn nats_with_jetstream_loses_nothing_while_access_is_denied() {
    let (bed, nats) = (Bed::new(Db::Postgres), Nats::start(&users(&["orders"])));
    let keys = format!("{AS_RELAY}{ONE_ATTEMPT}, stream: orders");
    let mut relay = relay(&bed, &nats, &nats.create("orders"), &keys, DEAD_LETTERS);
    relay.checked(0, &["cannot read its settings"]);
    let events = outlast_denial(&bed, &mut relay, "Permissions Violation", |allows| {
        allow_orders(&nats, allows);
    });
    events.account(&nats.read("orders")).assert_exact();
}

#[test]
#[ignore = "make test-all"]
fn core_nats_loses_nothing_while_access_is_denied() {
    let (bed, nats) = (Bed::new(Db::Postgres), Nats::start(&users(&["orders"])));
    let (keys, mut subscriber) = (
        format!("{AS_RELAY}{ONE_ATTEMPT}, jetstream: false"),
        nats.subscribe("orders"),
    );
    let mut relay = relay(&bed, &nats, "orders", &keys, DEAD_LETTERS);
    let events = outlast_denial(&bed, &mut relay, "Permissions Violation", |allows| {
        allow_orders(&nats, allows);
    });
    let mut records = Vec::new();
    while !events.account(&records).is_sound() {
        let message = wait_for(async { tokio::time::timeout(DEADLINE, subscriber.next()).await });
        records.push(record_of(&message.expect("a further event").unwrap()));
    }
}

#[test]
#[ignore = "make test-all"]
fn the_documented_nats_permissions_suffice_for_check_and_the_state_stores() {
    let rows = include_str!("../../../docs/connect/queues.md")
        .lines()
        .filter(|line| line.starts_with('|'));
    let subjects = rows.flat_map(|row| row.split('`')).filter(|word| word.starts_with('$'));
    let nats = Nats::start(&users(&Vec::from_iter(subjects.chain(["orders", "nowhere"]))));
    let (bed, stores) = (
        Bed::new(Db::Postgres),
        "  checkpoint: {type: nats}\n  dead_letter: {type: nats}\n",
    );
    let mut relay = relay(
        &bed,
        &nats,
        &nats.create("orders"),
        &format!("{AS_RELAY}{ONE_ATTEMPT}"),
        stores,
    );
    relay.run_once();
    bed.app()
        .emit_all(&[event("orders", "1", "1"), event("nowhere", "2", "2")])
        .unwrap();
    relay.run_once();
    assert!(!relay.checked(0, &["belongs to stream"]).contains("Violation"));
    nats.create("nowhere");
    assert_eq!(relay.command(&["dlq", "replay"], &["--all"]).code, 0);
    assert_eq!(relay.command(&["dlq", "purge"], &["--all", "--yes"]).code, 0);
    assert_eq!(
        (
            nats.read("nowhere").len(),
            relay.count_lines(|line| line.contains("Violation"))
        ),
        (1, 0)
    );
}

#[test]
#[ignore = "make test-all"]
fn rabbitmq_loses_nothing_while_access_is_denied() {
    let (bed, rabbitmq) = (Bed::new(Db::Postgres), Rabbitmq::start());
    let allow = |allows| {
        let exchanges = if allows { "^amq.default$" } else { "^$" };
        rabbitmq
            .server()
            .client(&["set_permissions", "relay", "^$", exchanges, "^$"]);
        // An open channel remembers its permissions.
        rabbitmq
            .server()
            .client(&["close_all_user_connections", "relay", "new permissions"]);
    };
    rabbitmq.server().client(&["add_user", "relay", "s3cret"]);
    allow(true);
    let file = pipeline(rabbitmq.sink(), &rabbitmq.create("orders"), ONE_ATTEMPT, DEAD_LETTERS);
    let mut relay = bed.relay(&file.edit("rabbit:rabbit-pw", "relay:s3cret"));
    relay.checked(0, &[]);
    outlast_denial(&bed, &mut relay, "ACCESS_REFUSED", allow)
        .account(&rabbitmq.read("orders"))
        .assert_sound();
}

fn redis_with(keys: &str, rights: &[&str]) {
    let (bed, redis) = (Bed::new(Db::Postgres), Redis::start("redis", ""));
    let set = |rights: &[&str]| redis.run::<()>(&[&["ACL", "SETUSER", "relay"], rights].concat());
    set(&["on", ">s3cret", "~orders", "+xadd", "+multi", "+exec", "+type"]);
    set(rights);
    let mut relay = relay(&bed, &redis, "orders", &format!("{AS_RELAY}{keys}"), DEAD_LETTERS);
    relay.checked(0, &[]);
    let events = outlast_denial(&bed, &mut relay, "NOPERM", |allows| {
        set(&[if allows { "+xadd" } else { "-xadd" }]);
    });
    events.account(&redis.read("orders")).assert_exact();
}

#[test]
#[ignore = "make test-all"]
fn redis_loses_nothing_while_access_is_denied() {
    redis_with(ONE_ATTEMPT, &[]);
}

#[test]
#[ignore = "make test-all"]
fn redis_exactly_once_loses_nothing_while_access_is_denied() {
    redis_with(
        ", exactly_once: true",
        &["~tailpost:*", "+watch", "+hset", "+hget", "+hdel", "+hkeys"],
    );
}

fn aws(service: &'static str, code: &'static str) {
    const SENTENCE: &str = "role/relay may not send";
    let (bed, aws) = (Bed::new(Db::Postgres), AwsMock::start(service));
    let mut relay = aws.relay(&bed);
    relay.checked(0, &[]);
    let events = outlast_denial(&bed, &mut relay, SENTENCE, |allows| {
        aws.fail_with((!allows).then_some((403, code, SENTENCE)));
    });
    events.account(&aws.messages()).assert_exact();
}

#[test]
#[ignore = "make test-all"]
fn sqs_loses_nothing_while_access_is_denied() {
    aws("sqs", "AccessDenied");
}

#[test]
#[ignore = "make test-all"]
fn sns_loses_nothing_while_access_is_denied() {
    aws("sns", "AuthorizationError");
}
