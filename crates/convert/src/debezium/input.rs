//! Parses the file formats of a connector's configuration: a Kafka Connect request (JSON, with or without the `config`
//! wrapper), Strimzi's `KafkaConnector` (YAML), properties for a standalone worker, and Debezium Server's
//! application.properties.

use std::io;

use serde::Deserialize;
use serde_json::{Map, Value};
use tailpost_config::check_yaml_limits;
use thiserror::Error;

use super::expressions;
use super::settings::ConnectorOptions;

/// Whether the connector runs in Kafka Connect or in Debezium Server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Platform {
    Connect,
    Server,
}

#[derive(Debug)]
pub(super) struct ConnectorInput {
    pub(super) platform: Platform,
    pub(super) settings: ConnectorOptions,
    /// The name of the connector's `KafkaConnect`, which is empty if the label is missing; `None` outside Strimzi.
    pub(super) strimzi_cluster: Option<String>,
}

/// The reason why a text is not a valid connector configuration.
#[derive(Debug, Error)]
pub enum InputError {
    #[error("the input is empty: expected a connector's JSON, YAML or properties")]
    Empty,
    #[error("line {line} is {what}, which does not belong to a connector's configuration: remove it")]
    ForeignLine { line: usize, what: &'static str },
    #[error("the input is a JSON array: expected one connector, as Kafka Connect returns it for GET /connectors/NAME")]
    Array,
    #[error("cannot parse the input as JSON")]
    Json(#[source] serde_json::Error),
    #[error("cannot parse the input as YAML")]
    Yaml(#[source] serde_yaml::Error),
    #[error("cannot parse the input as Java properties")]
    Properties(#[source] java_properties::PropertiesError),
    #[error(
        "the input is not a connector's JSON: expected an object with the options at the top level or under `config`"
    )]
    NoObject,
    #[error(
        "option `{option}`: its `${{...}}` expressions are nested more than {levels} levels deep, or expand to more \
         than {bytes} bytes: simplify them, and check that no property refers to itself"
    )]
    Expressions {
        option: String,
        levels: usize,
        bytes: usize,
    },
    #[error("option `{option}`: expected text, a number, true or false")]
    NotScalar { option: String },
    #[error(
        "the input lists connectors by name ({names}), as Kafka Connect does for GET /connectors?expand=info: \
         expected one connector, as returned for GET /connectors/NAME"
    )]
    Connectors { names: String },
    #[error("the input has {count} resources of kind KafkaConnector, expected one: convert each resource separately")]
    Resources { count: usize },
    #[error(
        "the file has no worker options: expected the properties of a Kafka Connect worker, with key.converter, \
         value.converter or bootstrap.servers, or its container's variables, such as BOOTSTRAP_SERVERS or \
         CONNECT_KEY_CONVERTER, or Strimzi's KafkaConnect"
    )]
    NoWorker,
    #[error("the file has several workers with different options: expected only the worker that runs this connector")]
    SeveralWorkers,
}

pub(super) const SOURCE: &str = "debezium.source.";
const SINK: &str = "debezium.sink.";

pub(super) fn parse_connector(text: &str) -> Result<ConnectorInput, InputError> {
    let text = text.trim_start_matches('\u{feff}');
    refuse_unexpected_leading_text(text)?;
    if text.trim_start().starts_with('{') {
        return parse_json(text);
    }
    if is_kubernetes_manifest(text) {
        return parse_strimzi_manifest(text);
    }
    let properties = parse_properties(text)?;
    let is_server = properties
        .iter()
        .any(|(name, _)| name.starts_with(SOURCE) || name.starts_with(SINK));
    let mut settings = ConnectorOptions::default();
    for (name, value) in &properties {
        if is_server {
            let value = expressions::expand_property_value(name, value, &properties)?;
            settings.insert(debezium_server_to_connect_name(name), name, &value);
        } else {
            settings.insert(normalize_producer_override_name(name), name, value);
        }
    }
    let platform = if is_server { Platform::Server } else { Platform::Connect };
    Ok(ConnectorInput {
        platform,
        settings,
        strimzi_cluster: None,
    })
}

/// Detects input that starts with something foreign, such as a Markdown fence. Almost any text parses as properties,
/// which would give a misleading error about a missing option.
fn refuse_unexpected_leading_text(text: &str) -> Result<(), InputError> {
    let mut lines = (1..)
        .zip(text.lines().map(str::trim))
        .filter(|(_, line)| !line.is_empty());
    let (line, first) = lines.next().ok_or(InputError::Empty)?;
    let is_comment = ["//", "/*", "#"].iter().any(|mark| first.starts_with(mark));
    let has_class_property =
        || parse_properties(text).is_ok_and(|all| all.iter().any(|(name, _)| name.ends_with("connector.class")));
    let what = if first.starts_with("```") {
        "a Markdown fence"
    } else if has_class_property() {
        return Ok(());
    } else if first.starts_with('[') {
        return Err(InputError::Array);
    } else if is_comment && lines.any(|(_, line)| line.starts_with('{')) && !is_kubernetes_manifest(text) {
        "a comment before JSON"
    } else {
        return Ok(());
    };
    Err(InputError::ForeignLine { line, what })
}

pub(super) fn is_kubernetes_manifest(text: &str) -> bool {
    text.lines().any(|line| line.starts_with("kind:"))
}

pub(super) fn parse_properties(text: &str) -> Result<Vec<(String, String)>, InputError> {
    let mut pairs = Vec::new();
    java_properties::PropertiesIter::new_with_encoding(io::Cursor::new(text), encoding_rs::UTF_8)
        .read_into(|name, value| pairs.push((name, value)))
        .map_err(InputError::Properties)?;
    Ok(pairs)
}

fn parse_json(text: &str) -> Result<ConnectorInput, InputError> {
    match serde_json::from_str(text).map_err(InputError::Json)? {
        Value::Object(object) => parse_connector_object(object),
        _ => Err(InputError::NoObject),
    }
}

fn parse_connector_object(mut object: Map<String, Value>) -> Result<ConnectorInput, InputError> {
    let mut settings = ConnectorOptions::default();
    let config = match object.remove("config") {
        Some(Value::Object(config)) => {
            // Drop the members that Kafka Connect's REST requests and responses have next to `config`.
            for told in ["tasks", "type", "initial_state"] {
                object.remove(told);
            }
            insert_json_options(&mut settings, object)?;
            config
        }
        Some(_) => return Err(InputError::NoObject),
        None if !object.is_empty() && object.values().all(|value| value.get("info").is_some()) => {
            let names: Vec<&str> = object.keys().map(String::as_str).collect();
            return Err(InputError::Connectors {
                names: names.join(", "),
            });
        }
        None => object,
    };
    insert_json_options(&mut settings, config)?;
    Ok(ConnectorInput {
        platform: Platform::Connect,
        settings,
        strimzi_cluster: None,
    })
}

/// Adds the members of a JSON object as options. A null member counts as not set.
pub(super) fn insert_json_options(
    settings: &mut ConnectorOptions,
    options: Map<String, Value>,
) -> Result<(), InputError> {
    for (option, value) in options {
        let text = match value {
            Value::Null => continue,
            Value::String(text) => text,
            Value::Number(number) => number.to_string(),
            Value::Bool(flag) => flag.to_string(),
            Value::Array(_) | Value::Object(_) => return Err(InputError::NotScalar { option }),
        };
        settings.insert(normalize_producer_override_name(&option), option, &text);
    }
    Ok(())
}

pub(super) fn list_resources(text: &str, kind: &str) -> Result<Vec<Value>, InputError> {
    check_yaml_limits(text).map_err(InputError::Yaml)?;
    let documents = serde_yaml::Deserializer::from_str(text).map(Value::deserialize);
    let mut resources: Vec<Value> = documents.collect::<Result<_, _>>().map_err(InputError::Yaml)?;
    resources.retain(|resource| resource["kind"] == kind);
    Ok(resources)
}

fn parse_strimzi_manifest(text: &str) -> Result<ConnectorInput, InputError> {
    let mut connectors = list_resources(text, "KafkaConnector")?;
    let document = match (connectors.pop(), connectors.len()) {
        (Some(document), 0) => document,
        (last, others) => {
            return Err(InputError::Resources {
                count: others + usize::from(last.is_some()),
            });
        }
    };
    let spec = document.get("spec").and_then(Value::as_object);
    let mut options = spec
        .and_then(|spec| spec.get("config")?.as_object())
        .cloned()
        .ok_or(InputError::NoObject)?;
    let name = document.get("metadata").and_then(|metadata| metadata.get("name"));
    let class = spec.and_then(|spec| spec.get("class"));
    for (option, value) in [("name", name), ("connector.class", class)] {
        if let Some(value) = value {
            options.entry(option).or_insert_with(|| value.clone());
        }
    }
    let cluster = document["metadata"]["labels"]["strimzi.io/cluster"].as_str();
    Ok(ConnectorInput {
        strimzi_cluster: Some(cluster.unwrap_or_default().to_owned()),
        ..parse_connector_object(options)?
    })
}

/// Renames `producer.override.*` to `producer.*`, because the connector's option means the same as the worker's.
fn normalize_producer_override_name(option: &str) -> String {
    match option.strip_prefix("producer.override.") {
        Some(property) => format!("producer.{property}"),
        None => option.to_owned(),
    }
}

/// Translates the name of a Debezium Server option to its name in Kafka Connect.
fn debezium_server_to_connect_name(option: &str) -> String {
    if let Some(name) = option.strip_prefix(SOURCE) {
        return name.to_owned();
    }
    let Some(rest) = option.strip_prefix("debezium.") else {
        return option.to_owned();
    };
    match rest.strip_prefix("sink.kafka.producer.") {
        Some(property) => format!("producer.{property}"),
        None => rest.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::debezium::settings::ConnectorOption;

    fn given(option: &str, value: &str) -> Option<ConnectorOption> {
        Some(ConnectorOption {
            option: option.to_owned(),
            value: value.to_owned(),
        })
    }

    #[test]
    fn connector_json_is_read_with_or_without_the_config_wrapper() {
        let options =
            r#"{"slot.name": " orders ", "tasks.max": 1, "x": true, "none": null, "producer.override.acks": "all"}"#;
        let framed = format!(
            r#"{{"name": "c", "config": {options}, "tasks": [], "type": "source", "initial_state": "STOPPED"}}"#
        );
        for text in [options, &framed, &format!("\u{feff}\n {framed}")] {
            let ConnectorInput {
                platform, mut settings, ..
            } = parse_connector(text).unwrap();
            assert_eq!(platform, Platform::Connect);
            assert_eq!(settings.take("slot.name"), given("slot.name", "orders"));
            assert_eq!(settings.take("tasks.max"), given("tasks.max", "1"));
            assert_eq!(settings.take("producer.acks"), given("producer.override.acks", "all"));
            settings.take("name");
            settings.take("x");
            assert_eq!(settings, ConnectorOptions::default());
        }
    }

    #[test]
    fn a_strimzi_kafka_connector_resource_is_read() {
        let text = "apiVersion: kafka.strimzi.io/v1beta2\nkind: KafkaConnector\nmetadata: {name: c}\nspec:\n  class: K\n  \
                    tasksMax: 1\n  config:\n    slot.name: s\n    database.port: 5432\n";
        let mut settings = parse_connector(text).unwrap().settings;
        for (name, value) in [
            ("name", "c"),
            ("connector.class", "K"),
            ("slot.name", "s"),
            ("database.port", "5432"),
        ] {
            assert_eq!(settings.take(name), given(name, value));
        }
    }

    #[test]
    fn kafka_connect_and_debezium_server_properties_files_are_read() {
        let mut settings = parse_connector("# a comment\nname = c\nslot.name:s\\u0031\ntable.include.list=a,\\\n  b\n")
            .unwrap()
            .settings;
        assert_eq!(settings.take("slot.name"), given("slot.name", "s1"));
        assert_eq!(settings.take("table.include.list"), given("table.include.list", "a,b"));
        let text = "debezium.source.slot.name=s\ndebezium.sink.type=kafka\ndebezium.sink.kafka.producer.acks=all\n\
                    debezium.transforms=outbox\nquarkus.log.level=INFO\n";
        let ConnectorInput {
            platform, mut settings, ..
        } = parse_connector(text).unwrap();
        assert_eq!(platform, Platform::Server);
        assert_eq!(settings.take("slot.name"), given("debezium.source.slot.name", "s"));
        assert_eq!(settings.take("sink.type"), given("debezium.sink.type", "kafka"));
        let acks = given("debezium.sink.kafka.producer.acks", "all");
        assert_eq!(settings.take("producer.acks"), acks);
        assert_eq!(settings.take("transforms"), given("debezium.transforms", "outbox"));
        assert_eq!(settings.take("quarkus.log.level"), given("quarkus.log.level", "INFO"));
    }

    #[test]
    fn input_that_is_not_a_connector_config_is_refused() {
        let wrong = |text| parse_connector(text).err().map(|error| error.to_string());
        assert!(wrong("{").is_some_and(|error| error.contains("JSON")));
        let list = wrong(r#"{"transforms": ["a"]}"#);
        assert!(list.is_some_and(|error| error.contains("`transforms`")));
        assert!(wrong(r#"{"config": 1}"#).is_some_and(|error| error.contains("`config`")));
        assert!(wrong("kind: KafkaConnector\nspec: {}\n").is_some());
        let two = wrong("kind: KafkaConnector\n---\nkind: KafkaConnector\n");
        assert!(two.is_some_and(|error| error.starts_with("the input has 2 resources")));
        let expanded = wrong(r#"{"a": {"info": {}}, "b": {"info": {}}}"#);
        assert!(expanded.is_some_and(|error| error.contains("(a, b)") && error.contains("/connectors/NAME")));
    }

    #[test]
    fn yaml_beyond_the_limits_of_a_pipeline_file_is_refused() {
        let aliases = format!("{{a: &t {}, b: [{}]}}", "x".repeat(10_000), "*t,".repeat(1000));
        for (spec, limit) in [("[".repeat(2000), "1,000 levels"), (aliases, "4 MiB of text")] {
            let text = format!("kind: KafkaTopic\n---\nkind: KafkaConnector\nspec: {spec}");
            for error in [
                format!("{:?}", parse_connector(&text).err()),
                format!("{:?}", super::super::worker::ConnectWorker::parse(&text, None).err()),
                format!("{:?}", crate::describe_differences("{}", &text).err()),
            ] {
                assert!(error.contains(limit), "{error}");
            }
        }
    }

    #[test]
    fn a_strimzi_connector_is_found_in_multi_document_yaml() {
        let text = "kind: KafkaTopic\n---\nkind: KafkaConnector\nspec: {class: K, config: {slot.name: s}}\n";
        assert_eq!(
            parse_connector(text).unwrap().settings.take("slot.name"),
            given("slot.name", "s")
        );
    }
}
