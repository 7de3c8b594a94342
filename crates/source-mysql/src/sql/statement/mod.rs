//! Classifies the SQL text of a QUERY event by its first words: transaction start or end, XA step, change of rows, or
//! other.
//!
//! The server writes BEGIN, COMMIT and XA statements itself, and logs any other statement as the client sent it. This
//! is not a full SQL parser. It reports a change's table only if the table is certain. An unknown statement counts as a
//! change, because changes that are logged as statements cannot be relayed and must not go unnoticed.

pub(crate) mod scanner;
#[cfg(test)]
mod tests;

use std::fmt;

use tailpost_binlog::events::xid::{Xid, XidError};

use self::scanner::{SqlScanner, Token};

/// The kind of an SQL statement, with the details that matter for tracking row changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Statement {
    Begin,
    Commit,
    Rollback,
    /// Sets a savepoint. Savepoint names are case-insensitive.
    Savepoint(String),
    /// Undoes all changes since the named savepoint.
    RollbackTo(String),
    ReleaseSavepoint,
    XaStart(Xid),
    XaEnd(Xid),
    /// XA PREPARE as text. Servers normally log an [`XaPrepareEvent`](tailpost_binlog::events::xid::XaPrepareEvent) instead.
    XaPrepare(Xid),
    XaCommit {
        xid: Xid,
        one_phase: bool,
    },
    XaRollback(Xid),
    /// A statement that may change rows. With `binlog_format` STATEMENT or MIXED, no rows event describes these
    /// changes. Triggers and functions may also change tables other than the target.
    Change {
        verb: WriteKeyword,
        /// The changed table, or `None` if there are several or the table cannot be determined.
        target: Option<TableName>,
    },
    /// Empties a table. It is logged as a statement in every binlog format. `target` is `None` if the table cannot be
    /// determined.
    Truncate {
        target: Option<TableName>,
    },
    /// DDL, privileges, administration, settings, or only a comment. Such a statement can appear inside a transaction:
    /// since MySQL 8.0.21, CREATE TABLE ... SELECT is logged as BEGIN, CREATE TABLE ... START TRANSACTION, rows,
    /// COMMIT.
    Other,
}

/// The first keyword of a statement that may change rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WriteKeyword {
    Insert,
    Replace,
    Update,
    Delete,
    /// LOAD DATA and LOAD XML.
    Load,
    Call,
    Do,
    /// SELECT, VALUES or TABLE. The server logs these if they call functions that may change rows.
    Select,
    /// A statement that starts with a common table expression.
    With,
    /// An unknown keyword, for example from a newer server version.
    Unknown,
}

/// A table name as the client wrote it in a statement. Its letter case may differ from the server's.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TableName {
    pub(crate) schema: String,
    pub(crate) name: String,
}

impl Statement {
    /// Parses a QUERY event's text. `schema` is the event's default schema, or empty if there was none.
    ///
    /// # Errors
    /// Fails if the transaction id in an XA statement cannot be parsed.
    pub(crate) fn parse(text: &[u8], schema: &str) -> Result<Self, XidError> {
        let mut scanner = SqlScanner::new(text);
        loop {
            let Some(word) = scanner.read_word() else {
                return Ok(classify_statement_without_keyword(&mut scanner));
            };
            let (verb, target) = match Keyword::new(word).as_bytes() {
                b"BEGIN" => return Ok(Self::Begin),
                b"COMMIT" => return Ok(Self::Commit),
                b"START" if scanner.accept("TRANSACTION") => return Ok(Self::Begin),
                b"ROLLBACK" => {
                    scanner.accept("WORK");
                    if !scanner.accept("TO") {
                        return Ok(Self::Rollback);
                    }
                    scanner.accept("SAVEPOINT");
                    return Ok(Self::RollbackTo(read_savepoint_name(&mut scanner)));
                }
                b"SAVEPOINT" => return Ok(Self::Savepoint(read_savepoint_name(&mut scanner))),
                b"RELEASE" => return Ok(Self::ReleaseSavepoint),
                b"XA" => return parse_xa(scanner),
                b"TRUNCATE" => {
                    scanner.accept("TABLE");
                    let target = read_table_name(&mut scanner, schema);
                    return Ok(Self::Truncate { target });
                }
                // MariaDB executes the statement that follows SET STATEMENT or ANALYZE, so classify that statement.
                b"SET" if scanner.accept("STATEMENT") => {
                    if skip_set_statement_variables(&mut scanner).is_some() {
                        continue;
                    }
                    return Ok(Self::unknown_write());
                }
                b"ANALYZE" if !scanner.accept_any(&["TABLE", "TABLES", "LOCAL", "NO_WRITE_TO_BINLOG"]) => {
                    skip_analyze_format_clause(&mut scanner);
                    continue;
                }
                b"INSERT" => (WriteKeyword::Insert, read_insert_target(&mut scanner, schema)),
                b"REPLACE" => (WriteKeyword::Replace, read_insert_target(&mut scanner, schema)),
                b"UPDATE" => (WriteKeyword::Update, read_update_target(&mut scanner, schema)),
                b"DELETE" => (WriteKeyword::Delete, read_delete_target(&mut scanner, schema)),
                b"LOAD" if scanner.accept_any(&["DATA", "XML"]) => {
                    (WriteKeyword::Load, read_load_target(&mut scanner, schema))
                }
                b"CALL" => (WriteKeyword::Call, None),
                b"DO" => (WriteKeyword::Do, None),
                b"SELECT" | b"VALUES" | b"TABLE" => (WriteKeyword::Select, None),
                b"WITH" => (WriteKeyword::With, None),
                word if OTHER.contains(&word) => return Ok(Self::Other),
                _ => (WriteKeyword::Unknown, None),
            };
            return Ok(Self::Change { verb, target });
        }
    }

    fn unknown_write() -> Self {
        Self::Change {
            verb: WriteKeyword::Unknown,
            target: None,
        }
    }
}

/// First keywords of statements that change no rows of an existing table. A statement that is run through EXECUTE or
/// similar is logged separately.
#[rustfmt::skip]
const OTHER: [&[u8]; 44] = [
    b"ALTER", b"ANALYZE", b"BACKUP", b"BINLOG", b"CACHE", b"CHANGE", b"CHECK", b"CHECKSUM", b"CLONE", b"CREATE",
    b"DEALLOCATE", b"DESC", b"DESCRIBE", b"DROP", b"EXECUTE", b"EXPLAIN", b"FLUSH", b"GET", b"GRANT", b"HANDLER",
    b"HELP", b"IMPORT", b"INSTALL", b"KILL", b"LOAD", b"LOCK", b"OPTIMIZE", b"PREPARE", b"PURGE", b"RENAME", b"REPAIR",
    b"RESET", b"RESIGNAL", b"RESTART", b"REVOKE", b"SET", b"SHOW", b"SHUTDOWN", b"SIGNAL", b"START", b"STOP",
    b"UNINSTALL", b"UNLOCK", b"USE",
];

/// A word converted to upper case. It is empty if the word is longer than any known keyword.
struct Keyword {
    letters: [u8; Self::MAX_LEN],
    length: usize,
}

impl Keyword {
    const MAX_LEN: usize = 16;

    fn new(word: &[u8]) -> Self {
        let mut letters = [0; Self::MAX_LEN];
        let Some(start) = letters.get_mut(..word.len()) else {
            return Self { letters, length: 0 };
        };
        start.copy_from_slice(word);
        start.make_ascii_uppercase();
        let length = word.len();
        Self { letters, length }
    }

    fn as_bytes(&self) -> &[u8] {
        &self.letters[..self.length]
    }
}

fn classify_statement_without_keyword(scanner: &mut SqlScanner<'_>) -> Statement {
    if scanner.at_end() {
        // MariaDB replaces an event with a comment if the reader did not declare support for that event.
        return Statement::Other;
    }
    if scanner.accept_symbol(b'(') {
        return Statement::Change {
            verb: WriteKeyword::Select,
            target: None,
        };
    }
    Statement::unknown_write()
}

fn parse_xa(mut scanner: SqlScanner<'_>) -> Result<Statement, XidError> {
    let Some(word) = scanner.read_word() else {
        return Ok(Statement::unknown_write());
    };
    let keyword = Keyword::new(word);
    let step = match keyword.as_bytes() {
        b"START" | b"BEGIN" => Statement::XaStart,
        b"END" => Statement::XaEnd,
        b"PREPARE" => Statement::XaPrepare,
        b"ROLLBACK" => Statement::XaRollback,
        b"COMMIT" => {
            let (xid, behind) = Xid::parse_prefix(scanner.rest())?;
            scanner.resume_at(behind);
            let one_phase = scanner.accept("ONE");
            return Ok(Statement::XaCommit { xid, one_phase });
        }
        b"RECOVER" => return Ok(Statement::Other),
        _ => return Ok(Statement::unknown_write()),
    };
    let (xid, _) = Xid::parse_prefix(scanner.rest())?;
    Ok(step(xid))
}

/// Skips the `name = value, ... FOR` part of SET STATEMENT. Returns `None` if its end cannot be found reliably.
fn skip_set_statement_variables(scanner: &mut SqlScanner<'_>) -> Option<()> {
    loop {
        scanner.skip_parentheses()?;
        match scanner.read_token()? {
            Token::Word(word) if word.eq_ignore_ascii_case(b"FOR") => return Some(()),
            _ => {}
        }
    }
}

/// Skips the optional `FORMAT = JSON` after ANALYZE.
fn skip_analyze_format_clause(scanner: &mut SqlScanner<'_>) {
    if scanner.accept("FORMAT") {
        scanner.accept_symbol(b'=');
        scanner.read_word();
    }
}

/// Reads a savepoint name in lower case, because the server ignores its case.
fn read_savepoint_name(scanner: &mut SqlScanner<'_>) -> String {
    scanner.read_name().unwrap_or_default().to_lowercase()
}

fn read_table_name(scanner: &mut SqlScanner<'_>, default_schema: &str) -> Option<TableName> {
    let first = scanner.read_name()?;
    let (schema, name) = if scanner.accept_symbol(b'.') {
        (first, scanner.read_name()?)
    } else {
        (default_schema.to_owned(), first)
    };
    let named = !schema.is_empty() && !name.is_empty();
    named.then_some(TableName { schema, name })
}

/// Reads the target table of INSERT or REPLACE. There is only one target, wherever the rows come from.
fn read_insert_target(scanner: &mut SqlScanner<'_>, schema: &str) -> Option<TableName> {
    while scanner.accept_any(&["LOW_PRIORITY", "DELAYED", "HIGH_PRIORITY", "IGNORE", "INTO"]) {}
    read_table_name(scanner, schema)
}

fn read_update_target(scanner: &mut SqlScanner<'_>, schema: &str) -> Option<TableName> {
    while scanner.accept_any(&["LOW_PRIORITY", "IGNORE"]) {}
    read_target_if_single_table(scanner, schema, |scanner| scanner.accept("SET"))
}

fn read_delete_target(scanner: &mut SqlScanner<'_>, schema: &str) -> Option<TableName> {
    while scanner.accept_any(&["LOW_PRIORITY", "QUICK", "IGNORE", "HISTORY"]) {}
    if !scanner.accept("FROM") {
        return None;
    }
    read_target_if_single_table(scanner, schema, |scanner| {
        scanner.at_end() || scanner.accept_any(&["WHERE", "ORDER", "LIMIT", "RETURNING"])
    })
}

/// Reads a statement's target table. Returns `None` unless only partitions and an alias stand between the table and the
/// clause that `is_behind` accepts. This rules out a second table or a join.
fn read_target_if_single_table(
    scanner: &mut SqlScanner<'_>,
    schema: &str,
    is_behind: impl Fn(&mut SqlScanner<'_>) -> bool,
) -> Option<TableName> {
    let table = read_table_name(scanner, schema)?;
    if scanner.accept("PARTITION") {
        scanner.skip_parentheses()?;
    }
    if !is_behind(scanner) {
        scanner.accept("AS");
        scanner.read_name()?;
        if !is_behind(scanner) {
            return None;
        }
    }
    Some(table)
}

fn read_load_target(scanner: &mut SqlScanner<'_>, schema: &str) -> Option<TableName> {
    loop {
        match scanner.read_token()? {
            Token::Word(word) if word.eq_ignore_ascii_case(b"INTO") && scanner.accept("TABLE") => break,
            _ => {}
        }
    }
    read_table_name(scanner, schema)
}

impl fmt::Display for WriteKeyword {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Insert => "INSERT",
            Self::Replace => "REPLACE",
            Self::Update => "UPDATE",
            Self::Delete => "DELETE",
            Self::Load => "LOAD",
            Self::Call => "CALL",
            Self::Do => "DO",
            Self::Select => "SELECT",
            Self::With => "WITH",
            Self::Unknown => "unknown statement",
        })
    }
}

impl fmt::Display for TableName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.schema, self.name)
    }
}
