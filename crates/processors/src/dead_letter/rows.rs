//! Rebuilds a row's change from the JSON in a dead letter.
//!
//! The JSON does not show every value exactly. For example, SQL's NULL and JSON's `null` are written the same way.
//! So when a dead letter is made, tailpost parses its JSON again and compares the result with the row. Each cell that
//! differs is stored separately in the dead letter.

use std::collections::HashMap;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tailpost_core::event::{Operation, RowChange, SelectedAs};
use tailpost_core::row::{CellValue, Column, ColumnKind, DeclaredType, NameCase, Row, Table};
use tailpost_json as json;

/// Everything about a row's change but the cells that its JSON holds.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct RowChangeMetadata {
    /// The JSON is the row itself, and no change envelope.
    outbox: bool,
    #[serde(with = "StoredOperation")]
    op: Operation,
    database: String,
    schema: String,
    table: String,
    keyed: bool,
    ignores_case: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    id_restarts: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    id_generation: Option<i64>,
    columns: Vec<StoredColumn>,
    /// The type of each column. Earlier versions stored none.
    #[serde(default)]
    types: Vec<DeclaredType>,
    /// The cells that the JSON does not give back, by column number; `None` if the change has no such row.
    before: Option<Vec<(usize, StoredCell)>>,
    after: Option<Vec<(usize, StoredCell)>>,
}

/// Name, kind, and whether it is part of the key.
#[derive(Debug, Serialize, Deserialize)]
struct StoredColumn(String, #[serde(with = "StoredColumnKind")] ColumnKind, bool);

#[derive(Serialize, Deserialize)]
#[serde(remote = "Operation", rename_all = "lowercase")]
enum StoredOperation {
    Insert,
    Update,
    Delete,
    Truncate,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "ColumnKind", rename_all = "lowercase")]
enum StoredColumnKind {
    Boolean,
    Integer,
    Float,
    Numeric,
    Json,
    Binary,
    Uuid,
    Text,
}

/// Text and bytes are in base64.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum StoredCell {
    Null,
    Text(String),
    Bytes(String),
    Unchanged,
    Absent,
}

impl StoredCell {
    fn from_value(value: &CellValue) -> Self {
        match value {
            CellValue::Null => Self::Null,
            CellValue::Text(text) => Self::Text(STANDARD.encode(text)),
            CellValue::Bytes(bytes) => Self::Bytes(STANDARD.encode(bytes)),
            CellValue::Unchanged => Self::Unchanged,
            CellValue::Absent => Self::Absent,
        }
    }

    fn to_value(&self) -> Option<CellValue> {
        Some(match self {
            Self::Null => CellValue::Null,
            Self::Text(text) => CellValue::Text(STANDARD.decode(text).ok()?.into()),
            Self::Bytes(bytes) => CellValue::Bytes(STANDARD.decode(bytes).ok()?.into()),
            Self::Unchanged => CellValue::Unchanged,
            Self::Absent => CellValue::Absent,
        })
    }
}

impl RowChangeMetadata {
    /// `value` is the JSON that the dead letter has for the change.
    pub(super) fn from_change(change: &RowChange, selection: SelectedAs, value: &[u8]) -> Self {
        let table = &change.table;
        let columns = table.columns.iter();
        let mut shape = Self {
            outbox: selection == SelectedAs::Outbox,
            op: change.operation,
            database: table.database.clone(),
            schema: table.schema.clone(),
            table: table.name.clone(),
            keyed: table.keyed,
            ignores_case: table.name_case == NameCase::Insensitive,
            id_restarts: table.id_restarts,
            id_generation: table.id_generation,
            columns: columns
                .map(|column| StoredColumn(column.name.clone(), column.kind, column.key))
                .collect(),
            types: table.columns.iter().map(|column| column.declared).collect(),
            before: None,
            after: None,
        };
        let lost_cells = |member, row: &Option<Row>| {
            let cells = row
                .as_ref()?
                .values
                .iter()
                .zip(shape.parse_cells(value, member))
                .enumerate();
            let lost = cells.filter(|(_, (cell, read))| *cell != read);
            Some(lost.map(|(at, (cell, _))| (at, StoredCell::from_value(cell))).collect())
        };
        (shape.before, shape.after) = (lost_cells("before", &change.before), lost_cells("after", &change.after));
        shape
    }

    /// The shape of an outbox row whose dead letter has no context. Each kind is guessed from the cell's JSON.
    ///
    /// `None` if `value` is no JSON object.
    pub(super) fn guess_from_json(database: &str, schema: &str, table: &str, value: &[u8]) -> Option<Self> {
        let members = parse_json_members(std::str::from_utf8(value).ok()?)?.into_iter();
        Some(Self {
            outbox: true,
            op: Operation::Insert,
            database: database.to_owned(),
            schema: schema.to_owned(),
            table: table.to_owned(),
            keyed: false,
            ignores_case: false,
            id_restarts: false,
            id_generation: None,
            columns: members
                .map(|(name, written)| StoredColumn(name, guess_column_kind(written), false))
                .collect(),
            types: Vec::new(),
            before: None,
            after: Some(Vec::new()),
        })
    }

    /// `None` if the shape is damaged.
    pub(super) fn rebuild_change(&self, value: &[u8]) -> Option<(SelectedAs, RowChange)> {
        let row = |member, kept: &Option<Vec<(usize, StoredCell)>>| {
            let Some(kept) = kept else { return Some(None) };
            let mut values = self.parse_cells(value, member);
            for (at, cell) in kept {
                *values.get_mut(*at)? = cell.to_value()?;
            }
            Some(Some(Row { values }))
        };
        let columns = self
            .columns
            .iter()
            .enumerate()
            .map(|(at, StoredColumn(name, kind, key))| Column {
                name: name.clone(),
                kind: *kind,
                declared: self.types.get(at).copied().unwrap_or_default(),
                key: *key,
            });
        let change = RowChange {
            operation: self.op,
            table: Arc::new(Table {
                database: self.database.clone(),
                schema: self.schema.clone(),
                name: self.table.clone(),
                columns: columns.collect(),
                keyed: self.keyed,
                id_restarts: self.id_restarts,
                id_generation: self.id_generation,
                name_case: if self.ignores_case {
                    NameCase::Insensitive
                } else {
                    NameCase::Sensitive
                },
            }),
            before: row("before", &self.before)?,
            after: row("after", &self.after)?,
        };
        Some((
            if self.outbox {
                SelectedAs::Outbox
            } else {
                SelectedAs::Table
            },
            change,
        ))
    }

    /// One cell for each column, as far as the JSON gives it. `member` names the row in a change envelope.
    fn parse_cells(&self, value: &[u8], member: &str) -> Vec<CellValue> {
        let object = std::str::from_utf8(value).ok().and_then(|text| {
            if self.outbox {
                Some(text)
            } else {
                json::find_member(text, member)
            }
        });
        let written: HashMap<String, &str> = object.and_then(parse_json_members).into_iter().flatten().collect();
        let cell = |StoredColumn(name, kind, _): &StoredColumn| parse_json_cell(written.get(name)?, *kind);
        self.columns
            .iter()
            .map(|column| cell(column).unwrap_or(CellValue::Absent))
            .collect()
    }
}

/// The members of an object. Each value keeps the white space around it, which belongs to a JSON column's text.
fn parse_json_members(object: &str) -> Option<Vec<(String, &str)>> {
    let mut members = Vec::new();
    let found = json::for_each_member(object, |name, value| {
        let start = value.as_ptr().addr() - object.as_ptr().addr();
        let (before, after) = (&object[..start], &object[start + value.len()..]);
        let padded = &object[before.trim_ascii_end().len()..object.len() - after.trim_ascii_start().len()];
        members.extend(name.decoded_text().map(|name| (name.into_owned(), padded)));
    });
    found.ok().map(|()| members)
}

fn parse_json_cell(written: &str, kind: ColumnKind) -> Option<CellValue> {
    let text = |text: &str| Some(CellValue::Text(Bytes::copy_from_slice(text.as_bytes())));
    match (kind, written) {
        (_, "null") => Some(CellValue::Null),
        (ColumnKind::Boolean, "true") => text("t"),
        (ColumnKind::Boolean, "false") => text("f"),
        (ColumnKind::Binary, _) => parse_json_hex_bytes(written).map(CellValue::Bytes),
        (kind, _) if kind != ColumnKind::Json && written.starts_with('"') => text(&json::decode_string(written).ok()?),
        _ => text(written),
    }
}

/// Reads `"\\x…"`.
fn parse_json_hex_bytes(written: &str) -> Option<Bytes> {
    let digits = written.strip_prefix(r#""\\x"#)?.strip_suffix('"')?.as_bytes();
    hex::decode(digits).ok().map(Bytes::from)
}

fn guess_column_kind(written: &str) -> ColumnKind {
    match written {
        "true" | "false" => ColumnKind::Boolean,
        _ if parse_json_hex_bytes(written).is_some() => ColumnKind::Binary,
        _ if written == "null" || written.starts_with('"') => ColumnKind::Text,
        _ if !json::is_number(written.as_bytes()) => ColumnKind::Json,
        _ if written.contains(['.', 'e', 'E']) => ColumnKind::Float,
        _ => ColumnKind::Integer,
    }
}
