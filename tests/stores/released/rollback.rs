//! A pipeline of the last release is upgraded under load, and rolled back. `make test-rollback` builds that release.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs;

use crate::support::beds::held_events::{self, HOLD_ERROR, assert_arrived_in_order_of_keys, event, large_event};
use crate::support::beds::kept_rows::{self, Writer};
use crate::support::cli::program;
use crate::support::kafka::Record;
use crate::support::queues::aws::Aws;
use crate::support::queues::nats::Nats;
use crate::support::queues::{self, Queue};
use crate::support::relay::{COMPARE_INTERVAL, Relay};
use crate::support::server::OwnServer;
use crate::support::target::{Answer, Target};
use crate::support::{ANY_OUTBOX, Bed, Db, EditText, heavy, over_each, variable};

fn released() -> OsString {
    variable("TAILPOST_TEST_RELEASED").into()
}

/// Changes the version in each direction, after a clean stop and after a kill.
fn assert_no_event_is_lost(bed: &Bed, relay: Relay, target: &str, read: impl FnOnce() -> Vec<Record>) {
    let _heavy = heavy();
    let (old, new) = (released(), program());
    let mut relay = relay.env(COMPARE_INTERVAL, "300");
    relay.program = old;
    relay.start_ready();
    let (writer, mut other) = (Writer::start(bed, 0, true), new);
    for is_killed in [false, false, true, true] {
        relay.wait_published(300);
        if is_killed {
            relay.sigkill();
        } else {
            relay.stop();
        }
        std::mem::swap(&mut relay.program, &mut other);
        relay.start_ready();
    }
    let rows = writer.stop();
    bed.wait_done_to_the_end(&relay);
    relay.stop();
    relay.program = other;
    relay.run_once();
    let account = kept_rows::account(rows, &read());
    let (db, duplicates) = (bed.db(), account.doubled.len());
    println!("{db:?} to {target}: {duplicates} of {rows} events came more than once");
    account.assert_sound();
}

fn assert_queue_loses_no_event(db: Db, queue: &dyn Queue) {
    let bed = kept_rows::bed(db);
    let topic = queue.create(&bed.name);
    let mut relay = queues::relay(&bed, queue, &topic, "", "");
    let pipeline = queues::pipeline(queue.sink(), &topic, "", "").edit("<outbox>", "tables: [<schema>.events]");
    // The counter gives the ids, because the message ids of such events differ between the versions.
    relay.rewrite(&bed.fill(&pipeline.edit("raw_payload: true", "raw_payload: true, columns: {event_id: seq}")));
    assert_no_event_is_lost(&bed, relay, queue.sink().0, || queue.read(&topic));
}

over_each!(kafka_loses_no_event: #[ignore] postgres, #[ignore] mysql, #[ignore] mariadb);
fn kafka_loses_no_event(db: Db) {
    let bed = kept_rows::bed(db);
    let read = || bed.committed_reader(&["events"]).all().to_vec();
    assert_no_event_is_lost(&bed, kept_rows::relay(&bed, "", ""), "kafka", read);
}

over_each!(a_pipeline_that_began_without_a_disk_is_rolled_back: #[ignore] postgres, #[ignore] mysql, #[ignore] mariadb);
fn a_pipeline_that_began_without_a_disk_is_rolled_back(db: Db) {
    let bed = kept_rows::bed(db);
    let pipeline = bed.fill(&kept_rows::pipeline(&bed, "", ""));
    let container = |is_released: bool| {
        let mut relay = Relay::new(&bed.name, &pipeline);
        if is_released {
            relay.rewrite(&format!("{pipeline}  checkpoint: {{type: kafka}}\n"));
            relay.program = released();
        }
        relay
    };
    container(false).run_once();
    let writer = Writer::start(&bed, 0, false);
    for is_released in [false, true, false, true] {
        let mut relay = container(is_released);
        relay.start_ready();
        relay.wait_published(300);
        relay.stop();
    }
    let rows = writer.stop();
    container(false).run_once();
    kept_rows::account(rows, bed.reader(&["events"]).all()).assert_exact();
}

over_each!(an_id_from_a_counter_gets_no_suffix: #[ignore] postgres, #[ignore] mysql, #[ignore] mariadb);
fn an_id_from_a_counter_gets_no_suffix(db: Db) {
    let bed = kept_rows::bed(db);
    let pipeline =
        kept_rows::pipeline(&bed, "", "").edit("raw_payload: true", "raw_payload: true, columns: {event_id: seq}");
    assert_no_event_is_lost(&bed, bed.relay(&pipeline), "Kafka", || {
        let records = bed.reader(&["events"]).all().to_vec();
        let mut ids = records
            .iter()
            .map(|record| record.header("df-event-id").expect("an id"));
        assert_eq!(ids.find(|id| id.parse::<u64>().is_err()), None);
        records
    });
}

over_each!(jetstream_loses_no_event: #[ignore] postgres, #[ignore] mysql, #[ignore] mariadb);
fn jetstream_loses_no_event(db: Db) {
    assert_queue_loses_no_event(db, &Nats::start(""));
}

over_each!(a_fifo_queue_loses_no_event: #[ignore] postgres, #[ignore] mysql, #[ignore] mariadb);
fn a_fifo_queue_loses_no_event(db: Db) {
    assert_queue_loses_no_event(db, &Aws::start("sqs"));
}

over_each!(a_rollback_during_a_hold_halts_at_the_held_event_and_loses_nothing: #[ignore] postgres, #[ignore] mysql, #[ignore] mariadb);
fn a_rollback_during_a_hold_halts_at_the_held_event_and_loses_nothing(db: Db) {
    for pipeline in [ANY_OUTBOX.to_owned(), kept_rows::exactly_once(ANY_OUTBOX)] {
        let bed = Bed::new(db);
        held_events::create_small_topic(&bed);
        let mut relay = bed.relay(&pipeline).with_holds();
        relay.expect_error(HOLD_ERROR);
        relay.start_ready();
        let mut app = bed.app();
        for event in [event("a1"), large_event("a2"), event("b1"), event("a3")] {
            app.emit(&event);
        }
        held_events::wait_held(&relay, 2);
        relay.wait_published(2);
        relay.stop();
        assert_checkpoint_has_frontiers(&relay);

        relay.program = released();
        app.emit(&event("b2"));
        relay.start();
        relay.wait_halted(&["max.message.bytes"]);
        assert_arrived_in_order_of_keys(&bed, &["a1", "b1"]);

        // The upgrade holds the event again, and the second rollback comes with the repair.
        relay.program = program();
        relay.start();
        app.emit(&event("a4"));
        held_events::wait_held(&relay, 3);
        relay.stop();
        assert_checkpoint_has_frontiers(&relay);
        held_events::raise_limit(&bed);
        let all = ["a1", "a2", "a3", "a4", "b1", "b2", "b3", "b4"];
        for (version, count) in [(released(), 7), (program(), 8)] {
            app.emit(&event(all[count - 1]));
            relay.program = version;
            relay.run_once();
            assert_arrived_in_order_of_keys(&bed, &all[..count]);
        }
    }
}

over_each!(a_rollback_while_a_webhook_is_behind_kafka_loses_nothing: #[ignore] postgres, #[ignore] mysql, #[ignore] mariadb);
fn a_rollback_while_a_webhook_is_behind_kafka_loses_nothing(db: Db) {
    const ROWS: u64 = 50;
    let bed = kept_rows::bed(db);
    let webhook = Target::new(|_, _| Answer::Status(503));
    let sink = format!("{{type: http, config: {{id: hook, url: '{}'}}}}", webhook.url());
    let pipeline = kept_rows::pipeline(&bed, "", "").edit("sinks: [", &format!("sinks: [{sink}, "));
    let mut relay = bed.relay(&pipeline).with_holds();
    relay.start_ready();
    kept_rows::insert(&mut bed.app(), 0..ROWS);
    bed.committed_reader(&["events"]).exactly(ROWS as usize);
    relay.stop();
    assert_checkpoint_has_frontiers(&relay);

    let refused = webhook.requests().len();
    webhook.behave(|_, _| Answer::Status(200));
    for (version, rows) in [(released(), ROWS + 1), (program(), ROWS + 2)] {
        kept_rows::insert(&mut bed.app(), rows - 1..rows);
        relay.program = version;
        relay.run_once();
        kept_rows::account(rows, bed.committed_reader(&["events"]).all()).assert_sound();
        let requests = webhook.requests();
        let numbers = requests[refused..]
            .iter()
            .map(|request| super::json(request.text())["n"].as_u64());
        assert_eq!(BTreeSet::from_iter(numbers), BTreeSet::from_iter((0..rows).map(Some)));
    }
}

/// The last release does not know this part of a checkpoint.
fn assert_checkpoint_has_frontiers(relay: &Relay) {
    let saved = relay.position_in_any_store().expect("a checkpoint");
    assert!(saved.history.frontiers.is_some(), "{saved}");
}

const MANY_ROWS: u64 = 150_000;

/// Kills each version after two saves of unfinished rows, and lets the other one go on. `relay` runs `first` with `flags`.
fn assert_rows_survive_changes_of_version(
    bed: &Bed,
    mut relay: Relay,
    [first, mut other]: [OsString; 2],
    flags: &[&str],
) {
    relay.program = first;
    relay.arm(Some("after_save:2"));
    for flags in [flags, &[], &[]] {
        relay.start_with(flags);
        relay.wait_killed();
        assert!(
            fs::read_to_string(relay.checkpoint_file())
                .unwrap()
                .contains("\"backfill\"")
        );
        std::mem::swap(&mut relay.program, &mut other);
    }
    relay.arm(None);
    kept_rows::insert(&mut bed.app(), MANY_ROWS..MANY_ROWS + 10);
    relay.run_once();
    kept_rows::account(MANY_ROWS + 10, bed.committed_reader(&["events"]).all()).assert_sound();
}

over_each!(a_backfill_goes_on_in_either_version: #[ignore] postgres, #[ignore] mysql, #[ignore] mariadb);
fn a_backfill_goes_on_in_either_version(db: Db) {
    let bed = kept_rows::bed(db);
    kept_rows::insert(&mut bed.app(), 0..MANY_ROWS);
    let relay = kept_rows::relay(&bed, "{backfill: true}", "");
    assert_rows_survive_changes_of_version(&bed, relay, [released(), program()], &[]);
}

over_each!(a_gap_halts_both_versions_and_its_refill_goes_on_in_either: #[ignore] postgres, #[ignore] mysql, #[ignore] mariadb);
fn a_gap_halts_both_versions_and_its_refill_goes_on_in_either(db: Db) {
    let server = OwnServer::of(db, "");
    let bed = kept_rows::with_table(Bed::on(db, &server));
    let mut relay = kept_rows::relay(&bed, "", "");
    relay.program = released();
    relay.start_ready();
    kept_rows::insert(&mut bed.app(), 0..10);
    relay.wait_published(10);
    relay.stop();
    kept_rows::insert(&mut bed.app(), 10..MANY_ROWS);
    bed.drop_log();
    for version in [released(), program(), released()] {
        relay.program = version;
        relay.start();
        relay.wait_halted(&["--refill"]);
    }
    assert_rows_survive_changes_of_version(&bed, relay, [program(), released()], &["--refill"]);
}
