//! Parses the TABLE_MAP event, which describes a table before the rows events that refer to it.
//!
//! Column types are always present. Column names, ENUM and SET strings and the primary key need
//! `binlog_row_metadata=FULL`. Signedness and character sets also come with MINIMAL. MariaDB's default, NO_LOG, has
//! none of these. Other metadata (geometry types, visibility, vector dimensions, future additions) is skipped, because
//! no cell needs it.
//!
//! For the format, see `Table_map_event` in MySQL's source.

use bytes::Bytes;
use tailpost_core::row::Table;

use super::column_type::{ColumnType, TypeError};
use super::described::{
    DescribedColumn, DescribedTable, description_before_alter, matches_binlog_column, may_match_binlog_column,
    type_text,
};
use super::optional_metadata::{self, MetadataError};
use crate::byte_reader::{ByteReader, ReadError};

/// The kind of server that wrote a table map. It affects parsing, but the table map does not state it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TableMapFlavor {
    MySql,
    /// MySQL 8. Some releases have no signedness bit for YEAR columns (8.0.15 has none, 9.7 has one), so the signedness
    /// of the columns after a YEAR is unknown.
    MySql8,
    /// MariaDB. Its table maps give GEOMETRY columns a charset entry, and show UUID, INET4 and INET6 columns as BINARY.
    MariaDb,
}

impl TableMapFlavor {
    /// Determines the kind of server from the version that the binlog file states.
    pub fn from_server_version(version: &str, mariadb: bool) -> Self {
        match version.split('.').next() {
            _ if mariadb => Self::MariaDb,
            Some("8") => Self::MySql8,
            _ => Self::MySql,
        }
    }
}

/// A table's name and columns, as described by a TABLE_MAP event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TableMap {
    flavor: TableMapFlavor,
    pub(super) schema: String,
    pub(super) table: String,
    pub(super) columns: Vec<TableMapColumn>,
    /// Whether the table map's metadata lists the columns of a primary key.
    pub(super) has_key: bool,
}

/// A column in a table map: its type, and whatever optional metadata the server logged for it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct TableMapColumn {
    pub(super) kind: ColumnType,
    pub(super) name: Option<String>,
    pub(super) unsigned: Option<bool>,
    /// The collation id of a CHAR, VARCHAR, TEXT, ENUM or SET column. It is 63 for BINARY, VARBINARY and BLOB.
    pub(super) collation: Option<u64>,
    /// The allowed values of an ENUM or SET column, in the column's character set.
    pub(super) strings: Option<Vec<Bytes>>,
    /// Whether the column, or a prefix of it, is part of the primary key.
    pub(super) key: bool,
}

/// A fixed-size binary column whose type has changed to another type of the same width, such as from BINARY(16) to
/// UUID.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RetypedColumn {
    pub name: String,
    /// The column's earlier `COLUMN_TYPE` in `information_schema`.
    pub before: String,
    pub now: String,
    /// Whether the column is part of the primary key.
    pub key: bool,
}

/// A table description in which some column types are guessed, because the table has since been altered or dropped.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GuessedTable {
    pub table: DescribedTable,
    /// The columns whose real type is no longer known, and which are read as BINARY.
    pub columns: Vec<GuessedColumn>,
}

/// A fixed-size binary column that may really have been a UUID, an INET4 or an INET6.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GuessedColumn {
    pub name: String,
    pub bytes: u16,
    /// Whether the column is part of the primary key.
    pub key: bool,
}

/// Why a TABLE_MAP event cannot be parsed. Without that event, the table's rows cannot be decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TableMapError {
    #[error("cannot read a TABLE_MAP event")]
    Read(#[from] ReadError),
    #[error("the {what} in a TABLE_MAP event is not valid UTF-8, or does not end in a zero byte")]
    Name { what: &'static str },
    #[error("the TABLE_MAP event of `{table}` has {found} columns, expected 1 to {MAX_COLUMNS}")]
    ColumnCount { table: String, found: u64 },
    #[error("cannot read the type of column {number} of `{table}`")]
    Type {
        table: String,
        /// The column's number, counted from 1.
        number: usize,
        source: TypeError,
    },
    #[error("the TABLE_MAP event of `{table}` has {found} unexpected bytes at the end of its column metadata")]
    TrailingMetadata { table: String, found: usize },
    #[error("cannot read the metadata in the TABLE_MAP event of `{table}`")]
    Metadata { table: String, source: MetadataError },
}

/// The upper limit on the number of columns in a table (the server's `MAX_FIELDS`).
pub(super) const MAX_COLUMNS: usize = 4096;

impl TableMap {
    /// Parses the body of a TABLE_MAP event, which follows the post-header with the table id and flags.
    ///
    /// # Errors
    /// The body is malformed, or has a column type that no table of MySQL 8 or MariaDB 10 can have.
    pub fn parse(body: &Bytes, flavor: TableMapFlavor) -> Result<Self, TableMapError> {
        let mut reader = ByteReader::new(body);
        let (schema, table) = read_schema_and_table(&mut reader)?;
        let full_name = || format!("{schema}.{table}");
        let count = reader.read_length_encoded("column count")?;
        let count = match usize::try_from(count) {
            Ok(count @ 1..=MAX_COLUMNS) => count,
            _ => {
                return Err(TableMapError::ColumnCount {
                    table: full_name(),
                    found: count,
                });
            }
        };
        let codes = reader.read_slice("column types", count)?;
        let mut metadata = ByteReader::new(reader.read_length_encoded_bytes("column metadata")?);
        let mut columns = Vec::with_capacity(count);
        for (index, code) in codes.iter().enumerate() {
            let kind = ColumnType::parse(*code, &mut metadata).map_err(|source| TableMapError::Type {
                table: full_name(),
                number: index + 1,
                source,
            })?;
            columns.push(TableMapColumn::from_type(kind));
        }
        if !metadata.is_empty() {
            return Err(TableMapError::TrailingMetadata {
                table: full_name(),
                found: metadata.rest().len(),
            });
        }
        reader.read_slice("bitmap of nullable columns", count.div_ceil(8))?;
        let has_key = optional_metadata::apply_optional_metadata_to_columns(reader, flavor, body, &mut columns)
            .map_err(|source| {
                let table = full_name();
                TableMapError::Metadata { table, source }
            })?;
        Ok(Self {
            flavor,
            schema: schema.to_owned(),
            table: table.to_owned(),
            columns,
            has_key,
        })
    }

    /// Parses only the schema and table name of a table map, which is enough to skip a table that is not selected.
    ///
    /// # Errors
    /// The names are truncated or malformed.
    pub fn parse_table_name(body: &[u8]) -> Result<(&str, &str), TableMapError> {
        read_schema_and_table(&mut ByteReader::new(body))
    }

    pub fn has_column_names(&self) -> bool {
        self.columns.iter().all(|column| column.name.is_some())
    }

    /// Gives each column a name, for a plan that only measures rows.
    pub fn with_indexes_as_column_names(mut self) -> Self {
        for (index, column) in self.columns.iter_mut().enumerate() {
            column.name = Some(index.to_string());
        }
        self
    }

    pub fn column_count(&self) -> usize {
        self.columns.len()
    }

    /// Whether the table map's column at `index` is compatible with the given column description.
    pub fn may_match_column(&self, index: usize, column: &DescribedColumn) -> bool {
        self.columns
            .get(index)
            .is_some_and(|mapped| may_match_binlog_column(column, mapped))
    }

    /// Whether `columns` can be the complete column list that `information_schema` showed when this table map was
    /// written.
    pub fn may_match_all_columns(&self, columns: &[DescribedColumn]) -> bool {
        self.may_have_only_hidden_columns_from(columns.len())
            && columns
                .iter()
                .enumerate()
                .all(|(index, column)| self.may_match_column(index, column))
    }

    /// Derives the description of the column at `index` from its description after a later MODIFY or CHANGE.
    pub fn column_before_alter(&self, index: usize, column: &DescribedColumn) -> DescribedColumn {
        self.columns
            .get(index)
            .map_or_else(|| column.clone(), |mapped| description_before_alter(column, mapped))
    }

    /// Whether all columns from `index` on can be MariaDB's hidden columns: the two for system versioning, and then one
    /// hash for each long unique key.
    pub fn may_have_only_hidden_columns_from(&self, index: usize) -> bool {
        let first_hash = index
            + if self.may_have_versioning_columns_at(index) {
                2
            } else {
                0
            };
        let is_hash = |column: &TableMapColumn| {
            self.flavor == TableMapFlavor::MariaDb && column.kind == ColumnType::Integer { bytes: 8 }
        };
        self.columns
            .get(first_hash..)
            .is_some_and(|rest| rest.iter().all(is_hash))
    }

    /// Whether the two columns at `index` can be `row_start` and `row_end` of MariaDB's system versioning.
    pub(super) fn may_have_versioning_columns_at(&self, index: usize) -> bool {
        self.possible_versioning_column_indexes()
            .filter(|at| (index..index + 2).contains(at))
            .count()
            == 2
    }

    /// The indexes of the columns that have the type of those two.
    pub(super) fn possible_versioning_column_indexes(&self) -> impl Iterator<Item = usize> {
        let is_time = |at: &usize| {
            self.flavor == TableMapFlavor::MariaDb && self.columns[*at].kind == ColumnType::Timestamp { digits: 6 }
        };
        (0..self.columns.len()).filter(is_time)
    }

    /// Whether the database must be asked to describe the table, because the table map lacks a column's name or a
    /// detail that decoding needs.
    pub fn needs_schema_lookup(&self) -> bool {
        let mut columns = self.columns.iter();
        columns.any(|column| {
            column.name.is_none() || self.lacks_column_metadata(column) || self.has_ambiguous_type(column)
        })
    }

    /// Builds a best-effort description of a table that has since been altered or dropped. A column that still matches
    /// the table map keeps the database's description. Other fixed-size binary columns are assumed to be BINARY.
    ///
    /// The table map must have column names. Other details that the binlog lacks stay missing.
    pub fn guess_table_definition(&self, described: Option<&DescribedTable>) -> GuessedTable {
        let mut guessed = GuessedTable::default();
        for column in self.columns.iter().filter(|column| self.has_ambiguous_type(column)) {
            let Some(name) = &column.name else { continue };
            let known = described.and_then(|table| table.columns.iter().find(|known| known.name == *name));
            match (known.filter(|known| matches_binlog_column(known, column)), column.kind) {
                (Some(known), _) => guessed.table.columns.push(known.clone()),
                (None, ColumnType::Char { bytes }) => {
                    guessed.table.columns.push(DescribedColumn {
                        name: name.clone(),
                        column_type: format!("binary({bytes})"),
                        charset: None,
                        key: column.key,
                    });
                    guessed.columns.push(GuessedColumn {
                        name: name.clone(),
                        bytes,
                        key: column.key,
                    });
                }
                _ => {}
            }
        }
        guessed
    }

    /// Lists the fixed-size binary columns that `before` and `now` would decode differently. `table` must have been
    /// built from this table map.
    pub fn columns_with_changed_type(
        &self,
        table: &Table,
        before: &DescribedTable,
        now: &DescribedTable,
    ) -> Vec<RetypedColumn> {
        let columns = self.columns.iter().zip(&table.columns);
        let hidden = columns.filter(|(mapped, _)| self.has_ambiguous_type(mapped) && mapped.kind.is_string());
        let retyped = hidden.filter_map(|(_, column)| {
            let named = |table: &DescribedTable| table.columns.iter().find(|it| it.name == column.name).cloned();
            let (before, now) = (named(before)?, named(now)?);
            (type_text(&before).uuid_or_inet_type() != type_text(&now).uuid_or_inet_type()).then(|| RetypedColumn {
                name: column.name.clone(),
                before: before.column_type,
                now: now.column_type,
                key: column.key,
            })
        });
        retyped.collect()
    }

    /// Whether the table map lacks the signedness, character set, or ENUM or SET strings needed to decode this column.
    pub(super) fn lacks_column_metadata(&self, column: &TableMapColumn) -> bool {
        let sign = matches!(column.kind, ColumnType::Integer { .. }) && column.unsigned.is_none();
        let is_text = column.kind.is_string() || column.is_enum_or_set();
        sign || (is_text && column.collation.is_none()) || (column.is_enum_or_set() && column.strings.is_none())
    }

    /// Whether only the database knows how to decode this column. The binlog never records the fractional digits of old
    /// temporal types, and cannot tell MariaDB's UUID, INET4 and INET6 from BINARY.
    pub(super) fn has_ambiguous_type(&self, column: &TableMapColumn) -> bool {
        match column.kind {
            ColumnType::OldTime | ColumnType::OldDateTime | ColumnType::OldTimestamp => true,
            ColumnType::Char { bytes: 4 | 16 } => {
                self.flavor == TableMapFlavor::MariaDb && column.collation.is_none_or(|collation| collation == BINARY)
            }
            _ => false,
        }
    }

    pub(super) fn full_name(&self) -> String {
        format!("{}.{}", self.schema, self.table)
    }
}

impl TableMapColumn {
    fn from_type(kind: ColumnType) -> Self {
        Self {
            kind,
            name: None,
            unsigned: None,
            collation: None,
            strings: None,
            key: false,
        }
    }

    pub(super) fn is_enum_or_set(&self) -> bool {
        matches!(self.kind, ColumnType::Enum { .. } | ColumnType::Set { .. })
    }
}

/// The id of the `binary` collation, which marks a column as bytes rather than text.
pub(super) const BINARY: u64 = 63;

/// Reads the schema name and the table name. Each has a one-byte length before it and a zero byte after it.
fn read_schema_and_table<'b>(reader: &mut ByteReader<'b>) -> Result<(&'b str, &'b str), TableMapError> {
    let mut name = |what| {
        let bytes = reader.read_length_prefixed(what, 1)?;
        let ended = reader.read_u8(what)? == 0;
        let name = str::from_utf8(bytes).ok().filter(|_| ended);
        name.ok_or(TableMapError::Name { what })
    };
    Ok((name("schema name")?, name("table name")?))
}

#[cfg(test)]
mod tests;
