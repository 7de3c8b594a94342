//! The ways in which a change stream would skip events without an error.

use mongodb::bson::doc;
use rustix::process::Signal;

use super::{PIPELINE, assert_arrived, assert_halts, numbered, run_once_with, to_http, with_start, write};
use crate::support::beds::mongodb::{MongodbBed, address_of};
use crate::support::faults::disk_copy::DiskCopy;
use crate::support::server::OwnServer;
use crate::support::target::{Answer, Target};
use crate::support::{DEADLINE, EditText, eventually};

const ROLLED_OVER: &str = "the oplog no longer has cluster time";
const OTHER_HISTORY: &str = "another replica set than the checkpoint's, or was restored";

fn small_oplog() -> (OwnServer, MongodbBed) {
    let server = OwnServer::mongodb(&[("OPTS", "--oplogSize 1 --syncdelay 1")]);
    let bed = MongodbBed::on(&server);
    (server, bed)
}

/// Writes elsewhere until the oplog has dropped all that it has now.
fn roll_over(bed: &MongodbBed) {
    let (end, mut admin) = (bed.log_end(), bed.admin());
    eventually(DEADLINE, "the oplog has rolled over", || {
        admin.insert("neighbour", [doc! {"pad": "x".repeat(100_000)}]);
        let status = admin.administer(doc! {"serverStatus": 1, "oplog": 1});
        let oldest = status.get_document("oplog").unwrap().get_timestamp("earliestOptime");
        oldest.unwrap().time > end.seconds()
    });
}

fn write_and_delete(bed: &MongodbBed, number: i32) {
    write(bed, number..=number);
    bed.app()
        .run(doc! {"delete": "outbox", "deletes": [{"q": {"payload": number}, "limit": 1}]});
}

#[test]
fn a_rolled_over_oplog_halts_until_the_gap_is_refilled_or_accepted() {
    let (_server, bed) = small_oplog();
    let mut relay = bed.relay(PIPELINE);
    write(&bed, 1..=1);
    relay.run_once();
    write(&bed, 2..=3);
    roll_over(&bed);
    write_and_delete(&bed, 4);
    assert_halts(&mut relay, &[ROLLED_OVER, "--refill"]);
    relay.checked(1, &["would send all 3 documents"]);
    run_once_with(&mut relay, "--refill");
    write(&bed, 90..=90);
    roll_over(&bed);
    assert_halts(&mut relay, &[ROLLED_OVER]);
    write(&bed, 5..=5);
    run_once_with(&mut relay, "--accept-gap");
    assert_arrived(&bed, 1..=5);
}

#[test]
#[ignore = "make test-all"]
fn with_the_key_a_rolled_over_oplog_is_refilled_unless_a_ttl_index_may_have_deleted_events() {
    let (_server, bed) = small_oplog();
    let mut relay = bed.relay(&format!("{PIPELINE}  refill: true\n"));
    relay.checked(0, &["may wait for --refill", "`start.backfill.order_by`"]);
    relay.run_once();
    write(&bed, 1..=500);
    roll_over(&bed);
    write(&bed, 501..=502);
    assert_halts(
        &mut relay,
        &["all 502 documents", "the events of 1 key can come in a wrong order"],
    );
    relay.rewrite(&bed.fill(&(with_start("{backfill: {order_by: [payload]}}") + "  refill: true\n")));
    relay.run_once();
    assert_arrived(&bed, 1..=502);
    let index = doc! {"key": {"created_at": 1}, "name": "ttl", "expireAfterSeconds": 60};
    bed.app().run(doc! {"createIndexes": "outbox", "indexes": [index]});
    roll_over(&bed);
    write_and_delete(&bed, 503);
    assert_halts(&mut relay, &[ROLLED_OVER, "TTL index"]);
    run_once_with(&mut relay, "--refill");
    assert_arrived(&bed, 1..=503);
    bed.admin().run(doc! {"convertToCapped": "outbox", "size": 100_000});
    roll_over(&bed);
    assert_halts(&mut relay, &["or a cap"]);
}

#[test]
#[ignore = "make test-all"]
fn with_the_key_documents_from_before_the_first_start_halt_a_refill() {
    let (_server, bed) = small_oplog();
    write(&bed, 1..=5);
    let start = r#"{backfill: {order_by: [payload], where: '{"payload": 5}'}}"#;
    let mut relay = bed.relay(&(with_start(start) + "  refill: true\n"));
    let before_backfill = relay.checked(0, &["has not ended yet"]);
    assert!(!before_backfill.contains("delete"), "{before_backfill}");
    relay.run_once();
    relay.checked(0, &["may wait for --refill", "may have left out"]);
    write(&bed, 6..=6);
    roll_over(&bed);
    assert_halts(&mut relay, &["may be from before the first start", "--refill"]);
    assert_arrived(&bed, [5]);
}

#[test]
#[ignore = "make test-all"]
fn a_backfill_of_every_document_lets_a_gap_heal_but_a_refill_that_outlasts_the_oplog_is_the_last() {
    let (_server, bed) = small_oplog();
    let old = doc! {"_id": 0, "aggregate_id": "k", "payload": 0, "created_at": mongodb::bson::DateTime::from_millis(1)};
    bed.app().insert("outbox", [old]);
    let target = Target::new(|_, _| Answer::Status(200));
    let pipeline = to_http("{backfill: {where: 'true', order_by: [payload]}}", &target, "");
    let mut relay = bed.relay(&(pipeline + "  refill: true\n"));
    relay.checked(0, &["heals by itself"]);
    relay.run_once();
    relay.checked(0, &["heals by itself"]);
    write(&bed, 1..=1);
    roll_over(&bed);
    target.behave(|_, _| Answer::Status(503));
    relay.start();
    relay.wait_log("refill started");
    roll_over(&bed);
    target.behave(|_, _| Answer::Status(200));
    relay.wait_halted(&["the log has expired during the last refill", "--refill"]);
}

#[test]
#[ignore = "make test-all"]
fn an_operators_refill_ends_although_the_oplog_rolls_over_meanwhile() {
    let (_server, bed) = small_oplog();
    let target = Target::new(|_, _| Answer::Status(503));
    let mut relay = bed.relay(&to_http("earliest", &target, ", ordering: source"));
    relay.run_once();
    write(&bed, 1..=2);
    roll_over(&bed);
    write(&bed, 3..=3);
    relay.start_with(&["--refill"]);
    relay.wait_log("refill started");
    roll_over(&bed);
    // The first try has left the third document to the oplog, which has now dropped it.
    target.behave(|_, _| Answer::Status(200));
    relay.wait_log("so this one goes on at the end of the log");
    let has_arrived = |number| target.requests().iter().any(|request| request.text() == number);
    eventually(DEADLINE, "the third document", || has_arrived("3"));
    write(&bed, 4..=4);
    eventually(DEADLINE, "the next event", || has_arrived("4"));
    assert!(has_arrived("1") && has_arrived("2"));
}

#[test]
#[ignore = "make test-all"]
fn a_refill_does_not_go_on_at_the_end_of_an_oplog_that_has_deleted_documents() {
    let (_server, bed) = small_oplog();
    let target = Target::new(|_, _| Answer::Status(503));
    let mut relay = bed.relay(&to_http("earliest", &target, ", ordering: source"));
    relay.run_once();
    write(&bed, 1..=1);
    roll_over(&bed);
    relay.start_with(&["--refill"]);
    relay.wait_log("refill started");
    roll_over(&bed);
    write(&bed, 2..=2);
    bed.app()
        .run(doc! {"delete": "outbox", "deletes": [{"q": {"payload": numbered(2).get("payload")}, "limit": 1}]});
    target.behave(|_, _| Answer::Status(200));
    relay.wait_halted(&["the log has expired during the last refill", "--accept-gap"]);
    relay.start_with(&["--once", "--accept-gap"]);
    assert_eq!(relay.wait_exit(DEADLINE), 0, "{}", relay.log());
    assert!(target.requests().iter().any(|request| request.text() == "2"));
}

/// The server's reply can name a later time than its search has reached.
#[test]
#[ignore = "make test-all"]
fn an_event_at_the_start_time_that_gets_its_majority_during_a_reply_is_sent() {
    const END_OF_REPLY: &str = "waitBeforeUnpinningOrDeletingCursorAfterGetMoreBatch";
    let server = OwnServer::mongodb(&[]);
    let bed = MongodbBed::on(&server);
    let mut admin = bed.admin();
    let switch = |name, mode| bed.admin().administer(doc! {"configureFailPoint": name, "mode": mode});
    switch("disableSnapshotting", "alwaysOn");
    let written = admin.run(doc! {"insert": "outbox", "documents": [numbered(1)], "writeConcern": {"w": 1}});
    let time = written.get_timestamp("operationTime").unwrap();
    let mut relay = bed.relay(&with_start(&format!(
        "{{cluster_time: '{}:{}'}}",
        time.time, time.increment
    )));
    relay.start_ready();
    let entered = switch(END_OF_REPLY, "alwaysOn").get_i32("count").unwrap() + 1;
    admin.administer(doc! {"waitForFailPoint": END_OF_REPLY, "timesEntered": entered, "maxTimeMS": 60_000});
    switch("disableSnapshotting", "off");
    write(&bed, 2..=2);
    switch(END_OF_REPLY, "off");
    assert_eq!(bed.values(2), ["1", "2"]);
}

/// MongoDB 8 gives no error to a stream that has not yet passed an entry.
#[test]
fn a_new_stream_that_is_not_read_while_the_oplog_rolls_over_halts() {
    let (_server, bed) = small_oplog();
    let mut relay = bed.relay(PIPELINE);
    relay.run_once();
    let hold = doc! {"configureFailPoint": "waitAfterPinningCursorBeforeGetMoreBatch", "mode": "alwaysOn"};
    bed.admin().administer(hold.clone());
    relay.start();
    relay.wait_log("streaming");
    write(&bed, 1..=1);
    roll_over(&bed);
    bed.admin()
        .administer(doc! {"configureFailPoint": hold.get("configureFailPoint"), "mode": "off"});
    relay.wait_halted(&[ROLLED_OVER]);
}

#[test]
#[ignore = "make test-all"]
fn a_frozen_relay_that_the_oplog_overtakes_halts() {
    let (_server, bed) = small_oplog();
    let mut relay = bed.relay(PIPELINE);
    relay.start_ready();
    write(&bed, 1..=1);
    relay.wait_published(1);
    relay.freeze();
    // The first write ends the read that is under way.
    write(&bed, 2..=2);
    roll_over(&bed);
    write(&bed, 3..=3);
    roll_over(&bed);
    relay.signal(Signal::CONT);
    relay.wait_halted(&[ROLLED_OVER]);
}

#[test]
#[ignore = "make test-all"]
fn an_idle_outbox_keeps_its_checkpoint_inside_the_oplog() {
    let (_server, bed) = small_oplog();
    let mut relay = bed.relay(PIPELINE);
    relay.start_ready();
    write(&bed, 1..=1);
    relay.wait_published(1);
    roll_over(&bed);
    let end = bed.log_end();
    eventually(DEADLINE, "the checkpoint has moved", || {
        relay
            .position()
            .is_some_and(|saved| saved.log_coordinates() >= end.into())
    });
    relay.sigkill();
    write(&bed, 2..=2);
    relay.run_once();
    assert_eq!(bed.values(2), ["1", "2"]);
}

#[test]
#[ignore = "make test-all"]
fn an_alert_says_that_a_stuck_pipeline_is_running_out_of_oplog() {
    // The server drops no entry before its next checkpoint.
    let server = OwnServer::mongodb(&[("OPTS", "--oplogSize 1 --syncdelay 600")]);
    let bed = MongodbBed::on(&server);
    let mut relay = bed.relay(&PIPELINE.edit("id: k1", "id: k1, client_conf: {allow.auto.create.topics: false}"));
    relay.start_ready();
    write(&bed, 1..=1);
    bed.app().write_elsewhere(2);
    assert!(relay.wait_alert("oplog").contains("replSetResizeOplog"));
    let metric = |name| relay.metric(name, &[]);
    assert!(metric("tailpost_oplog_left_seconds") < metric("tailpost_oplog_window_seconds"));
}

#[test]
fn another_replica_set_halts_with_and_without_a_published_event() {
    let (bed, other) = (MongodbBed::new(), OwnServer::mongodb(&[]));
    let elsewhere = format!(
        "mongodb://admin:admin-pw@{}/{}?authSource=admin",
        address_of(&other),
        bed.name
    );
    let mut there = crate::support::mongodb::Session::open(&elsewhere).unwrap();
    let mut relay = bed.relay(PIPELINE);
    for number in [1, 2] {
        relay.rewrite(&bed.fill(PIPELINE));
        relay.run_once();
        there.insert("outbox", [numbered(90)]);
        there.write_elsewhere(1);
        relay.rewrite(&bed.fill(PIPELINE).edit(&bed.url, &elsewhere));
        assert_halts(&mut relay, &[OTHER_HISTORY]);
        write(&bed, number..=number);
    }
    assert_arrived(&bed, [1]);
}

#[test]
fn a_restored_copy_halts_and_accept_gap_sends_its_new_events() {
    let server = OwnServer::mongodb(&[]);
    let bed = MongodbBed::on(&server);
    let mut relay = bed.relay(PIPELINE);
    write(&bed, 1..=1);
    let copy = DiskCopy::cold(&server);
    write(&bed, 2..=2);
    relay.run_once();
    copy.restore(&server);
    write(&bed, 3..=3);
    assert_halts(&mut relay, &[OTHER_HISTORY]);
    run_once_with(&mut relay, "--accept-gap");
    assert_arrived(&bed, 1..=3);
}

#[test]
fn a_dropped_outbox_or_database_is_reported_and_the_next_inserts_arrive() {
    let bed = MongodbBed::new();
    let mut relay = bed.relay(PIPELINE);
    relay.start_ready();
    for (number, drop) in [(1, doc! {"drop": "outbox"}), (3, doc! {"dropDatabase": 1})] {
        write(&bed, number..=number);
        bed.admin().run(drop);
        relay.wait_not_captured(&["no collection matches"]);
        write(&bed, number + 1..=number + 1);
        relay.wait_ready();
    }
    relay.wait_published(4);
    assert_eq!(relay.count_log("an outbox was dropped or renamed"), 2);
    assert_eq!(bed.values(4), ["1", "2", "3", "4"]);
}

#[test]
fn a_purge_by_out_stops_nothing_also_while_the_pipeline_is_stopped() {
    let bed = MongodbBed::new();
    let keep_from = |number: i32| {
        let stages = [doc! {"$match": {"payload": {"$gte": number}}}, doc! {"$out": "outbox"}];
        bed.admin()
            .run(doc! {"aggregate": "outbox", "pipeline": stages.to_vec(), "cursor": {}});
    };
    let mut relay = bed.relay(PIPELINE);
    relay.start_ready();
    write(&bed, 1..=3);
    keep_from(2);
    write(&bed, 4..=4);
    relay.wait_published(4);
    assert_eq!(
        relay.count_log("WARN") - relay.count_log("this is a first start"),
        0,
        "{}",
        relay.log()
    );
    relay.stop();
    write(&bed, 5..=5);
    keep_from(4);
    write(&bed, 6..=7);
    relay.run_once();
    keep_from(8);
    write(&bed, 8..=8);
    relay.run_once();
    assert_eq!(bed.values(8), ["1", "2", "3", "4", "5", "6", "7", "8"]);
}

#[test]
fn a_collection_that_is_renamed_to_the_outbox_halts() {
    let bed = MongodbBed::new();
    let mut relay = bed.relay(PIPELINE);
    relay.start_ready();
    write(&bed, 1..=1);
    bed.app().insert("copy", [numbered(90)]);
    let [from, to] = ["copy", "outbox"].map(|name| format!("{}.{name}", bed.name));
    bed.admin()
        .administer(doc! {"renameCollection": from, "to": to, "dropTarget": true});
    write(&bed, 2..=2);
    relay.wait_halted(&["was renamed to the outbox"]);
    relay.start();
    relay.wait_halted(&["was renamed to the outbox"]);
    run_once_with(&mut relay, "--accept-gap");
    assert_arrived(&bed, 1..=2);
    let replayed = relay.command(&["replay"], &["--since", "10m", "--from", "log"]);
    assert!(replayed.stdout.contains("replayed 2 events"), "{replayed:?}");
}

#[test]
#[ignore = "make test-all"]
fn a_misspelt_name_a_view_and_a_start_in_the_future_are_reported() {
    let bed = MongodbBed::new();
    bed.app().run(doc! {"create": "recent", "viewOn": "outbox"});
    for (name, text) in [("outbx", "no collection matches"), ("recent", "is a view")] {
        let mut relay = bed.relay(&PIPELINE.edit("[outbox]", &format!("[{name}]")));
        assert!(relay.command(&["check"], &[]).stdout.contains(text));
        relay.expect_error(text);
        relay.start();
        relay.wait_log(text);
    }
    assert_halts(
        &mut bed.relay(&with_start("{cluster_time: '4000000000:1'}")),
        &["after the end of the oplog"],
    );
}
