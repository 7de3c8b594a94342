//! Different events have different ids, and an event has the same id on every delivery.

use std::collections::BTreeSet;

use crate::support::beds::kept_rows;
use crate::support::beds::mysql::MysqlBed;
use crate::support::beds::topics::Plot;
use crate::support::kafka::Record;
use crate::support::mysql::binlog::Binlog;
use crate::support::relay::Relay;
use crate::support::{ANY_OUTBOX, Bed, DEAD_LETTERS, Db, EditText, Event, over_each};

/// Replaces the bed's outbox by a table with these keys and options, whose `id` counts.
fn counting_outbox(bed: &MysqlBed, keys_and_options: &str) {
    bed.run(&format!(
        "DROP TABLE outbox; CREATE TABLE outbox (id INT AUTO_INCREMENT, aggregate_id VARCHAR(64) NOT NULL, \
         event_type VARCHAR(64), payload VARCHAR(64), {keys_and_options}"
    ));
}

/// Writes an event for each aggregate, each in a statement of its own.
fn write(bed: &MysqlBed, aggregates: &[&str]) {
    for aggregate in aggregates {
        bed.run(&format!(
            "INSERT INTO outbox (aggregate_id, payload) VALUES ('{aggregate}', '1')"
        ));
    }
}

/// The ids of a topic's records, in the order of their keys.
fn ids(bed: &Plot, topic: &str, count: usize) -> Vec<String> {
    let mut records = bed.reader(&[topic]).exactly(count).to_vec();
    records.sort_by(|one, other| one.key.cmp(&other.key));
    let id = |record: &Record| record.header("df-event-id").expect("an id").to_owned();
    records.iter().map(id).collect()
}

fn succeeds(relay: &Relay, words: &[&str], options: &[&str]) {
    let ended = relay.command(words, options);
    assert_eq!(ended.code, 0, "{}{}", ended.stdout, ended.stderr);
}

fn with_columns(pipeline: &str, columns: &str) -> String {
    pipeline.edit("raw_payload: true", &format!("raw_payload: true, columns: {columns}"))
}

over_each!(an_auto_increment_column_is_the_event_id_unless_its_counter_can_restart: mysql, mariadb);
fn an_auto_increment_column_is_the_event_id_unless_its_counter_can_restart(db: Db) {
    let bed = MysqlBed::new(db.flavor().unwrap());
    let mut relay = bed.relay(ANY_OUTBOX);
    relay.start_ready();
    let tables = [
        ("PRIMARY KEY (id)) ENGINE = InnoDB", false),
        ("PRIMARY KEY (id)) ENGINE = BLACKHOLE", true),
        ("PRIMARY KEY (id)) ENGINE = MyISAM", false),
        ("PRIMARY KEY (aggregate_id, id)) ENGINE = MyISAM", true),
        ("PRIMARY KEY (aggregate_id, id), KEY (id)) ENGINE = InnoDB", false),
        ("PRIMARY KEY (id)) ENGINE = MEMORY", true),
    ];
    for (number, (table, _)) in (1..).zip(tables) {
        counting_outbox(&bed, table);
        write(&bed, &[&format!("{number}a"), &format!("{number}b")]);
        relay.wait_published(2 * number);
    }
    for (ids, (table, restarts)) in ids(&bed, "events", 2 * tables.len()).chunks(2).zip(tables) {
        if restarts {
            assert!(
                ids[0] != ids[1] && ids.iter().all(|id| id.ends_with(".outbox/1")),
                "{table}: {ids:?}"
            );
        } else {
            // Each new table restarts the counter, which can add a suffix.
            let numbers = ids.iter().filter_map(|id| id.split('-').next());
            assert_eq!(Vec::from_iter(numbers), ["1", "2"], "{table}");
        }
    }
    // The table may be missing for a moment between its DROP and its CREATE.
    relay.expect_error("not captured");
}

over_each!(a_blackhole_event_keeps_its_id_in_each_kind_of_replay: mysql, #[ignore] mariadb);
fn a_blackhole_event_keeps_its_id_in_each_kind_of_replay(db: Db) {
    let bed = MysqlBed::new(db.flavor().unwrap());
    counting_outbox(&bed, "PRIMARY KEY (id)) ENGINE = BLACKHOLE");
    write(&bed, &["a", "b"]);
    let mut relay = bed.relay(ANY_OUTBOX);
    relay.checked(0, &["`id` restarts, so each id comes from the position"]);
    relay.run_once();
    let first = ids(&bed, "events", 2);
    assert_ne!(first[0], first[1]);
    let until = jiff::Timestamp::now().to_string();
    succeeds(
        &relay,
        &["replay"],
        &["--since", "10m", "--until", &until, "--to", &bed.topic("again")],
    );
    assert_eq!(ids(&bed, "again", 2), first);

    let unroutable = ANY_OUTBOX.edit("<topic>", "${event_type}");
    let mut parking = bed.relay(&format!("{unroutable}{DEAD_LETTERS}"));
    parking.run_once();
    succeeds(&parking, &["dlq", "replay"], &["--all", "--to", &bed.topic("revived")]);
    assert_eq!(ids(&bed, "revived", 2), first);

    let named = bed.relay(&with_columns(ANY_OUTBOX, "{event_id: id}"));
    named.checked(0, &["different events get the same id", "event_id: null"]);
}

#[test]
#[ignore = "make test-all"]
fn blackhole_events_get_unique_ids_without_column_names_in_the_binlog() {
    let (bed, _server) = Binlog::Mariadb.own();
    bed.run("SET GLOBAL binlog_row_metadata = NO_LOG");
    counting_outbox(&bed, "PRIMARY KEY (id)) ENGINE = BLACKHOLE");
    write(&bed, &["a", "b"]);
    bed.relay(ANY_OUTBOX).run_once();
    assert_eq!(BTreeSet::from_iter(ids(&bed, "events", 2)).len(), 2);
}

over_each!(duplicate_event_ids_warn_once_and_event_id_null_makes_ids_unique:
    postgres, #[ignore] mysql, #[ignore] mariadb);
fn duplicate_event_ids_warn_once_and_event_id_null_makes_ids_unique(db: Db) {
    const WARNING: &str = "different events have the same id";
    let bed = Bed::new(db);
    let mut relay = bed.relay(ANY_OUTBOX);
    let mut publish = |pipeline: &str, ids: &[&str]| {
        relay.rewrite(&bed.fill(pipeline));
        relay.start_ready();
        for (number, id) in ids.iter().enumerate() {
            bed.app().emit(&Event::of(number.to_string()).id(*id));
        }
        relay.wait_published(ids.len() as u64);
        relay.stop();
        relay.count_log(WARNING)
    };
    assert_eq!(publish(ANY_OUTBOX, &["a", "b"]), 0);
    assert_eq!(publish(ANY_OUTBOX, &["a", "b", "a", "b"]), 1);
    let mended = with_columns(ANY_OUTBOX, "{event_id: null}").edit("<topic>", "<name>.mended");
    assert_eq!(publish(&mended, &["a", "a"]), 0);
    let ids = BTreeSet::from_iter(ids(&bed, "mended", 2));
    assert!(ids.len() == 2 && !ids.contains("a"), "{ids:?}");
}

#[test]
fn event_id_null_keeps_the_ids_of_a_backfill_and_refuses_a_replay_from_rows() {
    let bed = kept_rows::bed(Db::Postgres);
    bed.app()
        .run("INSERT INTO events (id, aggregate_id, payload) VALUES ('same', 'a', '1'), ('same', 'b', '2')");
    let pipeline = with_columns(&kept_rows::pipeline(&bed, "{backfill: true}", ""), "{event_id: null}");
    let mut relay = bed.relay(&pipeline);
    relay.run_once();
    let first = ids(&bed, "events", 2);
    assert!(first[0] != first[1] && first[0].starts_with("backfill-"), "{first:?}");
    let again = pipeline.edit("<topic>", "<name>.again").edit(
        "<source>",
        "id: s, dsn: '<dsn>', slot: <slot>_2, publication: <publication>",
    );
    bed.relay(&again).run_once();
    assert_eq!(ids(&bed, "again", 2), first);

    let until = jiff::Timestamp::now().to_string();
    let refused = relay.command(&["replay"], &["--since", "10m", "--until", &until, "--from", "rows"]);
    assert!(
        refused.code == 1 && refused.stderr.contains("would get other ids"),
        "{refused:?}"
    );
}
