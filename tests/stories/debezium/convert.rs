//! Converts realistic Debezium connectors, checks the pipeline file and the report, and runs the pipeline.
//!
//! The connectors are in `tests/data/convert`, each with its expected pipeline file and report: `NAME.pipeline.yaml` and
//! `NAME.report.txt`. After an intended change, `TAILPOST_TEST_ACCEPT=1` rewrites these files. Read them before you
//! commit them.

use std::path::{Path, PathBuf};
use std::{env, fs};

use crate::support::beds::mysql::MysqlBed;
use crate::support::beds::topics::Plot;
use crate::support::cli::{Ended, tailpost, tailpost_reading};
use crate::support::mysql::Flavor;
use crate::support::relay::Relay;
use crate::support::{EditText, TestBed};

/// A connector of `tests/data/convert`.
struct Sample {
    file: &'static str,
    worker: Option<&'static str>,
    /// The exit code: 0, or 1 if manual work remains.
    code: i32,
    /// The connector's database, or the schema of its tables.
    home: &'static str,
    ddl: &'static [&'static str],
    inserts: &'static [&'static str],
    records: &'static [Expected],
}

/// A record that a sample's pipeline publishes.
struct Expected {
    topic: &'static str,
    key: Option<&'static str>,
    /// If the text ends with `…`, only the beginning is compared.
    value: Option<&'static str>,
    headers: &'static [(&'static str, &'static str)],
}

const ID: &str = "00000000-0000-4000-8000-000000000001";

/// The environment variables that the pipeline files use.
const VARIABLES: [&str; 10] = [
    "MONGODB_PASSWORD",
    "DATABASE_PASSWORD",
    "DATABASE_USER",
    "DB_PASSWORD",
    "DB_USER",
    "MYSQL_PASSWORD",
    "KAFKA_BROKERS",
    "KAFKA_API_SECRET",
    "SASL_JAAS_CONFIG_PASSWORD",
    "OUTBOX_TABLE",
];

fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data/convert")
}

/// Converts a sample, and compares the output with the expected files. Returns the pipeline file's text.
fn converted(sample: &Sample) -> String {
    let path = |name: &str| folder().join(name);
    let mut arguments = vec!["convert".into(), "debezium".into(), path(sample.file)];
    if let Some(worker) = sample.worker {
        arguments.extend(["--worker".into(), path(worker)]);
    }
    let Ended {
        code,
        stdout: pipeline,
        stderr: report,
    } = tailpost(arguments);
    let stem = sample.file.split('.').next().unwrap();
    for (end, text) in [("pipeline.yaml", &pipeline), ("report.txt", &report)] {
        let kept = path(&format!("{stem}.{end}"));
        if env::var_os("TAILPOST_TEST_ACCEPT").is_some() {
            fs::write(&kept, text).unwrap();
        }
        let expected = fs::read_to_string(&kept).unwrap_or_default();
        assert_eq!(*text, expected, "{}", kept.display());
    }
    assert_eq!(code, sample.code, "{report}");
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("pipeline.yaml");
    fs::write(&file, &pipeline).unwrap();
    let validated = VARIABLES
        .iter()
        .fold(
            assert_cmd::Command::new(env!("CARGO_BIN_EXE_tailpost")),
            |mut command, name| {
                command.env(
                    name,
                    if name.ends_with("BROKERS") {
                        "kafka:9092"
                    } else {
                        "public.x"
                    },
                );
                command
            },
        )
        .arg("validate")
        .arg(&file)
        .output()
        .unwrap();
    let told = String::from_utf8_lossy(&validated.stderr);
    assert!(validated.status.success(), "{told}\n{pipeline}");
    pipeline
}

/// Adapts the pipeline file to the test's servers. Only addresses and names change.
fn moved(sample: &Sample, pipeline: &str) -> String {
    let mut text = String::new();
    for line in pipeline.lines() {
        let trimmed = line.trim_start();
        let indent = &line[..line.len() - trimmed.len()];
        let (key, value) = trimmed.split_once(':').unwrap_or((trimmed, ""));
        let value = value.split("  # ").next().unwrap_or_default().trim();
        let own = match key {
            "dsn" => "'<dsn>'".to_owned(),
            "slot" => "<slot>".to_owned(),
            "publication" => "<publication>".to_owned(),
            "brokers" => "'<brokers>'".to_owned(),
            "server_id" => continue,
            "replacement" | "topic" => format!("'<name>.{}'", value.trim_matches('\'')),
            "tables" => value.edit(&format!("{}.", sample.home), "<schema>."),
            // The test's broker needs no login.
            "client_conf" => break,
            _ => {
                text.extend([line, "\n"]);
                continue;
            }
        };
        text.push_str(&format!("{indent}{key}: {own}\n"));
    }
    text
}

fn assert_published(plot: &Plot, mut relay: Relay, sample: &Sample, write: impl FnOnce()) {
    let mut topics: Vec<&str> = sample.records.iter().map(|record| record.topic).collect();
    topics.dedup();
    for topic in &topics {
        plot.kafka.create_topic(&plot.topic(topic), 4, &[]);
    }
    relay.start();
    relay.wait_ready();
    write();
    relay.wait_published(sample.records.len() as u64);
    let mut reader = plot.reader(&topics);
    let records = reader.exactly(sample.records.len());
    for expected in sample.records {
        let topic = plot.topic(expected.topic);
        let found = records
            .iter()
            .find(|record| record.topic == topic && record.key_text() == expected.key)
            .unwrap_or_else(|| panic!("{topic}, key {:?}: {records:?}", expected.key));
        match expected.value.and_then(|value| value.strip_suffix('…')) {
            Some(beginning) => {
                let value = found.value_text().unwrap_or_default();
                assert!(value.starts_with(beginning), "{topic}: {value}");
            }
            None => assert_eq!(found.value_text(), expected.value, "{topic}"),
        }
        for (name, value) in expected.headers {
            assert_eq!(found.header(name), Some(*value), "{topic}: {name}");
        }
    }
}

fn runs_on_postgres(sample: &Sample) {
    let pipeline = moved(sample, &converted(sample)).edit_if_present("<schema>.", &format!("{}.", sample.home));
    let bed = TestBed::new();
    let run = |statements: &[&str]| {
        let mut app = bed.app();
        for statement in statements {
            app.batch_execute(&statement.edit_if_present("<id>", ID))
                .unwrap_or_else(|error| panic!("{statement}: {error:?}"));
        }
    };
    if sample.home != "public" {
        run(&[&format!("CREATE SCHEMA {}", sample.home)]);
    }
    run(sample.ddl);
    let relay = bed.relay(&pipeline);
    assert_published(&bed, relay, sample, || run(sample.inserts));
}

fn runs_on_mysql(flavor: Flavor, sample: &Sample) {
    let bed = MysqlBed::new(flavor);
    // Read only new events: the shared server's log is long.
    let pipeline =
        moved(sample, &converted(sample)).edit_first("      outbox:\n", "      start: <start>\n      outbox:\n");
    let run = |statements: &[&str]| {
        let mut app = bed.app();
        for statement in statements {
            app.query_drop(statement.edit_if_present("<id>", ID))
                .unwrap_or_else(|error| panic!("{statement}: {error:?}"));
        }
    };
    run(sample.ddl);
    let relay = bed.relay(&pipeline);
    assert_published(&bed, relay, sample, || run(sample.inserts));
}

#[test]
fn a_connector_with_columns_in_headers_converts_and_runs() {
    runs_on_postgres(&Sample {
        file: "postgres-connect.json",
        worker: Some("worker.properties"),
        code: 0,
        home: "public",
        ddl: &["CREATE TABLE outbox (id uuid PRIMARY KEY, aggregatetype text, aggregateid text, type text, payload jsonb, tenant text,
                created_at timestamp)"],
        inserts: &[
            r#"INSERT INTO outbox VALUES ('<id>', 'order', '42', 'Created', '{"a": 1}', NULL, '2026-01-02 03:04:05')"#,
            "DELETE FROM outbox",
        ],
        records: &[Expected {
            topic: "outbox.event.order",
            key: Some("42"),
            value: Some(r#"{"a": 1}"#),
            headers: &[("id", ID), ("eventType", "Created")],
        }],
    });
}

#[test]
fn a_connector_that_routes_logical_messages_by_predicate_converts_and_runs() {
    runs_on_postgres(&Sample {
        file: "postgres-messages.json",
        worker: None,
        code: 1,
        home: "public",
        ddl: &[],
        inserts: &[r#"SELECT pg_logical_emit_message(true, 'outbox',
                '{"id": "<id>", "aggregate_type": "order", "aggregate_id": 42, "type": "Created", "payload": "{\"a\": 1}"}')"#],
        records: &[Expected {
            topic: "events.order",
            key: Some("42"),
            value: Some(r#"{"a": 1}"#),
            headers: &[("id", ID)],
        }],
    });
}

#[test]
fn a_connector_with_an_expanded_payload_and_custom_columns_converts_and_runs() {
    runs_on_postgres(&Sample {
        file: "postgres-expanded.json",
        worker: Some("worker.properties"),
        code: 0,
        home: "billing",
        ddl: &[
            "CREATE TABLE billing.event_outbox (event_id uuid PRIMARY KEY, kind text, customer_id bigint, body text)",
        ],
        inserts: &[
            r#"INSERT INTO billing.event_outbox VALUES ('<id>', 'invoice.paid', 7, '{"a": null, "n": 1.50, "e": []}')"#,
        ],
        records: &[Expected {
            topic: "billing.invoice.paid.v1",
            key: Some("7"),
            value: Some(r#"{"a":null,"n":1.5}"#),
            headers: &[("id", ID)],
        }],
    });
}

#[test]
fn a_managed_connector_with_re2_syntax_converts_and_runs() {
    runs_on_postgres(&Sample {
        file: "postgres-cloud.json",
        worker: None,
        code: 0,
        home: "public",
        ddl: &[
            "CREATE TABLE outbox_orders (id uuid PRIMARY KEY, aggregatetype text, aggregateid text, type text, payload text)",
            "CREATE TABLE outbox_payments (id uuid PRIMARY KEY, aggregatetype text, aggregateid text, type text, payload text)",
        ],
        inserts: &[
            "INSERT INTO outbox_orders VALUES ('<id>', 'order', '1', 'T', 'x')",
            "INSERT INTO outbox_payments VALUES ('<id>', 'payment', '2', 'T', ' ')",
        ],
        records: &[
            Expected {
                topic: "order.events",
                key: Some("1"),
                value: Some("x"),
                headers: &[("id", ID)],
            },
            Expected {
                topic: "payment.events",
                key: Some("2"),
                value: None,
                headers: &[("id", ID)],
            },
        ],
    });
}

#[test]
fn a_debezium_server_config_with_json_headers_converts_and_runs() {
    runs_on_postgres(&Sample {
        file: "postgres-server.properties",
        worker: None,
        code: 0,
        home: "stock",
        ddl: &["CREATE TABLE stock.outbox (id uuid PRIMARY KEY, aggregatetype text, aggregateid text, type text, payload jsonb,
                tenant text, part int, created_at timestamp)"],
        inserts: &[r#"INSERT INTO stock.outbox VALUES ('<id>', 'item', '9', 'T', '{"a": 1}', 'acme', 3, now())"#],
        records: &[Expected {
            topic: "outbox.event.item",
            key: Some("9"),
            value: Some(r#""{\"a\": 1}""#),
            headers: &[("id", "\"00000000-0000-4000-8000-000000000001\""), ("tenant", "\"acme\"")],
        }],
    });
}

#[test]
fn a_connector_with_an_outbox_and_an_ordinary_table_converts_and_runs() {
    runs_on_postgres(&Sample {
        file: "postgres-strimzi.yaml",
        worker: None,
        code: 0,
        home: "public",
        ddl: &[
            "CREATE TABLE customer (id int PRIMARY KEY, name text)",
            "CREATE TABLE outbox (id uuid PRIMARY KEY, aggregatetype text, aggregateid text, type text, payload jsonb)",
        ],
        inserts: &[
            // Skipped by default.
            "TRUNCATE customer",
            "INSERT INTO customer VALUES (5, 'x')",
            r#"INSERT INTO outbox VALUES ('<id>', 'customer', '5', 'Named', '{"n": "x"}')"#,
        ],
        records: &[
            Expected {
                topic: "outbox.event.customer",
                key: Some("\"5\""),
                value: Some(r#"{"payload":"{\"n\": \"x\"}","eventType":"Named"}"#),
                headers: &[("id", ID)],
            },
            Expected {
                topic: "crm.public.customer",
                key: Some(r#"{"id":5}"#),
                value: Some(r#"{"before":null,"after":{"id":5,"name":"x"},…"#),
                headers: &[],
            },
        ],
    });
}

#[test]
fn mysql_connector_with_unknown_options_converts_with_exit_1_and_runs() {
    runs_on_mysql(
        Flavor::Mysql,
        &Sample {
            file: "mysql-connect.json",
            worker: Some("worker.properties"),
            code: 1,
            home: "shop",
            ddl: &["CREATE TABLE outbox_event (id char(36) PRIMARY KEY, aggregatetype varchar(255), aggregateid varchar(255),
                    type varchar(255), payload json, shard int, occurred_at datetime(3)) ENGINE = BLACKHOLE"],
            inserts: &[r#"INSERT INTO outbox_event VALUES ('<id>', 'cart', '3', 'Paid', '{"b": 1, "a": [1, 2]}', 2, now(3))"#],
            records: &[Expected {
                topic: "shop.events.cart",
                key: Some("3"),
                value: Some(r#"{"a":[1,2],"b":1}"#),
                headers: &[("id", ID), ("eventType", "Paid")],
            }],
        },
    );
}

#[test]
fn old_standalone_worker_properties_convert_with_exit_1_and_run() {
    runs_on_mysql(
        Flavor::Mysql,
        &Sample {
            file: "mysql-standalone.properties",
            worker: None,
            code: 1,
            home: "inventory",
            ddl: &[
                "CREATE TABLE outbox_table (id int)",
                "DROP TABLE outbox",
                "CREATE TABLE outbox (id char(36) PRIMARY KEY,
                    aggregate_type varchar(255), aggregate_id varchar(255), payload varchar(255))",
            ],
            inserts: &["INSERT INTO outbox VALUES ('<id>', 'item', 'a', '{}')"],
            records: &[Expected {
                topic: "inventory.item",
                key: Some(r#"{"schema":{"type":"string","optional":true},"payload":"a"}"#),
                value: Some(r#"{"schema":{"type":"string","optional":true},"payload":"{}"}"#),
                headers: &[("id", ID)],
            }],
        },
    );
}

#[test]
fn a_mariadb_connector_with_two_routers_converts_with_exit_1_and_runs() {
    runs_on_mysql(
        Flavor::Mariadb,
        &Sample {
            file: "mariadb-connect.json",
            worker: None,
            code: 1,
            home: "ledger",
            ddl: &[
                "CREATE TABLE entry_outbox (id char(36) PRIMARY KEY, aggregatetype varchar(255), aggregateid varchar(255),
                 type varchar(255), payload blob, shard int)",
                "CREATE TABLE audit_outbox (id char(36) PRIMARY KEY, area varchar(255), subject bigint, data blob)",
            ],
            inserts: &[
                "INSERT INTO entry_outbox VALUES ('<id>', 'debit', 'k', 'T', 'one', 3)",
                "INSERT INTO audit_outbox VALUES ('<id>', 'any', 12, 'two')",
            ],
            records: &[
                Expected {
                    topic: "ledger.entry.debit",
                    key: Some("\"k\""),
                    value: Some("one"),
                    headers: &[("id", ID)],
                },
                Expected {
                    topic: "ledger.audit",
                    key: Some("12"),
                    value: Some("two"),
                    headers: &[("id", ID)],
                },
            ],
        },
    );
}

#[test]
fn a_debezium_server_config_with_tracing_and_a_topic_regex_converts_and_runs() {
    runs_on_mysql(
        Flavor::Mysql,
        &Sample {
            file: "mysql-server.properties",
            worker: None,
            code: 0,
            home: "fleet",
            ddl: &[
                "DROP TABLE outbox",
                "CREATE TABLE outbox_trips (id char(36) PRIMARY KEY, aggregatetype varchar(255),
                    aggregateid varchar(255), type varchar(255), payload text, tracingspancontext varchar(255))",
            ],
            inserts: &[
                r#"INSERT INTO outbox_trips VALUES ('<id>', 'trip_started', '8', 'T', '{"n": 1, "x": null}',
                        'traceparent=00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01\n')"#,
            ],
            records: &[Expected {
                topic: "fleet.trip",
                key: Some("\"8\""),
                value: Some(r#"{"n":1}"#),
                headers: &[(
                    "traceparent",
                    "\"00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01\"",
                )],
            }],
        },
    );
}

mod without_servers {
    use super::*;

    #[test]
    fn convert_exits_2_and_names_the_reason_for_an_unusable_connector() {
        let cases = [
            ("{", "JSON"),
            ("{}", "`connector.class`"),
            (
                r#"{"connector.class": "io.debezium.connector.oracle.OracleConnector"}"#,
                "OracleConnector",
            ),
            (
                r#"{"connector.class": "io.debezium.connector.mysql.MySqlConnector"}"#,
                "event router",
            ),
            (r#"{"connector.class": ["a"]}"#, "`connector.class`"),
        ];
        for (text, told) in cases {
            let ended = tailpost_reading(text, ["convert", "debezium", "-"]);
            assert_eq!(ended.code, 2, "{text}");
            assert!(ended.stderr.contains(told), "{text}: {}", ended.stderr);
            assert_eq!(ended.stdout, "", "{text}");
        }
        assert_eq!(tailpost(["convert", "debezium", "no-such-file"]).code, 2);
    }

    #[test]
    fn convert_exits_2_for_an_input_file_over_16_mib_instead_of_truncating_it() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("connector.properties");
        let comment = format!("#{}\n", "x".repeat(16 * 1024 * 1024));
        fs::write(&file, comment + "transforms.outbox.route.by.field=late\n").unwrap();
        let ended = tailpost(["convert".as_ref(), "debezium".as_ref(), file.as_path()]);
        assert_eq!(ended.code, 2);
        assert!(ended.stderr.contains("more than 16777216 bytes"), "{}", ended.stderr);
    }

    #[test]
    fn convert_never_overwrites_its_output_and_check_reports_differences() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("orders.yaml");
        let connector = self::folder().join("postgres-connect.json");
        let worker = self::folder().join("worker.properties");
        let run = |more: [&Path; 2]| {
            let first: [&Path; 5] = [
                "convert".as_ref(),
                "debezium".as_ref(),
                &connector,
                "--worker".as_ref(),
                &worker,
            ];
            tailpost(first.into_iter().chain(more))
        };
        assert_eq!(run(["--output".as_ref(), &file]).code, 0);
        let again = run(["--output".as_ref(), &file]);
        assert_eq!(again.code, 2, "{}", again.stderr);
        assert!(again.stderr.contains("the file already exists"), "{}", again.stderr);
        let nowhere = run(["--output".as_ref(), "/nonexistent/x.yaml".as_ref()]);
        assert_eq!(nowhere.code, 2, "{}", nowhere.stderr);
        assert!(!nowhere.stderr.contains("already exists"), "{}", nowhere.stderr);
        assert_eq!(run(["--check".as_ref(), &file]).code, 0);
        let text = fs::read_to_string(&file)
            .unwrap()
            .edit("slot: orders_outbox", "slot: other");
        fs::write(&file, text).unwrap();
        let checked = run(["--check".as_ref(), &file]);
        assert_eq!(checked.code, 1, "{}", checked.stderr);
        assert!(
            checked
                .stdout
                .contains(r#"spec.source.config.slot: "other", expected "orders_outbox""#),
            "{}",
            checked.stdout
        );
    }
}

/// `migration` compares the records of such a file with those of the real connector.
#[test]
fn a_mongodb_connector_converts_to_a_valid_file() {
    converted(&Sample {
        file: "mongodb-connect.json",
        worker: Some("worker.properties"),
        code: 0,
        home: "shop",
        ddl: &[],
        inserts: &[],
        records: &[],
    });
}
