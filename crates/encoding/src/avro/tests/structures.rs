//! Records, maps and unions, and the limits on their depth and cost.

use serde_json::json;

use super::{assert_spellings, compile, decimal, logical, record};

#[test]
fn a_mismatch_names_the_path_and_quotes_no_value() {
    let encoder = compile(&record(
        "Order",
        &[
            ("id", json!("int")),
            ("parts", json!(["null", {"type": "array", "items": "Order"}])),
            ("tags", json!(["null", {"type": "map", "values": "int"}])),
        ],
    ));
    for (json, start) in [
        (
            r#"{"parts": [{"id": 1}, {"id": "secret"}]}"#,
            "at $.parts[1].id: found a string",
        ),
        ("{}", "at $.id: found no member, expected an int"),
        (r#"{"id": 1, "\u0069d": 1}"#, "at $.id: found a second member"),
        (r#"{"id": 1, "a\nb": null}"#, r#"at $["a\nb"]: found an unknown member"#),
        (r#"{"tags": {"secret": null}}"#, "at $.tags.*: found null"),
        (
            r#"{"tags": {"secret": 1, "b": 1, "secret": 2}}"#,
            "at $.tags: found a key that occurs twice",
        ),
        (
            r#"{"tags": 1}"#,
            "at $.tags: found a number, expected one of `null`, `map`",
        ),
        (r#"{"id": 1,}"#, "at $: found invalid JSON (trailing comma"),
        (r#"{"id": 1} secret"#, "at $: found invalid JSON"),
    ] {
        let message = encoder.encode(json).unwrap_err().to_string();
        assert!(message.starts_with(start) && !message.contains("secret"), "{message}");
    }
}

#[test]
fn the_order_of_map_keys_does_not_change_the_bytes() {
    let spellings = [r#"{"a": 1, "b": 2}"#, r#"{"b": 2, "a": 1}"#];
    assert_spellings(
        &json!({"type": "map", "values": "int"}),
        b"\x04\x02a\x02\x02b\x04\0",
        &spellings,
        &[],
    );
}

#[test]
fn a_union_takes_the_same_branch_in_any_order() {
    let narrow = record("Narrow", &[("x", json!("int"))]);
    let wide = record("shop.Wide", &[("x", json!("int")), ("y", json!(["null", "int"]))]);
    for (chosen, other, json) in [
        (json!("int"), json!("long"), "1"),
        (json!("long"), json!("int"), "3000000000"),
        (json!("long"), json!("int"), r#"{"long": 1}"#),
        (json!("long"), json!("double"), "1"),
        (json!("double"), json!("long"), "1.0"),
        (json!("double"), json!("float"), "0.1"),
        (decimal(4, 2), json!("double"), "0.1"),
        (json!("string"), json!("long"), r#""1""#),
        (json!("long"), logical("int", "date"), "1"),
        (
            json!({"type": "enum", "name": "E", "symbols": ["A"]}),
            json!("string"),
            r#""A""#,
        ),
        (wide.clone(), narrow.clone(), r#"{"x": 1, "y": 2}"#),
        (wide, narrow, r#"{"Wide": {"x": 1}}"#),
        (
            json!({"type": "map", "values": "int"}),
            json!("int"),
            r#"{"int": 1, "more": 2}"#,
        ),
        (
            record("next", &[("next", json!(["null", "next"]))]),
            json!("null"),
            r#"{"next": {"next": {}}}"#,
        ),
    ] {
        assert_eq!(compile(&json!([chosen, other])).encode(json).unwrap()[0], 0, "{json}");
        assert_eq!(compile(&json!([other, chosen])).encode(json).unwrap()[0], 2, "{json}");
    }
}

#[test]
fn a_value_with_two_meanings_is_refused() {
    let twins = json!([record("Created", &[]), record("Deleted", &[])]);
    let counts = json!({"type": "map", "values": "int"});
    let nested = json!([
        record("A", &[("x", twins.clone())]),
        record("B", &[("x", counts.clone())])
    ]);
    for (schema, json) in [
        (twins, "{}"),
        (nested, r#"{"x": {}}"#),
        (json!(["int", counts]), r#"{"int": 1}"#),
        (
            json!([logical("int", "date"), logical("long", "timestamp-millis")]),
            "1",
        ),
    ] {
        assert!(
            compile(&schema)
                .encode(json)
                .expect_err(json)
                .found
                .contains("ambiguous"),
            "{json}"
        );
    }
}

#[test]
fn an_ambiguity_inside_a_branch_that_does_not_fit_is_harmless() {
    let twins = json!([record("Created", &[]), record("Deleted", &[])]);
    let schema = json!([
        record("A", &[("x", twins)]),
        record("B", &[("x", json!("Created")), ("y", json!("int"))])
    ]);
    assert_spellings(&schema, &[2, 2], &[r#"{"x": {}, "y": 1}"#], &[]);
}

#[test]
fn nested_unions_are_searched_without_exponential_work_up_to_the_depth_limit() {
    let branch = |name, last| record(name, &[("next", json!(["null", "A", "B"])), (last, json!("null"))]);
    let encoder = compile(&json!([branch("A", "a"), branch("B", "b")]));
    let nested =
        |depth, core, end: &str| encoder.encode(format!("{}{core}{}", r#"{"next":"#.repeat(depth), end.repeat(depth)));
    let end_of_b = r#","b":null}"#;
    assert_eq!(
        nested(100, "null", end_of_b).unwrap(),
        [&[2][..], &[4; 99], &[0]].concat()
    );
    assert_eq!(nested(100, "1", end_of_b).unwrap_err().found, "a number");
    assert!(nested(100, "null", "}").unwrap_err().found.contains("ambiguous"));
    for depth in [101, 20_000] {
        assert_eq!(nested(depth, "null", end_of_b).unwrap_err().found, "deeper nesting");
    }
}

#[test]
fn a_short_event_cannot_grow_without_bound_through_defaults() {
    let mut item = record("Item", &[("text", json!("string"))]);
    item["fields"][0]["default"] = "a".repeat(50_000).into();
    let encoder = compile(&json!({"type": "array", "items": item}));
    let mismatch = encoder
        .encode(json!(vec![json!({}); 2000]).to_string())
        .map(drop)
        .unwrap_err();
    assert!(mismatch.found.contains("too costly"));
}
