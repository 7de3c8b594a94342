//! Events that are too large for the bed's topic, and so hold their keys until its limit is raised.

use std::collections::BTreeMap;

use super::topics::Plot;
use crate::support::relay::Relay;
use crate::support::{DEADLINE, Event, eventually};

/// The text of the ERROR line that reports a hold.
pub const HOLD_ERROR: &str = "holds its key";

/// Creates the bed's topic with a limit that a [`large_event`] exceeds.
pub fn create_small_topic(plot: &Plot) {
    plot.kafka
        .create_topic(&plot.events(), 1, &[("max.message.bytes", "20000")]);
}

/// Lets the bed's topic take a [`large_event`].
pub fn raise_limit(plot: &Plot) {
    plot.kafka
        .alter_topic(&plot.events(), &[("max.message.bytes", "1000000")]);
}

/// A JSON text of about this many bytes, which no compression makes much smaller.
pub fn payload_of_size(bytes: u64) -> String {
    let digits = (0..bytes / 16).map(|n| format!("{:016x}", n.wrapping_mul(0x9E37_79B9_7F4A_7C15)));
    format!("\"{}\"", String::from_iter(digits))
}

/// An event whose key is the first letter of its id.
pub fn event(id: &str) -> Event {
    Event::of("1").key(&id[..1]).id(id)
}

/// Like [`event`], but too large for the small topic.
pub fn large_event(id: &str) -> Event {
    Event {
        payload: Some(payload_of_size(60_000)),
        ..event(id)
    }
}

pub fn wait_held(relay: &Relay, events: u64) {
    eventually(DEADLINE, &format!("{events} held events"), || {
        let held = relay.metrics().map(|metrics| metrics.sum("tailpost_held_events", &[]));
        held == Some(events as f64)
    });
}

/// The ids of the topic's committed records, with their duplicates.
pub fn arrived_ids(plot: &Plot) -> Vec<String> {
    let mut reader = plot.committed_reader(&["events"]);
    let ids = reader.all().iter().map(|record| record.header("df-event-id"));
    Vec::from_iter(ids.map(|id| id.expect("an event id").to_owned()))
}

/// Asserts that exactly these events have arrived, each key's in this order. Duplicates are allowed.
pub fn assert_arrived_in_order_of_keys(plot: &Plot, expected: &[&str]) {
    fn by_key<'a>(ids: impl Iterator<Item = &'a str>) -> BTreeMap<&'a str, Vec<&'a str>> {
        let mut keys = BTreeMap::<_, Vec<_>>::new();
        for id in ids {
            let earlier = keys.entry(&id[..1]).or_default();
            if !earlier.contains(&id) {
                earlier.push(id);
            }
        }
        keys
    }
    let arrived = arrived_ids(plot);
    assert_eq!(
        by_key(arrived.iter().map(String::as_str)),
        by_key(expected.iter().copied()),
        "{arrived:?}"
    );
}
