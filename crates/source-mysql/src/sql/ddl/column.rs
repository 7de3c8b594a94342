//! Parses a column definition into the form that information_schema would show.

use tailpost_binlog::rows::Charset;
use tailpost_core::position::DescribedColumn;

use super::tokens::{DdlToken, TokenCursor};
use super::{ColumnPosition, DdlDialect, ParsedColumn};

/// The `sql_mode` flag that makes REAL mean FLOAT instead of DOUBLE.
const REAL_AS_FLOAT: u64 = 0x1;

/// Synonyms of SQL type names. A longer phrase must come before any phrase that is its prefix.
const SYNONYMS: [(&str, &[&str]); 11] = [
    ("tinyint", &["BOOL", "BOOLEAN", "INT1"]),
    ("smallint", &["INT2"]),
    ("mediumint", &["INT3", "MIDDLEINT"]),
    ("int", &["INTEGER", "INT4"]),
    ("bigint", &["INT8"]),
    ("decimal", &["DEC", "NUMERIC", "FIXED"]),
    ("double", &["FLOAT8"]),
    (
        "varchar",
        &[
            "CHAR VARYING",
            "CHARACTER VARYING",
            "NCHAR VARYING",
            "NCHAR VARCHAR",
            "NVARCHAR",
        ],
    ),
    ("char", &["CHARACTER", "NCHAR"]),
    ("mediumblob", &["LONG VARBINARY"]),
    ("mediumtext", &["LONG"]),
];

/// The attributes after a column's type that affect how its values are decoded.
#[derive(Default)]
struct ColumnAttributes {
    is_unsigned: bool,
    is_compressed: bool,
    is_key: bool,
    charset: Option<String>,
    place: Option<ColumnPosition>,
}

pub(super) fn parse_column_definition(at: &mut TokenCursor<'_>, dialect: DdlDialect) -> Option<ParsedColumn> {
    let name = at.read_name()?;
    let is_national = at.accept("NATIONAL") || { *at }.accept_any(&["NCHAR", "NVARCHAR"]);
    let type_name = match SYNONYMS.iter().find(|(_, phrases)| at.accept_any(phrases)) {
        Some((name, _)) => (*name).to_owned(),
        None => at.read_name()?.to_lowercase(),
    };
    let arguments: Vec<TokenCursor<'_>> = at
        .read_parenthesized()
        .into_iter()
        .flat_map(TokenCursor::split_at_commas)
        .collect();
    let attributes = parse_column_attributes(at)?;
    let is_text =
        type_name.ends_with("char") || type_name.ends_with("text") || matches!(&*type_name, "enum" | "set" | "xmltype");
    let charset = match &*type_name {
        "json" if dialect.is_mariadb => Some("utf8mb4".to_owned()),
        _ if is_national => Some("utf8mb3".to_owned()),
        _ => is_text.then(|| {
            attributes
                .charset
                .unwrap_or_else(|| DescribedColumn::UNKNOWN.to_owned())
        }),
    };
    let mut column = match canonical_column_type(&type_name, &arguments, dialect) {
        Some(mut column_type) => {
            column_type.extend(attributes.is_unsigned.then_some(" unsigned"));
            column_type.extend(attributes.is_compressed.then_some(" COMPRESSED"));
            DescribedColumn {
                name,
                column_type,
                charset,
                key: false,
            }
        }
        None => DescribedColumn::untyped(name),
    };
    column.key = attributes.is_key;
    Some(ParsedColumn {
        column,
        place: attributes.place,
    })
}

/// Returns the type as information_schema spells it, or `None` for an unknown type. For most unknown types, the
/// binlog's table map has enough information.
fn canonical_column_type(name: &str, arguments: &[TokenCursor<'_>], dialect: DdlDialect) -> Option<String> {
    let number = |index: usize| arguments.get(index).copied()?.read_name()?.parse::<u32>().ok();
    Some(match name {
        "serial" => "bigint unsigned".to_owned(),
        "real" if dialect.sql_mode & REAL_AS_FLOAT != 0 => "float".to_owned(),
        "real" => "double".to_owned(),
        "float" if arguments.len() == 1 && number(0) > Some(24) => "double".to_owned(),
        "json" if dialect.is_mariadb => "longtext".to_owned(),
        "decimal" => format!("decimal({},{})", number(0).unwrap_or(10), number(1).unwrap_or(0)),
        "bit" | "char" | "binary" | "varchar" | "varbinary" | "vector" => format!("{name}({})", number(0).unwrap_or(1)),
        "time" | "datetime" | "timestamp" => format!("{name}({})", number(0).unwrap_or(0)),
        "enum" | "set" => {
            let strings = arguments.iter().map(|argument| match argument.0 {
                [DdlToken::Literal(text)] => Some(format!(
                    "'{}'",
                    text.trim_end_matches(' ').replace('\\', "\\\\").replace('\'', "''")
                )),
                _ => None,
            });
            format!("{name}({})", strings.collect::<Option<Vec<_>>>()?.join(","))
        }
        "float" | "double" | "date" | "year" | "json" | "uuid" | "inet4" | "inet6" | "xmltype" => name.to_owned(),
        _ if ["int", "text", "blob"].iter().any(|family| name.ends_with(family)) => name.to_owned(),
        _ => return None,
    })
}

fn parse_column_attributes(at: &mut TokenCursor<'_>) -> Option<ColumnAttributes> {
    let mut found = ColumnAttributes::default();
    // A partitioning clause follows the last column clause without a comma, so stop there.
    while !at.0.is_empty() && !at.accept_any(&["PARTITION BY", "REMOVE PARTITIONING"]) {
        if let Some(charset) = parse_charset_clause(at) {
            found.charset = found.charset.or(charset);
        } else if at.accept_any(&["UNSIGNED", "ZEROFILL"]) {
            found.is_unsigned = true;
        } else if at.accept("COMPRESSED") {
            found.is_compressed = true;
        } else if at.accept("KEY") {
            found.is_key = true;
        } else if at.accept("FIRST") {
            found.place = Some(ColumnPosition::First);
        } else if at.accept("AFTER") {
            found.place = Some(ColumnPosition::After(at.read_name()?));
        } else if !at.accept("UNIQUE KEY") {
            // Also skip the token after these words, because it may be a name that looks like a keyword.
            let _ = at.accept_any(&["DEFAULT", "REFERENCES", "CONSTRAINT"]) || at.accept_symbol(b'.');
            at.skip_token();
        }
    }
    Some(found)
}

/// Returns the charset that a table's options set.
pub(super) fn parse_table_charset(mut at: TokenCursor<'_>) -> Option<String> {
    loop {
        match parse_charset_clause(&mut at) {
            Some(Some(charset)) => return Some(charset),
            Some(None) => {}
            None => at.skip_token()?,
        }
    }
}

/// Parses a charset or collation clause, if one follows. `Some(None)` means a collation that does not imply a charset.
fn parse_charset_clause(at: &mut TokenCursor<'_>) -> Option<Option<String>> {
    for (word, charset) in [("ASCII", "latin1"), ("UNICODE", "ucs2"), ("BYTE", "binary")] {
        if at.accept(word) {
            return Some(Some(charset.to_owned()));
        }
    }
    let is_collation = at.accept("COLLATE");
    if !is_collation && !at.accept_any(&["CHARACTER SET", "CHAR SET", "CHARSET"]) {
        return None;
    }
    at.accept_symbol(b'=');
    let name = at.read_name().unwrap_or_default().to_lowercase();
    let name = name.split('_').next().filter(|name| Charset::from_name(name).is_some());
    Some(
        name.or((!is_collation).then_some(DescribedColumn::UNKNOWN))
            .map(str::to_owned),
    )
}
