//! Prints JSON as PostgreSQL prints `jsonb`, and as MySQL prints `json`.
//!
//! Both sort an object's members by the length of their names and then by their bytes, keep the last of two members with
//! one name, and put a space after each comma and colon. They differ in numbers.

use std::collections::BTreeMap;

use serde_json::value::RawValue;
use serde_json::{Value, from_str};
use tailpost_core::position::DatabaseKind;
use tailpost_json::find_syntax_error;

use super::numbers::{FloatWidth, format_decimal, format_float};

/// MySQL's limit. It also bounds the recursion.
const MAX_DEPTH: usize = 100;

pub(super) fn require_valid_json(text: &str) -> Result<&str, String> {
    find_syntax_error(text.as_bytes()).map_or(Ok(text), |error| Err(format!("valid JSON ({error})")))
}

pub(super) fn format_binary_json(text: &str, database: DatabaseKind) -> Result<String, String> {
    format_json_value(require_valid_json(text)?.trim_ascii(), database, MAX_DEPTH).ok_or_else(|| {
        format!("JSON of at most {MAX_DEPTH} levels, with only numbers and characters that the server can store")
    })
}

fn format_json_value(text: &str, database: DatabaseKind, levels_left: usize) -> Option<String> {
    let print_inner = |value: &RawValue| format_json_value(value.get(), database, levels_left.checked_sub(1)?);
    let print_string = |text: String| {
        let is_storable = database != DatabaseKind::Postgres || !text.contains('\0');
        is_storable.then(|| Value::String(text).to_string())
    };
    match text.as_bytes().first()? {
        b'{' => {
            let mut members = Vec::from_iter(from_str::<BTreeMap<String, &RawValue>>(text).ok()?);
            members.sort_by_key(|(name, _)| name.len());
            let members = members
                .into_iter()
                .map(|(name, value)| Some(format!("{}: {}", print_string(name)?, print_inner(value)?)));
            Some(format!("{{{}}}", members.collect::<Option<Vec<_>>>()?.join(", ")))
        }
        b'[' => {
            let items = from_str::<Vec<&RawValue>>(text).ok()?.into_iter().map(print_inner);
            Some(format!("[{}]", items.collect::<Option<Vec<_>>>()?.join(", ")))
        }
        b'"' => print_string(from_str(text).ok()?),
        b't' | b'f' | b'n' => Some(text.to_owned()),
        _ if database == DatabaseKind::Postgres || text.parse::<i64>().is_ok() || text.parse::<u64>().is_ok() => {
            format_decimal(text, None)
        }
        _ => {
            let double = format_float(text, FloatWidth::Double, database)?;
            Some(if double.contains(['.', 'e']) {
                double
            } else {
                double + ".0"
            })
        }
    }
}
