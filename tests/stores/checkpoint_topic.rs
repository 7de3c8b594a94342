//! The checkpoint's topic must keep the last position for ever, and takes no events.

use crate::support::{ANY_OUTBOX, Bed, DEAD_LETTERS, Db, EditText, Event, TestBed};

#[test]
fn an_event_that_names_the_checkpoint_topic_is_unroutable() {
    let bed = Bed::new(Db::Postgres);
    let checkpoint = "  checkpoint: {type: kafka, config: {topic: '<name>.positions'}}\n";
    let pipeline = ANY_OUTBOX.edit("<topic>", "<name>.${event_type}");
    let mut relay = bed.relay(&format!("{pipeline}{checkpoint}{DEAD_LETTERS}"));
    relay.start_ready();
    for topic in ["positions", "events"] {
        bed.app().emit(&Event::of("1").key("billing/db").event_type(topic));
    }
    relay.wait_settled(2);
    assert_eq!((relay.published(), relay.dead_lettered("poison_message")), (1, 1));
    relay.wait_log("gives the checkpoint topic");
}

#[test]
#[ignore = "make test-all"]
fn a_checkpoint_topic_whose_retention_could_delete_the_checkpoint_is_refused() {
    let bed = TestBed::new();
    for (name, policy, time, size, is_safe) in [
        ("by_time", "compact,delete", "604800000", "-1", false),
        ("by_size", "delete,compact", "-1", "1000000", false),
        ("never", "compact,delete", "-1", "-1", true),
    ] {
        let topic = bed.topic(name);
        bed.kafka.create_topic(
            &topic,
            1,
            &[
                ("cleanup.policy", policy),
                ("retention.ms", time),
                ("retention.bytes", size),
            ],
        );
        let mut relay = bed.relay(&format!(
            "{ANY_OUTBOX}  checkpoint: {{type: kafka, config: {{topic: {topic}}}}}\n"
        ));
        relay.start();
        if is_safe {
            relay.wait_ready();
            relay.stop();
        } else {
            relay.wait_halted(&[&topic, policy, "set cleanup.policy=compact"]);
            relay.checked(1, &[&topic, policy]);
        }
    }
}
