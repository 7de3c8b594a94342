//! A value of Kafka Connect, and the two forms in which Connect's converters write it.

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use tailpost_json as json;

use crate::field::FieldText;
use crate::outbox::connect_json::encode_json_string;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::outbox) enum ConnectValue<'a> {
    Null,
    Text(FieldText<'a>),
    /// A number, a boolean or a structure. Its text is its JSON.
    Literal(FieldText<'a>),
    Binary(Bytes),
    /// A decimal or a date of Connect itself, which is readable only as text.
    Logical {
        text: String,
        json: String,
    },
    Array(Vec<ConnectValue<'a>>),
}

impl ConnectValue<'_> {
    pub(super) fn from_text(text: impl Into<String>) -> Self {
        Self::Text(FieldText::Made(text.into()))
    }

    pub(super) fn from_literal(literal: impl ToString) -> Self {
        Self::Literal(FieldText::Made(literal.to_string()))
    }

    /// `None` if the text is no number.
    pub(super) fn from_double(text: &str) -> Option<Self> {
        Some(match text.parse::<f64>().ok()? {
            number if number.is_finite() => Self::from_literal(json::format_java_double(number)),
            number if number.is_nan() => Self::from_text("NaN"),
            number if number < 0.0 => Self::from_text("-Infinity"),
            _ => Self::from_text("Infinity"),
        })
    }

    /// The value as `SimpleHeaderConverter` writes it; `None` for null.
    pub(in crate::outbox) fn into_text(self) -> Option<Bytes> {
        Some(match self {
            Self::Null => return None,
            Self::Text(text) | Self::Literal(text) => text.into_bytes(),
            Self::Binary(bytes) => BASE64_STANDARD.encode(bytes).into(),
            Self::Logical { text, .. } => text.into(),
            Self::Array(items) => join_as_array(items.into_iter().map(|item| match item {
                Self::Text(text) => format!("\"{}\"", text.as_str().replace('\\', r"\\").replace('"', "\\\"")).into(),
                Self::Logical { text, .. } => text.into(),
                item => item.into_json(),
            })),
        })
    }

    /// The value as `JsonConverter` writes it.
    pub(in crate::outbox) fn into_json(self) -> Bytes {
        match self {
            Self::Null => Bytes::from_static(b"null"),
            Self::Text(text) => encode_json_string(text.as_str()),
            Self::Literal(text) => text.into_bytes(),
            Self::Binary(bytes) => encode_json_string(&BASE64_STANDARD.encode(bytes)),
            Self::Logical { json, .. } => json.into(),
            Self::Array(items) => join_as_array(items.into_iter().map(Self::into_json)),
        }
    }
}

fn join_as_array(items: impl Iterator<Item = Bytes>) -> Bytes {
    [b"[", &Vec::from_iter(items).join(&b',')[..], b"]"].concat().into()
}
