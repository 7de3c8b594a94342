//! What an outbox processor takes over from Debezium's event router.

use crate::pipeline::{
    HeaderEncoding, HeaderNames, KeyEncoding, OmittedMembers, OnMissing, OnNull, OnUpdate, PayloadEncoding,
    SourceConfig, TimeUnit, TimestampColumn, TopicRule,
};
use crate::tests::*;

/// A file whose only processor has these keys.
fn outbox_with(keys: &str) -> String {
    format!(
        "apiVersion: tailpost/v1\nkind: Pipeline\nmetadata: {{name: a}}\nspec:\n  source: {{type: postgres, config: {{id: s, dsn: \
         host=h, slot: s, publication: p, outbox: {{prefixes: ['*']}}}}}}\n  processors:\n  - type: outbox\n{}\n  sinks: [{{type: \
         kafka, config: {{id: k, brokers: 'h:1'}}}}]\n",
        keys.lines()
            .map(|line| format!("    {line}"))
            .collect::<Vec<_>>()
            .join("\n")
    )
}

fn routed(route: &str, text: &str) -> Option<String> {
    let loaded = loaded(&outbox_with(&format!("route: {route}")));
    let Some(TopicRule::Route(route)) = &outbox(&loaded).topic else {
        panic!("a route")
    };
    let mut topic = String::new();
    route.append_topic_if_matches(text, &mut topic).then_some(topic)
}

#[test]
fn a_route_regex_is_read_without_placeholder_expansion() {
    let route = r"{by: type, regex: '(?<kind>[a-z]+)\.v[0-9]$', replacement: 'events.${kind}.${env:REGION}'}";
    let text = outbox_with(&format!("route: {route}"));
    let loaded = load_with(&text, &variables(&[("REGION", "eu")])).unwrap();
    let Some(TopicRule::Route(route)) = &outbox(&loaded).topic else {
        panic!("a route")
    };
    let mut topic = String::new();
    assert!(route.append_topic_if_matches("order.v1", &mut topic));
    assert_eq!((route.by.as_str(), topic.as_str()), ("type", "events.order.eu"));
    assert_eq!(
        routed("{by: a, regex: '(.*)', replacement: 'x.${1}'}", "y").as_deref(),
        Some("x.y")
    );
}

#[test]
fn invalid_route_settings_are_refused() {
    for (keys, expected) in [
        (
            "topic: a\nroute: {by: a, regex: b, replacement: c}",
            "processors[0].route: `route` cannot be combined with `topic`",
        ),
        ("route: {regex: b, replacement: c}", "processors[0].route.by: missing"),
        ("route: {by: a, replacement: c}", "processors[0].route.regex: missing"),
        ("route: {by: a, regex: b}", "processors[0].route.replacement: missing"),
        (
            "route: {by: a, regex: '(', replacement: c}",
            "processors[0].route.regex: ",
        ),
        ("route: {by: a, regex: '(?!a)b', replacement: c}", "look-around"),
        (
            "route: {by: a, regex: '(a)', replacement: '${2}'}",
            "`2` is not a group of the regular expression; its groups are: `1`",
        ),
        (
            "route: {by: a, regex: '(b)', replacement: 'x.$1'}",
            "processors[0].route.replacement: `$1` does not refer to a regex group: write `${1}`",
        ),
        (
            "route: {by: a, regex: b, replacement: 'x$$1'}",
            "processors[0].route.replacement: expected a topic",
        ),
        (
            "route: {by: a, regex: b, replacement: 'c d'}",
            "processors[0].route.replacement: ",
        ),
        (
            "route: {by: a, regex: b, replacement: c, flags: i}",
            "processors[0].route.flags: unknown key",
        ),
    ] {
        let line = violation(&outbox_with(keys));
        assert!(line.contains(expected), "{keys}: {line}");
    }
}

#[test]
fn settings_for_headers_record_key_and_payload_format_are_read() {
    let keys = "header_names: {event_id: id, aggregate_type: null}\nadditional_headers: {df-aggregate-type: t}\non_missing: \
                reject\non_null: keep\nkey_as: json\nkeep_empty_key: true\nraw_payload: true\npayload_as: \
                json_string\ntombstone_on_empty: true";
    let loaded = loaded(&outbox_with(keys));
    let outbox = outbox(&loaded);
    let names = HeaderNames {
        event_id: Some("id".to_owned()),
        aggregate_type: None,
        ..HeaderNames::default()
    };
    assert_eq!(outbox.header_names, names);
    assert_eq!((outbox.on_missing, outbox.on_null), (OnMissing::Reject, OnNull::Keep));
    assert_eq!((outbox.key_as, outbox.keep_empty_key), (KeyEncoding::Json, true));
    assert_eq!(
        (outbox.payload_as, outbox.tombstone_on_empty),
        (PayloadEncoding::JsonString, true)
    );
}

#[test]
fn the_keys_for_debezium_formats_are_read() {
    let schema = r#"{"type": "string", "optional": true}"#;
    let keys = format!(
        "key_as: json\nkey_schema: '{schema}'\nheaders_as: json\nraw_payload: true\npayload_as: json_string\npayload_schema: \
         '{schema}'"
    );
    let with_schemas = loaded(&outbox_with(&keys));
    let with_schemas = outbox(&with_schemas);
    assert_eq!(
        with_schemas.key_schema.as_ref().unwrap().fixed_schema_json(),
        Some(schema)
    );
    assert_eq!(
        with_schemas.payload_schema.as_ref().unwrap().fixed_schema_json(),
        Some(schema)
    );
    assert_eq!(with_schemas.headers_as, HeaderEncoding::Json);
    for (word, form) in [
        ("compact", PayloadEncoding::Compact),
        ("expanded", PayloadEncoding::Expanded),
    ] {
        let keys = format!("raw_payload: true\npayload_as: {word}\ndrop_null_members: true");
        let loaded = loaded(&outbox_with(&keys));
        let left_out = OmittedMembers {
            null_members: true,
            empty_arrays: false,
        };
        assert_eq!((outbox(&loaded).payload_as, outbox(&loaded).left_out), (form, left_out));
    }
    let defaults = loaded(&outbox_with("tables: [a]"));
    let defaults = outbox(&defaults);
    assert_eq!(
        (defaults.headers_as, defaults.left_out),
        (HeaderEncoding::Text, OmittedMembers::default())
    );
    assert_eq!((&defaults.key_schema, &defaults.payload_schema), (&None, &None));
}

#[test]
fn processor_table_patterns_that_match_no_outbox_give_a_warning() {
    let noted = |selected: &str, tables: &str| {
        let text = outbox_with(&format!("tables: {tables}")).replace("prefixes: ['*']", selected);
        loaded(&text).notes.iter().map(ToString::to_string).collect::<Vec<_>>()
    };
    for (selected, tables) in [
        ("tables: [public.outbox]", "[public.outbux]"),
        ("tables: [public.outbox]", "[other.outbox]"),
        ("tables: [public.outbox, public.other]", "['pub%.outbux']"),
        ("tables: ['public.out*']", "[public.inbox]"),
        ("tables: [outbox]", "[outbux]"),
        ("prefixes: [orders.v1]", "[orders.v2]"),
        ("prefixes: ['orders.*']", "[payments]"),
    ] {
        let notes = noted(selected, tables);
        let expected = "spec.processors[0].tables[0]: matches no outbox of the source, which has `";
        assert!(
            notes.len() == 1 && notes[0].contains(expected),
            "{selected} {tables}: {notes:?}"
        );
    }
    for (selected, tables) in [
        ("tables: [public.outbox]", "[outbox]"),
        ("tables: [outbox]", "[public.outbox]"),
        ("tables: ['public.*']", "[outbox]"),
        ("tables: ['a*.outbox']", "['*b.outbox']"),
        ("tables: ['out*']", "[public.outbox]"),
        ("prefixes: ['orders.*']", "[orders.v1]"),
        ("prefixes: [a], tables: [b]", "[b, a]"),
    ] {
        assert_eq!(noted(selected, tables), Vec::<String>::new(), "{selected} {tables}");
    }
}

#[test]
fn a_compact_payload_format_gives_a_warning_if_the_database_has_no_json_type() {
    let notes = |database: &str, form: &str| {
        let text = outbox_with(&format!("raw_payload: true\npayload_as: {form}"));
        let (before, after) = text.split_once("{type: postgres").unwrap();
        let (_, after) = after.split_once("}}}").unwrap();
        let source = "config: {id: s, dsn: 'mysql://u@h/d', outbox: {tables: [o]}}}";
        let text = format!("{before}{{type: {database}, {source}{after}");
        loaded(&text).notes.iter().map(ToString::to_string).collect::<Vec<_>>()
    };
    let told = notes("mariadb", "compact");
    assert!(
        told.len() == 1 && told[0].contains("payload_as: has no effect on MariaDB"),
        "{told:?}"
    );
    for (database, form) in [("mysql", "compact"), ("mariadb", "expanded")] {
        assert_eq!(notes(database, form), Vec::<String>::new());
    }
}

#[test]
fn trace_header_names_are_not_reserved_without_a_trace_column() {
    let keys = "additional_headers: {traceparent: a}\nidempotency_key: b\nidempotency_header: tracestate";
    assert_eq!(outbox(&loaded(&outbox_with(keys))).additional_headers.len(), 1);
}

#[test]
fn the_source_uses_the_strictest_on_update_of_all_processors() {
    let two = |first: &str, second: &str| {
        let text = outbox_with(&format!("tables: [a]\n{first}\n<second>"));
        let text = text.replace("    <second>", &format!("  - type: outbox\n    {second}"));
        text.replace("prefixes: ['*']", "prefixes: ['*'], tables: ['*']")
    };
    for (first, second, expected) in [
        ("strict: false", "strict: false", OnUpdate::Skip),
        ("on_update: skip", "on_update: skip", OnUpdate::Skip),
        ("on_update: warn", "strict: false", OnUpdate::Warn),
        ("on_update: halt", "on_update: warn", OnUpdate::Halt),
        ("on_update: warn", "on_update: halt", OnUpdate::Halt),
    ] {
        let text = two(first, second);
        let loaded = loaded(&text);
        let SourceConfig::Postgres(postgres) = &loaded.pipeline.source else {
            panic!("a source of PostgreSQL")
        };
        assert_eq!(postgres.on_update, expected, "{text}");
    }
    let line = violation(&outbox_with("on_update: warn"));
    assert!(
        line.contains(
            "on_update: has no effect, because only rows can be updated and the source has no `outbox.tables`"
        ),
        "{line}"
    );
    loaded(&outbox_with("on_update: skip"));
    let line = violation(&outbox_with("on_update: fatal"));
    assert!(line.contains("on_update: expected `skip`, `warn` or `halt`"), "{line}");
}

#[test]
fn ineffective_or_invalid_outbox_processor_keys_are_refused() {
    for (keys, expected) in [
        (
            "key_schema: '{\"type\": \"string\"}'",
            "key_schema: has no effect without `key_as: json`",
        ),
        (
            "key_as: json\nkey_schema: '[1]'",
            "key_schema: expected a Connect schema as JSON",
        ),
        (
            "key_as: json\nkey_schema: '{\"optional\": true}'",
            "key_schema: expected a Connect schema as JSON",
        ),
        (
            "key_as: json\nkey_schema: derived",
            "key_schema: a derived schema describes Debezium's formats",
        ),
        (
            "column_formats: debezium\nheader_schema: derived",
            "header_schema: has no effect without `headers_as: json`",
        ),
        ("not_null_columns: [a]", "not_null_columns: has no effect unless"),
        ("debezium_cloudevent: {}", "debezium_cloudevent: has no effect without"),
        (
            "fixed_headers: {df-event-id: a}",
            "fixed_headers.df-event-id: tailpost sets this header itself",
        ),
        ("key_as: json\nkey_schema: {type: string}", "key_schema: expected text"),
        (
            "raw_payload: true\npayload_as: expanded\npayload_schema: '{\"type\": \"string\"}'",
            "payload_schema: has no effect without `payload_as: json_string`",
        ),
        (
            "payload_schema: '{\"type\": \"string\"}'",
            "payload_schema: has no effect without `payload_as: json_string`",
        ),
        (
            "raw_payload: true\ndrop_null_members: true",
            "drop_null_members: has no effect without `payload_as: compact` or `payload_as: expanded`",
        ),
        (
            "raw_payload: true\npayload_as: json_string\ndrop_empty_arrays: false",
            "drop_empty_arrays: has no effect without `payload_as: compact` or `payload_as: expanded`",
        ),
        (
            "payload_as: compact\ndrop_null_members: true",
            "payload_as: has no effect without `raw_payload: true`",
        ),
        ("headers_as: avro", "headers_as: expected `text` or `json`"),
        (
            "payload_as: text",
            "payload_as: has no effect without `raw_payload: true`",
        ),
        (
            "raw_payload: false\ntombstone_on_empty: true",
            "tombstone_on_empty: has no effect without `raw_payload: true`",
        ),
        (
            "key: '${a}'\nkeep_empty_key: true",
            "keep_empty_key: has no effect together with `key`",
        ),
        (
            "header_names: {event_id: a, event_type: a}",
            "header_names: two headers have the same name",
        ),
        (
            "header_names: {event_id: df-event-type}",
            "header_names: two headers have the same name",
        ),
        ("header_names: {event_id: ''}", "header_names.event_id: "),
        ("header_names: {event: a}", "header_names.event: unknown key"),
        (
            "header_names: {event_id: id}\nadditional_headers: {id: a}",
            "additional_headers.id: tailpost sets this header itself",
        ),
        (
            "columns: {trace: span}\nadditional_headers: {traceparent: a}",
            "additional_headers.traceparent: `columns.trace` sets this header: expected another name",
        ),
        (
            "columns: {trace: span}\nheader_names: {event_id: tracestate}",
            "header_names.event_id: `columns.trace` sets this header: expected another name",
        ),
        (
            "columns: {trace: span}\nidempotency_key: a\nidempotency_header: traceparent",
            "idempotency_header: another header is called `traceparent`",
        ),
        (
            "additional_headers: {tailpost-dlq-reason: a}",
            "additional_headers.tailpost-dlq-reason: header names that begin with `tailpost-dlq-` are reserved",
        ),
        (
            "header_names: {event_id: tailpost-dlq-event-id}",
            "header_names.event_id: header names that begin with `tailpost-dlq-` are reserved",
        ),
        (
            "envelope_fields: {a: b}",
            "envelope_fields: has no effect without `raw_payload: true`",
        ),
        (
            "envelope_fields: {payload: b}\nraw_payload: true",
            "envelope_fields.payload: the name `payload` is reserved",
        ),
        ("envelope_fields: {a: ''}\nraw_payload: true", "envelope_fields.a: "),
        ("payload_as: json\nraw_payload: true", "payload_as: "),
        ("on_missing: halt", "on_missing: "),
        (
            "on_missing: true",
            "on_missing: expected `skip` or `reject`, found true",
        ),
        ("on_null: drop", "on_null: "),
        ("json_as: raw", "json_as: expected `value`, `text` or `compact`"),
        ("key_as: avro", "key_as: "),
    ] {
        let line = violation(&outbox_with(keys));
        assert!(line.contains(expected), "{keys}: {line}");
    }
}

#[test]
fn timestamp_partition_headers_and_trace_columns_are_read() {
    let columns = |text: &str| {
        let loaded = loaded(&outbox_with(&format!("columns: {text}")));
        outbox(&loaded).columns.clone()
    };
    let none = columns("{payload: data}");
    assert_eq!((none.timestamp, none.partition), (None, None));
    let plain = columns("{timestamp: created_at, partition: part}");
    let time = |unit| {
        Some(TimestampColumn {
            name: "created_at".into(),
            unit,
        })
    };
    assert_eq!((plain.timestamp, plain.partition), (time(None), Some("part".into())));
    let carried = columns("{headers: meta, trace: tracingspancontext}");
    assert_eq!(
        (carried.headers, carried.trace),
        (Some("meta".to_owned().into()), Some("tracingspancontext".into()))
    );
    let with_unit = columns("{timestamp: {column: created_at, unit: us}}");
    assert_eq!(with_unit.timestamp, time(Some(TimeUnit::Micros)));
    for (text, expected) in [
        ("{timestamp: {unit: us}}", "columns.timestamp.column: missing"),
        ("{timestamp: {column: a, unit: minutes}}", "columns.timestamp.unit: "),
        ("{timestamp: ''}", "columns.timestamp: "),
        ("{timestamp: []}", "columns.timestamp: "),
        ("{partition: 1}", "columns.partition: "),
    ] {
        let line = violation(&outbox_with(&format!("columns: {text}")));
        assert!(line.contains(expected), "{text}: {line}");
    }
}

#[test]
fn a_form_is_refused_where_it_could_have_no_effect() {
    for (keys, expected) in [
        (
            "key: {from: k, as: bytes}\nkey_as: json",
            "cannot be combined with a field's `as`",
        ),
        (
            "additional_headers: {h: {from: k, as: base64}}\nheaders_as: json",
            "cannot be combined",
        ),
        (
            "columns: {payload: {from: p, as: base64}}\ncolumn_formats: debezium",
            "cannot be combined",
        ),
        (
            "columns: {headers: {from: [a, b, c]}}",
            "an array of names and an array of values",
        ),
        ("columns: {event_id: {from: [a, b], as: bytes}}", "unknown key"),
        ("key: {from: k, as: hex}", "base64"),
    ] {
        let found = violation(&outbox_with(keys));
        assert!(found.contains(expected), "{keys}: {found}");
    }
}
