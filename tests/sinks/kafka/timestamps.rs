//! Kafka deletes and refuses records by their timestamps. No event is lost or held up because of its timestamp.

use std::time::{SystemTime, UNIX_EPOCH};

use crate::support::beds::mysql::MysqlBed;
use crate::support::kafka::Record;
use crate::support::mysql::{Flavor, Script};
use crate::support::{ANY_OUTBOX, EditText, Emit, TestBed};

const HOUR_MS: i64 = 3_600_000;
const HEADER: &str = "tailpost-timestamp";

fn now_ms() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as i64
}

fn assert_replaced(record: &Record, original_ms: i64, sent_after_ms: i64) {
    assert_eq!(record.header(HEADER), Some(&*original_ms.to_string()));
    assert!((sent_after_ms..=now_ms()).contains(&record.timestamp_ms), "{record:?}");
}

#[test]
#[ignore = "make test-all"]
fn an_event_older_than_half_the_retention_is_timestamped_with_the_send_time() {
    let bed = MysqlBed::new(Flavor::Mariadb);
    bed.kafka
        .create_topic(&bed.events(), 1, &[("retention.ms", &(10 * HOUR_MS).to_string())]);
    let now = now_ms() / 1000 * 1000;
    for hours in [6, 4] {
        let second = (now - hours * HOUR_MS) / 1000;
        bed.app()
            .run(&format!(
                "SET timestamp = {second}; INSERT INTO outbox (payload) VALUES ('1')"
            ))
            .unwrap();
    }
    let mut relay = bed.relay(ANY_OUTBOX);
    relay.start();
    let mut reader = bed.reader(&["events"]);
    let records = reader.exactly(2);
    assert_replaced(&records[0], now - 6 * HOUR_MS, now);
    assert_eq!(
        (records[1].timestamp_ms, records[1].header(HEADER)),
        (now - 4 * HOUR_MS, None)
    );
    relay.wait_log("retention.ms");
}

#[test]
#[ignore = "make test-all"]
fn timestamps_that_the_broker_refuses_are_replaced_and_their_field_is_logged() {
    let bed = TestBed::new();
    let settings = [("retention.ms", "-1"), ("message.timestamp.before.max.ms", "3600000")];
    bed.kafka.create_topic(&bed.events(), 1, &settings);
    let mut relay = bed.relay(&ANY_OUTBOX.edit("raw_payload", "columns: {timestamp: occurred_at}, raw_payload"));
    relay.start_ready();
    let now = now_ms();
    let times = [now + 2 * HOUR_MS, now + 90_000 * HOUR_MS, now - 2 * HOUR_MS];
    for time in times {
        bed.app()
            .emit("outbox", &format!(r#"{{"occurred_at": {time}, "payload": 1}}"#));
    }
    relay.wait_published(3);
    for (record, time) in bed.reader(&["events"]).exactly(3).iter().zip(times) {
        assert_replaced(record, time, now);
    }
    assert!(
        relay
            .wait_log("message.timestamp.after.max.ms")
            .contains("`occurred_at`")
    );
}

#[test]
#[ignore = "make test-all"]
fn an_old_dead_letter_and_its_replay_are_timestamped_with_the_send_time() {
    let bed = MysqlBed::new(Flavor::Mariadb);
    bed.kafka
        .create_topic(&bed.events(), 1, &[("max.message.bytes", "1000")]);
    let now = now_ms();
    bed.app()
        .run("SET timestamp = 1600000000; INSERT INTO outbox (payload) VALUES (JSON_QUOTE(REPEAT('x', 2000)))")
        .unwrap();
    let mut relay = bed.relay(&format!(
        "{ANY_OUTBOX}  dead_letter: {{type: kafka, config: {{topic: <name>.dead}}}}\n"
    ));
    relay.start();
    assert_replaced(&bed.reader(&["dead"]).exactly(1)[0], 1_600_000_000_000, now);
    let replayed = relay.command(&["dlq", "replay"], &["--all", "--to", &bed.topic("again")]);
    assert_eq!(replayed.code, 0, "{replayed:?}");
    assert_replaced(&bed.reader(&["again"]).exactly(1)[0], 1_600_000_000_000, now);
}
