//! A table as `information_schema.COLUMNS` describes it. The description supplies details that the binlog lacks, and is
//! compared with the table map.
//!
//! If a column's type differs between the two, the table was altered in between. Equal types do not prove that it was
//! not, so `history` finds the description that belongs to a row.

use std::borrow::Cow;

pub use tailpost_core::position::DescribedColumn;

use super::charset::Charset;
use super::column_type::ColumnType;
use super::table_map::{BINARY, TableMapColumn};

/// The columns of a table as the database describes them, in table order.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DescribedTable {
    pub columns: Vec<DescribedColumn>,
}

/// A MariaDB column type that the binlog shows as plain BINARY, so that only the database's description reveals it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum UuidOrInetType {
    Uuid,
    Inet4,
    Inet6,
}

/// A `COLUMN_TYPE` string from `information_schema`, split into name, arguments and attributes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ColumnTypeText<'t> {
    name: &'t str,
    /// The text in parentheses, such as `10,2` in `decimal(10,2)`.
    arguments: &'t str,
    /// The text after the type's name and arguments, such as `unsigned`.
    attributes: &'t str,
}

pub(super) fn type_text(described: &DescribedColumn) -> ColumnTypeText<'_> {
    ColumnTypeText::parse(&described.column_type)
}

/// Whether the description matches the type, signedness and character set of a column in the table map.
pub(super) fn matches_binlog_column(described: &DescribedColumn, column: &TableMapColumn) -> bool {
    let text = type_text(described);
    let sign_fits = column.unsigned.is_none_or(|unsigned| unsigned == text.is_unsigned());
    let strings = column.strings.as_ref().map(Vec::len);
    let strings_fit = strings.is_none_or(|count| text.enum_or_set_members().is_some_and(|it| it.len() == count));
    sign_fits
        && strings_fit
        && charset_matches_binlog_column(described, column)
        && text.matches_binlog_type(column.kind, described.charset.as_deref())
}

/// A lenient form of [`matches_binlog_column`] for a description that was derived from DDL. Such a description may lack the
/// type or the character set, and the server may have chosen another size for a TEXT column.
pub(super) fn may_match_binlog_column(described: &DescribedColumn, column: &TableMapColumn) -> bool {
    let text = type_text(described);
    let is_blob = blob_length_prefix_width(text.name).is_some() && matches!(column.kind, ColumnType::Blob { .. });
    // The character set is unknown, so try one set for each maximum character length, from 1 to 4 bytes.
    let fits_any_charset = || {
        ["ascii", "ucs2", "utf8mb3", "utf8mb4"]
            .into_iter()
            .any(|charset| text.matches_binlog_type(column.kind, Some(charset)))
    };
    described.lacks_type()
        || matches_binlog_column(described, column)
        || (is_blob && charset_matches_binlog_column(described, column))
        || (described.lacks_charset() && fits_any_charset())
}

/// Returns the parts of the description that are still valid for rows written before the column was redefined.
pub(super) fn description_before_alter(described: &DescribedColumn, column: &TableMapColumn) -> DescribedColumn {
    let name = type_text(described).name;
    // Do not trust an integer, ENUM or SET type: a change of signedness or of the allowed strings leaves the cell
    // layout unchanged.
    let type_holds =
        may_match_binlog_column(described, column) && !column.is_enum_or_set() && integer_byte_len(name).is_none();
    let is_string = described.charset.is_some() || name.ends_with("blob") || name.ends_with("binary");
    let unknown = || DescribedColumn::UNKNOWN.to_owned();
    DescribedColumn {
        column_type: if type_holds {
            described.column_type.clone()
        } else {
            unknown()
        },
        charset: if type_holds || is_string {
            described.charset.clone()
        } else {
            Some(unknown())
        },
        ..described.clone()
    }
}

fn charset_matches_binlog_column(described: &DescribedColumn, column: &TableMapColumn) -> bool {
    let Some(collation) = column.collation else { return true };
    match &described.charset {
        None => collation == BINARY,
        Some(name) => match Charset::from_name(name) {
            Some(charset) => u16::try_from(collation).ok().and_then(Charset::from_collation) == Some(charset),
            // Accept an unknown character set here. Building the table's plan reports it later.
            None => true,
        },
    }
}

impl<'t> ColumnTypeText<'t> {
    fn parse(column_type: &'t str) -> Self {
        let (name, rest) = match column_type.find(['(', ' ']) {
            Some(end) => column_type.split_at(end),
            None => (column_type, ""),
        };
        // Split at the last closing parenthesis: an ENUM string may contain one, but an attribute never does.
        let arguments = rest.strip_prefix('(').and_then(|inside| inside.rsplit_once(')'));
        let (arguments, attributes) = arguments.unwrap_or(("", rest));
        Self {
            name,
            arguments,
            attributes,
        }
    }

    pub(super) fn is_unsigned(self) -> bool {
        self.attributes.split(' ').any(|word| word == "unsigned") || self.name == "year"
    }

    /// The number of fractional-second digits of a temporal type.
    pub(super) fn fractional_digits(self) -> Option<u8> {
        match self.arguments {
            "" => Some(0),
            digits => digits.parse().ok().filter(|digits| *digits <= 6),
        }
    }

    /// Recognizes UUID, INET4 and INET6, which the binlog shows as BINARY(4) or BINARY(16).
    pub(super) fn uuid_or_inet_type(self) -> Option<UuidOrInetType> {
        match self.name {
            "uuid" => Some(UuidOrInetType::Uuid),
            "inet4" => Some(UuidOrInetType::Inet4),
            "inet6" => Some(UuidOrInetType::Inet6),
            _ => None,
        }
    }

    /// Parses the allowed strings of an ENUM or SET type. Returns `None` if they are not quoted as a server would quote
    /// them.
    pub(super) fn enum_or_set_members(self) -> Option<Vec<Cow<'t, str>>> {
        let mut strings = Vec::new();
        let mut rest = self.arguments;
        loop {
            let (string, behind) = parse_quoted_member(rest)?;
            strings.push(string);
            match behind.strip_prefix(',') {
                Some(more) => rest = more,
                None if behind.is_empty() => return Some(strings),
                None => return None,
            }
        }
    }

    fn matches_binlog_type(self, kind: ColumnType, charset: Option<&str>) -> bool {
        let Self { name, arguments, .. } = self;
        let is_compressed = self.attributes.contains("COMPRESSED");
        let bytes = || self.length_in_bytes(charset);
        let digits_are = |digits| self.fractional_digits() == Some(digits);
        match kind {
            ColumnType::Integer { bytes } => integer_byte_len(name) == Some(bytes),
            ColumnType::Year => name == "year",
            ColumnType::Float => name == "float",
            ColumnType::Double => name == "double",
            ColumnType::Decimal { precision, scale, .. } => {
                name == "decimal" && arguments == format!("{precision},{scale}")
            }
            ColumnType::Bit { bits } => name == "bit" && arguments.parse() == Ok(bits),
            ColumnType::Date => name == "date",
            ColumnType::Time { digits } => name == "time" && digits_are(digits),
            ColumnType::DateTime { digits } => name == "datetime" && digits_are(digits),
            ColumnType::Timestamp { digits } => name == "timestamp" && digits_are(digits),
            ColumnType::OldTime => name == "time" && self.fractional_digits().is_some(),
            ColumnType::OldDateTime => name == "datetime" && self.fractional_digits().is_some(),
            ColumnType::OldTimestamp => name == "timestamp" && self.fractional_digits().is_some(),
            ColumnType::Char { bytes: 4 } if name == "inet4" => true,
            ColumnType::Char { bytes: 16 } if matches!(name, "uuid" | "inet6") => true,
            ColumnType::Char { bytes: found } => matches!(name, "char" | "binary") && bytes() == Some(u32::from(found)),
            // MariaDB logs a VECTOR column as VARBINARY.
            ColumnType::VarChar { bytes: found } if name == "vector" => bytes() == Some(u32::from(found)),
            ColumnType::VarChar { bytes: found } => {
                matches!(name, "varchar" | "varbinary") && !is_compressed && bytes() == Some(u32::from(found))
            }
            ColumnType::CompressedVarChar { bytes: found } => {
                // The length in the table map includes the one-byte header of a compressed value.
                let bytes = bytes().and_then(|bytes| bytes.checked_add(1));
                matches!(name, "varchar" | "varbinary") && is_compressed && bytes == Some(u32::from(found))
            }
            ColumnType::Blob { length_bytes } => blob_length_prefix_width(name) == Some(length_bytes) && !is_compressed,
            ColumnType::CompressedBlob { length_bytes } => {
                blob_length_prefix_width(name) == Some(length_bytes) && is_compressed
            }
            ColumnType::Enum { bytes } => {
                let count = self.enum_or_set_members().map(|strings| strings.len());
                name == "enum" && count.is_some_and(|count| bytes == if count < 256 { 1 } else { 2 })
            }
            ColumnType::Set { bytes } => {
                let count = self.enum_or_set_members().map(|strings| strings.len());
                name == "set" && count.is_some_and(|count| usize::from(bytes) == byte_len_of_set_column(count))
            }
            ColumnType::Json { .. } => name == "json",
            ColumnType::Geometry { .. } => GEOMETRIES.contains(&name),
            ColumnType::Vector { .. } => name == "vector",
        }
    }

    /// Converts a column's declared length in characters to the table map's length in bytes, which assumes the longest
    /// character.
    fn length_in_bytes(self, charset: Option<&str>) -> Option<u32> {
        let length: u32 = self.arguments.parse().ok()?;
        let longest = match charset {
            None if self.name == "vector" => 4,
            None => 1,
            Some(charset) => max_bytes_per_char(charset),
        };
        length.checked_mul(longest)
    }
}

const GEOMETRIES: [&str; 9] = [
    "geometry",
    "point",
    "linestring",
    "polygon",
    "multipoint",
    "multilinestring",
    "multipolygon",
    "geomcollection",
    "geometrycollection",
];

fn integer_byte_len(name: &str) -> Option<u8> {
    match name {
        "tinyint" => Some(1),
        "smallint" => Some(2),
        "mediumint" => Some(3),
        "int" => Some(4),
        "bigint" => Some(8),
        _ => None,
    }
}

fn blob_length_prefix_width(name: &str) -> Option<u8> {
    match name {
        "tinyblob" | "tinytext" => Some(1),
        "blob" | "text" => Some(2),
        "mediumblob" | "mediumtext" => Some(3),
        // MariaDB stores XMLTYPE as LONGTEXT.
        "longblob" | "longtext" | "xmltype" => Some(4),
        _ => None,
    }
}

/// The maximum size in bytes of one character in this character set (`Maxlen` in `SHOW CHARACTER SET`).
fn max_bytes_per_char(charset: &str) -> u32 {
    match charset {
        "utf8mb4" | "utf16" | "utf16le" | "utf32" | "gb18030" => 4,
        "utf8mb3" | "utf8" | "ujis" | "eucjpms" => 3,
        "big5" | "cp932" | "euckr" | "gb2312" | "gbk" | "sjis" | "ucs2" => 2,
        _ => 1,
    }
}

/// The size in bytes of a SET with `count` strings. Each string takes one bit, and sizes above four bytes are rounded
/// up to eight.
fn byte_len_of_set_column(count: usize) -> usize {
    match count.div_ceil(8) {
        bytes @ ..=4 => bytes,
        _ => 8,
    }
}

/// Parses one quoted ENUM or SET string from the start of `text`, and returns it with the remaining text. The quoting
/// is that of `append_unescaped` in the servers' source.
fn parse_quoted_member(text: &str) -> Option<(Cow<'_, str>, &str)> {
    let inside = text.strip_prefix('\'')?;
    let mut unescaped = String::new();
    let mut plain = inside;
    loop {
        let (before, rest) = plain.split_at(plain.find(['\'', '\\'])?);
        let mut following = rest.chars();
        let escaped = match (following.next()?, following.next()) {
            ('\'', Some('\'')) => '\'',
            ('\'', _) => {
                let behind = rest.get(1..).unwrap_or_default();
                return Some(if unescaped.is_empty() {
                    (Cow::Borrowed(before), behind)
                } else {
                    unescaped.push_str(before);
                    (Cow::Owned(unescaped), behind)
                });
            }
            (_, Some('0')) => '\0',
            (_, Some('n')) => '\n',
            (_, Some('r')) => '\r',
            (_, Some('\\')) => '\\',
            _ => return None,
        };
        unescaped.push_str(before);
        unescaped.push(escaped);
        plain = following.as_str();
    }
}

#[cfg(test)]
mod tests;
