//! One pattern without a dot's meaning, matched by `globset`.
//!
//! `globset` compares bytes: its `?` takes one byte of a longer character, and it ignores the case of ASCII letters only. A
//! small matcher of our own takes those cases, and the patterns that are too long to compile safely.

use std::sync::Arc;

use globset::{GlobBuilder, GlobMatcher};
use tailpost_core::row::NameCase;
use tailpost_core::scope::is_superset_pattern;

use super::PatternError;

/// `globset` panics if a pattern outgrows the size limit of its regular expression.
const MAX_COMPILED: usize = 1024;

#[derive(Debug, Clone)]
pub(super) struct Glob {
    pub(super) text: String,
    /// The pattern has no wildcard.
    pub(super) literal: bool,
    /// `None` for a literal pattern, and for one that is too long.
    compiled: Option<Arc<GlobMatcher>>,
}

impl PartialEq for Glob {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

impl Eq for Glob {}

impl Glob {
    pub(super) fn parse(text: &str) -> Result<Self, PatternError> {
        if text.is_empty() {
            return Err(PatternError::Empty);
        }
        let literal = !text.contains(['*', '%', '?']);
        let compiled = (!literal && text.len() <= MAX_COMPILED).then(|| compile(text));
        Ok(Self {
            text: text.to_owned(),
            literal,
            compiled: compiled.flatten().map(Arc::new),
        })
    }

    /// Whether the pattern certainly matches every text that `other` matches.
    pub(super) fn covers(&self, other: &Self) -> bool {
        is_superset_pattern(&self.text, &other.text)
    }

    /// A pattern for the texts that both patterns match; `None` if there is no such text. If no pattern can say that
    /// exactly, or the answer depends on how a server treats case, the result is `self`.
    pub(super) fn approximate_intersection<'a>(&'a self, other: &'a Self) -> Option<&'a Self> {
        if self.covers(other) {
            return Some(other);
        }
        let excludes =
            |one: &Self, name: &Self| name.literal && !one.matches_with_case(NameCase::Insensitive, &name.text);
        (!excludes(self, other) && !excludes(other, self)).then_some(self)
    }

    pub(super) fn matches(&self, text: &str) -> bool {
        self.matches_with_case(NameCase::Sensitive, text)
    }

    pub(super) fn matches_with_case(&self, case: NameCase, text: &str) -> bool {
        match (&self.compiled, case) {
            (_, NameCase::Sensitive) if self.literal => self.text == text,
            (Some(compiled), NameCase::Sensitive) if text.is_ascii() || !self.text.contains('?') => {
                compiled.is_match(text)
            }
            _ => matches_without_compiling(&self.text, case, text),
        }
    }
}

/// Escapes everything but our wildcards, so that `[` and `{` stand for themselves.
fn compile(pattern: &str) -> Option<GlobMatcher> {
    let mut glob = String::with_capacity(pattern.len());
    let mut after_run = false;
    for character in pattern.chars() {
        let is_run = matches!(character, '*' | '%');
        match character {
            // Two stars in a row mean something else to `globset`.
            _ if is_run && after_run => {}
            _ if is_run => glob.push('*'),
            '?' => glob.push('?'),
            other => glob.extend(['\\', other]),
        }
        after_run = is_run;
    }
    let built = GlobBuilder::new(&glob).backslash_escape(true).build();
    built.ok().map(|glob| glob.compile_matcher())
}

/// Takes at most pattern length times text length steps. Only the last run is ever widened, because it can take whatever an
/// earlier run could have taken.
fn matches_without_compiling(pattern: &str, case: NameCase, text: &str) -> bool {
    let is_same = |a: char, b: char| a == b || (case == NameCase::Insensitive && a.to_lowercase().eq(b.to_lowercase()));
    let (mut pattern, mut rest) = (pattern.chars(), text.chars());
    let mut last_run: Option<(std::str::Chars<'_>, std::str::Chars<'_>)> = None;
    loop {
        let before = rest.clone();
        match (pattern.next(), rest.next()) {
            (Some('*' | '%'), _) => {
                rest = before;
                last_run = Some((pattern.clone(), rest.clone()));
                continue;
            }
            (Some('?'), Some(_)) => continue,
            (Some(wanted), Some(found)) if is_same(wanted, found) => continue,
            (None, None) => return true,
            _ => {}
        }
        let Some((after_run, taken)) = last_run.as_mut() else {
            return false;
        };
        if taken.next().is_none() {
            return false;
        }
        pattern = after_run.clone();
        rest = taken.clone();
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn brackets_braces_and_backslashes_match_literally() {
        let glob = Glob::parse(r"[ab]{c,d}\*").unwrap();
        assert!(glob.compiled.is_some());
        assert!(glob.matches(r"[ab]{c,d}\x") && !glob.matches(r"ac\x"));
    }

    proptest! {
        #[test]
        fn a_glob_intersection_matches_all_that_both_globs_match_and_nothing_that_the_first_rejects(one in "[aA*?]{1,3}", other in "[aA*?]{1,3}", text in "[aAb]{0,4}") {
            let (one, other) = (Glob::parse(&one).unwrap(), Glob::parse(&other).unwrap());
            for case in [NameCase::Sensitive, NameCase::Insensitive] {
                let is_kept = one.approximate_intersection(&other).is_some_and(|both| both.matches_with_case(case, &text));
                prop_assert!(is_kept || !(one.matches_with_case(case, &text) && other.matches_with_case(case, &text)));
                prop_assert!(!is_kept || one.matches_with_case(case, &text));
            }
        }

        #[test]
        fn the_compiled_glob_agrees_with_the_character_matcher(pattern in r"[a/.*%?é\[{\\\n]{1,6}", text in r"[a/.é\[{\\\n]{0,6}") {
            let expected = matches_without_compiling(&pattern, NameCase::Sensitive, &text);
            prop_assert_eq!(Glob::parse(&pattern).unwrap().matches(&text), expected);
        }
    }
}
