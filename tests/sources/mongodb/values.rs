//! The keys and ids that the values of common drivers give.

use mongodb::bson::spec::BinarySubtype;
use mongodb::bson::{Binary, DateTime, doc};

use super::{PIPELINE, assert_arrived, numbered, with_start, write};
use crate::support::EditText;
use crate::support::beds::mongodb::{MongodbBed, address_of};
use crate::support::cli::tailpost;
use crate::support::server::OwnServer;

const UUID: &str = "00112233-4455-6677-8899-aabbccddeeff";

fn java_legacy_uuid() -> Binary {
    let bytes = 0x7766554433221100ffeeddccbbaa9988_u128.to_be_bytes().into();
    Binary {
        subtype: BinarySubtype::UuidOld,
        bytes,
    }
}

#[test]
fn an_event_has_the_applications_key_and_one_id_from_the_stream_and_from_its_document() {
    let bed = MongodbBed::new();
    let mut relay = bed.relay(&with_start("<start>").edit("<dsn>", "<dsn>&uuidRepresentation=javaLegacy"));
    relay.run_once();
    let last_day = DateTime::from_millis(253_402_300_799_999);
    let values = [
        (java_legacy_uuid().into(), UUID),
        (4_000_000_001.0.into(), "4000000001"),
        (last_day.into(), "9999-12-31T23:59:59.999Z"),
        (
            mongodb::bson::bson!({"order": 1.0, "version": 7}),
            r#"{"order":1,"version":7}"#,
        ),
    ];
    let documents = values.iter().map(
        |(value, _)| doc! {"_id": value, "aggregate_id": value, "payload": [value], "created_at": DateTime::now()},
    );
    bed.app().insert("outbox", documents);
    relay.run_once();
    let replayed = relay.command(&["replay"], &["--since", "1h", "--from", "rows"]);
    assert_eq!(replayed.code, 0, "{replayed:?}");
    let mut reader = bed.committed_reader(&["events"]);
    for (_, text) in values {
        let own = Vec::from_iter(reader.all().iter().filter(|record| record.key_text() == Some(text)));
        assert_eq!(
            Vec::from_iter(own.iter().map(|record| record.header("df-event-id"))),
            [Some(text); 2]
        );
        assert_eq!(own[0].value_text().unwrap().trim_matches(['[', '"', ']']), text);
    }
}

#[test]
fn a_legacy_uuid_of_unknown_order_halts_only_as_a_field_that_the_record_reads() {
    const REMEDY: &str = "uuidRepresentation=javaLegacy";
    let bed = MongodbBed::new();
    let uuid = java_legacy_uuid;
    let mut relay = bed.relay(PIPELINE);
    relay.start_ready();
    bed.app().insert(
        "outbox",
        [
            doc! {"aggregate_id": "k", "payload": {"order": uuid()}, "session": uuid()},
            doc! {"aggregate_id": uuid(), "payload": {"n": 1}},
        ],
    );
    relay.wait_halted(&["`aggregate_id` is a legacy UUID", REMEDY]);
    assert_eq!(bed.committed_reader(&["events"]).all().len(), 1);
    let checked = relay.command(&["check"], &[]);
    assert!(checked.stdout.contains(REMEDY), "{checked:?}");
    let made = tailpost(["init", &bed.url, "--to", "stdout"]);
    assert!(made.stderr.contains(REMEDY), "{made:?}");
}

#[test]
#[ignore = "make test-all"]
fn new_names_of_all_members_repeat_no_event() {
    let server = OwnServer::mongodb(&[]);
    let bed = MongodbBed::on(&server);
    let mut relay = bed.relay(&with_start("<start>").edit("<dsn>", "<dsn>&directConnection=true"));
    let mut app = bed.app();
    app.control_transaction("BEGIN").unwrap();
    app.insert("outbox", (1..=3).map(numbered));
    app.control_transaction("COMMIT").unwrap();
    relay.run_once();
    write(&bed, 4..=4);
    let admin = bed.admin();
    let mut config = admin
        .administer(doc! {"replSetGetConfig": 1})
        .get_document("config")
        .unwrap()
        .clone();
    config.insert("version", config.get_i32("version").unwrap() + 1);
    config.insert(
        "members",
        vec![doc! {"_id": 0, "host": address_of(&server).edit("127.0.0.1", "localhost")}],
    );
    admin.administer(doc! {"replSetReconfig": config});
    relay.run_once();
    assert_eq!(bed.committed_reader(&["events"]).all().len(), 4);
    assert_arrived(&bed, 1..=4);
}
