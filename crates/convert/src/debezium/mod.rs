//! Converts a Debezium connector's configuration, for Kafka Connect or Debezium Server, into a pipeline file.
//!
//! `input` parses the file into options under their Kafka Connect names, and `server_formats` does so for Debezium
//! Server's formats. `transforms` reads the chain of transforms:
//! event routers become processors (`router`), and the other transforms are reported. `source`, `connection`,
//! `converters`, `registry` and `sink` each consume their options. `known` explains the remaining options that it knows, and the
//! rest are reported as unknown. Finally, `validated` checks the result as `tailpost validate` does, so that an option
//! is never reported as converted if tailpost would reject it.
//!
//! Much depends on whether the connector captures captured tables as well as outboxes (`captured`), because most
//! options affect only the rows of captured tables.
//!
//! The meaning of each option comes from Debezium's documentation of its connectors and of "Outbox Event Router", and
//! from the observed behavior of version 3.6.

/// Names an option that the connector leaves unset. `output_validation` takes the mark off again.
macro_rules! by_default {
    ($option:literal) => {
        concat!($option, ", by default")
    };
}

mod capture_lists;
mod cloudevents;
mod column_formats;
mod connection;
mod conversion_state;
mod converters;
mod expressions;
mod heartbeat;
mod input;
mod java_regex;
mod mongodb;
mod name_patterns;
mod output_validation;
mod queues;
mod registry;
mod remaining_options;
mod server_formats;
mod settings;
mod sink;
mod source;
mod transforms;
mod worker;

pub(crate) use input::InputError;
use thiserror::Error;

use self::capture_lists::ConnectorCaptureLists;
use self::conversion_state::ConversionState;
use self::input::{ConnectorInput, Platform};
use self::settings::ConnectorOption;
use self::source::SourceSelection;
use self::transforms::Transform;
use self::transforms::router::RoutedOutboxes;
use self::worker::ConnectWorker;
use super::Conversion;
use super::report::{ConversionReport, OptionOutcome};
use tailpost_config::yaml_writer::{YamlMapping, YamlNode};

/// The comment at the top of every generated pipeline file.
const HEAD: &str = "# Converted from a Debezium connector by `tailpost convert`. The comment on a line names the option that it \
     comes from.\n";
const DECODER: &str = "io.debezium.connector.postgresql.transforms.DecodeLogicalDecodingMessageContent";

/// The configuration texts of the Debezium connector to convert.
#[derive(Debug, Clone, Copy)]
pub struct Connector<'t> {
    /// The connector's configuration as JSON, properties or YAML.
    pub text: &'t str,
    /// The properties or variables of the Kafka Connect worker that runs the connector. They supply the converters and
    /// the Kafka settings.
    pub worker: Option<&'t str>,
}

/// The reason why a connector's configuration cannot be converted.
#[derive(Debug, Error)]
pub enum ConvertError {
    #[error(transparent)]
    Input(#[from] InputError),
    #[error("cannot read the worker's properties")]
    Worker(#[source] InputError),
    #[error("the input has no `connector.class`: expected the configuration of one connector")]
    NoClass,
    #[error(
        "cannot convert the connector class `{class}`: tailpost reads PostgreSQL, MySQL, MariaDB and MongoDB; expected \
         Debezium's PostgresConnector, MySqlConnector, MariaDbConnector or MongoDbConnector"
    )]
    OtherClass { class: String },
    #[error(
        "the connector has no event router: expected a transform of type io.debezium.transforms.outbox.EventRouter or \
         MongoEventRouter. If it only publishes changes of non-outbox tables, write a pipeline file with `tables` by hand"
    )]
    NoRouter,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ConnectorDatabase {
    Postgres,
    Mysql,
    Mariadb,
    Mongodb,
}

impl ConnectorDatabase {
    fn from_connector_class(class: &str) -> Option<Self> {
        match class.rsplit('.').next()? {
            "PostgresConnector" | "PostgresCdcSource" | "PostgresCdcSourceV2" => Some(Self::Postgres),
            "MySqlConnector" | "MySqlCdcSource" | "MySqlCdcSourceV2" => Some(Self::Mysql),
            "MariaDbConnector" | "MariaDbCdcSource" => Some(Self::Mariadb),
            "MongoDbConnector" => Some(Self::Mongodb),
            _ => None,
        }
    }

    fn source_type(self) -> &'static str {
        match self {
            Self::Postgres => "postgres",
            Self::Mysql => "mysql",
            Self::Mariadb => "mariadb",
            Self::Mongodb => "mongodb",
        }
    }
}

/// Converts a connector's configuration into a pipeline file.
///
/// # Errors
/// Fails if the text is not a connector's configuration, or the connector is of an unsupported class or has no event
/// router.
pub fn convert(connector: Connector<'_>) -> Result<Conversion, ConvertError> {
    let ConnectorInput {
        platform,
        settings,
        strimzi_cluster,
    } = input::parse_connector(connector.text)?;
    let worker = match (connector.worker, strimzi_cluster.as_deref()) {
        (Some(text), cluster) => Some(ConnectWorker::parse(text, cluster)),
        (None, Some(cluster)) => Some(ConnectWorker::find_beside_connector(connector.text, cluster)),
        (None, None) => None,
    };
    let mut conversion = ConversionState {
        platform,
        settings,
        worker: None,
        report: ConversionReport::default(),
        has_ordinary: false,
        has_placed: false,
        skips_updates: false,
        tables: Vec::new(),
    };
    for given in conversion.settings.take_options_with_empty_value() {
        conversion.report_not_needed(&given.option, "the option is empty");
    }
    if platform == Platform::Server {
        server_formats::translate_formats_to_converters(&mut conversion);
    }
    if let Some(worker) = worker.transpose().map_err(ConvertError::Worker)? {
        worker.add_to_conversion(&mut conversion);
    }
    let class = conversion.take_option("connector.class").ok_or(ConvertError::NoClass)?;
    let database = ConnectorDatabase::from_connector_class(&class.value).ok_or_else(|| ConvertError::OtherClass {
        class: class.value.clone(),
    })?;
    conversion.report_converted(&class.option, "spec.source.type");
    if database == ConnectorDatabase::Mongodb {
        conversion.settings.rename_options(mongodb::name_in_other_connectors);
    }
    capture_lists::discard_ignored_lists(&mut conversion, database);
    let chain = transforms::take_and_parse_transforms(&mut conversion);
    let pipeline = build_pipeline(&mut conversion, database, chain)?;
    remaining_options::report_remaining_options(&mut conversion);
    let pipeline = format!("{HEAD}{}", pipeline.to_text());
    output_validation::report_violations(&mut conversion.report, &pipeline);
    Ok(Conversion {
        pipeline,
        report: conversion.report,
    })
}

/// Builds the sections of the pipeline file. Each section consumes the connector options that belong to it.
fn build_pipeline(
    conversion: &mut ConversionState,
    database: ConnectorDatabase,
    chain: Vec<Transform>,
) -> Result<YamlMapping, ConvertError> {
    let prefix = TopicPrefix::take_from_options(conversion);
    let metadata = build_metadata(conversion, &prefix);
    let TransformChain {
        routers,
        decoder,
        tracer,
        record_edits,
        others,
    } = TransformChain::from_transforms(chain);
    if routers.is_empty() {
        return Err(ConvertError::NoRouter);
    }
    conversion.has_placed = routers.iter().any(Transform::has_additional_columns);
    let mut formats = converters::convert_record_format_options(conversion);
    let decodes = decoder.is_some();
    if let Some(decoder) = decoder {
        formats.messages_keep_nulls = convert_message_decoder(conversion, decoder);
    }
    let trace = tracer.map(|tracer| transforms::other_transforms::convert_tracing_transform(conversion, tracer));
    let captured = ConnectorCaptureLists::take_from_options(conversion, database, decodes);
    let takes_all = routers.iter().any(|router| router.predicate.is_none());
    let shares: Vec<RouterAssignment> = routers
        .into_iter()
        .flat_map(|router| assign_outboxes_to_router(conversion, &captured, &prefix, decodes, router))
        .collect();
    let chosen = split_outboxes_and_tables(conversion, database, &captured, &shares, takes_all);
    conversion.has_ordinary = !chosen.ordinary.is_empty();
    conversion.tables = [&chosen.outboxes[..], &chosen.ordinary].concat();
    let has_outbox_tables = !chosen.outboxes.is_empty();
    let id = (
        conversion.value_in_pipeline_syntax(&prefix.given),
        prefix.given.option.clone(),
    );
    let (mut source, skips_rows) = source::build_source(conversion, database, id, &captured, chosen);
    if let (ConnectorDatabase::Mongodb, Some(config)) = (database, source.mapping_for_key_mut("config")) {
        mongodb::set_document_format(conversion, config, shares.iter().map(|share| &share.router));
    }
    let column_formats = column_formats::convert_column_format_options(conversion, formats.numeric_decimals.as_ref());
    let table_prefix = format!("{}{}", prefix.given.value, captured.delimiter);
    let is_only = shares.len() == 1;
    let mut processors: Vec<YamlMapping> =
        transforms::other_transforms::convert_skipped_operations(conversion, has_outbox_tables)
            .into_iter()
            .collect();
    for mut share in shares {
        let outboxes = RoutedOutboxes {
            database,
            are_messages: share.are_messages,
            chosen: (!is_only).then_some(share.patterns.as_slice()),
            formats: &formats,
            trace: trace.as_ref(),
            column_formats: &column_formats,
            record_edits: &record_edits,
            table_prefix: &table_prefix,
        };
        processors.push(transforms::router::build_outbox_processor(
            conversion,
            &mut share.router,
            &outboxes,
        ));
        transforms::other_transforms::report_predicate_and_unknown_options(conversion, share.router);
    }
    report_other_transforms(conversion, others, formats.cloudevents.is_some());
    let ordinary = conversion.has_ordinary.then_some((&prefix.given, database));
    let mut sink = match queues::build_queue_sink(conversion, &mut processors, ordinary) {
        Some(queue) => queue,
        None => sink::build_kafka_sink(conversion, ordinary),
    };
    let registry = sink.mapping_for_key_mut("config").and_then(|config| {
        formats
            .registry_converters
            .set_encodings_and_build_registry(conversion, &processors, config)
    });
    report_error_and_context_header_options(conversion);
    let mut spec = YamlMapping::default();
    spec.set("source", YamlNode::Mapping(source), "");
    if let Some(option) = skips_rows {
        spec.set("existing_rows", YamlNode::text("skip"), option);
    }
    spec.set("processors", YamlNode::List(processors), "");
    if let Some(registry) = registry {
        spec.set("schema_registry", YamlNode::Mapping(registry), "");
    }
    spec.set("sinks", YamlNode::List(vec![sink]), "");
    let mut root = YamlMapping::default();
    root.set("apiVersion", YamlNode::text("tailpost/v1"), "");
    root.set("kind", YamlNode::text("Pipeline"), "");
    root.set("metadata", YamlNode::Mapping(metadata), "");
    root.set("spec", YamlNode::Mapping(spec), "");
    Ok(root)
}

fn report_other_transforms(conversion: &mut ConversionState, others: Vec<Transform>, writes_cloudevents: bool) {
    for other in others {
        if writes_cloudevents && cloudevents::only_copies_metadata_to_headers(&other) {
            let text = "tailpost writes CloudEvents without these headers, and does not send them";
            transforms::other_transforms::report_outcome_for_transform(
                conversion,
                other,
                OptionOutcome::Different,
                text.to_owned(),
            );
        } else {
            transforms::other_transforms::report_unconverted_transform(conversion, other);
        }
    }
}

/// The connector's topic prefix: the logical server name that its own topics start with.
struct TopicPrefix {
    given: ConnectorOption,
}

impl TopicPrefix {
    fn take_from_options(conversion: &mut ConversionState) -> Self {
        let given = conversion
            .settings
            .take_first_present(&["topic.prefix", "database.server.name"]);
        if let Some(given) = &given {
            conversion.report_converted(&given.option, "spec.source.config.id");
        }
        // `database.server.name` was the name of `topic.prefix` before Debezium 2.
        if let Some(old) = conversion.take_option("database.server.name") {
            conversion.report_not_needed(&old.option, "topic.prefix overrides this option");
        }
        Self {
            given: given.unwrap_or_else(|| ConnectorOption {
                option: by_default!("topic.prefix").to_owned(),
                value: "debezium".to_owned(),
            }),
        }
    }
}

/// Builds the `metadata` section, and names the pipeline after the connector.
fn build_metadata(conversion: &mut ConversionState, prefix: &TopicPrefix) -> YamlMapping {
    let given = conversion.take_option("name").unwrap_or_else(|| prefix.given.clone());
    let (name, option) = (conversion.value_in_pipeline_syntax(&given), given.option);
    let ours = if name.contains("${") {
        name.clone()
    } else {
        sanitize_pipeline_name(&name)
    };
    if ours == name {
        conversion.report_converted(&option, "metadata.name");
    } else {
        conversion.report_behavior_difference(
            &option,
            format!(
                "the pipeline is named `{ours}`, because a pipeline name can have at most 63 characters, and only \
                 a-z 0-9 . _ -"
            ),
        );
    }
    let mut metadata = YamlMapping::default();
    metadata.set("name", YamlNode::text(ours), option);
    metadata
}

fn sanitize_pipeline_name(name: &str) -> String {
    let allowed = |c: char| match c.to_ascii_lowercase() {
        c if c.is_ascii_alphanumeric() || "._-".contains(c) => c,
        _ => '-',
    };
    let name: String = name.chars().map(allowed).collect();
    let name: String = name.trim_start_matches(['.', '_', '-']).chars().take(63).collect();
    if name.is_empty() { "outbox".to_owned() } else { name }
}

/// A connector's transforms, grouped by their role in the conversion.
#[derive(Default)]
struct TransformChain {
    routers: Vec<Transform>,
    decoder: Option<Transform>,
    /// The transform that creates tracing spans from a row's trace context.
    tracer: Option<Transform>,
    /// The transforms that add a header or rename a topic.
    record_edits: Vec<Transform>,
    others: Vec<Transform>,
}

impl TransformChain {
    fn from_transforms(transforms: Vec<Transform>) -> Self {
        let mut chain = Self::default();
        for transform in transforms {
            match transform.class.as_str() {
                transforms::router::CLASS | mongodb::ROUTER => chain.routers.push(transform),
                DECODER => chain.decoder = Some(transform),
                transforms::other_transforms::TRACER => chain.tracer = Some(transform),
                transforms::record_edits::INSERT_HEADER | transforms::record_edits::REGEX_ROUTER => {
                    chain.record_edits.push(transform);
                }
                _ => chain.others.push(transform),
            }
        }
        chain
    }
}

/// The outboxes of one kind, either log messages or table rows, that one event router handles.
struct RouterAssignment {
    router: Transform,
    are_messages: bool,
    patterns: Vec<String>,
}

fn assign_outboxes_to_router(
    conversion: &mut ConversionState,
    captured: &ConnectorCaptureLists,
    prefix: &TopicPrefix,
    decodes: bool,
    router: Transform,
) -> Vec<RouterAssignment> {
    let mut shares = Vec::new();
    let predicate = router.predicate.as_ref();
    let messages = format!("{}{}message", prefix.given.value, captured.delimiter);
    let takes_messages =
        decodes && predicate.is_none_or(|predicate| predicate.accepts_topic(&messages).unwrap_or(true));
    if takes_messages {
        shares.push(RouterAssignment {
            router: router.clone(),
            are_messages: true,
            patterns: captured.prefixes.clone(),
        });
    }
    if takes_messages && (captured.tables.is_empty() || (captured.is_every_table && predicate.is_none())) {
        if !captured.tables.is_empty() {
            conversion.report_behavior_difference(
                by_default!("table.include.list"),
                "Debezium's event router also handles table rows, but this pipeline reads no tables: list your \
                 outbox tables in `outbox.tables`",
            );
        }
        return shares;
    }
    let tables = captured
        .tables_for_predicate(predicate, &prefix.given.value)
        .unwrap_or_else(|| {
            if let Some(predicate) = predicate {
                conversion.report_unsupported(
                    &predicate.option,
                    format!(
                        "{}: cannot determine which tables this predicate selects, so all tables are assumed; correct \
                     `outbox.tables` and `tables`",
                        predicate.describe_for_report()
                    ),
                );
            }
            captured.tables.clone()
        });
    let is_everything = predicate.is_none() && captured.is_every_table;
    let is_known = !is_everything && !tables.is_empty();
    let is_asked = !is_known && !takes_messages;
    if is_known || is_asked {
        let patterns = if is_asked {
            let what = if is_everything {
                "the connector reads every table, and its configuration does not say which table is the \
                         outbox"
            } else {
                "none of the connector's tables can be written as a pattern, or the predicate matches none \
                         of them"
            };
            let option = router.name_in_this_connector("table.include.list");
            vec![conversion.placeholder_for_missing_value(&option, "OUTBOX_TABLE", what)]
        } else {
            tables
        };
        shares.push(RouterAssignment {
            router,
            are_messages: false,
            patterns,
        });
    }
    shares
}

/// Splits the captured tables into outboxes and captured tables. `takes_all` is true if some router handles every
/// captured table.
fn split_outboxes_and_tables(
    conversion: &mut ConversionState,
    database: ConnectorDatabase,
    captured: &ConnectorCaptureLists,
    shares: &[RouterAssignment],
    takes_all: bool,
) -> SourceSelection {
    let patterns_of = |are_messages: bool| {
        let mut patterns: Vec<String> = Vec::new();
        for share in shares.iter().filter(|share| share.are_messages == are_messages) {
            let new = share.patterns.iter().filter(|pattern| !patterns.contains(pattern));
            let new: Vec<String> = new.cloned().collect();
            patterns.extend(new);
        }
        patterns
    };
    let (outboxes, prefixes) = (patterns_of(false), patterns_of(true));
    let ordinary = if takes_all {
        Vec::new()
    } else {
        captured.non_outbox_tables(&outboxes)
    };
    let option = if captured.tables_option.is_empty() {
        by_default!("table.include.list")
    } else {
        &captured.tables_option
    };
    if captured.is_every_table && !ordinary.is_empty() {
        let own = match database {
            ConnectorDatabase::Postgres | ConnectorDatabase::Mongodb => "",
            ConnectorDatabase::Mysql | ConnectorDatabase::Mariadb => {
                ", which includes the server's own schemas such as `mysql`"
            }
        };
        conversion.report_behavior_difference(
            option,
            format!(
                "Debezium publishes the changes of every table that no event router handles, so `tables` is \
                 `*.*`{own}. If consumers need only a few tables, list those instead"
            ),
        );
    } else if !captured.tables_option.is_empty() && !captured.tables.is_empty() {
        let place = if ordinary.is_empty() {
            "spec.source.config.outbox.tables"
        } else {
            "spec.source.config.outbox.tables and .tables"
        };
        conversion.report_converted(option, place);
    }
    let named: Vec<String> = outboxes.iter().chain(&ordinary).cloned().collect();
    capture_lists::report_case_matching_difference(conversion, option, &named);
    SourceSelection {
        outboxes,
        ordinary,
        prefixes,
    }
}

/// Converts the transform that decodes log messages. Returns whether decoded messages keep their null members.
fn convert_message_decoder(conversion: &mut ConversionState, mut decoder: Transform) -> bool {
    conversion.report_converted(&decoder.option, "spec.source.config.outbox.prefixes");
    conversion.report_behavior_difference(
        &decoder.option,
        "a message that is not a JSON object stops Debezium; tailpost uses the whole message as the payload, and \
         treats it as unroutable if it gets no topic",
    );
    let keeps_nulls = decoder.settings.take("fields.null.include").is_some_and(|given| {
        conversion.report_converted(&given.option, "spec.processors[].drop_null_members");
        given.value_eq_ignore_case("true")
    });
    transforms::other_transforms::report_predicate_and_unknown_options(conversion, decoder);
    keeps_nulls
}

/// Reports on error handling and on Debezium's context headers, which concern every connector.
fn report_error_and_context_header_options(conversion: &mut ConversionState) {
    let tolerance = conversion.take_option("errors.tolerance");
    match tolerance {
        Some(given) if given.value_eq_ignore_case("all") => conversion.report_behavior_difference(
            &given.option,
            "Debezium drops rows that fail, but tailpost halts the pipeline: name a topic for such rows in \
             `spec.dead_letter`, or set `errors: {invalid: skip, unroutable: skip}`",
        ),
        Some(given) => conversion.report_converted(&given.option, "spec.errors, by default: halt"),
        None => {}
    }
    if let Some(given) = conversion.take_option("errors.deadletterqueue.topic.name") {
        conversion.report_unsupported(
            &given.option,
            "this option has no effect in Kafka Connect, where source connectors have no dead letters; in tailpost, \
             set `spec.dead_letter`",
        );
    }
    if conversion.platform == Platform::Connect {
        conversion.report.add(
            OptionOutcome::Different,
            "headers __debezium.context.*",
            "tailpost does not send these headers; their values change with each start of a connector",
        );
    }
}
