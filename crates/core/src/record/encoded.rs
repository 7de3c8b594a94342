//! A record's key and value before a schema encoded them. People, dead letters and comparisons use this form.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;

use crate::record::{HeaderList, Record};

/// A part of a record that can be encoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RecordPart {
    Key,
    Value,
}

impl RecordPart {
    /// The sink's key in the pipeline file that encodes this part.
    pub fn config_key(self) -> &'static str {
        match self {
            Self::Key => "key_encoding",
            Self::Value => "encoding",
        }
    }
}

impl fmt::Display for RecordPart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Key => "key",
            Self::Value => "value",
        })
    }
}

/// Everything that is needed to encode a record again.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ReencodingData {
    /// The name and text of each field of the event that chooses a schema.
    pub fields: Vec<(Arc<str>, String)>,
    /// `None` if the key is null or not encoded.
    pub key: Option<EncodedPart>,
    /// `None` if the value is null or not encoded.
    pub value: Option<EncodedPart>,
    /// The earlier headers; `None` unless the encoding has changed the content type.
    pub headers: Option<HeaderList>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EncodedPart {
    /// The JSON or text that was encoded.
    pub input: Bytes,
    pub schema: Arc<UsedSchema>,
}

/// The schema by which a key or value was encoded.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize)]
pub struct UsedSchema {
    pub subject: String,
    pub version: u32,
    /// The registry's id, which is also in the encoded bytes.
    pub id: u32,
    /// Tells this schema from another one that gets its id later.
    #[serde(skip)]
    pub checksum: u32,
    /// The Protobuf message or Avro branch, if the pipeline file names one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
}

impl Record {
    /// `None` if this part is null or not encoded.
    pub fn encoded_part(&self, part: RecordPart) -> Option<&EncodedPart> {
        let from = self.encoded_from.as_deref()?;
        match part {
            RecordPart::Key => from.key.as_ref(),
            RecordPart::Value => from.value.as_ref(),
        }
    }

    pub fn unencoded_key(&self) -> Option<&Bytes> {
        self.encoded_part(RecordPart::Key)
            .map(|key| &key.input)
            .or(self.key.as_ref())
    }

    pub fn unencoded_value(&self) -> Option<&Bytes> {
        self.encoded_part(RecordPart::Value)
            .map(|value| &value.input)
            .or(self.value.as_ref())
    }

    /// The record with its unencoded key and value. The headers stay as they are sent.
    pub fn into_unencoded(self) -> Self {
        Self {
            key: self.unencoded_key().cloned(),
            value: self.unencoded_value().cloned(),
            encoded_from: None,
            ..self
        }
    }

    /// The size of the unencoded key and value that the record holds beside the encoded ones.
    pub fn unencoded_copies_byte_len(&self) -> usize {
        let len = |part| self.encoded_part(part).map_or(0, |part| part.input.len());
        len(RecordPart::Key) + len(RecordPart::Value)
    }
}
