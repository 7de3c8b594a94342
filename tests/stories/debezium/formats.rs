//! Compares the formats of columns, schemas and CloudEvents with Debezium's golden records. Each connector must convert
//! with exit code 0. One pipeline then runs the processors of all cases of a database.

use std::collections::BTreeSet;

use regex::Regex;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use crate::support::beds::any::ANY_OUTBOX;
use crate::support::cli::tailpost_reading;
use crate::support::kafka::Record;
use crate::support::{Bed, DEAD_LETTERS, DEADLINE, Db, EditText, eventually};

#[derive(Deserialize)]
struct GoldenCase {
    connector: Map<String, Value>,
    ddl: Vec<String>,
    sql: Vec<String>,
    records: Vec<TextRecord>,
}

#[derive(Debug, Clone, PartialEq, Deserialize)]
struct TextRecord {
    topic: String,
    key: Option<String>,
    value: Option<String>,
    headers: Vec<(String, Option<String>)>,
}

/// The way on which the rows reach the processors.
#[derive(Debug, Clone, Copy, PartialEq)]
enum RowOrigin {
    Log,
    Backfill,
    DeadLetters,
}

impl GoldenCase {
    /// The name of the connector, and of its table or message prefix.
    fn name(&self) -> &str {
        self.connector["name"].as_str().unwrap()
    }

    fn is_cloudevents(&self) -> bool {
        self.connector.contains_key("value.converter.metadata.source")
    }

    /// The processor as one line of JSON.
    fn convert_to_processor(&self, bed: &Bed) -> String {
        let mut connector = json!({
            "database.hostname": "localhost",
            "database.user": "relay",
            "key.converter": "org.apache.kafka.connect.storage.StringConverter",
            "value.converter": "org.apache.kafka.connect.storage.StringConverter",
            "producer.override.bootstrap.servers": "localhost:9092",
            "transforms.outbox.route.topic.replacement": bed.topic("outbox.event.${routedByValue}"),
        });
        connector.as_object_mut().unwrap().extend(self.connector.clone());
        if bed.db() == Db::Postgres {
            connector["database.dbname"] = "shop".into();
        }
        let ended = tailpost_reading(&connector.to_string(), ["convert", "debezium", "-"]);
        assert_eq!(ended.code, 0, "{}", ended.stderr);
        let mut processor =
            serde_yaml::from_str::<serde_yaml::Value>(&ended.stdout).unwrap()["spec"]["processors"][0].clone();
        processor["tables"] = vec![self.name()].into();
        if self.ddl.concat().contains("aggregateid text not null") {
            processor["not_null_columns"] = vec!["aggregateid"].into();
        }
        serde_json::to_string(&processor).unwrap()
    }

    /// Removes the documented differences, and the parts that belong to one run. `index` counts the case's records.
    fn comparable(&self, index: usize, mut record: TextRecord) -> TextRecord {
        let name = self.name();
        record.value = record.value.map(|value| value.edit_if_present("src1", name));
        if self.is_cloudevents() {
            record
                .headers
                .retain(|(name, _)| !["source", "op", "transaction"].contains(&name.as_str()));
            let texts = Regex::new(r#"(iodebezium(?:version|db|gtid|thread)":)(?:null|"[^"]*")|\[(?:null|\\"\d+\\"),"#)
                .unwrap();
            let numbers =
                Regex::new(r#"((?:time|ts.s|txId|lsn|serverid|pos)(?:":"|:)|binlog\.|\\")\d[-\d:.T]*"#).unwrap();
            record.value = record
                .value
                .map(|value| numbers.replace_all(&texts.replace_all(&value, "$1"), "$1").into_owned());
        }
        // Kafka Connect drops the date from a header if the time is before 1970-01-02.
        if index > 0 && self.connector.get("time.precision.mode") == Some(&json!("connect")) {
            record
                .headers
                .retain(|(name, _)| !["ts", "ts3", "ts0", "d", "t"].contains(&name.as_str()));
        }
        record
    }
}

fn as_text(bed: &Bed, record: &Record) -> TextRecord {
    let text = |bytes: &Option<Vec<u8>>| bytes.clone().map(|bytes| String::from_utf8(bytes).unwrap());
    let headers = record.headers.iter().filter(|(name, _)| !name.starts_with("tailpost-"));
    TextRecord {
        topic: record.topic.edit(&bed.topic(""), ""),
        key: text(&record.key),
        value: text(&record.value),
        headers: headers.map(|(name, value)| (name.clone(), text(value))).collect(),
    }
}

fn golden_cases(db: Db, origin: RowOrigin) -> Vec<GoldenCase> {
    let mut cases: Vec<GoldenCase> =
        serde_json::from_str(include_str!("../../data/golden/debezium/formats.json")).unwrap();
    cases.retain(|case| case.connector.contains_key("plugin.name") == (db == Db::Postgres));
    // A table has neither messages nor places in the log.
    cases.retain(|case| origin != RowOrigin::Backfill || !(case.ddl.is_empty() || case.is_cloudevents()));
    cases
}

fn build_pipeline(bed: &Bed, cases: &[GoldenCase]) -> String {
    let (messages, tables): (Vec<_>, Vec<_>) = cases.iter().partition(|case| case.ddl.is_empty());
    let tables = Vec::from_iter(tables.iter().map(|case| format!("<schema>.{}", case.name())));
    let mut outbox = format!("tables: {tables:?}");
    outbox.extend(messages.first().map(|case| format!(", prefixes: [{}]", case.name())));
    let processors = Vec::from_iter(cases.iter().map(|case| case.convert_to_processor(bed))).join("\n    - ");
    ANY_OUTBOX
        .edit("<outbox>", &outbox)
        .edit("{type: outbox, topic: '<topic>', raw_payload: true}", &processors)
}

fn assert_records_match_debezium(db: Db, origin: RowOrigin) {
    let (bed, cases) = (Bed::new(db), golden_cases(db, origin));
    let mut app = bed.app();
    cases.iter().flat_map(|case| &case.ddl).for_each(|sql| app.run(sql));
    let mut insert_rows = || cases.iter().flat_map(|case| &case.sql).for_each(|sql| app.run(sql));
    let golden = || cases.iter().flat_map(|case| &case.records);
    let topics = Vec::from_iter(BTreeSet::from_iter(golden().map(|record| bed.topic(&record.topic))));
    topics.iter().for_each(|topic| bed.kafka.create_topic(topic, 1, &[]));

    let pipeline = build_pipeline(&bed, &cases) + DEAD_LETTERS;
    let mut relay = bed.relay(&match origin {
        RowOrigin::Log => pipeline.clone(),
        RowOrigin::Backfill if db == Db::Postgres => {
            pipeline.edit("<source>", "<source>, start: {backfill: {order_by: [id]}}")
        }
        RowOrigin::Backfill => pipeline.edit(
            "<source>",
            "id: src1, dsn: '<dsn>', start: {backfill: {order_by: [id]}}",
        ),
        RowOrigin::DeadLetters => pipeline.edit("<routedByValue>.*", "<routedByValue>nothing"),
    });
    if origin == RowOrigin::Backfill {
        insert_rows();
        relay.start();
    } else {
        relay.start_ready();
        insert_rows();
    }
    let count = golden().count();
    if origin == RowOrigin::DeadLetters {
        eventually(DEADLINE, "all events are dead letters", || {
            relay.dead_lettered("poison_message") == count as u64
        });
        relay.stop();
        relay.rewrite(&bed.fill(&pipeline));
        let ended = relay.command(&["dlq", "replay"], &["--all"]);
        assert_eq!(ended.code, 0, "{}", ended.stderr);
    } else {
        relay.wait_published(count as u64);
    }

    let mut reader = bed.kafka.reader(&topics);
    let arrived = Vec::from_iter(reader.exactly(count).iter().map(|record| as_text(&bed, record)));
    for case in &cases {
        for (index, expected) in case.records.iter().enumerate() {
            let found = arrived
                .iter()
                .filter(|record| record.topic == expected.topic)
                .nth(index)
                .expect("a record");
            let [found, expected] = [found, expected].map(|record| case.comparable(index, record.clone()));
            assert_eq!(found, expected, "{origin:?}");
        }
    }
}

#[test]
fn postgres_records_have_debeziums_formats() {
    assert_records_match_debezium(Db::Postgres, RowOrigin::Log);
}

#[test]
fn mysql_records_have_debeziums_formats() {
    assert_records_match_debezium(Db::Mysql, RowOrigin::Log);
}

#[test]
#[ignore = "make test-all"]
fn backfilled_rows_have_debeziums_formats() {
    assert_records_match_debezium(Db::Postgres, RowOrigin::Backfill);
    assert_records_match_debezium(Db::Mysql, RowOrigin::Backfill);
}

#[test]
#[ignore = "make test-all"]
fn replayed_dead_letters_have_debeziums_formats() {
    assert_records_match_debezium(Db::Postgres, RowOrigin::DeadLetters);
}
