//! The sinks for queues. [`behaviour`] has what holds for all of them, and each target has a module for its own rules.

mod aws;
mod aws_faults;
mod behaviour;
mod busy_key;
mod convert;
mod example;
mod message_ids;
mod nats;
mod nats_faults;
mod nats_runs;
mod payloads;
mod pubsub;
mod pubsub_emulator;
mod pubsub_tokens;
mod rabbitmq;
mod readers;
mod redis;
mod redis_exactly_once;
mod redis_faults;
mod rights;
mod shared_stores;

use crate::support::Event;
use crate::support::kafka::Record;

/// An event with this key and payload, for this topic.
fn event(topic: &str, key: &str, payload: &str) -> Event {
    Event {
        topic: Some(topic.to_owned()),
        ..Event::of(payload).key(key).event_type("placed")
    }
}

fn values(records: &[Record]) -> Vec<&str> {
    records.iter().map(|record| record.value_text().unwrap()).collect()
}

/// The directory with the certificates of the test servers.
fn certificates() -> String {
    crate::support::variable("TAILPOST_TEST_TLS")
}
