//! Reads single values: text, booleans, numbers, durations, sizes and keywords.

use std::ops::RangeInclusive;
use std::time::Duration;

use super::{ConfigField, ConfigReader, ExpandedText, KeyLocation, ReadResult, ViolationReported};
use crate::document::NodeValue;
use crate::error::FileProblem;
use crate::error::suggest::closest_match;
use crate::error::text::{describe_type, join_with_or};
use crate::syntax::placeholder::TextSegment;
use crate::syntax::quantity::{format_duration, format_size};
use crate::syntax::url::{PORT_AS_HOST, host_is_port_number};
use crate::syntax::{placeholder, quantity};

impl ConfigReader<'_> {
    /// Reads a string and expands its placeholders.
    pub(crate) fn read_text(&mut self, field: &ConfigField<'_>) -> ReadResult<ExpandedText> {
        match &field.node.value {
            NodeValue::Text(source) => self.expand_placeholders(field, source),
            _ => Err(self.report_wrong_type(field, "text")),
        }
    }

    /// Reads a string that must not be empty.
    pub(crate) fn read_non_empty_text(&mut self, field: &ConfigField<'_>) -> ReadResult<String> {
        let text = self.read_text(field)?;
        if text.value.is_empty() {
            return Err(self.report_unexpected_value(field, "text that is not empty", text.describe_for_error()));
        }
        Ok(text.value)
    }

    /// Reads a string without expanding placeholders, for values such as templates that handle their own placeholders.
    pub(crate) fn read_unexpanded_text<'n>(&mut self, field: &ConfigField<'n>) -> ReadResult<&'n str> {
        match &field.node.value {
            NodeValue::Text(source) => Ok(source),
            _ => Err(self.report_wrong_type(field, "text")),
        }
    }

    pub(crate) fn read_boolean(&mut self, field: &ConfigField<'_>) -> ReadResult<bool> {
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

    pub(crate) fn read_integer(&mut self, field: &ConfigField<'_>, range: RangeInclusive<i64>) -> ReadResult<i64> {
        let expected = match (*range.start(), *range.end()) {
            (from, i64::MAX) => format!("a whole number, {from} or more"),
            (from, to) => format!("a whole number from {from} to {to}"),
        };
        let (number, found, remedy) = match &field.node.value {
            NodeValue::Integer(number) => (Some(*number), number.to_string(), None),
            NodeValue::Text(source) => {
                let text = self.expand_placeholders(field, source)?;
                let number = text.value.parse::<i128>().ok();
                if text.expanded {
                    (number, text.describe_for_error(), None)
                } else {
                    (
                        None,
                        text.describe_for_error(),
                        number.map(|_| "remove the quotes".to_owned()),
                    )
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
    pub(crate) fn read_number(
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
                if text.expanded {
                    (number, text.describe_for_error(), None)
                } else {
                    (
                        None,
                        text.describe_for_error(),
                        number.map(|_| "remove the quotes".to_owned()),
                    )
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

    pub(crate) fn read_duration(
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

    pub(crate) fn read_byte_size(&mut self, field: &ConfigField<'_>, range: RangeInclusive<u64>) -> ReadResult<u64> {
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
    pub(crate) fn read_keyword<T: Clone>(
        &mut self,
        field: &ConfigField<'_>,
        words: &[(&'static str, T)],
    ) -> ReadResult<T> {
        if !matches!(field.node.value, NodeValue::Text(_)) {
            let expected = list_keywords(words.iter().map(|(word, _)| *word));
            return Err(self.report_wrong_type(field, &expected));
        }
        let text = self.read_text(field)?;
        match words.iter().find(|(word, _)| *word == text.value) {
            Some((_, meaning)) => Ok(meaning.clone()),
            None => Err(self.report_unknown_keyword(field, &text, words.iter().map(|(word, _)| *word))),
        }
    }

    /// Reports an unknown word, and suggests the most similar known word.
    pub(crate) fn report_unknown_keyword<'w>(
        &mut self,
        field: &ConfigField<'_>,
        text: &ExpandedText,
        words: impl Iterator<Item = &'w str> + Clone,
    ) -> ViolationReported {
        let expected = list_keywords(words.clone());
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

    /// Reads a secret string, which must never appear in a message.
    pub(crate) fn read_secret(&mut self, field: &ConfigField<'_>, expected: &str) -> ReadResult<String> {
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
    pub(crate) fn warn_if_host_is_port_number(&mut self, field: &KeyLocation, text: &str) {
        if host_is_port_number(text) {
            self.add_warning(field, PORT_AS_HOST);
        }
    }
}

fn list_keywords<'w>(words: impl Iterator<Item = &'w str>) -> String {
    join_with_or(words.map(|word| format!("`{word}`")).collect())
}
