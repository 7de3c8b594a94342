//! `tailpost convert` turns Debezium Server's sinks for queues into sinks that send each event to the same place.

use crate::support::beds::app::App;
use crate::support::cli::tailpost_reading;
use crate::support::queues::Queue;
use crate::support::queues::pubsub_mock::PubsubMock;
use crate::support::queues::redis::Redis;
use crate::support::relay::Relay;
use crate::support::{Bed, Db, EditText};

const CONNECTOR: &str = "
debezium.source.connector.class=io.debezium.connector.postgresql.PostgresConnector
debezium.source.plugin.name=pgoutput
debezium.source.topic.prefix=shop
debezium.source.database.hostname=db
debezium.source.database.user=repl
debezium.source.database.dbname=shop
debezium.source.table.include.list=public.outbox
debezium.format.schemas.enable=false
debezium.transforms=outbox
debezium.transforms.outbox.type=io.debezium.transforms.outbox.EventRouter
";

/// Converts a sink whose options are separated by spaces. Returns the exit code, the pipeline file and the report.
fn converted(kind: &str, options: &str) -> (i32, String, String) {
    let options: String = options
        .split(' ')
        .map(|option| format!("debezium.sink.{kind}.{option}\n"))
        .collect();
    let text = format!("{CONNECTOR}debezium.sink.type={kind}\n{options}");
    let ended = tailpost_reading(&text, ["convert", "debezium", "-"]);
    assert!(!ended.stdout.contains("s3cret"), "{}", ended.stdout);
    (ended.code, ended.stdout, ended.stderr)
}

/// A relay for a converted file, and a connection to its outbox.
fn converted_relay(bed: &Bed, kind: &str, options: &str) -> (Relay, App) {
    let (_, pipeline, _) = converted(kind, options);
    let mut pipeline: serde_json::Value = serde_yaml::from_str(&pipeline).unwrap();
    let source = &mut pipeline["spec"]["source"]["config"];
    for key in ["dsn", "slot", "publication"] {
        source[key] = format!("<{key}>").into();
    }
    source["create"] = true.into();
    pipeline["metadata"]["name"] = "<name>".into();
    let mut app = bed.app();
    app.run("DROP TABLE IF EXISTS outbox; CREATE TABLE outbox (id int PRIMARY KEY, aggregatetype text, aggregateid text, payload text)");
    (bed.relay(&pipeline.to_string()), app)
}

#[test]
fn a_converted_pubsub_sink_has_the_ordering_keys_of_debezium() {
    let (bed, mock) = (Bed::new(Db::Postgres), PubsubMock::start());
    let (relay, mut app) = converted_relay(&bed, "pubsub", "project.id=shop null.key=none");
    let pipeline = std::fs::read_to_string(relay.pipeline_file()).unwrap();
    let pipeline = pipeline.edit(
        r#""project":"#,
        &format!(r#""endpoint":"{}","project":"#, mock.server.url()),
    );
    assert!(pipeline.contains("endpoint"), "{pipeline}");
    let mut relay = bed
        .relay(&pipeline)
        .env("GCE_METADATA_HOST", &mock.server.address().to_string());
    relay.start_ready();
    for (count, key) in [(1, "'7'"), (2, "NULL")] {
        app.run(&format!(
            "INSERT INTO outbox VALUES ({count}, 'order', {key}, 'placed')"
        ));
        relay.wait_published(count);
    }
    // The key for events without one is written as JSON too. Debezium has no quotes there.
    let messages = mock.state().messages.clone();
    let sent = Vec::from_iter(messages.iter().map(|message| (&*message.topic, message.key_text())));
    assert_eq!(
        sent,
        [
            ("outbox.event.order", Some("\"7\"")),
            ("outbox.event.order", Some("\"none\""))
        ]
    );
}

#[test]
fn a_converted_redis_sink_writes_entries_in_the_compact_format_of_debezium() {
    let (bed, redis) = (Bed::new(Db::Postgres), Redis::start("redis", ""));
    let (mut relay, mut app) = converted_relay(&bed, "redis", &format!("address={}", redis.address()));
    relay.start_ready();
    app.run("INSERT INTO outbox VALUES (1, 'order', '7', 'placed')");
    relay.wait_published(1);
    let entry = &redis.read("outbox.event.order")[0];
    assert_eq!(entry.headers, [("\"7\"".to_owned(), Some(b"\"placed\"".to_vec()))]);
}

mod without_servers {
    use super::*;

    #[test]
    fn convert_keeps_the_servers_and_destinations_of_each_queue_sink() {
        let by_topic = "outbox.event.${aggregatetype}";
        for (kind, options, expected, keeps_route) in [
            (
                "nats-jetstream",
                "url=nats://n:4222 auth.user=u auth.password=s3cret create-stream=true sync.retries=3",
                serde_json::json!({"url": "nats://n:4222", "username": "u"}),
                true,
            ),
            (
                "rabbitmq",
                "connection.host=r connection.port=5673 connection.virtual.host=a/b connection.password=s3cret ackTimeout=1",
                serde_json::json!({"url": "amqp://r:5673/a%2Fb", "exchange": by_topic, "routing_key": ""}),
                false,
            ),
            (
                "rabbitmq",
                "exchange=shop routingKey.source=topic deliveryMode=1",
                serde_json::json!({"exchange": "shop", "persistent": false}),
                true,
            ),
            (
                "rabbitmq",
                "exchange=shop routingKey=all",
                serde_json::json!({"exchange": "shop", "routing_key": "all"}),
                false,
            ),
            (
                "sqs",
                "region=eu-west-1 queue.url=https://sqs.eu-west-1.amazonaws.com/012345678901/orders.fifo fifo.message.group.id=g",
                serde_json::json!({"account": "012345678901", "queue": "orders.fifo", "region": "eu-west-1"}),
                false,
            ),
            (
                "sns",
                "topic.arn=arn:aws:sns:eu-west-1:012345678901:orders",
                serde_json::json!({"account": "012345678901", "topic": "orders"}),
                false,
            ),
            (
                "sns",
                "topic.arn.prefix=arn:aws:sns:eu-west-1:012345678901:",
                serde_json::json!({"account": "012345678901"}),
                true,
            ),
            (
                "pubsub",
                "project.id=shop region=europe-west1 batch.delay.threshold.ms=5 flowcontrol.enabled=true",
                serde_json::json!({"project": "shop", "endpoint": "https://europe-west1-pubsub.googleapis.com", "key": "default"}),
                true,
            ),
            (
                "pubsub",
                "project.id=shop ordering.enabled=false null.key=x",
                serde_json::json!({"ordering": "none", "key": null}),
                true,
            ),
            (
                "pubsub",
                "project.id=shop ordering.key=all",
                serde_json::json!({"ordering_key": "all"}),
                true,
            ),
            (
                "redis",
                "address=r:6380 ssl.enabled=true db.index=2 password=s3cret wait.enabled=true",
                serde_json::json!({"url": "rediss://r:6380/2", "entry": "compact", "wait_for_replicas": 1}),
                true,
            ),
        ] {
            let (code, pipeline, report) = converted(kind, options);
            assert_eq!(code, 0, "{report}");
            let spec = &serde_yaml::from_str::<serde_json::Value>(&pipeline).unwrap()["spec"];
            for (key, value) in expected.as_object().unwrap() {
                assert_eq!(&spec["sinks"][0]["config"][key], value, "{pipeline}");
            }
            assert_eq!(spec["processors"][0].get("route").is_some(), keeps_route, "{pipeline}");
        }
        let (code, _, report) = converted("rabbitmq", "exchange=shop routingKey.source=key");
        assert!(code != 0 && report.contains("routing_key"), "{report}");
    }
}
