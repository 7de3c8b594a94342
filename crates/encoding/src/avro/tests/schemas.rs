//! References, names, defaults, aliases and invalid schemas.

use serde_json::{Value, json};

use super::{AvroEncoder, assert_spellings, compile, decimal, logical, record, without_references};
use crate::{EncoderInput, SchemaDefinition, SchemaReference};

fn with_references(schema: &Value, references: &[(&str, &SchemaDefinition)]) -> SchemaDefinition {
    let references = references.iter().map(|&(name, schema)| SchemaReference {
        name: name.to_owned(),
        schema: schema.clone().into(),
    });
    SchemaDefinition {
        text: schema.to_string(),
        references: references.collect(),
    }
}

fn with_money_reference(schema: &Value) -> SchemaDefinition {
    let money = without_references(&record("shop.Money", &[("cents", json!("long"))]));
    with_references(schema, &[("shop.Money", &money)])
}

#[test]
fn the_bytes_equal_those_of_confluents_serializer() {
    let fields = [
        ("id", json!("long")),
        ("note", json!(["null", "string"])),
        ("total", json!("shop.Money")),
    ];
    let encoder = AvroEncoder::compile(&with_money_reference(&record("Order", &fields))).unwrap();
    let body = encoder.encode(r#"{"id":42,"note":"hi","total":{"cents":9900}}"#);
    assert_eq!(body.unwrap(), [0x54, 0x02, 0x04, 0x68, 0x69, 0xD8, 0x9A, 0x01]);
}

#[test]
fn a_record_name_selects_its_branch_in_a_union_of_references() {
    let names = ["shop.Paid", "shop.Refunded", "bank.Paid"];
    let events = names.map(|name| with_money_reference(&record(name, &[("total", json!("shop.Money"))])));
    let union = with_references(&json!(names), &names.into_iter().zip(&events).collect::<Vec<_>>());
    let input = EncoderInput::Json(br#"{"total": {"cents": 3}}"#);
    let encode = |schema, name| AvroEncoder::compile(schema).unwrap().encode_as(name, input).ok();
    assert_eq!(encode(&union, Some("bank.Paid")).unwrap(), [4, 6]);
    assert_eq!(encode(&union, Some("Refunded")).unwrap(), [2, 6]);
    for name in [None, Some("Paid"), Some("funded"), Some("")] {
        assert_eq!(encode(&union, name), None);
    }
    assert_eq!(encode(&events[0], Some("Paid")).unwrap(), [6]);
    assert_eq!(encode(&events[0], Some("Refunded")), None);
}

#[test]
fn a_short_name_is_looked_up_in_its_namespace_first() {
    let symbols = |name, namespace: Value, list: &[&str]| json!({"type": "enum", "name": name, "namespace": namespace, "symbols": list});
    let schema = record(
        "shop.Order",
        &[
            ("a", symbols("E", json!(""), &["X"])),
            ("b", json!("E")),
            ("c", symbols("E", Value::Null, &["Y", "X"])),
            ("d", json!({"type": "E"})),
            ("e", symbols("shop.E", json!("ignored"), &["Y", "X"])),
        ],
    );
    assert_spellings(
        &schema,
        &[0, 0, 2, 2, 2],
        &[r#"{"a":"X","b":"X","c":"X","d":"X","e":"X"}"#],
        &[],
    );
}

#[test]
fn a_missing_member_gets_its_default_unless_that_is_invalid() {
    let inner = json!({"type": "record", "name": "Inner", "fields": [
        {"name": "a", "type": "int", "default": 1}, {"name": "b", "type": "int", "default": 1}]});
    for (schema, default, bytes) in [
        (json!("bytes"), json!("\0ÿ"), Some(vec![4, 0, 0xFF])),
        (decimal(10, 2), json!("\0"), Some(vec![2, 0])),
        (json!(["long", "int"]), json!(1), Some(vec![0, 2])),
        (json!(["string", "null"]), Value::Null, Some(vec![2])),
        (json!("float"), json!(2), Some(vec![0, 0, 0, 0x40])),
        (logical("int", "date"), json!(1), Some(vec![2])),
        (
            json!({"type": "array", "items": inner}),
            json!([{"b": 2}]),
            Some(vec![2, 2, 4, 0]),
        ),
        (
            json!({"type": "map", "values": "boolean"}),
            json!({"": true}),
            Some(vec![2, 0, 1, 0]),
        ),
        (decimal(10, 2), json!("0.00"), None),
        (decimal(10, 2), json!("AA=="), None),
        (json!("string"), Value::Null, None),
        (json!("int"), json!(3_000_000_000_u32), None),
        (json!("Outer"), json!({}), None),
    ] {
        let mut outer = record("Outer", &[("field", schema)]);
        outer["fields"][0]["default"] = default;
        assert_eq!(compile(&outer).encode("{}").ok(), bytes, "{outer}");
    }
}

#[test]
fn an_alias_fills_its_field_unless_another_field_claims_it() {
    let schema = json!({"type": "record", "name": "R", "fields": [
        {"name": "a", "type": "int", "default": 0, "aliases": ["old-a", "b", "shared"]},
        {"name": "b", "type": "int", "default": 0, "aliases": ["shared"]}]});
    let refused = [r#"{"a": 1, "old-a": 1}"#, r#"{"shared": 1}"#, r#"{"a": null}"#];
    assert_spellings(&schema, &[2, 4], &[r#"{"b": 2, "old-a": 1}"#], &refused);
}

#[test]
fn a_schema_that_debezium_inferred_accepts_the_event_that_it_came_from() {
    let price = record("payload.price", &[("price", json!(["null", "int"]))]);
    assert_spellings(
        &json!(["null", record("payload", &[("price", json!(["null", price]))])]),
        &[2, 2, 2, 6],
        &[r#"{"note": null, "price": {"price": 3, "taxes": [ ]}}"#],
        &[r#"{"note": ""}"#, r#"{"taxes": [1]}"#, r#"{"address": {}}"#],
    );
}

#[test]
fn an_invalid_schema_is_refused_with_the_broken_rule() {
    for (schema, fault) in [
        (
            record("shop.R", &[("a", json!("Money"))]),
            "define the type `shop.Money`",
        ),
        (
            record("R", &[("a", logical("bytes", "decimal"))]),
            "record `R`: field `a`: `precision` is missing",
        ),
        (
            record("R", &[("a", json!("int")), ("a", json!("int"))]),
            "the field `a` occurs twice",
        ),
        (record("R", &[("a", record("R", &[]))]), "two different definitions"),
        (
            json!({"type": "record", "name": "R", "fields": [
                {"name": "a", "type": ["null", "bytes"], "logicalType": "decimal"}]}),
            "field `a`: a decimal's `logicalType`",
        ),
        (decimal(2, 3), "at least its `scale`"),
        (json!(["int", logical("int", "date")]), "branch `int` occurs twice"),
        (json!([["int"]]), "another union"),
        (json!({"type": "fixed", "name": "F", "size": -1}), "`size`"),
        (json!(1), "a type must be"),
    ] {
        let error = AvroEncoder::compile(&without_references(&schema))
            .unwrap_err()
            .to_string();
        assert!(error.contains(fault), "{error}");
    }
}
