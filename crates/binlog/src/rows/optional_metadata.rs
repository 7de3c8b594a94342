//! Parses the optional metadata at the end of a TABLE_MAP event. Each field has a type, a length and a value. Fields
//! can come in any order, or be missing.

use bytes::Bytes;

use super::column_type::ColumnType;
use super::table_map::{TableMapColumn, TableMapFlavor};
use crate::byte_reader::{ByteReader, ReadError, is_bit_set};

/// Why the optional metadata of a table map is malformed or does not match the table's columns.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MetadataError {
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error("the table metadata field {field} refers to column {found}, expected less than {expected}")]
    NoSuchColumn {
        field: &'static str,
        found: u64,
        expected: usize,
    },
    #[error("the table metadata field {field} has {found} unexpected bytes at its end")]
    Trailing { field: &'static str, found: usize },
    #[error(
        "the table metadata field {field} lists {found} ENUM or SET members for a column, expected at most {expected}"
    )]
    StringCount {
        field: &'static str,
        found: u64,
        expected: usize,
    },
    #[error("the table metadata field {field} is not valid UTF-8")]
    NotUtf8 { field: &'static str },
}

const SIGNEDNESS: &str = "SIGNEDNESS";
const COLUMN_NAME: &str = "COLUMN_NAME";
const PRIMARY_KEY: &str = "PRIMARY_KEY";

/// Applies a table map's optional metadata to `columns`, and returns whether it lists a primary key. Fields that
/// decoding does not need are skipped.
pub(super) fn apply_optional_metadata_to_columns(
    mut reader: ByteReader<'_>,
    flavor: TableMapFlavor,
    body: &Bytes,
    columns: &mut [TableMapColumn],
) -> Result<bool, MetadataError> {
    let is_character = |column: &TableMapColumn| column.kind.has_charset_in_table_map(flavor);
    let mut has_key = false;
    while !reader.is_empty() {
        let field = reader.read_u8("metadata field type")?;
        let value = ByteReader::new(reader.read_length_encoded_bytes("metadata field value")?);
        match field {
            1 => parse_signedness(value, flavor, columns)?,
            2 => parse_default_charset(value, "DEFAULT_CHARSET", columns, is_character)?,
            3 => parse_column_charsets(value, "COLUMN_CHARSET", columns, is_character)?,
            4 => parse_column_names(value, columns)?,
            5 => parse_enum_or_set_members(value, "SET_STR_VALUE", 64, body, columns, is_sql_set_column)?,
            6 => parse_enum_or_set_members(value, "ENUM_STR_VALUE", 65_535, body, columns, is_enum)?,
            8 | 9 => has_key |= mark_primary_key_columns(value, field == 9, columns)?,
            10 => parse_default_charset(
                value,
                "ENUM_AND_SET_DEFAULT_CHARSET",
                columns,
                TableMapColumn::is_enum_or_set,
            )?,
            11 => parse_column_charsets(
                value,
                "ENUM_AND_SET_COLUMN_CHARSET",
                columns,
                TableMapColumn::is_enum_or_set,
            )?,
            _ => {}
        }
    }
    Ok(has_key)
}

fn is_sql_set_column(column: &TableMapColumn) -> bool {
    matches!(column.kind, ColumnType::Set { .. })
}

fn is_enum(column: &TableMapColumn) -> bool {
    matches!(column.kind, ColumnType::Enum { .. })
}

/// Parses the SIGNEDNESS field: one bit for each numeric column, most significant bit first, then padding. In MySQL 8 a
/// YEAR column may or may not have a bit, so the signedness of later columns stays unknown.
fn parse_signedness(
    mut value: ByteReader<'_>,
    flavor: TableMapFlavor,
    columns: &mut [TableMapColumn],
) -> Result<(), MetadataError> {
    let is_year = |column: &TableMapColumn| matches!(column.kind, ColumnType::Year);
    let all_told = flavor != TableMapFlavor::MySql8 || !columns.iter().any(is_year);
    let numeric: Vec<_> = columns
        .iter_mut()
        .filter(|column| column.kind.is_numeric())
        .take_while(|column| all_told || !is_year(column))
        .collect();
    let bits = value.read_slice(SIGNEDNESS, numeric.len().div_ceil(8))?;
    for (index, column) in numeric.into_iter().enumerate() {
        // `index ^ 7` reverses the bit order within a byte, because this field starts with the most significant bit.
        column.unsigned = Some(is_bit_set(bits, index ^ 7));
    }
    if !all_told {
        return Ok(());
    }
    check_fully_read(value, SIGNEDNESS)
}

/// Parses a default collation for the columns that `of_class` selects, followed by exceptions. Each exception is an
/// index among those columns and a collation.
fn parse_default_charset(
    mut value: ByteReader<'_>,
    field: &'static str,
    columns: &mut [TableMapColumn],
    of_class: impl Fn(&TableMapColumn) -> bool,
) -> Result<(), MetadataError> {
    let default = value.read_length_encoded(field)?;
    let mut class: Vec<_> = columns.iter_mut().filter(|column| of_class(column)).collect();
    for column in &mut class {
        column.collation = Some(default);
    }
    while !value.is_empty() {
        let expected = class.len();
        let found = value.read_length_encoded(field)?;
        let column = usize::try_from(found).ok().and_then(|index| class.get_mut(index));
        let column = column.ok_or(MetadataError::NoSuchColumn { field, found, expected })?;
        column.collation = Some(value.read_length_encoded(field)?);
    }
    Ok(())
}

/// Parses one collation id for each column that `of_class` selects.
fn parse_column_charsets(
    mut value: ByteReader<'_>,
    field: &'static str,
    columns: &mut [TableMapColumn],
    of_class: impl Fn(&TableMapColumn) -> bool,
) -> Result<(), MetadataError> {
    for column in columns.iter_mut().filter(|column| of_class(column)) {
        column.collation = Some(value.read_length_encoded(field)?);
    }
    check_fully_read(value, field)
}

fn parse_column_names(mut value: ByteReader<'_>, columns: &mut [TableMapColumn]) -> Result<(), MetadataError> {
    for column in columns.iter_mut() {
        let name = str::from_utf8(value.read_length_encoded_bytes(COLUMN_NAME)?);
        let name = name.map_err(|_| MetadataError::NotUtf8 { field: COLUMN_NAME })?;
        column.name = Some(name.to_owned());
    }
    check_fully_read(value, COLUMN_NAME)
}

/// Parses the allowed values of the ENUM or SET columns: for each column, a count followed by that many strings.
fn parse_enum_or_set_members(
    mut value: ByteReader<'_>,
    field: &'static str,
    expected: usize,
    body: &Bytes,
    columns: &mut [TableMapColumn],
    of_class: impl Fn(&TableMapColumn) -> bool,
) -> Result<(), MetadataError> {
    for column in columns.iter_mut().filter(|column| of_class(column)) {
        let found = value.read_length_encoded(field)?;
        if found > expected as u64 {
            return Err(MetadataError::StringCount { field, found, expected });
        }
        // Do not preallocate from the stated count. Each string takes at least one byte, so the input size bounds the
        // allocation.
        let mut strings = Vec::new();
        for _ in 0..found {
            strings.push(body.slice_ref(value.read_length_encoded_bytes(field)?));
        }
        column.strings = Some(strings);
    }
    check_fully_read(value, field)
}

/// Parses the column indexes of the primary key. If `with_prefixes` is set, each index is followed by a prefix length
/// in characters (0 for the whole column).
fn mark_primary_key_columns(
    mut value: ByteReader<'_>,
    with_prefixes: bool,
    columns: &mut [TableMapColumn],
) -> Result<bool, MetadataError> {
    let expected = columns.len();
    let mut has_key = false;
    while !value.is_empty() {
        let found = value.read_length_encoded(PRIMARY_KEY)?;
        let column = usize::try_from(found).ok().and_then(|index| columns.get_mut(index));
        let column = column.ok_or(MetadataError::NoSuchColumn {
            field: PRIMARY_KEY,
            found,
            expected,
        })?;
        column.key = true;
        has_key = true;
        if with_prefixes {
            value.read_length_encoded(PRIMARY_KEY)?;
        }
    }
    Ok(has_key)
}

/// Fails if a metadata field has bytes left after its last column, because its entries were then matched to the wrong
/// columns.
fn check_fully_read(value: ByteReader<'_>, field: &'static str) -> Result<(), MetadataError> {
    match value.rest().len() {
        0 => Ok(()),
        found => Err(MetadataError::Trailing { field, found }),
    }
}
