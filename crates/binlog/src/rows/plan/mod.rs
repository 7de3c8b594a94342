//! The decoding plan of a table: how to extract and format each cell, and the table's column names. It is computed once
//! for a table map, so that decoding a row is cheap.
//!
//! Servers repeat the table map for each statement. A plan stays valid while the map's bytes are unchanged. So does its
//! `Arc<Table>`, whose pointer other modules use as a cache key.

use std::borrow::Cow;
use std::sync::Arc;

use bytes::Bytes;
use tailpost_core::event::UnreadableReason;
use tailpost_core::report::Failure;
use tailpost_core::report::plural::count_of;
use tailpost_core::row::{CellValue, Column, ColumnKind, NameCase, Row, Table};

use super::cell::{CellDecodePlan, CellDecoding, CellWidth, StringEncoding};
use super::charset::{Charset, CharsetError};
use super::column_type::ColumnType;
use super::declared_type::declared_type;
use super::described::{DescribedColumn, DescribedTable, UuidOrInetType, matches_binlog_column, type_text};
use super::format::TextFormat;
use super::table_map::{TableMap, TableMapColumn};
use super::walk::RowPair;
use super::{old_temporal, temporal};

/// How to decode the rows of a table, computed from one table map.
#[derive(Debug, Clone)]
pub struct TableDecodePlan {
    table: Arc<Table>,
    cells: Vec<CellDecodePlan>,
    /// The allowed strings of each ENUM and SET column, in UTF-8.
    choices: Vec<Vec<Bytes>>,
    /// Set if the names of some columns are not known.
    pub unreadable_reason: Option<UnreadableReason>,
    /// The index of the `row_end` column, if the table uses MariaDB's system versioning.
    row_end: Option<usize>,
    /// The indexes of the columns that could belong to such a period.
    timestamps: Vec<usize>,
}

/// Why a table's rows cannot be decoded. The error persists until the server's settings, the table or tailpost change.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Failure)]
pub enum PlanError {
    #[error("the binlog has no column names for `{table}`")]
    #[remedy("set binlog_row_metadata=FULL on the server")]
    NoNames { table: String },
    #[error(
        "`{table}` has {columns} in the database, expected {expected} as in the binlog: the table was altered after \
         the rows were written, or has hidden columns that only the binlog shows",
        columns = count_of(.found, "columns")
    )]
    #[remedy("set binlog_row_metadata=FULL on the server")]
    ColumnCount {
        table: String,
        found: usize,
        expected: usize,
    },
    #[error(
        "column `{column}` of `{table}` is {found} in the database, expected {expected} as in the binlog: the column \
         was altered after the rows were written"
    )]
    #[remedy("set binlog_row_metadata=FULL on the server")]
    DoesNotFit {
        table: String,
        column: String,
        /// The column's `COLUMN_TYPE` in the database, with its character set if it has one.
        found: String,
        expected: String,
    },
    #[error(
        "column `{column}` of `{table}` is not in the database any more, so its exact type is unknown: the binlog \
         only says {kind}"
    )]
    Gone {
        table: String,
        column: String,
        kind: String,
    },
    #[error("cannot find the {what} of column `{column}` of `{table}` in the binlog or in the database")]
    Lacks {
        table: String,
        column: String,
        what: &'static str,
    },
    #[error("column `{column}` of `{table}` has the collation {collation}, whose charset tailpost does not know")]
    UnknownCollation {
        table: String,
        column: String,
        collation: u64,
    },
    #[error("column `{column}` of `{table}` has the charset `{charset}`, which tailpost does not know")]
    UnknownCharset {
        table: String,
        column: String,
        charset: String,
    },
    #[error("the ENUM or SET members of column `{column}` of `{table}` are not valid text in the column's charset")]
    Strings {
        table: String,
        column: String,
        source: Option<CharsetError>,
    },
}

impl TableDecodePlan {
    /// Builds a table's decoding plan from its table map, and takes missing details from the database's description.
    ///
    /// If the binlog has column names, the description is matched by name. It then only supplies details that the
    /// binlog lacks, such as the fractional digits of old temporal types and MariaDB's UUID, INET4 and INET6. Without
    /// names, the description must match every column.
    ///
    /// # Errors
    /// Neither source has a needed name or detail, or the two contradict each other.
    pub fn new(map: &TableMap, described: Option<&DescribedTable>) -> Result<Self, PlanError> {
        let names_in_log = map.has_column_names();
        match described {
            None if !names_in_log => return Err(PlanError::NoNames { table: map.full_name() }),
            Some(described) if !names_in_log && described.columns.len() != map.columns.len() => {
                return Err(PlanError::ColumnCount {
                    table: map.full_name(),
                    found: described.columns.len(),
                    expected: map.columns.len(),
                });
            }
            _ => {}
        }
        let mut planner = DecodePlanBuilder {
            map,
            choices: Vec::new(),
        };
        let (mut columns, mut cells) = (Vec::new(), Vec::new());
        for (index, mapped) in map.columns.iter().enumerate() {
            let described = match (&mapped.name, described) {
                (_, None) => None,
                (Some(name), Some(described)) => planner.find_description_by_name(mapped, name, described)?,
                (None, Some(described)) => planner.find_description_by_index(mapped, index, described)?,
            };
            let name = mapped.name.as_deref().or(described.map(|it| it.name.as_str()));
            let facts = ColumnFacts {
                name: name.ok_or_else(|| PlanError::NoNames { table: map.full_name() })?,
                mapped,
                described,
            };
            let (cell, kind) = planner.plan_column_decoding(&facts)?;
            cells.push(cell);
            columns.push(Column {
                name: facts.name.to_owned(),
                kind,
                declared: declared_type(mapped, described),
                key: match described {
                    Some(described) if !names_in_log => described.key,
                    _ => mapped.key,
                },
            });
        }
        let is_hash = |column: &Column| {
            column
                .name
                .strip_prefix("DB_ROW_HASH_")
                .is_some_and(|number| number.parse::<u32>().is_ok())
        };
        while columns.last().is_some_and(is_hash) && map.may_have_only_hidden_columns_from(columns.len() - 1) {
            columns.pop();
        }
        Ok(planner.finish(columns, cells))
    }

    /// Builds the decoding plan for a table map without column names, from the columns that `history` found for it. Any
    /// further columns in the map are the server's hidden columns.
    ///
    /// # Errors
    /// A character set is not supported, or a cell's width is unknown.
    pub fn with_columns(map: &TableMap, described: &[DescribedColumn]) -> Result<Self, PlanError> {
        let mut described = described.to_vec();
        if map.may_have_versioning_columns_at(described.len()) {
            // Add the hidden system versioning columns, as a binlog with column names would show them.
            let key = described.iter().any(|column| column.key);
            described.push(DescribedColumn::untyped("row_start".to_owned()));
            described.push(DescribedColumn {
                key,
                ..DescribedColumn::untyped("row_end".to_owned())
            });
        }
        let mut planner = DecodePlanBuilder {
            map,
            choices: Vec::new(),
        };
        let (mut columns, mut cells) = (Vec::new(), Vec::new());
        for (mapped, column) in map.columns.iter().zip(&described) {
            let (cell, kind) = match mapped.kind {
                ColumnType::Enum { bytes } | ColumnType::Set { bytes } if column.lacks_type() => {
                    cell_plan_with_kind(CellWidth::Fixed(bytes), CellDecoding::Unknown, ColumnKind::Text)
                }
                ColumnType::Integer { bytes } if column.lacks_type() && mapped.unsigned.is_none() => {
                    fixed_width_text_cell_plan(bytes, TextFormat::EitherSign, ColumnKind::Integer)
                }
                _ => planner.plan_column_decoding(&ColumnFacts {
                    name: &column.name,
                    mapped,
                    described: Some(column),
                })?,
            };
            cells.push(cell);
            columns.push(Column {
                name: column.name.clone(),
                kind,
                declared: declared_type(mapped, Some(column)),
                key: column.key,
            });
        }
        cells.resize(
            map.columns.len(),
            fixed_width_text_cell_plan(8, TextFormat::Unsigned, ColumnKind::Integer).0,
        );
        Ok(planner.finish(columns, cells))
    }

    pub fn with_name_case(mut self, name_case: NameCase) -> Self {
        Arc::make_mut(&mut self.table).name_case = name_case;
        self
    }

    pub fn with_id_auto_increment_restarts(mut self, id_restarts: bool) -> Self {
        Arc::make_mut(&mut self.table).id_restarts = id_restarts;
        self
    }

    /// Whether this is a history row, which MariaDB's system versioning inserts to keep the old version of an updated
    /// row.
    pub fn is_versioning_history_row(&self, row: &Row) -> bool {
        let end = self.row_end.and_then(|index| row.values.get(index));
        matches!(end, Some(CellValue::Text(end)) if !CURRENT.contains(&&end[..]))
    }

    /// Whether the table may have system versioning with period columns under names of their own.
    pub fn may_have_custom_versioning_columns(&self) -> bool {
        self.row_end.is_none() && self.timestamps.len() >= 2
    }

    /// Whether `row` is the history row for this update: the old row, with a period that ends where the new one begins.
    pub fn is_history_row_of_update(&self, row: &Row, update: &RowPair) -> bool {
        let (Some(old), Some(new)) = (&update.before, &update.after) else {
            return false;
        };
        let mut changed = old.values.iter().zip(&row.values).filter(|(old, kept)| old != kept);
        let (Some((CellValue::Text(old_end), end)), None) = (changed.next(), changed.next()) else {
            return false;
        };
        CURRENT.contains(&&old_end[..]) && self.timestamps.iter().any(|at| new.values.get(*at) == Some(end))
    }

    pub fn table(&self) -> &Arc<Table> {
        &self.table
    }

    pub(super) fn column_decode_plans(&self) -> &[CellDecodePlan] {
        &self.cells
    }

    /// The allowed strings of an ENUM or SET column, by the index of its list in this plan.
    pub(super) fn enum_or_set_members(&self, index: u16) -> &[Bytes] {
        self.choices.get(usize::from(index)).map_or(&[], Vec::as_slice)
    }
}

/// The end of a current row's period: the largest TIMESTAMP, before and since MariaDB 11.5.
const CURRENT: [&[u8]; 2] = [b"2038-01-19 03:14:07.999999", b"2106-02-07 06:28:15.999999"];

/// The maximum size of any value, which is the upper limit of the servers' `max_allowed_packet`.
const MAX_VALUE_BYTES: u32 = 1 << 30;

struct DecodePlanBuilder<'m> {
    map: &'m TableMap,
    choices: Vec<Vec<Bytes>>,
}

/// Everything known about one column, from the table map and from the database's description.
struct ColumnFacts<'f> {
    name: &'f str,
    mapped: &'f TableMapColumn,
    described: Option<&'f DescribedColumn>,
}

impl DecodePlanBuilder<'_> {
    fn finish(self, columns: Vec<Column>, cells: Vec<CellDecodePlan>) -> TableDecodePlan {
        let is_versioned = matches!(&columns[..], [.., start, end] if start.name == "row_start" && end.name == "row_end")
            && self.map.may_have_versioning_columns_at(columns.len() - 2);
        let row_end = is_versioned.then(|| columns.len() - 1);
        let table = Table {
            database: self.map.schema.clone(),
            schema: self.map.schema.clone(),
            name: self.map.table.clone(),
            name_case: NameCase::Sensitive,
            keyed: columns.iter().any(|column| column.key),
            id_restarts: false,
            id_generation: None,
            columns,
        };
        TableDecodePlan {
            table: Arc::new(table),
            cells,
            choices: self.choices,
            unreadable_reason: None,
            row_end,
            timestamps: self.map.possible_versioning_column_indexes().collect(),
        }
    }

    /// Finds a column in the database's description by its name. Returns `None` if the table map alone is enough to
    /// decode the column.
    fn find_description_by_name<'d>(
        &self,
        mapped: &TableMapColumn,
        name: &str,
        described: &'d DescribedTable,
    ) -> Result<Option<&'d DescribedColumn>, PlanError> {
        if !self.map.has_ambiguous_type(mapped) && !self.map.lacks_column_metadata(mapped) {
            return Ok(None);
        }
        match described.columns.iter().find(|column| column.name == name) {
            Some(found) if matches_binlog_column(found, mapped) => Ok(Some(found)),
            Some(found) => Err(self.type_mismatch_error(mapped, found)),
            None => Err(PlanError::Gone {
                table: self.map.full_name(),
                column: name.to_owned(),
                kind: mapped.kind.to_string(),
            }),
        }
    }

    fn find_description_by_index<'d>(
        &self,
        mapped: &TableMapColumn,
        index: usize,
        described: &'d DescribedTable,
    ) -> Result<Option<&'d DescribedColumn>, PlanError> {
        match described.columns.get(index) {
            Some(found) if !matches_binlog_column(found, mapped) => Err(self.type_mismatch_error(mapped, found)),
            found => Ok(found),
        }
    }

    fn type_mismatch_error(&self, mapped: &TableMapColumn, found: &DescribedColumn) -> PlanError {
        let charset = found.charset.as_ref();
        let sign = match mapped.unsigned {
            Some(true) => ", unsigned",
            Some(false) => ", signed",
            None => "",
        };
        let collation = mapped.collation.map(|id| format!(", collation {id}"));
        PlanError::DoesNotFit {
            table: self.map.full_name(),
            column: found.name.clone(),
            found: charset.map_or_else(
                || format!("`{}`", found.column_type),
                |charset| format!("`{}` in `{charset}`", found.column_type),
            ),
            expected: format!("{}{sign}{}", mapped.kind, collation.unwrap_or_default()),
        }
    }

    fn plan_column_decoding(&mut self, facts: &ColumnFacts<'_>) -> Result<(CellDecodePlan, ColumnKind), PlanError> {
        Ok(match facts.mapped.kind {
            ColumnType::Integer { bytes } => {
                let unsigned = self.is_unsigned(facts)?;
                let format = if unsigned {
                    TextFormat::Unsigned
                } else {
                    TextFormat::Signed
                };
                fixed_width_text_cell_plan(bytes, format, ColumnKind::Integer)
            }
            ColumnType::Year => fixed_width_text_cell_plan(1, TextFormat::Year, ColumnKind::Integer),
            ColumnType::Float => fixed_width_text_cell_plan(4, TextFormat::Float, ColumnKind::Float),
            ColumnType::Double => fixed_width_text_cell_plan(8, TextFormat::Double, ColumnKind::Float),
            ColumnType::Decimal {
                precision,
                scale,
                bytes,
            } => fixed_width_text_cell_plan(bytes, TextFormat::Decimal { precision, scale }, ColumnKind::Numeric),
            ColumnType::Bit { bits } => {
                // A BIT column takes at most 8 bytes, so the conversion cannot fail.
                let width = CellWidth::Fixed(u8::try_from(bits.div_ceil(8)).unwrap_or(u8::MAX));
                cell_plan_with_kind(width, CellDecoding::Content(StringEncoding::Bytes), ColumnKind::Binary)
            }
            ColumnType::Date
            | ColumnType::Time { .. }
            | ColumnType::DateTime { .. }
            | ColumnType::Timestamp { .. }
            | ColumnType::OldTime
            | ColumnType::OldDateTime
            | ColumnType::OldTimestamp => {
                let (bytes, format) = self.temporal_size_and_format(facts)?;
                fixed_width_text_cell_plan(bytes, format, ColumnKind::Text)
            }
            ColumnType::Char { .. }
            | ColumnType::VarChar { .. }
            | ColumnType::Blob { .. }
            | ColumnType::CompressedVarChar { .. }
            | ColumnType::CompressedBlob { .. } => self.plan_string_decoding(facts)?,
            ColumnType::Enum { bytes } => {
                let choices = self.store_enum_or_set_members(facts)?;
                cell_plan_with_kind(
                    CellWidth::Fixed(bytes),
                    CellDecoding::Enum { choices },
                    ColumnKind::Text,
                )
            }
            ColumnType::Set { bytes } => {
                let choices = self.store_enum_or_set_members(facts)?;
                cell_plan_with_kind(CellWidth::Fixed(bytes), CellDecoding::Set { choices }, ColumnKind::Text)
            }
            ColumnType::Json { length_bytes } => {
                let reading = CellDecoding::Printed(TextFormat::Json);
                cell_plan_with_kind(CellWidth::Counted(length_bytes), reading, ColumnKind::Json)
            }
            ColumnType::Geometry { length_bytes } | ColumnType::Vector { length_bytes } => {
                let reading = CellDecoding::Content(StringEncoding::Bytes);
                cell_plan_with_kind(CellWidth::Counted(length_bytes), reading, ColumnKind::Binary)
            }
        })
    }

    /// Returns the size in bytes and the text format of a date or time column.
    fn temporal_size_and_format(&self, facts: &ColumnFacts<'_>) -> Result<(u8, TextFormat), PlanError> {
        Ok(match facts.mapped.kind {
            ColumnType::Time { digits } => (3 + temporal::fraction_byte_len(digits), TextFormat::Time { digits }),
            ColumnType::DateTime { digits } => {
                (5 + temporal::fraction_byte_len(digits), TextFormat::DateTime { digits })
            }
            ColumnType::Timestamp { digits } => (
                4 + temporal::fraction_byte_len(digits),
                TextFormat::Timestamp { digits },
            ),
            ColumnType::OldTime => {
                let digits = self.fractional_digits(facts)?;
                (old_temporal::time_byte_len(digits), TextFormat::OldTime { digits })
            }
            ColumnType::OldDateTime => {
                let digits = self.fractional_digits(facts)?;
                (
                    old_temporal::datetime_byte_len(digits),
                    TextFormat::OldDateTime { digits },
                )
            }
            ColumnType::OldTimestamp => {
                let digits = self.fractional_digits(facts)?;
                (
                    old_temporal::timestamp_byte_len(digits),
                    TextFormat::OldTimestamp { digits },
                )
            }
            _ => (3, TextFormat::Date),
        })
    }

    /// Plans the decoding of a text or binary string column, whose cells have a length prefix.
    fn plan_string_decoding(&self, facts: &ColumnFacts<'_>) -> Result<(CellDecodePlan, ColumnKind), PlanError> {
        let hidden = facts.described.and_then(|it| type_text(it).uuid_or_inet_type());
        if let (ColumnType::Char { bytes }, Some(hidden)) = (facts.mapped.kind, hidden) {
            let (format, kind) = match hidden {
                UuidOrInetType::Uuid => (TextFormat::Uuid, ColumnKind::Uuid),
                UuidOrInetType::Inet4 => (TextFormat::Inet4, ColumnKind::Text),
                UuidOrInetType::Inet6 => (TextFormat::Inet6, ColumnKind::Text),
            };
            return Ok(cell_plan_with_kind(
                CellWidth::for_string_of_max_bytes(bytes),
                CellDecoding::Printed(format),
                kind,
            ));
        }
        if facts.described.is_none() && self.map.has_ambiguous_type(facts.mapped) {
            return Err(self.missing_metadata_error(facts, "type (BINARY, UUID, INET4 or INET6)"));
        }
        let content = self.string_encoding(facts)?;
        let (width, reading) = match facts.mapped.kind {
            ColumnType::Char { bytes } if matches!(content, StringEncoding::Bytes) => (
                CellWidth::for_string_of_max_bytes(bytes),
                CellDecoding::Padded { bytes },
            ),
            ColumnType::Char { bytes } | ColumnType::VarChar { bytes } => (
                CellWidth::for_string_of_max_bytes(bytes),
                CellDecoding::Content(content),
            ),
            ColumnType::CompressedVarChar { bytes } => {
                let limit = u32::from(bytes);
                (
                    CellWidth::for_string_of_max_bytes(bytes),
                    CellDecoding::Compressed { limit, content },
                )
            }
            ColumnType::CompressedBlob { length_bytes } => {
                let limit = MAX_VALUE_BYTES.min(u32::MAX >> (32 - 8 * u32::from(length_bytes.min(4))));
                (
                    CellWidth::Counted(length_bytes),
                    CellDecoding::Compressed { limit, content },
                )
            }
            ColumnType::Blob { length_bytes } => (CellWidth::Counted(length_bytes), CellDecoding::Content(content)),
            _ => return Err(self.missing_metadata_error(facts, "length")),
        };
        Ok(cell_plan_with_kind(width, reading, content.column_kind()))
    }

    fn table_and_column_names(&self, facts: &ColumnFacts<'_>) -> (String, String) {
        (self.map.full_name(), facts.name.to_owned())
    }

    fn missing_metadata_error(&self, facts: &ColumnFacts<'_>, what: &'static str) -> PlanError {
        let (table, column) = self.table_and_column_names(facts);
        PlanError::Lacks { table, column, what }
    }

    fn is_unsigned(&self, facts: &ColumnFacts<'_>) -> Result<bool, PlanError> {
        let described = facts.described.map(|it| type_text(it).is_unsigned());
        let unsigned = facts.mapped.unsigned.or(described);
        unsigned.ok_or_else(|| self.missing_metadata_error(facts, "signedness"))
    }

    fn fractional_digits(&self, facts: &ColumnFacts<'_>) -> Result<u8, PlanError> {
        let digits = facts.described.and_then(|it| type_text(it).fractional_digits());
        digits.ok_or_else(|| self.missing_metadata_error(facts, "number of fractional digits"))
    }

    fn string_encoding(&self, facts: &ColumnFacts<'_>) -> Result<StringEncoding, PlanError> {
        let charset = match (facts.mapped.collation, facts.described) {
            (Some(collation), _) => {
                let charset = u16::try_from(collation).ok().and_then(Charset::from_collation);
                charset.ok_or_else(|| {
                    let (table, column) = self.table_and_column_names(facts);
                    PlanError::UnknownCollation {
                        table,
                        column,
                        collation,
                    }
                })?
            }
            // Assume UTF-8 if the character set is unknown. Non-ASCII text in another set is rarely valid UTF-8, so a
            // wrong assumption causes an error rather than wrong text.
            (None, Some(described)) if described.lacks_charset() => return Ok(StringEncoding::Utf8),
            (None, Some(described)) => {
                let Some(name) = described.charset.as_deref() else {
                    return Ok(StringEncoding::Bytes);
                };
                Charset::from_name(name).ok_or_else(|| {
                    let (table, column) = self.table_and_column_names(facts);
                    let charset = name.to_owned();
                    PlanError::UnknownCharset { table, column, charset }
                })?
            }
            (None, None) => return Err(self.missing_metadata_error(facts, "charset")),
        };
        Ok(if charset.is_binary() {
            StringEncoding::Bytes
        } else if charset.is_utf8() {
            StringEncoding::Utf8
        } else {
            StringEncoding::Coded(charset)
        })
    }

    /// Stores the allowed strings of an ENUM or SET column in the plan, and returns the index of that list.
    fn store_enum_or_set_members(&mut self, facts: &ColumnFacts<'_>) -> Result<u16, PlanError> {
        let strings = match (&facts.mapped.strings, facts.described) {
            (Some(strings), _) => {
                let content = self.string_encoding(facts)?;
                let in_utf8 = strings.iter().map(|string| match content {
                    // An ENUM can also have the `binary` character set. Its strings are then read as UTF-8.
                    StringEncoding::Utf8 | StringEncoding::Bytes => {
                        str::from_utf8(string).map(Cow::Borrowed).map_err(|_| None)
                    }
                    StringEncoding::Coded(charset) => charset.decode(string).map_err(Some),
                });
                // Copy the strings, because decoded values outlive the table map's bytes.
                let copied = in_utf8.map(|string| string.map(|string| Bytes::copy_from_slice(string.as_bytes())));
                copied.collect::<Result<Vec<_>, _>>().map_err(|source| {
                    let (table, column) = self.table_and_column_names(facts);
                    PlanError::Strings { table, column, source }
                })?
            }
            (None, described) => {
                let strings = described.and_then(|it| type_text(it).enum_or_set_members());
                let strings = strings.ok_or_else(|| self.missing_metadata_error(facts, "ENUM or SET members"))?;
                let copied = strings.iter().map(|string| Bytes::copy_from_slice(string.as_bytes()));
                copied.collect()
            }
        };
        // There is at most one list for each column, so the index fits in a `u16`.
        let index = u16::try_from(self.choices.len()).unwrap_or(u16::MAX);
        self.choices.push(strings);
        Ok(index)
    }
}

fn cell_plan_with_kind(width: CellWidth, reading: CellDecoding, kind: ColumnKind) -> (CellDecodePlan, ColumnKind) {
    (CellDecodePlan { width, reading }, kind)
}

fn fixed_width_text_cell_plan(bytes: u8, format: TextFormat, kind: ColumnKind) -> (CellDecodePlan, ColumnKind) {
    cell_plan_with_kind(CellWidth::Fixed(bytes), CellDecoding::Printed(format), kind)
}

#[cfg(test)]
mod tests;
