//! RabbitMQ: a message's properties, messages that no queue takes, full queues, and logins. The server takes long to
//! start, so these share one.

use lapin::types::{AMQPValue, FieldTable};

use super::{certificates, event, values};
use crate::support::queues::rabbitmq::Rabbitmq;
use crate::support::queues::{QUICK, Queue, pipeline, relay};
use crate::support::{Bed, DEAD_LETTERS, Db, EditText};

#[test]
#[ignore = "make test-all"]
fn messages_are_routed_confirmed_and_never_dropped_silently() {
    let rabbitmq = Rabbitmq::start();
    exchange_and_routing_key_come_from_the_event(&rabbitmq);
    a_message_that_no_queue_takes_becomes_a_dead_letter_and_can_be_replayed(&rabbitmq);
    a_full_queue_holds_its_messages_back(&rabbitmq);
    one_event_probes_a_full_queue_for_all(&rabbitmq);
    a_silent_first_node_is_passed_over(&rabbitmq);
    an_event_that_never_fits_holds_no_other_key_back(&rabbitmq);
    tls_works_and_a_wrong_login_stops_the_pipeline(&rabbitmq);
    rabbitmq.bind("orders", "orders.#", &rabbitmq.create("billing"));
    super::example::runs(&rabbitmq, "billing", &[("RABBITMQ_URL", &rabbitmq.url())]);
}

fn exchange_and_routing_key_come_from_the_event(rabbitmq: &Rabbitmq) {
    let bed = Bed::new(Db::Postgres);
    let queue = rabbitmq.create(&bed.name);
    rabbitmq.bind("shop.Order", "order.*", &queue);
    let keys = ", exchange: 'shop.${aggregate_type}', routing_key: 'order.${event_type}'";
    let mut relay = bed.relay(&pipeline(rabbitmq.sink(), "", keys, "").edit("default_topic: '', ", ""));
    relay.keep_secret("rabbit-pw");
    relay.start_ready();
    bed.app().emit(
        &crate::support::Event::of("[1]")
            .key("7")
            .id("e1")
            .aggregate_type("Order")
            .event_type("a/b"),
    );
    relay.wait_published(1);
    let record = &rabbitmq.read(&queue)[0];
    assert_eq!((record.topic.as_str(), record.value_text()), ("order.a/b", Some("[1]")));
    let headers =
        ["@id", "@type", "@content-type", "@mode", "df-aggregate-id"].map(|name| record.header(name).unwrap());
    assert_eq!(headers, ["e1", "a/b", "application/json", "2", "7"]);
}

fn a_message_that_no_queue_takes_becomes_a_dead_letter_and_can_be_replayed(rabbitmq: &Rabbitmq) {
    let bed = Bed::new(Db::Postgres);
    let (queue, missing) = (rabbitmq.create(&bed.name), format!("{}-missing", bed.name));
    let mut relay = relay(&bed, rabbitmq, &missing, QUICK, DEAD_LETTERS);
    relay.checked(1, &[&format!("queue {missing}"), "does not exist"]);
    relay.start_ready();
    // One batch has both kinds, so each returned message must be put on the right record.
    let events = (0..40).map(|number| event([&queue, &missing][number % 2], &number.to_string(), &number.to_string()));
    bed.app().emit_all(&events.collect::<Vec<_>>()).unwrap();
    relay.wait_settled(40);
    let numbers = |queue: &str| {
        let mut numbers: Vec<u32> = values(&rabbitmq.read(queue))
            .iter()
            .map(|value| value.parse().unwrap())
            .collect();
        numbers.sort_unstable();
        numbers
    };
    assert_eq!(numbers(&queue), (0..40).step_by(2).collect::<Vec<_>>());
    let letters = relay.letters("dead.sqlite");
    assert!(
        letters.iter().all(|row| row.letter.error.contains("NO_ROUTE")),
        "{letters:?}"
    );
    rabbitmq.create(&missing);
    assert_eq!(relay.command(&["dlq", "replay"], &["--all"]).code, 0);
    assert_eq!(numbers(&missing), (1..40).step_by(2).collect::<Vec<_>>());

    // A missing exchange closes the channel. The other messages of its batch still arrive.
    relay.stop();
    rabbitmq.bind("known", "#", &queue);
    relay.rewrite(&bed.fill(&pipeline(
        rabbitmq.sink(),
        "k",
        &format!("{QUICK}, exchange: '${{aggregate_type}}'"),
        DEAD_LETTERS,
    )));
    relay.start_ready();
    let events = [("known", "1"), ("unknown", "2"), ("known", "3")];
    bed.app()
        .emit_all(&events.map(|(exchange, key)| event("k", key, key).aggregate_type(exchange)))
        .unwrap();
    relay.wait_settled(3);
    let mut arrived = numbers(&queue);
    arrived.dedup();
    assert_eq!(arrived, [1, 3]);
    let last = relay.letters("dead.sqlite").pop().unwrap().letter;
    assert!(last.error.contains("no exchange 'unknown'"), "{}", last.error);
    assert_eq!(last.target.as_deref(), Some("unknown/k"));
}

fn room_for_two() -> FieldTable {
    let mut limits = FieldTable::default();
    limits.insert("x-max-length".into(), AMQPValue::LongInt(2));
    limits.insert("x-overflow".into(), AMQPValue::LongString("reject-publish".into()));
    limits
}

fn one_event_probes_a_full_queue_for_all(rabbitmq: &Rabbitmq) {
    let bed = Bed::new(Db::Postgres);
    rabbitmq.create_with("full", room_for_two());
    for queue in ["full", &rabbitmq.create("healthy")] {
        rabbitmq.bind("both", "#", queue);
    }
    let mut relay = relay(&bed, rabbitmq, "k", &format!("{QUICK}, exchange: both"), "");
    relay.start_ready();
    bed.app()
        .emit_all(&Vec::from_iter((0..200).map(|key| event("k", &key.to_string(), "1"))))
        .unwrap();
    relay.wait_log("get each retry as a duplicate");
    crate::support::reaches(5, "attempts", || {
        relay.status()["pipelines"][0]["retry"]["attempt"].as_u64().unwrap_or(0)
    });
    // The retries can begin before each event has had its first attempt.
    let mut count = 0;
    crate::support::reaches(200, "messages in the healthy queue", || {
        count += rabbitmq.read("healthy").len() as u64;
        count
    });
    relay.sigkill();
    count += rabbitmq.read("healthy").len() as u64;
    assert!((200..400).contains(&count), "{count} messages for 200 events");
}

fn an_event_that_never_fits_holds_no_other_key_back(rabbitmq: &Rabbitmq) {
    let (bed, mut limits) = (Bed::new(Db::Postgres), room_for_two());
    limits.insert("x-max-length-bytes".into(), AMQPValue::LongInt(100));
    rabbitmq.create_with("small", limits);
    let mut relay = relay(&bed, rabbitmq, "small", QUICK, "");
    relay.start_ready();
    let payloads = ["1", "2", &"3".repeat(200), "4"];
    bed.app()
        .emit_all(&payloads.map(|payload| event("small", payload, payload)))
        .unwrap();
    relay.wait_log("(nack)");
    rabbitmq.server().client(&["purge_queue", "small"]);
    relay.wait_published(3);
}

fn a_silent_first_node_is_passed_over(rabbitmq: &Rabbitmq) {
    let (bed, silent) = (
        Bed::new(Db::Postgres),
        std::net::TcpListener::bind("127.0.0.1:0").unwrap(),
    );
    let keys = format!(
        "url: 'amqp://rabbit:rabbit-pw@{},{}'",
        silent.local_addr().unwrap(),
        rabbitmq.url()
    );
    let mut relay = bed.relay(&pipeline(
        ("rabbitmq", keys),
        &rabbitmq.create("second"),
        &QUICK.edit("8s", "2s"),
        "",
    ));
    relay.start_ready();
    bed.app().emit(&event("second", "7", "1"));
    relay.wait_published(1);
}

fn a_full_queue_holds_its_messages_back(rabbitmq: &Rabbitmq) {
    let bed = Bed::new(Db::Postgres);
    rabbitmq.create_with(&bed.name, room_for_two());
    let mut relay = relay(
        &bed,
        rabbitmq,
        &bed.name,
        &QUICK.edit("retry: {", "retry: {max_attempts: 1, "),
        DEAD_LETTERS,
    );
    relay.start_ready();
    bed.app()
        .emit_all(&["1", "2", "3"].map(|payload| event(&bed.name, "7", payload)))
        .unwrap();
    relay.wait_log("(nack)");
    relay.wait_published(2);
    relay.stop();
    assert_eq!(values(&rabbitmq.read(&bed.name)), ["1", "2"]);
    assert_eq!(relay.letters("dead.sqlite"), []);
}

fn tls_works_and_a_wrong_login_stops_the_pipeline(rabbitmq: &Rabbitmq) {
    let bed = Bed::new(Db::Postgres);
    let (queue, address) = (
        rabbitmq.create(&bed.name),
        rabbitmq.server().variable("TAILPOST_TEST_RABBITMQ_TLS"),
    );
    let relay = |password: &str, authority: &str| {
        let tls = format!("tls: {{ca: {}/{authority}.crt}}", certificates());
        let keys = format!("url: 'amqps://{address}', username: rabbit, password: {password}, {tls}");
        bed.relay(&pipeline(("rabbitmq", keys), &queue, "", ""))
    };
    relay("rabbit-pw", "ca").checked(0, &["accepts the credentials"]);
    relay("rabbit-pw", "other-ca").checked(1, &["invalid peer certificate"]);
    let mut refused = relay("other", "ca");
    refused.start();
    refused.wait_halted(&["ACCESS_REFUSED", "correct `username`"]);
}
