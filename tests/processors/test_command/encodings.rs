//! A directory stands in for the schema registry of an encoding.

use super::Project;

const PIPELINE: &str = r#"
apiVersion: tailpost/v1
kind: Pipeline
metadata: {name: p}
spec:
  source: {type: postgres, config: {dsn: '${DSN}', outbox: {prefixes: [o]}}}
  schema_registry: {url: '${REGISTRY}', folder: s}
  processors:
    - {type: validate, schemas: {subject: rules}}
    - {type: outbox, topic: orders, raw_payload: true}
  sinks:
    - {type: kafka, config: {brokers: '${BROKERS}', encoding: avro, key_encoding: {type: avro, schema: '"string"'}}}
"#;
const TESTS: &str = r#"
tests:
- name: t
  events:
  - message: {prefix: o, content: '{"aggregate_id": 7, "payload": ["EUR"]}'}
  - message: {prefix: o, content: '{"aggregate_id": 7, "payload": ["DM"]}'}
  expect: |
    {"key":"7","value":["EUR"],"encoding":{"subject":"orders-value","version":2,"id":55}}
    halt: errors.invalid: $[0]
"#;

fn project_with(file: &str, text: &str) -> Project {
    Project::with_files(&[
        ("p.yaml", PIPELINE),
        ("p.test.yaml", TESTS),
        ("s/rules/1.json", r#"{"type": "array"}"#),
        (
            "s/shop/currency/1.avsc",
            r#"{"type": "enum", "name": "Currency", "symbols": ["EUR"]}"#,
        ),
        ("s/orders-value/2.avsc", r#"{"type": "array", "items": "Currency"}"#),
        (
            "s/orders-value/2.references.json",
            r#"[{"name": "Currency", "subject": "shop/currency", "version": 1}]"#,
        ),
        (file, text),
    ])
}

#[test]
fn the_expectation_of_an_encoded_record_is_its_json_with_the_subject_and_version() {
    project_with("s/orders-value/1.avsc", r#""int""#).assert_run("test .", 0, &[]);
    let project = project_with("s/orders-value/10.avsc", r#"{"type": "array", "items": "string"}"#);
    project.assert_run("test .", 1, &["encoding differs"]);
    project.assert_run("test --update .", 0, &[]);
    let expected =
        r#""value":["DM"],"encoding":{"subject":"orders-value","version":10},"key_encoding":{"subject":"orders-key"}}"#;
    assert!(project.read_tests().contains(expected), "{}", project.read_tests());
    project.assert_run("test .", 0, &[]);
}

#[test]
fn a_broken_file_in_the_schema_folder_is_named_and_exits_2() {
    for (file, text, expected) in [
        ("s/unused/1.proto", "message {", "1.proto` is not"),
        ("s/orders-value/2.json", "{}", "has the same version as another file"),
        ("s/orders-value/2.references.json", "{}", "is not a list"),
    ] {
        project_with(file, text).assert_run("test .", 2, &[expected]);
    }
}
