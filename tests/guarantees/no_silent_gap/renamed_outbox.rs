//! A row in a renamed outbox halts the pipeline. On MySQL, the outbox is a BLACKHOLE table.

use mongodb::bson::doc;

use crate::support::beds::app::App;
use crate::support::relay::Relay;
use crate::support::{ANY_OUTBOX, Bed, Db, EditText, Event, over_each};

const TABLE: &str = "CREATE TABLE outbox (seq serial PRIMARY KEY, id text, aggregate_type text, aggregate_id text, \
                     event_type text, topic text, payload text)";
const HALT: &str = ".moved` to `outbox.tables`";
const ONCE: [&str; 4] = ["run", "--once", "--http", "off"];

/// `existing_rows` would send the rows of a table that counts as new.
fn pipeline(bed: &Bed, tables: &str) -> String {
    let rows = if bed.db() == Db::Mysql {
        ""
    } else {
        "  existing_rows: publish\n"
    };
    ANY_OUTBOX.edit("<outbox>", &format!("tables: [{tables}]")) + rows
}

fn create_outbox(bed: &Bed, model: &str) {
    match bed {
        Bed::Postgres(_) => bed.app().run(TABLE),
        Bed::Mysql(_) => bed.create_like("outbox", model),
        Bed::Mongodb(bed) => drop(bed.admin().run(doc! {"create": "outbox"})),
    }
}

fn rename(bed: &Bed, from: &str, to: &str) {
    match bed.admin() {
        App::Mongodb(admin) => {
            let [from, to] = [from, to].map(|name| format!("{}.{name}", bed.name));
            admin.administer(doc! {"renameCollection": from, "to": to});
        }
        mut admin => admin.run(&format!("ALTER TABLE {from} RENAME TO {to}")),
    }
}

fn write(bed: &Bed, table: &str, number: u32) {
    let event = Event::of(number.to_string()).key("a").id(format!("e{number}"));
    bed.app().insert_into(table, &[event]).unwrap();
}

/// A running pipeline that has sent the event 1.
fn started(bed: &Bed) -> Relay {
    match (bed, bed.db()) {
        (_, Db::Postgres) => create_outbox(bed, ""),
        (Bed::Mysql(bed), Db::Mariadb) => bed.run(&format!("DROP TABLE outbox; {TABLE}")),
        _ => {}
    }
    let mut relay = bed.relay(&pipeline(bed, "<schema>.outbox"));
    relay.start_ready();
    write(bed, "outbox", 1);
    relay.wait_published(1);
    relay
}

fn halted(bed: &Bed) -> Relay {
    let mut relay = started(bed);
    write(bed, "outbox", 2);
    rename(bed, "outbox", "between_names");
    rename(bed, "between_names", "moved");
    if bed.db().flavor().is_some() {
        // Some frameworks run this at each start.
        bed.app()
            .run("CREATE TABLE IF NOT EXISTS moved AS SELECT 1 AS n FROM DUAL WHERE FALSE");
    }
    (3..=5).for_each(|number| write(bed, "moved", number));
    relay.wait_halted(&[HALT]);
    relay
}

over_each!(a_row_in_a_renamed_outbox_halts_and_the_remedy_sends_each_event_once:
    postgres, mysql, #[ignore] mariadb, mongodb);
fn a_row_in_a_renamed_outbox_halts_and_the_remedy_sends_each_event_once(db: Db) {
    let bed = Bed::new(db);
    let mut relay = halted(&bed);
    // The halt holds, although a table takes the old name afterwards.
    create_outbox(&bed, "moved");
    assert!(relay.fails().contains(HALT));
    relay.rewrite(&bed.fill(&pipeline(&bed, "<schema>.outbox, <schema>.moved")));
    write(&bed, "moved", 6);
    relay.run_once();
    assert_eq!(bed.values(6), ["1", "2", "3", "4", "5", "6"]);
}

over_each!(accept_gap_releases_a_renamed_outbox_for_good: postgres, mysql, #[ignore] mariadb, #[ignore] mongodb);
fn accept_gap_releases_a_renamed_outbox_for_good(db: Db) {
    let bed = Bed::new(db);
    let mut relay = halted(&bed);
    // The file still lists the old name.
    relay.expect_error(".outbox`");
    relay.start_with(&["--accept-gap"]);
    relay.wait_log("the rows of a former outbox are not published");
    write(&bed, "moved", 6);
    bed.wait_done_to_the_end(&relay);
    relay.stop();
    write(&bed, "moved", 7);
    let ended = relay.command(&ONCE, &[]);
    assert!(ended.code == 0 && !ended.stderr.contains("moved"), "{ended:?}");
    assert_eq!(bed.values(2), ["1", "2"]);
}

over_each!(an_archived_or_replaced_outbox_halts_only_at_a_late_row: postgres, mysql, #[ignore] mariadb, mongodb);
fn an_archived_or_replaced_outbox_halts_only_at_a_late_row(db: Db) {
    let bed = Bed::new(db);
    let mut relay = started(&bed);
    rename(&bed, "outbox", "moved");
    relay.wait_not_captured(&["outbox"]);
    rename(&bed, "moved", "outbox");
    write(&bed, "outbox", 2);
    rename(&bed, "outbox", "moved");
    create_outbox(&bed, "moved");
    write(&bed, "outbox", 3);
    assert_eq!(bed.values(3), ["1", "2", "3"]);
    write(&bed, "moved", 4);
    write(&bed, "outbox", 5);
    relay.wait_halted(&[HALT]);
    relay.rewrite(&bed.fill(&pipeline(&bed, "<schema>.outbox, <schema>.moved")));
    relay.run_once();
    assert_eq!(bed.values(5), ["1", "2", "3", "4", "5"]);
}

/// Moves the outbox's rows into `moved`.
fn purge(bed: &Bed) {
    match bed.admin() {
        App::Mongodb(mut admin) => {
            admin.run(doc! {"aggregate": "outbox", "pipeline": [{"$merge": "moved"}], "cursor": {}});
            admin.run(doc! {"delete": "outbox", "deletes": [{"q": {}, "limit": 0}]});
        }
        mut admin => admin.run("INSERT INTO moved SELECT * FROM outbox; DELETE FROM outbox"),
    }
}

over_each!(delivered_rows_that_are_moved_into_a_former_outbox_stop_nothing:
    postgres, mysql, #[ignore] mariadb, mongodb);
fn delivered_rows_that_are_moved_into_a_former_outbox_stop_nothing(db: Db) {
    let bed = Bed::new(db);
    if let Bed::Mysql(bed) = &bed {
        bed.run(&format!("DROP TABLE outbox; {TABLE}"));
    }
    let mut relay = started(&bed);
    rename(&bed, "outbox", "moved");
    create_outbox(&bed, "moved");
    match db {
        Db::Postgres => bed.app().run("SELECT setval(pg_get_serial_sequence(name, 'seq'), first) FROM (VALUES ('outbox', 1), ('moved', 100)) AS counters (name, first)"),
        Db::Mysql | Db::Mariadb => bed.admin().run("ALTER TABLE outbox AUTO_INCREMENT = 2"),
        Db::Mongodb => {}
    }
    (2..=3).for_each(|number| write(&bed, "outbox", number));
    relay.wait_published(3);
    purge(&bed);
    (4..=10).for_each(|number| write(&bed, "outbox", number));
    relay.wait_published(10);
    relay.stop();
    write(&bed, "outbox", 11);
    purge(&bed);
    relay.run_once();
    assert_eq!(
        bed.values(11),
        Vec::from_iter((1..=11).map(|number| number.to_string()))
    );
    let skipped = relay
        .position()
        .unwrap()
        .reader_identity()
        .unwrap()
        .outboxes
        .skipped_until_us
        .clone();
    assert!(skipped.is_empty(), "{skipped:?}");
    write(&bed, "moved", 12);
    assert!(relay.fails().contains(HALT));
}
