//! A broker that closes the connection on a request over its `socket.request.max.bytes`.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::support::kafka::broker_proxy::{BrokerProxy, DESCRIBE_CONFIGS};
use crate::support::relay::Relay;
use crate::support::server::OwnServer;
use crate::support::{ANY_OUTBOX, Bed, DEAD_LETTERS, DEADLINE, Db, EditText, Event, eventually};

const LIMIT: &str = "socket.request.max.bytes=50000";

fn pipeline(client_conf: &str) -> String {
    ANY_OUTBOX.edit("id: k1", &format!("id: k1, client_conf: {{{client_conf}}}"))
}

/// A payload of about this length that no codec makes much smaller.
fn noise(length: usize) -> Event {
    let mut random = StdRng::seed_from_u64(1);
    let letters: String = (0..length)
        .map(|_| char::from(random.random_range(b'^'..=b'~')))
        .collect();
    Event::of(format!("\"{letters}\"")).key("a")
}

/// A payload of about this length that compresses as JSON usually does.
fn orders(length: usize) -> Event {
    let mut random = StdRng::seed_from_u64(1);
    let order = |_| {
        format!(
            r#"{{"order":{:>7},"state":"placed","total":{:>5}}}"#,
            random.random_range(0..9_999_999),
            random.random_range(0..99_999)
        )
    };
    let orders: Vec<String> = (0..length / 49).map(order).collect();
    Event::of(format!("[{}]", orders.join(","))).key("a")
}

fn small(number: u32) -> Event {
    Event::of(number.to_string()).key("a")
}

fn errors(relay: &Relay) -> Vec<String> {
    let letters = relay.letters("dead.sqlite").into_iter();
    letters.map(|kept| kept.letter.error).collect()
}

#[test]
#[ignore = "make test-all"]
fn a_record_over_the_request_size_limit_is_dead_lettered_or_halts_as_configured() {
    let broker = OwnServer::kafka(LIMIT);
    let bed = Bed::with(Db::Postgres, None, Some(&broker));
    let mut relay = bed.relay(&(pipeline("compression.type: lz4") + DEAD_LETTERS));
    relay.start_ready();
    // The repeated digit fits once it is compressed. The last five fit one by one, but not in one batch.
    let events = [small(1), noise(100_000), Event::of("7".repeat(300_000)).key("a")];
    let events = [events.to_vec(), vec![noise(20_000); 5]].concat();
    bed.app().emit_all(&events).unwrap();
    relay.wait_settled(8);
    let lengths: Vec<usize> = bed.values(7).iter().map(String::len).collect();
    assert_eq!(lengths, [1, 300_000, 20_002, 20_002, 20_002, 20_002, 20_002]);
    let cause = "is over the brokers' request limit of 50000 bytes";
    assert!(
        matches!(&errors(&relay)[..], [error] if error.contains(cause)),
        "{:?}",
        errors(&relay)
    );
    relay.checked(0, &["records up to 49"]);
    relay.stop();

    // Now without compression and without a dead-letter store.
    relay.rewrite(&bed.fill(ANY_OUTBOX));
    relay.start_ready();
    bed.app().emit(&Event::of("7".repeat(60_000)));
    relay.wait_halted(&["remedy=raise socket.request.max.bytes", cause, "errors.rejected: halt"]);
}

/// A record whose size is underestimated would never be settled.
#[test]
#[ignore = "make test-all"]
fn records_near_the_request_size_limit_are_delivered_or_skipped_with_every_compression_codec() {
    let broker = OwnServer::kafka(LIMIT);
    for (codec, sink_keys) in [
        ("gzip", ""),
        ("gzip, compression.level: 1", ""),
        ("snappy", ""),
        ("lz4", "exactly_once: true, "),
        ("zstd", ""),
    ] {
        let bed = Bed::with(Db::Postgres, None, Some(&broker));
        let pipeline = pipeline(&format!("compression.type: {codec}")).edit("id: k1", &format!("{sink_keys}id: k1"));
        let mut relay = bed.relay(
            &(pipeline
                + "  errors: {rejected: skip}\n  checkpoint: {type: kafka, config: {topic: <name>.positions}}\n"),
        );
        relay.start_ready();
        let lengths = |from: usize| std::iter::successors(Some(from), |length| Some(length * 104 / 100));
        let events: Vec<Event> = lengths(45_000)
            .take(20)
            .map(noise)
            .chain(lengths(100_000).take(40).map(orders))
            .collect();
        bed.app().emit_all(&events).unwrap();
        relay.wait_settled(60);
        let skipped = usize::try_from(relay.skipped("rejected")).unwrap();
        assert!((10..55).contains(&skipped), "{codec}: {skipped}");
        bed.values(60 - skipped);
    }
}

#[test]
#[ignore = "make test-all"]
fn after_an_outage_a_large_event_is_dead_lettered_only_if_the_request_limit_was_lowered() {
    let roomy = "message.max.bytes=5000000";
    let mut broker = OwnServer::kafka(roomy);
    let bed = Bed::with(Db::Postgres, None, Some(&broker));
    let mut relay = bed.relay(&(pipeline("compression.type: lz4") + DEAD_LETTERS));
    relay.expect_error("librdkafka");
    relay.start_ready();
    bed.app().emit(&small(1));
    relay.wait_published(1);
    for (options, published, dead_lettered) in [(roomy, 3, 0), (&*format!("{roomy} {LIMIT}"), 4, 1)] {
        broker.down();
        bed.app().emit_all(&[noise(1_500_000), small(2)]).unwrap();
        relay.wait_not_ready("no Kafka broker answers");
        broker.restart_with(options);
        eventually(DEADLINE, "both events are settled", || {
            relay.published() >= published && errors(&relay).len() == dead_lettered
        });
        relay.wait_ready();
    }
}

#[test]
#[ignore = "make test-all"]
fn a_request_limit_that_is_learnt_late_restarts_no_sink_whose_records_fit() {
    let proxy = BrokerProxy::new();
    let broker = OwnServer::kafka(&format!("advertised.listeners=PLAINTEXT://{}", proxy.address()));
    proxy.forward_to(&broker.brokers());
    let bed = Bed::with(Db::Postgres, None, Some(&broker));
    bed.kafka.create_topic(&bed.events(), 1, &[]);
    proxy.answer_only_settings_of(Some(bed.events()));
    let mut relay = bed.relay(&pipeline("socket.timeout.ms: 2000, client.id: late-learner"));
    relay.start_ready();
    bed.app().emit(&small(1));
    relay.wait_published(1);

    proxy.answer_only_settings_of(None);
    proxy.record_requests();
    proxy.withhold_batches();
    bed.app().emit(&small(2));
    eventually(
        DEADLINE,
        "the stalled sink has asked for the limit again and again",
        || proxy.count_requests(DESCRIBE_CONFIGS, "late-learner") >= 3,
    );
    proxy.withhold_next_batches(0);
    relay.wait_published(2);
    assert_eq!(relay.count_log("accept requests of at most"), 0, "{}", relay.log());
}

#[test]
#[ignore = "make test-all"]
fn a_proxys_request_size_limit_is_reported_as_the_likely_cause_and_loses_no_event() {
    let proxy = BrokerProxy::new();
    let broker = OwnServer::kafka(&format!(
        "message.max.bytes=5000000 advertised.listeners=PLAINTEXT://{}",
        proxy.address()
    ));
    proxy.forward_to(&broker.brokers());
    proxy.close_on_requests_over(1_046_528);
    let bed = Bed::with(Db::Postgres, None, Some(&broker));
    let mut relay = bed.relay(&(pipeline("compression.type: lz4") + DEAD_LETTERS));
    relay.expect_error("librdkafka");
    relay.start_ready();
    bed.app().emit_all(&[noise(1_500_000), small(1)]).unwrap();
    relay.wait_not_ready("set message.max.bytes in client_conf to that limit");
    assert_eq!(errors(&relay), [""; 0]);
    relay.sigkill();
    relay.rewrite(&bed.fill(&(pipeline("compression.type: lz4, message.max.bytes: 1046528") + DEAD_LETTERS)));
    relay.start_ready();
    relay.wait_settled(2);
    assert_eq!((bed.values(1), errors(&relay).len()), (vec!["1".to_owned()], 1));
}
