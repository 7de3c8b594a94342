//! A library's row, and the message that it holds.

use std::sync::Arc;

use bytes::Bytes;
use serde_json::{Map, Value as Json};
use tailpost_config::TableLayout;
use tailpost_config::pipeline::find_column;
use tailpost_core::row::{CellValue, Column, ColumnKind, Row, Table};
use tailpost_json as json;

/// Why a row holds no message that can be sent. No text has a value from the row.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum LayoutError {
    #[error("`{0}` is missing or empty")]
    Missing(&'static str),
    #[error("`{0}` does not have the form that the library writes")]
    Malformed(&'static str),
    #[error("`{0}` is too large to process: {1}")]
    OverLimit(&'static str, json::LimitExceeded),
    /// A replay recognises stored dead letters by these words, so they must not change.
    #[error("a column cannot be read")]
    Unreadable,
}

/// The headers of a message, each a text.
pub(super) type LibraryHeaders = Map<String, Json>;

/// A row of a library's table.
#[derive(Debug, Clone, Copy)]
pub(super) struct LibraryRow<'a> {
    pub(super) table: &'a Table,
    pub(super) row: &'a Row,
}

impl<'a> LibraryRow<'a> {
    /// `None` if the column is missing or NULL.
    pub(super) fn optional_bytes(self, name: &str) -> Option<&'a Bytes> {
        self.row.values.get(find_column(self.table, name)?)?.bytes()
    }

    /// `None` if the column is missing, NULL or empty.
    pub(super) fn optional_text(self, name: &str) -> Option<&'a str> {
        str::from_utf8(self.optional_bytes(name)?)
            .ok()
            .filter(|text| !text.is_empty())
    }

    pub(super) fn required_text(self, name: &'static str) -> Result<&'a str, LayoutError> {
        self.optional_text(name).ok_or(LayoutError::Missing(name))
    }

    /// The headers in a column with a JSON object; none if the column is NULL.
    pub(super) fn headers(self, name: &'static str) -> Result<LibraryHeaders, LayoutError> {
        self.optional_text(name)
            .map_or(Ok(Map::new()), |text| parse_headers(text, name))
    }
}

/// Parses a JSON object of headers. A null is left out, and any other value becomes its text.
pub(super) fn parse_headers(object: &str, name: &'static str) -> Result<LibraryHeaders, LayoutError> {
    json::check_header_text(object.len()).map_err(|limit| LayoutError::OverLimit(name, limit))?;
    let members: Option<LibraryHeaders> = serde_json::from_str(object).map_err(|_| LayoutError::Malformed(name))?;
    let texts = members.into_iter().flatten().filter_map(|(name, value)| match value {
        Json::Null => None,
        Json::String(_) => Some((name, value)),
        value => Some((name, value.to_string().into())),
    });
    Ok(texts.collect())
}

/// A header's text; `None` if the header is missing or empty.
pub(super) fn header_text(headers: &LibraryHeaders, name: &str) -> Option<String> {
    let text = headers.get(name)?.as_str()?;
    (!text.is_empty()).then(|| text.to_owned())
}

/// The JSON text of an object's member, as it is written. The application's settings decide the case of the name.
pub(super) fn raw_json_member<'a>(object: &'a str, name: &str) -> Option<&'a str> {
    let mut found = None;
    let look = |written: json::MemberName<'a>, value| {
        if written
            .decoded_text()
            .is_some_and(|written| written.eq_ignore_ascii_case(name))
        {
            found = Some(value);
        }
    };
    json::for_each_member(object, look).ok().and(found)
}

/// The string in an object's member.
pub(super) fn json_string_member(object: &str, name: &str) -> Option<String> {
    serde_json::from_str(raw_json_member(object, name)?).ok()
}

/// Makes a topic of a type's name: each character that Kafka refuses becomes a dot.
pub(super) fn type_name_to_topic(name: &str) -> String {
    name.replace(
        |found: char| !found.is_ascii_alphanumeric() && !"._-".contains(found),
        ".",
    )
}

/// One message of a library.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct LibraryMessage {
    pub(super) id: String,
    pub(super) topic: String,
    pub(super) key: Option<String>,
    pub(super) event_type: Option<String>,
    pub(super) payload: Bytes,
    pub(super) headers: LibraryHeaders,
    /// Whether the record has no value at all.
    pub(super) is_tombstone: bool,
    /// The values of the layout's own fields.
    pub(super) own: Vec<String>,
    pub(super) is_scheduled: bool,
}

/// The table of the unpacked events. Its columns have the names that an outbox processor reads by default.
pub(super) fn table_for_unpacked_events(table: &Table, more: &[&str]) -> Arc<Table> {
    let column = |name: &str| Column {
        name: name.to_owned(),
        declared: Default::default(),
        kind: if [TableLayout::HEADERS, TableLayout::ENVELOPE].contains(&name) {
            ColumnKind::Json
        } else {
            ColumnKind::Text
        },
        key: false,
    };
    Arc::new(Table {
        columns: TableLayout::FIELDS
            .into_iter()
            .chain(more.iter().copied())
            .map(column)
            .collect(),
        keyed: false,
        id_restarts: false,
        id_generation: None,
        ..table.clone()
    })
}

impl LibraryMessage {
    /// The message as a row of [`table_for_unpacked_events`].
    pub(super) fn into_row(self) -> Row {
        let text = |text: String| CellValue::Text(text.into());
        let mut values = vec![
            text(self.id),
            text(self.topic),
            self.key.map_or(CellValue::Null, text),
            self.event_type.map_or(CellValue::Null, text),
            match str::from_utf8(&self.payload) {
                _ if self.is_tombstone => CellValue::Null,
                Ok(_) => CellValue::Text(self.payload),
                Err(_) => CellValue::Bytes(self.payload),
            },
            text(Json::Object(self.headers).to_string()),
        ];
        values.extend(
            self.own
                .into_iter()
                .chain(self.is_scheduled.then(|| true.to_string()))
                .map(text),
        );
        Row { values }
    }
}
