//! The columns that tables had at a position of a binlog that does not name them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Tables by `schema.table`, in lower case if the server ignores case.
pub type KeptTables = BTreeMap<String, KeptTable>;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptTable {
    pub columns: Vec<DescribedColumn>,
    /// The charset of new columns; `None` if it is not known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub charset: Option<String>,
    /// The id under which rows were last read with these columns. Every ALTER gives a new id, also one that is not logged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub read_as: Option<TableId>,
}

/// A table's id in one binlog file. A restarted server begins a new file and uses the ids again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableId {
    pub file: u64,
    pub id: u64,
}

/// A column in the terms of `information_schema.COLUMNS`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DescribedColumn {
    pub name: String,
    /// `COLUMN_TYPE`, such as `int(10) unsigned` or `enum('a','b')`, or [`Self::UNKNOWN`].
    #[serde(rename = "type")]
    pub column_type: String,
    /// `CHARACTER_SET_NAME` or [`Self::UNKNOWN`]; `None` for a column without text. Not a collation's id, which MariaDB does
    /// not tell for its newer collations.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub charset: Option<String>,
    /// `COLUMN_KEY` is `PRI`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub key: bool,
}

impl DescribedColumn {
    /// Stands for a type or a charset that neither the binlog nor the server can tell.
    pub const UNKNOWN: &str = "unknown";

    /// A column of which only the name is known.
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

    /// Servers compare the names of columns without regard to case.
    pub fn is_named(&self, name: &str) -> bool {
        self.name
            .chars()
            .flat_map(char::to_lowercase)
            .eq(name.chars().flat_map(char::to_lowercase))
    }
}
