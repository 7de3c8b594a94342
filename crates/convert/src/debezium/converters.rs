//! Works out how the connector encodes keys, values and headers, from its converters.

use super::cloudevents::CloudEventOptions;
use super::conversion_state::ConversionState;
use super::registry::{RegistryConverterClass, RegistryConverters};
use super::settings::ConnectorOption;

pub(super) struct RecordFormats {
    pub(super) key: KeyFormat,
    pub(super) key_option: String,
    pub(super) payload: PayloadFormat,
    pub(super) payload_option: String,
    pub(super) headers_are_json: bool,
    pub(super) headers_have_schemas: bool,
    pub(super) cloudevents: Option<CloudEventOptions>,
    /// The value converter's option that makes decimals JSON numbers.
    pub(super) numeric_decimals: Option<ConnectorOption>,
    pub(super) header_option: String,
    /// The `fields.null.include` option of the transform that decodes log messages.
    pub(super) messages_keep_nulls: bool,
    pub(super) registry_converters: RegistryConverters,
}

pub(super) enum KeyFormat {
    Text,
    Json { has_schemas: bool },
}

pub(super) enum PayloadFormat {
    /// The value is the payload's own text or bytes, unchanged.
    Text,
    Json {
        has_schemas: bool,
    },
    /// The sink encodes the value by a schema from the registry.
    Encoded,
}

/// How a Kafka Connect converter encodes a string.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Converter {
    Text,
    Json { has_schemas: bool },
    CloudEvents(CloudEventOptions),
    WithRegistry,
    Other,
}

pub(super) fn convert_record_format_options(conversion: &mut ConversionState) -> RecordFormats {
    let numeric_decimals = take_numeric_decimal_option(conversion);
    let mut registry_converters = RegistryConverters::default();
    let (key, key_option) = resolve_converter(conversion, "key", &mut registry_converters);
    let (value, payload_option) = resolve_converter(conversion, "value", &mut registry_converters);
    let (header, header_option) = resolve_converter(conversion, "header", &mut registry_converters);
    let converters = [(key, &key_option), (value, &payload_option), (header, &header_option)];
    let key = match key {
        Converter::Text | Converter::WithRegistry => KeyFormat::Text,
        Converter::Json { has_schemas } => KeyFormat::Json { has_schemas },
        Converter::CloudEvents(_) | Converter::Other => {
            conversion.report_unsupported(
                &key_option,
                "tailpost does not know this converter, and sends the key as the text of its column",
            );
            KeyFormat::Text
        }
    };
    let payload = match value {
        Converter::Text => PayloadFormat::Text,
        Converter::WithRegistry => PayloadFormat::Encoded,
        Converter::Json { has_schemas } => PayloadFormat::Json { has_schemas },
        Converter::CloudEvents(options) => PayloadFormat::Json {
            has_schemas: options.has_schemas,
        },
        Converter::Other => {
            conversion.report_unsupported(
                &payload_option,
                "tailpost does not know this converter, and sends the payload's bytes unchanged. For Confluent's \
                 wire format, set the sink's `encoding`. Let the application write any other format into a binary column",
            );
            PayloadFormat::Text
        }
    };
    let headers_are_json = match header {
        Converter::Text => false,
        Converter::Json { .. } => true,
        Converter::CloudEvents(_) | Converter::WithRegistry | Converter::Other => {
            conversion.report_unsupported(
                &header_option,
                "tailpost does not know this converter, and sends headers as text",
            );
            false
        }
    };
    for (converter, option) in converters {
        if converter == (Converter::Json { has_schemas: true }) {
            conversion.report_behavior_difference(
                option,
                "a column's schema has no default, and is optional unless the column is in the primary key: list other \
                 NOT NULL columns in `not_null_columns`",
            );
        }
    }
    RecordFormats {
        key,
        key_option,
        payload,
        payload_option,
        headers_are_json,
        headers_have_schemas: header == Converter::Json { has_schemas: true },
        cloudevents: match value {
            Converter::CloudEvents(options) => Some(options),
            _ => None,
        },
        numeric_decimals,
        header_option,
        messages_keep_nulls: false,
        registry_converters,
    }
}

fn take_numeric_decimal_option(conversion: &mut ConversionState) -> Option<ConnectorOption> {
    let owner = match (conversion.settings.get("value.converter"), &mut conversion.worker) {
        (None, Some(worker)) => worker,
        _ => &mut conversion.settings,
    };
    let names = ["value.converter.decimal.format", "json.output.decimal.format"];
    let name = names.into_iter().find(|name| {
        owner
            .get(name)
            .is_some_and(|given| given.value_eq_ignore_case("numeric"))
    })?;
    owner.take(name)
}

pub(super) const JSON_CONVERTER: &str = "org.apache.kafka.connect.json.JsonConverter";
/// The option of a binary converter that names its delegate, the converter for all non-binary values.
const DELEGATE: &str = "delegate.converter.type";
/// The prefix of the delegate converter's own options.
const DELEGATES_OWN: &str = "delegate.converter.type.";
/// Kafka's class with the same simple name has no delegate.
const DELEGATING_BYTE_ARRAY: &str = "io.debezium.converters.ByteArrayConverter";
const BINARY_KEY: &str = "the file assumes that the key's column is not binary. A binary key would be sent in Base64, which changes \
     its partition: to keep its bytes, set `key: {from: COLUMN, as: bytes}` in place of all other key settings";

fn resolve_converter(
    conversion: &mut ConversionState,
    of: &str,
    registry: &mut RegistryConverters,
) -> (Converter, String) {
    let name = format!("{of}.converter");
    let (own, sub) = (conversion.take_option(&name), format!("{name}."));
    let mut settings = conversion.settings.take_with_prefix(&sub);
    let cloud = take_confluent_format_option(conversion, of);
    if let (None, Some(given)) = (&own, &cloud)
        && let Some(class) = RegistryConverterClass::from_format_name(&given.value)
    {
        registry.add(of, class, &given.option, settings);
        return (Converter::WithRegistry, given.option.clone());
    }
    let cloud = cloud.map(|given| convert_confluent_format(conversion, of, given));
    let given = match (own, &mut conversion.worker) {
        (Some(given), _) => Some(given),
        (None, Some(worker)) => {
            // A converter that the worker defines also takes its settings from the worker.
            let ignored = std::mem::replace(&mut settings, worker.take_with_prefix(&sub));
            let given = worker.take(&name);
            report_settings_without_converter(conversion, ignored);
            given
        }
        (None, None) => None,
    };
    let Some(given) = given else {
        report_settings_without_converter(conversion, settings);
        return cloud.unwrap_or_else(|| assume_text_converter(conversion, of, &name));
    };
    if of == "value" && simple_class_name(&given) == "CloudEventsConverter" {
        let options = CloudEventOptions::from_settings(conversion, &given.option, &settings);
        return (Converter::CloudEvents(options), given.option);
    }
    // A binary converter passes non-binary values to a delegate converter, which has its own settings.
    let is_of_binary = matches!(simple_class_name(&given), "BinaryDataConverter" | "ByteBufferConverter")
        || given.value == DELEGATING_BYTE_ARRAY;
    let delegate = settings.iter().position(|(name, _)| is_of_binary && name == DELEGATE);
    let delegate = delegate.map(|at| settings.remove(at).1);
    // Assume that the payload is binary, and that keys and headers are not and so use the delegate.
    let used = delegate.as_ref().filter(|_| of != "value").unwrap_or(&given);
    let class = simple_class_name(used);
    let prefix = if delegate.is_some() { DELEGATES_OWN } else { "" };
    if let Some(class) = RegistryConverterClass::from_class_name(&used.value).filter(|_| of != "header") {
        if is_of_binary {
            conversion.report_required_manual_step(&given.option, BINARY_KEY);
        }
        let own = settings
            .into_iter()
            .map(|(name, given)| (name.trim_start_matches(DELEGATES_OWN).to_owned(), given));
        registry.add(of, class, &used.option, own);
        return (Converter::WithRegistry, given.option);
    }
    let setting = |name: &str| {
        let mut settings = settings.iter();
        let named = settings.find(|(known, _)| known.strip_prefix(prefix) == Some(name));
        named.map(|(_, given)| given)
    };
    let converter = match class {
        "StringConverter"
        | "SimpleHeaderConverter"
        | "ByteArrayConverter"
        | "BinaryDataConverter"
        | "ByteBufferConverter" => Converter::Text,
        "JsonConverter" => Converter::Json {
            has_schemas: !setting("schemas.enable").is_some_and(|given| given.value_eq_ignore_case("false")),
        },
        _ => Converter::Other,
    };
    if is_of_binary {
        let delegate = delegate.as_ref();
        report_delegate_converter(conversion, of, &given, delegate, converter);
    }
    if of == "key" && (is_of_binary || class == "ByteArrayConverter") {
        conversion.report_required_manual_step(&given.option, BINARY_KEY);
    }
    if class == "StringConverter" && of == "value" {
        conversion.report_behavior_difference(
            &given.option,
            "for a binary payload, this converter writes the name of a Java object; tailpost sends the payload's \
             bytes",
        );
    }
    if converter != Converter::Other {
        conversion.report_converted(&given.option, path_of_format_setting(of));
    }
    report_converter_settings(conversion, of, converter, &settings, prefix);
    (converter, given.option)
}

/// Only the settings whose names begin with `prefix` are the converter's own.
fn report_converter_settings(
    conversion: &mut ConversionState,
    of: &str,
    converter: Converter,
    settings: &[(String, ConnectorOption)],
    prefix: &str,
) {
    for (name, given) in settings {
        match (converter, name.strip_prefix(prefix).unwrap_or_default()) {
            (Converter::Json { .. }, "schemas.enable") => {
                conversion.report_if_flag_is_guessed(given, true);
                conversion.report_converted(&given.option, path_of_format_setting(of));
            }
            (Converter::Other, _) => conversion.report_unsupported(
                &given.option,
                "this setting belongs to a converter that tailpost does not know: see the entry for that converter",
            ),
            (Converter::Json { .. }, "decimal.format") if of != "value" => conversion.report_behavior_difference(
                &given.option,
                "decimals in keys and headers have the same format as in values: see `column_formats.decimals`",
            ),
            _ if of == "value" && prefix == DELEGATES_OWN => conversion.report_behavior_difference(
                &given.option,
                "this setting matters only if the payload is not binary: see the entry for the delegate",
            ),
            _ => conversion.report_not_needed(&given.option, "tailpost sends payloads unchanged"),
        }
    }
}

/// Converter settings have no effect if no converter is named beside them.
fn report_settings_without_converter(conversion: &mut ConversionState, settings: Vec<(String, ConnectorOption)>) {
    for (_, given) in settings {
        conversion.report_not_needed(
            &given.option,
            "this is a setting of a converter, but the configuration does not name that converter",
        );
    }
}

/// Reports on a binary converter and on the delegate that it uses for non-binary values.
fn report_delegate_converter(
    conversion: &mut ConversionState,
    of: &str,
    binary: &ConnectorOption,
    delegate: Option<&ConnectorOption>,
    converter: Converter,
) {
    match (delegate, converter) {
        (Some(delegate), _) if of == "value" => conversion.report_required_manual_step(
            &delegate.option,
            "the file assumes a binary payload, and sends it unchanged. Debezium gives any other payload, such as jsonb \
             or text, to this converter; a JsonConverter quotes it, as `payload_as: json_string` does. If your column is \
             not binary, make this class and its settings the `value.converter`, and convert again",
        ),
        (Some(delegate), Converter::CloudEvents(_) | Converter::Other) => {
            conversion.report_unsupported(
                &delegate.option,
                "tailpost does not know this delegate converter: see the entry for the converter that uses it",
            );
        }
        (Some(delegate), Converter::Json { .. } | Converter::Text | Converter::WithRegistry) => {
            conversion.report_converted(&delegate.option, path_of_format_setting(of));
        }
        (None, _) => conversion.report_behavior_difference(
            &binary.option,
            "without a delegate, this converter fails on payloads that are not binary; tailpost sends all payloads \
             unchanged",
        ),
    }
}

/// Returns a Java class name without its package.
pub(super) fn simple_class_name(given: &ConnectorOption) -> &str {
    given.value.rsplit('.').next().unwrap_or_default()
}

fn path_of_format_setting(of: &str) -> &'static str {
    match of {
        "key" => "spec.processors[].key_as",
        "value" => "spec.processors[].payload_as",
        _ => "spec.processors[].headers_as",
    }
}

/// Reads `output.data.format` or `output.key.format`, which Confluent's managed connectors use instead of converters.
fn take_confluent_format_option(conversion: &mut ConversionState, of: &str) -> Option<ConnectorOption> {
    let name = match of {
        "key" => "output.key.format",
        "value" => "output.data.format",
        _ => return None,
    };
    conversion.take_option(name)
}

fn convert_confluent_format(conversion: &mut ConversionState, of: &str, given: ConnectorOption) -> (Converter, String) {
    let ConnectorOption { option, value } = given;
    let converter = match value.to_ascii_uppercase().as_str() {
        "STRING" | "BYTES" => Converter::Text,
        "JSON" => Converter::Json { has_schemas: false },
        _ => Converter::Other,
    };
    if converter != Converter::Other {
        conversion.report_converted(&option, path_of_format_setting(of));
    }
    (converter, option)
}

/// Assumes a text converter when the connector's file names none and the worker's converter is not known.
fn assume_text_converter(conversion: &mut ConversionState, of: &str, name: &str) -> (Converter, String) {
    if of != "header" {
        conversion.report_unsupported(
            name,
            "the connector leaves this option to the Connect worker, and the file assumes a StringConverter. Debezium's \
             image has a JsonConverter by default, which writes other bytes: convert again with --worker and the \
             worker's properties, environment variables or Compose file",
        );
    }
    (Converter::Text, format!("{name}, assumed"))
}
