//! The documents that were there before: backfill, replay and verify.

use mongodb::bson::{DateTime, doc};

use super::{PIPELINE, assert_arrived, to_http, with_start, write};
use crate::support::beds::mongodb::MongodbBed;
use crate::support::load::{Load, Plan};
use crate::support::target::{Answer, Target};
use crate::support::{DEADLINE, eventually, heavy};

#[test]
#[ignore = "make test-all"]
fn a_backfill_under_load_and_kills_loses_nothing_and_keeps_the_order() {
    let _alone = heavy();
    let bed = MongodbBed::new();
    bed.kafka.create_topic(&bed.events(), 4, &[]);
    let plan = Plan {
        connections: 2,
        keys: 40,
        messages: 30_000,
        batch: 100,
    };
    let load = Load::start_held(&bed, plan);
    load.allow(25_000);
    eventually(DEADLINE, "old documents", || load.committed() >= 25_000);
    let mut relay = bed.relay(&(with_start("{backfill: true}") + "  delivery: {max_in_flight_events: 200}\n"));
    relay.checked(0, &["the backfill publishes 25000 documents"]);
    for failpoint in ["after_save:2", "send:3000", "after_save:2"] {
        relay.arm(Some(failpoint));
        relay.start();
        eventually(DEADLINE, "the kill", || {
            load.allow(5);
            !relay.runs()
        });
        relay.wait_killed();
    }
    load.allow(plan.messages);
    let committed = load.finish();
    relay.arm(None);
    relay.run_once();
    committed.account(bed.reader(&["events"]).all()).assert_sound();
}

#[test]
fn the_count_of_a_backfill_is_saved_even_if_the_target_takes_nothing() {
    let bed = MongodbBed::new();
    write(&bed, 1..=3);
    let target = Target::new(|_, _| Answer::Status(503));
    let mut relay = bed.relay(&to_http("{backfill: true}", &target, ""));
    relay.start();
    eventually(DEADLINE, "the count in the checkpoint", || {
        relay
            .position()
            .is_some_and(|saved| saved.backfill_position().is_some_and(|rows| rows.total == Some(3)))
    });
}

#[test]
fn a_backfill_takes_a_filter_and_an_order_and_keys_of_any_type() {
    let bed = MongodbBed::new();
    bed.app().insert(
        "outbox",
        [
            doc! {"_id": "a", "seq": {"n": 3}, "payload": 3},
            doc! {"_id": 7, "seq": {"n": 2}, "payload": 2},
            doc! {"_id": 8, "seq": {"n": 0}, "payload": 90, "sent": true},
            doc! {"_id": {"x": 1}, "seq": {"n": 1}, "payload": 1},
        ],
    );
    bed.relay(&with_start(r#"{backfill: {where: '{"snt": false}'}}"#))
        .checked(0, &["none matches `where`"]);
    let start = r#"{backfill: {where: '{"sent": {"$$ne": true}}', order_by: [seq.n]}}"#;
    bed.relay(&with_start(start)).run_once();
    assert_eq!(bed.values(3), ["1", "2", "3"]);
}

#[test]
fn verify_finds_missing_events_and_replay_sends_them_from_the_oplog_or_the_documents() {
    let bed = MongodbBed::new();
    let mut relay = bed.relay(PIPELINE);
    relay.run_once();
    write(&bed, 1..=2);
    relay.run_once();
    bed.app().insert(
        "outbox",
        [doc! {"payload": 3, "aggregate_id": "k", "created_at": DateTime::now()}],
    );
    let skipped = relay.command(
        &["position", "set"],
        &["--cluster-time", &bed.log_end().to_string(), "--accept-gap"],
    );
    assert_eq!(skipped.code, 0, "{skipped:?}");
    write(&bed, 4..=4);
    relay.run_once();
    assert_arrived(&bed, [1, 2, 4]);
    for (from, promise) in [("log", &[][..]), ("rows", &["--no-rows-deleted"])] {
        let range = [&["--since", "10m", "--from", from], promise].concat();
        let verified = relay.command(&["verify"], &[&range[..], &["--json"]].concat());
        let report: serde_json::Value = serde_json::from_str(&verified.stdout).unwrap_or_default();
        assert!(verified.code == 1 && report["counts"]["missing"] == 1, "{verified:?}");
        let replayed = relay.command(&["replay"], &[&range[..], &["--to", &bed.topic(from)]].concat());
        assert_eq!(replayed.code, 0, "{replayed:?}");
    }
    let ids = |topic| {
        let records = bed.reader(&[topic]).exactly(4).to_vec();
        std::collections::BTreeSet::from_iter(
            records
                .iter()
                .map(|record| record.header("df-event-id").unwrap().to_owned()),
        )
    };
    assert_eq!(ids("log"), ids("rows"));
}

#[test]
fn check_warns_if_the_field_of_the_order_is_missing_or_has_another_type() {
    for odd in [doc! {"payload": 1}, doc! {"payload": 1, "created_at": "2026-01-01"}] {
        let bed = MongodbBed::new();
        bed.app()
            .insert("outbox", [odd, doc! {"payload": 2, "created_at": DateTime::now()}]);
        bed.relay(&with_start("{backfill: true}"))
            .checked(0, &["come out of turn"]);
    }
}

#[test]
#[ignore = "make test-all"]
fn a_replay_notices_a_purge_that_has_kept_the_oldest_document() {
    let bed = MongodbBed::new();
    let mut relay = bed.relay(&with_start("<start>"));
    relay.run_once();
    let now = DateTime::now().timestamp_millis();
    let document =
        |n: i64| doc! {"_id": n, "aggregate_id": "k", "payload": n, "created_at": DateTime::from_millis(now + n)};
    bed.app().insert("outbox", (1..=3).map(document));
    relay.run_once();
    let replay = || relay.command(&["replay"], &["--since", "1h", "--from", "rows", "--dry-run"]);
    assert_eq!(replay().code, 0);
    bed.app()
        .run(doc! {"delete": "outbox", "deletes": [{"q": {"_id": 2}, "limit": 1}]});
    let purged = replay();
    assert!(
        purged.code == 1 && purged.stderr.contains("may lack events"),
        "{purged:?}"
    );
}
