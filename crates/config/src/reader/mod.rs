//! Reads typed values from the YAML tree. After a mistake, the reader records a violation and continues.
//!
//! Each reading function returns a value or [`ViolationReported`], which only [`ConfigReader::report_at_value`] can create. So every failed
//! read has a recorded violation, and a pipeline is built exactly when there are no violations.

mod scalars;

use std::fmt;
use std::ops::Deref;
use std::path::Path;

use tailpost_core::report::Diagnosis;

use super::document::{DocumentNode, NodeValue};
use super::environment::Environment;
use super::error::FileProblem;
use super::error::suggest::closest_match;
use super::error::text::{describe_type, describe_value, is_secret_key_path, join_key_path, quote_or_redact};
use super::key::DummyValuePattern;
use super::pipeline::CrossKeyCheckState;

/// The proof that a violation was recorded.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ViolationReported(());

pub(crate) type ReadResult<T> = Result<T, ViolationReported>;

/// The format of a pipeline file, as chosen by its `apiVersion`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ApiVersion {
    Tailpost,
    DeltaForge,
}

/// A violation or a note whose line and column are not looked up yet.
#[derive(Debug)]
pub(crate) struct UnlocatedFinding<T> {
    pub(crate) number: usize,
    pub(crate) path: String,
    pub(crate) what: T,
}

/// The location of a key, or of a list item, in the file.
#[derive(Debug, Clone)]
pub(crate) struct KeyLocation {
    /// The dotted path, such as `spec.sinks[0].type`.
    pub(crate) path: String,
    /// The node number of the key. For a list item, the node number of the item itself.
    pub(crate) key: usize,
    /// The node number of the value.
    pub(crate) value: usize,
}

/// A YAML value together with its location in the file.
#[derive(Debug, Clone)]
pub(crate) struct ConfigField<'n> {
    pub(crate) at: KeyLocation,
    pub(crate) node: &'n DocumentNode,
}

impl<'n> ConfigField<'n> {
    pub(crate) fn new(path: String, key: usize, node: &'n DocumentNode) -> Self {
        let value = node.number;
        let at = KeyLocation { path, key, value };
        Self { at, node }
    }

    pub(crate) fn root(node: &'n DocumentNode) -> Self {
        Self::new(String::new(), node.number, node)
    }

    /// Returns the entries of a mapping without checking them. Any other value has no entries.
    pub(crate) fn entries(&self) -> impl Iterator<Item = (&'n str, ConfigField<'n>)> {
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
    pub(crate) fn child(&self, name: &str) -> Option<ConfigField<'n>> {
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
pub(crate) struct ExpandedText {
    pub(crate) value: String,
    /// Whether the text contained a placeholder. If so, the value may be parsed as the key's type, and must not appear
    /// in messages.
    pub(crate) expanded: bool,
    source: String,
}

impl ExpandedText {
    /// Describes the value for an error message, without revealing what a placeholder expanded to.
    pub(crate) fn describe_for_error(&self) -> String {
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
pub(crate) struct Mapping<'n> {
    pub(crate) whole: ConfigField<'n>,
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
    pub(crate) fn take(&mut self, name: &'static str) -> Option<ConfigField<'n>> {
        self.known.push(name);
        let index = self.entries.iter().position(|entry| entry.name == name)?;
        Some(self.entries.remove(index).field)
    }

    /// Takes all remaining entries. Use this for mappings whose keys the user chooses.
    pub(crate) fn take_all(&mut self) -> impl Iterator<Item = (&'n str, ConfigField<'n>)> {
        std::mem::take(&mut self.entries)
            .into_iter()
            .map(|entry| (entry.name, entry.field))
    }
}

pub(crate) struct ConfigReader<'e> {
    pub(crate) environment: &'e dyn Environment,
    /// The directory that contains the pipeline file, used to resolve relative paths.
    pub(crate) folder: &'e Path,
    pub(crate) version: ApiVersion,
    pub(crate) violations: Vec<UnlocatedFinding<FileProblem>>,
    pub(crate) notes: Vec<UnlocatedFinding<Diagnosis>>,
    pub(crate) facts: CrossKeyCheckState,
    /// The text for missing variables and files, while a value is being read with one.
    pub(crate) dummy_value: Option<DummyValuePattern>,
}

impl<'e> ConfigReader<'e> {
    pub(crate) fn new(environment: &'e dyn Environment) -> Self {
        ConfigReader {
            environment,
            folder: Path::new(""),
            version: ApiVersion::Tailpost,
            violations: Vec::new(),
            notes: Vec::new(),
            facts: CrossKeyCheckState::default(),
            dummy_value: None,
        }
    }

    pub(crate) fn is_deltaforge_file(&self) -> bool {
        self.version == ApiVersion::DeltaForge
    }

    /// Records a violation at the YAML node with this number.
    pub(crate) fn report_at_yaml_node(&mut self, number: usize, path: &str, problem: FileProblem) -> ViolationReported {
        self.violations.push(UnlocatedFinding {
            number,
            path: path.to_owned(),
            what: problem,
        });
        ViolationReported(())
    }

    /// Records a violation that points at a field's value.
    pub(crate) fn report_at_value(&mut self, field: &KeyLocation, problem: FileProblem) -> ViolationReported {
        self.report_at_yaml_node(field.value, &field.path, problem)
    }

    /// Records a violation that points at a field's key instead of its value.
    pub(crate) fn report_at_key(&mut self, field: &KeyLocation, problem: FileProblem) -> ViolationReported {
        self.report_at_yaml_node(field.key, &field.path, problem)
    }

    pub(crate) fn report_unexpected_value(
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

    pub(crate) fn refuse_value(&mut self, field: &KeyLocation, message: impl Into<String>) -> ViolationReported {
        self.report_at_value(
            field,
            FileProblem::Refused {
                message: message.into(),
            },
        )
    }

    /// Like [`Self::refuse_value`], but points at the key instead of its value.
    pub(crate) fn refuse_key(&mut self, field: &KeyLocation, message: impl Into<String>) -> ViolationReported {
        let message = message.into();
        self.report_at_key(field, FileProblem::Refused { message })
    }

    pub(crate) fn add_warning(&mut self, field: &KeyLocation, message: impl Into<Diagnosis>) {
        self.notes.push(UnlocatedFinding {
            number: field.key,
            path: field.path.clone(),
            what: message.into(),
        });
    }

    /// Starts reading a YAML mapping. Duplicate keys, merge keys and non-string keys are reported here, once.
    pub(crate) fn read_mapping<'n>(&mut self, field: &ConfigField<'n>) -> ReadResult<Mapping<'n>> {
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
    pub(crate) fn report_missing_key(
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
    pub(crate) fn report_unknown_keys(&mut self, mapping: Mapping<'_>) {
        for entry in mapping.entries {
            // Kafka's own clients have other words for a login and for TLS.
            let meant = match entry.name.split(['.', '_']).next() {
                Some("sasl" | "username" | "password") if mapping.known.contains(&"auth") => "auth",
                Some("ssl" | "security") if mapping.known.contains(&"tls") => "tls",
                _ => entry.name,
            };
            let is_property = ["partitioner", "acks"].contains(&meant) || meant.contains('.');
            // The search is slow, and further violations are only counted.
            let may_be_shown = self.violations.len() < super::MAX_VIOLATIONS;
            let closest = may_be_shown.then(|| closest_match(meant, mapping.known.iter().copied()));
            let suggestion = closest.flatten().map(str::to_owned);
            let suggestion = suggestion.or_else(|| {
                (is_property && mapping.known.contains(&"client_conf"))
                    .then(|| format!("client_conf: {{{meant}: ...}}"))
            });
            let known = mapping.known.clone();
            self.report_at_key(&entry.field, FileProblem::UnknownKey { suggestion, known });
        }
    }

    pub(crate) fn read_list<'n>(&mut self, field: &ConfigField<'n>) -> ReadResult<Vec<ConfigField<'n>>> {
        let NodeValue::List(items) = &field.node.value else {
            return Err(self.report_wrong_type(field, "a list"));
        };
        let at = |(index, node): (usize, &'n DocumentNode)| {
            ConfigField::new(format!("{}[{index}]", field.path), node.number, node)
        };
        Ok(items.iter().enumerate().map(at).collect())
    }

    /// Reports a value of the wrong YAML type.
    pub(crate) fn report_wrong_type(&mut self, field: &ConfigField<'_>, expected: &str) -> ViolationReported {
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
}
