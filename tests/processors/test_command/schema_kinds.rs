//! Schemas that the manual promises to accept. A unit test of the encoder would skip the steps that read them.

use super::Project;
use crate::support::EditText;

const PIPELINE: &str = r#"
apiVersion: tailpost/v1
kind: Pipeline
metadata: {name: p}
spec:
  source: {type: postgres, config: {dsn: '${DSN}', outbox: {prefixes: [o]}}}
  schema_registry: {url: '${REGISTRY}', folder: s}
  processors: [{type: outbox, topic: t, raw_payload: true}]
  sinks: [{type: kafka, config: {brokers: '${BROKERS}', encoding: FORMAT}}]
"#;

struct Case {
    name: &'static str,
    format: &'static str,
    files: &'static [(&'static str, &'static str)],
    /// Each payload, with its line in `expect`. Only the last one may halt.
    events: &'static [(&'static str, &'static str)],
}

const CASES: &[Case] = &[
    Case {
        name: "import_with_only_an_enum",
        format: "protobuf",
        files: &[
            (
                "s/t-value/1.proto",
                r#"syntax = "proto3"; import "m.proto"; message O { E e = 1; }"#,
            ),
            ("s/m/1.proto", r#"syntax = "proto3"; enum E { A = 0; }"#),
            (
                "s/t-value/1.references.json",
                r#"[{"name": "m.proto", "subject": "m", "version": 1}]"#,
            ),
        ],
        events: &[
            (r#"{"e": "A"}"#, r#"{"topic":"t"}"#),
            (r#"{"e": 5}"#, "halt: errors.invalid: $.e"),
        ],
    },
    Case {
        name: "import_with_only_options",
        format: "protobuf",
        files: &[
            (
                "s/t-value/1.proto",
                r#"syntax = "proto3"; import "m.proto"; message O { int32 a = 1 [(min) = 5]; }"#,
            ),
            (
                "s/m/1.proto",
                r#"syntax = "proto3"; import "google/protobuf/descriptor.proto";
                extend google.protobuf.FieldOptions { int32 min = 5000; }"#,
            ),
            (
                "s/t-value/1.references.json",
                r#"[{"name": "m.proto", "subject": "m", "version": 1}]"#,
            ),
        ],
        events: &[(r#"{"a": 1}"#, r#"{"topic":"t"}"#)],
    },
    Case {
        name: "reference_without_its_own_draft",
        format: "json_schema",
        files: &[
            (
                "s/t-value/1.json",
                r##"{"$schema": "http://json-schema.org/draft-04/schema#", "items": {"$ref": "m.json"}}"##,
            ),
            ("s/m/1.json", r#"{"minimum": 0, "exclusiveMinimum": true}"#),
            (
                "s/t-value/1.references.json",
                r#"[{"name": "m.json", "subject": "m", "version": 1}]"#,
            ),
        ],
        events: &[("[1]", r#"{"topic":"t"}"#), ("[0]", "halt: errors.invalid: $[0]")],
    },
    Case {
        name: "sole_public_import",
        format: "protobuf",
        files: &[
            ("s/t-value/1.proto", r#"syntax = "proto3"; import public "m.proto";"#),
            ("s/m/1.proto", r#"syntax = "proto3"; message M { int32 a = 1; }"#),
            (
                "s/t-value/1.references.json",
                r#"[{"name": "m.proto", "subject": "m", "version": 1}]"#,
            ),
        ],
        events: &[
            (r#"{"a": 1}"#, r#"{"topic":"t"}"#),
            (r#"{"b": 1}"#, "halt: errors.invalid: $.b"),
        ],
    },
    Case {
        name: "descriptor_in_base64",
        format: "protobuf",
        files: &[(
            "s/t-value/1.proto",
            "CgdvLnByb3RvEgRzaG9wIg4KAU8SCQoBYRgBIAEoBWIGcHJvdG8z",
        )],
        events: &[
            (r#"{"a": 1}"#, r#"{"topic":"t"}"#),
            (r#"{"b": 1}"#, "halt: errors.invalid: $.b"),
        ],
    },
    Case {
        name: "schema_that_debezium_inferred",
        format: "avro",
        files: &[(
            "s/t-value/1.avsc",
            r#"{"type": "record", "name": "payload", "fields": []}"#,
        )],
        events: &[
            (r#"{"x": null, "y": []}"#, r#"{"topic":"t"}"#),
            (r#"{"x": 1}"#, "halt: errors.invalid: $.x"),
        ],
    },
    Case {
        name: "invalid_default",
        format: "avro",
        files: &[(
            "s/t-value/1.avsc",
            r#"{"type": "record", "name": "R", "fields": [{"name": "a", "type": "int", "default": "x"}]}"#,
        )],
        events: &[(r#"{"a": 1}"#, r#"{"topic":"t"}"#), ("{}", "halt: errors.invalid: $.a")],
    },
];

#[test]
fn each_documented_kind_of_schema_works_through_the_binary() {
    for case in CASES {
        let pipeline = PIPELINE.edit("FORMAT", case.format);
        let (mut events, mut expected) = (String::new(), String::new());
        for (payload, line) in case.events {
            events.push_str(&format!(
                "  - message: {{prefix: o, content: '{{\"payload\": {payload}}}'}}\n"
            ));
            expected.push_str(&format!("    {line}\n"));
        }
        let tests = format!("pipeline: p.yaml\ntests:\n- name: t\n  events:\n{events}  expect: |\n{expected}");
        let test_file = format!("{}.test.yaml", case.name);
        let mut files = vec![("p.yaml", pipeline.as_str()), (test_file.as_str(), tests.as_str())];
        files.extend_from_slice(case.files);
        println!("case: {}", case.name);
        Project::with_files(&files).assert_run("test .", 0, &["1 passed, 0 failed"]);
    }
}
