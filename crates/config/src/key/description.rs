//! Plain data that describes the keys of a pipeline file, for the JSON Schema and the reference.

use std::ops::RangeInclusive;
use std::time::Duration;

use serde_json::Value;

use crate::error::text::join_with_or;
use crate::syntax::quantity::{format_duration, format_size};

/// The description of one key in a YAML mapping.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct KeyDescription {
    pub(crate) name: &'static str,
    pub(crate) takes: ValueDescription,
    /// The key's documentation in Markdown, with links relative to docs/reference. Empty only for a mapping that
    /// its name and keys explain fully.
    pub(crate) meaning: &'static str,
    pub(crate) absent: WhenAbsent,
    pub(crate) files: AllowedFormats,
}

/// The pipeline file formats in which a key is allowed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AllowedFormats {
    All,
    /// Only files in tailpost's own format.
    Own,
    /// Only files in DeltaForge's format.
    Deltaforge,
}

/// The behavior when a key is absent from the pipeline file.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum WhenAbsent {
    /// The key is required.
    Refused,
    /// There is no default to show: the feature is off, or the keys inside have their own defaults.
    Nothing,
    /// The key has this default value.
    Value(Value),
    /// The default depends on other settings, as this Markdown text explains.
    Words(String),
}

impl KeyDescription {
    pub(crate) fn is_deltaforge_only(&self) -> bool {
        self.files == AllowedFormats::Deltaforge
    }

    pub(crate) fn is_required(&self) -> bool {
        self.absent == WhenAbsent::Refused
    }
}

/// The type of value that a key accepts.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum ValueDescription {
    Text(StringFormat),
    /// Text with placeholders for event fields.
    Template,
    Boolean,
    Null,
    Integer(RangeInclusive<i64>),
    Number(RangeInclusive<f64>),
    Duration(RangeInclusive<Duration>),
    Size(RangeInclusive<u64>),
    /// One word from this list.
    Word(Vec<&'static str>),
    List(ListDescription),
    Mapping(Vec<KeyDescription>),
    Tagged(TaggedMapping),
    Open(FreeFormMapping),
    /// A value of any one of these types.
    Either(Vec<ValueDescription>),
    /// Any value; the value is not checked.
    Anything,
}

/// The format that a string value must have.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum StringFormat {
    Any,
    /// Any string that is not empty.
    Filled,
    /// A named format, and a regular expression that matches every valid string and few invalid ones.
    Like(&'static str, &'static str),
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct ListDescription {
    /// The name of this list type in the documentation.
    pub(crate) name: &'static str,
    pub(crate) of: Box<ValueDescription>,
    pub(crate) count: RangeInclusive<usize>,
}

/// A mapping whose `type` key determines its other keys.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct TaggedMapping {
    /// The documentation of the `type` key.
    pub(crate) meaning: &'static str,
    pub(crate) variants: Vec<VariantDescription>,
}

/// The keys that a mapping has for one value of its `type` key.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct VariantDescription {
    /// The synonymous values of `type` that select this variant. The first is the canonical name.
    pub(crate) words: Vec<&'static str>,
    pub(crate) keys: Vec<KeyDescription>,
}

/// A mapping whose keys the user chooses.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct FreeFormMapping {
    /// The name of this mapping type in the documentation.
    pub(crate) name: &'static str,
    pub(crate) values: Box<ValueDescription>,
    /// The keys in this mapping that have a special meaning for tailpost.
    pub(crate) known: Vec<KeyDescription>,
}

impl TaggedMapping {
    /// Returns all allowed values of the `type` key.
    pub(crate) fn type_names(&self) -> Vec<&'static str> {
        self.variants
            .iter()
            .flat_map(|variant| &variant.words)
            .copied()
            .collect()
    }

    /// Describes `type` as an ordinary required key.
    pub(crate) fn type_key(&self) -> KeyDescription {
        KeyDescription {
            name: "type",
            takes: ValueDescription::Word(self.type_names()),
            meaning: self.meaning,
            absent: WhenAbsent::Refused,
            files: AllowedFormats::All,
        }
    }
}

impl ValueDescription {
    /// Returns the alternative types as a flat list.
    pub(crate) fn alternatives(&self) -> Vec<&ValueDescription> {
        match self {
            Self::Either(kinds) => kinds.iter().flat_map(Self::alternatives).collect(),
            kind => vec![kind],
        }
    }

    /// Describes the value type for the documentation, in Markdown.
    pub(crate) fn describe_in_markdown(&self) -> String {
        match self {
            Self::Text(StringFormat::Like(name, _)) => (*name).to_owned(),
            Self::Text(_) => "text".to_owned(),
            Self::Template => "template".to_owned(),
            Self::Boolean => "`true` or `false`".to_owned(),
            Self::Null => "`null`".to_owned(),
            Self::Integer(range) if *range == (i64::MIN..=i64::MAX) => "whole number".to_owned(),
            Self::Integer(range) => format!("whole number {}", describe_range(range, i64::to_string)),
            Self::Number(range) if *range.start() == f64::MIN_POSITIVE => {
                format!("number above 0 and at most `{}`", range.end())
            }
            Self::Number(range) if *range == (f64::MIN..=f64::MAX) => "number".to_owned(),
            Self::Number(range) => format!("number {}", describe_range(range, f64::to_string)),
            Self::Duration(range) => format!("duration {}", describe_range(range, |&value| format_duration(value))),
            Self::Size(range) => format!("size {}", describe_range(range, |&value| format_size(value))),
            Self::Word(words) => join_with_or(words.iter().map(|word| format!("`{word}`")).collect()),
            Self::List(list) => list.name.to_owned(),
            Self::Mapping(_) | Self::Tagged(_) => "mapping".to_owned(),
            Self::Open(open) => open.name.to_owned(),
            Self::Either(_) => {
                let each = |kind: &Self| match kind {
                    Self::Boolean => vec!["`true`".to_owned(), "`false`".to_owned()],
                    Self::Word(words) => words.iter().map(|word| format!("`{word}`")).collect(),
                    kind => vec![kind.describe_in_markdown()],
                };
                let mut words: Vec<String> = self.alternatives().into_iter().flat_map(each).collect();
                words.dedup();
                join_with_or(words)
            }
            Self::Anything => "anything".to_owned(),
        }
    }
}

fn describe_range<T>(range: &RangeInclusive<T>, show: impl Fn(&T) -> String) -> String {
    format!("from `{}` to `{}`", show(range.start()), show(range.end()))
}
