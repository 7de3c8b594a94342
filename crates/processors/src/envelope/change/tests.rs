use proptest::prelude::*;
use serde_json::Value as Json;
use tailpost_core::event::{Change, SelectedAs};
use tailpost_core::row::ColumnKind;

use super::*;
use crate::error::ProcessErrorKind;
use crate::tests::sample::*;

fn envelope(event: ChangeEvent) -> String {
    let record = published(chain(vec![], &sink(Some("t"), None)).process(event));
    String::from_utf8(record.value.unwrap().to_vec()).unwrap()
}

fn source(table: &str) -> String {
    format!(
        r#""source":{{"version":"{}","connector":"postgresql","name":"pg1","db":"shop","schema":"public","table":"{table}","lsn":97500059648,"txId":731,"ts_ms":1700000000123}}"#,
        env!("CARGO_PKG_VERSION")
    )
}

#[test]
fn cells_are_written_as_json_by_column_type_without_reformatting() {
    let bytes = CellValue::Bytes(Bytes::from_static(b"\x00\xff"));
    let cells = [
        (
            "id",
            ColumnKind::Integer,
            text("-9223372036854775808"),
            "-9223372036854775808",
        ),
        ("t", ColumnKind::Boolean, text("t"), "true"),
        ("f", ColumnKind::Boolean, text("f"), "false"),
        ("float", ColumnKind::Float, text("1e+20"), "1e+20"),
        ("nan", ColumnKind::Float, text("NaN"), "\"NaN\""),
        ("inf", ColumnKind::Float, text("-Infinity"), "\"-Infinity\""),
        (
            "numeric",
            ColumnKind::Numeric,
            text("12345678901234567890.10"),
            "\"12345678901234567890.10\"",
        ),
        (
            "json",
            ColumnKind::Json,
            text("{\"a\": 1, \"a\":2}"),
            "{\"a\": 1, \"a\":2}",
        ),
        ("bytes", ColumnKind::Binary, bytes, "\"\\\\x00ff\""),
        ("none", ColumnKind::Binary, CellValue::Bytes(Bytes::new()), "\"\\\\x\""),
        (
            "uuid",
            ColumnKind::Uuid,
            text("11111111-2222-3333-4444-555555555555"),
            "\"11111111-2222-3333-4444-555555555555\"",
        ),
        ("a \"b\"", ColumnKind::Text, text("é\n\\"), "\"é\\n\\\\\""),
        ("empty", ColumnKind::Text, text(""), "\"\""),
        ("null", ColumnKind::Text, CellValue::Null, "null"),
    ];
    let columns: Vec<_> = cells.iter().map(|(name, kind, ..)| (*name, *kind)).collect();
    let values = cells.iter().map(|(_, _, value, _)| value.clone()).collect();
    let members: Vec<_> = cells
        .iter()
        .map(|(name, _, _, json)| format!("{}:{json}", Json::from(*name)))
        .collect();
    let event = row(
        SelectedAs::Table,
        Operation::Insert,
        &table("orders", &columns),
        None,
        Some(values),
    );
    let expected = format!(
        r#"{{"before":null,"after":{{{}}},{},"op":"c","ts_ms":1700000000123}}"#,
        members.join(","),
        source("orders")
    );
    assert_eq!(envelope(event), expected);
}

#[test]
fn each_operation_writes_its_before_and_after_rows() {
    let table = table("orders", &[("id", ColumnKind::Integer), ("note", ColumnKind::Text)]);
    let old = || Some(vec![text("1"), CellValue::Absent]);
    let new = || Some(vec![text("1"), text("x")]);
    let cases = [
        (Operation::Insert, None, new(), "null", r#"{"id":1,"note":"x"}"#, "c"),
        (Operation::Update, None, new(), "null", r#"{"id":1,"note":"x"}"#, "u"),
        (
            Operation::Update,
            old(),
            new(),
            r#"{"id":1}"#,
            r#"{"id":1,"note":"x"}"#,
            "u",
        ),
        (Operation::Delete, old(), None, r#"{"id":1}"#, "null", "d"),
        (Operation::Truncate, None, None, "null", "null", "t"),
    ];
    for (operation, before, after, before_json, after_json, letter) in cases {
        let expected = format!(
            r#"{{"before":{before_json},"after":{after_json},{},"op":"{letter}","ts_ms":1700000000123}}"#,
            source("orders")
        );
        assert_eq!(
            envelope(row(SelectedAs::Table, operation, &table, before, after)),
            expected
        );
    }
}

#[test]
fn unchanged_cells_come_from_the_old_row_or_are_listed_as_unchanged() {
    let columns = [
        ("id", ColumnKind::Integer),
        ("a", ColumnKind::Text),
        ("b\"", ColumnKind::Text),
        ("c", ColumnKind::Text),
    ];
    let new = || Some(vec![text("1"), CellValue::Unchanged, CellValue::Unchanged, text("x")]);
    let update = |old| {
        envelope(row(
            SelectedAs::Table,
            Operation::Update,
            &table("orders", &columns),
            old,
            new(),
        ))
    };
    let without = update(None);
    assert!(without.contains(r#""after":{"id":1,"c":"x"}"#), "{without}");
    assert!(
        without.ends_with(r#""ts_ms":1700000000123,"unchanged":["a","b\""]}"#),
        "{without}"
    );
    let with = update(Some(vec![text("1"), text("A"), CellValue::Absent, text("w")]));
    assert!(with.contains(r#""after":{"id":1,"a":"A","c":"x"}"#), "{with}");
    assert!(with.ends_with(r#","unchanged":["b\""]}"#), "{with}");
}

#[test]
fn a_non_utf8_text_cell_makes_the_event_invalid() {
    let table = table("orders", &[("note", ColumnKind::Text)]);
    let cell = CellValue::Text(Bytes::from_static(b"secret\xff"));
    let event = row(SelectedAs::Table, Operation::Insert, &table, None, Some(vec![cell]));
    let (kind, text) = failed(chain(vec![], &sink(Some("t"), None)).process(event));
    assert_eq!(kind, ProcessErrorKind::Invalid);
    assert!(
        text.starts_with("row of `public.orders` at ") && text.contains("`note` is not valid text"),
        "{text}"
    );
    assert!(!text.contains("secret"), "{text}");
}

#[test]
fn a_non_transactional_event_has_no_transaction() {
    let table = table("orders", &[("id", ColumnKind::Integer)]);
    let mut event = row(
        SelectedAs::Table,
        Operation::Insert,
        &table,
        None,
        Some(vec![text("1")]),
    );
    if let EventPosition::Postgres(position) = &mut event.position {
        position.xid = None;
    }
    event.commit_time_us = -1;
    assert!(envelope(event).contains(r#""txId":null,"ts_ms":-1}"#));
}

#[test]
fn the_envelope_uses_the_new_column_names_after_a_table_definition_changes() {
    let mut chain = chain(vec![], &sink(Some("t"), None));
    for columns in [["id", "a"], ["id", "b"]] {
        let table = table("orders", &columns.map(|name| (name, ColumnKind::Text)));
        let event = row(
            SelectedAs::Table,
            Operation::Insert,
            &table,
            None,
            Some(vec![text("1"), text("2")]),
        );
        let value = published(chain.process(event)).value.unwrap();
        let json: Json = serde_json::from_slice(&value).unwrap();
        assert_eq!(json["after"][columns[1]], "2");
    }
}

fn kind() -> impl Strategy<Value = ColumnKind> {
    // Not `Json`: such a cell holds valid JSON from the server, and arbitrary text is not valid JSON.
    prop::sample::select(vec![
        ColumnKind::Boolean,
        ColumnKind::Integer,
        ColumnKind::Float,
        ColumnKind::Numeric,
        ColumnKind::Binary,
        ColumnKind::Uuid,
        ColumnKind::Text,
    ])
}

fn value() -> impl Strategy<Value = CellValue> {
    prop_oneof![
        any::<String>().prop_map(|cell| text(&cell)),
        "[-+]?[0-9]{0,20}(\\.[0-9]{0,4})?".prop_map(|cell| text(&cell)),
        prop::collection::vec(any::<u8>(), 0..20).prop_map(|bytes| CellValue::Bytes(bytes.into())),
        prop::sample::select(vec![CellValue::Null, CellValue::Unchanged, CellValue::Absent]),
    ]
}

proptest! {
    #[test]
    fn an_envelope_is_json_whatever_the_cells(
        cells in prop::collection::vec((any::<String>(), kind(), value(), value()), 0..6),
        operation in prop::sample::select(vec![Operation::Insert, Operation::Update, Operation::Delete, Operation::Truncate]),
    ) {
        let columns: Vec<_> = cells.iter().map(|(name, kind, ..)| (name.as_str(), *kind)).collect();
        let old = cells.iter().map(|(_, _, old, _)| old.clone()).collect();
        let new = cells.iter().map(|(_, _, _, new)| new.clone()).collect();
        let event = row(SelectedAs::Table, operation, &table("orders", &columns), Some(old), Some(new));
        let json: Json = serde_json::from_str(&envelope(event)).unwrap();
        prop_assert_eq!(&json["op"], operation.op_code());
    }

    #[test]
    fn numbers_are_written_to_json_with_their_exact_digits(digits in "-?(0|[1-9][0-9]{0,40})", fraction in "\\.[0-9]{1,40}") {
        let columns = [("i", ColumnKind::Integer), ("n", ColumnKind::Numeric), ("f", ColumnKind::Float)];
        let values = vec![text(&digits), text(&format!("{digits}{fraction}")), text(&format!("{digits}{fraction}"))];
        let value = envelope(row(SelectedAs::Table, Operation::Insert, &table("t", &columns), None, Some(values)));
        let after = format!(r#""after":{{"i":{digits},"n":"{digits}{fraction}","f":{digits}{fraction}}}"#);
        prop_assert!(value.contains(&after), "{}", value);
    }

    #[test]
    fn encoding_arbitrary_cell_bytes_never_panics(bytes in prop::collection::vec(any::<u8>(), 0..40), kind in kind()) {
        let change = RowChange {
            operation: Operation::Insert,
            table: table("t", &[("c", kind)]),
            before: None,
            after: Some(Row { values: vec![CellValue::Text(bytes.into())] }),
        };
        let _ = chain(vec![], &sink(Some("t"), None)).process(event(SelectedAs::Table, Change::Row(change)));
    }
}
