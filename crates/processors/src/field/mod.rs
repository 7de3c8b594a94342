//! Access to an event's fields, which are a message's JSON members or a row's cells. Fields are never copied.
//!
//! Field names are resolved to [`FieldSlot`]s when the pipeline starts. Reading a message then takes one pass over it, and
//! so do all paths into one field. A table's columns are looked up again only when the table differs from that of the previous row.

pub(super) mod form;
pub(super) mod lookup;
mod nested;

use std::borrow::Cow;
use std::sync::Arc;

use bytes::Bytes;
use nested::{NestedMember, NestedPaths, ScannedFields};
use tailpost_config::is_nearly_equal;
use tailpost_config::pipeline::FieldNames;
use tailpost_config::syntax::template::ROW_ORIGIN_FIELDS;
use tailpost_core::row::{CellValue, Column, ColumnKind, Row, Table};
use tailpost_json as json;
use tailpost_json::TextFault;
use uuid::Uuid;

use super::error::EventProblem;

/// The value of one field, borrowed from the event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FieldValue<'a> {
    /// The event has no such field, or the log does not contain its value.
    Missing,
    Null,
    /// A JSON value other than null, exactly as it is written in the event.
    Json {
        text: &'a str,
        event: &'a Bytes,
    },
    Cell {
        text: &'a Bytes,
        kind: ColumnKind,
    },
    Binary(&'a Bytes),
}

impl<'a> FieldValue<'a> {
    pub(super) fn from_json(text: &'a str, event: &'a Bytes) -> Self {
        match text {
            "null" => Self::Null,
            text => Self::Json { text, event },
        }
    }

    pub(super) fn from_cell(value: &'a CellValue, kind: ColumnKind) -> Self {
        match value {
            CellValue::Null => Self::Null,
            CellValue::Text(text) => Self::Cell { text, kind },
            CellValue::Bytes(bytes) => Self::Binary(bytes),
            CellValue::Unchanged | CellValue::Absent => Self::Missing,
        }
    }

    /// The field as text. JSON strings lose their quotes and escapes, numbers stay as written, and booleans become
    /// `true` or `false`. 16 bytes become a UUID, and other bytes become hexadecimal digits. Returns `None` for a
    /// missing field, null, an object or an array.
    pub(super) fn text(self) -> Result<Option<FieldText<'a>>, TextFault> {
        match self {
            Self::Missing | Self::Null => Ok(None),
            Self::Json { text, event } => json_scalar_to_text(text, event),
            Self::Cell { text: cell, kind } => {
                let text = std::str::from_utf8(cell).map_err(|_| TextFault::NotUtf8)?;
                match (kind, text) {
                    (ColumnKind::Json, _) => json_scalar_to_text(json::trim_whitespace(text), cell),
                    (ColumnKind::Boolean, "t") => Ok(Some(FieldText::Plain("true"))),
                    (ColumnKind::Boolean, "f") => Ok(Some(FieldText::Plain("false"))),
                    _ => Ok(Some(FieldText::Slice { text, event: cell })),
                }
            }
            Self::Binary(bytes) => Ok(Some(FieldText::Made(format_as_uuid_or_hex(bytes)))),
        }
    }

    /// The compact JSON of an object or an array; `None` for any other value.
    #[cold]
    pub(super) fn nested_text(self) -> Option<FieldText<'a>> {
        let text = match self {
            Self::Json { text, .. } => text,
            Self::Cell {
                text,
                kind: ColumnKind::Json,
            } => std::str::from_utf8(text).ok()?,
            _ => return None,
        };
        let compact = json::compact(text, Default::default()).filter(|json| matches!(json[..], [b'{' | b'[', ..]))?;
        String::from_utf8(compact).ok().map(FieldText::Made)
    }

    /// Whether the field is SQL NULL or JSON `null`.
    pub(super) fn is_null(self) -> bool {
        match self {
            Self::Null => true,
            Self::Cell { text, kind } => kind == ColumnKind::Json && text.trim_ascii() == b"null",
            Self::Missing | Self::Json { .. } | Self::Binary(_) => false,
        }
    }

    /// Whether the field is known to be JSON, because it is a member of a message or comes from a JSON column.
    pub(super) fn is_json(self) -> bool {
        match self {
            Self::Json { .. } => true,
            Self::Cell { kind, .. } => kind == ColumnKind::Json,
            Self::Missing | Self::Null | Self::Binary(_) => false,
        }
    }

    /// Whether the field is a JSON string, in a message or in a JSON column.
    pub(super) fn is_json_string(self) -> bool {
        let text = match self {
            Self::Json { text, .. } => text.as_bytes(),
            Self::Cell {
                text,
                kind: ColumnKind::Json,
            } => text.trim_ascii_start(),
            _ => return false,
        };
        text.first() == Some(&b'"')
    }

    /// Whether the field is a number or a boolean, so that its text is already valid JSON.
    pub(super) fn is_number_or_boolean(self) -> bool {
        match self {
            Self::Json { text, .. } => json::is_number_or_boolean(text.as_bytes()),
            Self::Cell { text, kind } => match kind {
                ColumnKind::Boolean => true,
                ColumnKind::Integer | ColumnKind::Float => json::is_number(text),
                ColumnKind::Json => json::is_number_or_boolean(text.trim_ascii()),
                _ => false,
            },
            Self::Missing | Self::Null | Self::Binary(_) => false,
        }
    }

    /// The field's raw text, and the buffer that contains it. Returns `None` if the field is missing or null.
    pub(super) fn raw_text_and_buffer(self) -> Result<Option<(&'a str, &'a Bytes)>, TextFault> {
        match self {
            Self::Missing | Self::Null => Ok(None),
            Self::Json { text, event } => Ok(Some((text, event))),
            Self::Cell { text: bytes, .. } | Self::Binary(bytes) => match std::str::from_utf8(bytes) {
                Ok(text) => Ok(Some((text, bytes))),
                Err(_) => Err(TextFault::NotUtf8),
            },
        }
    }

    /// Follows a path of member names through nested JSON objects. A cell of any type is treated as JSON if it contains
    /// JSON.
    pub(super) fn follow_path(self, path: &[String]) -> Self {
        path.iter().fold(self, |field, name| {
            let Ok(Some((text, event))) = field.raw_text_and_buffer() else {
                return Self::Missing;
            };
            json::find_member(text, name).map_or(Self::Missing, |value| Self::from_json(value, event))
        })
    }

    /// Whether this is a value that a migration gives a new column which is NOT NULL: an empty text or document, or zeros.
    fn is_blank_cell(self) -> bool {
        match self {
            Self::Cell { text, .. } => matches!(
                &text[..],
                b"" | b"{}" | b"[]" | b"0" | b"00000000-0000-0000-0000-000000000000"
            ),
            Self::Binary(bytes) => bytes.iter().all(|byte| *byte == 0),
            Self::Missing | Self::Null | Self::Json { .. } => false,
        }
    }

    /// The field's raw bytes, shared with the event; `None` if the field is missing or null.
    pub(super) fn bytes(self) -> Option<Bytes> {
        match self {
            Self::Missing | Self::Null => None,
            Self::Json { text, event } => Some(event.slice_ref(text.as_bytes())),
            Self::Cell { text: bytes, .. } | Self::Binary(bytes) => Some(bytes.clone()),
        }
    }
}

fn json_scalar_to_text<'a>(text: &'a str, event: &'a Bytes) -> Result<Option<FieldText<'a>>, TextFault> {
    Ok(match text.as_bytes().first() {
        Some(b'"') => Some(match json::decode_string(text)? {
            Cow::Borrowed(text) => FieldText::Slice { text, event },
            Cow::Owned(text) => FieldText::Made(text),
        }),
        Some(b'{' | b'[' | b'n') | None => None,
        Some(_) => Some(FieldText::Slice { text, event }),
    })
}

/// Formats bytes as hexadecimal digits. Exactly 16 bytes are formatted as a UUID.
pub fn format_as_uuid_or_hex(bytes: &[u8]) -> String {
    Uuid::from_slice(bytes).map_or_else(|_| hex::encode(bytes), |uuid| uuid.to_string())
}

/// A field's text, borrowed from the event where possible.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum FieldText<'a> {
    Slice { text: &'a str, event: &'a Bytes },
    Plain(&'a str),
    Made(String),
}

impl FieldText<'_> {
    pub(super) fn as_str(&self) -> &str {
        match self {
            Self::Slice { text, .. } => text,
            Self::Plain(text) => text,
            Self::Made(text) => text,
        }
    }

    pub(super) fn into_bytes(self) -> Bytes {
        match self {
            Self::Slice { text, event } => event.slice_ref(text.as_bytes()),
            Self::Plain(text) => Bytes::copy_from_slice(text.as_bytes()),
            Self::Made(text) => Bytes::from(text),
        }
    }
}

/// The index of a field name in [`FieldRegistry`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct FieldSlot(usize);

/// The names of the fields that a processor reads, and their column indexes in the most recent table.
#[derive(Debug, Default)]
pub(super) struct FieldRegistry {
    names: Vec<String>,
    columns: Vec<Option<usize>>,
    /// Field names that contain dots, each with the nested path to use if the event has no field with exactly that
    /// name.
    dotted: Vec<(FieldSlot, FieldPath)>,
    /// The slots of settings that list several names, each with the slots of those names.
    lists: Vec<(FieldSlot, Vec<FieldSlot>)>,
    nested: NestedPaths,
    /// Whether any slot is in `dotted` or in `lists`.
    has_indirect_slots: bool,
    /// Standard names, each with the field that a path starts at if the event has no field with the standard name.
    aliases: Vec<(String, FieldSlot)>,
    /// The table that `columns` refers to. It is kept alive because tables are compared by address.
    table: Option<Arc<Table>>,
    /// Whether events have the [`ROW_ORIGIN_FIELDS`].
    has_origin: bool,
    /// The values of those fields for `table`; `None` unless a path reads one of them.
    row_origin: Option<[Option<Bytes>; 3]>,
    /// Their values for the last message. It has no schema, and its prefix counts as its table.
    message_origin: [Option<Bytes>; 3],
}

impl FieldRegistry {
    /// A registry whose paths can also read the [`ROW_ORIGIN_FIELDS`]. An event's own field wins over them.
    pub(super) fn with_origin(database_of_messages: Option<&str>) -> Self {
        Self {
            has_origin: true,
            message_origin: [database_of_messages.map(|name| name.to_owned().into()), None, None],
            ..Self::default()
        }
    }

    pub(super) fn register_name(&mut self, name: &str) -> FieldSlot {
        if let Some(known) = self.names.iter().position(|known| known == name) {
            return FieldSlot(known);
        }
        let slot = FieldSlot(self.names.len());
        self.names.push(name.to_owned());
        slot
    }

    /// Like [`Self::register_name`], but a name with dots may also be a path into a JSON field.
    pub(super) fn register_name_or_dotted_path(&mut self, name: &str) -> FieldSlot {
        let slot = self.register_name(name);
        if name.contains('.') {
            let steps: Vec<String> = name.split('.').map(str::to_owned).collect();
            let path = self.register_path(&steps);
            self.dotted.push((slot, FieldPath { fallback: None, ..path }));
            self.has_indirect_slots = true;
        }
        slot
    }

    /// Like [`Self::register_name_or_dotted_path`], for the first of the names whose field is not null.
    pub(super) fn register_names(&mut self, names: &FieldNames) -> FieldSlot {
        if !names.is_list() {
            return self.register_name_or_dotted_path(names);
        }
        let slots = names
            .all()
            .map(|name| self.register_name_or_dotted_path(name))
            .collect();
        // Messages put a slot's name between backticks.
        let slot = self.register_name(&Vec::from_iter(names.all().cloned()).join("` or `"));
        self.lists.push((slot, slots));
        self.has_indirect_slots = true;
        slot
    }

    /// Whether the table that was resolved last has the slot's column, or one of its list.
    pub(super) fn has_column(&self, slot: FieldSlot) -> bool {
        let mut slots = self.listed_slots(slot).unwrap_or_default().iter().chain([&slot]);
        slots.any(|slot| self.column_index(*slot).is_some())
    }

    fn listed_slots(&self, slot: FieldSlot) -> Option<&[FieldSlot]> {
        let (_, slots) = self.lists.iter().find(|(list, _)| *list == slot)?;
        Some(slots)
    }

    /// Lets the paths that are registered from now on use `alias` for the field with these names.
    pub(super) fn register_alias(&mut self, alias: &str, names: &FieldNames) {
        let slot = self.register_names(names);
        self.aliases.push((alias.to_owned(), slot));
    }

    pub(super) fn names(&self) -> &[String] {
        &self.names
    }

    pub(super) fn register_path(&mut self, path: &[String]) -> FieldPath {
        let (first, rest) = path
            .split_first()
            .map_or(("", path), |(first, rest)| (first.as_str(), rest));
        let dotted = path.join(".");
        let origin = ROW_ORIGIN_FIELDS
            .iter()
            .position(|name| self.has_origin && *name == dotted);
        if origin.is_some() {
            self.row_origin = Some(Default::default());
        }
        let own = self.register_name(first);
        let fallback = self
            .aliases
            .iter()
            .find(|(alias, _)| alias == first)
            .map(|(_, slot)| *slot);
        // A column with the standard name wins over the alias, unless it is one of the alias's names.
        let list = fallback.filter(|slot| self.listed_slots(*slot).is_some_and(|slots| slots.contains(&own)));
        FieldPath {
            origin,
            slot: list.unwrap_or(own),
            fallback,
            member: self.nested.register(rest),
        }
    }

    pub(super) fn name(&self, slot: FieldSlot) -> &str {
        &self.names[slot.0]
    }

    /// Extracts the named members from a message; `None` if the message is not a JSON object.
    pub(super) fn extract_message_fields<'a>(&'a self, content: &'a Bytes) -> Option<EventFields<'a>> {
        let text = std::str::from_utf8(content).ok()?;
        let mut members = vec![None; self.names.len()];
        let mut has_other_members = false;
        json::for_each_member(text, |written, value| {
            match self.names.iter().position(|name| written.equals_text(name)) {
                Some(slot) => members[slot] = Some(value),
                None => has_other_members = true,
            }
        })
        .ok()?;
        let scanned = ScannedFields::default();
        for (slot, path) in &self.dotted {
            let inside = |outer| match self
                .nested
                .find(path.member?, FieldValue::from_json(outer, content), &scanned)
            {
                FieldValue::Json { text, .. } => Some(text),
                field => field.is_null().then_some("null"),
            };
            members[slot.0] = members[slot.0].or_else(|| inside(members[path.slot.0]?));
        }
        Some(EventFields::Members {
            members,
            has_other_members,
            content,
            names: self,
            scanned,
        })
    }

    /// The fields of a message that is not a JSON object.
    pub(super) fn fields_without_members(&self) -> EventFields<'_> {
        EventFields::None { names: Some(self) }
    }

    /// Sets the origin for the fields of the next message.
    pub(super) fn resolve_prefix(&mut self, prefix: &str) {
        let [.., table] = &mut self.message_origin;
        if self.row_origin.is_some() && table.as_deref() != Some(prefix.as_bytes()) {
            *table = Some(prefix.to_owned().into());
        }
    }

    /// Whether this table was looked up last.
    pub(super) fn has_resolved_columns_of(&self, table: &Arc<Table>) -> bool {
        self.table.as_ref().is_some_and(|known| Arc::ptr_eq(known, table))
    }

    /// Looks up the field names among a table's columns, for [`Self::row_fields`]. Returns true if the table differs from
    /// that of the previous call.
    pub(super) fn resolve_columns_if_new_table(&mut self, table: &Arc<Table>) -> bool {
        let is_known = self.has_resolved_columns_of(table);
        if !is_known {
            self.columns.clear();
            self.columns
                .extend(self.names.iter().map(|name| table.column_index(name)));
            if let Some(origin) = &mut self.row_origin {
                *origin = [&table.database, &table.schema, &table.name].map(|name| Some(name.clone().into()));
            }
            self.table = Some(Arc::clone(table));
        }
        !is_known
    }

    /// The field's column index in the table that was looked up last.
    pub(super) fn column_index(&self, slot: FieldSlot) -> Option<usize> {
        self.columns.get(slot.0).copied().flatten()
    }

    /// The fields of a row of the table that was looked up last. Unchanged cells are taken from the old row, if the log
    /// has them there.
    pub(super) fn row_fields<'a>(&'a self, table: &'a Table, row: &'a Row, old: Option<&'a Row>) -> EventFields<'a> {
        EventFields::Cells {
            names: self,
            table,
            row,
            old,
            scanned: ScannedFields::default(),
        }
    }
}

/// The path to a possibly nested field, such as `${payload.customer.id}`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct FieldPath {
    slot: FieldSlot,
    /// The field where the path starts if the event lacks `slot`.
    fallback: Option<FieldSlot>,
    /// `None` if the path ends at the field itself.
    member: Option<NestedMember>,
    /// The path's index in [`ROW_ORIGIN_FIELDS`].
    origin: Option<usize>,
}

impl FieldPath {
    /// The message member or column where the path starts.
    pub(super) fn slot(&self) -> FieldSlot {
        self.slot
    }
}

/// The fields that a processor reads from one event.
#[derive(Debug)]
pub(super) enum EventFields<'a> {
    /// The event is a message that is not a JSON object, so it has no fields of its own.
    None { names: Option<&'a FieldRegistry> },
    Members {
        members: Vec<Option<&'a str>>,
        /// Whether the message has a member without a slot.
        has_other_members: bool,
        content: &'a Bytes,
        names: &'a FieldRegistry,
        scanned: ScannedFields,
    },
    Cells {
        names: &'a FieldRegistry,
        table: &'a Table,
        row: &'a Row,
        old: Option<&'a Row>,
        scanned: ScannedFields,
    },
}

impl<'a> EventFields<'a> {
    pub(super) const NONE: Self = Self::None { names: None };

    // Measurements showed that inlining this function makes its small callers too large to be inlined themselves.
    #[inline(never)]
    pub(super) fn field(&self, slot: FieldSlot) -> FieldValue<'a> {
        match self {
            Self::Cells { names, .. } | Self::Members { names, .. } | Self::None { names: Some(names) }
                if names.has_indirect_slots =>
            {
                self.indirect_field(names, self.choose_listed_slot(names, slot))
            }
            _ => self.top_level_field(slot),
        }
    }

    fn indirect_field(&self, names: &FieldRegistry, slot: FieldSlot) -> FieldValue<'a> {
        match self {
            Self::Cells { .. } => self.field_by_dotted_name(names, slot),
            Self::Members { .. } | Self::None { .. } => self.member_or_origin(names, slot),
        }
    }

    /// The first slot of a list that has a value, or else one that is blank or null. Any other slot stays as it is.
    fn choose_listed_slot(&self, names: &FieldRegistry, slot: FieldSlot) -> FieldSlot {
        let slots = names.listed_slots(slot).unwrap_or_default().iter().copied();
        let fields = slots.map(|slot| (slot, self.indirect_field(names, slot)));
        let present = fields.filter(|(_, field)| *field != FieldValue::Missing);
        present
            .min_by_key(|(_, field)| (field.is_null(), field.is_blank_cell()))
            .map_or(slot, |(slot, _)| slot)
    }

    #[cold]
    fn member_or_origin(&self, names: &FieldRegistry, slot: FieldSlot) -> FieldValue<'a> {
        let origin = names.dotted.iter().find(|(dotted, _)| *dotted == slot);
        match (self.top_level_field(slot), origin.and_then(|(_, path)| path.origin)) {
            (FieldValue::Missing, Some(index)) => self.origin_field(index).unwrap_or(FieldValue::Missing),
            (field, _) => field,
        }
    }

    #[inline(always)]
    fn top_level_field(&self, slot: FieldSlot) -> FieldValue<'a> {
        let field = match self {
            Self::None { .. } => None,
            Self::Members { members, content, .. } => members
                .get(slot.0)
                .copied()
                .flatten()
                .map(|text| FieldValue::from_json(text, content)),
            Self::Cells {
                names, table, row, old, ..
            } => names.column_index(slot).and_then(|column| {
                Some(FieldValue::from_cell(
                    cell_or_old_value(row, *old, column)?,
                    table.columns.get(column)?.kind,
                ))
            }),
        };
        field.unwrap_or(FieldValue::Missing)
    }

    #[cold]
    fn field_by_dotted_name(&self, names: &FieldRegistry, slot: FieldSlot) -> FieldValue<'a> {
        match names.dotted.iter().find(|(dotted, _)| *dotted == slot) {
            Some((_, path)) if names.column_index(slot).is_none() => self.field_at_path(path),
            _ => self.top_level_field(slot),
        }
    }

    pub(super) fn field_at_path(&self, path: &FieldPath) -> FieldValue<'a> {
        self.field_at_path_with(path, None)
    }

    /// `shared` keeps the scans for a caller that makes the fields of one event several times.
    fn field_at_path_with(&self, path: &FieldPath, shared: Option<&ScannedFields>) -> FieldValue<'a> {
        let start = match (self.top_level_field(path.slot), path.fallback) {
            (FieldValue::Missing, Some(fallback)) => self.field(fallback),
            (field, _) => field,
        };
        let end = match (path.member, self) {
            (None, _) => start,
            (Some(_), Self::None { .. }) => FieldValue::Missing,
            (Some(member), Self::Members { names, scanned, .. } | Self::Cells { names, scanned, .. }) => {
                names.nested.find(member, start, shared.unwrap_or(scanned))
            }
        };
        match (end, path.origin) {
            (FieldValue::Missing, Some(index)) => self.origin_field(index).unwrap_or(FieldValue::Missing),
            (field, _) => field,
        }
    }

    fn origin_field(&self, index: usize) -> Option<FieldValue<'a>> {
        let origin = match self {
            Self::Cells { names, .. } => names.row_origin.as_ref()?,
            Self::Members { names, .. } => &names.message_origin,
            Self::None { names } => &(*names)?.message_origin,
        };
        Some(FieldValue::Cell {
            text: origin.get(index)?.as_ref()?,
            kind: ColumnKind::Text,
        })
    }

    /// The field's column and its table; `None` for a member of a message or of a JSON column.
    pub(super) fn column(&self, slot: FieldSlot) -> Option<(&'a Table, &'a Column)> {
        let Self::Cells { names, table, .. } = self else {
            return None;
        };
        Some((
            table,
            table
                .columns
                .get(names.column_index(self.choose_listed_slot(names, slot))?)?,
        ))
    }

    /// The top-level fields that no setting reads, that are not null, and whose names `is_wanted` accepts.
    pub(super) fn unread_fields(&self, is_wanted: impl Fn(&str) -> bool) -> Vec<(String, FieldValue<'a>)> {
        let mut found = Vec::new();
        let mut add = |names: &FieldRegistry, name: &str, value: FieldValue<'a>| {
            if is_wanted(name) && !value.is_null() && !names.names.iter().any(|read| read == name) {
                found.push((name.to_owned(), value));
            }
        };
        match *self {
            Self::Members {
                has_other_members: true,
                content,
                names,
                ..
            } => {
                // The message was read before, so it is a JSON object.
                let _ = json::for_each_member(str::from_utf8(content).unwrap_or_default(), |name, value| {
                    add(
                        names,
                        &name.decoded_text().unwrap_or_default(),
                        FieldValue::from_json(value, content),
                    );
                });
            }
            Self::Cells { names, table, row, .. } => {
                for (column, value) in table.columns.iter().zip(&row.values) {
                    add(names, &column.name, FieldValue::from_cell(value, column.kind));
                }
            }
            Self::Members { .. } | Self::None { .. } => {}
        }
        found
    }

    /// Whether a top-level field that no setting reads has nearly the slot's name.
    pub(super) fn has_other_spelling_of(&self, names: &FieldRegistry, slot: FieldSlot) -> bool {
        let slots = names.listed_slots(slot).unwrap_or(std::slice::from_ref(&slot));
        let is_near = |name: &str| slots.iter().any(|slot| is_nearly_equal(name, names.name(*slot)));
        !self.unread_fields(is_near).is_empty()
    }

    /// Whether the path starts at a column whose value the log does not contain.
    pub(super) fn is_missing_from_log(&self, path: &FieldPath) -> bool {
        let Self::Cells { names, row, old, .. } = self else {
            return false;
        };
        let slot = self.choose_listed_slot(names, path.slot);
        let slots = names.listed_slots(slot).unwrap_or_default().iter().chain([&slot]);
        slots
            .filter_map(|slot| cell_or_old_value(row, *old, names.column_index(*slot)?))
            .any(|value| matches!(value, CellValue::Unchanged | CellValue::Absent))
    }
}

/// Returns a row's cell. If the cell is unchanged or absent, the old row's value is used where there is one. For
/// example, with `binlog_row_image=MINIMAL` the new row of an UPDATE lacks the key.
pub(super) fn cell_or_old_value<'a>(row: &'a Row, old: Option<&'a Row>, column: usize) -> Option<&'a CellValue> {
    let value = row.values.get(column)?;
    let old_value = || {
        old?.values
            .get(column)
            .filter(|old| !matches!(old, CellValue::Absent | CellValue::Unchanged))
    };
    match value {
        CellValue::Unchanged | CellValue::Absent => Some(old_value().unwrap_or(value)),
        _ => Some(value),
    }
}

/// A field's text, or an error that names the field if its value cannot be converted to text.
pub(super) fn field_text_or_error<'a>(
    field: FieldValue<'a>,
    name: &str,
) -> Result<Option<FieldText<'a>>, EventProblem> {
    field.text().map_err(|fault| EventProblem::NotText {
        field: name.to_owned(),
        fault,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cell_text(text: &'static [u8], kind: ColumnKind) -> Result<Option<String>, TextFault> {
        let value = CellValue::Text(Bytes::from_static(text));
        Ok(FieldValue::from_cell(&value, kind)
            .text()?
            .map(|text| text.as_str().to_owned()))
    }

    fn binary(bytes: &'static [u8]) -> String {
        let value = CellValue::Bytes(Bytes::from_static(bytes));
        let text = FieldValue::from_cell(&value, ColumnKind::Binary)
            .text()
            .unwrap()
            .unwrap();
        String::from_utf8(text.into_bytes().to_vec()).unwrap()
    }

    fn json(text: &'static str) -> Result<Option<String>, TextFault> {
        let event = Bytes::from_static(text.as_bytes());
        let text = std::str::from_utf8(&event).unwrap();
        Ok(FieldValue::from_json(text, &event)
            .text()?
            .map(|text| String::from_utf8(text.into_bytes().to_vec()).unwrap()))
    }

    #[test]
    fn json_scalars_convert_to_text_but_null_objects_and_arrays_do_not() {
        let some = |text: &str| Ok(Some(text.to_owned()));
        assert_eq!(json(r#""plain""#), some("plain"));
        assert_eq!(json(r#""\u00e9\n\"""#), some("é\n\""));
        assert_eq!(json(r#""""#), some(""));
        assert_eq!(json("12345678901234567890.10"), some("12345678901234567890.10"));
        assert_eq!(json("true"), some("true"));
        for none in ["null", "{}", "[]", r#"{"a":1}"#] {
            assert_eq!(json(none), Ok(None));
        }
        assert_eq!(json(r#""\udfff""#), Err(TextFault::LoneSurrogate));
    }

    #[test]
    fn cells_convert_to_text_by_column_type() {
        let some = |text: &str| Ok(Some(text.to_owned()));
        assert_eq!(cell_text(b"t", ColumnKind::Boolean), some("true"));
        assert_eq!(cell_text(b"f", ColumnKind::Boolean), some("false"));
        assert_eq!(cell_text(b"t", ColumnKind::Text), some("t"));
        assert_eq!(cell_text(b"1.50", ColumnKind::Numeric), some("1.50"));
        assert_eq!(cell_text(b" \"a\\tb\" ", ColumnKind::Json), some("a\tb"));
        assert_eq!(cell_text(b" 5 ", ColumnKind::Json), some("5"));
        assert_eq!(cell_text(b" null", ColumnKind::Json), Ok(None));
        assert_eq!(cell_text(b"{}", ColumnKind::Json), Ok(None));
        assert_eq!(cell_text(b"\xff", ColumnKind::Text), Err(TextFault::NotUtf8));
    }

    #[test]
    fn bytes_are_formatted_as_a_uuid_or_as_hex() {
        let uuid = b"\x01\x23\x45\x67\x89\xab\xcd\xef\x01\x23\x45\x67\x89\xab\xcd\xef";
        assert_eq!(binary(uuid), "01234567-89ab-cdef-0123-456789abcdef");
        assert_eq!(binary(b"\x00\xff"), "00ff");
        assert_eq!(binary(b""), "");
    }

    #[test]
    fn paths_descend_into_json_in_text_and_binary_cells() {
        let path = ["customer".to_owned(), "id".to_owned()];
        let json = Bytes::from_static(br#"{"customer": {"id": 1, "id": 42}}"#);
        let text = FieldValue::Cell {
            text: &json,
            kind: ColumnKind::Text,
        }
        .follow_path(&path)
        .text()
        .unwrap()
        .unwrap();
        assert_eq!(text.as_str(), "42");
        assert_eq!(
            FieldValue::Binary(&json).follow_path(&path).bytes().as_deref(),
            Some(&b"42"[..])
        );
        let scalar = Bytes::from_static(b"5");
        assert_eq!(
            FieldValue::Cell {
                text: &scalar,
                kind: ColumnKind::Json
            }
            .follow_path(&path),
            FieldValue::Missing
        );
        assert_eq!(FieldValue::Null.follow_path(&path), FieldValue::Missing);
    }
}
