//! The steps of docs/operate/change-the-outbox.md, and what happens without them.

use std::collections::BTreeSet;

use crate::support::beds::kept_rows::{self, FROM_NOW, Writer, insert};
use crate::support::cli::tailpost;
use crate::support::kafka::Record;
use crate::support::relay::Relay;
use crate::support::{ANY_OUTBOX, Bed, DEAD_LETTERS, DEADLINE, Db, EditText, Event, eventually, over_each};

fn with_columns(bed: &Bed, start: &str, columns: &str) -> String {
    let pipeline = kept_rows::pipeline(bed, start, DEAD_LETTERS.trim());
    bed.fill(&pipeline.edit("raw_payload", &format!("columns: {{{columns}}}, raw_payload")))
}

fn reload(relay: &mut Relay, pipeline: &str) {
    let streams = relay.count_log("streaming");
    relay.rewrite(pipeline);
    let ended = tailpost(["reload", "--http", &relay.http()]);
    assert_eq!(ended.code, 0, "{ended:?}");
    // The command returns before the old pipeline has stopped, and that one is still ready.
    eventually(DEADLINE, "the new pipeline's stream", || {
        relay.count_log("streaming") > streams
    });
    relay.wait_ready();
}

/// Waits for the rows `0..rows`, and checks the key and the id of every record.
fn assert_complete(bed: &Bed, rows: u64) -> Vec<Record> {
    let number = |record: &Record| crate::support::load::identity(record).unwrap().1;
    let mut reader = bed.reader(&["events"]);
    let records = reader.until("all rows", |records| {
        BTreeSet::from_iter(records.iter().map(number)).len() as u64 == rows
    });
    for record in records {
        let n = number(record);
        assert_eq!(record.key_text(), Some(&*(n % 1000).to_string()));
        assert_eq!(record.header("df-event-id"), Some(&*format!("e{n}")));
    }
    records.to_vec()
}

over_each!(columns_are_renamed_under_load_and_every_record_is_whole: postgres, mysql, mariadb);
fn columns_are_renamed_under_load_and_every_record_is_whole(db: Db) {
    let bed = kept_rows::bed(db);
    let mut app = bed.app();
    app.run("ALTER TABLE events ADD COLUMN event_type varchar(9) DEFAULT 'Placed'");
    let file = |key: &str, id: &str, kind: &str| {
        with_columns(
            &bed,
            "",
            &format!("aggregate_id: {key}, event_id: {id}, event_type: {kind}"),
        )
    };
    let mut relay = bed.relay(&file("aggregate_id", "id", "event_type"));
    relay.start_ready();
    let writer = Writer::start(&bed, 0, false);
    let go_on = |writer: &Writer| {
        let end = writer.ask_for(100);
        crate::support::reaches(end, "further rows", || writer.next());
    };
    go_on(&writer);
    let lists = file("[entity_id, aggregate_id]", "[uuid, id]", "[kind, event_type]");
    reload(&mut relay, &lists);
    relay.checked(0, &[]);
    // The old application goes on beside the new column.
    for statement in [
        "ALTER TABLE events RENAME COLUMN event_type TO kind",
        "ALTER TABLE events ADD COLUMN entity_id varchar(40)",
        "UPDATE events SET entity_id = aggregate_id",
    ] {
        app.run(statement);
        go_on(&writer);
    }
    let mut rows = writer.stop();
    let mut id = "id";
    for (statement, new_id) in [
        ("UPDATE events SET entity_id = aggregate_id", "id"),
        ("ALTER TABLE events DROP COLUMN aggregate_id", "id"),
        ("ALTER TABLE events RENAME COLUMN id TO uuid", "uuid"),
        ("UPDATE events SET kind = kind", "uuid"),
    ] {
        let key = rows % 1000;
        app.run(&format!(
            r#"INSERT INTO events ({id}, entity_id, payload) VALUES ('e{rows}', '{key}', '{{"c": 0, "n": {rows}}}')"#
        ));
        app.run(statement);
        (rows, id) = (rows + 1, new_id);
    }
    let records = assert_complete(&bed, rows);
    assert!(
        records
            .iter()
            .all(|record| record.header("df-event-type") == Some("Placed"))
    );
    kept_rows::account(rows, &records).assert_sound();
    reload(&mut relay, &file("entity_id", "uuid", "kind"));
    relay.checked(0, &[]);
    relay.stop();
    assert!(relay.letters("dead.sqlite").is_empty());
}

over_each!(a_rename_without_a_list_halts_and_the_list_sends_the_backlog: postgres, mysql, #[ignore] mariadb);
fn a_rename_without_a_list_halts_and_the_list_sends_the_backlog(db: Db) {
    let bed = kept_rows::bed(db);
    let mut relay = bed.relay(&with_columns(&bed, "", "aggregate_id: aggregate_id"));
    relay.run_once();
    insert(&mut bed.app(), 0..3);
    bed.app().run(
        r#"ALTER TABLE events RENAME COLUMN aggregate_id TO entity_id;
           INSERT INTO events (id, entity_id, payload) VALUES ('e3', '3', '{"c": 0, "n": 3}')"#,
    );
    let told = ["has no column `aggregate_id`", "`[NEW, aggregate_id]`"];
    relay.checked(1, &told);
    relay.start();
    relay.wait_halted(&told);
    bed.reader(&["events"]).exactly(3);
    relay.rewrite(&with_columns(&bed, "", "aggregate_id: [entity_id, aggregate_id]"));
    relay.run_once();
    assert_eq!(assert_complete(&bed, 4).len(), 4);
    assert!(relay.letters("dead.sqlite").is_empty());
}

over_each!(a_column_of_a_header_that_is_renamed_during_a_stop_halts_every_start: postgres, mysql, #[ignore] mariadb);
fn a_column_of_a_header_that_is_renamed_during_a_stop_halts_every_start(db: Db) {
    let bed = kept_rows::bed(db);
    let mut app = bed.app();
    app.run("ALTER TABLE events ADD COLUMN zone varchar(9) DEFAULT 'eu'");
    let file = |from: &str| {
        let headers = format!("additional_headers: {{zone: {{from: {from}}}}}, raw_payload");
        with_columns(&bed, "", "").edit("raw_payload", &headers)
    };
    let mut relay = bed.relay(&file("zone"));
    relay.run_once();
    app.run("ALTER TABLE events RENAME COLUMN zone TO region");
    insert(&mut app, 0..3);
    let told = ["has no column `zone`", "[OTHER, zone]"];
    for _ in 0..2 {
        relay.checked(1, &told);
        let ended = relay.command(&["run"], &["--once", "--http", "off"]);
        assert!(ended.code != 0 && format!("{ended:?}").contains(told[0]), "{ended:?}");
    }
    relay.rewrite(&file("[region, zone]"));
    relay.run_once();
    let records = assert_complete(&bed, 3);
    assert_eq!(
        Vec::from_iter(records.iter().map(|record| record.header("zone"))),
        [Some("eu"); 3]
    );
}

over_each!(a_missing_column_stops_a_backfill_and_both_replays: postgres, mysql, #[ignore] mariadb);
fn a_missing_column_stops_a_backfill_and_both_replays(db: Db) {
    let bed = kept_rows::bed(db);
    let told = "has no column `kind`";
    bed.app()
        .run("INSERT INTO events (id, aggregate_id, payload) VALUES ('e0', '0', NULL)");
    let file = |columns| with_columns(&bed, "{backfill: true}", columns);
    let mut relay = bed.relay(&file("event_type: kind"));
    relay.start();
    relay.wait_halted(&[told]);

    relay.rewrite(&file(""));
    assert_eq!(relay.command(&["run"], &["--once", "--http", "off"]).code, 1);
    assert!(
        relay.letters("dead.sqlite")[0]
            .letter
            .error
            .contains("tombstone_on_null")
    );
    bed.app().run("UPDATE events SET payload = '1'");
    insert(&mut bed.app(), 1..2);
    relay.rewrite(&file("event_type: kind").edit("raw_payload", "tombstone_on_null: true, raw_payload"));
    for (command, options) in [
        (&["dlq", "replay"][..], &["--all"][..]),
        (&["replay"], &["--from", "rows", "--since", "1h", "--before-start"]),
    ] {
        let ended = relay.command(command, options);
        assert!(ended.code == 1 && format!("{ended:?}").contains(told), "{ended:?}");
    }
    assert!(bed.reader(&["events"]).all().is_empty());
}

#[test]
fn a_missing_column_stops_a_refill() {
    let bed = kept_rows::bed(Db::Postgres);
    let mut relay = bed.relay(&with_columns(&bed, FROM_NOW, "event_id: id"));
    relay.run_once();
    bed.drop_log();
    insert(&mut bed.app(), 0..3);
    bed.app().run("ALTER TABLE events RENAME COLUMN id TO uuid");
    relay.start_with(&["--refill"]);
    relay.wait_halted(&["has no column `id`"]);
    assert!(bed.reader(&["events"]).all().is_empty());
}

#[test]
fn large_objects_are_sent_by_a_refill_once_their_column_is_text() {
    let bed = kept_rows::bed(Db::Postgres);
    let mut app = bed.app();
    app.run("ALTER TABLE events ALTER COLUMN payload TYPE oid USING 0");
    let mut relay = kept_rows::relay(&bed, "", "");
    relay.checked(1, &["large object"]);
    relay.start_ready();
    app.run(
        r#"INSERT INTO events (id, aggregate_id, payload) VALUES ('e0', '0', lo_from_bytea(0, '{"c": 0, "n": 0}'))"#,
    );
    let error = relay.wait_halted(&["large object"]);
    let statement = &error[error.find("ALTER TABLE").unwrap()..error.find("'UTF8')").unwrap() + 7];
    app.run(&statement.edit_if_present("\\\"", "\""));
    bed.drop_log();
    relay.run_once_with(&["--refill"]);
    assert_complete(&bed, 1);
}

over_each!(the_application_moves_to_a_new_table: postgres, mysql, #[ignore] mariadb);
fn the_application_moves_to_a_new_table(db: Db) {
    let bed = kept_rows::bed(db);
    let pipeline = kept_rows::pipeline(&bed, "", "");
    let file = |tables: &str| bed.fill(&pipeline.edit("<schema>.events", tables));
    let mut relay = bed.relay(&pipeline);
    relay.start_ready();
    let mut app = bed.app();
    insert(&mut app, 0..5);
    app.run("CREATE TABLE later (id varchar(40) PRIMARY KEY, aggregate_id varchar(40), payload text)");
    reload(&mut relay, &file("<schema>.events, <schema>.later"));
    insert(&mut app, 5..10);
    app.run(r#"INSERT INTO later VALUES ('e10', '10', '{"c": 0, "n": 10}')"#);
    assert_complete(&bed, 11);
    reload(&mut relay, &file("<schema>.later"));
    app.run(r#"DROP TABLE events; INSERT INTO later VALUES ('e11', '11', '{"c": 0, "n": 11}')"#);
    assert_complete(&bed, 12);
    relay.checked(0, &[]);
    relay.stop();
}

#[test]
fn a_document_without_the_named_key_field_is_invalid() {
    let bed = Bed::new(Db::Mongodb);
    let mut relay = bed.relay(
        &bed.fill(ANY_OUTBOX)
            .edit("columns: {", "columns: {aggregate_id: order_id, "),
    );
    relay.start_ready();
    bed.app().emit(&Event::of("1").key("1"));
    relay.wait_halted(&["`order_id`", "on_missing: skip"]);
}
