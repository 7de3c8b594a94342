//! Rows, and the table definitions that give their cells names and types. All sources use these types.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// A table's definition at the time when the row was written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Table {
    pub database: String,
    pub schema: String,
    pub name: String,
    pub columns: Vec<Column>,
    /// Whether the key columns identify a row. False for a table with REPLICA IDENTITY FULL and no primary key, where
    /// every column counts as part of the identity.
    pub keyed: bool,
    pub name_case: NameCase,
    /// Whether the column [`Self::ID`] is a counter that gives different rows the same number. A source finds this out
    /// only for an outbox whose events would get their ids from that column by default.
    pub id_restarts: bool,
    /// The suffix of the row's event id, if an earlier event may have had the same number.
    pub id_generation: Option<i64>,
}

/// Whether a server compares the names of schemas and tables with or without regard to case.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum NameCase {
    #[default]
    Sensitive,
    /// Case is ignored, as in MySQL and MariaDB with `lower_case_table_names` set to 1 or 2.
    Insensitive,
}

impl Table {
    /// The default name of the field with an event's id.
    pub const ID: &str = "id";
    /// The time column of an outbox whose processor names none.
    pub const CREATED_AT: &str = "created_at";

    pub fn column_index(&self, name: &str) -> Option<usize> {
        self.columns.iter().position(|column| column.name == name)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Column {
    pub name: String,
    pub kind: ColumnKind,
    pub declared: DeclaredType,
    /// Whether the log uses this column to identify the row.
    pub key: bool,
}

impl Column {
    /// Whether the column's type says that its times are in UTC, as MySQL's `TIMESTAMP` does.
    pub fn is_instant(&self) -> bool {
        matches!(self.declared, DeclaredType::Scalar(SqlScalar::Instant { .. }))
    }
}

/// The type of a column, which says how to interpret the text of its cells.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ColumnKind {
    /// The cell's text is `t` or `f`.
    Boolean,
    /// The cell's text is decimal digits with an optional sign.
    Integer,
    /// The cell's text is a JSON number, `NaN`, `Infinity` or `-Infinity`.
    Float,
    /// The cell's text is an exact decimal number, `NaN`, `Infinity` or `-Infinity`.
    Numeric,
    Json,
    /// The cell holds raw bytes, as [`CellValue::Bytes`].
    Binary,
    Uuid,
    /// Any other column type. The cell holds the text that the server prints for the value.
    Text,
}

/// A column's SQL type, in more detail than its [`ColumnKind`]. Dead letters store it, so no name may change.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DeclaredType {
    /// Only the column's kind is known.
    #[default]
    Unspecified,
    Scalar(SqlScalar),
    Array(SqlScalar),
}

/// The SQL type of a single value. `digits` counts the decimals of a second.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SqlScalar {
    Text,
    Boolean,
    Json,
    Uuid,
    Binary,
    Bits {
        length: u32,
    },
    Int16,
    Int32,
    Int64,
    /// PostgreSQL's `oid`, which usually names a large object. It is stored as `Int64`, which earlier versions know.
    #[serde(rename = "int64", skip_deserializing)]
    ObjectId,
    Float32,
    Float64,
    Decimal {
        precision: u16,
        scale: u16,
    },
    /// Each value has its own number of decimals.
    VariableDecimal,
    Money,
    Year,
    Date,
    TimeOfDay {
        digits: u8,
    },
    TimeOfDayWithOffset,
    /// Hours, minutes and seconds, which can be negative or more than a day.
    ElapsedTime,
    /// A date and a time without a zone.
    LocalTimestamp {
        digits: u8,
    },
    /// A date and a time that the server prints in UTC.
    Instant {
        digits: u8,
    },
    Interval,
}

impl SqlScalar {
    /// The smallest type that holds each value of an integer column, or else the largest type.
    pub fn for_integer(bytes: u8, is_unsigned: bool) -> Self {
        match bytes.saturating_add(is_unsigned.into()) {
            0..=2 => Self::Int16,
            3..=4 => Self::Int32,
            _ => Self::Int64,
        }
    }
}

/// A row's cells, in the order of the table's columns.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Row {
    pub values: Vec<CellValue>,
}

impl Row {
    /// The total size of the row's cells, in bytes.
    pub fn byte_len(&self) -> usize {
        let cells = self.values.iter().map(|value| match value {
            CellValue::Text(bytes) | CellValue::Bytes(bytes) => bytes.len(),
            CellValue::Null | CellValue::Unchanged | CellValue::Absent => 0,
        });
        cells.sum()
    }

    pub fn detach_from_buffer(&mut self) {
        for value in &mut self.values {
            if let CellValue::Text(bytes) | CellValue::Bytes(bytes) = value {
                *bytes = Bytes::copy_from_slice(bytes);
            }
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum CellValue {
    Null,
    /// The value as the server prints it, in UTF-8.
    Text(Bytes),
    /// A binary column's bytes.
    Bytes(Bytes),
    /// A large (TOAST) value that an UPDATE did not change. The log does not repeat such a value.
    Unchanged,
    /// A cell that the log does not contain, such as an old row's column outside the replica identity.
    Absent,
}

impl CellValue {
    /// `None` if the cell is NULL or not known.
    pub fn bytes(&self) -> Option<&Bytes> {
        match self {
            Self::Text(bytes) | Self::Bytes(bytes) => Some(bytes),
            Self::Null | Self::Unchanged | Self::Absent => None,
        }
    }
}
