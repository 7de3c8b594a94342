//! Each encoder on payloads that are wide, deep and long.

use super::FeatureRow;
use super::payloads::{SHAPES, measure_shape};
use super::subject::outbox;
use crate::bench::Bench;
use crate::error::BenchError;
use crate::postgres::Postgres;
use crate::servers::OwnServer;
use crate::shapes::encoding::register_schema;

const AVRO_ITEM: &str = r#"{"type": "record", "name": "Item", "fields": [{"name": "n", "type": "int", "default": 0},
    {"name": "sku", "type": ["null", "string"]}, {"name": "a", "type": ["null", "int", "Item"]}]}"#;
const AVRO_MAP: &str = r#"{"type": "map", "values": "long"}"#;
const PROTOBUF_KEYS: &str = "type: protobuf, message: Order";

/// The type of one item in Avro and in Protobuf, for each of [`SHAPES`]. No Avro type fits lists of any depth.
const ITEM_TYPES: [(Option<&str>, &str); SHAPES.len()] = [
    (Some(r#""string""#), "string"),
    (Some(r#"["null", "double"]"#), "double"),
    (Some(AVRO_ITEM), "Item"),
    (Some(AVRO_MAP), "google.protobuf.Struct"),
    (Some(AVRO_MAP), "google.protobuf.Struct"),
    (None, "google.protobuf.ListValue"),
    (Some(AVRO_ITEM), "Item"),
];

fn avro_schema(item: &str) -> String {
    // The fields are in another order than the members, so the encoder must move their bytes.
    format!(
        r#"{{"type": "record", "name": "Order", "fields": [{{"name": "items", "type": {{"type": "array", "items": {item}}}}},
        {{"name": "id", "type": "long"}}]}}"#
    )
}

fn protobuf_schema(items: &str) -> String {
    format!(
        r#"syntax = "proto3"; import "google/protobuf/struct.proto"; message Order {{ {items} items = 1; int64 id = 2; }}
        message Item {{ int32 n = 1; string sku = 2; Item a = 3; }}"#
    )
}

pub fn measure(bench: &Bench, server: &Postgres, row: &mut FeatureRow<'_>) -> Result<(), BenchError> {
    let registry = OwnServer::start("registry@bench", &[])?;
    let more = format!(
        "errors: {{invalid: skip}}\n  schema_registry: {{url: '{}'}}",
        registry.address()
    );
    for (shape, (avro, protobuf)) in SHAPES.into_iter().zip(ITEM_TYPES) {
        let [typed, untyped] = [&format!("repeated {protobuf}"), "google.protobuf.Value"].map(protobuf_schema);
        let json = r#"{"required": ["id"], "properties": {"items": {"items": {"not": {"type": "null"}}}}}"#;
        let encoders = [
            ("Avro", "type: avro", "AVRO", avro.map(avro_schema)),
            ("Protobuf", PROTOBUF_KEYS, "PROTOBUF", Some(typed)),
            ("Protobuf's `Value`", PROTOBUF_KEYS, "PROTOBUF", Some(untyped)),
            ("JSON Schema", "type: json_schema", "JSON", Some(json.to_owned())),
        ];
        let mut pipelines = Vec::new();
        for (name, keys, type_in_registry, schema) in encoders {
            let (Some(schema), subject) = (schema, bench.unique_name()) else {
                continue;
            };
            register_schema(&registry, &subject, type_in_registry, &schema)?;
            let sink =
                format!("{{type: file, config: {{id: file, path: events, encoding: {{{keys}, subject: {subject}}}}}}}");
            pipelines.push((name, [outbox("orders", ""), sink, more.clone()]));
        }
        measure_shape(bench, server, row, shape, &pipelines)?;
    }
    Ok(())
}
