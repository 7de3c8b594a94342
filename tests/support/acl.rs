//! Creates ACLs on a broker that has an authorizer. The client library has no call for this.

use std::io::{Read, Write};
use std::net::TcpStream;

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
    const READ: u8 = 3;
    const WRITE: u8 = 4;
    for operation in [READ, WRITE] {
        allow_operation(brokers, topic, principal, operation);
    }
}

/// Lets a principal see a topic, but neither read nor write it.
pub fn allow_describe(brokers: &str, topic: &str, principal: &str) {
    const DESCRIBE: u8 = 8;
    allow_operation(brokers, topic, principal, DESCRIBE);
}

/// Sends a `CreateAcls` request, version 1.
fn allow_operation(brokers: &str, topic: &str, principal: &str, operation: u8) {
    const CREATE_ACLS: i16 = 30;
    const TOPIC: u8 = 2;
    const LITERAL: u8 = 3;
    const ALLOW: u8 = 3;
    let text = |text: &str| {
        let length = u16::try_from(text.len()).expect("a short text");
        [&length.to_be_bytes()[..], text.as_bytes()].concat()
    };
    let parts: [&[u8]; 12] = [
        &CREATE_ACLS.to_be_bytes(),
        &1_i16.to_be_bytes(),
        &7_i32.to_be_bytes(),
        &text("test"),
        &1_i32.to_be_bytes(),
        &[TOPIC],
        &text(topic),
        &[LITERAL],
        &text(principal),
        &text("*"),
        &[operation],
        &[ALLOW],
    ];
    let request = parts.concat();
    let mut stream = TcpStream::connect(brokers).expect("a broker");
    let length = u32::try_from(request.len()).expect("a short request");
    stream.write_all(&length.to_be_bytes()).expect("send a request");
    stream.write_all(&request).expect("send a request");
    let mut length = [0; 4];
    stream.read_exact(&mut length).expect("an answer");
    let mut answer = vec![0; u32::from_be_bytes(length) as usize];
    stream.read_exact(&mut answer).expect("an answer");
    // Correlation id, throttle time, number of results, then the error code of the first result.
    assert_eq!(answer.get(12..14), Some(&[0, 0][..]), "the broker refuses: {answer:?}");
}
