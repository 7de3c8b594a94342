//! Writes cells, fields and payloads as JSON.
//!
//! A cell keeps the digits and characters that the server sent. Booleans, integers and floats become JSON literals and
//! numbers, but `NaN` and the infinities become strings. Exact decimals become strings. JSON is embedded unchanged.
//! Bytes become `"\\x…"` with hexadecimal digits. Everything else becomes a string.

use std::convert::Infallible;

use tailpost_core::row::{CellValue, Column, ColumnKind};
use tailpost_json as json;
use tailpost_json::TextFault;

use crate::error::EventProblem;
use crate::field::FieldValue;

/// A function that writes a cell as JSON. Implementations differ in how they treat text that is not UTF-8.
pub(super) trait CellWriter<E>: Fn(&mut Vec<u8>, &CellValue, &Column) -> Result<(), E> + Copy {}

impl<E, F: Fn(&mut Vec<u8>, &CellValue, &Column) -> Result<(), E> + Copy> CellWriter<E> for F {}

pub(super) fn write_cell_or_fail(out: &mut Vec<u8>, value: &CellValue, column: &Column) -> Result<(), EventProblem> {
    write_cell(out, value, column.kind).map_err(|fault| EventProblem::NotText {
        field: column.name.clone(),
        fault,
    })
}

pub(super) fn write_cell_or_hex(out: &mut Vec<u8>, value: &CellValue, column: &Column) -> Result<(), Infallible> {
    if let (Err(_), CellValue::Text(bytes)) = (write_cell(out, value, column.kind), value) {
        write_bytes_as_hex_string(out, bytes);
    }
    Ok(())
}

/// Writes a cell as JSON. On an error, nothing is written.
fn write_cell(out: &mut Vec<u8>, value: &CellValue, kind: ColumnKind) -> Result<(), TextFault> {
    match value {
        CellValue::Null | CellValue::Unchanged | CellValue::Absent => out.extend_from_slice(b"null"),
        CellValue::Bytes(bytes) => write_bytes_as_hex_string(out, bytes),
        CellValue::Text(text) => write_text_cell(out, text, kind)?,
    }
    Ok(())
}

fn write_bytes_as_hex_string(out: &mut Vec<u8>, bytes: &[u8]) {
    out.extend_from_slice(b"\"\\\\x");
    json::write_hex(out, bytes);
    out.push(b'"');
}

fn write_text_cell(out: &mut Vec<u8>, cell: &[u8], kind: ColumnKind) -> Result<(), TextFault> {
    match (kind, cell) {
        (ColumnKind::Boolean, b"t") => out.extend_from_slice(b"true"),
        (ColumnKind::Boolean, b"f") => out.extend_from_slice(b"false"),
        (ColumnKind::Integer | ColumnKind::Float, number) if json::is_number(number) => out.extend_from_slice(number),
        _ => {
            let text = std::str::from_utf8(cell).map_err(|_| TextFault::NotUtf8)?;
            match kind {
                ColumnKind::Json => out.extend_from_slice(text.as_bytes()),
                _ => json::write_string(out, text),
            }
        }
    }
    Ok(())
}

/// Writes a field as the value of a JSON member. Text always becomes a string, even if it looks like JSON. `name` is
/// the field's name, for errors.
pub(crate) fn write_field_as_json(out: &mut Vec<u8>, field: FieldValue<'_>, name: &str) -> Result<(), EventProblem> {
    match field {
        FieldValue::Missing | FieldValue::Null => out.extend_from_slice(b"null"),
        FieldValue::Json { text, .. } => out.extend_from_slice(text.as_bytes()),
        FieldValue::Binary(bytes) => write_bytes_as_hex_string(out, bytes),
        FieldValue::Cell { text, kind } => write_text_cell(out, text, kind).map_err(|fault| EventProblem::NotText {
            field: name.to_owned(),
            fault,
        })?,
    }
    Ok(())
}

/// Writes a payload as the value of a JSON member. Valid JSON is embedded unchanged, and other text becomes a string.
pub(crate) fn write_payload(out: &mut Vec<u8>, payload: FieldValue<'_>) -> Result<(), EventProblem> {
    match payload {
        FieldValue::Missing | FieldValue::Null => out.extend_from_slice(b"null"),
        FieldValue::Json { text, .. } => out.extend_from_slice(text.as_bytes()),
        FieldValue::Cell {
            text: bytes,
            kind: ColumnKind::Text,
        }
        | FieldValue::Binary(bytes) => {
            let text = std::str::from_utf8(bytes).map_err(|_| EventProblem::PayloadNotText)?;
            if json::is_valid_json(text) {
                out.extend_from_slice(bytes);
            } else {
                json::write_string(out, text);
            }
        }
        FieldValue::Cell { text, kind } => {
            write_text_cell(out, text, kind).map_err(|_| EventProblem::PayloadNotText)?;
        }
    }
    Ok(())
}
