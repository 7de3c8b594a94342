//! Glob patterns that select message prefixes and tables. `*` and `%` match any sequence of characters, `?` matches one
//! character, and every other character matches itself.

mod glob;

use std::fmt;

use glob::Glob;
use tailpost_core::row::NameCase;
use thiserror::Error;

use crate::error::suggest::closest_match;

/// The reason why a text is not a valid pattern.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum PatternError {
    #[error("a pattern that is not empty")]
    Empty,
    #[error("a table, or schema.table: at most one dot, with a name on both sides")]
    Dots,
}

/// A pattern that matches a whole message prefix. Dots have no special meaning.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PrefixPattern {
    glob: Glob,
}

impl PrefixPattern {
    /// Parses a pattern for message prefixes.
    ///
    /// # Errors
    /// Fails if the pattern is empty.
    pub fn parse(text: &str) -> Result<Self, PatternError> {
        Ok(PrefixPattern {
            glob: Glob::parse(text)?,
        })
    }

    /// Whether the pattern matches the whole prefix of a message.
    pub fn matches(&self, prefix: &str) -> bool {
        self.glob.matches(prefix)
    }

    pub fn matches_in_any_case(&self, prefix: &str) -> bool {
        self.glob.matches_with_case(NameCase::Insensitive, prefix)
    }

    /// Whether a prefix that the pattern does not match was probably meant to match. Such a prefix differs by case,
    /// punctuation or a typing mistake, or has a further word after a pattern without wildcards.
    pub fn is_near_miss_for_prefix(&self, prefix: &str) -> bool {
        let is_near = |text: &str, wanted: &str| !wanted.is_empty() && closest_match(text, [wanted]).is_some();
        let text = self.as_str();
        match text.split_once(['*', '%', '?']) {
            None => {
                let rest = prefix.strip_prefix(text);
                is_near(prefix, text) || rest.is_some_and(|rest| !rest.starts_with(char::is_alphanumeric))
            }
            Some((head, _)) => {
                let start: String = prefix.chars().take(head.chars().count()).collect();
                self.matches_in_any_case(prefix.trim()) || is_near(&start, head)
            }
        }
    }

    /// Whether the pattern has no wildcards, and so matches only its own text.
    pub fn is_literal(&self) -> bool {
        self.glob.literal
    }

    /// The pattern as it was written.
    pub fn as_str(&self) -> &str {
        &self.glob.text
    }
}

/// A pattern that matches tables: `schema.table`, or `table` in any schema.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NamePattern {
    text: String,
    schema: Option<Glob>,
    table: Glob,
}

impl NamePattern {
    /// Returns " (did you mean ...?)" if one of the names, given as `schema.table`, is nearly this pattern. Otherwise the text
    /// is empty.
    pub fn hint_at_similar_table(&self, names: &[String]) -> String {
        let has_schema = self.as_str().contains('.');
        let names = names.iter().filter_map(|name| {
            if has_schema {
                Some(&**name)
            } else {
                Some(name.split_once('.')?.1)
            }
        });
        let similar = closest_match(self.as_str(), names.filter(|name| *name != self.as_str()));
        similar
            .map(|name| format!(" (did you mean `{name}`?)"))
            .unwrap_or_default()
    }

    /// Parses a pattern for table names. Each name may be in the quotes of SQL.
    ///
    /// # Errors
    /// Fails if the pattern is empty, has more than one dot, or has nothing on one side of the dot.
    pub fn parse(text: &str) -> Result<Self, PatternError> {
        if text.matches('.').count() > 1 {
            return Err(PatternError::Dots);
        }
        Self::parse_with_dots(text)
    }

    /// Like [`Self::parse`], but further dots belong to the table's name, as they can in MongoDB.
    pub fn parse_with_dots(text: &str) -> Result<Self, PatternError> {
        if text.is_empty() {
            return Err(PatternError::Empty);
        }
        let text: &str = &Vec::from_iter(text.split('.').map(strip_sql_quotes)).join(".");
        let (schema, table) = match text.split_once('.') {
            Some((schema, table)) => (Some(Glob::parse(schema).map_err(|_| PatternError::Dots)?), table),
            None => (None, text),
        };
        Ok(NamePattern {
            text: text.to_owned(),
            schema,
            table: Glob::parse(table).map_err(|_| PatternError::Dots)?,
        })
    }

    /// Whether the pattern matches this schema and table, compared case-sensitively.
    pub fn matches(&self, schema: &str, table: &str) -> bool {
        self.matches_with_case(NameCase::Sensitive, schema, table)
    }

    /// Whether the pattern matches this schema and table. `case` says how the server compares names.
    pub fn matches_with_case(&self, case: NameCase, schema: &str, table: &str) -> bool {
        self.table.matches_with_case(case, table) && self.matches_schema(case, schema)
    }

    /// Whether the pattern certainly matches every table that `other` matches.
    pub(crate) fn covers(&self, other: &Self) -> bool {
        let has_schemas = match (&self.schema, &other.schema) {
            (None, _) => true,
            (Some(own), Some(others)) => own.covers(others),
            (Some(own), None) => own.text.chars().all(|character| matches!(character, '*' | '%')),
        };
        has_schemas && self.table.covers(&other.table)
    }

    /// Narrows the pattern to the tables that `other` matches too, as far as a pattern can say that. `None` if no table
    /// matches both.
    pub(crate) fn approximate_intersection(&self, other: &Self) -> Option<Self> {
        let schema = match (&self.schema, &other.schema) {
            (Some(own), Some(others)) => Some(own.approximate_intersection(others)?),
            (own, others) => own.as_ref().or(others.as_ref()),
        };
        let table = self.table.approximate_intersection(&other.table)?;
        Some(Self {
            text: schema.map_or_else(
                || table.text.clone(),
                |schema| format!("{}.{}", schema.text, table.text),
            ),
            schema: schema.cloned(),
            table: table.clone(),
        })
    }

    /// Returns SQL LIKE patterns for the schema and the table. They may match more names than this pattern does.
    pub fn to_sql_like_patterns(&self) -> (String, String) {
        let like = |glob: &Glob| glob.text.replace('*', "%").replace(['?', '\\'], "_");
        (
            self.schema.as_ref().map_or_else(|| "%".to_owned(), like),
            like(&self.table),
        )
    }

    /// Whether the pattern can match tables in this schema.
    pub fn matches_schema(&self, case: NameCase, schema: &str) -> bool {
        self.schema
            .as_ref()
            .is_none_or(|pattern| pattern.matches_with_case(case, schema))
    }

    /// Whether the pattern has no wildcards. Without a schema, it can still match a table of that name in any schema.
    pub fn is_literal(&self) -> bool {
        self.table.literal && self.schema.as_ref().is_none_or(|pattern| pattern.literal)
    }

    /// The pattern as it was written.
    pub fn as_str(&self) -> &str {
        &self.text
    }
}

fn strip_sql_quotes(name: &str) -> &str {
    let inside = |quote| name.strip_prefix(quote)?.strip_suffix(quote);
    inside('"').or_else(|| inside('`')).unwrap_or(name)
}

/// A pattern that selects outboxes. It matches a whole message prefix, a table in any schema, or `schema.table`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OutboxPattern {
    prefix: PrefixPattern,
    /// The text parsed as a table pattern. `None` if its dots do not form a valid `schema.table`.
    table: Option<NamePattern>,
}

impl OutboxPattern {
    /// Parses a pattern for outboxes.
    ///
    /// # Errors
    /// Fails if the pattern is empty.
    pub fn parse(text: &str) -> Result<Self, PatternError> {
        Ok(OutboxPattern {
            prefix: PrefixPattern::parse(text)?,
            table: NamePattern::parse_with_dots(text).ok(),
        })
    }

    /// Whether the pattern matches the whole prefix of a message.
    pub fn matches_prefix(&self, prefix: &str) -> bool {
        self.prefix.matches(prefix)
    }

    /// Whether the pattern matches this outbox table, compared case-sensitively.
    pub(crate) fn matches_table(&self, schema: &str, table: &str) -> bool {
        self.matches_table_with_case(NameCase::Sensitive, schema, table)
    }

    /// Whether the pattern matches this outbox table. `case` says how the server compares names.
    pub fn matches_table_with_case(&self, case: NameCase, schema: &str, table: &str) -> bool {
        self.table
            .as_ref()
            .is_some_and(|pattern| pattern.matches_with_case(case, schema, table))
    }

    /// Whether the pattern has no wildcard (`*`, `%` or `?`).
    pub fn is_literal(&self) -> bool {
        self.prefix.is_literal()
    }

    /// The pattern as it was written.
    pub fn as_str(&self) -> &str {
        self.prefix.as_str()
    }
}

impl fmt::Display for PrefixPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl fmt::Display for NamePattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl fmt::Display for OutboxPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn naive(pattern: &[char], text: &[char]) -> bool {
        match (pattern, text) {
            ([], []) => true,
            (['*' | '%', rest @ ..], _) => (0..=text.len()).any(|taken| naive(rest, &text[taken..])),
            (['?', rest @ ..], [_, after @ ..]) => naive(rest, after),
            ([wanted, rest @ ..], [found, after @ ..]) => wanted == found && naive(rest, after),
            _ => false,
        }
    }

    #[test]
    fn a_misspelt_prefix_is_a_near_match_and_an_unrelated_prefix_is_not() {
        for (pattern, near, far) in [
            (
                "outbox",
                &["Outbox", "OUTBOX", "outbox ", "outbx", "out_box", "outbox.orders"][..],
                &["audit", "heartbeat", "outboxed_items", ""][..],
            ),
            (
                "outbox.%",
                &["Outbox.orders", "outbox_orders", "outbox"],
                &["audit.orders", ""],
            ),
            ("*_events", &["Order_Events"], &["audit"]),
        ] {
            let pattern = PrefixPattern::parse(pattern).unwrap();
            for prefix in near.iter().chain(far) {
                assert_eq!(
                    pattern.is_near_miss_for_prefix(prefix),
                    near.contains(prefix),
                    "{pattern} {prefix:?}"
                );
            }
        }
    }

    #[test]
    fn a_prefix_pattern_must_match_the_whole_prefix_including_dots() {
        let pattern = PrefixPattern::parse("outbox.orders").unwrap();
        assert!(pattern.matches("outbox.orders") && pattern.is_literal());
        for other in ["orders", "outbox", "outbox.orders2", "Outbox.orders", "outboxxorders"] {
            assert!(!pattern.matches(other), "{other}");
        }
        let pattern = PrefixPattern::parse("outbox_%").unwrap();
        assert!(pattern.matches("outbox_a.b") && pattern.matches("outbox_") && !pattern.matches("outboxa"));
        assert!(!pattern.is_literal());
        assert!(PrefixPattern::parse("*").unwrap().matches(""));
        assert_eq!(PrefixPattern::parse(""), Err(PatternError::Empty));
    }

    #[test]
    fn a_name_without_a_dot_is_a_table_in_any_schema() {
        let pattern = NamePattern::parse("orders").unwrap();
        assert!(pattern.matches("public", "orders") && pattern.matches("shop", "orders"));
        assert!(!pattern.matches("orders", "lines") && pattern.is_literal());
        let pattern = NamePattern::parse("shop.*_outbox").unwrap();
        assert!(pattern.matches("shop", "orders_outbox"));
        assert!(!pattern.matches("shop2", "orders_outbox") && !pattern.matches("Shop", "orders_outbox"));
        assert!(NamePattern::parse("public.orders").unwrap().is_literal());
        assert!(NamePattern::parse("*").unwrap().matches("a", "b"));
        for text in [".a", "a.", ".", "a.b.c", "a..b"] {
            assert_eq!(NamePattern::parse(text), Err(PatternError::Dots), "{text}");
        }
        assert_eq!(NamePattern::parse(""), Err(PatternError::Empty));
    }

    #[test]
    fn sql_quotes_around_a_schema_or_table_are_ignored() {
        for text in [r#"shop."Event""#, r#""shop"."Event""#, "`shop`.`Event`"] {
            assert_eq!(NamePattern::parse(text), NamePattern::parse("shop.Event"), "{text}");
        }
        assert!(NamePattern::parse(r#"shop."""#).is_err());
    }

    #[test]
    fn a_schema_wildcard_does_not_match_into_the_table_name() {
        let pattern = NamePattern::parse("a*.c").unwrap();
        assert!(pattern.matches("ab", "c") && !pattern.matches("a", "b.c"));
    }

    #[test]
    fn an_outbox_pattern_matches_a_message_prefix_or_a_table() {
        let pattern = OutboxPattern::parse("shop.orders_outbox").unwrap();
        assert!(pattern.matches_prefix("shop.orders_outbox") && pattern.matches_table("shop", "orders_outbox"));
        assert!(!pattern.matches_table("public", "orders_outbox") && !pattern.matches_prefix("orders_outbox"));
        let pattern = OutboxPattern::parse("orders_outbox").unwrap();
        assert!(pattern.matches_prefix("orders_outbox") && pattern.matches_table("any", "orders_outbox"));
        let pattern = OutboxPattern::parse("a.b.c").unwrap();
        assert!(
            pattern.matches_prefix("a.b.c") && pattern.matches_table("a", "b.c") && !pattern.matches_table("a.b", "c")
        );
    }

    #[test]
    fn many_wildcards_do_not_cause_exponential_backtracking() {
        let pattern = PrefixPattern::parse(&"*a".repeat(200)).unwrap();
        assert!(!pattern.matches(&"a".repeat(20_000).replace("aa", "ab")[..398]));
        assert!(
            !PrefixPattern::parse(&format!("{}b", "*a".repeat(200)))
                .unwrap()
                .matches(&"a".repeat(20_000))
        );
    }

    proptest! {
        #[test]
        fn prefix_matching_agrees_with_a_naive_reference_matcher(pattern in "[ab*%?é]{1,8}", text in "[abé]{0,8}") {
            let (p, t): (Vec<char>, Vec<char>) = (pattern.chars().collect(), text.chars().collect());
            prop_assert_eq!(PrefixPattern::parse(&pattern).unwrap().matches(&text), naive(&p, &t));
        }

        #[test]
        fn any_text_that_parses_as_an_outbox_pattern_matches_itself_as_a_prefix(text in "\\PC*", name in "\\PC*") {
            if let Ok(pattern) = OutboxPattern::parse(&text) {
                pattern.matches_prefix(&name);
                pattern.matches_table(&name, &name);
                prop_assert!(pattern.matches_prefix(&text));
            }
        }
    }
}
