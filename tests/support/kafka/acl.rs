//! Creates ACLs on a broker that has an authorizer. The client library has no call for this.

use super::Kafka;
use super::wire::{ONE, ask, change, text};
use crate::support::{DEADLINE, eventually};

const TOPIC: u8 = 2;
const GROUP: u8 = 3;
const READ: u8 = 3;
const WRITE: u8 = 4;
const DESCRIBE: u8 = 8;
const DENY: u8 = 2;
const ALLOW: u8 = 3;
const ANONYMOUS: &str = "User:ANONYMOUS";

/// Broker settings that allow everything to everybody, except on a resource that has an ACL.
pub const AUTHORIZER: &str = "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer \
                              allow.everyone.if.no.acl.found=true";

/// Lets a principal, such as `User:ANONYMOUS`, do everything with a topic.
pub fn allow(brokers: &str, topic: &str, principal: &str) {
    const ALL: u8 = 2;
    allow_operation(brokers, topic, principal, ALL);
}

/// Lets a principal read and write a topic, but not read its settings.
pub fn allow_read_and_write(brokers: &str, topic: &str, principal: &str) {
    for operation in [READ, WRITE] {
        allow_operation(brokers, topic, principal, operation);
    }
}

/// Creates a topic whose broker refuses records without a key, which a client cannot know in advance.
pub fn create_secretly_compacted(kafka: &Kafka, topic: &str) {
    create_with_hidden_setting(kafka, topic, ("cleanup.policy", "compact"));
}

pub fn create_with_hidden_setting(kafka: &Kafka, topic: &str, setting: (&str, &str)) {
    const DESCRIBE_CONFIGS: i16 = 32;
    const NOT_AUTHORIZED: [u8; 2] = [0, 29];
    kafka.create_topic(topic, 1, &[setting]);
    allow_read_and_write(&kafka.brokers, topic, ANONYMOUS);
    eventually(DEADLINE, "the settings are hidden", || {
        ask(
            &kafka.brokers,
            DESCRIBE_CONFIGS,
            1,
            &[&ONE, &[TOPIC], &text(topic), &[0xff; 4], &[0]],
        )[8..10]
            == NOT_AUTHORIZED
    });
}

/// Lets a principal see a topic, but neither read nor write it.
pub fn allow_describe(brokers: &str, topic: &str, principal: &str) {
    allow_operation(brokers, topic, principal, DESCRIBE);
}

/// Lets a client without a login write to a topic, and do nothing else with it.
pub fn allow_write(brokers: &str, topic: &str) {
    allow_operation(brokers, topic, ANONYMOUS, WRITE);
}

/// Forbids a client without a login to write to a topic, or lifts that ban.
pub fn deny_write(brokers: &str, topic: &str, denies: bool) {
    set(brokers, (TOPIC, topic), ANONYMOUS, [WRITE, DENY], denies);
}

/// Lets a client without a login see a group, but not join it.
pub fn allow_describe_group(brokers: &str, group: &str) {
    set(brokers, (GROUP, group), ANONYMOUS, [DESCRIBE, ALLOW], true);
}

fn allow_operation(brokers: &str, topic: &str, principal: &str, operation: u8) {
    set(brokers, (TOPIC, topic), principal, [operation, ALLOW], true);
}

fn set(brokers: &str, (kind, name): (u8, &str), principal: &str, rule: [u8; 2], exists: bool) {
    const CREATE_ACLS: i16 = 30;
    const DELETE_ACLS: i16 = 31;
    const LITERAL: u8 = 3;
    let request = if exists { CREATE_ACLS } else { DELETE_ACLS };
    change(
        brokers,
        request,
        1,
        &[
            &ONE,
            &[kind],
            &text(name),
            &[LITERAL],
            &text(principal),
            &text("*"),
            &rule,
        ],
    );
}
