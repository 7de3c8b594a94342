//! Converts Confluent's and Apicurio's converters into `spec.schema_registry` and the sink's encodings.
//!
//! A converter derives its schema from the column's type, or from each payload. Neither is in the connector's file. So
//! the pipeline uses the schemas that the connector has registered, and thereby writes the same ids.

pub(super) mod apicurio;
mod confluent;
mod login;

use tailpost_config::SchemaFormat;

use super::conversion_state::ConversionState;
use super::settings::{ConnectorOption, ConnectorOptions};
use super::sink::PATH;
use tailpost_config::yaml_writer::{YamlMapping, YamlNode};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ConverterVendor {
    Confluent,
    Apicurio,
}

/// A converter that uses a schema registry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RegistryConverterClass {
    vendor: ConverterVendor,
    format: SchemaFormat,
}

impl RegistryConverterClass {
    /// The package counts, because converters with other wire formats have the same simple names.
    pub(super) fn from_class_name(class: &str) -> Option<Self> {
        let (vendor, format) = match class {
            "io.confluent.connect.avro.AvroConverter" => (ConverterVendor::Confluent, SchemaFormat::Avro),
            "io.confluent.connect.protobuf.ProtobufConverter" => (ConverterVendor::Confluent, SchemaFormat::Protobuf),
            "io.confluent.connect.json.JsonSchemaConverter" => (ConverterVendor::Confluent, SchemaFormat::JsonSchema),
            "io.apicurio.registry.utils.converter.AvroConverter" => (ConverterVendor::Apicurio, SchemaFormat::Avro),
            _ => return None,
        };
        Some(Self { vendor, format })
    }

    /// Reads a format of Confluent's managed connectors.
    pub(super) fn from_format_name(name: &str) -> Option<Self> {
        let format = match name.to_ascii_lowercase().as_str() {
            "avro" => SchemaFormat::Avro,
            "protobuf" => SchemaFormat::Protobuf,
            "json_sr" => SchemaFormat::JsonSchema,
            _ => return None,
        };
        let vendor = ConverterVendor::Confluent;
        Some(Self { vendor, format })
    }
}

/// The converter of the keys or of the values, with its unhandled settings.
struct RegistryConverter {
    class: RegistryConverterClass,
    is_for_keys: bool,
    /// The option that names the converter.
    option: String,
    settings: ConnectorOptions,
}

/// The connector's converters that use a registry.
#[derive(Default)]
pub(super) struct RegistryConverters {
    key: Option<RegistryConverter>,
    value: Option<RegistryConverter>,
}

impl RegistryConverters {
    /// `of` is `key` or `value`. Of two settings with one name, the later one counts.
    pub(super) fn add(
        &mut self,
        of: &str,
        class: RegistryConverterClass,
        option: &str,
        settings: impl IntoIterator<Item = (String, ConnectorOption)>,
    ) {
        let mut converter = RegistryConverter {
            class,
            is_for_keys: of == "key",
            option: option.to_owned(),
            settings: ConnectorOptions::default(),
        };
        for (name, given) in settings {
            // Confluent's client reads its settings with and without this prefix.
            let name = name.strip_prefix("schema.registry.").unwrap_or(&name);
            converter.settings.insert(name, given.option, &given.value);
        }
        if converter.is_for_keys {
            self.key = Some(converter);
        } else {
            self.value = Some(converter);
        }
    }

    /// Adds the encodings to the sink's `config`. Returns `spec.schema_registry`; `None` if no converter needs it.
    pub(super) fn set_encodings_and_build_registry(
        self,
        conversion: &mut ConversionState,
        processors: &[YamlMapping],
        sink_config: &mut YamlMapping,
    ) -> Option<YamlMapping> {
        let mut converters = Vec::from_iter(self.value.into_iter().chain(self.key));
        for converter in &mut converters {
            let encoding = YamlNode::Mapping(converter.build_encoding(conversion, processors));
            conversion.set_key_and_report_converted(
                sink_config,
                PATH,
                converter.encoding_setting_name(),
                encoding,
                &converter.option,
            );
        }
        let registry = login::build_schema_registry_yaml(conversion, &mut converters);
        converters
            .into_iter()
            .for_each(|converter| converter.report_remaining_settings(conversion));
        registry
    }
}

/// Settings without an effect on the pipeline, by the beginnings of their names.
const NOT_NEEDED: [(&[&str], &str); 3] = [
    (
        &[
            "schemas.enable",
            "connect.meta.data",
            "enhanced.",
            "normalize.schemas",
            "latest.compatibility.strict",
            "id.compatibility.strict",
            "optional.for.",
            "wrapper.for.",
            "object.additional.properties",
            "use.optional.for.nonrequired",
            "reference.subject.name.strategy",
            "apicurio.registry.dereference-schema",
        ],
        "tailpost derives no schema, and uses the registered one",
    ),
    (
        &[
            "schemas.cache.",
            "max.schemas.per.subject",
            "latest.cache.",
            "max.retries",
            "retries.",
            "apicurio.registry.check-period-ms",
            "apicurio.registry.retry-",
        ],
        "tailpost caches schemas, and retries until the registry answers",
    ),
    (
        &["json.fail.invalid.schema"],
        "tailpost always refuses an event that does not fit its schema",
    ),
];

impl RegistryConverter {
    fn record_part_name(&self) -> &'static str {
        if self.is_for_keys { "key" } else { "value" }
    }

    fn encoding_setting_name(&self) -> &'static str {
        if self.is_for_keys { "key_encoding" } else { "encoding" }
    }

    fn encoding_setting_path(&self) -> String {
        format!("{PATH}.{}", self.encoding_setting_name())
    }

    fn build_encoding(&mut self, conversion: &mut ConversionState, processors: &[YamlMapping]) -> YamlMapping {
        let mut encoding = YamlMapping::default();
        let format = match self.class.format {
            SchemaFormat::Avro => "avro",
            SchemaFormat::Protobuf => "protobuf",
            SchemaFormat::JsonSchema => "json_schema",
        };
        encoding.set("type", YamlNode::text(format), &self.option);
        let choice = match self.class.vendor {
            ConverterVendor::Confluent => confluent::convert_subject_and_version(conversion, self, &mut encoding),
            ConverterVendor::Apicurio => apicurio::convert_subject_and_version(conversion, self, &mut encoding),
        };
        let is_text = self.is_for_keys || self.are_payloads_text(conversion, processors);
        self.set_schema_version(conversion, &mut encoding, choice, is_text);
        if is_text {
            self.set_encoding_input_to_text(conversion, &mut encoding);
        }
        if conversion.has_ordinary {
            conversion.report_unsupported(
                &self.option,
                "tailpost encodes only outbox events, and sends the changes of non-outbox tables as JSON: keep these \
                 tables in Debezium",
            );
        }
        encoding
    }

    fn are_payloads_text(&self, conversion: &mut ConversionState, processors: &[YamlMapping]) -> bool {
        let outboxes = || {
            processors
                .iter()
                .filter(|processor| processor.string_for_key("type") == Some("outbox"))
        };
        let is_json =
            |outbox: &YamlMapping| matches!(outbox.string_for_key("payload_as"), Some("expanded" | "json_string"));
        let has_json = outboxes().any(is_json);
        if has_json && !outboxes().all(is_json) {
            conversion.report_unsupported(
                &self.option,
                "some event routers send their payload as one string, and others as a record, but a sink has one \
                 `encoding.input`: use one pipeline for each kind",
            );
        }
        !has_json
    }

    fn set_schema_version(
        &self,
        conversion: &mut ConversionState,
        encoding: &mut YamlMapping,
        choice: SchemaVersionOptions,
        is_text: bool,
    ) {
        if let Some(option) = choice.registering_option {
            conversion.report_behavior_difference(
                &option,
                "tailpost registers no schema: register the subject of a new topic before its first event",
            );
        }
        if let Some(given) = choice.version {
            let version = YamlNode::text(conversion.value_in_pipeline_syntax(&given));
            return conversion.set_key_and_report_converted(
                encoding,
                &self.encoding_setting_path(),
                "version",
                version,
                &given.option,
            );
        }
        if self.is_for_keys {
            encoding.set(
                "version",
                YamlNode::number(1),
                "another version moves the keys to other partitions",
            );
            return conversion.report_required_manual_step(
                &self.option,
                "a key's partition depends on its schema's id. If the key's subject has several versions, set \
                 `key_encoding.version` to the version that the connector writes. `tailpost verify --follow` compares \
                 the keys",
            );
        }
        encoding.set("version", YamlNode::text("latest"), "");
        if !is_text && !choice.uses_latest {
            conversion.report_required_manual_step(
                &self.option,
                "Debezium derives a schema from each event, but tailpost uses the subject's latest version, and \
                 refuses an event that does not fit: register a version that fits all events of the topic. \
                 `tailpost check` tries the newest rows",
            );
        }
    }

    fn set_encoding_input_to_text(&self, conversion: &mut ConversionState, encoding: &mut YamlMapping) {
        encoding.set("input", YamlNode::text("text"), "");
        let difference = match self.class.format {
            SchemaFormat::Avro => "",
            SchemaFormat::Protobuf => {
                encoding.set("message", YamlNode::text("google.protobuf.StringValue"), "");
                ". For an integer, set `message` to google.protobuf.Int32Value or Int64Value"
            }
            SchemaFormat::JsonSchema => ". So can a text with control characters or emoji, which Java escapes",
        };
        let text = format!(
            "tailpost encodes the text of the column, so a binary or decimal {} can get other bytes{difference}",
            self.record_part_name()
        );
        conversion.report_behavior_difference(&self.option, text);
    }

    /// A placeholder for the name of the schema's record, which the connector's file does not tell.
    fn placeholder_for_record_name(&self, conversion: &mut ConversionState, strategy: &ConnectorOption) -> String {
        let variable = format!("{}_RECORD_NAME", self.record_part_name().to_ascii_uppercase());
        let step = format!(
            "the subject contains a name that Debezium derives, such as `payload` for an expanded payload: look it \
             up in the registry's subjects, and set {variable} in the environment"
        );
        conversion.report_required_manual_step(&strategy.option, step);
        format!("${{env:{variable}}}")
    }

    /// `subject` is the template for a subject strategy; `None` if the strategy is unknown.
    fn set_subject(
        &self,
        conversion: &mut ConversionState,
        encoding: &mut YamlMapping,
        option: &str,
        subject: Option<String>,
    ) {
        let path = self.encoding_setting_path();
        match subject {
            Some(subject) => {
                conversion.set_key_and_report_converted(encoding, &path, "subject", YamlNode::text(subject), option);
            }
            None => conversion.report_unsupported(
                option,
                format!("tailpost does not know this strategy: write its subjects as a template into {path}.subject"),
            ),
        }
    }

    /// `theirs` says how the converter's bytes differ from Confluent's wire format.
    fn report_non_confluent_wire_format(&self, conversion: &mut ConversionState, option: &str, theirs: &str) {
        let of_keys = if self.is_for_keys {
            ". The keys get other bytes, and so other partitions: let the consumers catch up before the switch"
        } else {
            ""
        };
        let text = format!(
            "{theirs}, but tailpost writes the id of Confluent's API in 4 bytes before the binary {}: the consumers \
             must read that format{of_keys}",
            self.record_part_name()
        );
        conversion.report_unsupported(option, text);
    }

    fn report_remaining_settings(mut self, conversion: &mut ConversionState) {
        for (name, given) in self.settings.take_rest() {
            let known = NOT_NEEDED
                .iter()
                .find(|(starts, _)| starts.iter().any(|start| name.starts_with(start)));
            match (known, name.as_str()) {
                (Some((_, why)), _) => conversion.report_not_needed(&given.option, why),
                (None, "scrub.invalid.names") => conversion.report_behavior_difference(
                    &given.option,
                    "tailpost renames no member of a payload, and refuses a member that the schema does not name",
                ),
                (None, _) => conversion.report_unknown(&given.option),
            }
        }
    }
}

/// How a converter chooses among the versions of a subject.
struct SchemaVersionOptions {
    /// The option that lets the converter register schemas; `None` if it registers none.
    registering_option: Option<String>,
    /// Whether the latest version is the team's own, and not one that Debezium has derived.
    uses_latest: bool,
    version: Option<ConnectorOption>,
}

impl SchemaVersionOptions {
    /// Takes the converter's two flags. `registering_by_default` is the option to report if the first flag is absent.
    fn from_register_and_latest_flags(
        conversion: &mut ConversionState,
        converter: &mut RegistryConverter,
        [register_flag, latest_flag]: [&str; 2],
        registering_by_default: Option<String>,
    ) -> Self {
        let registering_option = match converter.settings.take_flag(register_flag) {
            Some((given, true)) => Some(given.option),
            Some((given, false)) => {
                conversion.report_not_needed(&given.option, "tailpost registers no schema by default");
                None
            }
            None => registering_by_default,
        };
        let wants_latest = converter.settings.take_flag(latest_flag).is_some_and(|(given, flag)| {
            let path = format!("{}.version", converter.encoding_setting_path());
            if flag == converter.is_for_keys {
                conversion.report_behavior_difference(
                    &given.option,
                    format!("keys have a fixed version, and values have the latest: see {path}"),
                );
            } else {
                conversion.report_converted(&given.option, &path);
            }
            flag
        });
        Self {
            uses_latest: wants_latest && registering_option.is_none(),
            registering_option,
            version: None,
        }
    }
}
