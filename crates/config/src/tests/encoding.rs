use super::*;

const REGISTRY: &str = "spec:\n  schema_registry: {url: 'http://h'}\n";

/// A file with a registry and this one sink.
fn file_with_sink(kind: &str, config: &str) -> String {
    let text = with("spec:\n", REGISTRY).replace("      tables: [public.orders]\n", "");
    let (start, _) = text.split_once("  processors:").unwrap();
    format!(
        "{start}  processors: [{{type: outbox, raw_payload: true}}]\n  sinks: [{{type: {kind}, config: {{{config}}}}}]\n"
    )
}

#[test]
fn an_encoding_that_cannot_work_is_refused_in_one_line() {
    for (kind, config, expected) in [
        (
            "stdout",
            "key_encoding: {type: avro, version: latest}",
            "other partitions",
        ),
        (
            "stdout",
            "key_encoding: {type: avro, version: '${v}'}",
            "other partitions",
        ),
        ("stdout", "encoding: {type: avro, version: 'v${v}'}", "or `latest`"),
        (
            "stdout",
            "encoding: {type: avro, version: 1, schema: x}",
            "clashes with `schema`",
        ),
        ("stdout", "encoding: {type: avro, register: true}", "needs `schema`"),
        ("stdout", "encoding: {type: avro, subject: ''}", "expected a name"),
        ("stdout", "encoding: {type: json_schema, message: m}", "has no effect"),
        ("sqs", "region: eu-west-1, encoding: avro", "only text"),
        ("nats", "url: 'nats://h', key_encoding: avro", "no binary key"),
        ("http", "url: 'http://h', encoding: avro", "has no topics"),
        (
            "http",
            "url: 'http://h', batch: {max_events: 2}, encoding: {type: avro, subject: s}",
            "clashes with `batch`",
        ),
    ] {
        let line = violation(&file_with_sink(kind, config));
        assert!(line.contains(expected), "{line}");
    }
    assert!(violation(&sink_with("encoding: avro")).contains("needs a schema registry"));
}

#[test]
fn an_encoding_that_may_surprise_gets_a_note() {
    let plain = file_with_sink("stdout", "encoding: avro, key_encoding: avro");
    assert_eq!(notes(&plain), Vec::<String>::new());
    for (from, to, expected) in [
        (", raw_payload: true", "", "the whole envelope"),
        ("type: outbox", "type: outbox, key_as: json", "the quotes"),
        (
            "key_encoding: avro",
            "key_encoding: {type: avro, subject: '${event_type}'}",
            "lose their order",
        ),
        ("id: pg1", "tables: [public.orders]", "captured tables stay JSON"),
    ] {
        assert!(
            notes(&plain.replace(from, to)).concat().contains(expected),
            "{expected}"
        );
    }
}

#[test]
fn a_deltaforge_file_with_raw_payloads_encodes_nothing() {
    for encoding in [
        "avro",
        "{type: avro, schema_registry_url: 'http://h', username: u, password: p, enum_mode: enum}",
    ] {
        let text = format!("{EXAMPLE}        encoding: {encoding}\n");
        assert!(!loaded(&text).pipeline.sink.encoding().is_set());
        assert!(notes(&text).concat().contains("as in DeltaForge"));
    }
}

#[test]
fn two_encodings_for_one_topic_are_refused() {
    let apart = file_with_sink("kafka", "brokers: 'h:1', topic: b, encoding: avro").replace(
        "sinks: [",
        "sinks: [{type: kafka, config: {id: json, brokers: 'h:1', topic: a}}, ",
    );
    loaded(&apart);
    for (from, to) in [("topic: b", "topic: a"), ("type: outbox", "type: outbox, topic: a")] {
        let shared = apart.replace(from, to);
        assert!(violation(&shared).contains("another encoding to the same topics"));
        loaded(&shared.replacen("'h:1'", "'other:1'", 1));
    }
}
