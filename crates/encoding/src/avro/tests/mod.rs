mod properties;
mod scalars;
mod schemas;
mod structures;

use serde_json::{Value, json};

use super::AvroEncoder;
use crate::{Encoder, EncoderInput, SchemaDefinition, SchemaMismatch};

fn without_references(schema: &Value) -> SchemaDefinition {
    SchemaDefinition {
        text: schema.to_string(),
        references: Vec::new(),
    }
}

fn compile(schema: &Value) -> AvroEncoder {
    AvroEncoder::compile(&without_references(schema)).unwrap()
}

fn record(name: &str, fields: &[(&str, Value)]) -> Value {
    let fields: Vec<_> = fields
        .iter()
        .map(|(name, schema)| json!({"name": name, "type": schema}))
        .collect();
    json!({"type": "record", "name": name, "fields": fields})
}

fn logical(underlying: &str, logical_type: &str) -> Value {
    json!({"type": underlying, "logicalType": logical_type})
}

fn decimal(precision: u32, scale: u32) -> Value {
    json!({"type": "bytes", "logicalType": "decimal", "precision": precision, "scale": scale})
}

impl AvroEncoder {
    fn encode(&self, json: impl AsRef<[u8]>) -> Result<Vec<u8>, SchemaMismatch> {
        self.encode_as(None, EncoderInput::Json(json.as_ref()))
    }

    fn encode_as(&self, type_name: Option<&str>, input: EncoderInput<'_>) -> Result<Vec<u8>, SchemaMismatch> {
        let mut out = b"prefix".to_vec();
        self.write_body(input, type_name, &mut out)?;
        Ok(out.strip_prefix(b"prefix").unwrap().to_vec())
    }
}

/// Each text in `accepted` must give the bytes, and each text in `refused` must be valid JSON that is refused.
#[track_caller]
fn assert_spellings(schema: &Value, bytes: &[u8], accepted: &[&str], refused: &[&str]) {
    let encoder = compile(schema);
    for json in accepted {
        assert_eq!(encoder.encode(json).as_deref(), Ok(bytes), "{schema}: {json}");
    }
    for json in refused {
        assert!(!encoder.encode(json).expect_err(json).found.contains("JSON"), "{json}");
    }
}
