//! Writes columns, schemas and CloudEvents in Debezium's formats.
//!
//! Debezium turns each cell into a value of Kafka Connect, and a converter writes that value as text or as JSON. This
//! module has the same two steps: `cells` and `value`. `tests/data/golden/debezium` has Debezium's own results.

mod arrays;
mod cells;
mod cloudevent;
mod decimals;
mod fixed_header;
mod times;
mod value;
mod wrapping;

pub(super) use arrays::split_postgres_array;
use bytes::Bytes;
use cells::DebeziumCellFormat;
pub(super) use fixed_header::build_fixed_headers;
use tailpost_config::pipeline::{DebeziumFormats, JsonFieldEncoding, OutboxConfig};
use tailpost_json::{ConnectSchema, infer_connect_schema, wrap_with_connect_schema};
pub(super) use value::ConnectValue;
pub(super) use wrapping::DebeziumValueWrapper;

use crate::field::{EventFields, FieldSlot, FieldValue};

/// Reads an event's columns as Debezium does.
#[derive(Debug, Clone)]
pub(super) struct DebeziumColumnReader {
    formats: DebeziumFormats,
    compacts_json: bool,
    not_null: Vec<String>,
}

impl DebeziumColumnReader {
    /// `None` if the processor writes the server's text.
    pub(super) fn new(config: &OutboxConfig) -> Option<Self> {
        Some(Self {
            formats: config.column_formats?,
            compacts_json: config.json_as == JsonFieldEncoding::Compact,
            not_null: config.not_null_columns.clone(),
        })
    }

    /// `None` if the field is no column, or if its text is no value of the column's type, as after a mask. The caller
    /// then writes the field as it does without Debezium's formats.
    pub(super) fn read_value<'a>(&self, fields: &EventFields<'a>, slot: FieldSlot) -> Option<ConnectValue<'a>> {
        let (_, column) = fields.column(slot)?;
        match fields.field(slot) {
            FieldValue::Null => Some(ConnectValue::Null),
            field => DebeziumCellFormat::new(column, self).to_connect_value(field),
        }
    }

    /// The schema of `json`, which was written for the field `name`. `None` if no schema fits.
    fn derive_schema(
        &self,
        fields: &EventFields<'_>,
        slot: FieldSlot,
        name: &str,
        json: &[u8],
    ) -> Option<ConnectSchema> {
        let is_expanded =
            |value: &ConnectValue<'_>| matches!((value, json), (ConnectValue::Text(_), [b'{' | b'[', ..]));
        let value = self.read_value(fields, slot).filter(|value| !is_expanded(value));
        let Some(((table, column), _)) = fields.column(slot).zip(value) else {
            return infer_connect_schema(json, name);
        };
        let schema = DebeziumCellFormat::new(column, self).schema();
        let is_required = (table.keyed && column.key) || self.not_null.contains(&column.name);
        // A consumer refuses a null in a required field.
        Some(if is_required && json != b"null" {
            schema.into_required()
        } else {
            schema
        })
    }

    /// Wraps `json`, which was written for the field `name`, with its schema.
    pub(super) fn wrap_field_with_schema(
        &self,
        fields: &EventFields<'_>,
        slot: FieldSlot,
        name: &str,
        json: &[u8],
    ) -> Bytes {
        wrap_with_connect_schema(self.derive_schema(fields, slot, name, json).as_ref(), json).into()
    }
}

/// Wraps JSON that comes from no column with its schema.
pub(super) fn wrap_with_inferred_schema(name: &str, json: &[u8]) -> Bytes {
    wrap_with_connect_schema(infer_connect_schema(json, name).as_ref(), json).into()
}

#[cfg(test)]
mod tests;
