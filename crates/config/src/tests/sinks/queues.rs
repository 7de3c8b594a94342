//! The sinks for queues, and the shared stores.

use secrecy::ExposeSecret;

use crate::pipeline::{QueueServers, QueueTarget};
use crate::tests::several_sinks::file;
use crate::tests::*;

fn servers(kind: &str, keys: &str) -> QueueServers {
    let pipeline = loaded(&file(&[(kind, &format!("id: q, {keys}"))], "")).pipeline;
    match pipeline.sink.queue_target().unwrap() {
        QueueTarget::Nats(nats) => nats.servers.clone(),
        QueueTarget::Rabbitmq(rabbitmq) => rabbitmq.servers.clone(),
        QueueTarget::Redis(redis) => redis.servers.clone(),
        QueueTarget::Aws(_) | QueueTarget::Pubsub(_) => panic!("this sink has no `url`"),
    }
}

#[test]
fn a_queue_url_is_parsed_into_addresses_credentials_and_path() {
    let rabbitmq = servers("rabbitmq", "url: 'amqps://app:p%40ss@a/%2Fshop, amqps://[::1]:7'");
    let addresses: Vec<_> = rabbitmq.addresses.iter().map(|at| (&*at.host, at.port)).collect();
    assert_eq!(addresses, [("a", 5671), ("::1", 7)]);
    assert_eq!((rabbitmq.username.as_deref(), &*rabbitmq.path), (Some("app"), "/shop"));
    assert_eq!(rabbitmq.password.as_ref().unwrap().expose_secret(), "p@ss");
    assert!(rabbitmq.tls.is_some());
    assert!(!format!("{rabbitmq} {rabbitmq:?}").contains("p@ss"));

    let redis = servers("redis", "url: 'redis://:secret@h/3'");
    assert_eq!(
        (redis.username, &*redis.path, redis.addresses[0].port),
        (None, "3", 6379)
    );
    assert!(servers("nats", "url: 'nats://h'").tls.is_none());
}

#[test]
fn a_template_is_valid_if_short_values_of_its_fields_give_a_valid_name() {
    let longest_queue = format!("id: q, queue: '{}${{event_type}}'", "q".repeat(255));
    loaded(&file(&[("sqs", &longest_queue)], ""));
    loaded(&file(&[("pubsub", "id: q, project: shop, topic: '${event_type}'")], ""));
}

#[test]
fn invalid_queue_sink_settings_are_refused_without_showing_the_password() {
    for (kind, keys, expected) in [
        ("nats", "url: 'http://u:hush@h'", "url: the URL is invalid"),
        ("nats", "url: 'nats://u:hush@a,tls://b'", "the URLs differ in more than"),
        ("nats", "url: 'nats://u:hush@h', token: t", "a second way to log in"),
        (
            "nats",
            "url: 'nats://h', token: hush, nkey_seed: hush",
            "a second way to log in",
        ),
        (
            "nats",
            "url: 'nats://h', jetstream: false, stream: S",
            "stream: has no effect",
        ),
        ("nats", "url: 'nats://h', tls: {ca: a}", "begin `url` with `tls://`"),
        (
            "rabbitmq",
            "url: 'amqp://u:hush@h', password: hush",
            "is also given in `url`",
        ),
        ("rabbitmq", "url: 'amqp://h', exchange: a/b", "has a slash"),
        ("sqs", "batch_size: 11", "from 1 to 10"),
        ("sns", "region: eu-west-1", "account: missing key"),
        ("pubsub", "project: Shop Prod", "expected a project's id"),
        (
            "pubsub",
            "project: shop, topic: projects/shop/topics/orders",
            "write only the last part",
        ),
        (
            "pubsub",
            "project: shop, topic: 'google-${event_type}'",
            "not valid in Pub/Sub",
        ),
        (
            "pubsub",
            "project: shop, endpoint: 'pubsub.example:443'",
            "expected an http or https URL",
        ),
        ("redis", "url: 'redis://a,redis://b'", "lists several servers"),
        ("redis", "url: 'redis://a/2', cluster: true", "only database 0"),
        (
            "redis",
            "url: 'redis://a', cluster: true, sentinel: {master: m}",
            "has no sentinels",
        ),
        (
            "redis",
            "url: 'redis://a', max_length: 1, max_age: 1h",
            "only one of the two",
        ),
        (
            "redis",
            "url: 'redis://a', payload_field: a, payload_template: b",
            "payload_",
        ),
    ] {
        let line = violation(&file(&[(kind, &format!("id: q, {keys}"))], ""));
        assert!(line.contains(expected) && !line.contains("hush"), "{keys}: {line}");
    }
}

#[test]
fn exactly_once_with_redis_refuses_incompatible_settings() {
    let text = |keys: &str, more| {
        let keys = format!("id: q, url: 'redis://a', exactly_once: true, {keys}");
        file(&[("redis", &keys)], more)
    };
    for (keys, more, expected) in [
        ("cluster: true, prefix: 'a{}'", "", "a text with a hash tag"),
        ("cluster: true, prefix: '{a}'", "", "set `wait_for_replicas`"),
        ("sentinel: {master: m}", "", "set `wait_for_replicas`"),
        (
            "retry: {max_attempts: 2}",
            "",
            "has no effect with `exactly_once: true`",
        ),
        (
            "prefix: a",
            "  checkpoint: {type: file}\n",
            "stores the checkpoint in Redis",
        ),
    ] {
        let line = violation(&text(keys, more));
        assert!(line.contains(expected), "{keys}: {line}");
    }
    loaded(&text("cluster: true, prefix: '{a}', wait_for_replicas: 0", ""));
    loaded(&text("sentinel: {master: m}, wait_for_replicas: 1", ""));
    loaded(&text("concurrency: 1", ""));
}

#[test]
fn two_nats_sinks_without_distinct_id_prefixes_or_streams_are_refused() {
    let text = |keys: &str| {
        let second = format!("id: b, url: 'nats://h', {keys}");
        file(&[("nats", "id: a, url: 'nats://h', stream: A"), ("nats", &second)], "")
    };
    assert!(violation(&text("subject: b")).contains("give each sink its own `id_prefix` or `stream`"));
    loaded(&text("id_prefix: b-"));
    loaded(&text("stream: B"));
}

#[test]
fn a_shared_store_needs_a_matching_sink_or_valid_connection_settings() {
    for (more, expected) in [
        ("checkpoint: {type: redis}", "the pipeline has no such sink"),
        ("dead_letter: {type: nats}", "the pipeline has no such sink"),
        ("checkpoint: {type: postgres}", "config: missing key"),
        (
            "checkpoint: {type: mysql, config: {dsn: 'mysql://u@h/'}}",
            "names no database",
        ),
        (
            "checkpoint: {type: postgres, config: {dsn: host=h, table: 'a; b'}}",
            "expected `table` or `schema.table`",
        ),
    ] {
        let line = violation(&file(&[("http", "id: a")], &format!("  {more}\n")));
        assert!(line.contains(expected), "{more}: {line}");
    }
}

#[test]
fn per_key_batching_settings_are_refused_where_they_have_no_effect() {
    for keys in [
        "max_in_flight_per_key: 5, ordering: none",
        "runs_on_old_server: true, jetstream: false",
        "runs_on_old_server: true, max_in_flight_per_key: 1",
    ] {
        let line = violation(&file(&[("nats", &format!("id: q, url: 'nats://h', {keys}"))], ""));
        assert!(line.contains("has no effect"), "{keys}: {line}");
    }
}
