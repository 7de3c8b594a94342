//! Targets that acknowledge and drop a message which nobody reads.

use serde_json::json;

use super::{event, values};
use crate::support::beds::kept_rows;
use crate::support::queues::aws::Aws;
use crate::support::queues::nats::{AS_RELAY, Nats, users};
use crate::support::queues::pubsub_mock::{MockTopic, PubsubMock};
use crate::support::queues::{QUICK, Queue, pipeline, relay};
use crate::support::{Bed, DEAD_LETTERS, DEADLINE, Db, EditText};

const WAITS: &str = "yet, and the target would drop the events";

fn interest_stream(settings: &str) -> Nats {
    let nats = Nats::start(settings);
    nats.create_with("s", json!({"subjects": ["orders.>"], "retention": "interest"}));
    nats
}

fn add_consumer(nats: &Nats, filter: &str) {
    let config = json!({"durable_name": "c", "ack_policy": "explicit", "filter_subject": filter});
    let answer = nats.ask(
        "CONSUMER.DURABLE.CREATE.s.c",
        &json!({"stream_name": "s", "config": config}),
    );
    assert!(answer["config"].is_object(), "{answer}");
}

fn stored(nats: &Nats) -> u64 {
    nats.ask("STREAM.INFO.s", &json!({}))["state"]["messages"]
        .as_u64()
        .unwrap()
}

#[test]
fn events_wait_for_the_first_consumer_of_an_interest_stream_and_become_no_dead_letters() {
    let (bed, nats) = (Bed::new(Db::Postgres), interest_stream(""));
    let mut relay = relay(
        &bed,
        &nats,
        "orders.a",
        &QUICK.edit("{", "{max_attempts: 1, "),
        DEAD_LETTERS,
    );
    relay.start_ready();
    bed.app()
        .emit_all(&["1", "2"].map(|payload| event("orders.a", "k", payload)))
        .unwrap();
    relay.wait_not_ready(WAITS);
    add_consumer(&nats, "orders.>");
    relay.wait_published(2);
    assert_eq!(stored(&nats), 2);
}

#[test]
fn a_subject_that_no_consumer_reads_raises_an_alert_and_keeps_its_rows() {
    let (bed, nats) = (kept_rows::bed(Db::Postgres), interest_stream(""));
    add_consumer(&nats, "orders.read");
    let file = pipeline(nats.sink(), "orders.other", QUICK, "  cleanup: {after: 0s}\n")
        .edit("<outbox>", "tables: [public.events]")
        .edit("default_topic: 'orders.other'", "topic: 'orders.${aggregate_id}'");
    let mut relay = bed.relay(&file);
    relay.start_ready();
    let insert = |rows| {
        bed.app()
            .run(&format!("INSERT INTO events (id, aggregate_id, payload) VALUES {rows}"))
    };
    insert("('e1', 'unread', '1'), ('e2', 'read', '2')");
    assert!(relay.wait_alert("dropped").contains("`orders.unread`"));
    kept_rows::wait_rows(&bed, "events", 1);
    kept_rows::wait_kept(&relay, 1);
    assert_eq!(stored(&nats), 1);
    relay.stop();

    insert("('e3', 'unread', '3')");
    relay.start_with(&["--once"]);
    relay.wait_halted(&["the target has dropped 1 event"]);
    let replayed = relay.command(&["replay"], &["--kept", "--id", "e1"]);
    assert!(
        replayed.code == 1 && replayed.stdout.starts_with("replayed 0"),
        "{replayed:?}"
    );
}

#[test]
#[ignore = "make test-all"]
fn nothing_waits_if_the_file_permits_dropping_or_the_user_may_not_look() {
    let limited = users(&["orders.>"]);
    for (settings, keys) in [("", ", on_no_reader: drop"), (&*limited, AS_RELAY)] {
        let (bed, nats) = (Bed::new(Db::Postgres), interest_stream(settings));
        let mut relay = relay(&bed, &nats, "orders.a", keys, "");
        relay.run_once();
        bed.app().emit(&event("orders.a", "k", "1"));
        relay.run_once();
    }
}

#[test]
#[ignore = "make test-all"]
fn sns_waits_until_one_of_its_topics_has_a_subscription_and_then_raises_an_alert_for_the_other() {
    let (bed, aws) = (Bed::new(Db::Postgres), Aws::start("sns"));
    for topic in ["first", "second"] {
        aws.form("sns", format!("Action=CreateTopic&Name={topic}"));
    }
    let mut relay = relay(&bed, &aws, "first", QUICK, "");
    relay.start_ready();
    bed.app().emit(&event("first", "k", "1"));
    relay.wait_log(WAITS);
    aws.create_named("first");
    relay.wait_published(1);
    bed.app().emit(&event("second", "k", "2"));
    assert!(relay.wait_alert("dropped").contains("`second`"));
    assert_eq!(values(&aws.read("first")), ["1"]);
}

#[test]
fn pubsub_waits_for_its_first_subscription_even_with_once() {
    let (bed, mock) = (Bed::new(Db::Postgres), PubsubMock::start());
    mock.state().topic = MockTopic::Unsubscribed;
    let mut relay = mock.relay(&bed, "");
    relay.run_once();
    bed.app().emit(&event("orders", "k", "1"));
    relay.start_with(&["--once"]);
    relay.wait_log(WAITS);
    mock.state().topic = MockTopic::Subscribed;
    assert_eq!(relay.wait_exit(DEADLINE), 0);
    assert_eq!(values(&mock.state().messages), ["1"]);
}
