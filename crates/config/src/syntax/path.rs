//! Parses paths to values inside an event. The syntax is a subset of JSONPath: member names, `[0]` and `[*]`. The
//! processors evaluate the paths.

use std::fmt;

use thiserror::Error;

/// Limit on the length of a path, because evaluating each step uses stack space.
const MAX_STEPS: usize = 64;

/// A path to values inside an event, with at least one step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EventPath {
    steps: Vec<PathStep>,
}

/// One step of a path, which selects values inside an object or array.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PathStep {
    /// Selects a member of an object. As the first step, it can also select a column of a row.
    Member(String),
    /// Selects an array item by its index, counted from 0.
    Item(usize),
    /// Selects all items of an array.
    EveryItem,
}

impl PathStep {
    /// Whether this step selects everything that `other` selects.
    fn covers(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::EveryItem, Self::Item(_) | Self::EveryItem) => true,
            (own, other) => own == other,
        }
    }
}

/// The reason why a text is not a valid path.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum PathError {
    #[error("the path must not be empty")]
    Empty,
    #[error("a name must follow each dot, and `..` is not supported")]
    EmptyName,
    #[error("a name must be quoted as `['…']` if it contains whitespace or any of . [ ] * ? @ ( ) , ' \"")]
    Character,
    #[error("brackets must have the form `[0]`, `[*]` or `['name']`")]
    Brackets,
    #[error("the steps of a path must be separated by a dot or `[`")]
    Joint,
    #[error("a path can have at most 64 steps")]
    TooLong,
}

impl EventPath {
    /// Parses a path such as `payload.items[*].price` or `$.a['b.c'][0]`. The leading `$`, which means the whole event,
    /// is optional.
    ///
    /// # Errors
    /// Fails if the text is empty or is not a valid path.
    pub fn parse(text: &str) -> Result<Self, PathError> {
        let mut steps = Vec::new();
        let mut rest = match text.strip_prefix('$') {
            Some(rest) if rest.is_empty() || rest.starts_with(['.', '[']) => rest,
            // Without a leading `$`, the first name has no dot before it.
            _ => {
                let (step, rest) =
                    parse_name_step(text).map_err(|err| if text.is_empty() { PathError::Empty } else { err })?;
                steps.extend(step);
                rest
            }
        };
        while !rest.is_empty() {
            let (step, after) = match rest.strip_prefix('.') {
                Some(after) => match parse_name_step(after)? {
                    (None, _) => return Err(PathError::EmptyName),
                    named => named,
                },
                None => parse_bracketed_step(rest.strip_prefix('[').ok_or(PathError::Joint)?)?,
            };
            steps.extend(step);
            rest = after;
        }
        match steps.len() {
            0 => Err(PathError::Empty),
            1..=MAX_STEPS => Ok(Self { steps }),
            _ => Err(PathError::TooLong),
        }
    }

    pub fn steps(&self) -> &[PathStep] {
        &self.steps
    }

    /// Whether every value that `other` selects is also selected by this path, or lies inside a value that this path
    /// selects.
    pub(crate) fn covers(&self, other: &Self) -> bool {
        let mut pairs = self.steps.iter().zip(&other.steps);
        self.steps.len() <= other.steps.len() && pairs.all(|(own, other)| own.covers(other))
    }
}

/// Parses a name up to the next dot or bracket, and also returns the remaining text. The step is `None` if the text
/// starts with a bracket.
fn parse_name_step(text: &str) -> Result<(Option<PathStep>, &str), PathError> {
    if text.starts_with('[') {
        return Ok((None, text));
    }
    let (name, rest) = text.split_at(text.find(['.', '[']).unwrap_or(text.len()));
    if name.is_empty() {
        return Err(PathError::EmptyName);
    }
    let is_plain = |c: char| !c.is_whitespace() && !c.is_control() && !"]*?@(),'\"".contains(c);
    if name.chars().all(is_plain) {
        Ok((Some(PathStep::Member(name.to_owned())), rest))
    } else {
        Err(PathError::Character)
    }
}

/// Parses a path step that follows an opening bracket, and also returns the remaining text.
fn parse_bracketed_step(text: &str) -> Result<(Option<PathStep>, &str), PathError> {
    let (step, rest) = match text.chars().next() {
        Some(quote @ ('\'' | '"')) => parse_quoted_step(&text[1..], quote).ok_or(PathError::Brackets)?,
        Some('*') => (PathStep::EveryItem, &text[1..]),
        _ => {
            let (digits, rest) = text.split_at(text.bytes().take_while(u8::is_ascii_digit).count());
            let index = digits.parse().map_err(|_| PathError::Brackets)?;
            (PathStep::Item(index), rest)
        }
    };
    let rest = rest.strip_prefix(']').ok_or(PathError::Brackets)?;
    Ok((Some(step), rest))
}

/// Parses a quoted name from after its opening quote to its closing quote. `\` escapes a quote or another `\`.
fn parse_quoted_step(text: &str, quote: char) -> Option<(PathStep, &str)> {
    let mut name = String::new();
    let mut characters = text.chars();
    loop {
        match characters.next()? {
            '\\' => name.push(characters.next().filter(|c| "\\'\"".contains(*c))?),
            end if end == quote => return Some((PathStep::Member(name), characters.as_str())),
            other => name.push(other),
        }
    }
}

/// Writes the path in its simplest form, without `$`.
impl fmt::Display for EventPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, step) in self.steps.iter().enumerate() {
            match step {
                PathStep::Member(member) => {
                    let is_plain = !member.starts_with('$') && matches!(parse_name_step(member), Ok((Some(_), "")));
                    match (is_plain, index) {
                        (true, 0) => f.write_str(member)?,
                        (true, _) => write!(f, ".{member}")?,
                        (false, _) => write!(f, "['{}']", member.replace('\\', "\\\\").replace('\'', "\\'"))?,
                    }
                }
                PathStep::Item(item) => write!(f, "[{item}]")?,
                PathStep::EveryItem => f.write_str("[*]")?,
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn path(text: &str) -> EventPath {
        EventPath::parse(text).unwrap_or_else(|err| panic!("{text}: {err}"))
    }

    fn member(name: &str) -> PathStep {
        PathStep::Member(name.to_owned())
    }

    #[test]
    fn dot_index_and_bracket_notation_parse_into_path_steps() {
        let steps = [member("payload"), member("items"), PathStep::EveryItem, member("price")];
        for text in [
            "payload.items[*].price",
            "$.payload.items[*].price",
            "$['payload'][\"items\"][*]['price']",
            "['payload'].items[*].price",
        ] {
            assert_eq!(path(text).steps(), steps, "{text}");
            assert_eq!(path(text).to_string(), "payload.items[*].price");
        }
        assert_eq!(
            path(r"$.a$b[0]['b.c']['it\'s \\ 5'][12]").steps(),
            [
                member("a$b"),
                PathStep::Item(0),
                member("b.c"),
                member(r"it's \ 5"),
                PathStep::Item(12)
            ]
        );
        assert_eq!(path("$[*]").steps(), [PathStep::EveryItem]);
        assert_eq!(path("[0].a").steps(), [PathStep::Item(0), member("a")]);
        assert_eq!(path("$a").steps(), [member("$a")]);
    }

    #[test]
    fn malformed_or_unsupported_jsonpath_syntax_is_refused() {
        for (text, expected) in [
            ("", PathError::Empty),
            ("$", PathError::Empty),
            ("$..price", PathError::EmptyName),
            ("a..b", PathError::EmptyName),
            ("a.", PathError::EmptyName),
            (".a", PathError::EmptyName),
            ("a.[0]", PathError::EmptyName),
            ("a.*", PathError::Character),
            ("a b", PathError::Character),
            ("a.b]", PathError::Character),
            ("a[-1]", PathError::Brackets),
            ("a[0:2]", PathError::Brackets),
            ("a[0,1]", PathError::Brackets),
            ("a[?(@.b)]", PathError::Brackets),
            ("a[b]", PathError::Brackets),
            ("a['b]", PathError::Brackets),
            (r"a['\x']", PathError::Brackets),
            ("a[0", PathError::Brackets),
            ("a[]", PathError::Brackets),
            ("a[99999999999999999999999]", PathError::Brackets),
            ("a[0]b", PathError::Joint),
            (&"a.".repeat(70), PathError::EmptyName),
            (&"[0]".repeat(65), PathError::TooLong),
        ] {
            assert_eq!(EventPath::parse(text), Err(expected), "{text}");
        }
    }

    #[test]
    fn a_path_covers_itself_and_its_descendants() {
        for (outer, inner) in [("a", "a"), ("a", "a.b[0]"), ("a[*]", "a[3].b"), ("a[*]", "a[*]")] {
            assert!(path(outer).covers(&path(inner)), "{outer} {inner}");
        }
        for (one, other) in [
            ("a.b", "a"),
            ("a", "b"),
            ("a[0]", "a[*]"),
            ("a[0]", "a[1]"),
            ("ab", "a"),
        ] {
            assert!(!path(one).covers(&path(other)), "{one} {other}");
        }
    }

    proptest! {
        #[test]
        fn any_text_that_parses_as_a_path_round_trips(text in "\\PC*|[a-c.\\[\\]*'\"\\\\0-9$ ]{0,12}") {
            if let Ok(path) = EventPath::parse(&text) {
                prop_assert_eq!(EventPath::parse(&path.to_string()), Ok(path));
            }
        }

        #[test]
        fn any_path_round_trips_through_its_text(
            steps in prop::collection::vec(
                prop_oneof![any::<String>().prop_map(PathStep::Member), any::<usize>().prop_map(PathStep::Item), Just(PathStep::EveryItem)],
                1..6
            )
        ) {
            let path = EventPath { steps };
            prop_assert_eq!(EventPath::parse(&path.to_string()), Ok(path));
        }
    }
}
