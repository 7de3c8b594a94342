//! `layout` reads the outbox table of a library. Each file in tests/data/libraries has such a table, with an event for order 42
//! and one for order 43. The rows of the .NET libraries were written by the real libraries, except MassTransit's on MySQL.
//! A model wrote the others from the libraries' source code.

mod wrappers;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use crate::support::beds::kept_rows;
use crate::support::relay::Relay;
use crate::support::{Bed, Db, EditText, over_each};

const PIPELINE: &str = "
apiVersion: tailpost/v1
kind: Pipeline
metadata: {name: <name>}
spec:
  source: {type: <type>, config: {<source>, outbox: {tables: [TABLE]}}}
  processors: [{type: outbox, layout: LAYOUT, topic: '<topic>', additional_headers: {own-topic: topic}}]
  sinks: [{type: kafka, config: {id: k1, brokers: '<brokers>'}}]
";
/// Leaves out the event for order 42, which each table has from its start.
const SKIP: &str = "  existing_rows: skip\n";
const ID: &str = "019bc134-7a10-4c3e-9f6b-5d2a8e000042";
const CLASS: &str = "com.example.shop.OrderPlaced";
const MODULE_CLASS: &str = "com.example.shop.order.OrderPlaced";

/// A library's table, and the record for order 42.
struct Library {
    file: &'static str,
    table: &'static str,
    id: &'static str,
    topic: &'static str,
    key: Option<&'static str>,
    /// The place of the number 42 in the value.
    order: &'static str,
    header: (&'static str, &'static str),
}

const SPRING_MODULITH: Library = Library {
    file: "spring_modulith",
    table: "event_publication",
    id: ID,
    topic: MODULE_CLASS,
    key: None,
    order: "/orderId",
    header: ("__TypeId__", MODULE_CLASS),
};

fn libraries(db: Db) -> [Library; 8] {
    let either = |postgres, mysql| if db == Db::Postgres { postgres } else { mysql };
    let masstransit_id = either("2e350000-4e8a-2af1-ea46-08df636cf04f", ID);
    let cap_id = either("11093976670629889", "11093976694657025");
    [
        Library {
            file: "masstransit",
            table: "OutboxMessage",
            id: masstransit_id,
            topic: "Shop.Contracts.OrderPlaced",
            key: None,
            order: "/orderId",
            header: ("MessageId", masstransit_id),
        },
        Library {
            file: "nservicebus",
            table: "Sales_OutboxData",
            id: either(
                "7b7b357e-2ee7-43ca-8396-b52c0110f808",
                "ea444753-61c4-436c-8152-b52c0110ff21",
            ),
            topic: "Shop.Contracts.OrderPlaced",
            key: Some(either(
                "5724567b-db48-4921-89fa-b52c0110f7e9",
                "8423c4c8-4206-4ca1-8184-b52c0110fef3",
            )),
            order: "/OrderId",
            header: ("NServiceBus.MessageIntent", "Publish"),
        },
        Library {
            file: "cap",
            table: "*published",
            id: cap_id,
            topic: "shop.order.placed",
            key: Some(cap_id),
            order: "/OrderId",
            header: ("cap-msg-name", "shop.order.placed"),
        },
        Library {
            file: "wolverine",
            table: "wolverine_outgoing_envelopes",
            id: either(
                "08df636d-ac4d-b392-2af1-4e8a70500000",
                "08df636d-af85-04ac-2af1-4e8ad6500000",
            ),
            topic: "orders",
            key: Some("42"),
            order: "/orderId",
            header: ("message-type", "Shop.Contracts.OrderPlaced"),
        },
        Library {
            file: "eventuate",
            table: "message",
            id: "0000019bc1351ccb-0242ac1200050000",
            topic: "com.example.shop.Order",
            key: Some("42"),
            order: "/headers/event-aggregate-id",
            header: ("df-event-type", CLASS),
        },
        SPRING_MODULITH,
        Library {
            file: "spring_modulith_v1",
            ..SPRING_MODULITH
        },
        Library {
            file: "namastack",
            table: "outbox_record",
            id: ID,
            topic: "outbox-events",
            key: Some("42"),
            order: "/orderId",
            header: ("__TypeId__", CLASS),
        },
    ]
}

impl Library {
    /// Creates the table with its first row. Returns the pipeline, and the statement for the second row.
    fn prepare(&self, bed: &Bed) -> (String, String) {
        let dialect = if bed.db() == Db::Postgres { "postgres" } else { "mysql" };
        let path = format!(
            "{}/tests/data/libraries/{}.{dialect}.sql",
            env!("CARGO_MANIFEST_DIR"),
            self.file
        );
        let script = std::fs::read_to_string(path).unwrap();
        let (first, second) = script.split_at(script.rfind("INSERT INTO").unwrap());
        bed.app().run(first.trim().trim_end_matches(';'));
        let second = second.trim().trim_end_matches(';').to_owned();
        (pipeline_of(bed, self.file, self.table), second)
    }
}

/// Creates the topic, and returns the pipeline for a library's table.
pub(crate) fn pipeline_of(bed: &Bed, library: &str, table: &str) -> String {
    bed.kafka.create_topic(&bed.events(), 1, &[]);
    let layout = library.trim_end_matches("_v1");
    let table = match (layout, bed.db()) {
        ("spring_modulith", Db::Mysql | Db::Mariadb) => table.to_uppercase(),
        _ => table.to_owned(),
    };
    PIPELINE
        .edit("TABLE", &format!("'<schema>.{table}'"))
        .edit("LAYOUT", layout)
}

over_each!(each_library_layout_gives_the_expected_id_topic_key_and_payload:
    #[ignore] postgres, #[ignore] mysql, #[ignore] mariadb);
fn each_library_layout_gives_the_expected_id_topic_key_and_payload(db: Db) {
    for library in &libraries(db) {
        let bed = Bed::new(db);
        let (pipeline, second_row) = library.prepare(&bed);
        let mut relay = bed.relay(&kept_rows::with_start(&bed, &pipeline, "{backfill: true}"));
        relay.run_once();
        bed.app().run(&second_row);
        relay.run_once();
        let mut reader = bed.reader(&["events"]);
        let records = reader.exactly(2);
        let orders = records.iter().map(|record| {
            let value: Value = serde_json::from_slice(record.value.as_deref().unwrap()).unwrap();
            value.pointer(library.order).unwrap().to_string().replace('"', "")
        });
        assert_eq!(orders.collect::<Vec<_>>(), ["42", "43"], "{}", library.file);
        let (record, (name, value)) = (&records[0], library.header);
        assert_eq!(
            [
                record.header("df-event-id"),
                record.header("own-topic"),
                record.key_text(),
                record.header(name)
            ],
            [Some(library.id), Some(library.topic), library.key, Some(value)],
            "{}",
            library.file
        );
    }
}

#[test]
#[ignore = "make test-all"]
fn a_kill_between_the_messages_of_one_row_causes_no_loss_or_duplicates() {
    let bed = Bed::new(Db::Postgres);
    let (pipeline, _) = libraries(Db::Postgres)[1].prepare(&bed);
    let pipeline = pipeline.edit("id: k1,", "id: k1, exactly_once: true,")
        + SKIP
        + "  checkpoint: {type: kafka, config: {topic: '<name>.positions', replication_factor: 1}}\n\
           \x20 delivery: {max_in_flight_events: 2}\n";
    let mut relay = bed.relay(&pipeline);
    relay.run_once();
    let operations = (0..100).map(|n: u32| {
        let options = if n % 10 == 9 {
            json!({"Destination": "audit"})
        } else {
            json!({"EventType": "Placed, Shop"})
        };
        json!({"MessageId": format!("m{n}"), "Body": STANDARD.encode(n.to_string()), "Headers": {}, "Options": options})
    });
    let operations = Value::from_iter(operations);
    bed.app().run(&format!(
        r#"INSERT INTO "Sales_OutboxData" ("MessageId", "Operations") VALUES ('none', '[]'), ('many', '{operations}')"#
    ));
    for _ in 0..2 {
        relay.arm(Some("send:30"));
        relay.start();
        relay.wait_killed();
        assert!(relay.command(&["position", "show"], &[]).stdout.contains("in a row"));
    }
    relay.arm(None);
    relay.run_once();
    let expected: Vec<String> = (0..100).filter(|n| n % 10 != 9).map(|n: u32| n.to_string()).collect();
    assert_eq!(bed.values(90), expected);
}

#[test]
#[ignore = "make test-all"]
fn a_layout_mismatch_fails_check_for_a_table_and_halts_the_pipeline_for_a_row() {
    let bed = Bed::new(Db::Postgres);
    let (pipeline, second_row) = libraries(Db::Postgres)[2].prepare(&bed);
    bed.relay(&pipeline).checked(0, &["a record of "]);
    let with_key = bed.relay(&pipeline.edit("layout: cap", "layout: cap, key: '${Name}'"));
    with_key.checked(1, &["has no field `Name` with `layout: cap`"]);
    let other = bed.relay(&pipeline.edit("layout: cap", "layout: wolverine"));
    other.checked(1, &["has no column `body`, expected the table of `layout: wolverine`"]);
    let mut relay = bed.relay(&pipeline);
    relay.run_once();
    bed.app().run(&second_row.edit("Headers", "Other"));
    relay.start();
    relay.wait_halted(&["`layout: cap`", "`Content`"]);
}

#[test]
#[ignore = "make test-all"]
fn one_warning_is_logged_if_all_rows_are_for_other_spring_modulith_listeners() {
    const WARNING: &str = "all rows so far were skipped";
    let bed = Bed::new(Db::Postgres);
    let (pipeline, second_row) = SPRING_MODULITH.prepare(&bed);
    let mut relay = bed.relay(&(pipeline + SKIP));
    relay.start_ready();
    let mut app = bed.app();
    let mut write = |relay: &Relay, listener: &str| {
        app.run(&second_row.edit("tailpost", listener));
        app.run("DELETE FROM event_publication");
        bed.wait_done_to_the_end(relay);
    };
    write(&relay, "stock");
    write(&relay, "stock");
    assert_eq!((relay.count_log(WARNING), relay.published()), (1, 0));
    relay.wait_log("listener id contains `tailpost`");
    relay.stop();

    relay.start_ready();
    write(&relay, "tailpost");
    write(&relay, "stock");
    assert_eq!((relay.count_log(WARNING), relay.published()), (0, 1));
}

over_each!(cleanup_keeps_rows_that_the_outbox_library_delivers_itself: #[ignore] postgres, #[ignore] mysql);
fn cleanup_keeps_rows_that_the_outbox_library_delivers_itself(db: Db) {
    let [masstransit, _, _, wolverine, _, modulith, _, namastack] = libraries(db);
    let outbox_id = match db {
        Db::Postgres => "'2e350000-4e8a-2af1-91a5-08df636cf16e'",
        _ => "'019bc134-7a12-4c3e-9f6b-5d2a8e000043'",
    };
    for (library, ours, theirs) in [
        (masstransit, outbox_id, "NULL"),
        (wolverine, "kafka://", "rabbitmq://"),
        (modulith, "tailpost", "stock"),
        (namastack, "Tailpost", "Mail"),
    ] {
        let bed = Bed::new(db);
        kept_rows::allow_deletes(&bed);
        let (pipeline, second_row) = library.prepare(&bed);
        bed.app().run(&second_row.edit(ours, theirs));
        let pipeline = pipeline + "  cleanup: {after: 0s, delete_unpublished: true}\n";
        let mut relay = bed.relay(&kept_rows::with_start(&bed, &pipeline, "{backfill: true}"));
        relay.start_ready();
        // The count ends the first round.
        kept_rows::wait_kept(&relay, 0);
        let deleted = relay.metric("tailpost_cleanup_rows_total", &[]);
        assert_eq!((deleted, relay.published()), (1.0, 1), "{}", library.file);
    }
}

over_each!(a_replay_fails_if_the_outbox_library_has_marked_rows_as_sent:
    #[ignore] postgres, #[ignore] mysql, #[ignore] mariadb);
fn a_replay_fails_if_the_outbox_library_has_marked_rows_as_sent(db: Db) {
    let dispatch =
        r#"UPDATE "Sales_OutboxData" SET "Dispatched" = TRUE, "Operations" = '[]', "DispatchedAt" = '2026-01-15'"#;
    for (library, time, update) in [
        (1, "DispatchedAt", dispatch),
        (4, "creation_time", "UPDATE message SET published = 1"),
    ] {
        let bed = Bed::new(db);
        let (pipeline, _) = libraries(db)[library].prepare(&bed);
        let mut relay = bed.relay(&kept_rows::with_start(&bed, &pipeline, "{backfill: true}"));
        relay.run_once();
        bed.app()
            .run(&update.replace('"', if db == Db::Postgres { "\"" } else { "`" }));
        let ended = relay.command(
            &["replay"],
            &[
                "--since",
                "2026-01-01T00:00:00Z",
                "--from",
                "rows",
                "--time-column",
                time,
            ],
        );
        assert!(ended.code == 1 && ended.stderr.contains("marked as sent"), "{ended:?}");
    }
}

#[test]
#[ignore = "make test-all"]
fn an_event_of_nservicebus_for_two_subscribers_is_sent_once_and_an_audit_copy_never() {
    let bed = Bed::new(Db::Postgres);
    let mut relay = bed.relay(&(libraries(Db::Postgres)[1].prepare(&bed).0 + SKIP));
    relay.run_once();
    let operation = |id: &str, queue: &str, processed_by: Option<&str>| {
        let headers = json!({
            "NServiceBus.MessageIntent": "Publish",
            "NServiceBus.EnclosedMessageTypes": "Shop.Placed, Shop",
            "NServiceBus.ProcessingEndpoint": processed_by,
        });
        json!({"MessageId": id, "Options": {"Destination": queue}, "Body": STANDARD.encode(id), "Headers": headers})
    };
    let operations = json!([
        operation("1", "billing", None),
        operation("1", "shipping", None),
        operation("2", "audit", Some("Sales"))
    ]);
    bed.app().run(&format!(r#"INSERT INTO "Sales_OutboxData" ("MessageId", "PersistenceVersion", "Operations") VALUES ('m', '9', '{operations}')"#));
    relay.run_once();
    assert_eq!(bed.values(1), ["1"]);
}
