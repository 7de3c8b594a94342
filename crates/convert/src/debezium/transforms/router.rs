//! Converts the options of Debezium's outbox event router into an outbox processor.

use tailpost_config::{RegexRewrite, Template};

use super::Transform;
use super::column_placements::{
    ColumnPlacements, parse_column_placements, set_additional_columns, set_json_column_format,
};
use super::other_transforms::TRACE_COLUMN;
use super::record_edits::HeaderAndTopicEdits;
use crate::debezium::conversion_state::{ConversionState, is_variable};
use crate::debezium::converters::{KeyFormat, PayloadFormat, RecordFormats};
use crate::debezium::settings::ConnectorOption;
use crate::debezium::{ConnectorDatabase, java_regex};
use tailpost_config::yaml_writer::{YamlMapping, YamlNode};

pub(in crate::debezium) const CLASS: &str = "io.debezium.transforms.outbox.EventRouter";
pub(in crate::debezium) const PROCESSOR: &str = "spec.processors[]";

/// Describes the outbox events that one event router handles.
pub(in crate::debezium) struct RoutedOutboxes<'a> {
    pub(in crate::debezium) database: ConnectorDatabase,
    /// Whether the events are log messages, which a transform decodes before the router.
    pub(in crate::debezium) are_messages: bool,
    /// The patterns of the outboxes that this router handles, or `None` if it handles all outboxes.
    pub(in crate::debezium) chosen: Option<&'a [String]>,
    pub(in crate::debezium) formats: &'a RecordFormats,
    /// The column with a row's trace context, if the connector has a tracing transform.
    pub(in crate::debezium) trace: Option<&'a ConnectorOption>,
    pub(in crate::debezium) column_formats: &'a YamlNode,
    /// The transforms that add a header or rename a topic.
    pub(in crate::debezium) record_edits: &'a [Transform],
    /// The beginning of each topic before the router changes it.
    pub(in crate::debezium) table_prefix: &'a str,
}

/// Builds the outbox processor that is equivalent to an event router.
pub(in crate::debezium) fn build_outbox_processor(
    conversion: &mut ConversionState,
    router: &mut Transform,
    outboxes: &RoutedOutboxes<'_>,
) -> YamlMapping {
    let mut processor = YamlMapping::default();
    processor.set("type", YamlNode::text("outbox"), &router.option);
    conversion.report_converted(&router.option, &format!("{PROCESSOR}.type"));
    if let Some(chosen) = outboxes.chosen {
        let comment = router.predicate.as_ref().map_or("", |predicate| &predicate.option);
        processor.set("tables", YamlNode::Texts(chosen.to_vec()), comment);
    }
    let mut route = build_route(conversion, router);
    let edits =
        HeaderAndTopicEdits::from_transforms(conversion, outboxes.record_edits, router, &route, outboxes.table_prefix);
    if !edits.renames.is_empty() {
        route.set("renames", YamlNode::List(edits.renames), "");
    }
    processor.set("route", YamlNode::Mapping(route), "");
    let mut placements = parse_column_placements(conversion, router);
    let columns = build_column_mapping(conversion, router, outboxes, &mut placements);
    placements.by_column = columns.contains_key("partition") || columns.contains_key("timestamp");
    processor.set("columns", YamlNode::Mapping(columns), "");
    processor.set(
        "header_names",
        YamlNode::Mapping(debezium_header_names()),
        "the same headers as Debezium's event router",
    );
    set_additional_columns(conversion, &mut processor, router, &placements);
    if !edits.fixed_headers.is_empty() {
        processor.set("fixed_headers", YamlNode::Mapping(edits.fixed_headers), "");
    }
    let is_payload_json = matches!(outboxes.formats.payload, PayloadFormat::Json { .. });
    set_json_column_format(&mut processor, &placements, outboxes.database, is_payload_json);
    set_key_payload_header_formats(
        conversion,
        &mut processor,
        router,
        outboxes,
        !placements.members.is_empty(),
    );
    set_row_update_policy(conversion, &mut processor, router, outboxes.are_messages);
    for (name, why) in NOT_NEEDED {
        if let Some(given) = router.settings.take(name) {
            conversion.report_not_needed(&given.option, why);
        }
    }
    processor
}

const NOT_NEEDED: [(&str, &str); 4] = [
    (
        "table.field.event.type",
        "Debezium's event router does not use this option either",
    ),
    (
        "table.field.event.schema.version",
        "tailpost writes no version into a value's schema",
    ),
    (
        "tracing.operation.name",
        "tailpost creates no span for the event router: it passes the row's trace context on unchanged",
    ),
    (
        "tracing.with.context.field.only",
        "tailpost adds trace headers only for rows that have a trace context",
    ),
];

/// Builds the processor's `route`, which derives the topic with a regular expression, as Debezium's router does.
fn build_route(conversion: &mut ConversionState, router: &mut Transform) -> YamlMapping {
    let path = format!("{PROCESSOR}.route");
    let mut route = YamlMapping::default();
    let by = take_router_option(router, "route.by.field", "aggregatetype");
    let column = conversion.value_in_pipeline_syntax(&by.to_connector_option());
    set_from_router_option(conversion, &mut route, &path, "by", YamlNode::text(column), &by);
    let regex = take_router_option(router, "route.topic.regex", "(?<routedByValue>.*)");
    let replacement = take_router_option(router, "route.topic.replacement", "outbox.event.${routedByValue}");
    let expression = java_regex::java_regex_to_rust(&regex.value);
    // Check the replacement without its variable placeholders, because their values are not known yet.
    let groups = translate_java_replacement(&strip_variables(&replacement.value, &regex.value));
    match Template::parse(&groups) {
        Err(error) => conversion.report_unsupported(
            &replacement.option,
            format!(
                "{error}: write the topic into {path}.replacement, and refer to the groups of the regular expression \
                 as `${{name}}`"
            ),
        ),
        Ok(template) => {
            let refused = match &expression {
                Some(expression) => RegexRewrite::new(expression, &template)
                    .err()
                    .map(|error| error.to_string()),
                None => Some(
                    "the regular expression has a possessive quantifier, which tailpost would read as a second \
                     repetition"
                        .to_owned(),
                ),
            };
            if let Some(error) = refused {
                let option = if regex.is_given {
                    &regex.option
                } else {
                    &replacement.option
                };
                conversion.report_unsupported(
                    option,
                    format!(
                        "{error}: set {path}.regex to a regular expression that has the groups of the replacement, \
                         and no look-around, back reference or possessive quantifier. In the replacement, write an \
                         environment variable as `${{env:NAME}}`"
                    ),
                );
            }
        }
    }
    let ours = conversion.convert_replacement(
        &replacement.to_connector_option(),
        &regex.value,
        translate_java_replacement,
    );
    // If the expression cannot be translated, leave out `regex`. The pipeline file is then invalid until the user adds
    // one.
    if let Some(expression) = expression {
        set_from_router_option(
            conversion,
            &mut route,
            &path,
            "regex",
            YamlNode::text(expression),
            &regex,
        );
    }
    set_from_router_option(
        conversion,
        &mut route,
        &path,
        "replacement",
        YamlNode::text(ours),
        &replacement,
    );
    if regex.is_given {
        conversion.report_behavior_difference(
            &regex.option,
            "if a value does not match, Debezium uses it as the topic name, but tailpost treats the event as \
             unroutable (`spec.errors.unroutable`)",
        );
    }
    route
}

/// Converts a Java replacement string, with `$1`, `${name}` and `\$`, into a tailpost template.
pub(in crate::debezium) fn translate_java_replacement(java: &str) -> String {
    let mut out = String::with_capacity(java.len() + 8);
    let mut characters = java.chars().peekable();
    while let Some(character) = characters.next() {
        match (character, characters.peek().copied()) {
            ('\\', Some(next)) => {
                characters.next();
                push_literal(&mut out, next);
            }
            ('$', Some('{')) => out.push('$'),
            ('$', Some(digit)) if digit.is_ascii_digit() => {
                characters.next();
                out.extend(["${", &digit.to_string(), "}"]);
            }
            (other, _) => push_literal(&mut out, other),
        }
    }
    out
}

fn push_literal(out: &mut String, character: char) {
    out.push(character);
    if character == '$' {
        out.push('$');
    }
}

/// Removes variables such as `${env:NAME}`, because they are not references to regex groups.
fn strip_variables(replacement: &str, regex: &str) -> String {
    let mut out = String::new();
    let mut rest = replacement;
    while let Some((before, after)) = rest.split_once("${") {
        out.push_str(before);
        match after.split_once('}') {
            Some((inside, after)) if is_variable(inside, regex) => rest = after,
            _ => {
                out.push_str("${");
                rest = after;
            }
        }
    }
    out.push_str(rest);
    out
}

/// The value of an event router's option, or its default if the option is not set.
pub(in crate::debezium) struct RouterOption {
    pub(in crate::debezium) value: String,
    pub(in crate::debezium) option: String,
    pub(in crate::debezium) is_given: bool,
}

impl RouterOption {
    fn to_connector_option(&self) -> ConnectorOption {
        ConnectorOption {
            option: self.option.clone(),
            value: self.value.clone(),
        }
    }
}

pub(in crate::debezium) fn take_router_option(router: &mut Transform, name: &str, default: &str) -> RouterOption {
    match router.settings.take(name).filter(|given| !given.value.is_empty()) {
        Some(given) => RouterOption {
            value: given.value,
            option: given.option,
            is_given: true,
        },
        None => RouterOption {
            value: default.to_owned(),
            option: format!("transforms.{}.{}", router.alias, router.name_in_this_connector(name)),
            is_given: false,
        },
    }
}

/// Writes a setting into the pipeline file. Also reports it as converted if the connector's file sets the option.
pub(in crate::debezium) fn set_from_router_option(
    conversion: &mut ConversionState,
    mapping: &mut YamlMapping,
    path: &str,
    key: &str,
    node: YamlNode,
    choice: &RouterOption,
) {
    if choice.is_given {
        conversion.set_key_and_report_converted(mapping, path, key, node, &choice.option);
    } else {
        mapping.set(key, node, format!(by_default!("{}"), choice.option));
    }
}

fn build_column_mapping(
    conversion: &mut ConversionState,
    router: &mut Transform,
    outboxes: &RoutedOutboxes<'_>,
    placements: &mut ColumnPlacements,
) -> YamlMapping {
    let path = format!("{PROCESSOR}.columns");
    let mut columns = YamlMapping::default();
    let id = if router.routes_documents() { "_id" } else { "id" };
    let fields = [
        ("event_id", "table.field.event.id", id),
        ("aggregate_id", "table.field.event.key", "aggregateid"),
        ("payload", "table.field.event.payload", "payload"),
    ];
    for (key, name, default) in fields {
        let field = take_router_option(router, name, default);
        let column = conversion.value_in_pipeline_syntax(&field.to_connector_option());
        set_from_router_option(conversion, &mut columns, &path, key, YamlNode::text(column), &field);
    }
    match router.settings.take("table.field.event.timestamp") {
        Some(given) if conversion.omits_record_timestamps() => {
            conversion.report_not_needed(
                &given.option,
                "Debezium Server does not set this record timestamp either; tailpost uses the commit time",
            );
        }
        Some(given) => {
            let column = conversion.value_in_pipeline_syntax(&given);
            conversion.set_key_and_report_converted(
                &mut columns,
                &path,
                "timestamp",
                YamlNode::text(column),
                &given.option,
            );
        }
        None => conversion.report_behavior_difference(
            &take_router_option(router, "table.field.event.timestamp", "").option,
            "tailpost uses the commit time as the record timestamp; Debezium uses the time at which it read the event",
        ),
    }
    if let Some((column, option)) = placements.partition.take() {
        if conversion.omits_record_timestamps() {
            conversion.report_not_needed(
                &option,
                "Debezium Server ignores a partition field too: the key determines the partition",
            );
        } else {
            columns.set("partition", YamlNode::text(column), option);
        }
    }
    set_trace_column(conversion, router, outboxes, &path, &mut columns);
    columns
}

/// Sets the column for the trace context. Debezium's router reads that column on its own if the worker supports
/// tracing, so any tracing option or interceptor is taken as a sign of that.
fn set_trace_column(
    conversion: &mut ConversionState,
    router: &mut Transform,
    outboxes: &RoutedOutboxes<'_>,
    path: &str,
    columns: &mut YamlMapping,
) {
    let own = router.settings.take("tracing.span.context.field");
    let traces = ["tracing.operation.name", "tracing.with.context.field.only"];
    let is_meant =
        traces.iter().any(|name| router.settings.get(name).is_some()) || conversion.has_tracing_interceptor();
    match (own, outboxes.trace) {
        (Some(given), _) => {
            let column = conversion.value_in_pipeline_syntax(&given);
            conversion.set_key_and_report_converted(columns, path, "trace", YamlNode::text(column), &given.option);
        }
        (None, Some(given)) => columns.set("trace", YamlNode::text(given.value.clone()), &given.option),
        (None, None) if is_meant => columns.set(
            "trace",
            YamlNode::text(TRACE_COLUMN),
            format!(by_default!("transforms.{}.tracing.span.context.field"), router.alias),
        ),
        (None, None) => {}
    }
}

fn debezium_header_names() -> YamlMapping {
    let mut names = YamlMapping::default();
    names.set("event_id", YamlNode::text("id"), "");
    for ours in ["aggregate_type", "aggregate_id", "event_type"] {
        names.set(ours, YamlNode::Plain("null".to_owned()), "");
    }
    names
}

/// Sets how the processor encodes keys, payloads and headers.
fn set_key_payload_header_formats(
    conversion: &mut ConversionState,
    processor: &mut YamlMapping,
    router: &mut Transform,
    outboxes: &RoutedOutboxes<'_>,
    has_members: bool,
) {
    let formats = outboxes.formats;
    processor.set(
        "column_formats",
        outboxes.column_formats.clone(),
        "times, decimals and bytes as Debezium writes them",
    );
    processor.set("raw_payload", YamlNode::flag(true), "");
    processor.set(
        "keep_empty_key",
        YamlNode::flag(true),
        "Debezium also partitions by an empty key",
    );
    if let KeyFormat::Json { has_schemas } = formats.key {
        processor.set("key_as", YamlNode::text("json"), &formats.key_option);
        if has_schemas {
            processor.set("key_schema", YamlNode::text("derived"), "");
        }
    }
    if formats.headers_are_json {
        processor.set("headers_as", YamlNode::text("json"), &formats.header_option);
    }
    if formats.headers_have_schemas {
        processor.set("header_schema", YamlNode::text("derived"), "");
    }
    let expand = router.settings.take_flag("table.expand.json.payload");
    let form = choose_payload_format(conversion, outboxes, expand.as_ref(), has_members);
    if let Some((word, comment)) = &form {
        processor.set("payload_as", YamlNode::text(*word), comment);
    }
    if let Some((given, _)) = expand {
        conversion.report_if_flag_is_guessed(&given, false);
        conversion.report_converted(&given.option, &format!("{PROCESSOR}.payload_as"));
    }
    let is_expanded = form.is_some_and(|(word, _)| word == EXPANDED);
    let keeps_nulls = outboxes.are_messages && formats.messages_keep_nulls;
    if !router.routes_documents() {
        set_null_and_empty_array_handling(conversion, processor, router, is_expanded, keeps_nulls);
    }
    if let PayloadFormat::Json { has_schemas: true } = formats.payload {
        processor.set("payload_schema", YamlNode::text("derived"), "");
    }
    if let Some(options) = formats.cloudevents {
        let attributes = YamlNode::Mapping(options.build_cloudevent_yaml(processor));
        processor.set("debezium_cloudevent", attributes, &formats.payload_option);
    }
    let tombstone = router.settings.take_flag("route.tombstone.on.empty.payload");
    // `expanded` writes a null payload as the text `null`, but a converter with a registry sends a null value.
    let needs_tombstone = matches!(formats.payload, PayloadFormat::Encoded) && is_expanded && !has_members;
    if needs_tombstone && !matches!(tombstone, Some((_, true))) {
        let option = tombstone
            .as_ref()
            .map_or(&formats.payload_option, |(given, _)| &given.option);
        processor.set(
            "tombstone_on_empty",
            YamlNode::flag(true),
            "a null payload stays a null value",
        );
        conversion.report_behavior_difference(
            option,
            "a blank payload becomes a null value (a tombstone), as a null payload does",
        );
    } else if let Some((given, flag)) = tombstone {
        conversion.set_key_and_report_converted(
            processor,
            PROCESSOR,
            "tombstone_on_empty",
            YamlNode::flag(flag),
            &given.option,
        );
    }
}

const EXPANDED: &str = "expanded";

/// Returns the value for `payload_as` and its YAML comment, or `None` if the payload is sent unchanged.
fn choose_payload_format(
    conversion: &mut ConversionState,
    outboxes: &RoutedOutboxes<'_>,
    expand: Option<&(ConnectorOption, bool)>,
    has_members: bool,
) -> Option<(&'static str, String)> {
    let formats = outboxes.formats;
    let expand = expand.filter(|(_, flag)| *flag).map(|(given, _)| &given.option);
    match &formats.payload {
        PayloadFormat::Json { .. } | PayloadFormat::Encoded if expand.is_some() || outboxes.are_messages => {
            Some((EXPANDED, formats.payload_option.clone()))
        }
        PayloadFormat::Encoded if has_members => Some(("json_string", formats.payload_option.clone())),
        PayloadFormat::Text | PayloadFormat::Encoded => {
            if let Some(option) = expand {
                conversion.report_behavior_difference(
                    option,
                    "with this converter, Debezium writes an expanded JSON payload as `Struct{…}`; tailpost sends \
                     the payload unchanged",
                );
            }
            if has_members {
                conversion.report_behavior_difference(
                    &formats.payload_option,
                    "with this converter, Debezium writes a value with additional fields as `Struct{…}`; tailpost \
                     sends a JSON object",
                );
            }
            match (outboxes.are_messages, outboxes.database) {
                (true, _) => Some((
                    "text",
                    "a payload that is a JSON string is sent without its quotes".to_owned(),
                )),
                (false, ConnectorDatabase::Mysql) => {
                    Some(("compact", "Debezium sends JSON columns without spaces".to_owned()))
                }
                // PostgreSQL payloads need no conversion, MariaDB stores JSON as plain text, and MongoDB has `documents_as`.
                (false, ConnectorDatabase::Postgres | ConnectorDatabase::Mariadb | ConnectorDatabase::Mongodb) => None,
            }
        }
        PayloadFormat::Json { .. } => Some(("json_string", formats.payload_option.clone())),
    }
}

/// Sets whether an expanded JSON payload drops null members and empty arrays.
fn set_null_and_empty_array_handling(
    conversion: &mut ConversionState,
    processor: &mut YamlMapping,
    router: &mut Transform,
    is_expanded: bool,
    messages_keep_nulls: bool,
) {
    let nulls = router.settings.take("table.json.payload.null.behavior");
    let arrays = router.settings.take("table.json.payload.empty.array.behavior");
    let keeps_nulls = nulls
        .as_ref()
        .is_some_and(|given| given.value_eq_ignore_case("optional_bytes"))
        || messages_keep_nulls;
    let keeps_arrays = arrays
        .as_ref()
        .is_some_and(|given| given.value_eq_ignore_case("optional_string"));
    for (given, key, drops) in [
        (nulls, "drop_null_members", !keeps_nulls),
        (arrays, "drop_empty_arrays", !keeps_arrays),
    ] {
        let option = given.map(|given| given.option);
        match (is_expanded, option) {
            (true, Some(option)) => {
                conversion.set_key_and_report_converted(processor, PROCESSOR, key, YamlNode::flag(drops), &option);
            }
            (true, None) => processor.set(key, YamlNode::flag(drops), ""),
            (false, Some(option)) => conversion.report_not_needed(
                &option,
                "this option applies only to expanded payloads, and this pipeline does not expand them",
            ),
            (false, None) => {}
        }
    }
}

fn set_row_update_policy(
    conversion: &mut ConversionState,
    processor: &mut YamlMapping,
    router: &mut Transform,
    are_messages: bool,
) {
    let given = take_router_option(router, "table.op.invalid.behavior", "warn");
    if are_messages || conversion.skips_updates {
        if given.is_given {
            conversion.report_not_needed(&given.option, "no UPDATE reaches the event router");
        }
        return;
    }
    let word = match given.value.to_ascii_lowercase().as_str() {
        "fatal" => "halt",
        "warn" | "error" => "warn",
        _ => "skip",
    };
    set_from_router_option(
        conversion,
        processor,
        PROCESSOR,
        "on_update",
        YamlNode::text(word),
        &given,
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn java_regex_replacements_are_translated_to_templates() {
        let cases = [
            ("outbox.event.${routedByValue}", "outbox.event.${routedByValue}"),
            ("$2.from.$1", "${2}.from.${1}"),
            (r"a\$b\.c", "a$$b.c"),
            ("plain", "plain"),
            ("cost$", "cost$$"),
        ];
        for (java, ours) in cases {
            assert_eq!(translate_java_replacement(java), ours, "{java}");
        }
    }
}
