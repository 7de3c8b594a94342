//! The same events give the same records in `tailpost test`, and in `tailpost run` on a real database.

use std::fmt::Write as _;

use regex::Regex;
use serde_json::json;

use super::Project;
use crate::support::{Bed, Db, EditText, over_each};

const PIPELINE: &str = "
apiVersion: tailpost/v1
kind: Pipeline
metadata: {name: <name>}
spec:
  source:
    type: <type>
    config: {<source>, outbox: {tables: [<schema>.sent, <schema>.bus]<prefixes>}, tables: [<schema>.typed, <schema>.whole]}
  processors:
    - {type: mask, tables: [<schema>.sent], rules: [{path: payload.b, action: hash, key: 0123456789abcdef}]}
    - {type: outbox, tables: [<schema>.bus], layout: nservicebus}
    - {type: outbox, topic: '${event_type}', raw_payload: true}
  sinks:
    - {type: file, config: {id: native, path: <folder>/native}}
    - {type: file, config: {id: debezium, path: <folder>/debezium, envelope: debezium}}
  errors: {invalid: skip}
";

const JSON: &str = r#"{"total":99.00,"b":"x","é":[1e2,-0.0,-0,1.5E-7,18446744073709551615,1e30,{},[]],"aa":"\u00e9\/\n\u001f\b","b":"y","B":null}"#;
const UUID: &str = "A0EEBC999C0B4EF8BB6D6BB9BD380A11";

/// Types with values that the server prints in another form.
fn typed_values(db: Db) -> Vec<(&'static str, &'static str)> {
    let mut values = vec![
        ("bigint", "+007"),
        ("boolean", "1"),
        ("decimal(10,3)", "-.5"),
        ("decimal", "1.20e2"),
        ("char(5)", "é  "),
        ("varchar(9)", " a\"b "),
        ("json", JSON),
        ("date", "2026-01-31"),
        ("time(3)", "01:02:03.40"),
        ("time", "01:02"),
        ("timestamp(4)", "2026-01-31T01:02:03.50"),
    ];
    for number in [
        "0",
        "0.10",
        "1234567",
        "1e14",
        "1e15",
        "-0.0001",
        "0.00001234",
        "3.141592653589793",
    ] {
        values.extend(["real", "float", "double precision"].map(|name| (name, number)));
    }
    match db {
        Db::Postgres => values.extend([
            ("jsonb", JSON),
            ("bytea", "\\x00fF"),
            ("bytea", "text"),
            ("uuid", UUID),
            ("float8", "NaN"),
            ("numeric", "1.500"),
            ("timestamptz", "2026-01-01T01:00:00.120+05:30"),
            ("timestamp(0) with time zone", "2026-01-01"),
        ]),
        _ => values.extend([
            ("binary(4)", "ab"),
            ("blob", "text"),
            ("datetime", "2026-01-31"),
            ("datetime(6)", "2026-01-31 01:02:03.5"),
            ("enum('a','b')", "b"),
            ("int(5) unsigned zerofill", "7"),
            ("year", "2026"),
            ("bit(10)", "258"),
        ]),
    }
    values.extend((db == Db::Mariadb).then_some(("uuid", UUID)));
    values
}

/// The same tables and changes as SQL and as parts of a test file.
#[derive(Default)]
struct Scenario {
    ddl: Vec<String>,
    statements: Vec<String>,
    tables: String,
    events: String,
}

impl Scenario {
    fn add_change(&mut self, statement: &str, event: &str) {
        self.statements.push(statement.to_owned());
        writeln!(self.events, "  - {event}").unwrap();
    }

    /// Adds a table with the key `id`. One row is inserted, updated twice and deleted. A column is its name, type and value.
    fn add_table_with_changes(&mut self, table: &str, identity: &str, columns: &[(String, &str, &str)]) {
        let list = |item: &dyn Fn(&str, &str, &str) -> String| {
            Vec::from_iter(columns.iter().map(|(name, kind, value)| item(name, kind, value))).join(", ")
        };
        let definitions = list(&|name, kind, _| format!("{name} {kind} NULL"));
        self.ddl.push(format!(
            "CREATE TABLE {table} (id int PRIMARY KEY, note text, {definitions})"
        ));
        let types = list(&|name, kind, _| format!("{name}: \"{kind}\""));
        let keys = format!("primary_key: [id], replica_identity: {identity}");
        writeln!(
            self.tables,
            "  {table}: {{columns: {{id: int, note: text, {types}}}, {keys}}}"
        )
        .unwrap();
        let values = list(&|_, kind, value| {
            if kind.starts_with("bit") {
                value.to_owned()
            } else {
                format!("'{value}'")
            }
        });
        let cells = list(&|name, _, value| format!("{name}: '{value}'"));
        for (statement, operation, row, set) in [
            (
                format!("INSERT INTO {table} VALUES (1, NULL, {values})"),
                "insert",
                "id: 1",
                "",
            ),
            (
                format!("UPDATE {table} SET note = 'x'"),
                "update",
                "id: 1",
                "set: {note: x}",
            ),
            (
                format!("UPDATE {table} SET id = 2"),
                "update",
                "id: 1, note: x",
                "set: {id: 2}",
            ),
            (
                format!("DELETE FROM {table} WHERE id = 2"),
                "delete",
                "id: 2, note: x",
                "",
            ),
        ] {
            self.add_change(
                &statement,
                &format!("{operation}: {{table: {table}, row: {{{row}, {cells}}}, {set}}}"),
            );
        }
        self.add_change(&format!("TRUNCATE {table}"), &format!("truncate: {{table: {table}}}"));
    }

    fn for_database(db: Db) -> Self {
        let mut scenario = Self::default();
        let (json, binary) = if db == Db::Postgres {
            ("jsonb", "bytea")
        } else {
            ("json", "binary(16)")
        };
        let typed = typed_values(db)
            .into_iter()
            .zip(0..)
            .map(|((kind, value), number)| (format!("c{number}"), kind, value));
        scenario.add_table_with_changes("typed", "default", &Vec::from_iter(typed));
        let outbox = [
            ("aggregate_id".into(), binary, "42"),
            ("event_type".into(), "text", "paid"),
            ("payload".into(), json, JSON),
        ];
        for table in ["sent", "unlisted"] {
            scenario.add_table_with_changes(table, "default", &outbox);
        }
        scenario.add_table_with_changes("whole", "full", &outbox);
        let operations = ["a", "b"]
            .map(|id| json!({"MessageId": id, "Body": "e30=", "Headers": {}, "Options": {"EventType": "Shop.Paid"}}));
        scenario.add_table_with_changes(
            "bus",
            "default",
            &[("operations".into(), json, &json!(operations).to_string())],
        );
        if db == Db::Postgres {
            scenario.ddl.push("ALTER TABLE whole REPLICA IDENTITY FULL".to_owned());
            let event = format!(r#"{{"event_type": "placed", "payload": {JSON}}}"#);
            for (prefix, content) in [
                ("outbox", event.as_str()),
                ("other", &event),
                ("outbox", "{}"),
                ("outbox", "not JSON"),
            ] {
                scenario.add_change(
                    &format!("SELECT pg_logical_emit_message(true, '{prefix}', '{content}')"),
                    &format!("message: {{prefix: {prefix}, content: '{content}'}}"),
                );
            }
        }
        scenario
    }
}

/// The records among these lines, without the values that come from the commit time and the position.
fn records_without_positions(lines: &str) -> Vec<String> {
    let varying = r#"("(?:timestamp_ms|ts_.s|lsn|txId|tx_id|xid|sequence|server_id|gtid|file|pos)":)(?:\d+|"(?:[^"\\]|\\.)*")|[0-9A-F]{16}-[0-9A-F]{16}|[0-9a-f:-]{5,}/"#;
    let varying = Regex::new(varying).unwrap();
    let records = lines.lines().map(str::trim).filter(|line| line.starts_with('{'));
    records
        .map(|line| varying.replace_all(line, "$1").into_owned())
        .collect()
}

over_each!(the_test_command_predicts_the_same_records_that_a_real_run_publishes: postgres, mysql, mariadb);
fn the_test_command_predicts_the_same_records_that_a_real_run_publishes(db: Db) {
    let (bed, folder) = (Bed::new(db), tempfile::tempdir().unwrap());
    let Scenario {
        ddl,
        statements,
        tables,
        events,
    } = Scenario::for_database(db);
    let (prefixes, settings, record_count) = match db {
        Db::Postgres => (", prefixes: [outbox]", "SET TimeZone = UTC", 15),
        _ => ("", "SET time_zone = '+00:00', sql_mode = 'NO_BACKSLASH_ESCAPES'", 13),
    };
    let pipeline = PIPELINE
        .edit("<prefixes>", prefixes)
        .edit("<folder>", folder.path().to_str().unwrap());
    let (mut app, mut relay) = (bed.app(), bed.relay(&pipeline));
    app.run(settings);
    ddl.iter().for_each(|statement| app.run(statement));
    relay.run_once();
    statements.iter().for_each(|statement| app.run(statement));
    relay.run_once();

    for sink in ["native", "debezium"] {
        let head = format!("database: {}\nmariadb: {}", bed.name, db == Db::Mariadb);
        let tests = format!("{head}\ntables:\n{tables}tests:\n- name: all\n  sink: {sink}\n  events:\n{events}");
        let project = Project::with_tests(&bed.fill(&pipeline), &tests);
        project.assert_run("test --update .", 0, &[]);
        let predicted = records_without_positions(&project.read_tests());
        let published = records_without_positions(&std::fs::read_to_string(folder.path().join(sink)).unwrap());
        for (predicted, published) in predicted.iter().zip(&published) {
            assert!(predicted == published, "\ntest: {predicted}\nrun:  {published}");
        }
        assert_eq!([predicted.len(), published.len()], [record_count; 2]);
    }
}
