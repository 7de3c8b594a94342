//! The schemas with which a row's records were sent. The cleanup keeps the row if the registry has lost one of them.

use super::{length_prefixed_parts, push_length_prefixed};
use crate::record::Record;
use crate::record::encoded::UsedSchema;

/// Enough of a schema to recognise it in a registry.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct SchemaRef {
    pub id: u32,
    pub version: u32,
    pub checksum: u32,
    pub subject: String,
}

/// The schema references of one row or one replay, as they are stored. Each has its length, its three numbers, and then its subject.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SchemaRefs(pub Vec<u8>);

impl SchemaRefs {
    pub fn add_schemas_of(&mut self, record: &Record) {
        if let Some(encoded) = &record.encoded_from {
            encoded
                .key
                .iter()
                .chain(&encoded.value)
                .for_each(|part| self.add(&part.schema));
        }
    }

    fn add(&mut self, schema: &UsedSchema) {
        let numbers = [schema.id, schema.version, schema.checksum].map(u32::to_be_bytes);
        let schema_ref = [numbers.as_flattened(), schema.subject.as_bytes()].concat();
        if length_prefixed_parts(&self.0).all(|known| known != schema_ref) {
            push_length_prefixed(&mut self.0, &schema_ref).expect("a subject has at most 512 characters");
        }
    }
}

impl SchemaRef {
    /// Reads the bytes of [`SchemaRefs`]. `None` if they are damaged.
    pub fn parse_all(bytes: &[u8]) -> Option<Vec<Self>> {
        let parse = |schema_ref: &[u8]| {
            let (id, rest) = schema_ref.split_first_chunk()?;
            let (version, rest) = rest.split_first_chunk()?;
            let (checksum, subject) = rest.split_first_chunk()?;
            Some(Self {
                id: u32::from_be_bytes(*id),
                version: u32::from_be_bytes(*version),
                checksum: u32::from_be_bytes(*checksum),
                subject: str::from_utf8(subject).ok()?.to_owned(),
            })
        };
        length_prefixed_parts(bytes).map(parse).collect()
    }
}
