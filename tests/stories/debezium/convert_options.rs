//! How the converter treats single options and their combinations: each is converted or reported, and never silently
//! dropped.

use crate::support::cli::{Ended, tailpost_reading};

/// Converts a PostgreSQL connector with these options. Returns the exit code, the pipeline file and the report.
fn with_options(options: serde_json::Value) -> Ended {
    let mut connector = serde_json::json!({
        "name": "c",
        "connector.class": "io.debezium.connector.postgresql.PostgresConnector",
        "plugin.name": "pgoutput",
        "database.hostname": "h",
        "database.user": "u",
        "database.password": "s3cret",
        "database.dbname": "d",
        "topic.prefix": "srv",
        "slot.name": "s",
        "publication.name": "p",
        "snapshot.mode": "no_data",
        "key.converter": "org.apache.kafka.connect.storage.StringConverter",
        "value.converter": "org.apache.kafka.connect.storage.StringConverter",
        "producer.override.bootstrap.servers": "kafka:9092",
        "transforms": "outbox",
        "transforms.outbox.type": "io.debezium.transforms.outbox.EventRouter",
        "predicates": "isOutbox",
        "predicates.isOutbox.type": "org.apache.kafka.connect.transforms.predicates.TopicNameMatches",
        "predicates.isOutbox.pattern": "srv.public.outbox",
    });
    let known = connector.as_object_mut().unwrap();
    known.extend(options.as_object().unwrap().clone());
    tailpost_reading(&connector.to_string(), ["convert", "debezium", "-"])
}

/// The lines of the report under a heading.
fn told<'r>(report: &'r str, heading: &str) -> Vec<&'r str> {
    let lines = report.lines().skip_while(|line| !line.starts_with(heading)).skip(1);
    lines.take_while(|line| line.starts_with("  ")).map(str::trim).collect()
}

fn assert_told(ended: &Ended, heading: &str, option: &str) {
    let lines = told(&ended.stderr, heading);
    let is_told = lines.iter().any(|line| line.starts_with(&format!("{option}: ")));
    assert!(is_told, "{option} is not under `{heading}`:\n{}", ended.stderr);
}

#[test]
fn a_table_name_with_capital_letters_gets_only_a_hint() {
    let ended = with_options(serde_json::json!({"table.include.list": "public.ShopEvents"}));
    assert_eq!(ended.code, 0, "{}", ended.stderr);
    assert_told(&ended, "different here", "table.include.list");
}

#[test]
fn convert_keeps_ordinary_tables_that_match_an_include_pattern() {
    let cases = [
        (
            "public.outbox,public.order_.*,public.customer",
            "tables: [public.order_*, public.customer]",
        ),
        (r"public\..*", "tables: [public.*]"),
        ("", "tables: ['*.*']"),
    ];
    for (tables, expected) in cases {
        let mut options = serde_json::json!({"transforms.outbox.predicate": "isOutbox"});
        if !tables.is_empty() {
            options["table.include.list"] = tables.into();
        }
        let ended = with_options(options);
        assert_eq!(ended.code, 0, "{}", ended.stderr);
        assert!(ended.stdout.contains(expected), "{tables}:\n{}", ended.stdout);
        assert!(
            ended.stdout.contains("tables: [public.outbox]"),
            "{tables}:\n{}",
            ended.stdout
        );
        // TRUNCATEs are skipped by default.
        assert!(
            ended.stdout.contains("ops: [insert, update, delete]"),
            "{}",
            ended.stdout
        );
    }
    let all = with_options(serde_json::json!({
        "transforms.outbox.predicate": "isOutbox", "schema.include.list": "public"}));
    assert!(all.stdout.contains("tables: [public.*]"), "{}", all.stdout);
    assert_eq!(
        told(&all.stderr, "taken over")
            .iter()
            .filter(|line| line.starts_with("schema.include.list"))
            .count(),
        1
    );
}

#[test]
fn convert_applies_a_schema_include_list_and_reports_exclude_lists_it_cannot_express() {
    let ended = with_options(serde_json::json!({"table.include.list": r".*\.outbox", "schema.include.list": "shop"}));
    assert_eq!(ended.code, 0, "{}", ended.stderr);
    assert!(ended.stdout.contains("tables: [shop.outbox]"), "{}", ended.stdout);
    let ended = with_options(serde_json::json!({"table.include.list": r".*\.outbox", "schema.exclude.list": "test"}));
    assert_eq!(ended.code, 1, "{}", ended.stderr);
    assert_told(&ended, "not possible", "schema.exclude.list");
    let ended = with_options(serde_json::json!({
        "transforms.outbox.predicate": "isOutbox", "table.exclude.list": "public.secret"}));
    assert_eq!(ended.code, 1, "{}", ended.stderr);
    assert_told(&ended, "not possible", "table.exclude.list");
}

#[test]
fn options_that_affect_only_ordinary_tables_are_reported() {
    let options = serde_json::json!({
        "transforms": "outbox,unwrap",
        "transforms.unwrap.type": "io.debezium.transforms.ExtractNewRecordState",
        "transforms.unwrap.predicate": "isOutbox",
        "transforms.unwrap.negate": "true",
        "transforms.unwrap.add.fields": "op",
        "column.exclude.list": "public.customer.ssn",
        "message.key.columns": "public.customer:email",
        "skipped.operations": "u,t",
        "topic.delimiter": ".",
        "decimal.handling.mode": "double",
    });
    let mut beside = options.clone();
    beside["table.include.list"] = "public.outbox,public.customer".into();
    beside["transforms.outbox.predicate"] = "isOutbox".into();
    let ended = with_options(beside);
    assert_eq!(ended.code, 1, "{}", ended.stderr);
    for option in [
        "transforms.unwrap.type",
        "transforms.unwrap.add.fields",
        "column.exclude.list",
        "message.key.columns",
    ] {
        assert_told(&ended, "not possible", option);
    }
    assert_told(&ended, "different", "decimal.handling.mode");
    assert_told(&ended, "taken over", "skipped.operations");
    assert!(ended.stdout.contains("ops: [insert, delete]"), "{}", ended.stdout);
    let mut alone = options;
    alone["table.include.list"] = "public.outbox".into();
    let ended = with_options(alone);
    assert_eq!(ended.code, 0, "{}", ended.stderr);
    assert_told(&ended, "not needed", "column.exclude.list");
    assert!(!ended.stdout.contains("filter"), "{}", ended.stdout);
}

#[test]
fn options_that_would_be_lost_or_changed_are_reported() {
    let table = serde_json::json!({"table.include.list": "public.outbox"});
    let cases = [
        (
            serde_json::json!({"binary.handling.mode": "octal"}),
            "binary.handling.mode",
        ),
        (
            serde_json::json!({"message.prefix.include.list": "audit"}),
            "message.prefix.include.list",
        ),
        (
            serde_json::json!({"slot.stream.params": "origin=none"}),
            "slot.stream.params",
        ),
        (serde_json::json!({"skipped.operations": "c"}), "skipped.operations"),
        (serde_json::json!({"slot.name": "Bad-Slot Name"}), "slot.name"),
        (
            serde_json::json!({"transforms.outbox.route.topic.replacement": "a b.${routedByValue}"}),
            "transforms.outbox.route.topic.replacement",
        ),
        (
            serde_json::json!({"transforms.outbox.table.fields.additional.placement": "a:header:x,b:header:x"}),
            "transforms.outbox.table.fields.additional.placement",
        ),
        (
            serde_json::json!({"transforms.outbox.table.fields.additional.placement": ":header"}),
            "transforms.outbox.table.fields.additional.placement",
        ),
        (
            serde_json::json!({"producer.override.sasl.mechanism": "AWS_MSK_IAM"}),
            "producer.override.sasl.mechanism",
        ),
    ];
    for (option, told) in cases {
        let mut options = table.clone();
        options
            .as_object_mut()
            .unwrap()
            .extend(option.as_object().unwrap().clone());
        let ended = with_options(options);
        assert_eq!(ended.code, 1, "{told}: {}", ended.stderr);
        assert_told(&ended, "not possible", told);
    }
    let ended = with_options(table);
    assert_eq!(ended.code, 0, "{}", ended.stderr);
    assert_told(&ended, "different", "table.include.list");
    assert!(!ended.stdout.contains("s3cret") && !ended.stderr.contains("s3cret"));
}

#[test]
fn a_third_party_event_router_is_not_converted() {
    let ended = with_options(serde_json::json!({"transforms.outbox.type": "com.acme.kafka.EventRouter"}));
    assert_eq!(ended.code, 2);
    let ended = with_options(serde_json::json!({
        "table.include.list": "public.outbox",
        "transforms": "outbox,own",
        "transforms.own.type": "com.acme.kafka.EventRouter",
    }));
    assert_eq!(ended.code, 1);
    assert_told(&ended, "not possible", "transforms.own.type");
}

#[test]
fn alternative_router_options_tracing_and_tombstone_predicates_are_converted() {
    let ended = with_options(serde_json::json!({
        "table.include.list": "public.outbox",
        "transforms": "outbox,trace",
        "transforms.outbox.table.fields.additional.placement": "tenant:header",
        "transforms.outbox.table.fields.additional.error.on.missing": "false",
        "transforms.trace.type": "io.debezium.transforms.tracing.ActivateTracingSpan",
        "transforms.trace.tracing.with.context.field.only": "true",
        "database.sslmode": "allow",
    }));
    assert_eq!(ended.code, 0, "{}", ended.stderr);
    for expected in ["on_missing: skip", "trace: tracingspancontext", "sslmode=prefer"] {
        assert!(ended.stdout.contains(expected), "{expected}:\n{}", ended.stdout);
    }
    let tombstones = with_options(serde_json::json!({
        "table.include.list": "public.outbox",
        "transforms.outbox.predicate": "isTombstone",
        "transforms.outbox.negate": "true",
        "predicates.isTombstone.type": "org.apache.kafka.connect.transforms.predicates.RecordIsTombstone",
    }));
    assert_eq!(tombstones.code, 0, "{}", tombstones.stderr);
}

#[test]
fn convert_keeps_null_json_fields_for_logical_messages_and_drops_them_for_rows() {
    let ended = with_options(serde_json::json!({
        "table.include.list": "public.outbox",
        "message.prefix.include.list": "outbox",
        "transforms": "decode,outbox",
        "transforms.decode.type": "io.debezium.connector.postgresql.transforms.DecodeLogicalDecodingMessageContent",
        "transforms.decode.fields.null.include": "true",
        "transforms.outbox.table.expand.json.payload": "true",
        "value.converter": "org.apache.kafka.connect.json.JsonConverter",
        "value.converter.schemas.enable": "false",
    }));
    let drops: Vec<&str> = ended
        .stdout
        .lines()
        .filter(|line| line.contains("drop_null_members"))
        .map(str::trim)
        .collect();
    assert_eq!(
        drops,
        ["drop_null_members: false", "drop_null_members: true"],
        "{}",
        ended.stdout
    );
}

#[test]
fn placeholders_become_variables_without_default_passwords() {
    let ended = with_options(serde_json::json!({
        "table.include.list": "public.outbox",
        "topic.prefix": "${env:PREFIX}",
        "database.hostname": "${file:/a:host}.${file:/a:domain}",
        "transforms.outbox.route.topic.replacement": "${env:PRE}.${routedByValue}",
    }));
    assert_eq!(ended.code, 0, "{}", ended.stderr);
    for expected in [
        "id: ${PREFIX}",
        "${DATABASE_HOSTNAME}.${DATABASE_HOSTNAME_2}",
        "${env:PRE}.${routedByValue}",
    ] {
        assert!(ended.stdout.contains(expected), "{expected}:\n{}", ended.stdout);
    }
    let server = "debezium.sink.type=kafka\ndebezium.sink.kafka.producer.bootstrap.servers=k:9092\n\
                  debezium.source.connector.class=io.debezium.connector.postgresql.PostgresConnector\n\
                  debezium.format.schemas.enable=false\ndebezium.source.plugin.name=pgoutput\ndebezium.source.topic.prefix=srv\n\
                  debezium.source.database.hostname=${DB_HOST:localhost}\n\
                  debezium.source.database.password=${DB_PASSWORD:s3cret}\n\
                  debezium.source.table.include.list=public.outbox\ndebezium.transforms=outbox\n\
                  debezium.transforms.outbox.type=io.debezium.transforms.outbox.EventRouter\n\
                  debezium.transforms.outbox.route.topic.replacement=events.\\\\${routedByValue}\n";
    let ended = tailpost_reading(server, ["convert", "debezium", "-"]);
    assert_eq!(ended.code, 0, "{}", ended.stderr);
    for expected in [
        "replacement: events.${routedByValue}",
        "${DB_HOST:-localhost}",
        "''${DB_PASSWORD}''",
    ] {
        assert!(ended.stdout.contains(expected), "{expected}:\n{}", ended.stdout);
    }
    assert!(!ended.stdout.contains("s3cret") && !ended.stderr.contains("s3cret"));
}

#[test]
fn an_invalid_value_is_never_reported_as_converted() {
    let refused = [
        ("transforms.outbox.route.topic.regex", "(?<routedByValue>.*+)x"),
        ("transforms.outbox.route.topic.regex", "(?<routedByValue>(?=a).*)"),
        ("transforms.outbox.route.topic.replacement", "a b.${routedByValue}"),
        ("slot.name", "Bad-Slot Name"),
    ];
    for (option, value) in refused {
        let mut options = serde_json::json!({"table.include.list": "public.outbox"});
        options[option] = value.into();
        let ended = with_options(options);
        assert_eq!(ended.code, 1, "{}", ended.stderr);
        assert_told(&ended, "not possible", option);
        let taken = told(&ended.stderr, "taken over");
        assert!(
            !taken.iter().any(|line| line.starts_with(&format!("{option}: "))),
            "{}",
            ended.stderr
        );
    }
}

/// Converts a connector that has one outbox table and this additional option.
fn with_option(name: &str, value: serde_json::Value) -> Ended {
    with_options(serde_json::json!({"table.include.list": "public.outbox", name: value}))
}

#[test]
fn an_empty_option_is_converted_like_an_unset_option() {
    for name in [
        "schema.include.list",
        "table.exclude.list",
        "gtid.source.includes",
        "column.exclude.list",
        "converters",
    ] {
        let ended = with_option(name, "".into());
        assert_eq!(ended.code, 0, "{}", ended.stderr);
        assert_eq!(ended.stdout, with_option(name, serde_json::Value::Null).stdout);
        assert_told(&ended, "not needed", name);
    }
}

#[test]
fn missing_bootstrap_servers_become_a_variable_and_are_reported() {
    let ended = with_option("producer.override.bootstrap.servers", serde_json::Value::Null);
    assert!(
        ended.code == 0 && ended.stdout.contains("${KAFKA_BROKERS}"),
        "{ended:?}"
    );
    assert_told(&ended, "to do before the first start", "bootstrap.servers");
}

#[test]
fn an_unsupported_sasl_mechanism_is_reported_as_not_convertible() {
    let name = "producer.override.sasl.mechanism";
    for mechanism in ["GSSAPI", "OAUTHBEARER"] {
        assert_told(&with_option(name, mechanism.into()), "not possible", name);
    }
}

#[test]
fn convert_names_the_kind_of_an_input_that_is_no_connector() {
    for (text, cause) in [
        (" \n", "is empty"),
        ("\n// orders\n{}", "line 2 is a comment"),
        ("```json\n{}\n```", "Markdown fence"),
        ("[{}]", "JSON array"),
    ] {
        let ended = tailpost_reading(text, ["convert", "debezium", "-"]);
        assert!(ended.code == 2 && ended.stderr.contains(cause), "{ended:?}");
    }
}

#[test]
fn an_inserted_header_is_converted_only_if_its_predicate_certainly_selects_the_events() {
    for (chain, pattern, negate, code, is_inserted) in [
        ("outbox,app", r"outbox\.event\..*", false, 0, true),
        ("outbox,app", "__debezium-heartbeat.*", true, 0, true),
        ("outbox,app", "srv.public.outbox", false, 0, false),
        ("outbox,app", "outbox.event.order", false, 1, false),
        ("app,outbox", "srv.*", false, 0, true),
    ] {
        let ended = with_options(serde_json::json!({
            "table.include.list": "public.outbox",
            "transforms": chain,
            "transforms.app.type": "org.apache.kafka.connect.transforms.InsertHeader",
            "transforms.app.header": "app",
            "transforms.app.value.literal": "shop",
            "transforms.app.predicate": "isOutbox",
            "transforms.app.negate": negate,
            "predicates.isOutbox.pattern": pattern,
        }));
        assert_eq!(
            (ended.code, ended.stdout.contains("app: shop")),
            (code, is_inserted),
            "{pattern}: {}",
            ended.stderr
        );
    }
}

#[test]
fn convert_exits_1_for_a_regex_router_that_is_invalid_or_renames_non_outbox_topics() {
    for (regex, code) in [
        ("outbox.event.(.*)", 0),
        ("(.*)", 1),
        ("outbox.(?!x)(.*)", 1),
        ("outbox.*", 1),
    ] {
        let ended = with_options(serde_json::json!({
            "table.include.list": "public.outbox,public.customer",
            "transforms": "outbox,rename",
            "transforms.outbox.predicate": "isOutbox",
            "transforms.rename.type": "org.apache.kafka.connect.transforms.RegexRouter",
            "transforms.rename.regex": regex,
            "transforms.rename.replacement": "shop.$1",
        }));
        assert_eq!(ended.code, code, "{regex}: {}", ended.stderr);
    }
}

#[test]
fn renames_and_literals_that_kafka_connect_reads_differently_are_reported() {
    for (class, option, value, heading, reported) in [
        (
            "RegexRouter",
            "regex",
            "outbox.event.(order|orders)",
            "different",
            "regex",
        ),
        ("RegexRouter", "regex", "outbox.event.(.*?)", "different", "regex"),
        ("RegexRouter", "regex", &"(.)".repeat(10), "not possible", "type"),
        ("InsertHeader", "value.literal", "1e3", "different", "value.literal"),
        ("InsertHeader", "value.literal", "1,2", "different", "value.literal"),
    ] {
        let ended = with_options(serde_json::json!({
            "table.include.list": "public.outbox",
            "transforms": "outbox,edit",
            "transforms.edit.type": format!("org.apache.kafka.connect.transforms.{class}"),
            "transforms.edit.header": "h",
            "transforms.edit.replacement": "$10",
            format!("transforms.edit.{option}"): value,
        }));
        assert_told(&ended, heading, &format!("transforms.edit.{reported}"));
    }
}

#[test]
fn cloudevents_convert_unless_their_data_is_avro() {
    for (serializer, code) in [("json", 0), ("avro", 1)] {
        let ended = with_options(serde_json::json!({
            "table.include.list": "public.outbox",
            "value.converter": "io.debezium.converters.CloudEventsConverter",
            "value.converter.data.serializer.type": serializer,
        }));
        assert_eq!(ended.code, code, "{}", ended.stderr);
    }
}

#[test]
fn a_mongodb_connector_keeps_its_login_in_the_url_its_capture_target_and_dotted_names() {
    for (scope, target, list, expected) in [
        ("database", "shop", r".*\.outbox", "shop.outbox"),
        ("collection", "shop.outbox", r".*\.out.*", "shop.outbox"),
        ("deployment", "", r"shop\.outbox\.messages", "shop.outbox.messages"),
    ] {
        let connector = serde_json::json!({
            "name": "c",
            "connector.class": "io.debezium.connector.mongodb.MongoDbConnector",
            "mongodb.connection.string": "mongodb://u:s3cret@h/?replicaSet=rs0",
            "topic.prefix": "srv",
            "capture.scope": scope,
            "capture.target": target,
            "collection.include.list": list,
            "key.converter": "org.apache.kafka.connect.storage.StringConverter",
            "value.converter": "org.apache.kafka.connect.storage.StringConverter",
            "transforms": "outbox",
            "transforms.outbox.type": "io.debezium.connector.mongodb.transforms.outbox.MongoEventRouter",
        });
        let ended = tailpost_reading(&connector.to_string(), ["convert", "debezium", "-"]);
        assert_eq!(ended.code, 0, "{ended:?}");
        assert!(
            ended.stdout.contains(&format!("tables: [{expected}]")),
            "{}",
            ended.stdout
        );
    }
}

const STEPS: &str = "to do before the first start";

#[test]
fn a_slot_of_another_plugin_is_a_step_and_the_file_is_complete() {
    for (plugin, option) in [(None, "plugin.name, by default"), (Some("wal2json"), "plugin.name")] {
        let ended = with_option("plugin.name", plugin.into());
        assert!(
            ended.code == 0 && ended.stdout.contains("slot: s_tailpost"),
            "{ended:?}"
        );
        assert_told(&ended, STEPS, option);
    }
}

#[test]
fn a_list_that_debezium_ignores_removes_no_outbox() {
    const BOTH: &str = "a.outbox, b.outbox";
    let (version_1, version_2) = (("database.server.name", "srv"), ("topic.prefix", "srv"));
    for (option, value, others, tables, heading) in [
        (
            "schema.whitelist",
            "a",
            &[version_1, ("schema.include.list", "a,b")][..],
            BOTH,
            "not needed",
        ),
        ("table.blacklist", "b.outbox", &[version_2], BOTH, "not needed"),
        ("table.whitelist", "a.outbox", &[version_1], BOTH, "not needed"),
        ("schema.whitelist", "a", &[version_2], BOTH, "not needed"),
        ("database.include.list", "a", &[version_2], BOTH, "different"),
        ("schema.whitelist", "a", &[version_1], "a.outbox", "taken over"),
        ("schema.whitelist", "a", &[version_1, version_2], "a.outbox", STEPS),
    ] {
        let mut options = serde_json::json!({"table.include.list": BOTH, "topic.prefix": null, option: value});
        for &(name, value) in others {
            options[name] = value.into();
        }
        let ended = with_options(options);
        assert!(
            ended.code == 0 && ended.stdout.contains(&format!("tables: [{tables}]")),
            "{ended:?}"
        );
        assert_told(&ended, heading, option);
    }
}

#[test]
fn a_name_in_capitals_in_a_topic_is_a_variable_unless_it_is_a_group() {
    let ended = with_options(serde_json::json!({
        "table.include.list": "public.outbox",
        "transforms": "outbox,rename",
        "transforms.outbox.route.topic.regex": "(?<KIND>.*)",
        "transforms.outbox.route.topic.replacement": "${APP_ENV}.${KIND}",
        "transforms.rename.type": "org.apache.kafka.connect.transforms.RegexRouter",
        "transforms.rename.regex": "(.*)",
        "transforms.rename.replacement": "${REGION}.$1",
    }));
    for expected in ["${env:APP_ENV}.${KIND}", "${env:REGION}.${1}"] {
        assert!(ended.code == 0 && ended.stdout.contains(expected), "{ended:?}");
    }
    let ended = with_option("transforms.outbox.route.topic.replacement", "${stage}.events".into());
    assert!(ended.code == 1 && ended.stderr.contains("${env:NAME}"), "{ended:?}");
}

const JSON_CONVERTER: &str = "org.apache.kafka.connect.json.JsonConverter";

#[test]
fn only_debeziums_byte_array_converter_has_a_delegate() {
    for (package, has_delegate) in [("io.debezium", true), ("org.apache.kafka.connect", false)] {
        let ended = with_options(serde_json::json!({
            "key.converter": format!("{package}.converters.ByteArrayConverter"),
            "key.converter.delegate.converter.type": JSON_CONVERTER,
        }));
        assert_eq!(ended.stdout.contains("key_as: json"), has_delegate, "{ended:?}");
    }
}

#[test]
fn a_guess_about_the_records_bytes_is_left_to_the_user() {
    const OPEN: &str = "not possible";
    for (converter, option, value, heading) in [
        (JSON_CONVERTER, "key.converter", None, OPEN),
        (
            JSON_CONVERTER,
            "value.converter.schemas.enable",
            Some("${SCHEMAS}"),
            OPEN,
        ),
        (
            JSON_CONVERTER,
            "transforms.outbox.table.expand.json.payload",
            Some("${env:EXPAND}"),
            OPEN,
        ),
        (
            "io.debezium.converters.ByteArrayConverter",
            "value.converter.delegate.converter.type",
            Some(JSON_CONVERTER),
            STEPS,
        ),
    ] {
        let ended = with_options(serde_json::json!({"value.converter": converter, option: value}));
        assert_told(&ended, heading, option);
    }
}
