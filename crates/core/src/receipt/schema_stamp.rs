//! The schemas with which a row's records were sent. The clean-up keeps the row if the registry has lost one of them.

use super::{length_prefixed_parts, push_length_prefixed};
use crate::record::Record;
use crate::record::encoded::UsedSchema;

/// Enough of a schema to recognise it in a registry.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct SchemaStamp {
    pub id: u32,
    pub version: u32,
    pub checksum: u32,
    pub subject: String,
}

/// The stamps of one row or one replay, as they are stored. Each has its length, its three numbers, and then its subject.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SchemaStamps(pub Vec<u8>);

impl SchemaStamps {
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
        let stamp = [numbers.as_flattened(), schema.subject.as_bytes()].concat();
        if length_prefixed_parts(&self.0).all(|known| known != stamp) {
            push_length_prefixed(&mut self.0, &stamp).expect("a subject has at most 512 characters");
        }
    }
}

impl SchemaStamp {
    /// Reads the bytes of [`SchemaStamps`]. `None` if they are damaged.
    pub fn parse_all(bytes: &[u8]) -> Option<Vec<Self>> {
        let parse = |stamp: &[u8]| {
            let (id, rest) = stamp.split_first_chunk()?;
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
