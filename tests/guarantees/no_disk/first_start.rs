//! A first start looks at the records that another producer has left in its topic.

use std::time::Duration;

use mongodb::bson::doc;
use rdkafka::ClientConfig;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};

use super::{EVENTS, container, shortest};
use crate::support::beds::kept_rows;
use crate::support::{Bed, Db, EditText, Event, over_each};

/// A few keys, such as tenants, must be evidence enough.
const KEYS: usize = 5;

/// Creates the bed's topic with a record for each key, as a poller with this partitioner does.
fn fill_topic(bed: &Bed, partitioner: &str) {
    bed.kafka.create_topic(&bed.events(), 6, &[]);
    send_as_poller(bed, partitioner);
}

fn send_as_poller(bed: &Bed, partitioner: &str) {
    let topic = bed.events();
    let mut settings = ClientConfig::new();
    settings
        .set("bootstrap.servers", &bed.kafka.brokers)
        .set("partitioner", partitioner);
    let poller: BaseProducer = settings.create().unwrap();
    for key in (0..KEYS).map(|number| format!("order-{number}")) {
        poller.send(BaseRecord::to(&topic).key(&key).payload("{}")).unwrap();
    }
    poller.flush(Duration::from_secs(30)).unwrap();
}

fn assert_refused(bed: &Bed, pipeline: &str, texts: &[&str]) {
    let mut relay = container(bed, pipeline);
    relay.checked(1, texts);
    relay.start();
    relay.wait_halted(texts);
    assert_eq!(bed.reader(&["events"]).all().len(), KEYS);
}

over_each!(a_first_start_that_would_move_keys_is_refused_until_the_file_decides: postgres, #[ignore] mysql, #[ignore] mongodb);
fn a_first_start_that_would_move_keys_is_refused_until_the_file_decides(db: Db) {
    let bed = Bed::new(db);
    fill_topic(&bed, "consistent_random");
    let pipeline = shortest(&bed, "<outbox>");
    assert_refused(&bed, &pipeline, &["partitioner: consistent_random"]);
    if let Bed::Postgres(postgres) = &bed {
        assert_eq!(postgres.confirmed(), None);
    }
    let stated = pipeline.edit("id: k1,", "id: k1, client_conf: {partitioner: consistent_random},");
    container(&bed, &stated).run_once();
}

over_each!(a_first_start_that_would_resend_the_log_is_refused_until_the_file_decides: mysql, #[ignore] mariadb, mongodb);
fn a_first_start_that_would_resend_the_log_is_refused_until_the_file_decides(db: Db) {
    let bed = Bed::new(db);
    fill_topic(&bed, "murmur2_random");
    bed.app().emit(&Event::of("1").key("k"));
    match &bed {
        Bed::Mongodb(mongodb) => drop(
            mongodb
                .app()
                .run(doc! {"delete": "outbox", "deletes": [{"q": {}, "limit": 0}]}),
        ),
        _ => bed.app().run("DELETE FROM outbox"),
    }
    let pipeline = shortest(&bed, "<outbox>");
    assert_refused(
        &bed,
        &pipeline,
        &["may have them from another relay", "start: earliest"],
    );
    container(&bed, &pipeline.edit("dsn: ", "start: earliest, dsn: ")).run_once();
    assert_eq!(bed.reader(&["events"]).all().len(), KEYS + 1);
}

#[test]
fn a_new_outbox_may_share_a_topic_that_a_java_client_has_filled() {
    let bed = kept_rows::bed(Db::Mysql);
    kept_rows::insert(&mut bed.app(), 0..3);
    send_as_poller(&bed, "murmur2_random");
    container(&bed, &shortest(&bed, EVENTS)).run_once();
    assert_eq!(bed.reader(&["events"]).all().len(), KEYS + 3);
}
