//! A Kafka user who may write to a topic, but not read its settings.

use crate::support::kafka::Record;
use crate::support::kafka::acl::{AUTHORIZER, allow_read_and_write, create_with_hidden_setting};
use crate::support::server::OwnServer;
use crate::support::{ANY_OUTBOX, Bed, DEAD_LETTERS, DEADLINE, Db, EditText, Event, eventually};

/// The cases share one broker, because its start takes most of the time.
#[test]
fn no_hidden_topic_setting_loses_an_event_or_halts_or_keeps_restarting_the_pipeline() {
    let broker = OwnServer::kafka(AUTHORIZER);
    let sink = "producer: direct, exactly_once: false";
    old_events_get_the_time_of_sending(&Bed::with(Db::Postgres, None, Some(&broker)), sink);
    batches_shrink_to_the_size_limit(&Bed::with(Db::Postgres, None, Some(&broker)), sink);
}

#[test]
#[ignore = "make test-all"]
fn hidden_topic_settings_are_also_learned_by_librdkafka_and_with_exactly_once() {
    let broker = OwnServer::kafka(AUTHORIZER);
    for sink in [
        "producer: librdkafka",
        "producer: direct, exactly_once: true",
        "producer: librdkafka, exactly_once: true",
    ] {
        a_record_over_the_size_limit_is_dead_lettered(&Bed::with(Db::Postgres, None, Some(&broker)), sink);
        old_events_get_the_time_of_sending(&Bed::with(Db::Postgres, None, Some(&broker)), sink);
        batches_shrink_to_the_size_limit(&Bed::with(Db::Postgres, None, Some(&broker)), sink);
    }
}

fn old_events_get_the_time_of_sending(bed: &Bed, sink: &str) {
    create_with_hidden_setting(&bed.kafka, &bed.events(), ("message.timestamp.before.max.ms", "120000"));
    let pipeline = ANY_OUTBOX.edit("raw_payload", "columns: {timestamp: occurred_at}, raw_payload");
    let mut relay = bed.relay(&pipeline.edit("id: k1", &format!("id: k1, {sink}")));
    relay.expect_error("librdkafka");
    relay.start_ready();
    // The first events could be past the topic's retention. Only the broker's refusal shows that the later ones are too old.
    // librdkafka hides the broker's reason if several records are refused, so the relay must first send one record alone.
    let restarts_to_learn = if sink.contains("librdkafka") { 2.0 } else { 1.0 };
    for (count, minutes, restarts) in [(20, 11, 0.0), (40, 5, restarts_to_learn)] {
        bed.app().run(&format!(
            "SELECT pg_logical_emit_message(true, 'outbox', \
             json_build_object('occurred_at', now() - interval '{minutes} minutes', 'payload', 1)::text) FROM generate_series(1, 20)"
        ));
        relay.wait_published(count);
        assert!(relay.metric("tailpost_restarts_total", &[]) <= restarts);
    }
    let mut reader = bed.committed_reader(&["events"]);
    let is_replaced = |record: &Record| record.header("tailpost-timestamp").is_some();
    assert!(reader.all().iter().all(is_replaced));
}

fn batches_shrink_to_the_size_limit(bed: &Bed, sink: &str) {
    const COUNT: usize = 1000;
    create_with_hidden_setting(&bed.kafka, &bed.events(), ("max.message.bytes", "262144"));
    let mut relay = bed.relay(&ANY_OUTBOX.edit("id: k1", &format!("id: k1, {sink}")));
    relay.expect_error("librdkafka");
    relay.run_once();
    let mut reader = bed.committed_reader(&["events"]);
    for backlog in [0..COUNT, COUNT..2 * COUNT] {
        let events = Vec::from_iter(backlog.map(|number| Event::of(format!("\"{number:3000}\"")).key("k")));
        bed.app().emit_all(&events).unwrap();
        if !relay.runs() {
            relay.start();
        }
        reader.until("the last event", |records| {
            records.last().and_then(Record::value_text) == events[COUNT - 1].payload.as_deref()
        });
        assert_eq!(relay.metric("tailpost_restarts_total", &[]), 1.0);
    }
}

fn a_record_over_the_size_limit_is_dead_lettered(bed: &Bed, sink: &str) {
    create_with_hidden_setting(&bed.kafka, &bed.events(), ("max.message.bytes", "262144"));
    let dead_letters = "  dead_letter: {type: kafka, config: {topic: '<name>.dead'}}\n";
    let mut relay = bed.relay(&(ANY_OUTBOX.edit("id: k1", &format!("id: k1, {sink}")) + dead_letters));
    relay.expect_error("librdkafka");
    relay.start_ready();
    let events = [1, 300_000, 2].map(|length| Event::of("1".repeat(length)).key("k"));
    bed.app().emit_all(&events).unwrap();
    bed.committed_reader(&["events"]).until("the last event", |records| {
        records.last().and_then(Record::value_text) == Some("11")
    });
    bed.committed_reader(&["dead"]).exactly(1);
}

#[test]
#[ignore = "make test-all"]
fn without_the_right_to_read_topic_settings_the_broker_enforces_the_size_limit() {
    let broker = OwnServer::kafka(AUTHORIZER);
    let bed = Bed::with(Db::Postgres, None, Some(&broker));
    bed.kafka
        .create_topic(&bed.events(), 1, &[("max.message.bytes", "2000000")]);
    allow_read_and_write(&broker.brokers(), &bed.events(), "User:ANONYMOUS");
    let mut relay = bed.relay(&format!("{ANY_OUTBOX}{DEAD_LETTERS}"));
    relay.expect_error("librdkafka");
    eventually(DEADLINE, "the settings are hidden", || {
        !relay.checked(0, &[]).contains("records up to")
    });
    relay.start_ready();
    for (count, length) in (1..).zip([1_500_000, 2_500_000, 1]) {
        bed.app().emit(&Event::of("1".repeat(length)));
        eventually(DEADLINE, "the event is published or dead-lettered", || {
            relay.published() + relay.letters("dead.sqlite").len() as u64 == count
        });
    }
    assert_eq!(
        bed.values(2).iter().map(String::len).collect::<Vec<_>>(),
        [1_500_000, 1]
    );
}
