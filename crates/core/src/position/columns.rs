//! Table definitions that are saved with a position, for a binlog that does not contain column names.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Table definitions by `schema.table`. The name is in lower case if the server ignores case.
pub type CheckpointTables = BTreeMap<String, KeptTable>;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptTable {
    pub columns: Vec<DescribedColumn>,
    /// The table's default charset for new columns; `None` if it is not known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub charset: Option<String>,
    /// The binlog table id under which rows were last read with these columns. Every ALTER gives the table a new id,
    /// even an ALTER that is not logged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub read_as: Option<TableId>,
}

/// A table's id in one binlog file. A restarted server begins a new file and reuses the ids.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableId {
    pub file: u64,
    pub id: u64,
}

/// A column, as `information_schema.COLUMNS` describes it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DescribedColumn {
    pub name: String,
    /// The column's `COLUMN_TYPE`, such as `int(10) unsigned` or `enum('a','b')`, or [`Self::UNKNOWN`].
    #[serde(rename = "type")]
    pub column_type: String,
    /// The column's `CHARACTER_SET_NAME`, or [`Self::UNKNOWN`]; `None` if the column holds no text. A collation id
    /// would not work here, because MariaDB does not report ids for its newer collations.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub charset: Option<String>,
    /// Whether the column is part of the primary key (`COLUMN_KEY` is `PRI`).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub key: bool,
}

impl DescribedColumn {
    /// The placeholder for a column type or charset that neither the binlog nor the server can provide.
    pub const UNKNOWN: &str = "unknown";

    /// Creates a column whose type and charset are unknown.
    pub fn untyped(name: String) -> Self {
        Self {
            name,
            column_type: Self::UNKNOWN.to_owned(),
            charset: Some(Self::UNKNOWN.to_owned()),
            key: false,
        }
    }

    pub fn lacks_type(&self) -> bool {
        self.column_type == Self::UNKNOWN
    }

    pub fn lacks_charset(&self) -> bool {
        self.charset.as_deref() == Some(Self::UNKNOWN)
    }

    /// Whether the column has this name. Case is ignored, as it is in MySQL and MariaDB.
    pub fn is_named(&self, name: &str) -> bool {
        self.name
            .chars()
            .flat_map(char::to_lowercase)
            .eq(name.chars().flat_map(char::to_lowercase))
    }
}
