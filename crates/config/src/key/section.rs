//! Sections: the keys of one mapping, or a part of them.

use serde_json::json;

use super::description::{KeyDescription, ValueDescription, WhenAbsent};
use super::{ConfigKey, ConfigValueParser, default_to_node};
use crate::environment::ProcessEnvironment;
use crate::reader::{ConfigField, ConfigReader, KeyLocation, Mapping, ReadResult};

/// Declares the keys of a section. Each field is a key: its doc comment is the key's text in the JSON Schema and in the
/// reference, in Markdown.
///
/// ```text
/// keys! {
///     #[derive(Debug)]
///     pub struct HttpBatch from BatchKeys {
///         /// The maximum number of events in one request.
///         max_events: usize = integer(1..=10_000).required(),
///     }
/// }
/// ```
///
/// This declares the settings `HttpBatch`. It also declares `BatchKeys`, with a [`KeyValue`] for each key, and
/// `BatchKeys::section()`, which describes and reads the keys. Keys are read from top to bottom, and an invalid key does
/// not stop the reading. [`BuildSettings`] turns the keys into the settings.
///
/// - `struct BatchKeys` alone declares only the keys, for settings that have another shape, such as an enum.
/// - The right side of a field is a [`ConfigKey`], a [`Section`] whose keys together give the value, or [`constant_section`].
/// - `BatchKeys(limit: i64)` declares parameters of `section()`, which the right sides can use.
macro_rules! keys {
    (
        $vis:vis struct $Keys:ident $(($($parameter:ident: $Parameter:ty),*))? {
            $($(#[doc = $text:literal])* $field:ident: $Type:ty = $part:expr,)*
        }
    ) => {
        $vis struct $Keys {
            $($field: $crate::key::KeyValue<$Type>,)*
        }

        impl $Keys {
            fn section($($($parameter: $Parameter),*)?) -> $crate::key::Section<Self> {
                use $crate::key::Section;
                use $crate::key::SectionPart;
                // One statement for all parts, so that a field's name cannot hide a function that a later part calls.
                let ($($field,)*) =
                    ($(SectionPart::<$Type>::with_name_and_doc($part, stringify!($field), concat!($($text),*)),)*);
                Section::new([$($field.descriptions()),*].concat(), move |reader, mapping| {
                    Ok(Self { $($field: $field.read(reader, mapping),)* })
                })
            }
        }
    };
    (
        $(#[$attribute:meta])*
        $vis:vis struct $Settings:ident from $Keys:ident $(($($parameter:ident: $Parameter:ty),*))? {
            $($(#[doc = $text:literal])* $field:ident: $Type:ty = $part:expr,)*
        }
    ) => {
        $(#[$attribute])*
        $vis struct $Settings {
            $($(#[doc = $text])* $vis $field: $Type,)*
        }

        keys! {
            struct $Keys $(($($parameter: $Parameter),*))? { $($(#[doc = $text])* $field: $Type = $part,)* }
        }

        impl $crate::key::BuildSettings for $Keys {
            type Settings = $Settings;

            fn build(self) -> $crate::reader::ReadResult<$Settings> {
                Ok($Settings { $($field: self.$field.value?,)* })
            }
        }
    };
}

pub(crate) use keys;

/// Turns the values of a section's keys into settings. Fails if any key is invalid.
pub(crate) trait BuildSettings {
    type Settings;

    fn build(self) -> ReadResult<Self::Settings>;
}

/// One key, or several keys that together give one value.
pub(crate) trait SectionPart<T>: Sized {
    /// Applies the field's name and doc comment from [`keys!`].
    fn with_name_and_doc(self, name: &'static str, meaning: &'static str) -> Self;

    fn descriptions(&self) -> Vec<KeyDescription>;

    /// Takes the part's keys out of the mapping and reads them.
    fn read(&self, reader: &mut ConfigReader<'_>, mapping: &mut Mapping<'_>) -> KeyValue<T>;
}

/// The result of reading a [`SectionPart`].
pub(crate) struct KeyValue<T> {
    /// The value from the file, or the default.
    pub(crate) value: ReadResult<T>,
    /// The location of each key of the part that the file sets.
    pub(crate) locations: Vec<KeyLocation>,
}

impl<T> KeyValue<T> {
    /// Whether the file sets the key, to a valid or an invalid value.
    pub(crate) fn is_set(&self) -> bool {
        !self.locations.is_empty()
    }

    /// Returns the key's location, or `None` if the file does not set the key.
    pub(crate) fn location(&self) -> Option<&KeyLocation> {
        self.locations.first()
    }

    /// Rejects the key if the file sets it although it is not allowed. An invalid value is not reported twice.
    pub(crate) fn reject_if_set_but_not_allowed(
        &mut self,
        is_allowed: bool,
        reader: &mut ConfigReader<'_>,
        message: &str,
    ) {
        if !is_allowed && self.value.is_ok() {
            for location in &self.locations {
                self.value = Err(reader.refuse_value(location, message));
            }
        }
    }
}

type ReadKeys<T> = dyn Fn(&mut ConfigReader<'_>, &mut Mapping<'_>) -> ReadResult<T>;

/// Keys that are in one mapping, and that together give a `T`.
pub(crate) struct Section<T> {
    pub(super) keys: Vec<KeyDescription>,
    read: Box<ReadKeys<T>>,
}

impl<T: 'static> Section<T> {
    pub(crate) fn new(
        keys: Vec<KeyDescription>,
        read: impl Fn(&mut ConfigReader<'_>, &mut Mapping<'_>) -> ReadResult<T> + 'static,
    ) -> Self {
        let read = Box::new(read);
        Self { keys, read }
    }

    /// Returns a section that has only this key.
    pub(crate) fn from_key(key: ConfigKey<T>) -> Self {
        Self::new(key.descriptions(), move |reader, mapping| {
            key.read(reader, mapping).value
        })
    }

    /// Adds keys that are checked, but whose values are not needed.
    pub(crate) fn with_validation_only_keys<U>(
        self,
        parts: impl IntoIterator<Item = impl SectionPart<U> + 'static>,
    ) -> Self {
        let Self { mut keys, read } = self;
        let parts: Vec<_> = parts.into_iter().collect();
        keys.extend(parts.iter().flat_map(SectionPart::descriptions));
        Self::new(keys, move |reader, mapping| {
            let mut result = read(reader, mapping);
            for part in &parts {
                result = part.read(reader, mapping).value.and(result);
            }
            result
        })
    }

    /// Runs `prepare` before the keys are read, to record a fact that their defaults need.
    pub(crate) fn with_pre_read_hook(self, prepare: impl Fn(&mut ConfigReader<'_>) + 'static) -> Self {
        let Self { keys, read } = self;
        Self::new(keys, move |reader, mapping| {
            prepare(reader);
            read(reader, mapping)
        })
    }

    /// Converts the result with a function that may report violations. The function also gets the whole mapping.
    pub(crate) fn and_then<U: 'static>(
        self,
        convert: impl Fn(&mut ConfigReader<'_>, &ConfigField<'_>, T) -> ReadResult<U> + 'static,
    ) -> Section<U> {
        let Self { keys, read } = self;
        Section::new(keys, move |reader, mapping| {
            let value = read(reader, mapping)?;
            convert(reader, &mapping.whole, value)
        })
    }

    pub(crate) fn map<U: 'static>(self, convert: impl Fn(T) -> U + 'static) -> Section<U> {
        self.and_then(move |_, _, value| Ok(convert(value)))
    }

    /// Adds a rule across keys. Before [`Self::map_to_settings`], the rule also runs if some keys are invalid.
    pub(crate) fn with_cross_key_check(
        self,
        rule: impl Fn(&mut ConfigReader<'_>, &ConfigField<'_>, &mut T) + 'static,
    ) -> Self {
        self.and_then(move |reader, whole, mut keys| {
            rule(reader, whole, &mut keys);
            Ok(keys)
        })
    }

    pub(crate) fn map_to_settings(self) -> Section<T::Settings>
    where
        T: BuildSettings,
    {
        self.and_then(|_, _, keys| keys.build())
    }

    /// Returns the settings that an empty mapping gives.
    ///
    /// # Panics
    /// Panics if the section has a required key or an invalid default.
    pub(crate) fn into_default_settings(self) -> T {
        let empty = default_to_node(&json!({}), 0);
        let settings = mapping(self).read(&mut ConfigReader::new(&ProcessEnvironment), &ConfigField::root(&empty));
        settings.expect("each key of the section has a valid default")
    }

    /// Reads the section's keys, and reports all other keys of the mapping as unknown.
    pub(super) fn read_and_report_unknown_keys(
        &self,
        reader: &mut ConfigReader<'_>,
        mut mapping: Mapping<'_>,
    ) -> ReadResult<T> {
        let value = (self.read)(reader, &mut mapping);
        reader.report_unknown_keys(mapping);
        value
    }
}

impl<T> SectionPart<T> for Section<T> {
    /// The keys of a section already have their names and texts.
    fn with_name_and_doc(self, _name: &'static str, _meaning: &'static str) -> Self {
        self
    }

    fn descriptions(&self) -> Vec<KeyDescription> {
        self.keys.clone()
    }

    fn read(&self, reader: &mut ConfigReader<'_>, mapping: &mut Mapping<'_>) -> KeyValue<T> {
        let present = self.keys.iter().filter_map(|key| mapping.whole.child(key.name));
        KeyValue {
            locations: present.map(|field| field.at).collect(),
            value: (self.read)(reader, mapping),
        }
    }
}

/// A value that no key sets.
pub(crate) fn constant_section<T: Clone + 'static>(value: T) -> Section<T> {
    Section::new(Vec::new(), move |_, _| Ok(value.clone()))
}

/// A mapping with the keys of this section and no others.
pub(crate) fn mapping<T: 'static>(section: Section<T>) -> ConfigValueParser<T> {
    ConfigValueParser::new(ValueDescription::Mapping(section.keys.clone()), move |reader, field| {
        let mapping = reader.read_mapping(field)?;
        section.read_and_report_unknown_keys(reader, mapping)
    })
}

/// Like [`mapping`], for a section whose keys are alternatives. An alternative begins at each key in `first_keys`, and
/// is documented as requiring that key. The section's own rule must enforce this.
pub(crate) fn mapping_with_alternative_key_groups<T: 'static>(
    first_keys: &[&str],
    section: Section<T>,
) -> ConfigValueParser<T> {
    let alternatives = section.keys.chunk_by(|_, next| !first_keys.contains(&next.name));
    let alternatives = alternatives.map(|keys| {
        let mut keys = keys.to_vec();
        keys[0].absent = WhenAbsent::Refused;
        ValueDescription::Mapping(keys)
    });
    let takes = ValueDescription::Either(alternatives.collect());
    mapping(section).documented_as(takes)
}
