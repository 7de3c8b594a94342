//! Reads the options of a Kafka Connect worker from its properties, the variables of its container, or Strimzi's
//! `KafkaConnect`.
//!
//! The images of Debezium and Confluent turn `CONNECT_A_B` into the property `a.b`. But Debezium's image takes the
//! brokers and the two converters only from variables without that prefix, and its converters default to JSON. So do
//! Strimzi's.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_yaml::Value;
use tailpost_config::check_yaml_limits;

use super::conversion_state::{ConversionState, is_variable_name};
use super::converters::JSON_CONVERTER;
use super::input::{InputError, insert_json_options, is_kubernetes_manifest, list_resources, parse_properties};
use super::settings::ConnectorOptions;

const PREFIX: &str = "CONNECT_";
const BROKERS: &str = "BOOTSTRAP_SERVERS";
const CONVERTERS: [&str; 2] = ["KEY_CONVERTER", "VALUE_CONVERTER"];
const UNSEEN_VARIABLES: &str = "the worker gets more variables from `env_file` or `envFrom`, which can change this converter: run \
     `env` in its container, and convert again with that output as --worker";
const UNSEEN_RESOURCE: &str = "the connector leaves this option to its KafkaConnect, and the file assumes Strimzi's default, JSON \
     with a schema: convert again with that resource as --worker";
/// A worker's properties have at least one of these.
const KNOWN: [&str; 4] = [
    "key.converter",
    "value.converter",
    "header.converter",
    "bootstrap.servers",
];

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct ConnectWorker {
    options: ConnectorOptions,
    /// The variables that look like settings of a converter, but have no effect in this image.
    ignored_variables: Vec<String>,
    /// Why the converters are only a guess; `None` if they are known.
    reason_for_guess: Option<&'static str>,
    /// Whether Strimzi sets up TLS or a login for the brokers.
    has_strimzi_security: bool,
}

impl ConnectWorker {
    /// `cluster` chooses among several of Strimzi's resources.
    pub(super) fn parse(text: &str, cluster: Option<&str>) -> Result<Self, InputError> {
        let text = text.trim_start_matches('\u{feff}');
        check_yaml_limits(text).map_err(InputError::Yaml)?;
        let is_manifest = is_kubernetes_manifest(text);
        if is_manifest && let Some(worker) = Self::from_strimzi_resources(text, cluster)? {
            return Ok(worker);
        }
        let containers = list_containers(text);
        let mut workers = Vec::from_iter(containers.iter().filter_map(|container| {
            let image = container.recognise_image(containers.len() == 1)?;
            Some(container.to_worker(image))
        }));
        workers.dedup();
        match workers.pop() {
            Some(worker) if workers.is_empty() => Ok(worker),
            Some(_) => Err(InputError::SeveralWorkers),
            None if is_manifest => Err(InputError::NoWorker),
            None => Self::from_properties(text),
        }
    }

    /// The worker of a `KafkaConnector`, from that connector's own file.
    pub(super) fn find_beside_connector(text: &str, cluster: &str) -> Result<Self, InputError> {
        let found = Self::from_strimzi_resources(text.trim_start_matches('\u{feff}'), Some(cluster))?;
        Ok(found.unwrap_or_else(|| Self {
            options: json_converters(property_name),
            reason_for_guess: Some(UNSEEN_RESOURCE),
            ..Self::default()
        }))
    }

    /// `None` if the text has no `KafkaConnect`.
    fn from_strimzi_resources(text: &str, cluster: Option<&str>) -> Result<Option<Self>, InputError> {
        let resources = list_resources(text, "KafkaConnect")?;
        let is_chosen =
            |resource: &&serde_json::Value| resources.len() == 1 || resource["metadata"]["name"].as_str() == cluster;
        let spec = match Vec::from_iter(resources.iter().filter(is_chosen))[..] {
            [resource] => &resource["spec"],
            _ if resources.is_empty() => return Ok(None),
            _ => return Err(InputError::SeveralWorkers),
        };
        let mut options = json_converters(property_name);
        insert_json_options(&mut options, spec["config"].as_object().cloned().unwrap_or_default())?;
        if let Some(brokers) = spec["bootstrapServers"].as_str() {
            options.insert("bootstrap.servers", "bootstrapServers", brokers);
        }
        if !spec["tracing"].is_null() {
            options.insert("producer.interceptor.classes", "tracing", "TracingProducerInterceptor");
        }
        Ok(Some(Self {
            options,
            has_strimzi_security: !spec["tls"].is_null() || !spec["authentication"].is_null(),
            ..Self::default()
        }))
    }

    fn from_properties(text: &str) -> Result<Self, InputError> {
        let mut worker = Self::default();
        for (name, value) in parse_properties(text)? {
            worker.options.insert(name.clone(), name, &value);
        }
        let is_worker = KNOWN.iter().any(|name| worker.options.get(name).is_some());
        is_worker.then_some(worker).ok_or(InputError::NoWorker)
    }

    /// Also reports the risks of each converter that the connector leaves to the worker.
    pub(super) fn add_to_conversion(self, conversion: &mut ConversionState) {
        for converter in CONVERTERS {
            let option = property_name(converter);
            if conversion.settings.get(&option).is_some() {
                continue;
            }
            for name in self.ignored_variables.iter().filter(|name| name.contains(converter)) {
                conversion.report_required_manual_step(
                    name,
                    "the worker's image ignores this variable, and so does the file: confirm the records' format with \
                     `tailpost verify --follow`",
                );
            }
            if let Some(reason) = self.reason_for_guess {
                conversion.report_unsupported(&option, reason);
            }
        }
        if self.has_strimzi_security {
            conversion.report_required_manual_step(
                "tls, authentication",
                "Strimzi takes the certificates and credentials for the brokers from Secrets: set the sink's `tls` and `auth`",
            );
        }
        conversion.worker = Some(self.options);
    }
}

/// `spell` turns a converter's variable into its name for the report.
fn json_converters(spell: fn(&str) -> String) -> ConnectorOptions {
    let mut options = ConnectorOptions::default();
    for name in CONVERTERS {
        options.insert(
            property_name(name),
            format!(by_default!("{}"), spell(name)),
            JSON_CONVERTER,
        );
    }
    options
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum WorkerImage {
    Debezium,
    Confluent,
}

#[derive(Default)]
struct Container {
    /// Empty if the file does not name the image.
    image: String,
    variables: BTreeMap<String, String>,
    has_unseen_variables: bool,
}

impl Container {
    /// `None` if the container is no worker. Applications also have brokers, so these count only for a single container.
    fn recognise_image(&self, is_single: bool) -> Option<WorkerImage> {
        let has = |name: &str| self.variables.contains_key(name);
        let is_confluent = self.image.contains("confluentinc/");
        // Debezium's image does not start without the first variable, and Confluent's not without the second.
        if self.image.contains("debezium/connect") || has("CONFIG_STORAGE_TOPIC") && !is_confluent {
            Some(WorkerImage::Debezium)
        } else if has("CONNECT_BOOTSTRAP_SERVERS") {
            Some(WorkerImage::Confluent)
        } else if CONVERTERS.into_iter().any(has) || is_single && has(BROKERS) {
            Some(WorkerImage::Debezium)
        } else {
            (has("CONNECT_KEY_CONVERTER") || has("CONNECT_VALUE_CONVERTER")).then_some(WorkerImage::Confluent)
        }
    }

    fn to_worker(&self, image: WorkerImage) -> ConnectWorker {
        let is_debezium = image == WorkerImage::Debezium;
        let mut options = if is_debezium {
            json_converters(str::to_owned)
        } else {
            ConnectorOptions::default()
        };
        let mut ignored = Vec::new();
        for (variable, value) in &self.variables {
            let name = variable.strip_prefix(PREFIX).unwrap_or(variable);
            let property = property_name(name);
            let needs_prefix = !(is_debezium && (name == BROKERS || CONVERTERS.contains(&name)));
            let matters = property.starts_with("producer.") || KNOWN.iter().any(|known| property.starts_with(known));
            if !matters || value.is_empty() && !needs_prefix {
                continue;
            }
            if variable.starts_with(PREFIX) == needs_prefix {
                options.insert(property, variable, value);
            } else {
                ignored.push((variable, property, value));
            }
        }
        ignored.retain(|(_, property, value)| options.get(property).is_none_or(|used| used.value != **value));
        ConnectWorker {
            options,
            ignored_variables: ignored.into_iter().map(|(variable, ..)| variable.clone()).collect(),
            reason_for_guess: self.has_unseen_variables.then_some(UNSEEN_VARIABLES),
            has_strimzi_security: false,
        }
    }
}

/// Confluent's image reads three underscores as a dash, and two as an underscore.
fn property_name(variable: &str) -> String {
    let dotted = variable.to_ascii_lowercase().replace('_', ".");
    dotted.replace("...", "-").replace("..", "_")
}

/// The containers of a Compose file, a Kubernetes manifest or `docker inspect`. Any other text counts as one container
/// with a variable on each line.
fn list_containers(text: &str) -> Vec<Container> {
    let mut containers = Vec::new();
    for document in serde_yaml::Deserializer::from_str(text) {
        let Ok(mut document) = Value::deserialize(document) else {
            break;
        };
        if document.apply_merge().is_ok() {
            collect_containers(document.get("services").unwrap_or(&document), &mut containers);
        }
    }
    if containers.is_empty() {
        containers.push(Container {
            variables: text.lines().filter_map(parse_assignment).collect(),
            ..Container::default()
        });
    }
    containers
}

fn collect_containers(node: &Value, containers: &mut Vec<Container>) {
    let member = |names: &[&str]| names.iter().find_map(|name| node.get(*name));
    let variables = match member(&["environment", "env", "Env"]) {
        Some(Value::Mapping(pairs)) => pairs
            .iter()
            .filter_map(|(name, value)| read_variable(name, value))
            .collect(),
        Some(Value::Sequence(items)) => items.iter().filter_map(read_listed_variable).collect(),
        _ => BTreeMap::new(),
    };
    let has_unseen_variables = member(&["env_file", "envFrom"]).is_some();
    if has_unseen_variables || !variables.is_empty() {
        containers.push(Container {
            image: member(&["image", "Image"])
                .and_then(Value::as_str)
                .unwrap_or_default()
                .to_owned(),
            variables,
            has_unseen_variables,
        });
    }
    let members = node.as_mapping().into_iter().flat_map(|pairs| pairs.values());
    for child in members.chain(node.as_sequence().into_iter().flatten()) {
        collect_containers(child, containers);
    }
}

fn read_listed_variable(item: &Value) -> Option<(String, String)> {
    match item.as_str() {
        Some(text) => parse_assignment(text).or_else(|| read_variable(item, &Value::Null)),
        None => read_variable(item.get("name")?, &item["value"]),
    }
}

/// A variable whose value comes from elsewhere becomes a placeholder.
fn read_variable(name: &Value, value: &Value) -> Option<(String, String)> {
    let name = name.as_str().filter(|name| is_image_variable(name))?;
    let text = match value {
        Value::String(text) => text.clone(),
        Value::Bool(flag) => flag.to_string(),
        Value::Number(number) => number.to_string(),
        _ => format!("${{{name}}}"),
    };
    Some((name.to_owned(), text))
}

/// Reads `NAME=value` or `NAME: value`, also after a word such as `export`, `ENV` or `-e`.
fn parse_assignment(line: &str) -> Option<(String, String)> {
    let line = line.trim().trim_end_matches([' ', '\\']);
    let words = ["export ", "ENV ", "--env ", "-e ", "- "];
    let assignment = words
        .into_iter()
        .find_map(|word| line.strip_prefix(word))
        .unwrap_or(line);
    let (name, value) = strip_quotes_and_comment(assignment).split_once(['=', ':'])?;
    let name = name.trim();
    is_image_variable(name).then(|| (name.to_owned(), strip_quotes_and_comment(value).to_owned()))
}

/// The names of some properties need a dash or a dot, as in `CONNECT_KEY_CONVERTER_APICURIO_REGISTRY_AUTO-REGISTER`.
fn is_image_variable(name: &str) -> bool {
    name.starts_with(PREFIX) || is_variable_name(name)
}

fn strip_quotes_and_comment(text: &str) -> &str {
    let text = text.split(" #").next().unwrap_or_default().trim();
    let inside = |quote: char| text.strip_prefix(quote)?.strip_suffix(quote);
    inside('"').or_else(|| inside('\'')).unwrap_or(text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::debezium::{Connector, convert};

    #[test]
    fn each_form_of_a_workers_variables_gives_the_same_options() {
        for text in [
            "\u{feff}key.converter=K\nkey.converter.schemas.enable=false\n",
            "PATH=/bin\nKEY_CONVERTER=K\nCONNECT_KEY_CONVERTER_SCHEMAS_ENABLE=false\n# KEY_CONVERTER=old\n",
            "export CONNECT_KEY_CONVERTER='K'\r\nexport CONNECT_KEY_CONVERTER_SCHEMAS_ENABLE=false # plain\r\n",
            "docker run \\\n  -e \"KEY_CONVERTER=K\" \\\n  -e CONNECT_KEY_CONVERTER_SCHEMAS_ENABLE=false \\\n  image",
            "CONNECT_KEY_CONVERTER: K\nCONNECT_KEY_CONVERTER_SCHEMAS_ENABLE: \"false\"\n",
            "x-shared: &shared {KEY_CONVERTER: K}\nservices:\n  app: {environment: [BOOTSTRAP_SERVERS=a]}\n  \
             connect: {environment: {<<: *shared, CONNECT_KEY_CONVERTER_SCHEMAS_ENABLE: false}}\n",
            "kind: Service\n---\ncontainers:\n- env:\n  - {name: KEY_CONVERTER, value: K}\n  \
             - {name: CONNECT_KEY_CONVERTER_SCHEMAS_ENABLE, value: 'false'}\n",
            r#"[{"Config": {"Env": ["KEY_CONVERTER=K", "CONNECT_KEY_CONVERTER_SCHEMAS_ENABLE=false"]}}]"#,
        ] {
            let mut options = ConnectWorker::parse(text, None).unwrap().options;
            let values =
                ["key.converter", "key.converter.schemas.enable"].map(|name| options.take(name).unwrap().value);
            assert_eq!(values, ["K", "false"], "{text}");
        }
    }

    #[test]
    fn debeziums_image_defaults_to_json_and_each_risk_about_that_is_a_step() {
        let text = "connector.class=PostgresConnector\nplugin.name=pgoutput\ntransforms=o\n\
                    transforms.o.type=io.debezium.transforms.outbox.EventRouter";
        for (worker, step) in [
            ("BOOTSTRAP_SERVERS=k:1", None),
            (
                "BOOTSTRAP_SERVERS=k:1\nCONNECT_KEY_CONVERTER=StringConverter",
                Some("CONNECT_KEY_CONVERTER"),
            ),
            (
                "BOOTSTRAP_SERVERS=k:1\nKEY_CONVERTER_SCHEMAS_ENABLE=false",
                Some("KEY_CONVERTER_SCHEMAS_ENABLE"),
            ),
        ] {
            let worker = Some(worker);
            let converted = convert(Connector { text, worker }).unwrap();
            assert!(converted.pipeline.contains("key_schema: derived"), "{worker:?}");
            let mut entries = converted.report.entries().iter();
            let first_step = entries.find(|entry| entry.outcome == crate::report::OptionOutcome::BeforeStart);
            assert_eq!(first_step.map(|entry| entry.option.as_str()), step);
        }
    }

    const CONNECTOR: &str = "kind: KafkaConnector\nmetadata: {labels: {strimzi.io/cluster: b}}\nspec: {class: PostgresConnector, \
        config: {plugin.name: pgoutput, database.hostname: h, table.include.list: public.outbox, transforms: o, \
        transforms.o.type: io.debezium.transforms.outbox.EventRouter, value.converter: StringConverter}}\n";

    fn kafka_connect(name: &str, spec: &str) -> String {
        format!("---\nkind: KafkaConnect\nmetadata: {{name: {name}}}\nspec: {{bootstrapServers: '{name}:1', {spec}}}\n")
    }

    #[test]
    fn strimzis_worker_is_read_from_either_file_and_defaults_to_json_with_a_schema() {
        let plain = "config: {key.converter.schemas.enable: false}";
        for (workers, has_schema) in [
            (kafka_connect("b", ""), true),
            (kafka_connect("b", plain), false),
            (kafka_connect("a", plain) + &kafka_connect("b", ""), true),
        ] {
            let both = format!("{CONNECTOR}{workers}");
            for (text, worker) in [(&*both, None), (&both, Some(&*both)), (CONNECTOR, Some(&workers))] {
                let converted = convert(Connector { text, worker }).unwrap();
                let file = &converted.pipeline;
                assert!(converted.report.is_complete(), "{}", converted.report);
                assert!(file.contains("key_as: json") && file.contains("b:1"), "{file}");
                assert_eq!(file.contains("key_schema: derived"), has_schema, "{file}");
            }
        }
    }

    #[test]
    fn a_guessed_converter_leaves_the_file_incomplete() {
        let placeholder = kafka_connect("b", "config: {key.converter.schemas.enable: '${X}'}");
        let unseen = "services: {c: {image: debezium/connect, env_file: more}}";
        for worker in [None, Some(unseen), Some("bootstrap.servers=k:1"), Some(&placeholder)] {
            let report = convert(Connector {
                text: CONNECTOR,
                worker,
            })
            .unwrap()
            .report;
            let is_open = |option| report.needs_manual_work(option);
            assert!(
                is_open("key.converter") || is_open("key.converter.schemas.enable"),
                "{report}"
            );
            assert!(!is_open("value.converter"), "{report}");
        }
    }

    #[test]
    fn a_worker_that_traces_its_producer_gives_the_trace_column() {
        let interceptor =
            "config: {producer.interceptor.classes: io.debezium.tracing.DebeziumTracingProducerInterceptor}";
        for (spec, traces) in [
            ("", false),
            ("tracing: {type: opentelemetry}", true),
            (interceptor, true),
        ] {
            let text = &format!("{CONNECTOR}{}", kafka_connect("b", spec));
            let converted = convert(Connector { text, worker: None }).unwrap();
            assert!(converted.report.is_complete(), "{}", converted.report);
            assert_eq!(
                converted.pipeline.contains("trace: tracingspancontext"),
                traces,
                "{spec}"
            );
        }
    }

    #[test]
    fn a_file_without_a_worker_or_with_different_workers_is_refused() {
        for text in [
            "{\"key.converter\": \"x\"}",
            "PATH=/bin\n",
            "",
            "kind: KafkaConnector\nspec:\n  config:\n    key.converter: K\n",
        ] {
            assert!(
                matches!(ConnectWorker::parse(text, None), Err(InputError::NoWorker)),
                "{text}"
            );
        }
        let two = "a: {environment: [KEY_CONVERTER=one]}\nb: {environment: [KEY_CONVERTER=two]}";
        assert!(matches!(
            ConnectWorker::parse(two, None),
            Err(InputError::SeveralWorkers)
        ));
        assert!(ConnectWorker::parse(&two.replace("two", "one"), None).is_ok());
    }
}
