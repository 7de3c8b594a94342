//! The ids by which JetStream and FIFO queues drop repeats.

use std::fs;

use tailpost_core::record::event_id::without_id_tags;

use crate::support::beds::kept_rows;
use crate::support::cli::tailpost;
use crate::support::kafka::Record;
use crate::support::queues::aws::Aws;
use crate::support::queues::nats::Nats;
use crate::support::queues::{QUICK, Queue, pipeline};
use crate::support::relay::Relay;
use crate::support::{ANY_OUTBOX, Bed, DEAD_LETTERS, DEADLINE, Db, EditText, Event, eventually, over_each};

const UUID: &str = "3e11fa47-71ca-11e1-9e33-c80aa9429562";

/// A bed with the empty outboxes `t_a`, `t_b` and `t_c`.
fn bed(db: Db) -> Bed {
    let bed = Bed::new(db);
    for table in ["t_a", "t_b", "t_c"] {
        bed.app().run(&format!(
            "CREATE TABLE {table} (id varchar(40) PRIMARY KEY, payload text, created_at timestamp DEFAULT now())"
        ));
    }
    if let Bed::Postgres(bed) = &bed {
        bed.run("GRANT SELECT ON ALL TABLES IN SCHEMA public TO PUBLIC");
    }
    bed
}

fn write(bed: &Bed, table: &str, id: &str) {
    bed.app()
        .run(&format!("INSERT INTO {table} (id, payload) VALUES ('{id}', '{table}')"));
}

/// A pipeline for the queue, with this content of `outbox`.
fn selecting(queue: &dyn Queue, topic: &str, outbox: &str, rest: &str) -> String {
    pipeline(queue.sink(), topic, QUICK, rest).edit("<outbox>", outbox)
}

fn relay(bed: &Bed, pipeline: &str) -> Relay {
    let relay = bed.relay(pipeline).env("AWS_ACCESS_KEY_ID", "test");
    relay.env("AWS_SECRET_ACCESS_KEY", "test-secret")
}

/// Each message's id for the target, without its tag, and its event id, sorted.
fn ids(records: &[Record]) -> Vec<String> {
    let ids = records.iter().map(|record| {
        let compared = record.header("Nats-Msg-Id").or(record.header("@id")).expect("an id");
        format!(
            "{} {}",
            without_id_tags(compared),
            record.header("df-event-id").unwrap_or("-")
        )
    });
    let mut ids: Vec<String> = ids.collect();
    ids.sort();
    ids
}

fn expected(bed: &Bed, ids: &[&str]) -> Vec<String> {
    let mut ids: Vec<String> = ids.iter().map(|id| bed.fill(id)).collect();
    ids.sort();
    ids
}

fn every_event_of_tables_that_number_from_one_arrives(db: Db, queue: &dyn Queue) {
    let bed = bed(db);
    let topic = queue.create(&bed.name);
    let mut relay = relay(&bed, &selecting(queue, &topic, "tables: ['<schema>.t_*']", ""));
    relay.start_ready();
    for (table, id) in [("t_a", "1"), ("t_b", "1"), ("t_b", "2"), ("t_c", "1"), ("t_c", UUID)] {
        write(&bed, table, id);
    }
    relay.wait_published(5);
    let all = [
        "<schema>.t_a:1 1",
        "<schema>.t_b:1 1",
        "<schema>.t_b:2 2",
        "<schema>.t_c:1 1",
        &format!("{UUID} {UUID}"),
    ];
    assert_eq!(ids(&queue.read(&topic)), expected(&bed, &all));
}

over_each!(jetstream_stores_every_event_of_tables_with_overlapping_ids:
    #[ignore] postgres, #[ignore] mysql, #[ignore] mariadb);
fn jetstream_stores_every_event_of_tables_with_overlapping_ids(db: Db) {
    every_event_of_tables_that_number_from_one_arrives(db, &Nats::start(""));
}

#[test]
#[ignore = "make test-all"]
fn fifo_queues_and_topics_store_every_event_of_tables_with_overlapping_ids() {
    for service in ["sqs", "sns"] {
        every_event_of_tables_that_number_from_one_arrives(Db::Postgres, &Aws::start(service));
    }
}

#[test]
#[ignore = "make test-all"]
fn message_ids_stay_the_same_after_adding_an_outbox_and_in_a_replay() {
    let (bed, nats) = (bed(Db::Postgres), Nats::start(""));
    let (topic, again) = (nats.create("orders"), nats.create("again"));
    let backfilling =
        |outbox| selecting(&nats, &topic, outbox, "").edit("<source>", "<source>, start: {backfill: true}");
    write(&bed, "t_b", "1");
    let mut relay = relay(&bed, &backfilling("tables: [t_b]"));
    relay.run_once();
    relay.rewrite(&bed.fill(&backfilling("tables: [t_a, t_b], prefixes: [first, second]")));
    relay.run_once();
    write(&bed, "t_b", "2");
    write(&bed, "t_a", "1");
    for prefix in ["first", "second"] {
        let message = r#"{"id": "m1", "payload": 1}"#;
        bed.app().run(&format!(
            "SELECT pg_logical_emit_message(true, '{prefix}', '{message}')"
        ));
    }
    relay.run_once();
    let rows = ["1 1", "2 2", "public.t_a:1 1"];
    assert_eq!(
        ids(&nats.read(&topic)),
        expected(&bed, &[&rows[..], &["first:m1 m1", "second:m1 m1"]].concat())
    );

    let replayed = relay.command(&["replay"], &["--since", "1h", "--from", "rows", "--to", &again]);
    assert_eq!(replayed.code, 0, "{replayed:?}");
    assert_eq!(ids(&nats.read(&again)), rows);
}

#[test]
#[ignore = "make test-all"]
fn a_replayed_dead_letter_has_the_id_of_its_first_delivery() {
    let (bed, nats) = (bed(Db::Postgres), Nats::start(""));
    let pipeline = selecting(&nats, "orders", "tables: ['t_*']", DEAD_LETTERS)
        .edit("retry: {", "retry: {max_attempts: 1, ")
        .edit("raw_payload: true", "raw_payload: true, header_names: {event_id: null}");
    let mut relay = relay(&bed, &pipeline);
    relay.start_ready();
    write(&bed, "t_a", "1");
    write(&bed, "t_b", "1");
    relay.wait_settled(2);
    let topic = nats.create("orders");
    let replayed = relay.command(&["dlq", "replay"], &["--all"]);
    assert_eq!(replayed.code, 0, "{replayed:?}");
    assert_eq!(ids(&nats.read(&topic)), ["public.t_a:1 -", "public.t_b:1 -"]);
    let dropped = relay.command(&["dlq", "replay"], &["1", "--again"]);
    assert!(
        dropped.code == 1 && dropped.stdout.contains("dropped it as a duplicate"),
        "{dropped:?}"
    );
}

#[test]
#[ignore = "make test-all"]
fn events_dropped_as_duplicates_are_counted_and_warn_only_if_never_sent_before() {
    const WARNING: &str = "dropped an event as a duplicate at its first sending";
    let dropped = |relay: &Relay| relay.metric("tailpost_events_dropped_as_repeats_total", &[]);
    let (bed, other, nats) = (bed(Db::Mysql), bed(Db::Postgres), Nats::start(""));
    let topic = nats.create("orders");
    let pipeline = selecting(&nats, &topic, "tables: [<schema>.t_a]", "");
    let [mut first, mut second] = [&bed, &other].map(|bed| relay(bed, &pipeline));
    first.run_once();
    second.run_once();

    // With the earlier checkpoint, the event is sent again as after a crash.
    let checkpoint = fs::read(first.checkpoint_file()).unwrap();
    write(&bed, "t_a", "e1");
    first.run_once();
    fs::write(first.checkpoint_file(), checkpoint).unwrap();
    first.start_ready();
    first.wait_published(1);
    assert_eq!(dropped(&first), 1.0);
    first.stop();
    assert_eq!(first.count_log(WARNING), 0);
    let replayed = first.command(&["replay"], &["--since", "1h", "--from", "rows"]);
    assert!(
        replayed.code == 1 && replayed.stderr.contains("dropped 1 more event") && !replayed.stderr.contains(WARNING),
        "{replayed:?}"
    );

    // Another pipeline has an event with the same id.
    second.start_ready();
    write(&other, "t_a", "e1");
    assert!(second.wait_log(WARNING).contains("event_id=\"e1\""));
    second.wait_published(1);
    let status = tailpost(["status", "--http", &second.http()]).stdout;
    assert!(status.contains(" 1, because the target had seen their ids"), "{status}");
    second.stop();

    // The remedy of the warning brings the event.
    second.rewrite(&other.fill(&pipeline.edit("id: queue", "id: queue, id_prefix: 'other:'")));
    assert_eq!(
        second.command(&["replay"], &["--since", "1h", "--from", "rows"]).code,
        0
    );
    assert_eq!(ids(&nats.read(&topic)), ["e1 e1", "other:e1 e1"]);
}

#[test]
#[ignore = "make test-all"]
fn an_id_reused_after_a_clean_stop_or_an_accepted_gap_warns_of_a_dropped_event() {
    let (bed, nats) = (bed(Db::Postgres), Nats::start(""));
    let mut relay = relay(
        &bed,
        &selecting(&nats, &nats.create("orders"), "tables: [public.t_a]", ""),
    );
    relay.run_once();
    write(&bed, "t_a", "e1");
    relay.run_once();
    for flags in [&[][..], &["--from-slot"]] {
        bed.app().run("TRUNCATE t_a");
        write(&bed, "t_a", "e1");
        relay.start_with(flags);
        relay.wait_log("dropped an event as a duplicate at its first sending");
        relay.end_anyhow(flags.is_empty());
    }
    relay.run_once();

    // A new machine with only the checkpoint cannot know how the last run ended.
    fs::remove_file(relay.checkpoint_file().with_extension("drained")).unwrap();
    bed.app().run("TRUNCATE t_a");
    write(&bed, "t_a", "e1");
    relay.run_once();
    assert!(relay.wait_log("drops events whose ids it has seen").contains("WARN"));
}

fn numbers_of_two_databases_and_of_a_restarted_counter_all_arrive(db: Db, queue: &dyn Queue) {
    let beds = [bed(db), bed(db)];
    let topic = queue.create(&beds[0].name);
    let pipeline = selecting(queue, &topic, "tables: [<schema>.t_a]", "");
    for bed in &beds {
        let mut relay = relay(bed, &kept_rows::with_start(bed, &pipeline, "{backfill: true}"));
        // The first row comes from the table, and the others from the log.
        for _ in 0..3 {
            bed.app().run("DELETE FROM t_a");
            write(bed, "t_a", "1");
            relay.run_once();
        }
    }
    assert_eq!(ids(&queue.read(&topic)), ["1 1"; 6]);
}

over_each!(jetstream_stores_every_event_of_a_counter_that_repeats: postgres, #[ignore] mysql, #[ignore] mariadb);
fn jetstream_stores_every_event_of_a_counter_that_repeats(db: Db) {
    numbers_of_two_databases_and_of_a_restarted_counter_all_arrive(db, &Nats::start(""));
}

#[test]
#[ignore = "make test-all"]
fn fifo_queues_and_topics_store_every_event_of_a_counter_that_repeats() {
    for service in ["sqs", "sns"] {
        numbers_of_two_databases_and_of_a_restarted_counter_all_arrive(Db::Postgres, &Aws::start(service));
    }
}

over_each!(a_redelivered_number_is_deduplicated_and_verified_without_an_alert: mysql, #[ignore] mariadb);
fn a_redelivered_number_is_deduplicated_and_verified_without_an_alert(db: Db) {
    let (bed, nats) = (bed(db), Nats::start(""));
    let topic = nats.create("orders");
    let mut relay = relay(&bed, &selecting(&nats, &topic, "tables: [<schema>.t_a]", ""));
    relay.run_once();
    let checkpoint = fs::read(relay.checkpoint_file()).unwrap();
    write(&bed, "t_a", "1");
    relay.run_once();
    fs::write(relay.checkpoint_file(), checkpoint).unwrap();
    relay.run_once();
    assert_eq!(ids(&nats.read(&topic)), ["1 1"]);
    for from in ["log", "rows"] {
        let verified = relay.command(&["verify"], &["--since", "1h", "--from", from, "--json"]);
        assert!(verified.stdout.contains(r#""found": 1"#), "{verified:?}");
    }
}

#[test]
fn only_different_events_with_one_id_raise_an_alert_which_lasts_until_a_reload() {
    let bed = Bed::new(Db::Postgres);
    let mut relay = bed.relay(ANY_OUTBOX);
    let alerts = |relay: &Relay| relay.metric("tailpost_dropping_events", &[]);
    relay.start_ready();
    for (count, payload) in (1..).zip(["1", "1", "1"]) {
        bed.app().emit(&Event::of(payload).id("e1"));
        relay.wait_published(count);
    }
    assert_eq!(alerts(&relay), 0.0);
    bed.app().emit(&Event::of("2").id("e1"));
    assert!(relay.wait_alert("dropped").contains("columns.event_id"));
    relay.wait_published(4);
    assert_eq!(tailpost(["reload", "--http", &relay.http()]).code, 0);
    eventually(DEADLINE, "the alert ends", || alerts(&relay) == 0.0);
}
