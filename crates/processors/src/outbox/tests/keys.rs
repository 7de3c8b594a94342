//! The key of a record and its formats.

use super::*;

#[test]
fn the_record_key_comes_from_a_key_template_or_the_aggregate_id() {
    let key = |template_text: Option<&str>, sink_key: Option<&str>, content: &'static str| {
        let config = Config {
            key: template_text.map(template).map(KeyRule::Template),
            ..outbox()
        };
        let record = published(chain(vec![config], &sink(None, sink_key)).process(message(content)));
        record.key.map(|key| String::from_utf8(key.to_vec()).unwrap())
    };
    let some = |text: &str| Some(text.to_owned());
    assert_eq!(key(None, None, r#"{"payload":1,"aggregate_id":"a\u00e9"}"#), some("aé"));
    assert_eq!(key(None, None, r#"{"payload":1,"aggregate_id":1.0}"#), some("1.0"));
    for none in [
        r#"{"payload":1}"#,
        r#"{"payload":1,"aggregate_id":null}"#,
        r#"{"payload":1,"aggregate_id":{}}"#,
        r#"{"payload":1,"aggregate_id":""}"#,
    ] {
        assert_eq!(key(None, None, none), None);
    }
    let nested = r#"{"payload":{"customer":{"id":7}},"aggregate_id":"1"}"#;
    assert_eq!(key(Some("c-${payload.customer.id}"), None, nested), some("c-7"));
    assert_eq!(
        key(Some("c-${payload.customer.name}"), Some("${aggregate_id}"), nested),
        some("1")
    );
    assert_eq!(key(None, Some("s-${payload.customer.id}"), nested), some("1"));
    assert_eq!(
        key(
            None,
            Some("s-${payload.customer.id}"),
            r#"{"payload":{"customer":{"id":7}}}"#
        ),
        some("s-7")
    );
}

#[test]
fn keys_are_json_encoded_or_kept_empty_if_configured() {
    let key = |config: Config, id: &str| {
        let content = format!(r#"{{"aggregate_id": {id}, "payload": 1}}"#);
        let key = process(config, &content).key;
        key.map(|key| String::from_utf8(key.to_vec()).unwrap())
    };
    let json = |keep_empty_key| Config {
        key_as: KeyEncoding::Json,
        keep_empty_key,
        ..outbox()
    };
    for (id, expected) in [
        (r#""4\"2""#, r#""4\"2""#),
        ("42", "42"),
        ("true", "true"),
        ("null", "null"),
        ("{}", "null"),
        (r#""""#, "null"),
    ] {
        assert_eq!(key(json(false), id).as_deref(), Some(expected), "{id}");
    }
    assert_eq!(key(json(true), r#""""#).as_deref(), Some(r#""""#));
    let text = |keep_empty_key| Config {
        keep_empty_key,
        ..outbox()
    };
    assert_eq!(key(text(false), r#""""#), None);
    assert_eq!(key(text(true), r#""""#).as_deref(), Some(""));
    assert_eq!(key(text(true), "null"), None);
    let of_template = Config {
        key: Some(KeyRule::Template(template("${aggregate_id}"))),
        ..json(false)
    };
    assert_eq!(
        key(of_template, "42").as_deref(),
        Some(r#""42""#),
        "a template makes text"
    );
}

#[test]
fn key_schema_wraps_the_key_in_a_schema_envelope() {
    let key = |id: &str| {
        let config = Config {
            key_as: KeyEncoding::Json,
            key_schema: Some(pipeline::ConnectSchemaSource::Fixed(
                r#"{"type": "string", "optional": true}"#.to_owned(),
            )),
            ..outbox()
        };
        let key = process(config, &format!(r#"{{"aggregate_id": {id}, "payload": 1}}"#))
            .key
            .unwrap();
        String::from_utf8(key.to_vec()).unwrap()
    };
    for (id, expected) in [(r#""a😀""#, r#""a\uD83D\uDE00""#), ("42", "42"), ("null", "null")] {
        let expected = format!(r#"{{"schema":{{"type":"string","optional":true}},"payload":{expected}}}"#);
        assert_eq!(key(id), expected);
    }
}

#[test]
fn a_json_key_is_encoded_by_its_column_type() {
    let key = |kind: ColumnKind, cell: &str| {
        let config = Config {
            key_as: KeyEncoding::Json,
            ..outbox()
        };
        let cells = [
            ("aggregate_id", kind, text(cell)),
            ("payload", ColumnKind::Text, text("x")),
        ];
        let key = published(only(config).process(outbox_row(&cells))).key.unwrap();
        String::from_utf8(key.to_vec()).unwrap()
    };
    assert_eq!(key(ColumnKind::Integer, "-1"), "-1");
    assert_eq!(key(ColumnKind::Text, "1"), r#""1""#);
    assert_eq!(key(ColumnKind::Boolean, "t"), "true");
    assert_eq!(key(ColumnKind::Float, "NaN"), r#""NaN""#);
    assert_eq!(key(ColumnKind::Json, " 5"), "5");
    assert_eq!(key(ColumnKind::Json, r#""5""#), r#""5""#);
}
