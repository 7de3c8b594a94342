//! Replays dead letters to each sink and from each store, 20 ms away, beside the pipeline's time for the same events.

use super::subject::{ORDER, REFUSING, SQLITE, Subject, TO_A_FILE, database, insert, outbox};
use super::{FeatureRow, ROUND_TRIP};
use crate::bench::Bench;
use crate::error::BenchError;
use crate::mysql::Mysql;
use crate::pipeline::{Delivery, kafka_sink};
use crate::postgres::Postgres;
use crate::proxy::Proxy;
use crate::queues::{QueueServer, wait_for};
use crate::servers::{OwnServer, start_http_target, variable};
use crate::shapes::Cluster;

const LETTERS: u64 = 10_000;

pub fn measure(bench: &Bench, server: &Postgres, mysql: &Mysql, row: &mut FeatureRow<'_>) -> Result<(), BenchError> {
    let far = |address: &str| Proxy::start("127.0.0.1:0", address, ROUND_TRIP);
    let mut compare = |title: &str, topics: [&str; 2], sink: &str, store: &str| {
        let mut database = database(bench, server)?;
        let processor = |topic: &str, keys| outbox(topic, keys).replace("topic: '', ", "");
        let direct = Subject::begun(bench, &mut database, [&processor(topics[0], ""), sink, ""])?;
        let refusing = Subject::begun(bench, &mut database, [&processor(topics[1], REFUSING), sink, store])?;
        let count = bench.settings.events(LETTERS);
        insert(&mut database, 0..count, "'Order'", ORDER)?;
        let (sent, stored) = (direct.drain()?, refusing.drain()?);
        refusing.write([&processor(topics[1], ""), sink, store])?;
        let replayed = refusing.run("dlq replay", &["--all"])?;
        refusing.expect_output(&format!("{count} published, 0 failed"))?;
        row.save(title, "letters", &[(count, replayed)]);
        let beside = format!(
            "the pipeline: {:.2} s; storing the letters: {:.2} s",
            sent.seconds, stored.seconds
        );
        row.at_most(
            title.to_owned(),
            replayed.seconds,
            3.0 * sent.seconds + 2.0,
            "s",
            beside,
        );
        Ok::<_, BenchError>(())
    };

    let (cluster, topic) = (Cluster::shared(20)?, bench.unique_name());
    let _topics = bench.broker.topics(vec![topic.clone(), format!("{topic}.dead")], 6)?;
    let kafka = kafka_sink(cluster.address(), Delivery::AtLeastOnce, "");
    compare("from SQLite to Kafka", [&topic; 2], &kafka, SQLITE)?;
    let in_topic = format!("dead_letter: {{type: kafka, config: {{topic: {topic}.dead}}}}");
    compare("from Kafka to Kafka", [&topic; 2], &kafka, &in_topic)?;
    let (name, own) = (bench.unique_name(), database(bench, server)?);
    let _of_mysql = mysql.backlog(&name)?;
    for (kind, title, dsn, table) in [
        ("postgres", "PostgreSQL", own.admin_dsn(), "state".to_owned()),
        (
            "mysql",
            "MySQL",
            variable("TAILPOST_TEST_MYSQL_ADMIN_URL")?,
            format!("{name}.state"),
        ),
    ] {
        let address = dsn.split(['@', '/']).nth(3).unwrap_or_default();
        let proxy = far(address)?;
        let dsn = dsn.replace(address, &proxy.address);
        let store = format!("dead_letter: {{type: {kind}, config: {{dsn: '{dsn}', table: {table}}}}}");
        compare(&format!("from {title} to Kafka"), [&topic; 2], &kafka, &store)?;
    }

    compare("from SQLite to a file", ["orders"; 2], TO_A_FILE, SQLITE)?;
    let proxy = far(&start_http_target(|_| "200 OK")?)?;
    let http = format!(
        "{{type: http, config: {{id: http, url: 'http://{}/in'}}}}",
        proxy.address
    );
    compare("from SQLite to HTTP", [""; 2], &http, SQLITE)?;
    for kind in ["redis", "nats", "rabbitmq", "sqs"] {
        let instance = OwnServer::start(&format!("{kind}@bench"), &[])?;
        let (queue, proxy) = (QueueServer::new(kind, instance.address()), far(instance.address())?);
        let own_store = format!("dead_letter: {{type: {kind}}}");
        let of_queue = matches!(kind, "redis" | "nats").then_some((kind, own_store.as_str()));
        for (name, store) in [("SQLite", SQLITE)].into_iter().chain(of_queue) {
            let create = || wait_for("create a topic", queue.create(&bench.unique_name()));
            let sink = QueueServer::new(kind, &proxy.address).sink("");
            compare(
                &format!("from {name} to {kind}"),
                [&create()?, &create()?],
                &sink,
                store,
            )?;
        }
    }
    Ok(())
}
