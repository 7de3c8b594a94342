//! Parses YAML into a tree of nodes that keeps the order of keys and any duplicate keys.
//!
//! The YAML library reports a line and column only with an error. So each node gets a number in reading order, and
//! [`locate_nodes`] parses the text again and fails on purpose at the wanted node. Only nodes that a message refers to are
//! looked up.
//!
//! To bound the cost of hostile input, there are limits on the file size, the nesting depth, and the number of nodes
//! and bytes of text after aliases are expanded.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::de::{DeserializeSeed, EnumAccess, IgnoredAny, MapAccess, SeqAccess, VariantAccess, Visitor};
use serde_yaml::{Deserializer, Location};

use super::error::{FileProblem, LineAndColumn};

/// Size limit for a pipeline file. A typical file has a few kilobytes, and a Kubernetes ConfigMap holds at most 1 MiB.
pub(crate) const MAX_BYTES: usize = 1024 * 1024;
const MAX_NODES: usize = 50_000;
const MAX_TEXT_BYTES: usize = 4 * MAX_BYTES;
const MAX_DEPTH: usize = 64;

/// A YAML value and its number in reading order. Mapping keys are numbered too.
#[derive(Debug)]
pub(crate) struct DocumentNode {
    pub(crate) number: usize,
    pub(crate) value: NodeValue,
}

#[derive(Debug)]
pub(crate) enum NodeValue {
    Null,
    Bool(bool),
    Integer(i128),
    /// A float loses its exact digits in parsing, so only numeric keys accept a float. Text such as `1.10` needs
    /// quotes.
    Float(f64),
    Text(String),
    List(Vec<DocumentNode>),
    Mapping(Vec<(DocumentNode, DocumentNode)>),
    /// A value with a YAML tag, such as `!name value`. Pipeline files never use tags.
    Tagged,
}

/// The reason why a YAML text cannot be parsed, and the location of the problem.
#[derive(Debug)]
pub(crate) struct UnreadableDocument {
    pub(crate) place: Option<LineAndColumn>,
    pub(crate) problem: FileProblem,
}

/// Parses a YAML text, which must contain exactly one document.
pub(crate) fn parse(text: &str) -> Result<DocumentNode, UnreadableDocument> {
    if text.len() > MAX_BYTES {
        return Err(too_large_error("1 MiB of text"));
    }
    if check_yaml_bracket_depth(text).is_err() {
        return Err(too_large_error("64 levels of nesting"));
    }
    let reading = YamlParseBudget::default();
    let mut documents = Deserializer::from_str(text);
    let first = documents.next().map(|document| {
        NodeSeed {
            reading: &reading,
            depth: 0,
        }
        .deserialize(document)
    });
    let root = match first {
        None => {
            return Err(UnreadableDocument {
                place: None,
                problem: FileProblem::Empty,
            });
        }
        Some(Err(err)) if text.trim().is_empty() || reading.started_node_count() == 0 && err.location().is_none() => {
            return Err(UnreadableDocument {
                place: None,
                problem: FileProblem::Empty,
            });
        }
        Some(Err(err)) => return Err(reading.explain_yaml_error(text, &err)),
        Some(Ok(root)) => root,
    };
    if let Some(second) = documents.next() {
        let number = reading.started_node_count();
        NodeSeed {
            reading: &reading,
            depth: 0,
        }
        .deserialize(second)
        .map_err(|err| reading.explain_yaml_error(text, &err))?;
        let place = locate_nodes(text, &BTreeSet::from([number])).remove(&number);
        return Err(UnreadableDocument {
            place,
            problem: FileProblem::SecondDocument,
        });
    }
    Ok(root)
}

/// Finds the line and column of the nodes with these numbers, in a text that [`parse`] accepted. A node reached through
/// an alias is located at its anchor.
pub(crate) fn locate_nodes(text: &str, numbers: &BTreeSet<usize>) -> BTreeMap<usize, LineAndColumn> {
    numbers
        .iter()
        .filter_map(|&number| Some((number, locate_node(text, number)?)))
        .collect()
}

fn locate_node(text: &str, number: usize) -> Option<LineAndColumn> {
    let reading = YamlParseBudget {
        fail_at: Some(number),
        ..YamlParseBudget::default()
    };
    for document in Deserializer::from_str(text) {
        if let Err(err) = (NodeSeed {
            reading: &reading,
            depth: 0,
        })
        .deserialize(document)
        {
            return err.location().map(|location| line_and_column(text, &location));
        }
    }
    None
}

fn too_large_error(limit: &'static str) -> UnreadableDocument {
    UnreadableDocument {
        place: None,
        problem: FileProblem::TooLarge { limit },
    }
}

/// Computes the line and column the way an editor counts them. The YAML library also ends lines at U+0085, U+2028 and
/// U+2029, which YAML 1.2 does not.
fn line_and_column(text: &str, location: &Location) -> LineAndColumn {
    let mut place = LineAndColumn { line: 1, column: 1 };
    let mut before = None;
    for (_, c) in text.char_indices().take_while(|(at, _)| *at < location.index()) {
        match c {
            '\n' if before == Some('\r') => {}
            '\n' | '\r' => {
                place = LineAndColumn {
                    line: place.line + 1,
                    column: 1,
                }
            }
            _ => place.column += 1,
        }
        before = Some(c);
    }
    place
}

/// Applies a pipeline file's limits to all documents of another text together. A syntax error passes, because the
/// caller's own parser stops there too.
///
/// # Errors
/// The text must not be given to the YAML library.
pub fn check_yaml_limits(text: &str) -> Result<(), serde_yaml::Error> {
    check_yaml_bracket_depth(text)?;
    let reading = YamlParseBudget::default();
    let seed = NodeSeed {
        reading: &reading,
        depth: 0,
    };
    if text.len() > MAX_BYTES {
        reading.exceeded.set(Some("1 MiB of text"));
    } else {
        _ = Deserializer::from_str(text).try_for_each(|document| seed.deserialize(document).map(drop));
    }
    let too_large = |limit| serde::de::Error::custom(format_args!("the file has more than {limit}"));
    reading.exceeded.get().map(too_large).map_or(Ok(()), Err)
}

/// Rejects deeply nested brackets before parsing, because the YAML scanner takes quadratic time on them before our
/// depth limit applies. Brackets in strings and comments also count, which is harmless: only a long run of unclosed
/// brackets reaches the limit.
pub(crate) fn check_yaml_bracket_depth(text: &str) -> Result<(), serde_yaml::Error> {
    let mut depth: usize = 0;
    for byte in text.bytes() {
        match byte {
            b'[' | b'{' => depth += 1,
            b']' | b'}' => depth = depth.saturating_sub(1),
            _ => {}
        }
        if depth > 1000 {
            return Err(serde::de::Error::custom(
                "brackets are nested more than 1,000 levels deep",
            ));
        }
    }
    Ok(())
}

/// The state of one parse: how much of each limit is used, and the node at which to fail on purpose.
#[derive(Default)]
struct YamlParseBudget {
    fail_at: Option<usize>,
    nodes: Cell<usize>,
    text_bytes: Cell<usize>,
    exceeded: Cell<Option<&'static str>>,
}

impl YamlParseBudget {
    fn started_node_count(&self) -> usize {
        self.nodes.get()
    }

    fn count_node_and_check_limits<E: serde::de::Error>(&self, depth: usize) -> Result<usize, E> {
        let number = self.nodes.get();
        self.nodes.set(number + 1);
        if self.fail_at == Some(number) {
            return Err(E::custom("the wanted node"));
        }
        if number >= MAX_NODES {
            return Err(self.record_exceeded_limit("50,000 values after expanding YAML aliases"));
        }
        if depth > MAX_DEPTH {
            return Err(self.record_exceeded_limit("64 levels of nesting"));
        }
        Ok(number)
    }

    fn count_text_bytes<E: serde::de::Error>(&self, text: &str) -> Result<(), E> {
        self.text_bytes.set(self.text_bytes.get() + text.len());
        if self.text_bytes.get() > MAX_TEXT_BYTES {
            return Err(self.record_exceeded_limit("4 MiB of text after expanding YAML aliases"));
        }
        Ok(())
    }

    fn record_exceeded_limit<E: serde::de::Error>(&self, limit: &'static str) -> E {
        self.exceeded.set(Some(limit));
        E::custom("too large")
    }

    fn explain_yaml_error(&self, text: &str, err: &serde_yaml::Error) -> UnreadableDocument {
        let location = err.location();
        let problem = match self.exceeded.get() {
            Some(limit) => FileProblem::TooLarge { limit },
            None => {
                let mut message = err.to_string();
                if let Some(at) = &location {
                    message = message.replacen(&format!(" at line {} column {}", at.line(), at.column()), "", 1);
                }
                FileProblem::Syntax {
                    message: message.replace(['\n', '\r'], " "),
                }
            }
        };
        UnreadableDocument {
            place: location.map(|location| line_and_column(text, &location)),
            problem,
        }
    }
}

#[derive(Clone, Copy)]
struct NodeSeed<'r> {
    reading: &'r YamlParseBudget,
    depth: usize,
}

impl<'de> DeserializeSeed<'de> for NodeSeed<'_> {
    type Value = DocumentNode;

    fn deserialize<D: serde::Deserializer<'de>>(self, deserializer: D) -> Result<DocumentNode, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl NodeSeed<'_> {
    fn scalar_node<E: serde::de::Error>(self, value: NodeValue) -> Result<DocumentNode, E> {
        Ok(DocumentNode {
            number: self.reading.count_node_and_check_limits(self.depth)?,
            value,
        })
    }

    fn integer_node<N: TryInto<i128>, E: serde::de::Error>(self, number: N) -> Result<DocumentNode, E> {
        // Clamping a number that exceeds i128 is safe, because the result is still out of range for every key.
        self.scalar_node(NodeValue::Integer(number.try_into().unwrap_or(i128::MAX)))
    }

    fn child(self) -> Self {
        NodeSeed {
            depth: self.depth + 1,
            ..self
        }
    }
}

impl<'de> Visitor<'de> for NodeSeed<'_> {
    type Value = DocumentNode;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("any YAML value")
    }

    fn visit_unit<E: serde::de::Error>(self) -> Result<DocumentNode, E> {
        self.scalar_node(NodeValue::Null)
    }

    fn visit_none<E: serde::de::Error>(self) -> Result<DocumentNode, E> {
        self.scalar_node(NodeValue::Null)
    }

    fn visit_bool<E: serde::de::Error>(self, flag: bool) -> Result<DocumentNode, E> {
        self.scalar_node(NodeValue::Bool(flag))
    }

    fn visit_i64<E: serde::de::Error>(self, number: i64) -> Result<DocumentNode, E> {
        self.integer_node(number)
    }

    fn visit_u64<E: serde::de::Error>(self, number: u64) -> Result<DocumentNode, E> {
        self.integer_node(number)
    }

    fn visit_i128<E: serde::de::Error>(self, number: i128) -> Result<DocumentNode, E> {
        self.integer_node(number)
    }

    fn visit_u128<E: serde::de::Error>(self, number: u128) -> Result<DocumentNode, E> {
        self.integer_node(number)
    }

    fn visit_f64<E: serde::de::Error>(self, number: f64) -> Result<DocumentNode, E> {
        self.scalar_node(NodeValue::Float(number))
    }

    fn visit_str<E: serde::de::Error>(self, text: &str) -> Result<DocumentNode, E> {
        self.reading.count_text_bytes(text)?;
        self.scalar_node(NodeValue::Text(text.to_owned()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<DocumentNode, A::Error> {
        let number = self.reading.count_node_and_check_limits(self.depth)?;
        let mut list = Vec::new();
        while let Some(item) = items.next_element_seed(self.child())? {
            list.push(item);
        }
        Ok(DocumentNode {
            number,
            value: NodeValue::List(list),
        })
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<DocumentNode, A::Error> {
        let number = self.reading.count_node_and_check_limits(self.depth)?;
        let mut mapping = Vec::new();
        while let Some(key) = entries.next_key_seed(self.child())? {
            mapping.push((key, entries.next_value_seed(self.child())?));
        }
        Ok(DocumentNode {
            number,
            value: NodeValue::Mapping(mapping),
        })
    }

    fn visit_enum<A: EnumAccess<'de>>(self, tagged: A) -> Result<DocumentNode, A::Error> {
        let number = self.reading.count_node_and_check_limits(self.depth)?;
        let (_tag, content) = tagged.variant::<IgnoredAny>()?;
        content.newtype_variant_seed(self.child())?;
        Ok(DocumentNode {
            number,
            value: NodeValue::Tagged,
        })
    }
}

#[cfg(test)]
mod tests;
