//! Reads a value whose variable or secret file is missing, for commands that connect to no server.
//!
//! A made-up text takes the placeholder's place, so that the rules across keys still run. A placeholder can stand for the
//! whole value or for any part, so several texts are tried.

use super::ValueDescription;
use super::value::TypeDescription;
use crate::document::{DocumentNode, NodeValue};
use crate::error::FileProblem;
use crate::error::text::shorten_to_one_line;
use crate::inputs::truncated_sha256;
use crate::reader::{ConfigField, ConfigReader, ReadResult};
use crate::syntax::placeholder::{TextSegment, resolve_placeholder, split_into_segments};
use crate::syntax::quantity::format_duration;
use crate::syntax::template::is_env_or_file_placeholder;

/// The pattern of a made-up text. A `#` in it stands for nine digits.
#[derive(Debug, Clone)]
pub(crate) struct DummyValuePattern(pub(crate) String);

impl DummyValuePattern {
    pub(crate) const HTTP_URL: &str = "https://unset#.invalid";
    /// Valid as a name, a host or a secret.
    const WORD: &str = "unsetvalue#";
    /// Valid as a port, or before a unit.
    const NUMBER: &str = "1";

    /// The digits depend on the placeholder. So two files name the same server exactly if they use the same variable.
    pub(crate) fn dummy_text_for(&self, placeholder: &str) -> String {
        let number = truncated_sha256(placeholder.trim_start_matches("env:")) % 900_000_000 + 100_000_000;
        self.0.replace('#', &number.to_string())
    }

    /// Returns false if the made-up text does not fit, and then leaves no violation and no note behind.
    fn read_with_dummy_or_roll_back(
        &self,
        reader: &mut ConfigReader<'_>,
        field: &ConfigField<'_>,
        read: &mut ReadAttempt<'_>,
    ) -> bool {
        let (violations, notes) = (reader.violations.len(), reader.notes.len());
        let fits = self.read_with_dummy_placeholders(reader, field, read).is_ok();
        if !fits {
            reader.violations.truncate(violations);
            reader.notes.truncate(notes);
        }
        fits
    }

    fn read_with_dummy_placeholders(
        &self,
        reader: &mut ConfigReader<'_>,
        field: &ConfigField<'_>,
        read: &mut ReadAttempt<'_>,
    ) -> ReadResult<()> {
        reader.dummy_value = Some(self.clone());
        let result = read(reader, field);
        reader.dummy_value = None;
        result
    }

    fn for_type(takes: &ValueDescription) -> Option<Self> {
        Some(Self(match takes {
            ValueDescription::Boolean => "false".to_owned(),
            ValueDescription::Integer(range) => range.start().to_string(),
            ValueDescription::Number(range) => range.end().to_string(),
            ValueDescription::Duration(range) => format_duration(*range.end()),
            ValueDescription::Size(range) => range.end().to_string(),
            ValueDescription::Word(words) => (*words.first()?).to_owned(),
            ValueDescription::Either(types) => return Self::for_type(types.first()?),
            _ => return None,
        }))
    }
}

/// Reads a field, and keeps the value for the caller.
type ReadAttempt<'a> = dyn FnMut(&mut ConfigReader<'_>, &ConfigField<'_>) -> ReadResult<()> + 'a;

impl TypeDescription {
    /// Returns `None` if the value needs no dummy value, may have none, or accepts none.
    pub(super) fn read_with_dummy_if_unresolved(
        &self,
        reader: &mut ConfigReader<'_>,
        field: &ConfigField<'_>,
        read: &mut ReadAttempt<'_>,
    ) -> Option<ReadResult<()>> {
        let NodeValue::Text(source) = &field.node.value else {
            return None;
        };
        if reader.dummy_value.is_some() || !reader.environment.allows_dummy_value(&field.path) {
            return None;
        }
        let missing = self.first_missing_placeholder(reader, source)?;
        let whole = self
            .dummy_value
            .clone()
            .or_else(|| DummyValuePattern::for_type(&self.takes));
        let parts =
            [DummyValuePattern::WORD, DummyValuePattern::NUMBER].map(|pattern| DummyValuePattern(pattern.to_owned()));
        let mut candidates = whole.iter().filter(|_| source.starts_with(&missing)).chain(&parts);
        if candidates.any(|dummy_value| dummy_value.read_with_dummy_or_roll_back(reader, field, read)) {
            return Some(Ok(()));
        }
        if self.takes == ValueDescription::Template {
            // The mistake is in the rest of the template.
            return Some(
                whole
                    .as_ref()
                    .unwrap_or(&parts[0])
                    .read_with_dummy_placeholders(reader, field, read),
            );
        }
        let alone = DocumentNode {
            number: field.value,
            value: NodeValue::Text(missing),
        };
        let field = ConfigField::new(field.path.clone(), field.key, &alone);
        whole?
            .read_with_dummy_or_roll_back(reader, &field, read)
            .then_some(Ok(()))
    }

    /// Returns the placeholder with its `${` and `}`.
    fn first_missing_placeholder(&self, reader: &ConfigReader<'_>, source: &str) -> Option<String> {
        split_into_segments(source)
            .ok()?
            .into_iter()
            .find_map(|segment| match segment {
                TextSegment::Placeholder(asked)
                    if self.takes != ValueDescription::Template || is_env_or_file_placeholder(asked) =>
                {
                    let problem = resolve_placeholder(asked, reader.environment).err()?;
                    problem.is_missing_variable_or_file().then(|| format!("${{{asked}}}"))
                }
                _ => None,
            })
    }
}

impl ConfigReader<'_> {
    /// Returns the value of a placeholder for a variable or a file, or else the dummy value that is being tried.
    pub(crate) fn resolve_placeholder_or_dummy(&mut self, field: &ConfigField<'_>, asked: &str) -> ReadResult<String> {
        match (resolve_placeholder(asked, self.environment), &self.dummy_value) {
            (Ok(value), _) => Ok(value),
            (Err(problem), Some(dummy_value)) if problem.is_missing_variable_or_file() => {
                let (text, shown) = (dummy_value.dummy_text_for(asked), shorten_to_one_line(asked));
                self.add_warning(field, format!("not checked: `${{{shown}}}` has no value here"));
                Ok(text)
            }
            (Err(FileProblem::MissingVariable { name }), _)
                if name == asked && name == name.to_lowercase() && field.at.path.starts_with("spec.processors") =>
            {
                let correction = if field.at.path.contains("_headers.") {
                    format!("`additional_headers: {{NAME: {{template: '${{{name}}}'}}}}`")
                } else {
                    format!("`{name}` without `${{}}`")
                };
                Err(self.report_at_value(field, FileProblem::FieldAsVariable { name, correction }))
            }
            (Err(problem), _) => Err(self.report_at_value(field, problem)),
        }
    }
}
