//! Encodes JSON as an Avro datum. `docs/reference/encodings.md` lists the JSON that each type accepts.
//!
//! A schema is compiled into a plan once. The writer then walks the plan and the JSON text together.

mod compile;
mod defaults;
mod plain_text;
mod plan;
mod scalar;
#[cfg(test)]
mod tests;
mod wire;
mod writer;

use plan::{AvroPlan, AvroShape, AvroTypeId};

use super::input::{ValueMismatch, read_json_document};
use super::{Encoder, EncoderInput, SchemaDefinition, SchemaMismatch, UnusableSchema};

#[derive(Debug)]
pub(crate) struct AvroEncoder {
    plan: AvroPlan,
    root: AvroTypeId,
}

impl AvroEncoder {
    pub(crate) fn compile(schema: &SchemaDefinition) -> Result<Self, UnusableSchema> {
        let (plan, root) = compile::compile_plan(schema)?;
        Ok(Self { plan, root })
    }

    /// Finds the top-level type with this name, and writes its index if the schema is a union.
    fn find_root_and_write_union_index(&self, name: &str, out: &mut Vec<u8>) -> Result<AvroTypeId, ValueMismatch> {
        let (choices, is_union) = match &self.plan[self.root].shape {
            AvroShape::Union(branches) => (branches.as_slice(), true),
            _ => (std::slice::from_ref(&self.root), false),
        };
        let Some(index) = self.plan.position_of_named_type(choices, name) else {
            return Err(ValueMismatch::new(
                "a `message` that names no single type of the schema",
                self.plan.format_name_list(choices),
            ));
        };
        if is_union {
            wire::write_usize_as_long(out, index);
        }
        Ok(choices[index])
    }
}

impl Encoder for AvroEncoder {
    fn write_body(
        &self,
        input: EncoderInput<'_>,
        type_name: Option<&str>,
        out: &mut Vec<u8>,
    ) -> Result<(), SchemaMismatch> {
        let root = match type_name {
            Some(name) => self.find_root_and_write_union_index(name, out)?,
            None => self.root,
        };
        let start = out.len();
        match input {
            EncoderInput::Json(json) => {
                read_json_document(json, |reader| writer::write_datum(&self.plan, root, reader, out))?;
            }
            EncoderInput::Text(text) => plain_text::encode_text_as_single_value(&self.plan, root, text, out)?,
        }
        // If the whole schema is `bytes`, Confluent's deserializers take the whole body as the value.
        if self.plan[self.root].name == "bytes" {
            wire::remove_count_prefix(out, start);
        }
        Ok(())
    }
}
