//! Reads typed values from the YAML tree. After a mistake, the reader records a violation and continues.
//!
//! Each reading function returns a value or [`ViolationReported`], which only [`ConfigReader::report_at_value`] can create. So every failed
//! read has a recorded violation, and a pipeline is built exactly when there are no violations.

use std::fmt;
use std::ops::{Deref, RangeInclusive};
use std::path::Path;
use std::time::Duration;

use super::document::{DocumentNode, NodeValue};
use super::environment::Environment;
use super::error::FileProblem;
use super::error::suggest::closest_match;
use super::error::text::{
    describe_type, describe_value, is_secret_key_path, join_key_path, join_with_or, quote_or_redact,
};
use super::key::DummyValuePattern;
use super::pipeline::CrossKeyCheckState;
use super::syntax::placeholder::{self, TextSegment};
use super::syntax::quantity::{self, format_duration, format_size};
use super::syntax::url::{PORT_AS_HOST, host_is_port_number};

/// The proof that a violation was recorded.
#[derive(Debug, Clone, Copy)]
pub(super) struct ViolationReported(());

pub(super) type ReadResult<T> = Result<T, ViolationReported>;

/// The format of a pipeline file, as chosen by its `apiVersion`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ApiVersion {
    Tailpost,
    DeltaForge,
}

/// A violation or a note whose line and column are not looked up yet.
#[derive(Debug)]
pub(super) struct UnlocatedFinding<T> {
    pub(super) number: usize,
    pub(super) path: String,
    pub(super) what: T,
}

/// The location of a key, or of a list item, in the file.
#[derive(Debug, Clone)]
pub(super) struct KeyLocation {
    /// The dotted path, such as `spec.sinks[0].type`.
    pub(super) path: String,
    /// The node number of the key. For a list item, the node number of the item itself.
    pub(super) key: usize,
    /// The node number of the value.
    pub(super) value: usize,
}

/// A YAML value together with its location in the file.
#[derive(Debug, Clone)]
pub(super) struct ConfigField<'n> {
    pub(super) at: KeyLocation,
    pub(super) node: &'n DocumentNode,
}

impl<'n> ConfigField<'n> {
    pub(super) fn new(path: String, key: usize, node: &'n DocumentNode) -> Self {
        let value = node.number;
        let at = KeyLocation { path, key, value };
        Self { at, node }
    }

    pub(super) fn root(node: &'n DocumentNode) -> Self {
        Self::new(String::new(), node.number, node)
    }

    /// Returns the entries of a mapping without checking them. Any other value has no entries.
    pub(super) fn entries(&self) -> impl Iterator<Item = (&'n str, ConfigField<'n>)> {
        let pairs = match &self.node.value {
            NodeValue::Mapping(pairs) => &pairs[..],
            _ => &[],
        };
        pairs.iter().filter_map(|(key, value)| match &key.value {
            NodeValue::Text(name) => Some((
                name.as_str(),
                Self::new(join_key_path(&self.path, name), key.number, value),
            )),
            _ => None,
        })
    }

    /// Returns the entry with this key, if the value is a mapping that has the key.
    pub(super) fn child(&self, name: &str) -> Option<ConfigField<'n>> {
        self.entries().find(|(key, _)| *key == name).map(|(_, field)| field)
    }
}

impl Deref for ConfigField<'_> {
    type Target = KeyLocation;

    fn deref(&self) -> &KeyLocation {
        &self.at
    }
}

/// A string after its placeholders are filled in.
#[derive(Clone)]
pub(super) struct ExpandedText {
    pub(super) value: String,
    /// Whether the text contained a placeholder. If so, the value may be parsed as the key's type, and must not appear
    /// in messages.
    pub(super) expanded: bool,
    source: String,
}

impl ExpandedText {
    /// Describes the value for an error message, without revealing what a placeholder expanded to.
    pub(super) fn describe_for_error(&self) -> String {
        if self.expanded {
            return format!("the value of {}", quote_or_redact(&self.source));
        }
        if self.value.is_empty() {
            "empty text".to_owned()
        } else {
            quote_or_redact(&self.value)
        }
    }
}

/// Omits the value from Debug output, because the value could be a secret.
impl fmt::Debug for ExpandedText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Text")
            .field("expanded", &self.expanded)
            .finish_non_exhaustive()
    }
}

/// A YAML mapping whose keys are taken one by one. [`ConfigReader::report_unknown_keys`] reports the remaining keys as unknown.
#[derive(Debug)]
pub(super) struct Mapping<'n> {
    pub(super) whole: ConfigField<'n>,
    entries: Vec<MappingEntry<'n>>,
    known: Vec<&'static str>,
}

#[derive(Debug)]
struct MappingEntry<'n> {
    name: &'n str,
    field: ConfigField<'n>,
}

impl<'n> Mapping<'n> {
    /// Marks a key as known, and removes and returns its entry if the mapping has the key.
    pub(super) fn take(&mut self, name: &'static str) -> Option<ConfigField<'n>> {
        self.known.push(name);
        let index = self.entries.iter().position(|entry| entry.name == name)?;
        Some(self.entries.remove(index).field)
    }

    /// Takes all remaining entries. Use this for mappings whose keys the user chooses.
    pub(super) fn take_all(&mut self) -> impl Iterator<Item = (&'n str, ConfigField<'n>)> {
        std::mem::take(&mut self.entries)
            .into_iter()
            .map(|entry| (entry.name, entry.field))
    }
}

pub(super) struct ConfigReader<'e> {
    pub(super) environment: &'e dyn Environment,
    /// The folder that contains the pipeline file, used to resolve relative paths.
    pub(super) folder: &'e Path,
    pub(super) version: ApiVersion,
    pub(super) violations: Vec<UnlocatedFinding<FileProblem>>,
    pub(super) notes: Vec<UnlocatedFinding<String>>,
    pub(super) facts: CrossKeyCheckState,
    /// The text for missing variables and files, while a value is being read with one.
    pub(super) stand_in: Option<DummyValuePattern>,
}

impl<'e> ConfigReader<'e> {
    pub(super) fn new(environment: &'e dyn Environment) -> Self {
        ConfigReader {
            environment,
            folder: Path::new(""),
            version: ApiVersion::Tailpost,
            violations: Vec::new(),
            notes: Vec::new(),
            facts: CrossKeyCheckState::default(),
            stand_in: None,
        }
    }

    pub(super) fn is_deltaforge_file(&self) -> bool {
        self.version == ApiVersion::DeltaForge
    }

    /// Records a violation at the YAML node with this number.
    pub(super) fn report_at_yaml_node(&mut self, number: usize, path: &str, problem: FileProblem) -> ViolationReported {
        self.violations.push(UnlocatedFinding {
            number,
            path: path.to_owned(),
            what: problem,
        });
        ViolationReported(())
    }

    /// Records a violation that points at a field's value.
    pub(super) fn report_at_value(&mut self, field: &KeyLocation, problem: FileProblem) -> ViolationReported {
        self.report_at_yaml_node(field.value, &field.path, problem)
    }

    /// Records a violation that points at a field's key instead of its value.
    pub(super) fn report_at_key(&mut self, field: &KeyLocation, problem: FileProblem) -> ViolationReported {
        self.report_at_yaml_node(field.key, &field.path, problem)
    }

    pub(super) fn report_unexpected_value(
        &mut self,
        field: &KeyLocation,
        expected: impl Into<String>,
        found: String,
    ) -> ViolationReported {
        self.report_at_value(
            field,
            FileProblem::Unexpected {
                expected: expected.into(),
                found,
                remedy: None,
            },
        )
    }

    pub(super) fn refuse_value(&mut self, field: &KeyLocation, message: impl Into<String>) -> ViolationReported {
        self.report_at_value(
            field,
            FileProblem::Refused {
                message: message.into(),
            },
        )
    }

    /// Like [`Self::refuse_value`], but points at the key instead of its value.
    pub(super) fn refuse_key(&mut self, field: &KeyLocation, message: impl Into<String>) -> ViolationReported {
        let message = message.into();
        self.report_at_key(field, FileProblem::Refused { message })
    }

    pub(super) fn add_warning(&mut self, field: &KeyLocation, message: impl Into<String>) {
        self.notes.push(UnlocatedFinding {
            number: field.key,
            path: field.path.clone(),
            what: message.into(),
        });
    }

    /// Starts reading a YAML mapping. Duplicate keys, merge keys and non-string keys are reported here, once.
    pub(super) fn read_mapping<'n>(&mut self, field: &ConfigField<'n>) -> ReadResult<Mapping<'n>> {
        let NodeValue::Mapping(pairs) = &field.node.value else {
            return Err(self.report_wrong_type(field, "a mapping"));
        };
        let mut entries: Vec<MappingEntry<'n>> = Vec::with_capacity(pairs.len());
        let mut seen = std::collections::HashSet::new();
        for (key, value) in pairs {
            let NodeValue::Text(name) = &key.value else {
                let (expected, found) = ("text as a key".to_owned(), describe_value(&key.value));
                self.report_at_yaml_node(
                    key.number,
                    &field.path,
                    FileProblem::Unexpected {
                        expected,
                        found,
                        remedy: None,
                    },
                );
                continue;
            };
            let path = join_key_path(&field.path, name);
            if name == "<<" {
                self.report_at_yaml_node(key.number, &field.path, FileProblem::MergeKey);
            } else if seen.insert(name) {
                entries.push(MappingEntry {
                    name,
                    field: ConfigField::new(path, key.number, value),
                });
            } else {
                self.report_at_yaml_node(key.number, &path, FileProblem::DuplicateKey);
            }
        }
        Ok(Mapping {
            whole: field.clone(),
            entries,
            known: Vec::new(),
        })
    }

    /// Reports that a mapping lacks a required key. `expected` describes the key's value.
    pub(super) fn report_missing_key(
        &mut self,
        mapping: &KeyLocation,
        name: &str,
        expected: &str,
    ) -> ViolationReported {
        let expected = expected.to_owned();
        self.report_at_yaml_node(
            mapping.value,
            &join_key_path(&mapping.path, name),
            FileProblem::MissingKey { expected },
        )
    }

    /// Reports every key that is still in the mapping as unknown.
    pub(super) fn report_unknown_keys(&mut self, mapping: Mapping<'_>) {
        for entry in mapping.entries {
            let suggestion = closest_match(entry.name, mapping.known.iter().copied()).map(str::to_owned);
            let known = mapping.known.clone();
            self.report_at_key(&entry.field, FileProblem::UnknownKey { suggestion, known });
        }
    }

    pub(super) fn read_list<'n>(&mut self, field: &ConfigField<'n>) -> ReadResult<Vec<ConfigField<'n>>> {
        let NodeValue::List(items) = &field.node.value else {
            return Err(self.report_wrong_type(field, "a list"));
        };
        let at = |(index, node): (usize, &'n DocumentNode)| {
            ConfigField::new(format!("{}[{index}]", field.path), node.number, node)
        };
        Ok(items.iter().enumerate().map(at).collect())
    }

    /// Reads a string and expands its placeholders.
    pub(super) fn read_text(&mut self, field: &ConfigField<'_>) -> ReadResult<ExpandedText> {
        match &field.node.value {
            NodeValue::Text(source) => self.expand_placeholders(field, source),
            _ => Err(self.report_wrong_type(field, "text")),
        }
    }

    /// Reads a string that must not be empty.
    pub(super) fn read_non_empty_text(&mut self, field: &ConfigField<'_>) -> ReadResult<String> {
        let text = self.read_text(field)?;
        if text.value.is_empty() {
            return Err(self.report_unexpected_value(field, "text that is not empty", text.describe_for_error()));
        }
        Ok(text.value)
    }

    /// Reads a string without expanding placeholders, for values such as templates that handle their own placeholders.
    pub(super) fn read_unexpanded_text<'n>(&mut self, field: &ConfigField<'n>) -> ReadResult<&'n str> {
        match &field.node.value {
            NodeValue::Text(source) => Ok(source),
            _ => Err(self.report_wrong_type(field, "text")),
        }
    }

    pub(super) fn read_boolean(&mut self, field: &ConfigField<'_>) -> ReadResult<bool> {
        const EXPECTED: &str = "true or false";
        let source = match &field.node.value {
            NodeValue::Bool(flag) => return Ok(*flag),
            NodeValue::Text(source) => source,
            _ => return Err(self.report_wrong_type(field, EXPECTED)),
        };
        let text = self.expand_placeholders(field, source)?;
        let remedy = match (text.value.as_str(), text.expanded) {
            ("true", true) => return Ok(true),
            ("false", true) => return Ok(false),
            ("true" | "false", false) => Some("remove the quotes".to_owned()),
            (word, false) => match word.to_ascii_lowercase().as_str() {
                "yes" | "on" | "y" | "true" => Some("did you mean `true`?".to_owned()),
                "no" | "off" | "n" | "false" => Some("did you mean `false`?".to_owned()),
                _ => None,
            },
            _ => None,
        };
        Err(self.report_at_value(
            field,
            FileProblem::Unexpected {
                expected: EXPECTED.to_owned(),
                found: text.describe_for_error(),
                remedy,
            },
        ))
    }

    pub(super) fn read_integer(&mut self, field: &ConfigField<'_>, range: RangeInclusive<i64>) -> ReadResult<i64> {
        let expected = match (*range.start(), *range.end()) {
            (from, i64::MAX) => format!("a whole number, {from} or more"),
            (from, to) => format!("a whole number from {from} to {to}"),
        };
        let (number, found, remedy) = match &field.node.value {
            NodeValue::Integer(number) => (Some(*number), number.to_string(), None),
            NodeValue::Text(source) => {
                let text = self.expand_placeholders(field, source)?;
                let number = text.value.parse::<i128>().ok();
                match text.expanded {
                    true => (number, text.describe_for_error(), None),
                    false => (
                        None,
                        text.describe_for_error(),
                        number.map(|_| "remove the quotes".to_owned()),
                    ),
                }
            }
            _ => return Err(self.report_wrong_type(field, &expected)),
        };
        match number
            .and_then(|number| i64::try_from(number).ok())
            .filter(|number| range.contains(number))
        {
            Some(number) => Ok(number),
            None => Err(self.report_at_value(
                field,
                FileProblem::Unexpected {
                    expected,
                    found,
                    remedy,
                },
            )),
        }
    }

    /// Reads a number that may have a fraction. `expected` describes the allowed range for the error message.
    pub(super) fn read_number(
        &mut self,
        field: &ConfigField<'_>,
        range: RangeInclusive<f64>,
        expected: &str,
    ) -> ReadResult<f64> {
        let (number, found, remedy) = match &field.node.value {
            // The cast is harmless: an integer too large for an exact float is out of range for every key.
            NodeValue::Integer(number) => (Some(*number as f64), number.to_string(), None),
            NodeValue::Float(number) => (Some(*number), number.to_string(), None),
            NodeValue::Text(source) => {
                let text = self.expand_placeholders(field, source)?;
                let number = text.value.parse::<f64>().ok();
                match text.expanded {
                    true => (number, text.describe_for_error(), None),
                    false => (
                        None,
                        text.describe_for_error(),
                        number.map(|_| "remove the quotes".to_owned()),
                    ),
                }
            }
            _ => return Err(self.report_wrong_type(field, expected)),
        };
        match number.filter(|number| range.contains(number)) {
            Some(number) => Ok(number),
            None => Err(self.report_at_value(
                field,
                FileProblem::Unexpected {
                    expected: expected.to_owned(),
                    found,
                    remedy,
                },
            )),
        }
    }

    pub(super) fn read_duration(
        &mut self,
        field: &ConfigField<'_>,
        range: RangeInclusive<Duration>,
    ) -> ReadResult<Duration> {
        let source = match &field.node.value {
            NodeValue::Text(source) => source,
            NodeValue::Integer(number) => {
                let (expected, found) = (quantity::DURATION.to_owned(), number.to_string());
                let remedy = Some("add a unit".to_owned());
                return Err(self.report_at_value(
                    field,
                    FileProblem::Unexpected {
                        expected,
                        found,
                        remedy,
                    },
                ));
            }
            _ => return Err(self.report_wrong_type(field, quantity::DURATION)),
        };
        let text = self.expand_placeholders(field, source)?;
        let Some(duration) = quantity::parse_duration(&text.value) else {
            return Err(self.report_unexpected_value(field, quantity::DURATION, text.describe_for_error()));
        };
        if !range.contains(&duration) {
            let expected = format!(
                "{} to {}",
                format_duration(*range.start()),
                format_duration(*range.end())
            );
            return Err(self.report_unexpected_value(field, expected, text.describe_for_error()));
        }
        Ok(duration)
    }

    pub(super) fn read_byte_size(&mut self, field: &ConfigField<'_>, range: RangeInclusive<u64>) -> ReadResult<u64> {
        let (size, found) = match &field.node.value {
            NodeValue::Integer(number) => (u64::try_from(*number).ok(), number.to_string()),
            NodeValue::Text(source) => {
                let text = self.expand_placeholders(field, source)?;
                (quantity::parse_size(&text.value), text.describe_for_error())
            }
            _ => return Err(self.report_wrong_type(field, quantity::SIZE)),
        };
        let Some(size) = size else {
            return Err(self.report_unexpected_value(field, quantity::SIZE, found));
        };
        if !range.contains(&size) {
            let expected = format!("{} to {}", format_size(*range.start()), format_size(*range.end()));
            return Err(self.report_unexpected_value(field, expected, found));
        }
        Ok(size)
    }

    /// Reads a value that must be one of `words`. The caller must give its own error for words that are removed or not
    /// yet supported.
    pub(super) fn read_keyword<T: Clone>(
        &mut self,
        field: &ConfigField<'_>,
        words: &[(&'static str, T)],
    ) -> ReadResult<T> {
        let text = self.read_text(field)?;
        match words.iter().find(|(word, _)| *word == text.value) {
            Some((_, meaning)) => Ok(meaning.clone()),
            None => Err(self.report_unknown_keyword(field, &text, words.iter().map(|(word, _)| *word))),
        }
    }

    /// Reports an unknown word, and suggests the most similar known word.
    pub(super) fn report_unknown_keyword<'w>(
        &mut self,
        field: &ConfigField<'_>,
        text: &ExpandedText,
        words: impl Iterator<Item = &'w str> + Clone,
    ) -> ViolationReported {
        let expected = join_with_or(words.clone().map(|word| format!("`{word}`")).collect());
        let suggestion = if text.expanded {
            None
        } else {
            closest_match(&text.value, words)
        };
        let remedy = suggestion.map(|word| format!("did you mean `{word}`?"));
        self.report_at_value(
            field,
            FileProblem::Unexpected {
                expected,
                found: text.describe_for_error(),
                remedy,
            },
        )
    }

    /// Reports a value of the wrong YAML type.
    pub(super) fn report_wrong_type(&mut self, field: &ConfigField<'_>, expected: &str) -> ViolationReported {
        let value = &field.node.value;
        let remedy = match (expected, value) {
            ("text", NodeValue::Bool(_) | NodeValue::Integer(_) | NodeValue::Float(_)) => Some("quote it"),
            ("a list", NodeValue::Null) => Some("write [] for an empty list"),
            ("a list", NodeValue::Text(_)) => Some("put it in square brackets"),
            ("a mapping", NodeValue::Null) => Some("remove the key, or write {} for an empty mapping"),
            (_, NodeValue::Null) => Some("remove the key, or give it a value"),
            (_, NodeValue::Tagged) => Some("remove the tag"),
            _ => None,
        };
        let problem = FileProblem::Unexpected {
            expected: expected.to_owned(),
            found: if is_secret_key_path(&field.path) {
                describe_type(value).to_owned()
            } else {
                describe_value(value)
            },
            remedy: remedy.map(str::to_owned),
        };
        self.report_at_value(field, problem)
    }

    /// Reads a secret string, which must never appear in a message.
    pub(super) fn read_secret(&mut self, field: &ConfigField<'_>, expected: &str) -> ReadResult<String> {
        match &field.node.value {
            NodeValue::Text(source) => Ok(self.expand_placeholders(field, source)?.value),
            value => Err(self.report_unexpected_value(field, expected, describe_type(value).to_owned())),
        }
    }

    fn expand_placeholders(&mut self, field: &ConfigField<'_>, source: &str) -> ReadResult<ExpandedText> {
        let segments = match placeholder::split_into_segments(source) {
            Ok(segments) => segments,
            Err(message) => return Err(self.report_at_value(field, FileProblem::Placeholder { message })),
        };
        let mut text = ExpandedText {
            value: String::new(),
            expanded: false,
            source: source.to_owned(),
        };
        let mut failed = None;
        for segment in segments {
            match segment {
                TextSegment::Literal(literal) => text.value.push_str(&literal),
                TextSegment::Placeholder(asked) => {
                    text.expanded = true;
                    match self.resolve_placeholder_or_dummy(field, asked) {
                        Ok(value) => text.value.push_str(&value),
                        Err(reported) => failed = Some(reported),
                    }
                }
            }
        }
        self.warn_if_host_is_port_number(field, &text.value);
        failed.map_or(Ok(text), Err)
    }

    /// This is no violation, because a pipeline can run although its webhook or an optional sink cannot be reached.
    pub(super) fn warn_if_host_is_port_number(&mut self, field: &KeyLocation, text: &str) {
        if host_is_port_number(text) {
            self.add_warning(field, PORT_AS_HOST);
        }
    }
}
