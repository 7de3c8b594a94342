//! Applies a mask's action to one value.

use bytes::Bytes;
use hmac::{Hmac, KeyInit, Mac};
use secrecy::ExposeSecret;
use sha2::Sha256;
use tailpost_config::pipeline::{MaskAction, MaskValue};
use tailpost_core::row::{CellValue, ColumnKind};
use tailpost_json as json;

use super::round::{self, RoundedNumber};
use crate::field::FieldValue;

pub(super) enum CompiledMaskAction {
    Remove,
    Replace(MaskValue),
    Hash(Hmac<Sha256>),
    Round(u32),
}

/// Written by hand, so that the secret hash key is never printed.
impl std::fmt::Debug for CompiledMaskAction {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Remove => "Remove",
            Self::Replace(_) => "Replace",
            Self::Hash(_) => "Hash",
            Self::Round(_) => "Round",
        })
    }
}

/// The result of applying a mask action to a value.
pub(super) enum MaskedValue {
    Same,
    Removed,
    Value(MaskValue),
}

/// The error for a value that a mask action cannot handle. It describes the kind of value that the action expects.
#[derive(Debug, Clone, Copy)]
pub(super) struct ActionMismatch(pub(super) &'static str);

impl CompiledMaskAction {
    pub(super) fn new(config: &MaskAction) -> Self {
        match config {
            MaskAction::Remove => Self::Remove,
            MaskAction::Replace(value) => Self::Replace(value.clone()),
            MaskAction::Hash(key) => {
                let keyed = Hmac::new_from_slice(key.expose_secret().as_bytes());
                Self::Hash(keyed.expect("HMAC accepts a key of any length"))
            }
            MaskAction::Round(digits) => Self::Round(*digits),
        }
    }

    pub(super) fn apply_to_field(&self, field: FieldValue<'_>) -> Result<MaskedValue, ActionMismatch> {
        match self {
            // The log does not contain the value, so there is nothing to mask.
            _ if field == FieldValue::Missing => Ok(MaskedValue::Same),
            Self::Remove => Ok(MaskedValue::Removed),
            Self::Replace(value) => Ok(MaskedValue::Value(value.clone())),
            // A null reveals nothing, so it needs no hashing or rounding.
            Self::Hash(_) | Self::Round(_) if field.is_null() => Ok(MaskedValue::Same),
            Self::Hash(keyed) => match field.text() {
                Ok(Some(text)) => {
                    let mut digits = Vec::with_capacity(64);
                    let hash = keyed.clone().chain_update(text.as_str()).finalize();
                    json::write_hex(&mut digits, &hash.into_bytes());
                    Ok(MaskedValue::Value(MaskValue::Text(
                        String::from_utf8_lossy(&digits).into_owned(),
                    )))
                }
                _ => Err(ActionMismatch("text in UTF-8, a number or a boolean")),
            },
            Self::Round(digits) => {
                let number = text_if_numeric_or_json(field).and_then(|number| round::round_decimal(number, *digits));
                match number.ok_or(ActionMismatch("a number"))? {
                    RoundedNumber::Same => Ok(MaskedValue::Same),
                    RoundedNumber::Text(text) => Ok(MaskedValue::Value(MaskValue::Number(text))),
                }
            }
        }
    }
}

/// The field's text if its type can hold a number: a numeric column, or JSON.
fn text_if_numeric_or_json(field: FieldValue<'_>) -> Option<&str> {
    match field {
        FieldValue::Json { text, .. } => Some(text),
        FieldValue::Cell { text, kind } => {
            let text = std::str::from_utf8(text).ok()?;
            match kind {
                ColumnKind::Integer | ColumnKind::Float | ColumnKind::Numeric => Some(text),
                ColumnKind::Json => Some(json::trim_whitespace(text)),
                ColumnKind::Boolean | ColumnKind::Binary | ColumnKind::Uuid | ColumnKind::Text => None,
            }
        }
        FieldValue::Missing | FieldValue::Null | FieldValue::Binary(_) => None,
    }
}

impl MaskedValue {
    /// Converts the masked value to a row's cell, in the text format of the column's type.
    pub(super) fn into_cell(self, kind: ColumnKind) -> CellValue {
        let text = match (self, kind) {
            (Self::Same | Self::Removed | Self::Value(MaskValue::Null), _) => return CellValue::Null,
            (Self::Value(MaskValue::Text(text)), kind) if kind != ColumnKind::Json => text,
            (Self::Value(MaskValue::Boolean(flag)), ColumnKind::Boolean) => if flag { "t" } else { "f" }.to_owned(),
            (Self::Value(value), _) => {
                let mut out = Vec::new();
                write_json(&mut out, &value);
                return CellValue::Text(Bytes::from(out));
            }
        };
        CellValue::Text(Bytes::from(text))
    }
}

pub(super) fn write_json(out: &mut Vec<u8>, value: &MaskValue) {
    match value {
        MaskValue::Null => out.extend_from_slice(b"null"),
        MaskValue::Boolean(flag) => out.extend_from_slice(if *flag { b"true" } else { b"false" }),
        MaskValue::Number(number) => out.extend_from_slice(number.as_bytes()),
        MaskValue::Text(text) => json::write_string(out, text),
    }
}

/// Describes a value's type for an error message, without revealing the value.
pub(super) fn describe_field_type(field: FieldValue<'_>) -> &'static str {
    let json = |text: &[u8]| match text.trim_ascii_start().first() {
        Some(b'{') => "an object",
        Some(b'[') => "a list",
        Some(b'"') => "text",
        Some(b't' | b'f') => "a boolean",
        _ => "a number",
    };
    match field {
        FieldValue::Missing | FieldValue::Null => "null",
        FieldValue::Json { text, .. } => json(text.as_bytes()),
        FieldValue::Binary(_) => "bytes",
        FieldValue::Cell { text, kind } => match kind {
            ColumnKind::Json => json(text),
            ColumnKind::Boolean => "a boolean",
            ColumnKind::Integer | ColumnKind::Float | ColumnKind::Numeric => "not a finite number",
            ColumnKind::Binary => "bytes",
            ColumnKind::Uuid | ColumnKind::Text => "text",
        },
    }
}
