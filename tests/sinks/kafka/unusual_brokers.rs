//! Brokers of other releases, and services that answer in other ways than Kafka. The Makefile runs these tests with both
//! producers.

use rand::distr::{Alphanumeric, SampleString};

use crate::support::cli::ANSWER_TIME;
use crate::support::kafka::broker_proxy::{BrokerProxy, PRODUCE};
use crate::support::load::{Load, Plan};
use crate::support::server::OwnServer;
use crate::support::{ANY_OUTBOX, Bed, DEAD_LETTERS, DEADLINE, Db, EditText, Event, eventually};

const KAFKA_4_4: i16 = 33;
const HALF_COMMITS: [&str; 2] = ["KAFKA-20734", "allow_half_commits: true"];

/// A broker that clients reach only through the proxy.
pub(super) fn broker_behind_proxy() -> (OwnServer, BrokerProxy) {
    let proxy = BrokerProxy::new();
    let broker = OwnServer::kafka(&format!("advertised.listeners=PLAINTEXT://{}", proxy.address()));
    proxy.forward_to(&broker.brokers());
    (broker, proxy)
}

/// The pipeline with further keys of the sink.
pub(super) fn through(proxy: &BrokerProxy, bed: &Bed, keys: &str) -> String {
    bed.fill(&ANY_OUTBOX.edit(
        "brokers: '<brokers>'",
        &format!("{keys}, brokers: '{}'", proxy.address()),
    ))
}

pub(super) fn bed_on(broker: &OwnServer, partitions: i32) -> Bed {
    let bed = Bed::with(Db::Postgres, None, Some(broker));
    bed.kafka.create_topic(&bed.events(), partitions, &[]);
    bed
}

/// The cases share one broker, because its start takes most of the time.
#[test]
fn no_event_is_lost_or_stuck_and_each_wait_has_its_cause() {
    let (broker, proxy) = broker_behind_proxy();
    exactly_once_halts_between_two_transactions_after_an_upgrade(&bed_on(&broker, 3), &proxy);
    a_retried_refusal_is_named(&bed_on(&broker, 1), &proxy);
    answers_that_pass_cause_no_halt_and_no_dead_letter(&bed_on(&broker, 1), &proxy);
    a_broker_without_zstd_gets_plain_batches(&bed_on(&broker, 1), &proxy);
    a_gateway_that_limits_requests_gets_smaller_ones(&bed_on(&broker, 12), &proxy);
}

fn exactly_once_halts_between_two_transactions_after_an_upgrade(bed: &Bed, proxy: &BrokerProxy) {
    let mut relay = bed.relay(&through(proxy, bed, "exactly_once: true"));
    relay.start_ready();
    let load = Load::start_held(
        bed,
        Plan {
            connections: 1,
            keys: 10,
            messages: u64::MAX,
            batch: 2,
        },
    );
    proxy.claim_metadata_version(Some(KAFKA_4_4));
    eventually(2 * DEADLINE, "the halt", || {
        load.allow(2);
        !relay.runs()
    });
    relay.wait_halted(&HALF_COMMITS);
    let committed = load.stop();
    let sent = bed.committed_reader(&["events"]).all().len();
    assert!(sent > 0);
    assert_eq!(bed.reader(&["events"]).all().len(), sent, "no transaction is aborted");

    proxy.garble_release(true);
    relay.checked(1, &["no broker has said which release it runs"]);
    proxy.garble_release(false);
    relay.checked(1, &HALF_COMMITS);
    proxy.record_requests();
    relay.start();
    relay.wait_halted(&HALF_COMMITS);
    assert!(proxy.requests(PRODUCE).is_empty());

    relay.rewrite(&through(proxy, bed, "exactly_once: true, allow_half_commits: true"));
    relay.checked(0, &[]);
    relay.run_once();
    committed
        .account(bed.committed_reader(&["events"]).all())
        .assert_exact();
}

/// The broker still claims to be Kafka 4.4, which matters only for exactly once.
fn a_retried_refusal_is_named(bed: &Bed, proxy: &BrokerProxy) {
    const NOT_ENOUGH_REPLICAS: i16 = 19;
    let mut relay = bed.relay(&through(proxy, bed, "exactly_once: false"));
    relay.start_ready();
    proxy.answer_writes_with(Some(NOT_ENOUGH_REPLICAS));
    bed.app().emit(&Event::of("1"));
    relay.wait_not_ready("Not enough in-sync replicas");
    relay.wait_log(&format!("does not take the records of topic `{}`", bed.events()));
    proxy.answer_writes_with(None);
    relay.wait_published(1);
    relay.wait_ready();
    assert_eq!(bed.values(1), ["1"]);
}

const CORRUPT_MESSAGE: i16 = 2;
const UNKNOWN_TOPIC: i16 = 3;
const INVALID_TOPIC: i16 = 17;

fn answers_that_pass_cause_no_halt_and_no_dead_letter(bed: &Bed, proxy: &BrokerProxy) {
    let file = through(proxy, bed, "exactly_once: false") + DEAD_LETTERS;
    let mut relay = bed.relay(&file).env(ANSWER_TIME, "60000");
    relay.expect_error("librdkafka");
    relay.start_ready();
    proxy.answer_lookups_with(&bed.events(), Some(INVALID_TOPIC));
    bed.app().emit(&Event::of("1"));
    relay.wait_not_ready("as a topic's name");
    proxy.answer_lookups_with(&bed.events(), Some(UNKNOWN_TOPIC));
    relay.wait_not_ready("does not exist");
    proxy.answer_lookups_with(&bed.events(), None);
    relay.wait_published(1);

    proxy.record_requests();
    proxy.answer_writes_with(Some(CORRUPT_MESSAGE));
    bed.app().emit(&Event::of("2"));
    eventually(DEADLINE, "three refused writes", || {
        proxy.count_requests(PRODUCE, &bed.events()) >= 3
    });
    proxy.answer_writes_with(None);
    relay.wait_published(2);
    assert_eq!(relay.metric("tailpost_events_dead_lettered_total", &[]), 0.0);
}

#[test]
#[ignore = "make test-all"]
fn answers_that_last_make_dead_letters() {
    let (broker, proxy) = broker_behind_proxy();
    let bed = bed_on(&broker, 1);
    // librdkafka retries a corrupt message without a limit.
    let file = through(&proxy, &bed, "producer: direct") + DEAD_LETTERS;
    let mut relay = bed.relay(&file).env(ANSWER_TIME, "2000");
    relay.expect_error("librdkafka");
    relay.start_ready();
    proxy.answer_lookups_with(&bed.events(), Some(INVALID_TOPIC));
    bed.app().emit(&Event::of("1"));
    relay.wait_not_ready("as a topic's name");
    relay.wait_settled(1);
    proxy.answer_lookups_with(&bed.events(), None);
    proxy.answer_writes_with(Some(CORRUPT_MESSAGE));
    bed.app().emit(&Event::of("2"));
    eventually(2 * DEADLINE, "two dead letters", || {
        relay.metric("tailpost_events_dead_lettered_total", &[]) == 2.0
    });
    assert_eq!(relay.published(), 0);
}

fn a_broker_without_zstd_gets_plain_batches(bed: &Bed, proxy: &BrokerProxy) {
    proxy.offer_writes_up_to(Some(6));
    let mut relay = bed.relay(&through(proxy, bed, "client_conf: {compression.type: zstd}"));
    relay.start_ready();
    bed.app().emit(&Event::of("1".repeat(2000)));
    relay.wait_published(1);
    proxy.offer_writes_up_to(None);
}

fn a_gateway_that_limits_requests_gets_smaller_ones(bed: &Bed, proxy: &BrokerProxy) {
    const EVENTS: usize = 1000;
    let mut relay = bed.relay(&through(proxy, bed, "client_conf: {batch.size: 100000}"));
    relay.run_once();
    proxy.close_on_requests_over(200_000);
    let payload = format!("\"{}\"", Alphanumeric.sample_string(&mut rand::rng(), 2000));
    let events = Vec::from_iter((0..EVENTS).map(|key| Event::of(&payload).key(key.to_string())));
    bed.app().emit_all(&events).unwrap();
    relay.run_once();
    assert_eq!(bed.kafka.ends(&bed.events()).values().sum::<i64>(), EVENTS as i64);
}
