//! The headers of a record.

use tailpost_config::pipeline::HeaderEncoding;

use super::*;

#[test]
fn headers_keep_empty_strings_and_omit_missing_or_non_scalar_fields() {
    let record = process(outbox(), r#"{"payload":1,"aggregate_type":"","event_type":[]}"#);
    assert_eq!(header(&record, "df-aggregate-type"), Some(""));
    assert_eq!(header(&record, "df-event-type"), None);
    assert_eq!(header(&record, "df-aggregate-id"), None);
}

#[test]
fn standard_headers_can_be_renamed_or_disabled() {
    let config = Config {
        header_names: HeaderNames {
            event_id: Some("id".to_owned()),
            aggregate_type: None,
            aggregate_id: None,
            event_type: Some("eventType".to_owned()),
        },
        ..outbox()
    };
    let record = process(config, ORDER);
    let names: Vec<_> = record.headers.iter().map(|header| &*header.name).collect();
    assert_eq!(names, ["id", "eventType"]);
    assert_eq!(header(&record, "id"), Some("7f"));
    assert_eq!(record.key.as_deref(), Some(&b"42"[..]), "the key stays");
    let config = Config {
        header_names: HeaderNames {
            event_id: None,
            ..HeaderNames::default()
        },
        ..outbox()
    };
    assert_eq!(process(config, ORDER).headers.len(), 3);
}

#[test]
fn a_missing_or_null_header_field_is_skipped_kept_or_rejected_as_configured() {
    let config = |on_missing, on_null| Config {
        additional_headers: vec![
            ("x-a".to_owned(), "a".to_owned().into()),
            ("x-b".to_owned(), "b".to_owned().into()),
        ],
        on_missing,
        on_null,
        ..outbox()
    };
    let with_null = r#"{"a": null, "b": "", "payload": 1}"#;
    let record = process(config(OnMissing::Skip, OnNull::Skip), with_null);
    assert!(record.headers.iter().all(|header| &*header.name != "x-a"));
    let record = process(config(OnMissing::Reject, OnNull::Keep), with_null);
    let values: Vec<_> = record
        .headers
        .iter()
        .skip(1)
        .map(|header| header.value.as_deref())
        .collect();
    assert_eq!(values, [None, Some(&b""[..])]);
    let without = r#"{"a": 1, "payload": 1}"#;
    assert_eq!(
        header(&process(config(OnMissing::Skip, OnNull::Keep), without), "x-a"),
        Some("1")
    );
    let (kind, text) = error(config(OnMissing::Reject, OnNull::Keep), without);
    assert_eq!(kind, ProcessErrorKind::Invalid);
    assert!(text.contains("there is no field `b` for the header `x-b`"), "{text}");
}

#[test]
fn header_values_are_json_encoded_if_configured() {
    let config = || Config {
        headers_as: HeaderEncoding::Json,
        on_null: OnNull::Keep,
        columns: OutboxColumns {
            headers: Some("meta".to_owned().into()),
            trace: Some("trace".into()),
            ..OutboxColumns::default()
        },
        additional_headers: ["n", "s", "b", "none", "missing", "o"]
            .map(|name| (format!("x-{name}"), name.to_owned().into()))
            .to_vec(),
        ..outbox()
    };
    let headers = |record: &Record| -> Vec<(String, String)> {
        let text = |value: &Option<Bytes>| String::from_utf8(value.as_deref().unwrap().to_vec()).unwrap();
        let headers = record.headers.iter();
        headers
            .map(|header| (header.name.to_string(), text(&header.value)))
            .collect()
    };
    let parent = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
    let content = format!(
        r#"{{"id": "7f", "aggregate_type": "a\"b", "aggregate_id": 42, "event_type": "T", "n": 1.50, "s": "", "b": true, "none": null,
         "o": {{}}, "trace": "{parent}", "meta": {{"m": "x", "i": 7, "z": null}}, "payload": 1}}"#
    );
    let record = process(config(), &content);
    let quoted = format!("\"{parent}\"");
    let expected = [
        ("df-event-id", r#""7f""#),
        ("df-aggregate-type", r#""a\"b""#),
        ("df-aggregate-id", "42"),
        ("df-event-type", r#""T""#),
        ("x-n", "1.50"),
        ("x-s", r#""""#),
        ("x-b", "true"),
        ("x-none", "null"),
        ("traceparent", &quoted),
        ("m", r#""x""#),
        ("i", "7"),
        ("z", "null"),
    ];
    assert_eq!(
        headers(&record),
        expected.map(|(name, value)| (name.to_owned(), value.to_owned()))
    );
    assert_eq!(record.key.as_deref(), Some(&b"42"[..]), "the key has a form of its own");

    let derived = process(config(), r#"{"payload": 1}"#);
    let expected = r#""00000016B374D848-00000016B374D800-2""#;
    assert_eq!(header(&derived, "df-event-id"), Some(expected));
    let cells = [
        ("id", ColumnKind::Uuid, text("01020304-0506-0708-090a-0b0c0d0e0f10")),
        ("aggregate_id", ColumnKind::Integer, text("-7")),
        ("event_type", ColumnKind::Text, text("5")),
        ("n", ColumnKind::Numeric, text("12.50")),
        ("b", ColumnKind::Boolean, text("t")),
        ("none", ColumnKind::Text, CellValue::Null),
        ("payload", ColumnKind::Text, text("x")),
    ];
    let record = published(only(config()).process(outbox_row(&cells)));
    let expected = [
        ("df-event-id", r#""01020304-0506-0708-090a-0b0c0d0e0f10""#),
        ("df-aggregate-id", "-7"),
        ("df-event-type", r#""5""#),
        ("x-n", r#""12.50""#),
        ("x-b", "true"),
        ("x-none", "null"),
    ];
    assert_eq!(
        headers(&record),
        expected.map(|(name, value)| (name.to_owned(), value.to_owned()))
    );
}

#[test]
fn a_json_field_can_be_copied_verbatim_to_a_header_and_an_envelope_field() {
    let config = |json_as, headers_as| Config {
        json_as,
        headers_as,
        on_null: OnNull::Keep,
        header_names: HeaderNames {
            event_id: None,
            ..HeaderNames::default()
        },
        additional_headers: vec![("x".to_owned(), "j".to_owned().into())],
        envelope_fields: vec![("m".to_owned(), "j".to_owned())],
        columns: OutboxColumns {
            headers: Some("more".to_owned().into()),
            ..OutboxColumns::default()
        },
        ..outbox()
    };
    let own = |bytes: &Option<Bytes>| bytes.as_deref().map(|bytes| String::from_utf8(bytes.to_vec()).unwrap());
    let check = |config: Config, event: ChangeEvent, header: Option<Option<&str>>, value: &str| {
        let record = published(only(config).process(event));
        let headers: Vec<_> = record.headers.iter().map(|header| own(&header.value)).collect();
        let header: Vec<_> = header.map(|text| text.map(str::to_owned)).into_iter().collect();
        assert_eq!((headers, own(&record.value)), (header, Some(value.to_owned())));
    };
    let cell = |kind, written: &str| {
        let cells = [("j", kind, text(written)), ("payload", ColumnKind::Text, text("1"))];
        outbox_row(&cells)
    };
    use tailpost_config::pipeline::HeaderEncoding::Json;
    use tailpost_config::pipeline::JsonFieldEncoding::{Compact, Value};
    for (written, json_as, headers_as, header, value) in [
        (
            r#"{"a": 1}"#,
            JsonFieldEncoding::Text,
            HeaderEncoding::Text,
            Some(r#"{"a": 1}"#),
            r#"{"payload":1,"m":"{\"a\": 1}"}"#,
        ),
        (
            r#"[1, 2]"#,
            Compact,
            HeaderEncoding::Text,
            Some("[1,2]"),
            r#"{"payload":1,"m":"[1,2]"}"#,
        ),
        (
            r#""s""#,
            JsonFieldEncoding::Text,
            HeaderEncoding::Text,
            Some(r#""s""#),
            r#"{"payload":1,"m":"\"s\""}"#,
        ),
        (
            "null",
            JsonFieldEncoding::Text,
            HeaderEncoding::Text,
            Some("null"),
            r#"{"payload":1,"m":"null"}"#,
        ),
        (
            "5",
            JsonFieldEncoding::Text,
            Json,
            Some(r#""5""#),
            r#"{"payload":1,"m":"5"}"#,
        ),
        (
            r#"{"a": 1}"#,
            Compact,
            Json,
            Some(r#""{\"a\":1}""#),
            r#"{"payload":1,"m":"{\"a\":1}"}"#,
        ),
    ] {
        let event = cell(ColumnKind::Json, written);
        check(config(json_as, headers_as), event, Some(header), value);
    }
    let object = || cell(ColumnKind::Json, r#"{"a": 1}"#);
    check(
        config(Value, HeaderEncoding::Text),
        object(),
        None,
        r#"{"payload":1,"m":{"a": 1}}"#,
    );
    let null = cell(ColumnKind::Json, "null");
    check(
        config(Value, HeaderEncoding::Text),
        null,
        Some(None),
        r#"{"payload":1,"m":null}"#,
    );
    let other = cell(ColumnKind::Text, r#"{"a": 1}"#);
    check(
        config(Compact, HeaderEncoding::Text),
        other,
        Some(Some(r#"{"a": 1}"#)),
        r#"{"payload":1,"m":"{\"a\": 1}"}"#,
    );
    for (j, headers_as, header) in [
        (r#"{"a": 1}"#, HeaderEncoding::Text, r#"{"a":1}"#),
        (r#"{"a": 1}"#, Json, r#"{"a":1}"#),
        (r#""s""#, HeaderEncoding::Text, "s"),
    ] {
        let event = message(format!(r#"{{"j": {j}, "payload": 1}}"#));
        let value = format!(r#"{{"payload":1,"m":{}}}"#, j.replace(' ', ""));
        check(config(Compact, headers_as), event, Some(Some(header)), &value);
        let event = message(format!(r#"{{"more": {{"c": {j}}}, "payload": 1}}"#));
        check(
            config(Compact, headers_as),
            event,
            Some(Some(header)),
            r#"{"payload":1}"#,
        );
    }
}

#[test]
fn the_headers_and_trace_fields_of_an_event_become_record_headers() {
    let config = || Config {
        columns: OutboxColumns {
            headers: Some("meta".to_owned().into()),
            trace: Some("span".into()),
            ..OutboxColumns::default()
        },
        header_names: HeaderNames {
            event_id: None,
            ..HeaderNames::default()
        },
        ..outbox()
    };
    let parent = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
    let content = format!(
        r#"{{"event_type": "T", "span": "traceparent={parent}\n", "meta": {{"df-event-type": "own", "traceparent": "own", "a": 1}}, "payload": 1}}"#
    );
    let record = process(config(), &content);
    let headers: Vec<_> = record.headers.iter().map(|header| &*header.name).collect();
    assert_eq!(headers, ["df-event-type", "traceparent", "a"]);
    assert_eq!(header(&record, "df-event-type"), Some("T"));
    assert_eq!(header(&record, "traceparent"), Some(parent));
    assert_eq!(header(&record, "a"), Some("1"));
    assert_eq!(
        process(config(), r#"{"payload": 1, "meta": null, "span": {}}"#).headers,
        []
    );
    for null in [CellValue::Null, text(" null ")] {
        let cells = [
            ("meta", ColumnKind::Json, null),
            ("payload", ColumnKind::Text, text("x")),
        ];
        assert_eq!(published(only(config()).process(outbox_row(&cells))).headers, []);
    }
    let (kind, text) = error(config(), r#"{"payload": 1, "meta": [1]}"#);
    assert_eq!(kind, ProcessErrorKind::Invalid);
    assert!(text.contains("`meta` holds no headers"), "{text}");
}

#[test]
fn a_header_from_a_template_follows_aliases_on_null_and_on_missing() {
    let config = |on_null, on_missing| {
        let text = template("shop.${event_type}@${time3:at}").with_conversions();
        let mut config = Config {
            additional_headers: vec![("h".to_owned(), AdditionalHeader::Template(text))],
            on_null,
            on_missing,
            ..outbox()
        };
        config.columns.event_type = "kind".into();
        config
    };
    let event = |members: &str| format!(r#"{{"payload": 1, {members}}}"#);
    for (members, on_null, expected) in [
        (
            r#""kind": "Paid", "at": 1767323045"#,
            OnNull::Skip,
            Some(Some("shop.Paid@2026-01-02T03:04:05.000Z")),
        ),
        (
            r#""kind": "", "at": 1767323045"#,
            OnNull::Skip,
            Some(Some("shop.@2026-01-02T03:04:05.000Z")),
        ),
        (r#""kind": "Paid", "at": null"#, OnNull::Skip, None),
        (r#""kind": "Paid", "at": null"#, OnNull::Keep, Some(None)),
        (r#""kind": null"#, OnNull::Keep, None),
    ] {
        let record = process(config(on_null, OnMissing::Skip), &event(members));
        let found = record.headers.iter().find(|header| &*header.name == "h");
        let found = found.map(|header| header.value.as_deref().map(|value| str::from_utf8(value).unwrap()));
        assert_eq!(found, expected, "{members}");
    }
    for (members, expected) in [
        (r#""kind": null"#, "no field `at` for the header `h`"),
        (r#""kind": "Paid", "at": "soon""#, "which `${time3:at}` needs"),
    ] {
        let (_, text) = error(config(OnNull::Skip, OnMissing::Reject), &event(members));
        assert!(text.contains(expected), "{text}");
    }
}
