//! The value of a record: raw payloads, envelopes and additional members.

use super::*;

#[test]
fn a_payload_is_published_byte_for_byte() {
    let payloads = [
        r#"{"tags":[]}"#,
        r#"{"a":null}"#,
        r#"{"a":[1,2.5]}"#,
        r#"{"n":12345678901234567890.10}"#,
        r#"{"a":1,"a":2}"#,
        "{ \"b\" :\t1 ,\r\n \"a\": [ ] }",
        r#""quoted \u00e9 \ud800""#,
        "-0.0e-10",
        "false",
        "[]",
        "\"\"",
    ];
    for payload in payloads {
        for content in [
            format!("{{\"payload\":{payload}}}"),
            format!(" \r\n{{ \"payload\" :\t{payload}\n, \"x\" : {{}} }} "),
            format!("{{\"payload\":0,\"payload\":{payload}}}"),
            format!("{{\"p\\u0061yload\":{payload}}}"),
        ] {
            assert_eq!(
                process(outbox(), &content).value.as_deref(),
                Some(payload.as_bytes()),
                "{content}"
            );
        }
        let row = outbox_row(&[("payload", ColumnKind::Json, text(payload))]);
        assert_eq!(
            published(only(outbox()).process(row)).value.as_deref(),
            Some(payload.as_bytes())
        );
    }
}

#[test]
fn the_record_value_shares_the_message_buffer() {
    let content = Bytes::from(ORDER.to_owned());
    let value = published(only(outbox()).process(message(content.clone())))
        .value
        .unwrap();
    assert!(content.as_ptr_range().contains(&value.as_ptr()));
}

#[test]
fn a_message_that_is_not_a_json_object_is_used_whole_as_the_payload() {
    let contents: [&[u8]; 9] = [
        b"",
        b" ",
        b"text",
        b"[1, 2]",
        b"\"s\"",
        b"null",
        b"\xff\x00{}",
        b"{\"payload\":\"\xff\"}",
        b"\x5c\x00",
    ];
    for content in contents {
        let mut chain = only(with_topic("${aggregate_type}"));
        let record = published(chain.process(message(content)));
        assert_eq!(record.value.as_deref(), Some(content));
        assert_eq!(
            (&*record.topic, record.key, record.headers.len()),
            ("events.default", None, 1)
        );
    }
}

#[test]
fn a_missing_payload_is_invalid_and_a_null_one_a_tombstone() {
    for content in ["{}", r#"{"aggregate_id":"1","Payload":2}"#] {
        let (kind, text) = error(outbox(), content);
        assert_eq!(kind, ProcessErrorKind::Invalid);
        assert!(
            text.contains("`payload`") && text.contains("`columns.payload`"),
            "{text}"
        );
    }
    assert_eq!(process(outbox(), r#"{"payload":null}"#).value, None);
    assert_eq!(
        process(outbox(), r#"{"payload":""}"#).value.as_deref(),
        Some(&b"\"\""[..])
    );

    let cell = |value| published(only(outbox()).process(outbox_row(&[("payload", ColumnKind::Text, value)]))).value;
    assert_eq!(cell(CellValue::Null), None);
    assert_eq!(cell(text("")).as_deref(), Some(&b""[..]));
    assert_eq!(
        cell(CellValue::Bytes(Bytes::from_static(b"\\\0"))).as_deref(),
        Some(&b"\\\0"[..])
    );
    for absent in [
        outbox_row(&[("id", ColumnKind::Text, text("1"))]),
        outbox_row(&[("payload", ColumnKind::Text, CellValue::Absent)]),
        outbox_row(&[("payload", ColumnKind::Text, CellValue::Unchanged)]),
    ] {
        assert_eq!(failed(only(outbox()).process(absent)).0, ProcessErrorKind::Invalid);
    }
    let json_null = outbox_row(&[("payload", ColumnKind::Json, text("null"))]);
    assert_eq!(
        published(only(outbox()).process(json_null)).value.as_deref(),
        Some(&b"null"[..])
    );
}

#[test]
fn large_and_deeply_nested_payloads_are_published_unchanged() {
    let payloads = [
        format!("\"{}\"", "x".repeat(10 << 20)),
        format!("{}{}", "[".repeat(200), "]".repeat(200)),
        format!("{}1{}", "{\"a\":".repeat(500_000), "}".repeat(500_000)),
    ];
    for payload in payloads {
        let content = format!("{{\"aggregate_type\":\"Order\",\"payload\":{payload},\"aggregate_id\":\"1\"}}");
        let record = process(with_topic("${aggregate_type}"), &content);
        assert_eq!(&*record.topic, "Order");
        assert!(record.value.unwrap() == payload.as_bytes());
        let enveloped = process(
            Config {
                raw_payload: false,
                ..outbox()
            },
            &content,
        )
        .value
        .unwrap();
        assert!(enveloped.starts_with(format!("{{\"before\":null,\"after\":{payload},").as_bytes()));
    }
}

#[test]
fn enveloped_payloads_are_json_or_become_a_json_string() {
    let config = || Config {
        raw_payload: false,
        ..outbox()
    };
    let tail = r#""lsn":97500059648,"txId":731,"ts_ms":1700000000123},"op":"c","ts_ms":1700000000123}"#;
    let start = format!(
        r#""source":{{"version":"{}","connector":"postgresql","name":"pg1","#,
        env!("CARGO_PKG_VERSION")
    );
    for (content, after) in [
        (r#"{"payload":{"n": 1.10, "n": 2}}"#, r#"{"n": 1.10, "n": 2}"#),
        (r#"{"payload":null}"#, "null"),
        ("[ 1 ]", "[ 1 ]"),
        ("te\"xt", r#""te\"xt""#),
        ("", r#""""#),
        ("{payload:1", r#""{payload:1""#),
    ] {
        let value = process(config(), content).value.unwrap();
        let expected = format!(r#"{{"before":null,"after":{after},{start}"table":"outbox",{tail}"#);
        assert_eq!(std::str::from_utf8(&value).unwrap(), expected);
    }
    for (kind, cell, after) in [
        (ColumnKind::Json, text("{\"a\" :1}"), "{\"a\" :1}"),
        (ColumnKind::Text, text("{\"a\" :1}"), "{\"a\" :1}"),
        (ColumnKind::Text, text("{a}"), "\"{a}\""),
        (ColumnKind::Numeric, text("1.10"), "\"1.10\""),
        (ColumnKind::Boolean, text("f"), "false"),
        (ColumnKind::Binary, CellValue::Bytes(Bytes::from_static(b"[1]")), "[1]"),
        (
            ColumnKind::Binary,
            CellValue::Bytes(Bytes::from_static(b"[1")),
            "\"[1\"",
        ),
        (ColumnKind::Text, CellValue::Null, "null"),
    ] {
        let value = published(only(config()).process(outbox_row(&[("payload", kind, cell)])))
            .value
            .unwrap();
        let place = r#""db":"shop","schema":"public","table":"orders_outbox","#;
        let expected = format!(r#"{{"before":null,"after":{after},{start}{place}{tail}"#);
        assert_eq!(std::str::from_utf8(&value).unwrap(), expected);
    }
}

#[test]
fn a_non_utf8_payload_in_an_envelope_makes_the_event_invalid() {
    let config = || Config {
        raw_payload: false,
        ..outbox()
    };
    let bytes = || CellValue::Bytes(Bytes::from_static(b"\xff"));
    let row = outbox_row(&[("payload", ColumnKind::Binary, bytes())]);
    for event in [message(&b"\xff"[..]), row] {
        let (kind, text) = failed(only(config()).process(event));
        assert_eq!(kind, ProcessErrorKind::Invalid);
        assert!(text.contains("`raw_payload: true`"), "{text}");
    }
}

#[test]
fn envelope_fields_are_written_next_to_the_payload() {
    let value = |payload_as, payload: &str| {
        let content = format!(r#"{{"event_type": "a\"b", "n": 1.50, "nothing": null, "payload": {payload}}}"#);
        let value = process(with_members(payload_as), &content).value.unwrap();
        String::from_utf8(value.to_vec()).unwrap()
    };
    let with =
        |payload: &str| format!(r#"{{"payload":{payload},"my event_type":"a\"b","my n":1.50,"my nothing":null}}"#);
    for form in [PayloadEncoding::Raw, PayloadEncoding::Text, PayloadEncoding::JsonString] {
        assert_eq!(value(form, "null"), with("null"), "{form:?}");
    }
    assert_eq!(value(PayloadEncoding::Raw, r#"{"a": 1.0}"#), with(r#"{"a": 1.0}"#));
    assert_eq!(value(PayloadEncoding::Raw, r#""x""#), with(r#""x""#));
    assert_eq!(
        value(PayloadEncoding::JsonString, r#"{"a": 1}"#),
        with(r#""{\"a\": 1}""#)
    );
    assert_eq!(value(PayloadEncoding::JsonString, r#""x""#), with(r#""x""#));
    assert_eq!(value(PayloadEncoding::Text, r#""{\"a\": 1}""#), with(r#""{\"a\": 1}""#));
    for form in [PayloadEncoding::Compact, PayloadEncoding::Expanded] {
        assert_eq!(value(form, "null"), with("null"), "{form:?}");
    }
    assert_eq!(value(PayloadEncoding::Compact, r#"{"a": 1.50}"#), with(r#"{"a":1.50}"#));
    assert_eq!(value(PayloadEncoding::Expanded, r#"{"a": 1.50}"#), with(r#"{"a":1.5}"#));
    assert_eq!(
        value(PayloadEncoding::Expanded, r#"{"a": [1, ""]}"#),
        with(r#""{\"a\": [1, \"\"]}""#)
    );
    let text = outbox_row(&[("payload", ColumnKind::Text, text("{oops"))]);
    let config = with_members(PayloadEncoding::Compact);
    let record = published(only(config).process(text));
    assert_eq!(record.value.as_deref(), Some(&br#"{"payload":"{oops"}"#[..]));
}

#[test]
fn a_non_utf8_payload_with_envelope_fields_fails_and_names_the_field() {
    for form in [
        PayloadEncoding::Raw,
        PayloadEncoding::Compact,
        PayloadEncoding::JsonString,
    ] {
        let bytes = CellValue::Bytes(Bytes::from_static(b"\xff"));
        let row = outbox_row(&[("payload", ColumnKind::Binary, bytes)]);
        let (kind, text) = failed(only(with_members(form)).process(row));
        assert_eq!(kind, ProcessErrorKind::Invalid);
        assert!(
            text.contains("`payload` is not valid text: its bytes are not UTF-8") && !text.contains("raw_payload"),
            "{form:?}: {text}"
        );
    }
}

#[test]
fn null_payload_members_are_omitted_if_configured() {
    let config = Config {
        payload_as: PayloadEncoding::Compact,
        left_out: OmittedMembers {
            null_members: true,
            empty_arrays: false,
        },
        ..outbox()
    };
    let record = process(config, r#"{"payload": {"a": null, "b": [ ], "c": {"d": null}}}"#);
    assert_eq!(record.value.as_deref(), Some(&br#"{"b":[],"c":{}}"#[..]));
}

#[test]
fn envelope_fields_are_encoded_by_their_column_types() {
    let config = Config {
        on_missing: OnMissing::Reject,
        envelope_fields: ["t", "i", "b", "j"]
            .map(|name| (name.to_owned(), name.to_owned()))
            .to_vec(),
        ..outbox()
    };
    let cells = [
        ("payload", ColumnKind::Json, text(r#"{"a": 1}"#)),
        ("t", ColumnKind::Text, text("7")),
        ("i", ColumnKind::Integer, text("9007199254740993")),
        ("b", ColumnKind::Boolean, text("t")),
        ("j", ColumnKind::Json, CellValue::Null),
    ];
    let record = published(only(config.clone()).process(outbox_row(&cells)));
    let expected = r#"{"payload":{"a": 1},"t":"7","i":9007199254740993,"b":true,"j":null}"#;
    assert_eq!(record.value.as_deref(), Some(expected.as_bytes()));
    let (kind, text) = failed(only(config).process(outbox_row(&cells[..4])));
    assert_eq!(kind, ProcessErrorKind::Invalid);
    assert!(
        text.contains("there is no field `j` for the value's member `j`"),
        "{text}"
    );
}
