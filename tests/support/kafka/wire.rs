//! Requests to a broker for which the client library has no call.

use std::io::{Read, Write};
use std::net::TcpStream;

use crate::support::{DEADLINE, found};

/// The length of a list with one entry.
pub const ONE: [u8; 4] = 1_i32.to_be_bytes();

pub fn text(text: &str) -> Vec<u8> {
    [&u16::try_from(text.len()).unwrap().to_be_bytes()[..], text.as_bytes()].concat()
}

fn sized(bytes: &[u8]) -> Vec<u8> {
    [&u32::try_from(bytes.len()).unwrap().to_be_bytes()[..], bytes].concat()
}

/// Returns the answer without its header.
pub fn ask(brokers: &str, key: i16, version: i16, body: &[&[u8]]) -> Vec<u8> {
    let request = [
        &key.to_be_bytes()[..],
        &version.to_be_bytes(),
        &ONE,
        &text("test"),
        &body.concat(),
    ]
    .concat();
    let mut stream = TcpStream::connect(brokers).expect("a broker");
    stream.write_all(&sized(&request)).expect("send a request");
    let mut length = [0; 4];
    stream.read_exact(&mut length).expect("an answer");
    let mut answer = vec![0; u32::from_be_bytes(length) as usize];
    stream.read_exact(&mut answer).expect("an answer");
    answer.split_off(4)
}

/// For a request whose answer has a throttle time, the number of results, and then the first result's error code.
pub fn change(brokers: &str, key: i16, version: i16, body: &[&[u8]]) {
    let answer = ask(brokers, key, version, body);
    assert_eq!(answer[8..10], [0, 0], "the broker refuses: {answer:?}");
}

pub fn limit_rate(brokers: &str, client_id: &str, bytes_per_second: f64) {
    const ALTER_CLIENT_QUOTAS: i16 = 49;
    let client = [&ONE[..], &text("client-id"), &text(client_id)].concat();
    let quota = [
        &ONE[..],
        &text("producer_byte_rate"),
        &bytes_per_second.to_be_bytes(),
        &[0],
    ]
    .concat();
    change(brokers, ALTER_CLIENT_QUOTAS, 0, &[&ONE, &client, &quota, &[0]]);
}

/// Writes a record into partition 0, in a transaction that its coordinator does not know.
pub fn leave_hanging_transaction(brokers: &str, transactional_id: &str, topic: &str) {
    const INIT_PRODUCER_ID: i16 = 22;
    const PRODUCE: i16 = 0;
    const TRANSACTIONAL: [u8; 2] = [0, 0x10];
    const ALL_ACKS: [u8; 2] = [0xff; 2];
    let (id, timeout) = (text(transactional_id), 10_000_i32.to_be_bytes());
    let producer_and_epoch = found(DEADLINE, "a producer id", || {
        let answer = ask(brokers, INIT_PRODUCER_ID, 1, &[&id, &timeout]);
        (answer[4..6] == [0, 0]).then(|| answer[6..].to_vec())
    });
    let (now, record) = (
        jiff::Timestamp::now().as_millisecond().to_be_bytes(),
        b"\x10\0\0\0\x02k\x02v\0",
    );
    let checked = [
        &TRANSACTIONAL[..],
        &[0; 4],
        &now,
        &now,
        &producer_and_epoch,
        &[0; 4],
        &ONE,
        record,
    ]
    .concat();
    let batch = [&[0xff; 4][..], &[2], &crc32c(&checked).to_be_bytes(), &checked].concat();
    let records = sized(&[&[0; 8][..], &sized(&batch)].concat());
    let answer = ask(
        brokers,
        PRODUCE,
        7,
        &[&id, &ALL_ACKS, &timeout, &ONE, &text(topic), &ONE, &[0; 4], &records],
    );
    assert_eq!(
        answer[14 + topic.len()..][..2],
        [0, 0],
        "the broker refuses: {answer:?}"
    );
}

fn crc32c(bytes: &[u8]) -> u32 {
    let shift = |crc: u32, _| (crc >> 1) ^ (0x82f6_3b78 * (crc & 1));
    !bytes
        .iter()
        .fold(!0, |crc, byte| (0..8).fold(crc ^ u32::from(*byte), shift))
}
