//! NATS: a busy key's events go in runs where the server can keep their order, and one by one elsewhere.
//!
//! Only `make test-nats` has a server with atomic batches.

use std::ops::Range;

use futures_util::StreamExt;
use serde_json::json;

use super::{event, values};
use crate::support::faults::denial::ONE_ATTEMPT;
use crate::support::kafka::Record;
use crate::support::queues::nats::{AS_RELAY, Nats, record_of, users};
use crate::support::queues::{QUICK, Queue, relay, wait_for};
use crate::support::relay::Relay;
use crate::support::{Bed, DEAD_LETTERS, DEADLINE, Db, Event, eventually};

const CHAINED: &str = "Nats-Expected-Last-Msg-Id";
const BATCHED: &str = "Nats-Batch-Id";

/// Events of one key, whose payloads and ids have these numbers.
fn numbered_events(numbers: Range<usize>) -> Vec<Event> {
    numbers
        .map(|number| event("orders", "7", &number.to_string()).id(format!("e{number}")))
        .collect()
}

fn assert_payloads(records: &[Record], numbers: impl Iterator<Item = usize>) {
    assert_eq!(
        values(records),
        Vec::from_iter(numbers.map(|number| number.to_string()))
    );
}

fn count_with_header(records: &[Record], name: &str) -> usize {
    records.iter().filter(|record| record.header(name).is_some()).count()
}

fn is_old(nats: &Nats) -> bool {
    wait_for(nats.client()).server_info().version.starts_with("2.10.")
}

fn start_relay_with_runs(bed: &Bed, nats: &Nats, more: &str) -> Relay {
    let keys = format!("{ONE_ATTEMPT}, runs_on_old_server: true{more}");
    let mut relay = relay(bed, nats, "orders", &keys, DEAD_LETTERS);
    relay.start_ready();
    relay
}

/// Sends a bad event with a reused id behind it, and then repeats events as after a crash. Returns the stream's messages.
fn deliver_a_bad_event_and_repeats(nats: &Nats) -> Vec<Record> {
    let bed = Bed::new(Db::Postgres);
    let mut relay = start_relay_with_runs(&bed, nats, "");
    let mut events = numbered_events(0..400);
    events[100] = event("orders", "7", &"1".repeat(5000));
    events[102] = event("orders", "7", "102").id("e99");
    bed.app().emit_all(&events).unwrap();
    relay.wait_settled(400);
    assert_eq!(relay.metric("tailpost_events_failed_total", &[]), 1.0);
    relay.stop();
    relay.start_ready();
    bed.app().emit_all(&numbered_events(200..600)).unwrap();
    relay.wait_published(400);
    assert_eq!(relay.metric("tailpost_events_dropped_as_repeats_total", &[]), 200.0);
    assert_eq!(relay.letters("dead.sqlite").len(), 1);
    let records = nats.read("orders");
    assert_payloads(&records, (0..600).filter(|number| ![100, 102].contains(number)));
    records
}

#[test]
#[ignore = "make test-all"]
fn batches_of_one_key_keep_their_order_despite_a_bad_event_a_reused_id_and_duplicates() {
    let nats = Nats::start("");
    nats.create_with("orders", json!({"max_msg_size": 2000}));
    assert!(count_with_header(&deliver_a_bad_event_and_repeats(&nats), CHAINED) > 500);
}

#[test]
#[ignore = "make test-all"]
fn a_cluster_batches_one_key_only_if_the_stream_allows_atomic_batches() {
    let [nats, _second, _third] = Nats::cluster("");
    for (replicas, allows) in [(1, false), (3, false), (3, !is_old(&nats))] {
        nats.create_with(
            "orders",
            json!({"max_msg_size": 2000, "num_replicas": replicas, "allow_atomic": allows}),
        );
        let records = deliver_a_bad_event_and_repeats(&nats);
        assert_eq!(count_with_header(&records, CHAINED), 0);
        assert_eq!(count_with_header(&records, BATCHED) > 500, allows);
        nats.ask("STREAM.DELETE.orders", &json!({}));
    }
}

#[test]
#[ignore = "make test-all"]
fn batches_of_one_key_survive_kills_and_changes_of_the_stream_leader() {
    let (bed, [nats, _second, _third]) = (Bed::new(Db::Postgres), Nats::cluster(""));
    nats.create_with(
        "orders",
        json!({"num_replicas": 3, "allow_atomic": true, "duplicate_window": 3_600_000_000_000_u64}),
    );
    let mut relay = start_relay_with_runs(&bed, &nats, "");
    let share = if is_old(&nats) { 300 } else { 5000 };
    for round in 0..4 {
        let before = relay.published();
        bed.app()
            .emit_all(&numbered_events(round * share..(round + 1) * share))
            .unwrap();
        eventually(DEADLINE, "some events are published", || {
            relay.published() > before + 100
        });
        if round % 2 == 0 {
            relay.sigkill();
            relay.start_ready();
        } else {
            nats.ask("STREAM.LEADER.STEPDOWN.orders", &json!({}));
        }
    }
    bed.wait_done_to_the_end(&relay);
    assert_payloads(&nats.read("orders"), 0..4 * share);
}

#[test]
#[ignore = "make test-all"]
fn a_full_stream_also_delays_later_events_of_the_same_key_for_other_streams() {
    let (bed, nats) = (Bed::new(Db::Postgres), Nats::start(""));
    nats.create_with(
        "orders",
        json!({"subjects": ["orders", "orders.*"], "max_msgs": 70, "discard": "new"}),
    );
    nats.create("bills");
    let mut relay = start_relay_with_runs(&bed, &nats, "");
    let is_bill = |number: &usize| number / 50 % 2 == 1;
    let subject = |number| {
        if is_bill(&number) {
            "bills"
        } else {
            ["orders.a", "orders.b"][number % 2]
        }
    };
    bed.app()
        .emit_all(&Vec::from_iter(
            (0..200).map(|number| event(subject(number), "7", &number.to_string())),
        ))
        .unwrap();
    relay.wait_not_ready("maximum messages exceeded");
    assert_payloads(&nats.read("bills"), 50..100);
    nats.refuse("orders", false);
    relay.wait_published(200);
    let orders = nats.read("orders");
    assert_payloads(&orders, (0..200).filter(|number| !is_bill(number)));
    assert!(count_with_header(&orders, CHAINED) > 0);
}

#[test]
#[ignore = "make test-all"]
fn concurrent_single_key_and_mixed_key_batches_are_all_stored_on_the_first_attempt() {
    let (bed, nats) = (Bed::new(Db::Postgres), Nats::start(""));
    nats.create("orders");
    let mut relay = start_relay_with_runs(&bed, &nats, "");
    let sent = nats.subscribe("orders");
    let key = |number: usize| if number % 5 == 4 { number } else { number % 5 }.to_string();
    bed.app()
        .emit_all(&Vec::from_iter(
            (0..5000).map(|number| event("orders", &key(number), &number.to_string())),
        ))
        .unwrap();
    relay.wait_published(5000);
    let sent: Vec<_> = wait_for(sent.take(5000).map(|message| record_of(&message)).collect());
    assert!(
        values(&sent) == values(&nats.read("orders")),
        "each message was stored at its first sending"
    );
    assert!(count_with_header(&sent, CHAINED) > 2000);
}

#[test]
#[ignore = "make test-all"]
fn another_publisher_on_the_same_stream_causes_no_failures_and_few_resends() {
    let (bed, nats) = (Bed::new(Db::Postgres), Nats::start(""));
    nats.create("orders");
    // The other writer adds a message for each one that it sees.
    let mut sendings = nats.subscribe("orders");
    let mut relay = start_relay_with_runs(&bed, &nats, "");
    let client = wait_for(nats.client());
    let (writer,) = wait_for(async {
        (tokio::spawn(async move {
            let mut count = 0;
            while sendings.next().await.is_some_and(|message| message.payload != "5000") {
                client.publish("orders.other", "".into()).await.unwrap();
                count += 1;
            }
            count
        }),)
    });
    bed.app().emit_all(&numbered_events(0..5001)).unwrap();
    relay.wait_published(5001);
    let count = wait_for(writer).unwrap();
    println!("{count} sendings");
    assert!(count < 10_000, "{count} sendings");
    assert_eq!(relay.metric("tailpost_events_failed_total", &[]), 0.0);
    let mut records = nats.read("orders");
    records.retain(|record| record.topic == "orders");
    assert_payloads(&records, 0..5001);
}

#[test]
#[ignore = "make test-all"]
fn an_event_too_large_with_the_ordering_header_is_delivered_without_that_header() {
    let (bed, nats) = (Bed::new(Db::Postgres), Nats::start(""));
    nats.create_with("orders", json!({"max_msg_size": 4000}));
    let mut relay = start_relay_with_runs(&bed, &nats, "");
    let mut events = numbered_events(0..100);
    events[50] = event("orders", "7", "50").id("x".repeat(1000));
    events[51] = event("orders", "7", &"1".repeat(3200));
    bed.app().emit_all(&events).unwrap();
    relay.wait_published(100);
    let records = nats.read("orders");
    assert_eq!([50, 51].map(|at| records[at].header(CHAINED).is_some()), [true, false]);
    assert_payloads(&records[52..], 52..100);
}

#[test]
#[ignore = "make test-all"]
fn mirrors_and_republished_copies_get_all_events_of_a_busy_key_by_default() {
    for republishes in [false, true] {
        let (bed, nats) = (Bed::new(Db::Postgres), Nats::start(""));
        let republish = republishes.then(|| json!({"src": "orders.a", "dest": "copy"}));
        nats.create_with("orders", json!({"subjects": ["orders.*"], "republish": republish}));
        let mirror = (!republishes).then(|| json!({"name": "orders", "filter_subject": "orders.a"}));
        nats.create_with("copy", json!({"mirror": mirror}));
        let has_runs = !republishes && !is_old(&nats);
        let mut relay = relay(&bed, &nats, "orders.a", QUICK, "");
        relay.checked(
            0,
            &[if has_runs {
                "sent in runs"
            } else {
                "one event per round trip"
            }],
        );
        relay.start_ready();
        bed.app()
            .emit_all(&Vec::from_iter(
                (0..100).map(|number| event(["orders.a", "orders.b"][number % 2], "7", "1")),
            ))
            .unwrap();
        eventually(DEADLINE, "50 copies", || {
            nats.ask("STREAM.INFO.copy", &json!({}))["state"]["messages"] == 50
        });
        assert_eq!(count_with_header(&nats.read("orders"), CHAINED) > 0, has_runs);
    }
}

#[test]
#[ignore = "make test-all"]
fn a_publish_only_user_delivers_a_backlog_of_one_key_in_order_without_batching() {
    let (bed, nats) = (Bed::new(Db::Postgres), Nats::start(&users(&["orders"])));
    nats.create("orders");
    let mut relay = start_relay_with_runs(&bed, &nats, AS_RELAY);
    bed.app().emit_all(&numbered_events(0..100)).unwrap();
    relay.wait_published(100);
    relay.wait_log("runs need the permission");
    assert_eq!(relay.metric("tailpost_events_failed_total", &[]), 0.0);
    assert_payloads(&nats.read("orders"), 0..100);
}

#[test]
#[ignore = "make test-all"]
fn a_batch_to_core_nats_continues_past_an_oversized_event_and_stops_at_a_forbidden_subject() {
    let (bed, nats) = (
        Bed::new(Db::Postgres),
        Nats::start(&format!("max_payload: 2000\n{}", users(&["orders"]))),
    );
    let received = nats.subscribe("orders");
    let mut relay = relay(
        &bed,
        &nats,
        "orders",
        &format!("{AS_RELAY}{QUICK}, jetstream: false"),
        DEAD_LETTERS,
    );
    relay.start_ready();
    let mut events = numbered_events(0..100);
    events[30] = event("orders", "7", &"1".repeat(5000));
    events[60] = event("closed", "7", "60");
    bed.app().emit_all(&events).unwrap();
    relay.wait_alert("denied");
    relay.wait_published(59);
    assert_eq!(relay.published(), 59);
    let records: Vec<_> = wait_for(received.take(59).map(|message| record_of(&message)).collect());
    assert_payloads(&records, (0..60).filter(|number| *number != 30));
}
