//! A payload that would multiply in memory is refused at a limit, and any other large one passes.

use proptest::prelude::*;
use serde_json::{Value, json};
use tailpost_config::syntax::path::PathStep;

use super::sample::{failed, published};
use super::yaml_pipelines::{KAFKA, ONE_TABLE, load, row};
use crate::error::ProcessErrorKind;
use crate::{ProcessError, ProcessOutcome, ProcessorChain};

const OUTBOX: &str = "{type: outbox, raw_payload: true}";

fn process(processors: &str, payload: &str) -> Result<ProcessOutcome, ProcessError> {
    let pipeline = load(ONE_TABLE, processors, KAFKA).unwrap();
    ProcessorChain::new(&pipeline).process(row(&format!("id=1 aggregate_id=k payload={payload}")))
}

fn list(count: usize, item: impl Fn(usize) -> String) -> String {
    format!(r#"{{"items":[{}]}}"#, Vec::from_iter((0..count).map(item)).join(","))
}

#[test]
fn a_payload_that_would_multiply_is_rejected_with_the_limit() {
    let hash = "{type: mask, rules: [{path: 'payload.items[*]', action: hash, key: a key of sixteen bytes}]}";
    let replace = format!(
        "{{type: mask, rules: [{{path: 'payload.items[*]', action: replace, value: {}}}]}}",
        "x".repeat(999)
    );
    for (processors, payload, limit) in [
        (
            "{type: outbox, raw_payload: true, payload_as: expanded}".to_owned(),
            list(20_000, |n| format!(r#"{{"sku{n}":1}}"#)),
            "twice its size plus 16 MiB",
        ),
        (
            format!("{replace}, {OUTBOX}"),
            list(20_000, |_| "1".into()),
            "twice its size plus 16 MiB",
        ),
        (
            "{type: outbox, raw_payload: true, columns: {headers: payload}}".to_owned(),
            list(500_000, |_| r#"["a","b"]"#.into()),
            "4 MiB of headers",
        ),
    ] {
        let (kind, text) = failed(process(&processors, &payload));
        assert!(kind == ProcessErrorKind::Rejected && text.contains(limit), "{text}");
    }
    published(process(&format!("{hash}, {OUTBOX}"), &list(1000, |_| "1".into())));
}

#[test]
fn require_takes_a_payload_of_any_width_and_depth() {
    let processors = format!("{{type: validate, require: [{{paths: ['items[*].a']}}]}}, {OUTBOX}");
    let deep = format!(r#"{{"a":{}{}}}"#, "[".repeat(1000), "]".repeat(1000));
    published(process(&processors, &list(200_000, |_| r#"{"a":1}"#.into())));
    published(process(&processors, &list(1, |_| deep.clone())));
    let (_, text) = failed(process(&processors, r#"{"items":[{"a":1}]"#));
    assert!(text.contains("ends too early"), "{text}");
}

fn is_missing_or_null(value: &Value, steps: &[PathStep]) -> bool {
    let Some((step, rest)) = steps.split_first() else {
        return value.is_null();
    };
    match step {
        PathStep::Member(name) => value.get(name).is_none_or(|value| is_missing_or_null(value, rest)),
        PathStep::Item(index) => value.get(index).is_none_or(|value| is_missing_or_null(value, rest)),
        PathStep::EveryItem => value
            .as_array()
            .is_none_or(|items| items.iter().any(|value| is_missing_or_null(value, rest))),
    }
}

fn document() -> impl Strategy<Value = Value> {
    let leaf = prop::sample::select(vec![json!(null), json!(1), json!("x")]);
    leaf.prop_recursive(4, 32, 3, |value| {
        prop_oneof![
            prop::collection::vec(value.clone(), 0..3).prop_map(Value::from),
            prop::collection::btree_map("[ab]", value, 0..3).prop_map(|members| json!(members)),
        ]
    })
}

proptest! {
    #[test]
    fn require_names_the_paths_that_the_tree_lacks(
        inside in document(),
        paths in prop::collection::btree_set(r"a(\.[ab]|\[[01*]\]){0,3}", 1..5),
    ) {
        let (payload, listed) = (json!({"a": inside}), Vec::from_iter(&paths));
        let processors = format!("{{type: validate, require: [{{paths: {listed:?}}}]}}, {OUTBOX}");
        let pipeline = load(ONE_TABLE, &processors, KAFKA).unwrap();
        let tailpost_config::ProcessorConfig::Validate(validate) = &pipeline.processors[0] else { panic!() };
        let said = process(&processors, &payload.to_string()).err().map(|error| error.to_string()).unwrap_or_default();
        for path in &validate.require[0].paths {
            prop_assert_eq!(said.contains(&format!("`{path}`")), is_missing_or_null(&payload, path.steps()), "{}", said);
        }
    }
}
