//! The types of values that keys can have.

use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use super::DummyValuePattern;
use super::description::{FreeFormMapping, KeyDescription, ListDescription, StringFormat, ValueDescription};
use crate::document::NodeValue;
use crate::reader::{ConfigField, ConfigReader, ReadResult};
use crate::syntax::pattern::PatternError;

pub(crate) const MILLISECOND: Duration = Duration::from_millis(1);
pub(crate) const SECOND: Duration = Duration::from_secs(1);
pub(crate) const HOUR: Duration = Duration::from_secs(60 * 60);
pub(crate) const DAY: Duration = Duration::from_secs(24 * 60 * 60);

type ReadValue<T> = dyn Fn(&mut ConfigReader<'_>, &ConfigField<'_>) -> ReadResult<T>;

/// The type of a value in a pipeline file: its description, and the function that reads it as a `T`.
pub(crate) struct ConfigValueParser<T> {
    pub(super) description: Rc<TypeDescription>,
    read: Box<ReadValue<T>>,
}

/// The part of a [`ConfigValueParser`] that does not depend on `T`. Its code is compiled once, and not for each of some hundred types.
#[derive(Clone)]
pub(super) struct TypeDescription {
    pub(super) takes: ValueDescription,
    /// Completes the message "missing key: expected ...".
    pub(super) expected: String,
    /// `None` if a plain word is a valid value, or if `takes` gives one.
    pub(super) dummy_value: Option<DummyValuePattern>,
}

impl TypeDescription {
    #[inline(never)]
    fn new(takes: ValueDescription) -> Rc<Self> {
        Rc::new(Self {
            expected: takes.describe_in_markdown(),
            takes,
            dummy_value: None,
        })
    }
}

impl<T> ConfigValueParser<T> {
    #[inline(never)]
    pub(crate) fn read(&self, reader: &mut ConfigReader<'_>, field: &ConfigField<'_>) -> ReadResult<T> {
        let mut with_dummy = None;
        let mut attempt = |reader: &mut ConfigReader<'_>, field: &ConfigField<'_>| {
            (self.read)(reader, field).map(|value| with_dummy = Some(value))
        };
        self.description
            .read_with_dummy_if_unresolved(reader, field, &mut attempt)
            .transpose()?;
        with_dummy.map_or_else(|| (self.read)(reader, field), Ok)
    }

    pub(crate) fn accepted_values(&self) -> ValueDescription {
        self.description.takes.clone()
    }

    /// Sets a valid whole value, for a type that does not accept a plain word. See [`DummyValuePattern`].
    pub(crate) fn with_dummy_value(mut self, pattern: impl Into<String>) -> Self {
        Rc::make_mut(&mut self.description).dummy_value = Some(DummyValuePattern(pattern.into()));
        self
    }
}

impl<T: 'static> ConfigValueParser<T> {
    /// Defines a new type. `takes` must allow every value that `read` accepts.
    pub(crate) fn new(
        takes: ValueDescription,
        read: impl Fn(&mut ConfigReader<'_>, &ConfigField<'_>) -> ReadResult<T> + 'static,
    ) -> Self {
        Self {
            description: TypeDescription::new(takes),
            read: Box::new(read),
        }
    }

    /// Says what the value is, for the message about a required key that is missing.
    pub(crate) fn with_missing_key_hint(mut self, expected: impl Into<String>) -> Self {
        Rc::make_mut(&mut self.description).expected = expected.into();
        self
    }

    /// Changes only how the JSON Schema and the reference show the type.
    pub(crate) fn documented_as(mut self, takes: ValueDescription) -> Self {
        Rc::make_mut(&mut self.description).takes = takes;
        self
    }

    /// Reads the value with another function, which gets this type to call.
    pub(crate) fn wrap_read_function<U: 'static>(
        self,
        read: impl Fn(&mut ConfigReader<'_>, &ConfigField<'_>, &Self) -> ReadResult<U> + 'static,
    ) -> ConfigValueParser<U> {
        ConfigValueParser {
            description: Rc::clone(&self.description),
            read: Box::new(move |reader, field| read(reader, field, &self)),
        }
    }

    /// Checks or converts a valid value with a function that may report violations.
    pub(crate) fn and_then<U: 'static>(
        self,
        convert: impl Fn(&mut ConfigReader<'_>, &ConfigField<'_>, T) -> ReadResult<U> + 'static,
    ) -> ConfigValueParser<U> {
        self.wrap_read_function(move |reader, field, inner| {
            let value = inner.read(reader, field)?;
            convert(reader, field, value)
        })
    }

    pub(crate) fn map<U: 'static>(self, convert: impl Fn(T) -> U + 'static) -> ConfigValueParser<U> {
        self.and_then(move |_, _, value| Ok(convert(value)))
    }

    /// Accepts a second type as well. `is_other` tells from the YAML value whether the second type applies.
    pub(crate) fn or(self, other: Self, is_other: fn(&NodeValue) -> bool) -> Self {
        let takes = ValueDescription::Either(vec![self.accepted_values(), other.accepted_values()]);
        Self::new(takes, move |reader, field| {
            if is_other(&field.node.value) {
                other.read(reader, field)
            } else {
                self.read(reader, field)
            }
        })
    }

    /// Accepts `null` as well, and reads it as this value.
    pub(crate) fn or_null(self, value: T) -> Self
    where
        T: Clone,
    {
        let null = Self::new(ValueDescription::Null, move |_, _| Ok(value.clone()));
        self.or(null, |node| matches!(node, NodeValue::Null))
    }
}

impl<T: 'static> ConfigValueParser<Vec<T>> {
    /// Rejects an empty list. `expected` is for the error message, such as "at least one rule".
    pub(crate) fn reject_empty_list(self, expected: &'static str) -> Self {
        self.with_documented_length(1..=usize::MAX)
            .and_then(move |reader, field, items| {
                if items.is_empty() {
                    Err(reader.report_unexpected_value(field, expected, "an empty list".to_owned()))
                } else {
                    Ok(items)
                }
            })
    }

    /// Documents the allowed number of items, for a list whose length the caller checks.
    pub(crate) fn with_documented_length(mut self, count: RangeInclusive<usize>) -> Self {
        if let ValueDescription::List(list) = &mut Rc::make_mut(&mut self.description).takes {
            list.count = count;
        }
        self
    }
}

pub(crate) fn is_text(value: &NodeValue) -> bool {
    matches!(value, NodeValue::Text(_))
}

pub(crate) fn is_list(value: &NodeValue) -> bool {
    matches!(value, NodeValue::List(_))
}

pub(crate) fn is_mapping(value: &NodeValue) -> bool {
    matches!(value, NodeValue::Mapping(_))
}

pub(crate) fn boolean() -> ConfigValueParser<bool> {
    ConfigValueParser::new(ValueDescription::Boolean, |reader, field| reader.read_boolean(field))
}

/// A whole number. Every number in `range` must fit into `T`.
pub(crate) fn integer<T: TryFrom<i64> + 'static>(range: RangeInclusive<i64>) -> ConfigValueParser<T> {
    let expected = format!("a whole number from {} to {}", range.start(), range.end());
    let integer = ConfigValueParser::new(ValueDescription::Integer(range.clone()), move |reader, field| {
        let number = reader.read_integer(field, range.clone())?;
        T::try_from(number)
            .map_err(|_| reader.refuse_value(field, "bug in tailpost: the number does not fit its setting"))
    });
    integer.with_missing_key_hint(expected)
}

/// A number that may have a fraction. A range that starts at `f64::MIN_POSITIVE` means "above 0".
pub(crate) fn number(range: RangeInclusive<f64>) -> ConfigValueParser<f64> {
    let expected = if *range.start() == f64::MIN_POSITIVE {
        format!("a number above 0 and at most {}", range.end())
    } else {
        format!("a number from {} to {}", range.start(), range.end())
    };
    ConfigValueParser::new(ValueDescription::Number(range.clone()), move |reader, field| {
        reader.read_number(field, range.clone(), &expected)
    })
}

pub(crate) fn duration(range: RangeInclusive<Duration>) -> ConfigValueParser<Duration> {
    ConfigValueParser::new(ValueDescription::Duration(range.clone()), move |reader, field| {
        reader.read_duration(field, range.clone())
    })
}

/// A size in bytes.
pub(crate) fn byte_size(range: RangeInclusive<u64>) -> ConfigValueParser<u64> {
    ConfigValueParser::new(ValueDescription::Size(range.clone()), move |reader, field| {
        reader.read_byte_size(field, range.clone())
    })
}

/// One of these words, each with the value that it stands for.
pub(crate) fn keyword_enum<T: Clone + 'static, const N: usize>(words: [(&'static str, T); N]) -> ConfigValueParser<T> {
    let takes = ValueDescription::Word(words.iter().map(|(word, _)| *word).collect());
    ConfigValueParser::new(takes, move |reader, field| reader.read_keyword(field, &words))
}

/// Any text, even an empty text.
pub(crate) fn text() -> ConfigValueParser<String> {
    ConfigValueParser::new(ValueDescription::Text(StringFormat::Any), |reader, field| {
        Ok(reader.read_text(field)?.value)
    })
}

/// A text that is not empty.
pub(crate) fn non_empty_text() -> ConfigValueParser<String> {
    ConfigValueParser::new(ValueDescription::Text(StringFormat::Filled), |reader, field| {
        reader.read_non_empty_text(field)
    })
}

pub(crate) fn file_path() -> ConfigValueParser<PathBuf> {
    non_empty_text().map(PathBuf::from)
}

/// A text that never appears in a message. `expected` describes the value for error messages.
pub(crate) fn secret(expected: &'static str) -> ConfigValueParser<String> {
    ConfigValueParser::new(ValueDescription::Text(StringFormat::Any), move |reader, field| {
        reader.read_secret(field, expected)
    })
    .with_missing_key_hint(expected)
}

/// A text whose placeholders are not expanded, such as a regular expression, in which `$` has its own meaning.
pub(crate) fn unexpanded_text() -> ConfigValueParser<String> {
    ConfigValueParser::new(ValueDescription::Text(StringFormat::Any), |reader, field| {
        Ok(reader.read_unexpanded_text(field)?.to_owned())
    })
}

/// Describes a text format by its name in the reference, and by a regular expression with which editors find typos. The
/// expression must match every valid text.
pub(crate) fn describe_text_format(name: &'static str, pattern: &'static str) -> ValueDescription {
    ValueDescription::Text(StringFormat::Like(name, pattern))
}

/// A text that `parse` converts. If `parse` returns `None`, the error message says that `expected` was expected.
pub(crate) fn text_parsed_with<T: 'static>(
    takes: ValueDescription,
    expected: &'static str,
    parse: impl Fn(&str) -> Option<T> + 'static,
) -> ConfigValueParser<T> {
    let parsed = ConfigValueParser::new(takes, move |reader, field| {
        let text = reader.read_text(field)?;
        parse(&text.value).ok_or_else(|| reader.report_unexpected_value(field, expected, text.describe_for_error()))
    });
    parsed.with_missing_key_hint(expected)
}

/// Like [`text_parsed_with`], for a text that is only checked.
pub(crate) fn validated_text(
    takes: ValueDescription,
    expected: &'static str,
    is_valid: fn(&str) -> bool,
) -> ConfigValueParser<String> {
    text_parsed_with(takes, expected, move |text| is_valid(text).then(|| text.to_owned()))
}

/// A list of name patterns.
pub(crate) fn name_pattern_list<P: 'static>(parse: fn(&str) -> Result<P, PatternError>) -> ConfigValueParser<Vec<P>> {
    let pattern = ConfigValueParser::new(describe_text_format("pattern", "."), move |reader, field| {
        let text = reader.read_text(field)?;
        parse(&text.value)
            .map_err(|err| reader.report_unexpected_value(field, err.to_string(), text.describe_for_error()))
    });
    list("list of patterns", pattern)
}

/// A list. `name` is the name of the list's type in the reference.
pub(crate) fn list<T: 'static>(name: &'static str, item: ConfigValueParser<T>) -> ConfigValueParser<Vec<T>> {
    let takes = ValueDescription::List(ListDescription {
        name,
        of: Box::new(item.accepted_values()),
        count: 0..=usize::MAX,
    });
    let list = ConfigValueParser::new(takes, move |reader, field| {
        let fields = reader.read_list(field)?;
        collect_without_short_circuit(fields.iter().map(|field| item.read(reader, field)))
    });
    list.with_missing_key_hint(format!("a {name}"))
}

/// A mapping whose keys the user chooses. `read` reads one entry, and gets the entry's key and the type of the values.
/// `name` is the name of the mapping's type in the reference.
pub(crate) fn free_form_mapping_with_reader<V: 'static, T: 'static>(
    name: &'static str,
    values: ConfigValueParser<V>,
    read: impl Fn(&mut ConfigReader<'_>, &ConfigField<'_>, &str, &ConfigValueParser<V>) -> ReadResult<T> + 'static,
) -> ConfigValueParser<Vec<T>> {
    ConfigValueParser::new(
        describe_free_form_mapping(name, values.accepted_values(), Vec::new()),
        move |reader, field| {
            let mut mapping = reader.read_mapping(field)?;
            collect_without_short_circuit(
                mapping
                    .take_all()
                    .map(|(name, field)| read(reader, &field, name, &values)),
            )
        },
    )
}

/// Like [`free_form_mapping_with_reader`], for a mapping in which every key is allowed.
pub(crate) fn free_form_mapping<V: 'static>(
    name: &'static str,
    values: ConfigValueParser<V>,
) -> ConfigValueParser<Vec<(String, V)>> {
    free_form_mapping_with_reader(name, values, |reader, field, name, values| {
        Ok((name.to_owned(), values.read(reader, field)?))
    })
}

/// Describes a mapping whose keys the user chooses. The keys in `known` have their own row in the reference.
pub(crate) fn describe_free_form_mapping(
    name: &'static str,
    values: ValueDescription,
    known: Vec<KeyDescription>,
) -> ValueDescription {
    let values = Box::new(values);
    ValueDescription::Open(FreeFormMapping { name, values, known })
}

/// Describes a value that is a text, a whole number, `true` or `false`.
pub(crate) fn describe_scalar_type() -> ValueDescription {
    ValueDescription::Either(vec![
        ValueDescription::Text(StringFormat::Any),
        ValueDescription::Integer(i64::MIN..=i64::MAX),
        ValueDescription::Boolean,
    ])
}

/// Collects values. Unlike `collect`, this continues after an invalid value, so that all violations are reported.
pub(crate) fn collect_without_short_circuit<T>(values: impl Iterator<Item = ReadResult<T>>) -> ReadResult<Vec<T>> {
    let values: Vec<ReadResult<T>> = values.collect();
    values.into_iter().collect()
}
