//! Servers stop, crash or fall silent, and come back. Nothing is lost, order is kept, and the relay needs no manual
//! restart.

use crate::support::kafka::Record;
use crate::support::kafka::broker_proxy::BrokerProxy;
use crate::support::load::{Load, Plan};
use crate::support::relay::Relay;
use crate::support::server::{OwnServer, Postgres};
use crate::support::{
    ANY_OUTBOX, Bed, DEADLINE, Db, EditText, Emit, Event, OUTBOX, TestBed, eventually, heavy, message, over_each,
    reaches,
};

const PLAN: Plan = Plan {
    connections: 4,
    keys: 200,
    messages: 20_000,
    batch: 20,
};

/// Writes one event, and waits until the current run has published `count` events.
fn publish(bed: &Bed, relay: &mut Relay, count: u64) {
    bed.app().emit(&Event::of("{}").key("1"));
    relay.wait_published(count);
}

/// Allows `more` messages of the load, and waits until some of them are published.
fn under_way(relay: &Relay, load: &Load, more: u64) {
    load.allow(more);
    let enough = relay.published() + more / 4;
    reaches(enough, "published", || relay.published());
}

/// The log text that shows that the server shuts down.
fn shutting_down(db: Db) -> &'static str {
    match db {
        Db::Postgres => "the server is shutting down",
        _ => "is reconnecting",
    }
}

over_each!(a_server_that_shuts_down_does_not_wait_for_an_idle_reader:
    #[ignore] postgres, #[ignore] mysql, #[ignore] mariadb, #[ignore] mongodb);
fn a_server_that_shuts_down_does_not_wait_for_an_idle_reader(db: Db) {
    let server = OwnServer::of(db, "");
    let bed = Bed::on(db, &server);
    let mut relay = bed.relay(ANY_OUTBOX);
    relay.start();
    relay.wait_ready();
    publish(&bed, &mut relay, 1);
    bed.wait_done_to_the_end(&relay);
    server.down();
    relay.wait_log(shutting_down(db));
    relay.wait_not_ready("waiting: ");
    server.up();
    relay.wait_ready();
    publish(&bed, &mut relay, 2);
    bed.reader(&["events"]).exactly(2);
}

over_each!(a_server_that_shuts_down_does_not_wait_for_a_stuck_sink:
    postgres, #[ignore] mysql, #[ignore] mariadb, #[ignore] mongodb);
fn a_server_that_shuts_down_does_not_wait_for_a_stuck_sink(db: Db) {
    let _alone = heavy();
    let (server, broker) = (OwnServer::of(db, ""), OwnServer::kafka(""));
    let bed = Bed::with(db, Some(&server), Some(&broker));
    bed.kafka.create_topic(&bed.events(), 4, &[]);
    let small = format!("{ANY_OUTBOX}  delivery: {{max_in_flight_events: 500, stall_timeout: 10m}}\n");
    let mut relay = bed.relay(&small);
    relay.start();
    relay.wait_ready();
    let load = Load::start_held(&bed, PLAN);
    under_way(&relay, &load, 5000);
    let frozen = broker.freeze();
    load.allow(5000);
    eventually(DEADLINE, "as much in flight as may be", || {
        relay.metric("tailpost_in_flight_events", &[]) >= 500.0 && load.committed() >= 10_000
    });
    load.allow(PLAN.messages);
    server.down();
    if db == Db::Postgres {
        relay.wait_log(shutting_down(db));
    }
    server.up();
    frozen.thaw();
    let committed = load.finish();
    relay.wait_ready();
    bed.wait_done_to_the_end(&relay);
    committed.account(bed.reader(&["events"]).all()).assert_exact();
}

over_each!(a_server_crash_or_restart_under_load_causes_no_loss_or_duplicates:
    postgres, #[ignore] mysql, #[ignore] mariadb, #[ignore] mongodb);
fn a_server_crash_or_restart_under_load_causes_no_loss_or_duplicates(db: Db) {
    let _alone = heavy();
    let server = OwnServer::of(db, "");
    let bed = Bed::on(db, &server);
    bed.kafka.create_topic(&bed.events(), 4, &[]);
    let mut relay = bed.relay(ANY_OUTBOX);
    relay.start();
    relay.wait_ready();
    let load = Load::start_held(&bed, PLAN);
    for end in [OwnServer::kill, OwnServer::down, OwnServer::kill] {
        under_way(&relay, &load, PLAN.messages / 4);
        end(&server);
        server.up();
        relay.wait_ready();
    }
    load.allow(PLAN.messages);
    let committed = load.finish();
    bed.wait_done_to_the_end(&relay);
    relay.metrics().expect("/metrics answers").assert_accounted();
    committed.account(bed.reader(&["events"]).all()).assert_exact();
}

over_each!(a_long_broker_freeze_and_a_broker_crash_lose_no_event:
    postgres, #[ignore] mysql, #[ignore] mariadb, #[ignore] mongodb);
fn a_long_broker_freeze_and_a_broker_crash_lose_no_event(db: Db) {
    let _alone = heavy();
    let broker = OwnServer::kafka("");
    let bed = Bed::with(db, None, Some(&broker));
    bed.kafka.create_topic(&bed.events(), 4, &[]);
    // Shorten the timeout, which is a minute by default, so that requests time out again and again.
    let impatient = "brokers: '<brokers>', client_conf: {socket.timeout.ms: 2000}";
    let mut relay = bed.relay(&ANY_OUTBOX.edit("brokers: '<brokers>'", impatient));
    relay.start();
    relay.wait_ready();
    let load = Load::start_held(&bed, PLAN);
    let away = "no Kafka broker answers";

    under_way(&relay, &load, PLAN.messages / 4);
    let frozen = broker.freeze();
    load.allow(PLAN.messages / 4);
    relay.wait_not_ready(away);
    relay.wait_log(away);
    frozen.thaw();
    relay.wait_ready();

    under_way(&relay, &load, PLAN.messages / 4);
    broker.kill();
    load.allow(PLAN.messages);
    relay.wait_not_ready(away);
    broker.up();
    relay.wait_ready();

    let committed = load.finish();
    bed.wait_done_to_the_end(&relay);
    let account = committed.account(bed.reader(&["events"]).all());
    // A broker that comes back elects leaders, and librdkafka may then repeat a record without telling us: see `NO_ELECTION`.
    // At least once allows that; `exactly_once` has its own tests with a killed broker.
    account.assert_sound();
    let repeated = relay.count_log("did not report the offset");
    // Each outage is logged once, however many requests failed. With this short timeout, a busy broker can cause further
    // waits, and those can have another reason.
    assert!(relay.count_log(away) >= 2, "{}", relay.log());
    let states = || {
        let log = relay.log();
        let is_state = |line: &&str| line.contains("waiting for Kafka") || line.contains("Kafka answers again");
        Vec::from_iter(log.lines().filter(is_state).map(str::to_owned))
    };
    eventually(DEADLINE, "the end of the last wait in the log", || {
        states().last().is_some_and(|line| line.contains("Kafka answers again"))
    });
    let is_logged_twice = |lines: &[String]| lines.iter().all(|line| line.contains(away));
    assert!(!states().windows(2).any(is_logged_twice), "{}", relay.log());
    let restarts = relay.metric("tailpost_restarts_total", &[]);
    assert!(restarts <= repeated as f64, "{}", relay.log());
}

#[test]
fn delivery_waits_for_a_broker_that_is_down_at_the_start_and_for_a_missing_topic() {
    let broker = OwnServer::kafka("auto.create.topics.enable=false");
    let bed = TestBed::on(Postgres::shared(), &broker.brokers());
    broker.down();
    let mut relay = bed.relay(OUTBOX);
    relay.start();
    let away = format!("no Kafka broker answers at {}", bed.kafka.brokers);
    relay.wait_not_ready(&away);
    // The slot is created although the broker is down.
    relay.wait_log("streaming");
    bed.app().emit("outbox", &message("Order", "1", "Created", "1"));
    eventually(DEADLINE, "the event is there", || {
        relay.metric("tailpost_in_flight_events", &[]) == 1.0
    });
    broker.up();
    let missing = format!("topic `{}` does not exist", bed.events());
    relay.wait_not_ready(&missing);
    assert_eq!(relay.count_log(&away), 1, "{}", relay.log());
    assert!(relay.wait_log(&missing).contains("create it, or set create_topics"));
    assert_eq!(relay.count_log(&missing), 1, "{}", relay.log());
    bed.kafka.create_topic(&bed.events(), 1, &[]);
    relay.wait_published(1);
    relay.wait_ready();

    let with = "brokers: '<brokers>', create_topics: {partitions: 3, replication_factor: 1}";
    let more = OUTBOX.edit("brokers: '<brokers>'", with);
    let more = more.edit("<topic>", &bed.topic("more"));
    relay.sigterm();
    assert_eq!(relay.wait_exit(DEADLINE), 0);
    relay.rewrite(&bed.fill(&more));
    relay.start();
    relay.wait_ready();
    bed.app().emit("outbox", &message("Order", "1", "Created", "{}"));
    relay.wait_published(1);
    assert_eq!(bed.kafka.ends(&bed.topic("more")).len(), 3);
    bed.reader(&["more"]).exactly(1);
    bed.reader(&["events"]).exactly(1);
}

#[test]
#[ignore = "make test-all"]
fn delivery_recovers_after_kafka_metadata_briefly_lists_no_broker() {
    nameless_for_a_moment("", "names no broker yet");
}

#[test]
#[ignore = "make test-all"]
fn exactly_once_delivery_recovers_after_kafka_metadata_briefly_lists_no_broker() {
    nameless_for_a_moment(", exactly_once: true", "Kafka");
}

/// Metadata without brokers makes clients drop all brokers that they know. `trouble` is the text that they then log.
fn nameless_for_a_moment(more: &str, trouble: &str) {
    let proxy = BrokerProxy::new();
    let broker = OwnServer::kafka(&format!("advertised.listeners=PLAINTEXT://{}", proxy.address()));
    proxy.forward_to(&broker.brokers());
    let bed = Bed::with(Db::Postgres, None, Some(&broker));
    for topic in ["events", "more"] {
        bed.kafka.create_topic(&bed.topic(topic), 1, &[]);
    }
    // The metadata client asks about the second topic. It learned its brokers when it asked about the first.
    let by_key = ANY_OUTBOX
        .edit("topic: '<topic>'", "topic: '<name>.${event_type}'")
        .edit("brokers: '<brokers>'", &format!("brokers: '{}'{more}", proxy.address()));
    let mut relay = bed.relay(&by_key);
    relay.start();
    relay.wait_ready();
    let event = |topic: &str| Event::of("{}").key("1").event_type(topic);
    bed.app().emit(&event("events"));
    relay.wait_published(1);

    proxy.name_none();
    bed.app().emit(&event("events"));
    bed.app().emit(&event("more"));
    eventually(DEADLINE, "it is told of no broker", || proxy.changed() > 0);
    relay.wait_not_ready(trouble);
    proxy.name_all();
    relay.wait_published(3);
    relay.wait_ready();
    bed.committed_reader(&["events"]).exactly(2);
    bed.committed_reader(&["more"]).exactly(1);
    assert_eq!(relay.metric("tailpost_restarts_total", &[]), 0.0, "{}", relay.log());
}

/// A partition that is still being created can refuse one batch and accept the next.
#[test]
fn topics_created_during_delivery_get_each_event_once() {
    let bed = Bed::new(Db::Postgres);
    let made = "brokers: '<brokers>', create_topics: {partitions: 6, replication_factor: 1}";
    let pipeline = ANY_OUTBOX
        .edit("topic: '<topic>'", "topic: '<name>.${event_type}'")
        .edit("brokers: '<brokers>'", made);
    let mut relay = bed.relay(&pipeline);
    relay.start();
    relay.wait_ready();
    let topics: Vec<String> = (0..20).map(|number| format!("made{number}")).collect();
    let events: Vec<Event> = topics
        .iter()
        .flat_map(|topic| (0..100).map(move |number| Event::of("{}").key(number.to_string()).event_type(topic)))
        .collect();
    bed.app().emit_all(&events).expect("written");
    relay.wait_published(events.len() as u64);
    for topic in &topics {
        assert_eq!(bed.kafka.ends(&bed.topic(topic)).len(), 6);
        bed.reader(&[topic]).exactly(100);
    }
    assert_eq!(relay.metric("tailpost_restarts_total", &[]), 0.0, "{}", relay.log());
}

#[test]
fn a_refused_batch_is_resent_although_a_later_batch_was_accepted() {
    let (mut ids, restarts) = refused_before_one_that_is_taken("");
    // The next session may choose the other partition.
    ids.sort_unstable();
    // The second event was already written, so it is repeated.
    assert_eq!(ids, [1, 2, 2]);
    assert_eq!(restarts, 1.0);
}

#[test]
fn exactly_once_resends_a_refused_batch_without_duplicating_a_later_batch() {
    let (ids, _) = refused_before_one_that_is_taken(", exactly_once: true");
    assert_eq!(ids, [1, 2]);
}

/// The client assumes that the refused batch was written, because the next one was.
fn refused_before_one_that_is_taken(more: &str) -> (Vec<u64>, f64) {
    let proxy = BrokerProxy::new();
    let broker = OwnServer::kafka(&format!("advertised.listeners=PLAINTEXT://{}", proxy.address()));
    proxy.forward_to(&broker.brokers());
    let bed = Bed::with(Db::Postgres, None, Some(&broker));
    // The sink cannot know the partition of a record without a key, so it does not send the first one alone.
    bed.kafka.create_topic(&bed.events(), 2, &[]);
    let brokers = format!(
        "brokers: '{}', producer: librdkafka, client_conf: {{batch.num.messages: 1, sticky.partitioning.linger.ms: 900000}}{more}",
        proxy.address()
    );
    let mut relay = bed.relay(&ANY_OUTBOX.edit("brokers: '<brokers>'", &brokers));
    relay.start();
    relay.wait_ready();
    proxy.refuse_first(&bed.events());
    let event = |number: u64| Event::of(number.to_string());
    bed.app().emit_all(&[event(1), event(2)]).expect("written");
    bed.wait_done_to_the_end(&relay);
    assert_eq!(proxy.changed(), 1);
    relay.wait_log("did not report the offset");
    let mut reader = bed.committed_reader(&["events"]);
    let number = |record: &Record| String::from_utf8_lossy(record.value.as_deref().expect("a payload")).parse();
    let ids = reader
        .all()
        .iter()
        .map(|record| number(record).expect("a number"))
        .collect();
    (ids, relay.metric("tailpost_restarts_total", &[]))
}

over_each!(a_server_that_is_down_at_startup_is_retried_until_it_is_up:
    mariadb, #[ignore] postgres, #[ignore] mysql, #[ignore] mongodb);
fn a_server_that_is_down_at_startup_is_retried_until_it_is_up(db: Db) {
    let server = OwnServer::of(db, "");
    let bed = Bed::on(db, &server);
    server.down();
    let mut relay = bed.relay(ANY_OUTBOX);
    relay.start();
    relay.wait_not_ready(match db {
        Db::Postgres => "waiting: cannot connect to PostgreSQL at 127.0.0.1",
        Db::Mysql | Db::Mariadb => "waiting: cannot connect to 127.0.0.1",
        Db::Mongodb => "waiting: cannot connect to MongoDB: no primary answers: 127.0.0.1",
    });
    eventually(DEADLINE, "several tries", || {
        relay.metric("tailpost_restarts_total", &[]) >= 4.0
    });
    assert_eq!(relay.count_log("is reconnecting"), 1, "{}", relay.log());
    server.up();
    relay.wait_ready();
    publish(&bed, &mut relay, 1);
}

over_each!(a_frozen_database_times_out_and_delivery_resumes_when_it_recovers:
    postgres, #[ignore] mysql, #[ignore] mariadb, #[ignore] mongodb);
fn a_frozen_database_times_out_and_delivery_resumes_when_it_recovers(db: Db) {
    let server = OwnServer::of(db, "");
    let bed = Bed::on(db, &server);
    let mut relay = bed.relay(ANY_OUTBOX);
    relay.start();
    relay.wait_ready();
    publish(&bed, &mut relay, 1);
    // The server's connections stay open, like those of a machine that has disappeared.
    let frozen = server.freeze();
    relay.wait_log(match db {
        Db::Postgres => "the server was silent for",
        // The lock's connection is checked more often than the stream's silence timeout, so it notices first.
        Db::Mysql | Db::Mariadb => "out was lost: the server",
        Db::Mongodb => "is reconnecting",
    });
    relay.wait_not_ready("waiting: ");
    frozen.thaw();
    relay.wait_ready();
    publish(&bed, &mut relay, 2);
    bed.reader(&["events"]).exactly(2);
}
