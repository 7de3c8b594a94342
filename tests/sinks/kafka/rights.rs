//! A Kafka user who may write to a topic, but not read its settings.

use crate::support::kafka::acl::{AUTHORIZER, allow_read_and_write};
use crate::support::server::OwnServer;
use crate::support::{ANY_OUTBOX, Bed, DEAD_LETTERS, DEADLINE, Db, Event, eventually};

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
