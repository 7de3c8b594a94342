//! How the fields of a message or row are read: ids, times, partitions and missing fields.

use super::*;

#[test]
fn an_outbox_message_becomes_a_record_with_the_expected_topic_key_timestamp_and_headers() {
    let config = Config {
        additional_headers: vec![
            ("x-trace".to_owned(), "trace".to_owned().into()),
            ("x-type".to_owned(), "event_type".to_owned().into()),
            ("x-none".to_owned(), "none".to_owned().into()),
        ],
        ..with_topic("${aggregate_type}.${event_type}")
    };
    let record = process(
        config,
        &ORDER.replace("\"id\"", "\"trace\": true, \"none\": null, \"id\""),
    );
    assert_eq!(&*record.topic, "Order.Created");
    assert_eq!(record.key.as_deref(), Some(&b"42"[..]));
    assert_eq!(record.value.as_deref(), Some(&b"{\"total\":1.50}"[..]));
    assert_eq!(record.timestamp_ms, 1_700_000_000_123);
    let headers: Vec<_> = record
        .headers
        .iter()
        .map(|header| {
            (
                &*header.name,
                std::str::from_utf8(header.value.as_ref().unwrap()).unwrap(),
            )
        })
        .collect();
    assert_eq!(
        headers,
        [
            ("df-event-id", "7f"),
            ("df-aggregate-type", "Order"),
            ("df-aggregate-id", "42"),
            ("df-event-type", "Created"),
            ("x-trace", "true"),
            ("x-type", "Created"),
        ]
    );
}

#[test]
fn the_event_id_comes_from_the_id_field_or_else_the_log_position() {
    let id = |value: &str| {
        let record = process(outbox(), &format!("{{\"payload\":1,\"id\":{value}}}"));
        header(&record, "df-event-id").map(str::to_owned)
    };
    assert_eq!(id("5").as_deref(), Some("5"));
    for none in ["null", "\"\"", "{}", "[]"] {
        assert_eq!(id(none).as_deref(), Some("00000016B374D848-00000016B374D800-2"));
    }
}

#[test]
fn a_lone_surrogate_is_rejected_in_topic_and_header_fields_but_allowed_in_the_payload() {
    let (kind, text) = error(outbox(), r#"{"payload":1,"aggregate_type":"se\ud800cret"}"#);
    assert_eq!(kind, ProcessErrorKind::Invalid);
    assert!(
        text.contains("`aggregate_type` is not valid text") && !text.contains("cret"),
        "{text}"
    );
    assert_eq!(
        error(with_topic("${a}"), r#"{"payload":1,"a":"\udc00"}"#).0,
        ProcessErrorKind::Invalid
    );
    assert_eq!(
        process(outbox(), r#"{"payload":"\ud800","\ud800":1,"x":"\udc00"}"#)
            .value
            .as_deref(),
        Some(&br#""\ud800""#[..])
    );
}

#[test]
fn outbox_row_columns_supply_the_topic_key_and_headers() {
    let uuid = CellValue::Bytes(Bytes::from_static(&[0xAB; 16]));
    let cells = [
        ("id", ColumnKind::Uuid, text("11111111-2222-3333-4444-555555555555")),
        ("aggregate_type", ColumnKind::Text, text("Order")),
        ("aggregate_id", ColumnKind::Binary, uuid),
        ("event_type", ColumnKind::Boolean, text("t")),
        ("payload", ColumnKind::Json, text("{\"customer\": {\"id\": 1.0}}")),
        ("extra", ColumnKind::Json, text("\"unquoted\"")),
    ];
    let config = Config {
        additional_headers: vec![("x".to_owned(), "extra".to_owned().into())],
        ..with_topic("${aggregate_type}.${event_type}.${payload.customer.id}")
    };
    let record = published(only(config).process(outbox_row(&cells)));
    assert_eq!(&*record.topic, "Order.true.1.0");
    assert_eq!(
        record.key.as_deref(),
        Some(&b"abababab-abab-abab-abab-abababababab"[..])
    );
    assert_eq!(
        header(&record, "df-event-id"),
        Some("11111111-2222-3333-4444-555555555555")
    );
    assert_eq!(
        header(&record, "df-aggregate-id"),
        Some("abababab-abab-abab-abab-abababababab")
    );
    assert_eq!(header(&record, "df-event-type"), Some("true"));
    assert_eq!(header(&record, "x"), Some("unquoted"));
}

#[test]
fn columns_are_looked_up_anew_when_the_table_changes() {
    let mut chain = only(with_topic("${aggregate_type}"));
    let one = outbox_row(&[
        ("aggregate_type", ColumnKind::Text, text("A")),
        ("payload", ColumnKind::Text, text("1")),
    ]);
    let two = outbox_row(&[
        ("payload", ColumnKind::Text, text("2")),
        ("aggregate_type", ColumnKind::Text, text("B")),
    ]);
    for (event, topic, value) in [(&one, "A", "1"), (&one, "A", "1"), (&two, "B", "2"), (&one, "A", "1")] {
        let record = published(chain.process(event.clone()));
        assert_eq!(
            (&*record.topic, record.value.as_deref()),
            (topic, Some(value.as_bytes()))
        );
    }
}

#[test]
fn an_insert_without_a_row_is_invalid() {
    let table = table("orders_outbox", &[("payload", ColumnKind::Text)]);
    for after in [None, Some(vec![])] {
        let event = row(SelectedAs::Outbox, Operation::Insert, &table, None, after);
        assert_eq!(failed(only(outbox()).process(event)).0, ProcessErrorKind::Invalid);
    }
}

#[test]
fn the_commit_time_is_rounded_down_to_milliseconds() {
    for (micros, millis) in [(1_999, 1), (-1, -1), (-1_000, -1), (i64::MIN, i64::MIN / 1000 - 1)] {
        let mut event = message("x");
        event.commit_time_us = micros;
        assert_eq!(published(only(outbox()).process(event)).timestamp_ms, millis);
    }
}

#[test]
fn on_missing_reject_refuses_an_event_that_lacks_a_configured_field() {
    let time = TimestampColumn {
        name: "at".into(),
        unit: None,
    };
    let columns = OutboxColumns {
        timestamp: Some(time),
        partition: Some("part".into()),
        headers: Some("meta".to_owned().into()),
        trace: Some("span".into()),
        ..OutboxColumns::default()
    };
    let config = |on_missing, key| Config {
        columns: columns.clone(),
        idempotency: Some(pipeline::IdempotencyConfig {
            header: "once".to_owned(),
            key,
        }),
        on_missing,
        ..outbox()
    };
    let of_column = || pipeline::IdempotencyKey::Column("request".to_owned());
    let of_hash = || pipeline::IdempotencyKey::Sha256 {
        parts: vec![template("orders"), template("${request.id}")],
        separator: "|".to_owned(),
    };
    let full = r#"{"at": null, "part": null, "meta": null, "request": null, "payload": 1}"#;
    for (field, place) in [
        ("at", "`columns.timestamp`"),
        ("part", "`columns.partition`"),
        ("meta", "`columns.headers`"),
        ("request", "the header `once`"),
    ] {
        let without = full.replace(&format!("\"{field}\""), "\"other\"");
        for key in [of_column(), of_hash()] {
            process(config(OnMissing::Reject, key.clone()), full);
            process(config(OnMissing::Skip, key.clone()), &without);
            let (kind, text) = error(config(OnMissing::Reject, key), &without);
            assert_eq!(kind, ProcessErrorKind::Invalid);
            assert!(
                text.contains(&format!("there is no field `{field}` for {place}")),
                "{text}"
            );
        }
    }
}

#[test]
fn the_record_timestamp_comes_from_the_event_field_if_present() {
    let config = |unit| Config {
        columns: OutboxColumns {
            timestamp: Some(TimestampColumn {
                name: "at".into(),
                unit,
            }),
            ..OutboxColumns::default()
        },
        ..outbox()
    };
    let of_message = |unit, at: &str| only(config(unit)).process(message(format!(r#"{{"at": {at}, "payload": 1}}"#)));
    assert_eq!(
        published(of_message(None, "1577934245678")).timestamp_ms,
        1_577_934_245_678
    );
    assert_eq!(published(of_message(Some(TimeUnit::Micros), "5000")).timestamp_ms, 5);
    assert_eq!(
        published(of_message(None, r#""2020-01-02T03:04:05.678+00:00""#)).timestamp_ms,
        1_577_934_245_678
    );
    let committed = 1_700_000_000_123;
    assert_eq!(published(of_message(None, "null")).timestamp_ms, committed);
    let without = only(config(None)).process(message(r#"{"payload": 1}"#));
    assert_eq!(published(without).timestamp_ms, committed);
    for at in [
        r#""infinity""#,
        r#""""#,
        "0",
        "-1",
        "2026",
        r#""1969-12-31""#,
        "{}",
        "[]",
        "true",
    ] {
        let (kind, text) = failed(of_message(None, at));
        assert_eq!(kind, ProcessErrorKind::Invalid);
        assert!(text.contains("`at` is not a time from 1970 to 9999-12-30"), "{text}");
    }
    let cells = [
        ("at", ColumnKind::Text, text("2020-01-02 03:04:05.678901")),
        ("payload", ColumnKind::Text, text("x")),
    ];
    let record = published(only(config(None)).process(outbox_row(&cells)));
    assert_eq!(record.timestamp_ms, 1_577_934_245_678);
}

#[test]
fn a_record_goes_to_the_partition_that_the_event_names() {
    let partition = |number: &str| {
        let config = Config {
            columns: OutboxColumns {
                partition: Some("part".into()),
                ..OutboxColumns::default()
            },
            ..outbox()
        };
        only(config).process(message(format!(r#"{{"part": {number}, "payload": 1}}"#)))
    };
    assert_eq!(published(partition("2")).partition, Some(2));
    assert_eq!(published(partition(r#""0""#)).partition, Some(0));
    assert_eq!(published(partition("null")).partition, None);
    assert_eq!(process(outbox(), r#"{"part": 2, "payload": 1}"#).partition, None);
    for number in ["-1", "1.0", "2147483648", r#""a""#, r#""""#, "true", "{}", "[1]"] {
        let (kind, text) = failed(partition(number));
        assert_eq!(kind, ProcessErrorKind::Invalid, "{number}");
        assert!(text.contains("`part` is not a valid partition"), "{text}");
    }
}
