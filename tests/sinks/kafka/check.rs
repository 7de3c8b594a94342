//! `check` and `run` name the same cause when Kafka cannot be used.

use crate::support::kafka::broker_proxy::BrokerProxy;
use crate::support::relay::free_address;
use crate::support::server::OwnServer;
use crate::support::{ANY_OUTBOX, DEADLINE, EditText, Emit, TestBed, eventually};

#[test]
#[ignore = "make test-all"]
fn invalid_kafka_client_settings_fail_both_check_and_run() {
    let bed = TestBed::new();
    for (conf, cause) in [
        (
            "transaction.timeout.ms: 1000000",
            "transaction.max.timeout.ms is less than tailpost's transaction.timeout.ms",
        ),
        ("socket.timeout.ms: 200000", "socket.timeout.ms"),
        (
            "security.protocol: SSL, ssl.ca.location: /nowhere/ca.pem",
            "ssl.ca.location: /nowhere/ca.pem cannot be read",
        ),
    ] {
        let pipeline = ANY_OUTBOX.edit(
            "id: k1",
            &format!("id: k1, exactly_once: true, client_conf: {{{conf}}}"),
        );
        let mut relay = bed.relay(&format!(
            "{pipeline}  checkpoint: {{type: kafka, config: {{topic: <name>.positions}}}}\n"
        ));
        relay.checked(1, &[cause]);
        relay.expect_error("librdkafka");
        relay.expect_error(cause);
        relay.start();
        assert_eq!(relay.wait_exit(DEADLINE), 1);
        assert!(relay.log().contains(cause), "{}", relay.log());
    }
}

#[test]
#[ignore = "make test-all"]
fn check_asks_whether_the_checkpoint_topic_can_be_created_and_creates_nothing() {
    let bed = TestBed::new();
    for (keys, code, text) in [
        ("replication_factor: 1", 0, "answers"),
        ("replication_factor: 3", 1, "lower replication_factor"),
        ("create: false", 1, "does not exist. Remedy: create it with"),
    ] {
        bed.relay(&format!(
            "{ANY_OUTBOX}  checkpoint: {{type: kafka, config: {{topic: <name>.positions, {keys}}}}}\n"
        ))
        .checked(code, &[text]);
    }
}

#[test]
#[ignore = "make test-all"]
fn check_and_readiness_report_an_unreachable_advertised_broker_address() {
    let nobody = free_address().to_string();
    let mut broker = OwnServer::kafka(&format!("advertised.listeners=PLAINTEXT://{nobody}"));
    let bed = TestBed::new();
    let mut relay = bed.relay(&ANY_OUTBOX.edit("<brokers>", &broker.brokers()));
    let cause = format!(
        "sends its clients to {nobody}, which cannot be reached from here. Remedy: correct advertised.listeners"
    );
    relay.checked(1, &[&cause]);
    // librdkafka asks for the brokers by itself, and then drops the connection with tailpost's own request.
    // It must keep that slow answer, although it reaches none of those brokers.
    let proxy = BrokerProxy::new();
    proxy.forward_to(&broker.brokers());
    proxy.answer_metadata_once();
    bed.relay(&ANY_OUTBOX.edit("<brokers>", proxy.address()))
        .checked(1, &[&cause]);
    relay.start();
    eventually(DEADLINE, "the slot is made", || bed.confirmed().is_some());
    bed.app().emit("outbox", r#"{"payload": 1}"#);
    relay.wait_not_ready(&cause);
    broker.restart_with("");
    relay.wait_published(1);
    relay.wait_ready();
}
