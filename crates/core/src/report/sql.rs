//! Quotes the texts of SQL statements that both a source's contract and a client write.

/// Quotes a text for a MySQL connection with backslash escapes. Unlike a converted text, a literal takes the column's
/// collation.
pub fn quote_mysql_literal(text: &str) -> String {
    format!("'{}'", text.replace('\\', "\\\\").replace('\'', "''"))
}
