//! Processors of type `validate`.

use std::fs;

use crate::pipeline::{
    BrokenRuleAction, OnMissingSchema, RegistrySubjects, SchemaStorage, SequenceConfig, ValidateConfig,
};
use crate::tests::*;

/// A file whose first processor has these keys.
fn file(keys: &str) -> String {
    format!(
        "apiVersion: tailpost/v1\nkind: Pipeline\nmetadata: {{name: a}}\nspec:\n  source: {{type: postgres, config: {{id: s, dsn: \
         host=h, slot: s, publication: p, outbox: {{prefixes: [outbox]}}}}}}\n  processors:\n  - type: validate\n{}\n  - type: \
         outbox\n  sinks: [{{type: kafka, config: {{id: k, brokers: 'h:1', topic: t}}}}]\n",
        keys.lines()
            .map(|line| format!("    {line}"))
            .collect::<Vec<_>>()
            .join("\n")
    )
}

fn validate(loaded: &LoadedPipeline) -> &ValidateConfig {
    let ProcessorConfig::Validate(validate) = &loaded.pipeline.processors[0] else {
        panic!("a validate")
    };
    validate
}

const SCHEMAS: &str = "schemas: {folder: src/schema/tests/schemas}";

#[test]
fn every_key_of_a_validate_processor_is_read() {
    let keys = format!(
        "id: contracts\ntables: [outbox]\n{SCHEMAS}\nevent_type: meta.kind\nversion: meta.version\ndefault_version: '2'\npayload: \
         doc\non_missing_schema: allow\nrequire:\n- {{event_types: ['order.*', paid], paths: [$.customer.id, 'items[*].sku']}}\n- \
         {{paths: [kind]}}\nrequire_fields: [idempotency_key, meta.care_label]"
    );
    let all = loaded(&file(&keys));
    let found = validate(&all);
    let path = |text: &str| text.split('.').map(str::to_owned).collect::<Vec<_>>();
    assert_eq!((found.id.as_str(), found.tables.len()), ("contracts", 1));
    assert_eq!((&found.event_type, &found.payload), (&path("meta.kind"), &path("doc")));
    let schemas = found.schemas.as_ref().unwrap();
    let SchemaStorage::Folder(known) = &schemas.place else {
        panic!("a directory")
    };
    assert!(known.find("order.created", "1.0.0").is_some());
    assert_eq!(
        (&schemas.version, schemas.default_version.as_str()),
        (&Some(path("meta.version")), "2")
    );
    assert_eq!(schemas.on_missing, OnMissingSchema::Allow);
    let requirements: Vec<_> = found
        .require
        .iter()
        .map(|requirement| {
            let types = requirement.event_types.as_ref();
            let types = types.map(|types| {
                types
                    .iter()
                    .map(|pattern| pattern.as_str().to_owned())
                    .collect::<Vec<_>>()
            });
            let paths: Vec<_> = requirement.paths.iter().map(ToString::to_string).collect();
            (types, paths.join(" "))
        })
        .collect();
    let types = vec!["order.*".to_owned(), "paid".to_owned()];
    assert_eq!(
        requirements,
        [
            (Some(types), "customer.id items[*].sku".to_owned()),
            (None, "kind".to_owned())
        ]
    );
    assert_eq!(found.require_fields, [path("idempotency_key"), path("meta.care_label")]);

    let min = loaded(&file(SCHEMAS));
    let found = validate(&min);
    assert_eq!(
        (found.id.as_str(), &found.event_type, &found.payload),
        ("validate", &path("event_type"), &path("payload"))
    );
    let schemas = found.schemas.as_ref().unwrap();
    assert_eq!((&schemas.version, schemas.default_version.as_str()), (&None, "1.0.0"));
    assert_eq!(schemas.on_missing, OnMissingSchema::Reject);
}

#[test]
fn every_key_of_a_sequence_rule_is_read() {
    let path = |text: &str| vec![text.to_owned()];
    let all = loaded(&file(
        "sequence: {field: meta.no, per: [kind, id], on_repeat: ignore, on_gap: halt, on_backwards: warn, max_aggregates: 5}",
    ));
    let expected = SequenceConfig {
        field: vec!["meta".to_owned(), "no".to_owned()],
        per: vec![path("kind"), path("id")],
        on_repeat: BrokenRuleAction::Ignore,
        on_gap: BrokenRuleAction::Halt,
        on_backwards: BrokenRuleAction::Warn,
        max_aggregates: 5,
    };
    assert_eq!(validate(&all).sequence, Some(expected));
    let min = loaded(&file("sequence: {field: no}"));
    let expected = SequenceConfig {
        field: path("no"),
        per: vec![path("aggregate_id")],
        on_repeat: BrokenRuleAction::Warn,
        on_gap: BrokenRuleAction::Warn,
        on_backwards: BrokenRuleAction::Warn,
        max_aggregates: 100_000,
    };
    assert_eq!(validate(&min).sequence, Some(expected));
}

#[test]
fn every_key_of_a_schema_registry_is_read() {
    let all = loaded(&file(
        "schemas:\n  registry:\n    url: https://registry.example/api\n    subject: ${event_type}-value\n    auth: {type: basic, \
         username: u, password: p}\n    tls: {ca: ca.pem}\ndefault_version: '3'",
    ));
    let schemas = validate(&all).schemas.as_ref().unwrap();
    let SchemaStorage::Registry(RegistrySubjects { registry, subject }) = &schemas.place else {
        panic!("a registry")
    };
    assert_eq!(registry.url.as_str(), "https://registry.example/api");
    assert_eq!(subject.as_ref().unwrap().to_string(), "${event_type}-value");
    assert!(registry.auth.is_some() && registry.tls.root_cert.is_some());
    assert_eq!(schemas.default_version, "3");

    let min = loaded(&file("schemas: {registry: {url: 'http://registry:8081'}}"));
    let schemas = validate(&min).schemas.as_ref().unwrap();
    let SchemaStorage::Registry(RegistrySubjects { registry, subject }) = &schemas.place else {
        panic!("a registry")
    };
    assert!(subject.is_none() && registry.auth.is_none());
    assert_eq!(schemas.default_version, "latest");
}

#[test]
fn invalid_validate_settings_are_refused_at_their_key() {
    for (keys, expected) in [
        (
            "id: a",
            "processors[0]: the processor has no rule and would accept every event: expected `schemas`, `require`, `require_fields`, `sequence` or `unique`",
        ),
        (
            "require_fields: []",
            ".require_fields: expected at least one item, found an empty list",
        ),
        ("require_fields: ['a..b']", ".require_fields[0]: invalid field name"),
        ("require: []", ".require: expected at least one item"),
        ("require: [{event_types: [a]}]", ".require[0].paths: missing key"),
        (
            "require: [{event_types: [], paths: [a]}]",
            ".require[0].event_types: expected at least one pattern",
        ),
        ("require: [{paths: ['a[x]']}]", ".require[0].paths[0]: expected a path"),
        (
            "require_fields: [a]\nversion: b",
            ".version: has no effect without `schemas`",
        ),
        (
            "require_fields: [a]\nevent_type: b",
            ".event_type: has no effect without `schemas` or `require`",
        ),
        (
            "require: [{paths: [a]}]\ndefault_version: b",
            ".default_version: has no effect without `schemas`",
        ),
        (
            "require: [{paths: [a]}]\non_missing_schema: allow",
            ".on_missing_schema: has no effect",
        ),
        (
            "schemas: {}",
            ".schemas: the location of the schemas is missing: expected `folder` or `registry`",
        ),
        (
            "schemas: {subject: orders}",
            ".schemas.subject: needs a valid `spec.schema_registry`",
        ),
        (
            "schemas: {folder: none}",
            ".schemas.folder: `none` cannot be read: no such file or directory",
        ),
        (
            "schemas: {folder: src/key}",
            ".schemas.folder: `src/key` contains no schema",
        ),
        (
            "schemas: {folder: src/schema/tests/schemas, registry: {url: 'http://r:8081'}}",
            ".schemas.registry: clashes with `folder`: set only one of",
        ),
        ("unique: {}", ".unique.key: missing key: expected a list of the fields"),
        (
            "unique: {key: [k], on_conflict: dead_letter}",
            ".unique.on_conflict: `dead_letter` needs a store for dead letters",
        ),
        (
            "sequence: {}",
            ".sequence.field: missing key: expected the name of the field with",
        ),
        (
            "sequence: {field: a, per: []}",
            ".sequence.per: expected at least one item, found an empty list",
        ),
        (
            "sequence: {field: a, on_gap: skip}",
            ".sequence.on_gap: expected `ignore`, `warn`, `dead_letter` or `halt`, found `skip`",
        ),
        (
            "sequence: {field: a, on_repeat: dead_letter}",
            ".sequence.on_repeat: `dead_letter` needs a store for dead letters",
        ),
        (
            "sequence: {field: a, max_aggregates: 0}",
            ".sequence.max_aggregates: expected a whole number from 1 to 10000000, found 0",
        ),
        (
            "schemas: {registry: {}}",
            ".schemas.registry.url: missing key: expected an http or https URL",
        ),
        (
            "schemas: {registry: {url: 'registry:8081'}}",
            ".registry.url: expected an http or https URL, found `registry:8081`",
        ),
        (
            "schemas: {registry: {url: 'http://u:p@registry'}}",
            ".registry.url: the URL contains credentials: use `auth` instead",
        ),
        (
            "schemas: {registry: {url: 'http://r', auth: {type: digest}}}",
            ".registry.auth.type: ",
        ),
        (
            "schemas: {registry: {url: 'http://r', cache: 5}}",
            ".registry.cache: unknown key",
        ),
        (
            "schemas: {registry: {url: 'http://r'}}\ndefault_version: 1.0.0",
            ".default_version: expected a whole number, 1 or more, or `latest`, found `1.0.0`",
        ),
    ] {
        let lines = violations(&file(keys));
        assert!(lines.iter().any(|line| line.contains(expected)), "{keys}: {lines:#?}");
    }
}

#[test]
fn schemas_load_relative_to_the_pipeline_file_and_each_invalid_schema_is_reported() {
    let folder = tempfile::tempdir().unwrap();
    let schemas = folder.path().join("schemas/order.created");
    fs::create_dir_all(&schemas).unwrap();
    let path = folder.path().join("a.yaml");
    fs::write(&path, file("schemas: {folder: schemas}")).unwrap();
    fs::write(schemas.join("1.0.0.json"), "{}").unwrap();
    assert!(load(&path, &environment()).is_ok());
    fs::write(schemas.join("1.0.1.json"), "{").unwrap();
    fs::write(schemas.join("1.0.2.json"), r#"{"type": "objekt"}"#).unwrap();
    let err = load(&path, &environment()).unwrap_err();
    let lines: Vec<String> = err.violations.iter().map(ToString::to_string).collect();
    assert_eq!(lines.len(), 2, "{lines:#?}");
    for (line, parts) in lines.iter().zip([
        [
            "a.yaml:8:23: spec.processors[0].schemas.folder: `",
            "order.created/1.0.1.json` is not valid JSON: ",
        ],
        [
            "a.yaml:8:23: spec.processors[0].schemas.folder: `",
            "order.created/1.0.2.json` is not a valid JSON Schema, at `/type`: ",
        ],
    ]) {
        assert!(parts.iter().all(|part| line.contains(part)), "{line}");
    }
}
