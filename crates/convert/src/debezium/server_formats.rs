//! Translates Debezium Server's formats into Kafka Connect's converters, as the server does for its engine.
//!
//! A format such as `debezium.format.value` selects the class, unless the setting `class` names another. The settings come from
//! these prefixes, of which the later ones win: `debezium.source.converter.`, `debezium.source.value.converter.`,
//! `debezium.format.` and `debezium.format.value.`. From version 3.7 on, the second prefix wins over all others.

use std::collections::BTreeMap;

use super::conversion_state::ConversionState;
use super::converters::JSON_CONVERTER;
use super::input::SOURCE;
use super::registry::{RegistryConverterClass, apicurio};
use super::settings::ConnectorOption;

pub(super) fn translate_formats_to_converters(conversion: &mut ConversionState) {
    let parts = ["key", "value", "header"].map(|of| {
        let format = conversion.take_option(&format!("format.{of}"));
        (
            of,
            format,
            conversion.settings.take_with_prefix(&format!("format.{of}.")),
        )
    });
    let shared_by_formats = conversion.settings.take_with_prefix("format.");
    let shared_by_engine = take_engine_settings(conversion, "converter.");
    for (of, format, own) in parts {
        let name = format!("{of}.converter");
        if let Some(given) = conversion.take_option(&name) {
            let why = format!("Debezium Server takes the converter from debezium.format.{of}");
            conversion.report_not_needed(&given.option, &why);
        }
        let of_engine = take_engine_settings(conversion, &format!("{name}."));
        let layers = [&shared_by_engine, &of_engine, &shared_by_formats, &own];
        let mut settings = BTreeMap::from_iter(layers.into_iter().flatten().cloned());
        report_overridden_settings(conversion, &of_engine, &settings);
        let class = choose_class(conversion, of, format, &mut settings);
        // The value's converter reports each shared setting. The other two get only those that they use.
        let takes_all = of == "value" || of == "key" && RegistryConverterClass::from_class_name(&class.value).is_some();
        for (setting, given) in settings {
            let is_own = of_engine.iter().chain(&own).any(|(_, own)| *own == given);
            if takes_all || is_own || class.value == JSON_CONVERTER && setting == "schemas.enable" {
                conversion
                    .settings
                    .insert(format!("{name}.{setting}"), given.option, &given.value);
            }
        }
        conversion.settings.insert(name, class.option, &class.value);
    }
}

/// An option reaches the engine only if it is written with the source's prefix.
fn take_engine_settings(conversion: &mut ConversionState, prefix: &str) -> Vec<(String, ConnectorOption)> {
    let mut settings = conversion.settings.take_with_prefix(prefix);
    for (_, given) in settings.extract_if(.., |(_, given)| !given.option.starts_with(SOURCE)) {
        conversion.report_unknown(&given.option);
    }
    settings
}

fn report_overridden_settings(
    conversion: &mut ConversionState,
    of_engine: &[(String, ConnectorOption)],
    settings: &BTreeMap<String, ConnectorOption>,
) {
    for (name, given) in of_engine {
        let Some(winner) = settings.get(name).filter(|winner| *winner != given) else {
            continue;
        };
        let other = &winner.option;
        if winner.value_eq_ignore_case(&given.value) {
            conversion.report_not_needed(&given.option, &format!("{other} has the same value"));
        } else {
            let remedy = format!(
                "the file follows {other}, as Debezium Server does before version 3.7: remove the option that your \
                 server ignores, and convert again"
            );
            conversion.report_unsupported(&given.option, remedy);
        }
    }
}

/// Takes the setting `class` out. An unknown format stays as it is, and so counts as an unknown class.
fn choose_class(
    conversion: &mut ConversionState,
    of: &str,
    format: Option<ConnectorOption>,
    settings: &mut BTreeMap<String, ConnectorOption>,
) -> ConnectorOption {
    if let Some(class) = settings.remove("class") {
        if let Some(format) = format {
            conversion.report_not_needed(&format.option, &format!("{} names the converter", class.option));
        }
        return class;
    }
    let (option, format) = match format {
        Some(given) => (given.option, given.value.to_ascii_lowercase()),
        None => (format!(by_default!("debezium.format.{}"), of), "json".to_owned()),
    };
    let uses_apicurio = of != "header" && settings.contains_key(apicurio::URL);
    let class = match &*format {
        "json" | "jsonbytearray" if uses_apicurio => "io.apicurio.registry.utils.converter.ExtJsonConverter",
        "json" | "jsonbytearray" => JSON_CONVERTER,
        "avro" if uses_apicurio => "io.apicurio.registry.utils.converter.AvroConverter",
        "avro" => "io.confluent.connect.avro.AvroConverter",
        "protobuf" => "io.confluent.connect.protobuf.ProtobufConverter",
        "cloudevents" => "io.debezium.converters.CloudEventsConverter",
        "binary" => "io.debezium.converters.BinaryDataConverter",
        "simplestring" => "org.apache.kafka.connect.storage.StringConverter",
        unknown => unknown,
    };
    let value = class.to_owned();
    ConnectorOption { option, value }
}

#[cfg(test)]
mod tests {
    use crate::debezium::{Connector, convert};

    #[test]
    fn each_prefix_of_a_converter_setting_has_the_rank_that_the_server_gives_it() {
        let connector = "sink.type=kafka source.connector.class=PostgresConnector source.plugin.name=pgoutput \
                         source.database.hostname=h source.table.include.list=public.outbox format.key=simplestring \
                         transforms=o transforms.o.type=io.debezium.transforms.outbox.EventRouter";
        // `None` stands for an incomplete file.
        for (options, has_schema) in [
            ("", Some(true)),
            ("source.value.converter.schemas.enable=false", Some(false)),
            ("source.converter.schemas.enable=false", Some(false)),
            (
                "source.converter.schemas.enable=false format.schemas.enable=true",
                Some(true),
            ),
            (
                "format.schemas.enable=true format.value.schemas.enable=false",
                Some(false),
            ),
            (
                "source.value.converter.schemas.enable=false format.schemas.enable=false",
                Some(false),
            ),
            ("source.value.converter=StringConverter", Some(true)),
            ("format.value.class=StringConverter", Some(false)),
            (
                "source.value.converter.schemas.enable=false format.schemas.enable=true",
                None,
            ),
            ("value.converter.schemas.enable=false", None),
            ("format.value.apicurio.registry.url=http://r", None),
        ] {
            let lines = connector.split_whitespace().chain(options.split_whitespace());
            let text = &String::from_iter(lines.map(|line| format!("debezium.{line}\n")));
            let converted = convert(Connector { text, worker: None }).unwrap();
            let found = converted.pipeline.contains("payload_schema: derived");
            let found = converted.report.is_complete().then_some(found);
            assert_eq!(
                found, has_schema,
                "{options}\n{}{}",
                converted.pipeline, converted.report
            );
        }
    }
}
