//! Tests of the choice of a table and of its columns. A model wrote these tables in the styles of many applications.

use super::dialogue::Dialogue;
use super::field::EventField;
use super::mapping::ColumnMapping;
use super::table_choice::{TableChoice, choose_table};
use crate::sources::discovery::{FoundColumn, FoundTable, StoredType};

/// Reads `name column column:type column:type=value|value`. The default type is `varchar`. The first column is unique.
fn table(description: &str) -> FoundTable {
    let mut words = description.split_whitespace();
    let name = words.next().unwrap().to_owned();
    let columns = words.enumerate().map(|(index, word)| {
        let (word, values) = word.split_once('=').unwrap_or((word, ""));
        let (name, kind) = word.split_once(':').unwrap_or((word, "varchar"));
        FoundColumn {
            name: name.to_owned(),
            stored_as: match kind {
                "varchar" => StoredType::ShortText,
                "text" => StoredType::LongText,
                "json" => StoredType::Json,
                "bytes" => StoredType::Binary,
                "int" | "serial" => StoredType::Integer,
                "instant" => StoredType::Instant,
                _ => StoredType::Other,
            },
            is_nullable: false,
            is_unique: index == 0,
            is_counter: kind == "serial",
            samples: values
                .split_terminator('|')
                .map(|value| (value != "NULL").then(|| value.to_owned().into()))
                .collect(),
        }
    });
    FoundTable {
        schema: "public".to_owned(),
        name,
        columns: columns.collect(),
    }
}

/// The mapping as `field=column` words, or the error.
fn mapped(description: &str, dialogue: &mut Dialogue) -> String {
    match ColumnMapping::decide(&table(description), &[], dialogue) {
        Ok(mapping) => {
            let pairs = EventField::ALL
                .into_iter()
                .filter_map(|field| Some(format!("{}={}", field.name(), mapping.path(field)?)));
            pairs.collect::<Vec<_>>().join(" ")
        }
        Err(error) => error.to_string(),
    }
}

#[test]
fn columns_in_many_naming_styles_are_mapped_without_a_doubt() {
    for (description, expected) in [
        (
            "o Id Type:text Content:text OccurredOnUtc:instant ProcessedOnUtc:instant Error:text",
            "payload=Content event_type=Type event_id=Id timestamp=OccurredOnUtc",
        ),
        (
            "o id:serial kafka_topic kafka_key kafka_value create_time:local",
            "payload=kafka_value topic=kafka_topic key=kafka_key event_id=id",
        ),
        (
            "o id:serial event data:json eventable_type eventable_id actor_type actor_id",
            "payload=data aggregate_type=eventable_type aggregate_id=eventable_id event_type=event event_id=id",
        ),
        (
            "o offset:serial uuid payload:bytes metadata:json",
            "payload=payload event_id=uuid headers=metadata",
        ),
        (
            "o id:serial message_id=a|b message_type exchange routing_key message_body:text headers:text",
            "payload=message_body topic=routing_key event_type=message_type event_id=message_id headers=headers",
        ),
        (
            "o id source type subject data:json",
            "payload=data aggregate_id=subject event_type=type event_id=id",
        ),
        (
            "o pk options:json proto_payload:bytes",
            "payload=proto_payload event_id=pk",
        ),
        ("o id event:text body:text", "payload=body event_type=event event_id=id"),
        (
            "o OBX_ID OBX_TOPIC OBX_PAYLOAD_JSON:text",
            "payload=OBX_PAYLOAD_JSON topic=OBX_TOPIC event_id=OBX_ID",
        ),
        (
            "order_outbox seq:serial order_id user_id event:json",
            "payload=event aggregate_id=order_id event_id=seq",
        ),
        (
            "o id aggregate_id partition_key payload",
            "payload=payload aggregate_id=aggregate_id key=partition_key event_id=id",
        ),
        (
            r#"o id body:text={"aggregateId":1,"eventType":"a"}"#,
            "payload=body aggregate_id=body.aggregateId event_type=body.eventType event_id=id",
        ),
    ] {
        let mut dialogue = Dialogue::default();
        assert_eq!(mapped(description, &mut dialogue), expected);
        assert_eq!(dialogue.doubts, [""; 0], "{description}");
    }
}

#[test]
fn a_doubtful_column_is_left_out_and_its_flag_is_named() {
    for (columns, flag) in [
        ("event_id=a|a", "event_id=event_id"),
        ("event_id:int", "event_id=event_id"),
        ("headers:json=[]", "headers=headers"),
        ("metadata:text", "headers=metadata"),
        ("topic=NULL", "topic=topic"),
        ("queue channel", "topic=channel"),
        ("customer_id", "aggregate_id=customer_id"),
    ] {
        let mut dialogue = Dialogue::default();
        assert_eq!(
            mapped(&format!("o id payload {columns}"), &mut dialogue),
            "payload=payload event_id=id"
        );
        assert!(
            dialogue.doubts.concat().contains(&format!("--column {flag}")),
            "{columns}"
        );
    }
}

#[test]
fn a_column_whose_name_has_two_meanings_is_used_with_a_doubt() {
    for (column, field) in [
        ("subject", "topic"),
        ("aggregate", "aggregate_type"),
        ("event_id", "event_id"),
    ] {
        let (mut dialogue, choice) = (Dialogue::default(), format!("{field}={column}"));
        assert!(mapped(&format!("o id payload {column}"), &mut dialogue).contains(&choice));
        assert!(dialogue.doubts.concat().contains(&choice), "{column}");
    }
}

#[test]
fn an_unclear_payload_is_an_error_unless_somebody_answers() {
    for columns in [
        "body:json data:json",
        "before:json after:json",
        "event:text args:json",
        "payload_json:json payload_text:text",
    ] {
        let error = mapped(&format!("o id:serial {columns}"), &mut Dialogue::default());
        assert_eq!(error.matches("--column payload=").count(), 2, "{error}");
    }
    let mut dialogue = Dialogue {
        answers: Some(Box::new(&b"0\nwhat\n 2\r\n"[..])),
        ..Dialogue::default()
    };
    assert_eq!(
        mapped("o id body:json data:json", &mut dialogue),
        "payload=data event_id=id"
    );
}

#[test]
fn the_outbox_is_told_from_inboxes_jobs_archives_and_chats() {
    for (tables, expected) in [
        (
            "inbox id topic payload, outbox id payload, outbox_archive id payload, outbox_lock id",
            "outbox",
        ),
        (
            "app_outbox_published id body, app_outbox_received id body",
            "app_outbox_published",
        ),
        (
            "published Id Name Content Added StatusName, received Id Name Content Added StatusName",
            "published",
        ),
        (
            "IntegrationEventLog EventId EventTypeName Content TimesSent:int, orders id data:json",
            "IntegrationEventLog",
        ),
        (
            "jobs id queue payload, webhook_events id type payload sent_at, users id name",
            "nothing",
        ),
        (
            "messages id channel type content sent_at",
            "add --table public.messages, or --new-outbox",
        ),
        (
            "email_outbox id recipient subject body",
            "add --table public.email_outbox, or --new-outbox",
        ),
        (
            "a_outbox id payload, b_outbox id payload",
            "add --table public.a_outbox, or --table public.b_outbox",
        ),
    ] {
        let tables: Vec<_> = tables.split(',').map(table).collect();
        let found = match choose_table(&tables, None, None, &mut Dialogue::default()) {
            Ok(TableChoice::Table(table)) => table.name.clone(),
            Ok(_) => "nothing".to_owned(),
            Err(error) => error.to_string().split_once("Remedy: ").unwrap().1.to_owned(),
        };
        assert_eq!(found, expected);
    }
}
