//! The test file, the comparison, and `--update`.

use super::Project;
use crate::support::EditText;

const PIPELINE: &str = "
apiVersion: tailpost/v1
kind: Pipeline
metadata: {name: p}
spec:
  source: {type: postgres, config: {dsn: '${DSN}', outbox: {prefixes: [o], tables: [t]}, max_message_bytes: 1024}}
  processors: [{type: outbox, topic: orders, raw_payload: true}]
  sinks:
    - {type: kafka, config: {brokers: '${BROKERS}'}}
    - {type: http, config: {url: 'https://hooks.example/${id}', auth: {type: bearer, token: '${file:/no/token}'}}}
";
const EVENT: &str = r#"{"id": "e", "aggregate_id": 7, "event_type": "paid", "payload": {"n": 1.50}}"#;

fn with_processor(processor: &str) -> String {
    PIPELINE.edit("processors: [", &format!("processors: [{processor}, "))
}

fn test_of_messages(contents: &[&str], expected: &[&str]) -> String {
    let events = contents
        .iter()
        .map(|content| format!("{{message: {{prefix: o, content: '{content}'}}}}"));
    let (events, expected) = (Vec::from_iter(events).join(", "), expected.join("\n    "));
    format!("tests:\n- name: t\n  events: [{events}]\n  expect: |\n    {expected}\n")
}

#[test]
fn the_documented_examples_of_the_test_command_all_exit_0() {
    let blocks = |language| {
        include_str!("../../../docs/test.md")
            .split("```")
            .filter_map(move |block| block.strip_prefix(language))
    };
    let files: Vec<_> = blocks("yaml\n")
        .map(|block| block.strip_prefix("# ").unwrap().split_once('\n').unwrap())
        .collect();
    let project = Project::with_files(&files);
    project.assert_run("test .", 0, &["3 passed, 0 failed"]);
    for command in blocks("sh\n").flat_map(str::lines) {
        project.assert_run(command.strip_prefix("tailpost ").unwrap(), 0, &[]);
    }
}

#[test]
fn each_difference_from_the_expectation_is_shown_and_exits_1() {
    for (expected, shown) in [
        (&[r#"{"value":{"n": 1.5}}"#][..], "value differs at byte 10"),
        (&[r#"{"value":null}"#], "value differs"),
        (&[r#"{"topic":"order"}"#], "found:    orders"),
        (&[r#"{"key":null}"#], "key differs"),
        (&[r#"{"partition":1}"#], "partition differs"),
        (&[r#"{"timestamp_ms":1}"#], "timestamp_ms differs"),
        (&[r#"{"headers":{}}"#], "header `df-event-id` differs"),
        (&["filtered"], "expected: filtered"),
        (&["{}", "{}"], "result 2: is missing"),
        (&[], "--update writes it"),
    ] {
        Project::with_tests(PIPELINE, &test_of_messages(&[EVENT], expected)).assert_run("test .", 1, &["FAIL", shown]);
    }
}

#[test]
fn the_update_flag_rewrites_expected_results_and_keeps_all_other_lines_of_the_test_file() {
    const TESTS: &str = r#"# first comment
tests:
- expect: filtered
  name: wrong
  events:
  - message: {prefix: o, content: "{\"id\": \"\u2028\", \"payload\": [1,\n\"\x7f\"]}"}

# second comment
- name: missing
  events:
  - message: {prefix: o, content: {hex: 00ff}}
  - message:
      prefix: o
      content: |
        [1]
- name: right
  sink: http
  events: [{message: {prefix: o, content: '{"id": "a b", "payload": "${x}"}'}}]
  expect: '{"topic": "https://hooks.example/a%20b", "value": "${x}"}' # third comment
"#;
    for tests in [TESTS.to_owned(), TESTS.replace('\n', "\r\n")] {
        let project = Project::with_tests(PIPELINE, &tests);
        project.assert_run("test --update .", 0, &["1 passed, 0 failed, 2 updated"]);
        project.assert_run("test .", 0, &["3 passed"]);
        let written = project.read_tests();
        let kept = tests.split_inclusive('\n').filter(|line| !line.contains("filtered"));
        for text in kept.chain([
            r#""value_text":"[1]\n""#,
            r#""value_base64":"AP8=""#,
            "0000000000000200-0000000000000200-0",
        ]) {
            assert!(written.contains(text), "no {text:?} in {written}");
        }
    }
}

#[test]
fn the_update_flag_exits_2_and_changes_nothing_for_a_test_in_yaml_flow_style() {
    let tests = "tests: [{name: t, events: [{message: {prefix: o, content: x}}]}]";
    let project = Project::with_tests(PIPELINE, tests);
    project.assert_run("test --update .", 2, &["on its own line"]);
    assert_eq!(project.read_tests(), tests);
}

#[test]
fn the_test_command_reports_events_as_filtered_skipped_dead_lettered_or_halting() {
    let large = "x".repeat(2000);
    let dead_letters = format!("{PIPELINE}  dead_letter: {{type: sqlite, config: {{path: d}}}}\n");
    for (pipeline, expected, code) in [
        (PIPELINE, &["halt: errors.invalid"][..], 0),
        (
            &format!("{PIPELINE}  errors: {{invalid: skip, rejected: skip}}\n"),
            &["skipped: invalid", "skipped: rejected"],
            0,
        ),
        (
            &with_processor("{type: filter, outboxes: true, where: {id: {in: [e]}}}"),
            &["filtered", "halt"],
            0,
        ),
        (
            &dead_letters,
            &["dead letter: poison_message: no field `payload`", "halt: oversized"],
            0,
        ),
        (
            &dead_letters,
            &["dead letter: poison_message: another error", "halt"],
            1,
        ),
        (&dead_letters, &["dead letter: permanent_failure", "halt"], 1),
    ] {
        Project::with_tests(pipeline, &test_of_messages(&["{}", &large], expected)).assert_run("test .", code, &[]);
    }
}

#[test]
fn the_test_command_exits_2_if_a_variable_that_affects_records_has_no_value_in_the_test_file() {
    let pipeline =
        with_processor("{type: mask, rules: [{path: payload.n, action: replace, value: '${file:/no/file}'}]}")
            .edit("topic: orders", "topic: '${env:STAGE}.orders'");
    let tests = test_of_messages(&[EVENT], &[r#"{"topic":"ci.orders","value":{"n": "x"}}"#]);
    Project::with_tests(&pipeline, &tests).assert_run("test .", 2, &["`STAGE`", "/no/file", "in `environment`"]);
    let tests = tests + "environment: {STAGE: ci, 'file:/no/file': x}";
    Project::with_tests(&pipeline, &tests).assert_run("test .", 0, &[]);
}

#[test]
fn the_test_command_reads_schemas_from_a_folder_instead_of_the_registry() {
    let pipeline = with_processor(
        "{type: validate, version: v, schemas: {registry: {url: '${URL}', subject: '${event_type}-value'}}}",
    );
    let events = [&EVENT.replacen('{', r#"{"v": 9, "#, 1), EVENT];
    let tests = test_of_messages(&events, &["{}", "halt: errors.invalid: does not match its schema"]);
    Project::with_tests(&pipeline, &tests).assert_run("test .", 2, &["set `schemas`"]);
    let project = Project::with_files(&[
        ("p.yaml", &pipeline),
        ("p.test.yaml", &(tests + "schemas: s")),
        ("s/paid-value/9.json", "{}"),
        ("s/paid-value/10.json", r#"{"required": ["total"]}"#),
    ]);
    project.assert_run("test .", 0, &[]);
}

#[test]
fn a_mistake_in_a_test_file_is_reported_with_its_line_and_exits_2() {
    for (column_type, row, shown) in [
        ("jsonbb", "c: 1", "`jsonbb` is not known"),
        ("numeric(5,2)", "c: 1", "quote a type that has a comma"),
        ("int", "d: 1", "no column `d`"),
        ("int", "c: x", "expected a whole number"),
        ("numeric", "c: 1.50", "quote it"),
        ("numeric(5)", "c: '1.5'", "no more decimals"),
        ("jsonb", "c: {a: 1}", "put JSON in single quotes"),
        ("jsonb", "c: '[1,]'", "trailing comma"),
        ("timestamp", "c: '2026-01-01T00:00:00+02'", "without a zone"),
    ] {
        let tests = format!(
            "{{tables: {{t: {{columns: {{c: {column_type}}}}}}}, tests: [{{name: t, events: [insert: {{table: t, row: {{{row}}}}}]}}]}}"
        );
        Project::with_tests(PIPELINE, &tests).assert_run("test .", 2, &["p.test.yaml:1:", shown]);
    }
    let misspelt = test_of_messages(&[EVENT], &[r#"{"topik": "a"}"#]);
    Project::with_tests(PIPELINE, &misspelt).assert_run("test .", 2, &["p.test.yaml:4:", "`topik`"]);
}

#[test]
fn a_pipeline_file_named_like_a_test_file_is_still_loaded_as_a_pipeline() {
    let project = Project::with_files(&[("p.test.yaml", PIPELINE)]);
    project.assert_run("validate --no-secrets .", 0, &["pipeline `p` is valid"]);
    project.assert_run("test .", 2, &["no test files"]);
}
