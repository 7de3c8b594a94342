//! Converts Debezium's regular expressions for tables and message prefixes into tailpost's glob patterns.
//!
//! Debezium matches an expression case-insensitively against the whole `schema.table` (in MySQL, `database.table`) or
//! the whole prefix. Most expressions are plain names or names with `.*`, and convert directly. An expression with no
//! equivalent patterns is reported, never guessed.

use regex_syntax::hir::{Class, Dot, Hir, HirKind, Look};
use tailpost_config::PrefixPattern;

use super::java_regex;

/// Maximum number of patterns that one regular expression may expand to. An expression with more alternatives is not
/// converted.
const MAX: usize = 64;
/// Marker for an unescaped `.` in a regular expression, which later becomes either a literal dot or a `?` wildcard.
const ANY: char = '\u{1}';
/// Marker for `.*` in a regular expression, which matches any sequence of characters.
const RUN: char = '\u{2}';

/// Converts a regular expression into `schema.table` patterns. Returns `None` if no patterns can express it.
pub(super) fn regex_to_table_patterns(expression: &str) -> Option<Vec<String>> {
    let patterns: Option<Vec<_>> = regex_to_wildcard_alternatives(expression)?
        .iter()
        .map(|text| regex_alternative_to_table_patterns(text))
        .collect();
    Some(patterns?.concat())
}

/// Like [`regex_to_table_patterns`], but further dots belong to the name of a MongoDB collection.
pub(super) fn regex_to_collection_patterns(expression: &str) -> Option<Vec<String>> {
    let with_dots =
        || regex_to_prefix_patterns(expression).filter(|patterns| patterns.iter().all(|text| text.contains('.')));
    regex_to_table_patterns(expression).or_else(with_dots)
}

/// Converts a regular expression into patterns for message prefixes.
pub(super) fn regex_to_prefix_patterns(expression: &str) -> Option<Vec<String>> {
    let pattern = |text: String| text.replace(ANY, "?").replace(RUN, "*");
    Some(
        regex_to_wildcard_alternatives(expression)?
            .into_iter()
            .map(pattern)
            .collect(),
    )
}

/// Converts a regular expression for topics of the form `<prefix>.<schema>.<table>` into patterns for their tables.
pub(super) fn topic_regex_to_tables(expression: &str, prefix: &str) -> Option<Vec<String>> {
    let table_of = |topic: &String| {
        // A dot in the topic prefix may be written as an unescaped `.` in the expression.
        let head: String = topic.chars().take(prefix.chars().count() + 1).collect();
        let is_prefix = head.replace(ANY, ".") == format!("{prefix}.").replace(ANY, ".");
        match (is_prefix, topic.strip_prefix(RUN)) {
            // A topic without a schema part, such as the topic for log messages, belongs to no table.
            (true, _) if !topic[head.len()..].contains(['.', ANY, RUN]) => Some(Vec::new()),
            (true, _) => regex_alternative_to_table_patterns(&topic[head.len()..]),
            (false, Some(_)) => regex_alternative_to_table_patterns(topic),
            (false, None) => None,
        }
    };
    let patterns: Option<Vec<_>> = regex_to_wildcard_alternatives(expression)?
        .iter()
        .map(table_of)
        .collect();
    Some(patterns?.concat())
}

/// Splits a comma-separated list of regular expressions. `\,` is a literal comma.
pub(super) fn split_regex_list(list: &str) -> Vec<String> {
    let mut parts = vec![String::new()];
    let mut characters = list.chars().peekable();
    while let Some(character) = characters.next() {
        let last = parts.len() - 1;
        match (character, characters.peek()) {
            ('\\', Some(',')) => {
                parts[last].push(',');
                characters.next();
            }
            (',', _) => parts.push(String::new()),
            _ => parts[last].push(character),
        }
    }
    let parts = parts.iter().map(|part| part.trim().to_owned());
    parts.filter(|part| !part.is_empty()).collect()
}

/// Whether a Java regular expression matches the whole text. Returns `None` if the `regex` crate cannot compile the
/// expression.
pub(super) fn matches_whole_text(expression: &str, text: &str) -> Option<bool> {
    let regex = regex::Regex::new(&format!(r"\A(?:{})\z", java_regex::java_regex_to_rust(expression)?)).ok()?;
    Some(regex.is_match(text))
}

/// Whether a regular expression matches the whole name of a table, schema or prefix. Ignores case, as Debezium does.
pub(super) fn regex_matches_ignoring_case(expression: &str, name: &str) -> Option<bool> {
    matches_whole_text(&format!("(?i:{expression})"), name)
}

/// Whether a table pattern matches every table that `other` matches, judging only by the text of the patterns.
pub(super) fn table_pattern_covers(pattern: &str, other: &str) -> bool {
    match (pattern.split_once('.'), other.split_once('.')) {
        (Some((schema, table)), Some((other_schema, other_table))) => {
            name_part_covers(schema, other_schema) && name_part_covers(table, other_table)
        }
        _ => pattern == other,
    }
}

/// Whether one side of a table pattern covers the same side of `other`. Only a `*` can cover a `*`; a `?` cannot.
fn name_part_covers(pattern: &str, other: &str) -> bool {
    let is_comparable = !(pattern.contains('?') && other.contains('*'));
    pattern == other || (is_comparable && PrefixPattern::parse(pattern).is_ok_and(|pattern| pattern.matches(other)))
}

/// Returns the pattern for the tables that both patterns match, or `None` if they share no table. Fails if no single
/// pattern can express the result.
pub(super) fn table_pattern_intersection(one: &str, other: &str) -> Result<Option<String>, InexpressiblePatternError> {
    let (Some((schema, table)), Some((other_schema, other_table))) = (one.split_once('.'), other.split_once('.'))
    else {
        return Err(InexpressiblePatternError);
    };
    let (schema, table) = (
        name_part_intersection(schema, other_schema),
        name_part_intersection(table, other_table),
    );
    match (schema, table) {
        (Ok(None), _) | (_, Ok(None)) => Ok(None),
        (Ok(Some(schema)), Ok(Some(table))) => Ok(Some(format!("{schema}.{table}"))),
        _ => Err(InexpressiblePatternError),
    }
}

/// The error for a set of names that no pattern can express.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct InexpressiblePatternError;

/// Intersects the schema parts, or the table parts, of two patterns. Returns `None` if they share no name.
pub(super) fn name_part_intersection(one: &str, other: &str) -> Result<Option<String>, InexpressiblePatternError> {
    const WILD: [char; 2] = ['*', '?'];
    if name_part_covers(one, other) {
        return Ok(Some(other.to_owned()));
    }
    if name_part_covers(other, one) {
        return Ok(Some(one.to_owned()));
    }
    let differ = |one: &str, other: &str| !one.starts_with(other) && !other.starts_with(one);
    let begin = |text: &str| text.split(WILD).next().unwrap_or_default().to_owned();
    let end = |text: &str| {
        text.rsplit(WILD)
            .next()
            .unwrap_or_default()
            .chars()
            .rev()
            .collect::<String>()
    };
    let is_literal = |text: &str| !text.contains(WILD);
    let are_apart =
        is_literal(one) || is_literal(other) || differ(&begin(one), &begin(other)) || differ(&end(one), &end(other));
    if are_apart {
        Ok(None)
    } else {
        Err(InexpressiblePatternError)
    }
}

fn regex_to_wildcard_alternatives(expression: &str) -> Option<Vec<String>> {
    // Drop a leading `(?i)`, because Debezium ignores case anyway.
    let expression = expression.trim_start_matches("(?i)");
    expand_alternatives(&regex_syntax::parse(&java_regex::java_regex_to_rust(expression)?).ok()?)
}

/// Expands a regular expression into all its alternatives, with the markers `ANY` and `RUN` for wildcards.
fn expand_alternatives(hir: &Hir) -> Option<Vec<String>> {
    if matches_any_character(hir) {
        return Some(vec![ANY.to_string()]);
    }
    let texts = match hir.kind() {
        HirKind::Empty | HirKind::Look(Look::Start | Look::End) => vec![String::new()],
        HirKind::Literal(literal) => {
            let text = std::str::from_utf8(&literal.0).ok()?;
            if text.contains(['*', '%', '?', ANY, RUN]) {
                return None;
            }
            vec![text.to_owned()]
        }
        HirKind::Class(Class::Unicode(class)) => {
            let characters = class.iter().flat_map(|range| range.start()..=range.end());
            characters.take(MAX + 1).map(String::from).collect()
        }
        HirKind::Class(Class::Bytes(_)) => return None,
        HirKind::Repetition(repetition) => {
            match (repetition.min, repetition.max, matches_any_character(&repetition.sub)) {
                (0, None, true) => vec![RUN.to_string()],
                (1, None, true) => vec![format!("{ANY}{RUN}")],
                (0, Some(1), _) => {
                    let mut texts = expand_alternatives(&repetition.sub)?;
                    texts.push(String::new());
                    texts
                }
                _ => return None,
            }
        }
        HirKind::Capture(capture) => expand_alternatives(&capture.sub)?,
        HirKind::Alternation(branches) => {
            let branches: Option<Vec<_>> = branches.iter().map(expand_alternatives).collect();
            branches?.concat()
        }
        HirKind::Concat(parts) => {
            let mut texts = vec![String::new()];
            for part in parts {
                let ends = expand_alternatives(part)?;
                if texts.len() * ends.len() > MAX {
                    return None;
                }
                texts = texts
                    .iter()
                    .flat_map(|text| ends.iter().map(move |end| format!("{text}{end}")))
                    .collect();
            }
            texts
        }
        HirKind::Look(_) => return None,
    };
    (texts.len() <= MAX).then_some(texts)
}

fn matches_any_character(hir: &Hir) -> bool {
    [Dot::AnyCharExceptLF, Dot::AnyChar]
        .into_iter()
        .any(|dot| *hir == Hir::dot(dot))
}

/// Converts one expanded alternative of a regular expression into table patterns, each with exactly one dot.
fn regex_alternative_to_table_patterns(text: &str) -> Option<Vec<String>> {
    // Without an escaped dot, take the first unescaped `.` as the separator, as in `public.outbox`.
    let text = if text.contains('.') {
        text.to_owned()
    } else {
        text.replacen(ANY, ".", 1)
    };
    let text = text.replace(ANY, "?");
    match text.matches('.').count() {
        1 if !text.starts_with('.') && !text.ends_with('.') => Some(vec![text.replace(RUN, "*")]),
        0 => {
            // There is no separator, so the dot between schema and table must be inside one of the `.*` wildcards.
            let runs = text.match_indices(RUN);
            let with_dot = |at: usize| format!("{}*.*{}", &text[..at], &text[at + RUN.len_utf8()..]).replace(RUN, "*");
            let patterns: Vec<String> = runs.map(|(at, _)| with_dot(at)).collect();
            (!patterns.is_empty()).then_some(patterns)
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_regexes_are_translated_to_glob_patterns() {
        let cases: [(&str, &[&str]); 13] = [
            ("public.outbox", &["public.outbox"]),
            (r"public\.outbox", &["public.outbox"]),
            (r"^public\.outbox$", &["public.outbox"]),
            (r"\Qpublic.outbox\E", &["public.outbox"]),
            (r"public\..*", &["public.*"]),
            ("public.*", &["public*.*"]),
            (r"public[.]outbox_.*", &["public.outbox_*"]),
            (".*outbox", &["*.*outbox"]),
            (r".*\.outbox", &["*.outbox"]),
            (".*x.*", &["*.*x*", "*x*.*"]),
            (r"(shop|bank)\.outbox", &["shop.outbox", "bank.outbox"]),
            (r"shop\.outbox(_v2)?", &["shop.outbox_v2", "shop.outbox"]),
            (r"shop\.outbox_.", &["shop.outbox_?"]),
        ];
        for (expression, expected) in cases {
            assert_eq!(regex_to_table_patterns(expression).unwrap(), expected, "{expression}");
        }
    }

    #[test]
    fn an_untranslatable_expression_gives_no_pattern() {
        for expression in ["outbox", r"public\.(?!x).*", r"a\.b\.c", r"\w+\.outbox", "(", r"a\.*b"] {
            assert_eq!(regex_to_table_patterns(expression), None, "{expression}");
        }
    }

    #[test]
    fn a_dot_in_a_prefix_regex_is_a_wildcard_and_not_a_separator() {
        assert_eq!(regex_to_prefix_patterns("outbox").unwrap(), ["outbox"]);
        assert_eq!(regex_to_prefix_patterns("outbox.*").unwrap(), ["outbox*"]);
        assert_eq!(regex_to_prefix_patterns("my.outbox").unwrap(), ["my?outbox"]);
        assert_eq!(regex_to_prefix_patterns(".*").unwrap(), ["*"]);
    }

    #[test]
    fn topic_regexes_become_table_patterns_without_the_topic_prefix() {
        assert_eq!(
            topic_regex_to_tables(r"my\.srv\.public\.outbox", "my.srv").unwrap(),
            ["public.outbox"]
        );
        assert_eq!(
            topic_regex_to_tables("srv.public.outbox", "srv").unwrap(),
            ["public.outbox"]
        );
        assert_eq!(
            topic_regex_to_tables("(.*)outbox(.*)", "srv").unwrap(),
            ["*.*outbox*", "*outbox*.*"]
        );
        assert_eq!(topic_regex_to_tables(".*outbox", "srv").unwrap(), ["*.*outbox"]);
        assert_eq!(topic_regex_to_tables(r".*\.outbox", "srv").unwrap(), ["*.outbox"]);
        assert_eq!(topic_regex_to_tables("other.public.outbox", "srv"), None);
        assert_eq!(
            topic_regex_to_tables(r"srv\.message", "srv").unwrap(),
            Vec::<String>::new()
        );
    }

    #[test]
    fn a_name_regex_matches_case_insensitively() {
        assert_eq!(regex_matches_ignoring_case("Shop", "shop"), Some(true));
        assert_eq!(
            regex_matches_ignoring_case("(?i)PUBLIC.OutBox", "public.outbox"),
            Some(true)
        );
        assert_eq!(regex_matches_ignoring_case("shop|bank", "bank2"), Some(false));
    }

    #[test]
    fn containment_and_intersection_of_patterns_are_computed() {
        assert!(table_pattern_covers("*.*", "public.order_*"));
        assert!(table_pattern_covers("public.o*", "public.outbox"));
        assert!(!table_pattern_covers("public.?", "public.*"));
        assert!(!table_pattern_covers("public.outbox", "public.*"));
        let cut = |one, other| table_pattern_intersection(one, other).map(|pattern| pattern.unwrap_or_default());
        assert_eq!(cut("*.outbox", "shop.*"), Ok("shop.outbox".to_owned()));
        assert_eq!(cut("*.*outbox*", "public*.*"), Ok("public*.*outbox*".to_owned()));
        assert_eq!(cut("public.outbox", "public.outbox"), Ok("public.outbox".to_owned()));
        assert_eq!(cut("public.outbox", "public.order_*"), Ok(String::new()));
        assert_eq!(cut("public.a*", "public.b*"), Ok(String::new()));
        assert_eq!(cut("a*.x", "*b.y"), Ok(String::new()));
        assert_eq!(cut("public.a*", "public.*b"), Err(InexpressiblePatternError));
    }

    #[test]
    fn regex_lists_are_split_at_unescaped_commas() {
        assert_eq!(
            split_regex_list(r" public.a , public\.b,, c\,d"),
            ["public.a", r"public\.b", "c,d"]
        );
    }

    #[test]
    fn a_topic_regex_must_match_the_whole_topic() {
        assert_eq!(matches_whole_text("(.*)outbox(.*)", "srv.public.outbox"), Some(true));
        assert_eq!(matches_whole_text("outbox", "srv.public.outbox"), Some(false));
        assert_eq!(
            matches_whole_text(r"\Qsrv.public\E\..*", "srv.public.outbox"),
            Some(true)
        );
        assert_eq!(matches_whole_text("(?=a)", "a"), None);
    }
}
