//! Converts the settings by which Apicurio's converter chooses a schema, and writes its id.

use super::{RegistryConverter, SchemaVersionOptions};
use crate::debezium::conversion_state::ConversionState;
use crate::debezium::converters::simple_class_name;
use tailpost_config::yaml_writer::YamlMapping;

pub(in crate::debezium) const URL: &str = "apicurio.registry.url";

/// Also sets the encoding's subject.
pub(super) fn convert_subject_and_version(
    conversion: &mut ConversionState,
    converter: &mut RegistryConverter,
    encoding: &mut YamlMapping,
) -> SchemaVersionOptions {
    report_wire_format_differences(conversion, converter);
    set_subject(conversion, converter, encoding);
    if let Some(given) = converter.settings.take("apicurio.registry.auto-register.if-exists") {
        conversion.report_not_needed(&given.option, "tailpost registers no schema by default");
    }
    let flags = ["apicurio.registry.auto-register", "apicurio.registry.find-latest"];
    SchemaVersionOptions {
        version: converter.settings.take("apicurio.registry.artifact.version"),
        ..SchemaVersionOptions::from_register_and_latest_flags(conversion, converter, flags, None)
    }
}

fn set_subject(conversion: &mut ConversionState, converter: &mut RegistryConverter, encoding: &mut YamlMapping) {
    let strategy = converter.settings.take("apicurio.registry.artifact-resolver-strategy");
    if let Some(given) = converter.settings.take("apicurio.registry.artifact.artifact-id") {
        let subject = conversion.convert_to_template(&given, |text| text.replace('$', "$$"));
        converter.set_subject(conversion, encoding, &given.option, Some(subject));
        if let Some(strategy) = strategy {
            conversion.report_not_needed(&strategy.option, "the artifact's id overrides this option");
        }
    } else if let Some(given) = strategy {
        let subject = match simple_class_name(&given) {
            "TopicIdStrategy" => Some(format!("${{topic}}-{}", converter.record_part_name())),
            "SimpleTopicIdStrategy" => Some("${topic}".to_owned()),
            "RecordIdStrategy" | "QualifiedRecordIdStrategy" => {
                Some(converter.placeholder_for_record_name(conversion, &given))
            }
            "TopicRecordIdStrategy" => Some(format!(
                "${{topic}}-{}",
                converter.placeholder_for_record_name(conversion, &given)
            )),
            _ => None,
        };
        converter.set_subject(conversion, encoding, &given.option, subject);
    }
}

/// Reports each way in which the converter's bytes differ from Confluent's wire format.
fn report_wire_format_differences(conversion: &mut ConversionState, converter: &mut RegistryConverter) {
    // Only the URL tells the converter's version. The defaults for the id's length and kind changed in version 3.
    let is_version_3 = converter
        .settings
        .get(URL)
        .is_some_and(|url| url.value.contains("/apis/registry/v3"));
    let path = converter.encoding_setting_path();
    let mut take = |name: &str| {
        let given = converter.settings.take(&format!("apicurio.registry.{name}"));
        given.inspect(|given| conversion.report_converted(&given.option, &path))
    };
    let (headers, id_kind, body) = (take("headers.enabled"), take("use-id"), take("avro.encoding"));
    let id_length = take("as-confluent")
        .filter(|given| given.value_eq_ignore_case("true"))
        .or(take("id-handler"));
    let checks: [(_, &[&str], _, _); 4] = [
        (
            headers,
            &["false"],
            false,
            "without `headers.enabled=false`, the converter may put the schema's id into a header",
        ),
        (
            id_length,
            &["true", "Legacy4ByteIdHandler", "Default4ByteIdHandler"],
            is_version_3,
            "without `as-confluent=true`, the converter's id has 8 bytes",
        ),
        (
            id_kind,
            &["contentId"],
            is_version_3,
            "without `use-id=contentId`, the converter writes the global id",
        ),
        (body, &["BINARY"], true, "the converter writes Avro as JSON"),
    ];
    for (given, same_values, is_same_by_default, theirs) in checks {
        match given {
            Some(given)
                if !same_values
                    .iter()
                    .any(|same| same.eq_ignore_ascii_case(simple_class_name(&given))) =>
            {
                conversion.report.remove_converted_entries(&given.option);
                converter.report_non_confluent_wire_format(conversion, &given.option, theirs);
            }
            None if !is_same_by_default => {
                converter.report_non_confluent_wire_format(conversion, &converter.option, theirs);
            }
            _ => {}
        }
    }
}
