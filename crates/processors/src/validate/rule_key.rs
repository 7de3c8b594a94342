//! Builds the name under which a validation rule remembers an aggregate or an idempotency key.

use std::fmt::Write as _;

use sha2::{Digest, Sha256};

use super::field_text;
use crate::field::{EventFields, FieldPath};

/// A name with more bytes than this is replaced by its hash, to limit memory use.
const MAX_NAME: usize = 128;
/// The separator between the field values in a name.
const BETWEEN: char = '\u{1f}';

/// Joins the texts of these fields into one name; `None` if any field has no text.
pub(super) fn join_fields_into_key(paths: &[FieldPath], fields: &EventFields<'_>) -> Option<String> {
    let mut name = String::new();
    for (index, path) in paths.iter().enumerate() {
        if index > 0 {
            name.push(BETWEEN);
        }
        name.push_str(&field_text(fields, path)?);
    }
    if name.len() <= MAX_NAME {
        return Some(name);
    }
    let mut hash = "sha256:".to_owned();
    for byte in Sha256::digest(name.as_bytes()) {
        // Writing to a string cannot fail.
        let _ = write!(hash, "{byte:02x}");
    }
    Some(hash)
}
