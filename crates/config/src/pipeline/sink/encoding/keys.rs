//! Reads `encoding` and `key_encoding`, also in DeltaForge's form.

use std::sync::Arc;

use reqwest::Url;
use tailpost_core::record::encoded::RecordPart;

use super::{
    EncodingConfig, EncodingInput, SchemaChoice, SchemaFormat, SchemaRegistration, SinkEncoding, WrittenEncoding,
};
use crate::error::FileProblem;
use crate::error::text::describe_value;
use crate::key::{
    ConfigValueParser, Section, TypeTagKey, TypeTagVariant, boolean, constant_section, integer, is_mapping, is_text,
    keys, keyword_enum, non_empty_text, secret,
};
use crate::pipeline::schema_registry::registry_url_parser;
use crate::pipeline::template::template_with_metadata_parser;
use crate::pipeline::{HttpAuth, SchemaRegistry, define_ignored_deltaforge_key, define_secret_reference_key};
use crate::reader::{ConfigField, ConfigReader, ReadResult};
use crate::syntax::schema_version::SchemaVersion;
use crate::syntax::template::Template;

/// The parts of a record that a type of sink can carry as bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::pipeline::sink) enum EncodableParts {
    KeyAndValue,
    Value,
    Neither,
}

keys! {
    struct SinkEncodingKeys(parts: EncodableParts) {
        value: Option<Arc<EncodingConfig>> = key_or_value_encoding_section(RecordPart::Value, parts),
        key: Option<Arc<EncodingConfig>> = key_or_value_encoding_section(RecordPart::Key, parts),
    }
}

keys! {
    struct EncodingKeys(defaults: PartDefaults) {
        /// The schema's subject; `${topic}` is the record's topic.
        subject: Template = non_empty_template_parser().with_default(defaults.subject),
        /// The schema's version, which must be a number for a key.
        version: SchemaChoice = schema_version_parser().with_default(defaults.version),
        /// The full name of the Protobuf message, or of an Avro union's branch.
        message: Option<Template> = non_empty_template_parser().optional(),
        /// Reads a JSON document, or the whole text as one value.
        input: EncodingInput = keyword_enum([("json", EncodingInput::Json), ("text", EncodingInput::Text)]).with_default(defaults.input),
        /// The schema's text to look up, instead of `version`.
        schema: Option<String> = non_empty_text().optional(),
        /// Registers `schema` if the subject lacks it.
        register: bool = boolean().with_default(false),
        deltaforge: DeltaforgeEncoding = defaults.deltaforge,
    }
}

/// The differences between `encoding` and `key_encoding`.
struct PartDefaults {
    subject: &'static str,
    version: serde_json::Value,
    input: &'static str,
    deltaforge: Section<DeltaforgeEncoding>,
}

keys! {
    #[derive(Clone, Default)]
    struct DeltaforgeEncoding from DeltaforgeKeys {
        /// The schema registry of this sink.
        schema_registry_url: Option<Url> = registry_url_parser().optional().only_in_deltaforge_files(),
        /// The subject is `TOPIC-value`, `deltaforge.Event` or `TOPIC-deltaforge.Event`, unless `subject` is set.
        subject_strategy: Option<&'static str> = keyword_enum([
            ("topic_name", "${topic}-value"),
            ("record_name", "deltaforge.Event"),
            ("topic_record_name", "${topic}-deltaforge.Event"),
        ]).optional().only_in_deltaforge_files(),
        /// The user for the schema registry.
        username: Option<String> = non_empty_text().optional().only_in_deltaforge_files(),
        /// The password for the schema registry.
        password: Option<String> = secret("a password").optional().only_in_deltaforge_files(),
    }
}

impl DeltaforgeEncoding {
    fn into_registry(self) -> Option<Arc<SchemaRegistry>> {
        let password = self.password.unwrap_or_default().into();
        let auth = self.username.map(|username| HttpAuth::Basic { username, password });
        Some(Arc::new(SchemaRegistry::from_url(self.schema_registry_url?, auth)))
    }
}

/// The keys `encoding` and `key_encoding`, which each sink type must declare.
pub(in crate::pipeline::sink) fn encoding_section(parts: EncodableParts) -> Section<SinkEncoding> {
    SinkEncodingKeys::section(parts).and_then(|_, _, keys| {
        Ok(SinkEncoding {
            value: keys.value.value?,
            key: keys.key.value?,
        })
    })
}

fn key_or_value_encoding_section(part: RecordPart, parts: EncodableParts) -> Section<Option<Arc<EncodingConfig>>> {
    let value = define_encoding_type_key(part)
        .into_type_name_parser()
        .or(define_encoding_type_key(part).into_mapping_parser(), is_mapping);
    let key = value.or_empty().named(part.config_key());
    match (part, parts) {
        (_, EncodableParts::Neither) => {
            section_rejecting_encoding(part, "its messages carry only text, so remove the key")
        }
        (RecordPart::Key, EncodableParts::Value) => {
            section_rejecting_encoding(part, "its messages have no binary key, so remove it")
        }
        (RecordPart::Key, _) => Section::from_key(key.only_in_tailpost_files().with_description(
            "[Encodes the keys](../connect/schema-registry.md#keys) of outbox events by a schema from \
             `spec.schema_registry`.",
        )),
        (RecordPart::Value, _) => Section::from_key(key.with_description(
            "[Encodes the values](../connect/schema-registry.md) of outbox events by a schema from \
             `spec.schema_registry`.",
        )),
    }
}

fn section_rejecting_encoding(part: RecordPart, remedy: &'static str) -> Section<Option<Arc<EncodingConfig>>> {
    Section::new(Vec::new(), move |reader, mapping| {
        let Some(field) = mapping
            .whole
            .child(part.config_key())
            .and_then(|_| mapping.take(part.config_key()))
        else {
            return Ok(None);
        };
        let what = format!("`{}` in a sink of type `{}`", part.config_key(), reader.facts.sink_type);
        let remedy = Some(remedy.to_owned());
        Err(reader.report_at_key(&field, FileProblem::NotSupported { what, remedy }))
    })
}

fn define_encoding_type_key(part: RecordPart) -> TypeTagKey<Option<Arc<EncodingConfig>>> {
    TypeTagKey {
        what: "encoding",
        meaning: "The format; `json` encodes nothing.",
        choices: vec![
            TypeTagVariant::new(&["avro"], schema_format_section(part, SchemaFormat::Avro)),
            TypeTagVariant::new(&["protobuf"], schema_format_section(part, SchemaFormat::Protobuf)),
            TypeTagVariant::new(&["json_schema"], schema_format_section(part, SchemaFormat::JsonSchema)),
            TypeTagVariant::new(&["json"], constant_section(None)),
        ],
        unsupported: &[],
        guess: |_| None,
    }
}

fn schema_format_section(part: RecordPart, format: SchemaFormat) -> Section<Option<Arc<EncodingConfig>>> {
    let (subject, version, input) = match part {
        RecordPart::Key => ("${topic}-key", 1.into(), "text"),
        RecordPart::Value => ("${topic}-value", "latest".into(), "json"),
    };
    let deltaforge = match (part, format) {
        (RecordPart::Value, SchemaFormat::Avro) => DeltaforgeKeys::section()
            .map_to_settings()
            .with_validation_only_keys(
                ["unsigned_bigint_mode", "enum_mode", "naive_timestamp_mode"].map(define_ignored_deltaforge_key),
            )
            .with_validation_only_keys([define_secret_reference_key(
                "password_ref",
                "A reference to a secret, instead of `password`.",
            )]),
        _ => constant_section(DeltaforgeEncoding::default()),
    };
    EncodingKeys::section(PartDefaults {
        subject,
        version,
        input,
        deltaforge,
    })
    .with_cross_key_check(move |reader, _, keys| reject_conflicting_settings(reader, keys, part, format))
    .and_then(move |reader, whole, keys| build_encoding(reader, whole, keys, part, format))
}

fn reject_conflicting_settings(
    reader: &mut ConfigReader<'_>,
    keys: &mut EncodingKeys,
    part: RecordPart,
    format: SchemaFormat,
) {
    let has_schema = keys.schema.is_set();
    keys.version
        .reject_if_set_but_not_allowed(!has_schema, reader, "clashes with `schema`: set only one of the two");
    let registers = matches!(keys.register.value, Ok(true));
    keys.register.reject_if_set_but_not_allowed(
        has_schema || !registers,
        reader,
        "needs `schema`, because tailpost infers no schema from events",
    );
    keys.message.reject_if_set_but_not_allowed(
        format != SchemaFormat::JsonSchema,
        reader,
        "has no effect with `json_schema`: remove it",
    );
    let is_fixed = matches!(keys.version.value, Ok(SchemaChoice::Version(SchemaVersion::Number(_))));
    let message = "the schema's id is part of the key, so a new version would move keys to other partitions: write the \
                   number of a version";
    keys.version
        .reject_if_set_but_not_allowed(is_fixed || part == RecordPart::Value, reader, message);
}

/// Gives `None` without a registry. `check_and_prune_encodings` reports that, because it also knows the processors.
fn build_encoding(
    reader: &mut ConfigReader<'_>,
    whole: &ConfigField<'_>,
    keys: EncodingKeys,
    part: RecordPart,
    format: SchemaFormat,
) -> ReadResult<Option<Arc<EncodingConfig>>> {
    let deltaforge = keys.deltaforge.value?;
    let of_strategy = deltaforge.subject_strategy.filter(|_| !keys.subject.is_set());
    let subject = of_strategy
        .and_then(|text| Template::parse(text).ok())
        .unwrap_or(keys.subject.value?);
    let (version, register) = (keys.version.value?, keys.register.value?);
    let schema = keys.schema.value?.map_or(version, |text| SchemaChoice::Text {
        text: text.into(),
        register: if register {
            SchemaRegistration::On
        } else {
            SchemaRegistration::Off
        },
    });
    let (message, input) = (keys.message.value?, keys.input.value?);
    let (of_sink, of_pipeline) = (deltaforge.into_registry(), reader.facts.schema_registry.clone());
    let follows_deltaforge =
        reader.is_deltaforge_file() && format == SchemaFormat::Avro && (of_sink.is_some() || of_pipeline.is_none());
    let config = of_sink.or(of_pipeline).map(|registry| {
        Arc::new(EncodingConfig {
            format,
            registry,
            subject,
            schema,
            message,
            input,
            follows_deltaforge,
        })
    });
    reader.facts.sink.encodings.push(WrittenEncoding {
        at: whole.at.clone(),
        part,
        follows_deltaforge,
    });
    Ok(config)
}

fn non_empty_template_parser() -> ConfigValueParser<Template> {
    template_with_metadata_parser().and_then(|reader, field, template| {
        if template.parts().is_empty() {
            Err(reader.report_unexpected_value(field, "a name", "an empty text".to_owned()))
        } else {
            Ok(template)
        }
    })
}

fn schema_version_parser() -> ConfigValueParser<SchemaChoice> {
    let text = template_with_metadata_parser()
        .with_dummy_value("1")
        .and_then(
            |reader, field, template| match SchemaVersion::parse(&template.render_with_all_fields_as("1")) {
                Some(version) if template.is_constant() => Ok(SchemaChoice::Version(version)),
                Some(_) => Ok(SchemaChoice::VersionOfEvent(template)),
                None => {
                    let expected = format!("{}, or a field such as `${{schema_version}}`", SchemaVersion::EXPECTED);
                    Err(reader.report_unexpected_value(field, expected, describe_value(&field.node.value)))
                }
            },
        );
    let number = integer(1..=i32::MAX.into()).map(|number| SchemaChoice::Version(SchemaVersion::Number(number)));
    number.or(text, is_text)
}
