//! The forms of fields, the ways to store headers, a row's origin, and null values.

use proptest::prelude::*;
use tailpost_config::pipeline::{FieldSource, HeadersSource};

use super::*;

fn field(name: &str, form: FieldForm) -> FieldSource {
    let name = name.to_owned();
    FieldSource {
        name: name.into(),
        form,
    }
}

fn binary(bytes: &'static [u8]) -> CellValue {
    CellValue::Bytes(Bytes::from_static(bytes))
}

#[test]
fn a_key_a_value_and_a_header_are_sent_as_their_bytes_or_decoded() {
    let long = b"0123456789abcdef";
    for (form, cell, expected) in [
        (FieldForm::Bytes, binary(b"\xff\0"), Some(&b"\xff\0"[..])),
        (FieldForm::Bytes, binary(long), Some(long)),
        (FieldForm::Bytes, binary(b""), Some(b"")),
        (FieldForm::Base64, text("/+8="), Some(b"\xff\xef")),
        (FieldForm::Base64, text("_-8"), Some(b"\xff\xef")),
        (FieldForm::Base64, text("YWJj\r\nZA=="), Some(b"abcd")),
        (FieldForm::Base64, binary(b"YQ=="), Some(b"a")),
        (FieldForm::Base64, text(""), Some(b"")),
        (FieldForm::Base64, CellValue::Null, None),
    ] {
        let mut config = Config {
            key: Some(KeyRule::Field(field("c", form))),
            additional_headers: vec![("h".to_owned(), AdditionalHeader::Field(field("c", form)))],
            ..outbox()
        };
        config.columns.payload = field("c", form);
        let record = published(only(config).process(outbox_row(&[("c", ColumnKind::Text, cell)])));
        let header = record.headers.iter().find(|header| &*header.name == "h");
        let header = header.and_then(|header| header.value.as_deref());
        assert_eq!([record.key.as_deref(), record.value.as_deref(), header], [expected; 3]);
    }
}

#[test]
fn a_payload_that_is_not_base64_is_invalid_and_never_a_tombstone() {
    for content in [r#"{"payload":"a b"}"#, r#"{"payload":{}}"#] {
        let mut config = outbox();
        config.columns.payload.form = FieldForm::Base64;
        let (kind, text) = error(config, content);
        assert!(
            kind == ProcessErrorKind::Invalid && text.contains("is not Base64"),
            "{text}"
        );
    }
}

/// The headers as `name=value` words; `None` if the event is invalid.
fn stored_headers(names: Option<&str>, values: &str, form: FieldForm) -> Option<String> {
    let mut config = outbox();
    config.columns.headers = Some(HeadersSource {
        names: names.map(|_| "n".to_owned()),
        values: field("v", form),
    });
    let cells = [("payload", "1"), ("n", names.unwrap_or_default()), ("v", values)];
    let event = outbox_row(&cells.map(|(name, cell)| (name, ColumnKind::Text, text(cell))));
    let record = published(Ok(only(config).process(event).ok()?));
    let words = record.headers[1..].iter().map(|header| {
        format!(
            "{}={}",
            header.name,
            String::from_utf8_lossy(header.value.as_deref().unwrap())
        )
    });
    Some(Vec::from_iter(words).join(" "))
}

#[test]
fn headers_may_be_a_list_of_pairs_or_two_arrays() {
    for (names, values, expected) in [
        (None, " [ ] ", Some("")),
        (
            None,
            r#"[["a", "1"], ["a", 2.50], ["n", null], ["df-event-id", "x"]]"#,
            Some("a=1 a=2.50"),
        ),
        (
            None,
            r#"[{"Key": "a", "Value": "1"}, {"value": "2", "name": "b"}]"#,
            Some("a=1 b=2"),
        ),
        (None, r#"[["a"]]"#, None),
        (None, r#"[{"a": "1"}]"#, None),
        (None, r#"[[1, "a"]]"#, None),
        (Some("{a,b,n}"), r#"{1,"x, \"y",NULL}"#, Some(r#"a=1 b=x, "y"#)),
        (Some(r#"["a"]"#), r#"["1"]"#, Some("a=1")),
        (Some("{}"), "{}", Some("")),
        (Some("{a,b}"), "{1}", None),
        (Some("{NULL}"), "{1}", None),
    ] {
        assert_eq!(
            stored_headers(names, values, FieldForm::Text).as_deref(),
            expected,
            "{values}"
        );
    }
    let encoded = stored_headers(None, r#"[{"key": "a", "value": "ZXU="}]"#, FieldForm::Base64);
    assert_eq!(encoded.as_deref(), Some("a=eu"));
    assert_eq!(stored_headers(None, r#"{"a": "e u"}"#, FieldForm::Base64), None);
}

proptest! {
    #[test]
    fn reading_stored_headers_never_panics(names in prop::option::of(r#"[\[\]{}",:a1\\]{0,12}"#), values in r#"[\[\]{}",:=>a1\\]{0,16}"#) {
        stored_headers(names.as_deref(), &values, FieldForm::Text);
    }
}

#[test]
fn the_origin_of_a_row_gives_topic_key_headers_and_id_unless_the_row_has_such_a_field() {
    let mut config = Config {
        topic: Some(rule("${source.db}.${source.table}")),
        key: Some(KeyRule::Template(template("${source.schema}/${id}"))),
        additional_headers: vec![("tenant".to_owned(), "source.db".to_owned().into())],
        ..outbox()
    };
    config.columns.event_id = EventIdField::Joined {
        scope: vec!["source.db".to_owned()],
        name: "id".into(),
    };
    let mut chain = only(config);
    for (source, database) in [("/shop/orders", "shop"), (r#"{"db": "own"}"#, "own")] {
        let cells = [("id", "7"), ("payload", "1"), ("source", source)];
        let record = published(chain.process(outbox_row(
            &cells.map(|(name, cell)| (name, ColumnKind::Text, text(cell))),
        )));
        assert_eq!(*record.topic, format!("{database}.orders_outbox"));
        assert_eq!(record.key.as_deref(), Some(&b"public/7"[..]));
        assert_eq!(header(&record, "tenant"), Some(database));
        assert_eq!(header(&record, "df-event-id").unwrap(), format!("{database}:7"));
    }
}

#[test]
fn a_message_has_its_prefix_as_its_table_whatever_its_content() {
    let mut chain = only(Config {
        topic: Some(rule("${source.table}")),
        additional_headers: vec![("from".to_owned(), "source.table".to_owned().into())],
        ..outbox()
    });
    for (prefix, content) in [("orders", ORDER), ("bytes", "\u{8}\u{1}"), ("orders", "[]")] {
        let record = published(chain.process(message_to(prefix, content)));
        assert_eq!((&*record.topic, header(&record, "from")), (prefix, Some(prefix)));
    }
}
