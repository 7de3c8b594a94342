//! Quotes names and texts for SQL.

use postgres_protocol::escape::{escape_identifier, escape_literal};
use tailpost_core::report::sql::quote_mysql_literal;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SqlDialect {
    Postgres,
    Mysql,
}

impl SqlDialect {
    pub fn quote_literal(self, text: &str) -> String {
        match self {
            Self::Postgres => escape_literal(text),
            // The connection's SQL mode lets a backslash escape.
            Self::Mysql => quote_mysql_literal(text),
        }
    }

    pub fn quote_name(self, name: &str) -> String {
        match self {
            Self::Postgres => escape_identifier(name),
            Self::Mysql => format!("`{}`", name.replace('`', "``")),
        }
    }

    pub fn is_simple_name(name: &str) -> bool {
        name.starts_with(|first: char| first.is_ascii_alphabetic())
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
    }

    /// Quotes only a name that is not simple. The name must be no reserved word.
    pub fn quote_name_if_needed(self, name: &str) -> String {
        let is_simple = Self::is_simple_name(name) && (self == Self::Mysql || name == name.to_lowercase());
        if is_simple {
            name.to_owned()
        } else {
            self.quote_name(name)
        }
    }
}
