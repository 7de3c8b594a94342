//! The patterns with which a pipeline file selects events, and comparisons between the patterns of two files.
//!
//! In a pattern, `*` and `%` stand for any text, and `?` for one character. A table's pattern is `schema.table`, or
//! `table` for any schema.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::row::NameCase;

/// The patterns that select a pipeline's events, as its file has them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Scope {
    /// The prefixes of PostgreSQL's messages.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub prefixes: BTreeSet<String>,
    /// The outbox tables.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub outboxes: BTreeSet<String>,
    /// The captured tables.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub tables: BTreeSet<String>,
}

impl Scope {
    pub fn is_empty(&self) -> bool {
        self.prefixes.is_empty() && self.outboxes.is_empty() && self.tables.is_empty()
    }

    /// The patterns of this scope that can select something that `other` does not select. A pattern stays in the result
    /// unless a single pattern of `other` includes it.
    pub fn difference(&self, other: &Self) -> Self {
        let is_lacking = |pattern: &&String| {
            let (schema, table) = split_schema_and_table(pattern);
            !other
                .table_patterns()
                .any(|wide| is_superset_pattern(wide.0, schema) && is_superset_pattern(wide.1, table))
        };
        let is_lacking_prefix =
            |pattern: &&String| !other.prefixes.iter().any(|wide| is_superset_pattern(wide, pattern));
        Self {
            prefixes: self.prefixes.iter().filter(is_lacking_prefix).cloned().collect(),
            outboxes: self.outboxes.iter().filter(is_lacking).cloned().collect(),
            tables: self.tables.iter().filter(is_lacking).cloned().collect(),
        }
    }

    /// Whether both scopes can select tables of the same schema.
    pub(crate) fn shares_schema(&self, other: &Self) -> bool {
        let is_shared = |(own, _)| other.table_patterns().any(|(schema, _)| patterns_overlap(own, schema));
        self.table_patterns().any(is_shared)
    }

    /// Whether both scopes can select the same message or table. Case is ignored, because some servers ignore it.
    pub fn overlaps(&self, other: &Self) -> bool {
        let shares_prefix = |own: &String| other.prefixes.iter().any(|prefix| patterns_overlap(own, prefix));
        let shares_table = |own: (&str, &str)| {
            let mut patterns = other.table_patterns();
            patterns.any(|(schema, table)| patterns_overlap(own.0, schema) && patterns_overlap(own.1, table))
        };
        self.prefixes.iter().any(shares_prefix) || self.table_patterns().any(shares_table)
    }

    /// Whether this scope can select a table that `other` does not select.
    pub fn selects_tables_not_in(&self, other: &Self) -> bool {
        self.difference(other).table_patterns().next().is_some()
    }

    pub fn selects_table(&self, case: NameCase, schema: &str, name: &str) -> bool {
        let matches = |pattern: &str, text: &str| match case {
            NameCase::Sensitive => pattern_matches_name(pattern, text),
            NameCase::Insensitive => pattern_matches_name(&pattern.to_lowercase(), &text.to_lowercase()),
        };
        self.table_patterns()
            .any(|pattern| matches(pattern.0, schema) && matches(pattern.1, name))
    }

    /// The patterns of both scopes.
    pub fn union(&self, other: &Self) -> Self {
        Self {
            prefixes: &self.prefixes | &other.prefixes,
            outboxes: &self.outboxes | &other.outboxes,
            tables: &self.tables | &other.tables,
        }
    }

    /// The schema's pattern and the table's pattern for each outbox and each captured table.
    pub fn table_patterns(&self) -> impl Iterator<Item = (&str, &str)> {
        self.outboxes
            .iter()
            .chain(&self.tables)
            .map(|pattern| split_schema_and_table(pattern))
    }
}

/// Lists the patterns, such as ``prefix `outbox`, table `shop.outbox` ``.
impl fmt::Display for Scope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let prefixes = self.prefixes.iter().map(|pattern| format!("prefix `{pattern}`"));
        let tables = self.outboxes.union(&self.tables);
        let all: Vec<String> = prefixes
            .chain(tables.map(|pattern| {
                if pattern.contains('.') {
                    format!("table `{pattern}`")
                } else {
                    format!("table `*.{pattern}`")
                }
            }))
            .collect();
        f.write_str(&all.join(", "))
    }
}

fn split_schema_and_table(pattern: &str) -> (&str, &str) {
    pattern.split_once('.').unwrap_or(("*", pattern))
}

fn is_multi_char_wildcard(character: char) -> bool {
    matches!(character, '*' | '%')
}

/// Whether the pattern matches a name, in which `*` and `%` are ordinary characters.
pub fn pattern_matches_name(pattern: &str, name: &str) -> bool {
    // Only a wildcard can match those characters, and the same holds for `?`.
    is_superset_pattern(pattern, &name.replace(is_multi_char_wildcard, "?"))
}

/// Whether `wide` matches every text that `narrow` matches. A few rare pairs, such as `?*` and `*?`, give `false` although
/// they are equal.
pub fn is_superset_pattern(wide: &str, narrow: &str) -> bool {
    can_reach_pattern_ends(wide, narrow, |wide, narrow| match (wide, narrow) {
        (Some(wide), _) if is_multi_char_wildcard(wide) => &[(1, 0), (0, 1)],
        (Some('?'), Some(narrow)) if !is_multi_char_wildcard(narrow) => &[(1, 1)],
        (Some(wide), Some(narrow)) if wide == narrow => &[(1, 1)],
        _ => &[],
    })
}

/// Whether some text matches both patterns.
fn patterns_overlap(one: &str, other: &str) -> bool {
    can_reach_pattern_ends(&one.to_lowercase(), &other.to_lowercase(), |one, other| {
        match (one, other) {
            _ if one.is_some_and(is_multi_char_wildcard) || other.is_some_and(is_multi_char_wildcard) => {
                &[(1, 0), (0, 1)]
            }
            (Some(one), Some(other)) if one == other || one == '?' || other == '?' => &[(1, 1)],
            _ => &[],
        }
    })
}

/// Whether the ends of both patterns can be reached from their starts. `steps` gets the next character of each pattern,
/// and returns the ways to go on: the number of characters that each pattern moves, 0 or 1.
fn can_reach_pattern_ends(
    one: &str,
    other: &str,
    steps: impl Fn(Option<char>, Option<char>) -> &'static [(usize, usize)],
) -> bool {
    let (one, other): (Vec<char>, Vec<char>) = (one.chars().collect(), other.chars().collect());
    let mut reached = BTreeSet::from([(0, 0)]);
    while let Some((at, other_at)) = reached.pop_first() {
        if (at, other_at) == (one.len(), other.len()) {
            return true;
        }
        let next = steps(one.get(at).copied(), other.get(other_at).copied()).iter();
        let next = next.map(|(step, other_step)| (at + step, other_at + other_step));
        reached.extend(next.filter(|(at, other_at)| *at <= one.len() && *other_at <= other.len()));
    }
    false
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn outboxes(patterns: &[&str]) -> Scope {
        Scope {
            outboxes: patterns.iter().map(|pattern| (*pattern).to_owned()).collect(),
            ..Scope::default()
        }
    }

    #[test]
    fn subtracting_a_superset_of_table_patterns_leaves_no_patterns() {
        let saved = outboxes(&["shop.outbox", "shop.outbox_?"]);
        for wider in [
            &["shop.outbox*"][..],
            &["outbox%"],
            &["*.outbox", "shop.outbox_?", "a.b"],
        ] {
            assert_eq!(saved.difference(&outboxes(wider)), Scope::default(), "{wider:?}");
        }
    }

    #[test]
    fn a_wildcard_in_the_name_of_a_table_is_an_ordinary_character() {
        for name in ["out%box", "out*box", "out?box"] {
            let selects = |pattern| outboxes(&[pattern]).selects_table(NameCase::Sensitive, "shop", name);
            assert!(
                selects("shop.out?box") && selects("out*") && !selects("outbox") && !selects("out??box"),
                "{name}"
            );
        }
    }

    #[test]
    fn subtracting_a_subset_of_table_patterns_leaves_the_uncovered_patterns() {
        let saved = outboxes(&["shop.outbox", "*.payments"]);
        let left_out = saved.difference(&outboxes(&["shop.outbox", "shop.payments"]));
        assert_eq!(left_out.to_string(), "table `*.payments`");
    }

    #[test]
    fn patterns_of_different_databases_or_of_a_message_prefix_and_a_table_do_not_overlap() {
        let production = outboxes(&["shop.outbox"]);
        assert!(!production.overlaps(&outboxes(&["shop_staging.outbox", "staging_*.outbox"])));
        assert!(production.overlaps(&outboxes(&["OUTBOX"])));
        let prefix = Scope {
            prefixes: ["outbox".to_owned()].into(),
            ..Scope::default()
        };
        assert!(!prefix.overlaps(&outboxes(&["outbox"])));
    }

    /// All texts of up to six letters `a` and `b`.
    fn texts() -> impl Iterator<Item = String> {
        let text = |length: u32, bits: u32| (0..length).map(move |at| ['a', 'b'][(bits >> at & 1) as usize]);
        (0..=6).flat_map(move |length| (0..1 << length).map(move |bits| text(length, bits).collect()))
    }

    fn matches(pattern: &str, text: &str) -> bool {
        let expression = pattern.replace('?', ".").replace(['*', '%'], ".*");
        regex::bytes::Regex::new(&format!("(?-u)^{expression}$")).is_ok_and(|found| found.is_match(text.as_bytes()))
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(48))]
        #[test]
        fn pattern_inclusion_and_overlap_checks_agree_with_brute_force_matching(one in "[ab*%?]{1,3}", other in "[ab*%?]{1,3}") {
            let of_other: Vec<String> = texts().filter(|text| matches(&other, text)).collect();
            prop_assert_eq!(patterns_overlap(&one, &other), of_other.iter().any(|text| matches(&one, text)));
            prop_assert!(!is_superset_pattern(&one, &other) || of_other.iter().all(|text| matches(&one, text)));
            prop_assert!(is_superset_pattern(&one, &one));
        }
    }
}
