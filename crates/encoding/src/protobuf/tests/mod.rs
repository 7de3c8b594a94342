mod properties;
mod schemas;
mod values;

use prost_reflect::{DynamicMessage, MessageDescriptor};

use super::ProtobufEncoder;
use super::descriptors::parse_schema;
use crate::{Encoder, EncoderInput, SchemaDefinition, SchemaMismatch};

fn without_references(text: &str) -> SchemaDefinition {
    SchemaDefinition {
        text: text.to_owned(),
        references: Vec::new(),
    }
}

/// An encoder, with a decoder for its first message.
struct TestSchema {
    encoder: ProtobufEncoder,
    first_message: MessageDescriptor,
}

impl TestSchema {
    fn new(text: &str) -> Self {
        Self::from_definition(&without_references(text))
    }

    fn from_definition(schema: &SchemaDefinition) -> Self {
        let parsed = parse_schema(schema).expect(&schema.text);
        Self {
            encoder: ProtobufEncoder::compile(schema).unwrap(),
            first_message: parsed
                .pool
                .get_message_by_name(&parsed.own_messages[0].full_name)
                .unwrap(),
        }
    }

    fn encode(&self, json: impl AsRef<[u8]>) -> Result<Vec<u8>, SchemaMismatch> {
        self.encode_as(None, EncoderInput::Json(json.as_ref()))
    }

    fn encode_as(&self, message: Option<&str>, input: EncoderInput<'_>) -> Result<Vec<u8>, SchemaMismatch> {
        let mut body = Vec::new();
        self.encoder.write_body(input, message, &mut body).map(|()| body)
    }

    /// Returns the message in Protobuf's JSON mapping.
    fn decode(&self, body: &[u8]) -> serde_json::Value {
        let message = DynamicMessage::decode(self.first_message.clone(), body.strip_prefix(&[0]).unwrap());
        serde_json::json!(message.unwrap())
    }
}
