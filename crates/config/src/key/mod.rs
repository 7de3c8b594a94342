//! The types with which `pipeline` describes each key once. A description both reads its key and documents it.
//!
//! - A [`ConfigValueParser`] is the type of a value, with its bounds or words: `integer(1..=1000)`.
//! - A [`ConfigKey`] adds what happens if the key is absent: `integer(1..=1000).with_default(8)`.
//! - A [`Section`] is a list of keys. The macro [`keys!`] declares it, and gives each key its name and text.
//! - [`mapping`] turns a section into a value type again, so that sections can be nested.
//!
//! Rules across keys are ordinary functions, which [`Section::with_cross_key_check`] or [`Section::and_then`]
//! attaches to a section.
//!
//! `#[inline(never)]` marks the functions that every key calls. Inlining them makes the build slower and the binary larger.

pub(crate) mod description;
mod dummy_value;
mod section;
mod tagged;
mod value;

pub(crate) use description::ValueDescription;
use description::{AllowedFormats, KeyDescription, WhenAbsent};
pub(crate) use dummy_value::DummyValuePattern;
pub(crate) use section::{
    BuildSettings, KeyValue, Section, SectionPart, constant_section, keys, mapping, mapping_with_alternative_key_groups,
};
use serde_json::{Value, json};
pub(crate) use tagged::{TypeTagKey, TypeTagVariant};
pub(crate) use value::*;

use super::document::{DocumentNode, NodeValue};
use super::error::text::join_key_path;
use super::reader::{ConfigField, ConfigReader, Mapping, ReadResult};

/// One key of a mapping: its description, and how to get its value.
pub(crate) struct ConfigKey<T> {
    description: Box<KeyDescription>,
    value: ConfigValueParser<T>,
    fallback: KeyDefault<T>,
}

/// Where the value of an absent key comes from.
enum KeyDefault<T> {
    /// The key is required.
    Missing,
    /// This value is read as if the file contained it.
    Written(Value),
    Computed(Box<dyn Fn(&ConfigReader<'_>) -> T>),
}

impl<T: 'static> ConfigValueParser<T> {
    pub(crate) fn required(self) -> ConfigKey<T> {
        self.into_key(WhenAbsent::Refused, KeyDefault::Missing)
    }

    /// An absent key gives `None`.
    pub(crate) fn optional(self) -> ConfigKey<Option<T>> {
        self.map(Some).or_empty()
    }

    /// An absent key has this value, written as in a pipeline file: `8`, `true`, `"30s"`.
    pub(crate) fn with_default(self, value: impl Into<Value>) -> ConfigKey<T> {
        let value = value.into();
        let dummy_value = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        // Two names that come from different variables must stay different.
        let typed = if matches!(self.description.takes, ValueDescription::Text(_)) {
            self
        } else {
            self.with_dummy_value(dummy_value)
        };
        typed.into_key(WhenAbsent::Value(value.clone()), KeyDefault::Written(value))
    }

    /// An absent key gives an empty list or map.
    pub(crate) fn or_empty(self) -> ConfigKey<T>
    where
        T: Default,
    {
        self.with_computed_default(|_| T::default())
    }

    /// An absent mapping is read like an empty mapping, so each of its keys has its default.
    pub(crate) fn or_empty_mapping(self) -> ConfigKey<T> {
        self.into_key(WhenAbsent::Nothing, KeyDefault::Written(json!({})))
    }

    /// An absent key gives a computed value. Explain the value with [`ConfigKey::with_documented_default`].
    pub(crate) fn with_computed_default(self, compute: impl Fn(&ConfigReader<'_>) -> T + 'static) -> ConfigKey<T> {
        self.into_key(WhenAbsent::Nothing, KeyDefault::Computed(Box::new(compute)))
    }

    #[inline(never)]
    fn into_key(self, absent: WhenAbsent, fallback: KeyDefault<T>) -> ConfigKey<T> {
        let description = KeyDescription {
            name: "",
            takes: self.accepted_values(),
            meaning: "",
            absent,
            files: AllowedFormats::All,
        };
        ConfigKey {
            description: Box::new(description),
            value: self,
            fallback,
        }
    }
}

impl<T> ConfigKey<T> {
    /// Sets the key's name. Inside [`keys!`], this is needed only if the name differs from the field's name.
    pub(crate) fn named(mut self, name: &'static str) -> Self {
        self.description.name = name;
        self
    }

    /// Sets the key's text. Inside [`keys!`], write a doc comment instead.
    pub(crate) fn with_description(mut self, meaning: &'static str) -> Self {
        self.description.meaning = meaning;
        self
    }

    /// Explains the default in Markdown, for a default that is not one fixed value.
    pub(crate) fn with_documented_default(mut self, text: impl Into<String>) -> Self {
        self.description.absent = WhenAbsent::Words(text.into());
        self
    }

    /// Makes the key unknown in DeltaForge files.
    pub(crate) fn only_in_tailpost_files(mut self) -> Self {
        self.description.files = AllowedFormats::Own;
        self
    }

    /// Makes the key unknown in all files except DeltaForge files.
    pub(crate) fn only_in_deltaforge_files(mut self) -> Self {
        self.description.files = AllowedFormats::Deltaforge;
        self
    }

    fn default_or_report_missing(&self, reader: &mut ConfigReader<'_>, mapping: &ConfigField<'_>) -> ReadResult<T> {
        let name = self.description.name;
        match &self.fallback {
            KeyDefault::Missing => Err(reader.report_missing_key(mapping, name, &self.value.description.expected)),
            KeyDefault::Computed(compute) => Ok(compute(reader)),
            KeyDefault::Written(value) => {
                let node = default_to_node(value, mapping.value);
                let field = ConfigField::new(join_key_path(&mapping.path, name), node.number, &node);
                self.value.read(reader, &field)
            }
        }
    }
}

impl<T> SectionPart<T> for ConfigKey<T> {
    #[inline(never)]
    fn with_name_and_doc(mut self, name: &'static str, meaning: &'static str) -> Self {
        if self.description.name.is_empty() {
            self.description.name = name;
        }
        if !meaning.is_empty() {
            self.description.meaning = meaning.trim_start();
        }
        self
    }

    #[inline(never)]
    fn descriptions(&self) -> Vec<KeyDescription> {
        vec![(*self.description).clone()]
    }

    #[inline(never)]
    fn read(&self, reader: &mut ConfigReader<'_>, mapping: &mut Mapping<'_>) -> KeyValue<T> {
        let is_known = match self.description.files {
            AllowedFormats::All => true,
            AllowedFormats::Own => !reader.is_deltaforge_file(),
            AllowedFormats::Deltaforge => reader.is_deltaforge_file(),
        };
        match is_known.then(|| mapping.take(self.description.name)).flatten() {
            Some(field) => KeyValue {
                value: self.value.read(reader, &field),
                locations: vec![field.at],
            },
            None => KeyValue {
                value: self.default_or_report_missing(reader, &mapping.whole),
                locations: Vec::new(),
            },
        }
    }
}

/// Converts a default value into a YAML node. `number` is the node at which a violation would be reported.
fn default_to_node(value: &Value, number: usize) -> DocumentNode {
    let value = match value {
        Value::Null => NodeValue::Null,
        Value::Bool(flag) => NodeValue::Bool(*flag),
        Value::Number(number) => match number.as_i128() {
            Some(integer) => NodeValue::Integer(integer),
            None => NodeValue::Float(number.as_f64().unwrap_or(f64::NAN)),
        },
        Value::String(text) => NodeValue::Text(text.clone()),
        Value::Array(items) => NodeValue::List(items.iter().map(|item| default_to_node(item, number)).collect()),
        Value::Object(members) => {
            let pair =
                |(name, value): (&String, _)| (default_to_node(&json!(name), number), default_to_node(value, number));
            NodeValue::Mapping(members.iter().map(pair).collect())
        }
    };
    DocumentNode { number, value }
}
