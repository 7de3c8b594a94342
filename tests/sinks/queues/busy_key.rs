//! `max_in_flight_per_key`, for the queues that can refuse one message and take the next.

use super::{event, values};
use crate::support::queues::aws_mock::AwsMock;
use crate::support::queues::rabbitmq::Rabbitmq;
use crate::support::queues::{QUICK, Queue, relay};
use crate::support::{Bed, DEAD_LETTERS, DEADLINE, Db, EditText, eventually};

#[test]
fn sqs_and_sns_batch_events_of_one_key_if_configured_and_keep_their_order_in_an_outage() {
    for service in ["sqs", "sns"] {
        let (bed, aws) = (Bed::new(Db::Postgres), AwsMock::start(service));
        let mut relay = aws.relay(&bed);
        relay.rewrite(&bed.fill(&aws.pipeline().edit("region:", "max_in_flight_per_key: 10, region:")));
        relay.checked(0, &["can overtake"]);
        relay.start_ready();
        relay.wait_log("can overtake");
        aws.fail_with(Some((429, "TooManyRequestsException", "too many")));
        let payloads = Vec::from_iter((0..100).map(|number| number.to_string()));
        bed.app()
            .emit_all(&Vec::from_iter(
                payloads.iter().map(|payload| event("orders.fifo", "7", payload)),
            ))
            .unwrap();
        relay.wait_not_ready("too many");
        aws.fail_with(None);
        let before = aws.server.requests().len();
        relay.wait_published(100);
        assert_eq!(values(&aws.messages()), payloads);
        assert!(aws.server.requests().len() - before < 30);
    }
}

#[test]
#[ignore = "make test-all"]
fn with_pipelining_to_rabbitmq_later_events_overtake_an_unroutable_one_and_none_is_lost() {
    let (bed, rabbitmq) = (Bed::new(Db::Postgres), Rabbitmq::start());
    let keys = format!(
        "{}, max_in_flight_per_key: 100",
        QUICK.edit("retry: {", "retry: {max_attempts: unlimited, ")
    );
    let mut relay = relay(&bed, &rabbitmq, &rabbitmq.create("orders"), &keys, DEAD_LETTERS);
    relay.checked(0, &["can overtake"]);
    relay.start_ready();
    // The other events queue up behind the first one, so that they share a batch.
    let topic = |number| match number {
        0 => "first",
        10 | 20 => "late",
        _ => "orders",
    };
    bed.app().emit(&event(topic(0), "7", "0"));
    relay.wait_not_ready("NO_ROUTE");
    bed.app()
        .emit_all(&Vec::from_iter(
            (1..300).map(|number| event(topic(number), "7", &number.to_string())),
        ))
        .unwrap();
    eventually(DEADLINE, "all events wait", || {
        relay.metric("tailpost_in_flight_events", &[]) == 300.0
    });
    rabbitmq.create("first");
    relay.wait_published(99);
    rabbitmq.create("late");
    relay.wait_published(300);
    assert_eq!(values(&rabbitmq.read("late")), ["10", "20"]);
    let expected = (0..300)
        .filter(|number| topic(*number) == "orders")
        .map(|number| number.to_string());
    assert_eq!(values(&rabbitmq.read("orders")), Vec::from_iter(expected));
}
