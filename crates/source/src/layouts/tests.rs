use bytes::{BufMut, Bytes};
use proptest::prelude::*;
use tailpost_core::row::{CellValue, Column, ColumnKind, NameCase, Row};

use super::*;

/// The names and values of a row's columns.
type Cells<'a> = [(&'a str, &'a [u8])];

/// The messages in a row with these cells.
fn unpacked(layout: TableLayout, cells: &Cells<'_>) -> Result<Vec<LibraryMessage>, LayoutError> {
    let columns = cells.iter().map(|(name, _)| Column {
        name: (*name).to_owned(),
        declared: Default::default(),
        kind: ColumnKind::Text,
        key: false,
    });
    let table = Table {
        database: "d".to_owned(),
        schema: "s".to_owned(),
        name: "t".to_owned(),
        columns: columns.collect(),
        keyed: false,
        id_restarts: false,
        id_generation: None,
        name_case: NameCase::Sensitive,
    };
    let values = cells
        .iter()
        .map(|(_, bytes)| CellValue::Text(Bytes::copy_from_slice(bytes)));
    let row = Row {
        values: values.collect(),
    };
    unpack_messages(
        layout,
        &Default::default(),
        LibraryRow {
            table: &table,
            row: &row,
        },
    )
}

#[test]
fn rows_that_the_outbox_library_delivers_itself_unpack_to_no_messages() {
    let cases: [(TableLayout, &Cells<'_>); 6] = [
        (TableLayout::MassTransit, &[("inbox_message_id", b"1"), ("body", b"{}")]),
        (TableLayout::Wolverine, &[("destination", b"rabbitmq://queue/a")]),
        (TableLayout::Eventuate, &[("published", b"1")]),
        (
            TableLayout::SpringModulith,
            &[("LISTENER_ID", b"shop.Inventory.on(shop.Placed)")],
        ),
        (TableLayout::Namastack, &[("handler_id", b"shop.Mailer#handle")]),
        (
            TableLayout::NServiceBus,
            &[(
                "Operations",
                br#"[{"MessageId":"1","Headers":{},"Options":{"Destination":"Billing"}}]"#,
            )],
        ),
    ];
    for (layout, cells) in cases {
        assert_eq!(unpacked(layout, cells), Ok(Vec::new()), "{layout:?}");
    }
}

#[test]
fn a_masstransit_row_with_an_enqueue_time_is_unpacked_as_scheduled() {
    let body = br#"{"messageType": ["urn:message:Shop:Placed"], "message": {}}"#;
    let cells: [(_, &[u8]); 4] = [
        ("OutboxId", b"o"),
        ("MessageId", b"m"),
        ("EnqueueTime", b"2030-01-01"),
        ("Body", body),
    ];
    assert!(unpacked(TableLayout::MassTransit, &cells).unwrap()[0].is_scheduled);
}

#[test]
fn a_cap_payload_keeps_its_exact_bytes_when_the_json_keys_are_lower_case() {
    let content = br#"{"headers":{"a":null,"b":1},"value":{ "z": 1.10, "a": "\u00e9" }}"#;
    let message = &unpacked(TableLayout::Cap, &[("Id", b"1"), ("Name", b"t"), ("Content", content)]).unwrap()[0];
    assert_eq!(&message.payload[..], br#"{ "z": 1.10, "a": "\u00e9" }"#);
    assert_eq!(serde_json::json!(message.headers), serde_json::json!({"b": "1"}));
}

#[test]
fn the_time_of_a_wolverine_envelope_becomes_the_sent_at_header() {
    let without_headers = b"\xb9\x99\x4c\xac\x6d\x63\xdf\x48\0\0\0\0\0\0\0\0";
    let (headers, _) = wolverine::decode_envelope(Bytes::from_static(without_headers)).unwrap();
    assert_eq!(headers["sent-at"], "2026-12-26 16:31:20:318610 Z");
}

proptest! {
    #[test]
    fn a_wolverine_envelope_is_decoded_and_a_truncated_envelope_is_refused(value in "\\PC{0,200}", data: Vec<u8>, cut: prop::sample::Index) {
        let mut body = vec![0; 8];
        body.put_u32_le(1);
        body.put_slice(b"\x01k");
        match value.len() {
            short @ 0..128 => body.put_u8(short as u8),
            long => body.put_slice(&[long as u8 | 0x80, (long >> 7) as u8]),
        }
        body.put_slice(value.as_bytes());
        body.put_u32_le(data.len() as u32);
        body.put_slice(&data);
        let body = Bytes::from(body);
        let (headers, payload) = wolverine::decode_envelope(body.clone()).unwrap();
        prop_assert_eq!((headers["k"].as_str(), &payload[..]), (Some(value.as_str()), &data[..]));
        prop_assert_eq!(wolverine::decode_envelope(body.slice(..cut.index(body.len()))), None);
    }

    #[test]
    fn unpacking_a_row_of_arbitrary_cells_never_panics(bytes: Vec<u8>, text in "[\\[\\]{}\":,a-z0-9]{0,40}") {
        for (_, layout) in TableLayout::NAMED {
            for cell in [&bytes[..], text.as_bytes()] {
                let fixed: [(&str, &[u8]); 3] =
                    [("destination", b"kafka://topic/t"), ("listener_id", b"tailpost"), ("handler_id", b"tailpost")];
                let others = layout.required_columns().iter().map(|name| (*name, cell));
                let cells: Vec<_> = fixed.into_iter().chain(others).collect();
                prop_assert!(unpacked(layout, &cells).map_or(true, |messages| messages.len() <= 1));
            }
        }
    }
}
