//! Parses DDL statements to find how they change table names and columns. Does no I/O.
//!
//! The server has already accepted each statement, so nothing is validated, and clauses that do not affect columns are
//! skipped. A general SQL parser would reject the whole statement because of one unknown clause.

mod column;
mod tokens;

use std::borrow::Cow;

use tailpost_binlog::events::{EventHeader, QueryEvent};
use tailpost_binlog::rows::Charset;
use tailpost_core::position::DescribedColumn;
use tailpost_core::row::NameCase;

use self::tokens::{DdlToken, TokenCursor, tokenize};

/// One effect of a DDL statement. Table names are spelled as in
/// [`CheckpointTables`](tailpost_core::position::CheckpointTables).
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Ddl {
    /// CREATE TABLE, expressed as clauses that are applied to a table without columns.
    Create {
        table: String,
        clauses: Vec<AlterClause>,
    },
    CreateLike {
        table: String,
        source: String,
    },
    Alter {
        table: String,
        clauses: Vec<AlterClause>,
    },
    Rename {
        from: String,
        to: String,
    },
    /// pt-online-schema-change created one of its triggers on the table. This shows that `_table_new` began as a copy
    /// of the table's definition.
    CopyTrigger {
        table: String,
    },
    /// The table was created or changed by a statement that could not be parsed.
    Forget {
        table: String,
    },
    Drop {
        table: String,
    },
    DropSchema {
        schema: String,
    },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum AlterClause {
    Add {
        definition: ParsedColumn,
        if_missing: bool,
    },
    Drop {
        name: String,
        if_exists: bool,
    },
    /// A CHANGE or MODIFY clause, which replaces a column's definition.
    Redefine {
        name: String,
        definition: ParsedColumn,
        if_exists: bool,
    },
    Rename {
        name: String,
        to: String,
        if_exists: bool,
    },
    AddPrimaryKey(Vec<String>),
    DropPrimaryKey,
    DefaultCharset(String),
    ConvertTo(String),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ParsedColumn {
    /// The defined column. If its charset is unknown, the table's default charset applies.
    pub(crate) column: DescribedColumn,
    pub(crate) place: Option<ColumnPosition>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ColumnPosition {
    First,
    After(String),
}

/// The server and session settings that affect how a statement is parsed.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct DdlDialect {
    pub(crate) is_mariadb: bool,
    pub(crate) name_case: NameCase,
    pub(crate) sql_mode: u64,
}

impl Ddl {
    /// Returns the effects of the DDL in a QUERY event, in order.
    pub(crate) fn parse_query_event(header: &EventHeader, query: &QueryEvent, mut dialect: DdlDialect) -> Vec<Self> {
        let session = query.parse_client_session();
        if session.is_unfinished_alter {
            return Vec::new();
        }
        dialect.sql_mode = session.sql_mode;
        let charset = session.collation.and_then(Charset::from_collation);
        let text: Option<Cow<'_, str>> = charset.and_then(|charset| charset.decode(&query.text).ok());
        let parser = DdlParser {
            dialect,
            schema: &query.schema,
            alters_temporary: header.is_thread_specific(),
            // MySQL logs CREATE TABLE IF NOT EXISTS even if the table already existed.
            surely_creates: dialect.is_mariadb || session.has_ddl_xid,
        };
        parser.parse(&text.unwrap_or_else(|| String::from_utf8_lossy(&query.text)))
    }

    /// Parses a statement as if a session with default settings ran it in the schema `s`.
    #[cfg(test)]
    pub(crate) fn parse_text(text: &str, dialect: DdlDialect) -> Vec<Self> {
        DdlParser {
            dialect,
            schema: "s",
            alters_temporary: false,
            surely_creates: true,
        }
        .parse(text)
    }

    /// Returns the tables that the statement names.
    pub(crate) fn tables(&self) -> Vec<&str> {
        match self {
            Self::Create { table, .. }
            | Self::Alter { table, .. }
            | Self::Forget { table }
            | Self::Drop { table }
            | Self::CopyTrigger { table } => vec![table],
            Self::CreateLike { table, source } => vec![table, source],
            Self::Rename { from, to } => vec![from, to],
            Self::DropSchema { .. } => Vec::new(),
        }
    }

    pub(crate) fn changes_table(&self, name: &str) -> bool {
        match self {
            Self::DropSchema { schema } => split_schema_and_table(name).0 == schema,
            Self::CreateLike { table, .. } => table == name,
            Self::CopyTrigger { .. } => false,
            _ => self.tables().contains(&name),
        }
    }
}

/// Splits `schema.table` into the schema name and the table name.
pub(crate) fn split_schema_and_table(name: &str) -> (&str, &str) {
    name.split_once('.').unwrap_or(("", name))
}

/// Converts a name to the spelling that [`Ddl`] uses: lower case if the server ignores case.
pub(crate) fn fold_name_case(name: &str, case: NameCase) -> String {
    match case {
        NameCase::Sensitive => name.to_owned(),
        NameCase::Insensitive => name.to_lowercase(),
    }
}

struct DdlParser<'a> {
    dialect: DdlDialect,
    schema: &'a str,
    alters_temporary: bool,
    surely_creates: bool,
}

impl DdlParser<'_> {
    fn parse(&self, text: &str) -> Vec<Ddl> {
        self.parse_statement(&mut TokenCursor(&tokenize(text, self.dialect)))
            .unwrap_or_default()
    }

    fn parse_statement(&self, at: &mut TokenCursor<'_>) -> Option<Vec<Ddl>> {
        while at.accept("SET STATEMENT") {
            at.skip_past("FOR")?;
        }
        if at.accept_any(&["CREATE TABLE", "CREATE OR REPLACE TABLE"]) {
            return self.parse_create_table(at).map(|ddl| vec![ddl]);
        }
        // The server always logs CREATE TRIGGER with a DEFINER clause.
        if at.accept("CREATE DEFINER") {
            at.skip_past("TRIGGER")?;
            at.read_name().filter(|name| name.starts_with("pt_osc_"))?;
            at.skip_past("ON")?;
            return Some(vec![Ddl::CopyTrigger {
                table: self.parse_table_name(at)?,
            }]);
        }
        if at.accept("ALTER") {
            while at.accept_any(&["ONLINE", "IGNORE"]) {}
            return (at.accept("TABLE") && !self.alters_temporary).then(|| self.parse_alter_table(at))?;
        }
        if at.accept_any(&["RENAME TABLE", "RENAME TABLES"]) {
            at.accept("IF EXISTS");
            let rename = |mut pair: TokenCursor<'_>| {
                let from = self.parse_table_name(&mut pair)?;
                pair.skip_past("TO")?;
                Some(Ddl::Rename {
                    from,
                    to: self.parse_table_name(&mut pair)?,
                })
            };
            return at.split_at_commas().map(rename).collect();
        }
        if at.accept_any(&["DROP TABLE", "DROP TABLES"]) {
            at.accept("IF EXISTS");
            return at
                .split_at_commas()
                .map(|mut name| {
                    Some(Ddl::Drop {
                        table: self.parse_table_name(&mut name)?,
                    })
                })
                .collect();
        }
        if at.accept_any(&[
            "DROP DATABASE",
            "DROP SCHEMA",
            "CREATE OR REPLACE DATABASE",
            "CREATE OR REPLACE SCHEMA",
        ]) {
            at.accept("IF EXISTS");
            return Some(vec![Ddl::DropSchema {
                schema: fold_name_case(&at.read_name()?, self.dialect.name_case),
            }]);
        }
        None
    }

    fn parse_table_name(&self, at: &mut TokenCursor<'_>) -> Option<String> {
        let first = at.read_name()?;
        let name = if at.accept_symbol(b'.') {
            format!("{first}.{}", at.read_name()?)
        } else {
            format!("{}.{first}", self.schema)
        };
        Some(fold_name_case(&name, self.dialect.name_case))
    }

    fn parse_create_table(&self, at: &mut TokenCursor<'_>) -> Option<Ddl> {
        let is_conditional = at.accept("IF NOT EXISTS");
        let table = self.parse_table_name(at)?;
        if is_conditional && !self.surely_creates {
            // The table may have existed already, so this statement tells nothing about its columns.
            return Some(Ddl::Alter {
                table,
                clauses: Vec::new(),
            });
        }
        let group = at.read_parenthesized();
        let mut inside = group.unwrap_or(*at);
        if inside.accept("LIKE") {
            return Some(Ddl::CreateLike {
                table,
                source: self.parse_table_name(&mut inside)?,
            });
        }
        let mut clauses = Vec::from_iter(column::parse_table_charset(*at).map(AlterClause::DefaultCharset));
        // A CREATE TABLE ... SELECT that is logged as a statement adds columns that its text does not list.
        let is_whole = group.is_some()
            && at.skip_past("SELECT").is_none()
            && inside.split_at_commas().all(|mut item| {
                self.parse_column_or_constraint(&mut item, false, &mut clauses)
                    .is_some()
            });
        Some(if is_whole {
            Ddl::Create { table, clauses }
        } else {
            Ddl::Forget { table }
        })
    }

    fn parse_alter_table(&self, at: &mut TokenCursor<'_>) -> Option<Vec<Ddl>> {
        at.accept("IF EXISTS");
        let table = self.parse_table_name(at)?;
        if at.accept("WAIT") {
            at.read_name();
        }
        at.accept("NOWAIT");
        let (mut clauses, mut new_name) = (Vec::new(), None);
        let is_whole = !at.0.contains(&DdlToken::Broken)
            && at.split_at_commas().all(|mut clause| {
                self.parse_alter_clause(&mut clause, &mut clauses, &mut new_name)
                    .is_some()
            });
        let rename = new_name.map(|to| Ddl::Rename {
            from: table.clone(),
            to,
        });
        let change = if is_whole {
            Ddl::Alter { table, clauses }
        } else {
            Ddl::Forget { table }
        };
        Some([change].into_iter().chain(rename).collect())
    }

    /// Parses one clause of ALTER TABLE. Returns `None` if a clause about columns could not be parsed.
    fn parse_alter_clause(
        &self,
        at: &mut TokenCursor<'_>,
        clauses: &mut Vec<AlterClause>,
        new_name: &mut Option<String>,
    ) -> Option<()> {
        let condition = |at: &mut TokenCursor<'_>| {
            at.accept("COLUMN");
            at.accept("IF EXISTS")
        };
        if at.accept("ADD") {
            at.accept("COLUMN");
            let if_missing = at.accept("IF NOT EXISTS");
            return at
                .read_parenthesized()
                .unwrap_or(*at)
                .split_at_commas()
                .try_for_each(|mut item| self.parse_column_or_constraint(&mut item, if_missing, clauses));
        } else if at.accept("DROP PRIMARY KEY") {
            clauses.push(AlterClause::DropPrimaryKey);
        } else if at.accept("DROP") {
            if !starts_non_column_item(*at) {
                let if_exists = condition(at);
                clauses.push(AlterClause::Drop {
                    name: at.read_name()?,
                    if_exists,
                });
            }
        } else if at.accept("CHANGE") {
            let if_exists = condition(at);
            clauses.push(AlterClause::Redefine {
                name: at.read_name()?,
                definition: column::parse_column_definition(at, self.dialect)?,
                if_exists,
            });
        } else if at.accept("MODIFY") {
            let if_exists = condition(at);
            let definition = column::parse_column_definition(at, self.dialect)?;
            clauses.push(AlterClause::Redefine {
                name: definition.column.name.clone(),
                definition,
                if_exists,
            });
        } else if at.accept("RENAME COLUMN") {
            let (if_exists, name) = (condition(at), at.read_name()?);
            at.accept("TO");
            clauses.push(AlterClause::Rename {
                name,
                to: at.read_name()?,
                if_exists,
            });
        } else if at.accept_any(&["RENAME INDEX", "RENAME KEY", "ALTER", "ORDER BY"]) {
            // Skip these clauses: they may name a column or index `charset`, which would be mistaken for the keyword.
        } else if at.accept("RENAME") {
            at.accept_any(&["TO", "AS"]);
            at.accept_symbol(b'=');
            *new_name = Some(self.parse_table_name(at)?);
        } else if at.accept("CONVERT TO") {
            clauses.push(AlterClause::ConvertTo(column::parse_table_charset(*at)?));
        } else {
            clauses.extend(column::parse_table_charset(*at).map(AlterClause::DefaultCharset));
        }
        Some(())
    }

    /// Reads one item of CREATE TABLE or ADD: a column, a key or a constraint.
    fn parse_column_or_constraint(
        &self,
        at: &mut TokenCursor<'_>,
        if_missing: bool,
        clauses: &mut Vec<AlterClause>,
    ) -> Option<()> {
        if !starts_non_column_item(*at) {
            clauses.push(AlterClause::Add {
                definition: column::parse_column_definition(at, self.dialect)?,
                if_missing,
            });
        } else if at.skip_past("PRIMARY KEY").is_some() {
            // Skip the optional key name and index type before the column list.
            while at.read_name().is_some() {}
            clauses.push(AlterClause::AddPrimaryKey(
                at.read_parenthesized()?
                    .split_at_commas()
                    .filter_map(|mut part| part.read_name())
                    .collect(),
            ));
        }
        Some(())
    }
}

/// Whether the words after ADD or DROP start something other than a column, such as a key or a constraint.
fn starts_non_column_item(mut at: TokenCursor<'_>) -> bool {
    #[rustfmt::skip]
    const WORDS: [&str; 14] = [
        "INDEX", "KEY", "FULLTEXT", "SPATIAL", "UNIQUE", "PRIMARY", "FOREIGN", "CONSTRAINT", "CHECK", "PARTITION",
        "SYSTEM VERSIONING", "PERIOD FOR", "PERIOD IF", "VECTOR INDEX",
    ];
    at.accept_any(&WORDS) || (at.accept("VECTOR") && (at.accept("KEY") || at.read_parenthesized().is_some()))
}
