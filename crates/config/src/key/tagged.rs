//! Mappings whose `type` key decides which other keys they have.

use super::description::{TaggedMapping, ValueDescription, VariantDescription};
use super::{ConfigValueParser, Section};
use crate::error::FileProblem;
use crate::error::suggest::closest_match;
use crate::reader::{ConfigField, ConfigReader, ReadResult};

/// The keys that a mapping has for one value of `type`.
pub(crate) struct TypeTagVariant<T> {
    /// The value of `type`, and its synonyms.
    words: &'static [&'static str],
    section: Section<T>,
    /// The remedy, if a DeltaForge file may not have this type.
    not_for_deltaforge: Option<&'static str>,
}

impl<T> TypeTagVariant<T> {
    pub(crate) fn new(words: &'static [&'static str], section: Section<T>) -> Self {
        Self {
            words,
            section,
            not_for_deltaforge: None,
        }
    }

    /// Refuses this type in a DeltaForge file. Its other keys are then not read, because they are DeltaForge's.
    pub(crate) fn refuse_in_deltaforge_files(mut self, remedy: &'static str) -> Self {
        self.not_for_deltaforge = Some(remedy);
        self
    }
}

/// The `type` key of a mapping.
pub(crate) struct TypeTagKey<T> {
    /// The key's name in error messages, such as "sink type".
    pub(crate) what: &'static str,
    /// The key's text in the JSON Schema and the reference.
    pub(crate) meaning: &'static str,
    pub(crate) choices: Vec<TypeTagVariant<T>>,
    /// Types that only other programs offer. They are reported as not supported, instead of as misspelled.
    pub(crate) unsupported: &'static [&'static str],
    /// Guesses the type from the mapping, if `type` is missing or not similar to a known type. The other keys are then
    /// checked for that type, so that their mistakes are reported in the same run.
    pub(crate) guess: fn(&ConfigField<'_>) -> Option<&'static str>,
}

impl<T: 'static> TypeTagKey<T> {
    /// A mapping with `type` and the keys of that type.
    pub(crate) fn into_mapping_parser(self) -> ConfigValueParser<T> {
        let variant = |choice: &TypeTagVariant<T>| VariantDescription {
            words: choice.words.to_vec(),
            keys: choice.section.keys.clone(),
        };
        let takes = ValueDescription::Tagged(TaggedMapping {
            meaning: self.meaning,
            variants: self.choices.iter().map(variant).collect(),
        });
        ConfigValueParser::new(takes, move |reader, field| self.read(reader, field))
    }

    /// Only the type's name, which stands for a mapping with no other key than `type`.
    pub(crate) fn into_type_name_parser(self) -> ConfigValueParser<T> {
        ConfigValueParser::new(self.accepted_values(), move |reader, field| {
            let text = reader.read_text(field)?;
            let Some(choice) = self.find_variant(&text.value) else {
                return Err(reader.report_unknown_keyword(field, &text, self.type_names()));
            };
            let empty = super::default_to_node(&serde_json::json!({}), field.value);
            let mapping = reader.read_mapping(&ConfigField::new(field.path.clone(), field.key, &empty))?;
            choice.section.read_and_report_unknown_keys(reader, mapping)
        })
    }

    fn type_names(&self) -> impl Iterator<Item = &'static str> + Clone {
        self.choices.iter().flat_map(|choice| choice.words).copied()
    }

    fn accepted_values(&self) -> ValueDescription {
        ValueDescription::Word(self.type_names().collect())
    }

    fn find_variant(&self, word: &str) -> Option<&TypeTagVariant<T>> {
        self.choices.iter().find(|choice| choice.words.contains(&word))
    }

    fn read(&self, reader: &mut ConfigReader<'_>, whole: &ConfigField<'_>) -> ReadResult<T> {
        let mut mapping = reader.read_mapping(whole)?;
        let expected = self.accepted_values().describe_in_markdown();
        let written = match mapping.take("type") {
            Some(field) => reader.read_text(&field).map(|text| (field, text)),
            None => Err(reader.report_missing_key(whole, "type", &expected)),
        };
        let (reported, similar) = match written {
            Err(reported) => (reported, None),
            Ok((field, text)) => {
                let remedy = match self.find_variant(&text.value) {
                    Some(choice) => match choice.not_for_deltaforge.filter(|_| reader.is_deltaforge_file()) {
                        None => return choice.section.read_and_report_unknown_keys(reader, mapping),
                        remedy => remedy.map(str::to_owned),
                    },
                    None => (self.unsupported.contains(&text.value.as_str())).then(|| format!("expected {expected}")),
                };
                if remedy.is_some() {
                    let what = format!("{} {}", self.what, text.describe_for_error());
                    return Err(reader.report_at_value(&field, FileProblem::NotSupported { what, remedy }));
                }
                let reported = reader.report_unknown_keyword(&field, &text, self.type_names());
                (reported, closest_match(&text.value, self.type_names()))
            }
        };
        if let Some(likely) = similar
            .or_else(|| (self.guess)(whole))
            .and_then(|word| self.find_variant(word))
        {
            let _ = likely.section.read_and_report_unknown_keys(reader, mapping);
        }
        Err(reported)
    }
}
