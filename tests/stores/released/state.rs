//! The state that a released version stored can be read in full, and its pipeline continues from there.

use std::fs;

use rdkafka::ClientConfig;
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use serde_json::Value;

use super::{FIRST, RELEASES, Release, SECOND, json};
use crate::support::beds::topics::Plot;
use crate::support::cli::tailpost;
use crate::support::faults::disk_copy::copy_folder;
use crate::support::mysql::binlog::{Binlog, purge_all};
use crate::support::relay::Relay;
use crate::support::{DEADLINE, EditText, TestBed, eventually, variable};

/// One directory of `state/`, with the servers and topics of a test.
struct Stored<'a> {
    release: Release,
    folder: String,
    name: String,
    plot: &'a Plot,
    relay: Relay,
}

impl<'a> Stored<'a> {
    fn copy(release: Release, kind: &str, plot: &'a Plot, dsn: &str) -> Self {
        let folder = format!("state/{kind}");
        let pipeline = release.text(&format!("{folder}/pipeline.yaml"));
        let name = json(&pipeline)["metadata"]["name"].as_str().unwrap().to_owned();
        let pipeline = pipeline
            .edit_if_present("${MONGODB_DSN}", "${DSN}")
            .edit("${DSN}", dsn)
            .edit("127.0.0.1:39092", &variable("TAILPOST_TEST_KAFKA"))
            .edit_if_present("\"released\"", &format!("\"{}\"", plot.name))
            .edit(&format!("{name}.events"), &plot.events())
            .edit_if_present(&format!("{name}-"), &plot.topic(""));
        let relay = Relay::new(&name, &pipeline);
        copy_folder(&release.sample(&folder).join("state"), &relay.state_dir());
        Self {
            release,
            folder,
            name,
            plot,
            relay,
        }
    }

    fn text(&self, file: &str) -> String {
        self.release.text(&format!("{}/{file}", self.folder))
    }

    fn verify_audit_log(&self) -> String {
        let verified = tailpost([
            "audit",
            "verify",
            self.relay.state_dir().join("audit.jsonl").to_str().unwrap(),
        ]);
        assert_eq!(verified.code, 0, "{verified:?}");
        verified.stdout
    }

    fn assert_opens(&self) {
        let mut said = json(&self.text("said.json"));
        // Only versions before 0.5.0 read this field, so it is no longer kept.
        if let Some(Value::Object(server)) = said.pointer_mut("/position/position/mongodb/server") {
            server.remove("value_rules");
        }
        let shown = json(&self.relay.command(&["position", "show"], &["--json"]).stdout);
        assert_eq!(shown["position"], said["position"]["position"]);
        let dead_letter = json(&self.relay.command(&["dlq", "export"], &[]).stdout);
        for (field, value) in json(said["letters"].as_str().unwrap()).as_object().unwrap() {
            assert_eq!(&dead_letter[field], value, "{field}");
        }
        assert!(
            self.verify_audit_log()
                .ends_with(said["ledger"].as_str().unwrap().trim_start_matches("state"))
        );
    }

    /// The log must have [`NEXT_EVENTS`] after the stored position.
    fn assert_goes_on(&mut self) {
        self.relay.start_ready();
        self.relay.wait_settled(3);
        assert_eq!(self.plot.values(2), ["4", "5"]);
        assert_eq!(
            self.relay.metric("tailpost_sequence_faults_total", &[("kind", "gap")]),
            1.0,
            "the stored numbers are known"
        );
        assert_eq!(
            self.relay
                .count_log("cannot read the file with the furthest delivered position"),
            0
        );
        for release in RELEASES {
            let [metrics, status] =
                ["metrics.txt", "status.json"].map(|file| release.text(&format!("{}/{file}", self.folder)));
            eventually(DEADLINE, &format!("the metrics of {release:?}"), || {
                self.has_metrics(&metrics)
            });
            eventually(DEADLINE, &format!("the status fields of {release:?}"), || {
                has_fields(&json(&status), &self.relay.status())
            });
        }
        self.relay.stop();
        assert!(self.verify_audit_log().contains("13 lines in order"));
        self.assert_replays();
    }

    /// The stored dead letter lacks its event type, and so does the last of [`NEXT_EVENTS`].
    fn assert_replays(&mut self) {
        let replay = |relay: &Relay, options: &[&str]| {
            relay.command(&["dlq", "replay"], &[&["--event-id", "bad"], options].concat())
        };
        let invalid = replay(&self.relay, &[]);
        assert!(
            invalid.code == 1 && invalid.stdout.contains("`strict` found no text"),
            "{invalid:?}"
        );
        let pipeline = fs::read_to_string(self.relay.pipeline_file()).unwrap();
        self.relay
            .rewrite(&pipeline.edit("\"strict\": true", "\"strict\": false"));
        for options in [&[][..], &["--again", "--as-is", "--to", &self.plot.events()]] {
            let replayed = replay(&self.relay, options);
            assert_eq!(replayed.code, 0, "{replayed:?}");
        }
        let mut reader = self.plot.committed_reader(&["events"]);
        let [.., processed, as_is] = reader.exactly(4) else {
            unreachable!()
        };
        assert_eq!(
            (
                processed.key_text(),
                processed.header("df-event-id"),
                processed.value_text()
            ),
            (Some("o9"), Some("bad"), Some(r#"{"n": 9}"#))
        );
        assert_eq!(processed.headers[..3], as_is.headers[..3]);
        assert!(as_is.value_text().unwrap().contains("\"bad\""));
    }

    fn has_metrics(&self, released: &str) -> bool {
        let page = self.relay.get("/metrics").unwrap().body;
        released.lines().all(|metric| {
            let (name, labels) = metric.split_once('{').unwrap();
            page.lines().any(|line| {
                line.starts_with(&format!("{name}{{"))
                    && labels.split(',').all(|label| line.contains(&format!("{label}=")))
            })
        })
    }

    fn produce(&self, topic: &str, records: &str) {
        let producer: BaseProducer = ClientConfig::new()
            .set("bootstrap.servers", variable("TAILPOST_TEST_KAFKA"))
            .set("enable.idempotence", "true")
            .create()
            .unwrap();
        let topic = self.plot.topic(topic);
        for record in json(records).as_array().unwrap() {
            let headers = record["headers"]
                .as_array()
                .unwrap()
                .iter()
                .fold(OwnedHeaders::new(), |all, header| {
                    all.insert(Header {
                        key: header[0].as_str().unwrap(),
                        value: header[1]["text"].as_str(),
                    })
                });
            let [key, value] = ["key", "value"].map(|part| record[part]["text"].as_str().unwrap());
            producer
                .send(
                    BaseRecord::to(&topic)
                        .key(key)
                        .payload(value)
                        .headers(headers)
                        .timestamp(record["timestamp"].as_i64().unwrap()),
                )
                .unwrap();
        }
        producer.flush(DEADLINE).unwrap();
    }
}

fn has_fields(old: &Value, new: &Value) -> bool {
    match old {
        Value::Object(old) => old
            .iter()
            // The changelog names these fields as removed.
            .filter(|(key, _)| *key != "open_after_give_up")
            .filter(|(key, _)| {
                !(old.contains_key("in_flight_records") && ["producers", "warning"].contains(&key.as_str()))
            })
            .all(|(key, old)| new.get(key).is_some_and(|new| has_fields(old, new))),
        Value::Array(old) => old.iter().enumerate().all(|(index, old)| has_fields(old, &new[index])),
        _ => true,
    }
}

/// The stored sequence numbers are 3, so the second event shows a gap. The third event becomes a dead letter.
const NEXT_EVENTS: &str = "INSERT INTO outbox VALUES ('Order', 'o0', 'Placed', 4, 4), ('Order', 'o1', 'Placed', 5, 5), ('Order', 'o2', NULL, 4, 0)";
const OUTBOX: &str =
    "CREATE TABLE outbox (aggregate_type TEXT, aggregate_id TEXT, event_type TEXT, seq INT, payload INT)";

#[test]
fn the_state_folders_of_all_releases_open_whole() {
    let bed = TestBed::new();
    for (kind, server) in [
        ("postgres-table", "TAILPOST_TEST_PG_URL"),
        ("postgres-marks", "TAILPOST_TEST_PG_URL"),
        ("mysql", "TAILPOST_TEST_MYSQL_URL"),
        ("mariadb", "TAILPOST_TEST_MARIADB_URL"),
        ("mongodb", "TAILPOST_TEST_MONGODB_URL"),
    ] {
        for release in Release::all_with(&format!("state/{kind}")) {
            Stored::copy(release, kind, &bed, &variable(server)).assert_opens();
        }
    }
}

/// The rows of the sample's pending marks. Their status has no default.
const MARKED_OUTBOX: &str = r#"
CREATE TABLE outbox (number bigint PRIMARY KEY, id text, aggregate_type text, aggregate_id text, event_type text, seq int,
    payload text, status text, sent_at timestamptz, last_error text);
INSERT INTO outbox SELECT n + 1, 'e' || n, 'Order', 'o' || n % 3, 'Placed', 1, '{"n": ' || n || '}', 'OPEN' FROM generate_series(0, 8) n;
INSERT INTO outbox VALUES (10, 'bad', 'Order', 'o9', NULL, 1, '{"n": 9}', 'OPEN')"#;

#[test]
fn the_pending_marks_of_earlier_releases_are_written() {
    for release in Release::all_with("state/postgres-marks") {
        let bed = TestBed::new();
        let mut stored = Stored::copy(release, "postgres-marks", &bed, &bed.postgres.url);
        bed.run(MARKED_OUTBOX);
        let state = stored.relay.state_dir();
        for entry in fs::read_dir(&state)
            .unwrap()
            .flatten()
            .filter(|entry| entry.path().is_file())
        {
            fs::remove_file(entry.path()).unwrap();
        }
        let file = fs::read_to_string(stored.relay.pipeline_file()).unwrap();
        stored
            .relay
            .rewrite(&file.edit("\"refill\": true", "\"existing_rows\": \"skip\""));
        stored.relay.run_once();
        let statuses = "SELECT string_agg(DISTINCT status, ' ' ORDER BY status) FROM outbox";
        assert_eq!(
            bed.admin().query_one(statuses, &[]).unwrap().get::<_, String>(0),
            "DEAD SENT"
        );
    }
}

/// The statements in `restore` make the server look as if it was restored to the stored position.
fn with_binlog(release: Release, binlog: Binlog, restore: &str) {
    let (bed, _server) = binlog.own();
    let mut stored = Stored::copy(release, bed.flavor().name(), &bed, &bed.database.mysql.url);
    stored.assert_opens();
    bed.run(&format!("CREATE DATABASE released; USE released; {OUTBOX}; {restore}"));
    if release != FIRST {
        // The checkpoint knows its binlog file, so that file must be gone and not replaced.
        purge_all(&bed);
    }
    bed.run(&format!("USE released; {NEXT_EVENTS}"));
    stored.assert_goes_on();
}

#[test]
fn a_mysql_pipeline_resumes_from_the_state_of_earlier_releases() {
    for (release, gtids) in [
        (FIRST, "85677f91-ffdd-11f1-9add-02fc00000001:1-18"),
        (SECOND, "51f75cd9-0161-11f2-8b4b-02fc00000001:1-10"),
    ] {
        let restore = format!("RESET BINARY LOGS AND GTIDS; SET GLOBAL gtid_purged = '{gtids}'");
        with_binlog(release, Binlog::Gtids, &restore);
    }
}

#[test]
fn a_mariadb_pipeline_resumes_from_the_state_of_earlier_releases() {
    for (release, gtid) in [(FIRST, "0-1-15"), (SECOND, "0-1-3")] {
        let restore = format!("RESET MASTER; SET GLOBAL gtid_binlog_state = '{gtid}'");
        with_binlog(release, Binlog::Mariadb, &restore);
    }
}

/// No server can take the sample's system identifier. So this creates a slot, writes the next events, and replaces the
/// sample's identifier and LSNs with the server's. It returns the same replacement as a function, for the checkpoint.
fn move_to_postgres(stored: &Stored<'_>, bed: &TestBed) -> impl Fn(&str) -> String + use<> {
    bed.run(&format!("{OUTBOX}; {NEXT_EVENTS}"));
    bed.admin()
        .batch_execute(&format!("CREATE PUBLICATION {}", bed.name))
        .unwrap();
    let slot = bed.admin().query_one("SELECT system_identifier::text, lsn::text FROM pg_control_system(), pg_create_logical_replication_slot($1, 'pgoutput')", &[&bed.name]).unwrap();
    bed.run("SELECT pg_logical_emit_message(true, 'outbox', to_json(outbox)::text) FROM outbox");
    let old = json(&stored.text("said.json"))["position"]["position"]["postgres"].take();
    let moved = move |text: &str| {
        text.edit(&old["system_identifier"].to_string(), slot.get(0))
            .edit(old["base"].as_str().unwrap(), slot.get(1))
            .edit_if_present(old["last_event_end"].as_str().unwrap(), slot.get(1))
    };
    let numbers = rusqlite::Connection::open(
        stored
            .relay
            .state_dir()
            .join(format!("{}.sequences.sqlite", stored.name)),
    )
    .unwrap();
    let position: String = numbers
        .query_row("SELECT position FROM marks", [], |row| row.get(0))
        .unwrap();
    numbers
        .execute("UPDATE marks SET position = ?1", [moved(&position)])
        .unwrap();
    moved
}

#[test]
fn a_postgres_pipeline_resumes_from_the_state_of_earlier_releases() {
    RELEASES.into_iter().for_each(with_postgres);
}

fn with_postgres(release: Release) {
    let bed = TestBed::new();
    let mut stored = Stored::copy(release, "postgres", &bed, &bed.fill("<dsn>"));
    stored.assert_opens();
    if !release.can_change_server() {
        return;
    }
    let moved = move_to_postgres(&stored, &bed);
    fs::write(
        stored.relay.checkpoint_file(),
        moved(&stored.text("state/released-pg.json")),
    )
    .unwrap();
    stored.assert_goes_on();
}

#[test]
fn a_pipeline_resumes_from_the_kafka_state_of_earlier_releases() {
    RELEASES.into_iter().for_each(with_kafka);
}

fn with_kafka(release: Release) {
    let bed = TestBed::new();
    let mut stored = Stored::copy(release, "kafka", &bed, &bed.fill("<dsn>"));
    for (topic, policy) in [("checkpoints", "compact"), ("dead", "delete")] {
        // The records keep their times, whatever this machine's clock says.
        bed.kafka.create_topic(
            &bed.topic(topic),
            1,
            &[
                ("cleanup.policy", policy),
                ("retention.ms", "-1"),
                ("message.timestamp.after.max.ms", &i64::MAX.to_string()),
            ],
        );
        stored.produce(topic, &stored.text(&format!("{topic}.json")));
    }
    stored.assert_opens();
    if !release.can_change_server() {
        return;
    }
    let moved = move_to_postgres(&stored, &bed);
    stored.produce("checkpoints", &moved(&stored.text("checkpoints.json")));
    stored.assert_goes_on();
}
