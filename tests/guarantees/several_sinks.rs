//! Several sinks in one pipeline: a sick sink holds only itself, and catches up from the database's log.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs;
use std::sync::atomic::{AtomicBool, AtomicU16, Ordering};
use std::sync::{Arc, Mutex};

use serde_json::Value;

use crate::support::beds::{kept_rows, marked_rows};
use crate::support::cli::tailpost;
use crate::support::kafka::acl;
use crate::support::relay::Relay;
use crate::support::server::OwnServer;
use crate::support::target::{Answer, Target};
use crate::support::{Bed, DEADLINE, Db, EditText, Event, eventually, over_each, reaches};

/// A pipeline with a file, an HTTP target and a topic. A position is saved only when all three have the events before
/// it.
const PIPELINE: &str = "
apiVersion: tailpost/v1
kind: Pipeline
metadata: {name: <name>}
spec:
  source: {type: <type>, config: {<source>, outbox: {<outbox>}}}
  processors: [{type: outbox, topic: '<topic>', raw_payload: true}]
  sinks:
    - {type: file, config: {id: lines, path: events.jsonl<lines>}}
    - {type: http, config: {id: target, url: '<url>/in', retry: {base_delay: 10ms, max_delay: 50ms, max_attempts: unlimited}<target>}}
    - {type: kafka, config: {id: topic, brokers: '<brokers>'<topic-sink>}}
";

/// `keys` are additional options for each sink. `more` is appended to the pipeline file.
fn relay(bed: &Bed, target: &Target, keys: [&str; 3], more: &str) -> Relay {
    relay_of(&format!("{PIPELINE}{more}"), bed, target, keys)
}

fn relay_of(pipeline: &str, bed: &Bed, target: &Target, keys: [&str; 3]) -> Relay {
    let pipeline = pipeline
        .edit("<url>", &target.url())
        .edit("<lines>", keys[0])
        .edit("<target>", keys[1])
        .edit("<topic-sink>", keys[2]);
    bed.kafka.create_topic(&bed.events(), 1, &[]);
    let mut relay = bed.relay(&pipeline).with_holds();
    relay.start();
    relay.wait_ready();
    relay
}

/// The values in the file.
fn lines(relay: &Relay) -> Vec<String> {
    let text = fs::read_to_string(relay.pipeline_file().with_file_name("events.jsonl")).unwrap_or_default();
    let whole = text.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    whole.map(|line| line["value"].to_string()).collect()
}

fn bodies(target: &Target) -> Vec<String> {
    target
        .requests()
        .iter()
        .map(|request| request.text().to_owned())
        .collect()
}

fn of_sink(relay: &Relay, metric: &str, sink: &str) -> u64 {
    relay.metric(&format!("tailpost_{metric}"), &[("sink", sink)]) as u64
}

fn wait_published(relay: &Relay, sink: &str, count: u64) {
    reaches(count, &format!("published by {sink}"), || {
        of_sink(relay, "events_published_total", sink)
    });
}

/// The position on disk.
fn saved(relay: &Relay) -> Option<String> {
    relay.position().map(|position| position.to_string())
}

/// The output of a `tailpost dlq` command.
fn dlq(relay: &Relay, command: &str, more: &[&str]) -> String {
    let mut arguments: Vec<OsString> = vec!["dlq".into(), command.into(), relay.pipeline_file().into_os_string()];
    arguments.extend(["--state-dir".into(), relay.state_dir().into_os_string()]);
    arguments.extend(more.iter().map(Into::into));
    tailpost(arguments).stdout
}

fn letters(relay: &Relay, more: &[&str]) -> Vec<Value> {
    let listed = dlq(relay, "list", &[&["--json"], more].concat());
    serde_json::from_str(&listed).expect("a list in JSON")
}

/// A target that answers 503 until it is told otherwise.
fn gated() -> (Target, Arc<AtomicBool>) {
    let open = Arc::new(AtomicBool::new(false));
    let target = Target::new({
        let open = Arc::clone(&open);
        move |_, _| Answer::Status(if open.load(Ordering::Acquire) { 200 } else { 503 })
    });
    (target, open)
}

fn emit(bed: &Bed, numbers: std::ops::RangeInclusive<u32>) {
    let mut app = bed.app();
    for number in numbers {
        app.emit(&Event::of(number.to_string()).key("k"));
    }
}

fn texts(numbers: std::ops::RangeInclusive<u32>) -> Vec<String> {
    numbers.map(|number| number.to_string()).collect()
}

over_each!(the_checkpoint_waits_for_the_slowest_sink_and_each_gets_all_events_in_order:
    postgres, #[ignore] mysql, #[ignore] mariadb, #[ignore] mongodb);
fn the_checkpoint_waits_for_the_slowest_sink_and_each_gets_all_events_in_order(db: Db) {
    let bed = Bed::new(db);
    let (target, open) = gated();
    let mut relay = relay(&bed, &target, ["", "", ""], "");
    emit(&bed, 1..=1);
    // Other tests share the server, so the saved position may still pass their transactions before this event.
    let after_first_event = bed.log_end();
    emit(&bed, 2..=20);
    wait_published(&relay, "topic", 20);
    wait_published(&relay, "lines", 20);
    relay.wait_not_ready("sink `target`: ");
    assert_eq!(of_sink(&relay, "sink_up", "target"), 0);
    assert_eq!(of_sink(&relay, "events_published_total", "target"), 0);
    eventually(DEADLINE, "the other sinks' frontiers", || {
        saved(&relay).is_some_and(|saved| saved.matches("has 20 of the next 20").count() == 2)
    });
    relay.sigkill();
    relay.start();
    relay.wait_not_ready("sink `target`: ");
    assert!(!bed.is_done(&relay, &after_first_event));
    open.store(true, Ordering::Release);
    wait_published(&relay, "target", 20);
    relay.wait_ready();
    eventually(DEADLINE, "the position saved", || {
        bed.is_done(&relay, &after_first_event)
    });
    assert_eq!(of_sink(&relay, "events_lost_total", "target"), 0);
    relay.sigterm();
    assert_eq!(relay.wait_exit(DEADLINE), 0);

    let mut answered = bodies(&target);
    answered.dedup();
    assert_eq!(answered, texts(1..=20), "in order, whatever was tried again");
    assert_eq!(lines(&relay), texts(1..=20));
    let mut reader = bed.kafka.reader(&[bed.events()]);
    let records: Vec<_> = reader.all().iter().filter_map(|record| record.value_text()).collect();
    assert_eq!(records, texts(1..=20));
}

/// Little room, so that a sink is soon set aside.
const SMALL_WINDOW: &str = "  delivery: {max_in_flight_events: 100, max_in_flight_bytes: 64KiB}\n";

/// Commits events whose payloads count up, with ten keys.
fn emit_many(bed: &Bed, numbers: std::ops::RangeInclusive<u32>) {
    let events = Vec::from_iter(numbers.map(|n| Event::of(n.to_string()).key(format!("k{}", n % 10))));
    for part in events.chunks(100) {
        bed.app().emit_all(part).expect("commit");
    }
}

/// A target that answers with `status` while that is not 0, and the payloads that it has accepted.
fn target_with_outage(status: u16) -> (Target, Arc<AtomicU16>, Arc<Mutex<Vec<u32>>>) {
    let (status, accepted) = (Arc::new(AtomicU16::new(status)), Arc::<Mutex<Vec<u32>>>::default());
    let target = Target::new({
        let (status, accepted) = (Arc::clone(&status), Arc::clone(&accepted));
        move |request, _| match status.load(Ordering::Acquire) {
            0 => {
                let number = request.text().trim_matches('"').parse().unwrap();
                accepted.lock().unwrap().push(number);
                Answer::Status(200)
            }
            status => Answer::Status(status),
        }
    });
    (target, status, accepted)
}

fn wait_for_all_in_order(accepted: &Mutex<Vec<u32>>, count: u32) {
    reaches(count.into(), "accepted by the webhook", || {
        BTreeSet::from_iter(accepted.lock().unwrap().iter()).len() as u64
    });
    let mut seen = BTreeSet::new();
    for number in accepted.lock().unwrap().iter() {
        assert!(*number <= 10 || seen.contains(&(number - 10)), "{number} has overtaken");
        seen.insert(*number);
    }
}

fn assert_topic_has_each_once(bed: &Bed, count: u32) {
    let mut reader = bed.kafka.committed_reader(&[bed.events()]);
    let records = reader.exactly(count as usize).iter();
    assert!(records.filter_map(|record| record.value_text()).eq(texts(1..=count)));
}

const WEBHOOK_BESIDE_KAFKA: &str = "
apiVersion: tailpost/v1
kind: Pipeline
metadata: {name: <name>}
spec:
  source: {type: <type>, config: {<source>, outbox: {<outbox>}}}
  processors: [{type: outbox, topic: '<topic>', raw_payload: true}]
  sinks:
    - {type: kafka, config: {id: topic, brokers: '<brokers>'<topic-sink>}}
    - {type: http, config: {id: target, url: '<url>/in', retry: {base_delay: 10ms, max_delay: 50ms}<target>}}
";

/// The webhook is down during two deploys without a volume.
fn assert_outage_holds_only_the_webhook(db: Db, status: u16, [of_topic, of_target]: [&str; 2]) {
    let bed = Bed::new(db);
    bed.kafka.create_topic(&bed.events(), 1, &[]);
    let (target, answer, accepted) = target_with_outage(0);
    let pipeline = format!("{WEBHOOK_BESIDE_KAFKA}{SMALL_WINDOW}").edit("<url>", &target.url());
    let pipeline = bed.fill(&pipeline.edit("<topic-sink>", of_topic).edit("<target>", of_target));
    let deploy = || {
        let mut relay = Relay::new(&bed.name, &pipeline);
        relay.expect_error("the sink has failed");
        relay.start();
        relay
    };
    let mut relay = deploy();
    relay.wait_ready();
    emit_many(&bed, 1..=10);
    wait_published(&relay, "target", 10);
    answer.store(status, Ordering::Release);
    for last in [1000, 2000] {
        emit_many(&bed, if last == 1000 { 11 } else { 1001 }..=last);
        assert_topic_has_each_once(&bed, last);
        eventually(DEADLINE, "the webhook's backlog in the status", || {
            let text = tailpost(["status", "--http", &relay.http()]).stdout;
            text.contains(&format!("{} events behind", last - 10))
        });
        relay.stop();
        relay = deploy();
    }
    let mut last = 2000;
    eventually(DEADLINE, "the webhook is set aside", || {
        emit_many(&bed, last + 1..=last + 100);
        last += 100;
        assert_topic_has_each_once(&bed, last);
        relay.count_log("the sink is behind") > 0
    });
    answer.store(0, Ordering::Release);
    wait_for_all_in_order(&accepted, last);
    relay.wait_ready();
    assert_eq!(of_sink(&relay, "events_lost_total", "target"), 0);
    relay.stop();
    assert_topic_has_each_once(&bed, last);
    assert_eq!(relay.position_in_any_store().unwrap().history.frontiers, None);
}

over_each!(a_webhook_that_is_down_neither_stops_kafka_nor_gives_it_duplicates: postgres, #[ignore] mysql, #[ignore] mariadb);
fn a_webhook_that_is_down_neither_stops_kafka_nor_gives_it_duplicates(db: Db) {
    assert_outage_holds_only_the_webhook(db, 503, ["", ""]);
}

over_each!(an_optional_webhook_beside_exactly_once_loses_nothing_in_a_deploy: #[ignore] postgres, mysql);
fn an_optional_webhook_beside_exactly_once_loses_nothing_in_a_deploy(db: Db) {
    assert_outage_holds_only_the_webhook(db, 404, [", exactly_once: true", ", required: false"]);
}

#[test]
#[ignore = "the simulation has a sink that fails again and again"]
fn a_webhook_that_denies_access_after_a_deploy_stops_only_itself() {
    assert_outage_holds_only_the_webhook(Db::Postgres, 401, ["", ""]);
}

#[test]
fn a_member_of_a_quorum_catches_up_and_the_others_get_no_duplicates() {
    let bed = Bed::new(Db::Postgres);
    let (target, answer, accepted) = target_with_outage(503);
    let quorum = format!("  commit_policy: {{mode: quorum, quorum: 2}}\n{SMALL_WINDOW}");
    let mut relay = relay(&bed, &target, ["", "", ""], &quorum);
    emit_many(&bed, 1..=1000);
    wait_published(&relay, "lines", 1000);
    wait_published(&relay, "topic", 1000);
    relay.wait_ready();
    relay.stop();
    answer.store(0, Ordering::Release);
    relay.run_once();
    wait_for_all_in_order(&accepted, 1000);
    assert_eq!(lines(&relay), texts(1..=1000));
    assert_topic_has_each_once(&bed, 1000);
}

#[test]
fn an_event_that_one_sink_refuses_holds_its_key_only_there() {
    let bed = Bed::new(Db::Postgres);
    let target = Target::new(|request, _| Answer::Status(if request.text() == "2" { 422 } else { 200 }));
    let mut relay = relay(&bed, &target, ["", "", ""], "");
    relay.expect_error("holds its key");
    emit(&bed, 1..=3);
    wait_published(&relay, "topic", 3);
    let alert = relay.wait_alert("held");
    let command = alert
        .split('`')
        .find(|part| part.starts_with("tailpost give-up"))
        .unwrap();
    assert!(command.ends_with(" --sink target --yes"), "{alert}");
    let (words, http) = (
        command.split(' ').skip(1).map(|word| word.trim_matches('\'')),
        relay.http(),
    );
    assert_eq!(tailpost(words.chain(["--http", &http])).code, 0);
    wait_published(&relay, "target", 2);
    relay.stop();
    assert_eq!(bodies(&target).last().unwrap(), "3");
    assert_eq!(letters(&relay, &[]).len(), 1);
    assert_eq!(lines(&relay), texts(1..=3));
    assert_topic_has_each_once(&bed, 3);
}

#[test]
fn a_sink_with_a_full_hold_stops_only_itself_and_can_still_give_the_event_up() {
    let bed = Bed::new(Db::Postgres);
    let target = Target::new(|request, _| Answer::Status(if request.text() == "1" { 422 } else { 200 }));
    let mut relay = relay(&bed, &target, ["", "", ""], SMALL_WINDOW);
    relay.expect_error("holds its key");
    let of_key = |number: u32| Event::of(number.to_string()).key("k").id(number.to_string());
    for first in (1..=1400).step_by(100) {
        (bed.app().emit_all(&Vec::from_iter((first..first + 100).map(of_key)))).expect("commit");
        wait_published(&relay, "topic", u64::from(first) + 99);
    }
    eventually(DEADLINE, "a full hold", || {
        relay.metric("tailpost_held_events", &[]) >= 1000.0
    });
    relay.stop();
    relay.expect_error("not every event was delivered");
    relay.start_with(&["--once"]);
    assert_eq!(relay.wait_exit(DEADLINE), 1);

    relay.start();
    eventually(DEADLINE, "a full hold", || {
        relay.metric("tailpost_held_events", &[]) >= 1000.0
    });
    let ended = tailpost([
        "give-up",
        &bed.name,
        "1",
        "--yes",
        "--sink",
        "target",
        "--http",
        &relay.http(),
    ]);
    assert_eq!(ended.code, 0, "{ended:?}");
    wait_published(&relay, "target", 1399);
    relay.stop();
    assert!(
        bodies(&target)
            .into_iter()
            .filter(|body| body != "1")
            .eq(texts(2..=1400))
    );
    assert_topic_has_each_once(&bed, 1400);
}

#[test]
fn an_optional_sink_that_is_down_after_a_backfill_loses_no_event_of_the_log() {
    let bed = marked_rows::bed(Db::Postgres);
    let insert = |first: u32, last: u32| {
        let rows = format!("SELECT n, n % 10, n FROM generate_series({first}, {last}) n");
        bed.app()
            .run(&format!("INSERT INTO events (id, aggregate_id, payload) {rows}"));
    };
    insert(1, 5);
    let (down, answer, accepted) = target_with_outage(503);
    let sink = webhook("down", &down).edit("retry:", "required: false, retry:");
    let pipeline = kept_rows::pipeline(&bed, "{backfill: true}", SMALL_WINDOW.trim());
    let mut relay = bed.relay(&pipeline.edit("sinks: [", &format!("sinks: [{sink}")));
    relay.start_ready();
    wait_published(&relay, "k1", 5);
    let mut last = 5;
    eventually(DEADLINE, "the webhook is set aside", || {
        insert(last + 1, last + 100);
        last += 100;
        wait_published(&relay, "k1", last.into());
        relay.count_log("the sink is behind") > 0
    });
    answer.store(0, Ordering::Release);
    wait_for_all_in_order(&accepted, last);
}

#[test]
fn rows_that_have_waited_for_a_sink_are_marked_when_it_is_removed_from_the_file() {
    let bed = marked_rows::bed(Db::Postgres);
    let (down, ..) = target_with_outage(503);
    let pipeline = kept_rows::pipeline(&bed, "", marked_rows::MARKS);
    let mut relay = bed.relay(&pipeline.edit("sinks: [", &format!("sinks: [{}", webhook("down", &down))));
    relay.start_ready();
    (bed.app()).run("INSERT INTO events (id, aggregate_id, payload) VALUES ('a', 'a', '1'), ('b', 'b', '2')");
    wait_published(&relay, "k1", 2);
    relay.stop();
    relay.rewrite(&bed.fill(&pipeline));
    relay.run_once();
    assert_eq!(marked_rows::count_with(&bed, "SENT"), 2);
    bed.kafka.committed_reader(&[bed.events()]).exactly(2);
}

/// An entry for the start of a list of sinks.
fn webhook(id: &str, target: &Target) -> String {
    let url = target.url();
    format!("{{type: http, config: {{id: {id}, url: '{url}', retry: {{base_delay: 10ms, max_delay: 50ms}}}}}}, ")
}

over_each!(a_row_is_marked_once_the_last_sink_has_it_unless_an_earlier_one_refused_it: postgres, #[ignore] mysql);
fn a_row_is_marked_once_the_last_sink_has_it_unless_an_earlier_one_refused_it(db: Db) {
    assert_marks_after_catching_up(db, "errors: {rejected: skip}", "NEW");
    assert_marks_after_catching_up(db, "dead_letter: {type: sqlite, config: {path: dead.sqlite}}", "DEAD");
}

fn assert_marks_after_catching_up(db: Db, policy: &str, status_of_refused: &str) {
    let bed = marked_rows::bed(db);
    let (down, answer, accepted) = target_with_outage(503);
    let picky = Target::new(|request, _| Answer::Status(if request.text().contains('2') { 422 } else { 200 }));
    let sinks = [webhook("down", &down), webhook("picky", &picky)];
    let more = format!("{}\n  {policy}", marked_rows::MARKS);
    let pipeline = kept_rows::pipeline(&bed, "", &more).edit("sinks: [", &format!("sinks: [{}", sinks.concat()));
    let mut relay = bed.relay(&pipeline);
    relay.start_ready();
    (bed.app())
        .run("INSERT INTO events (id, aggregate_id, payload) VALUES ('a', 'a', '1'), ('b', 'b', '2'), ('c', 'c', '3')");
    wait_published(&relay, "picky", 2);
    relay.stop();
    assert_eq!(marked_rows::count_with(&bed, "NEW"), 3);
    answer.store(0, Ordering::Release);
    relay.run_once();
    wait_for_all_in_order(&accepted, 3);
    assert_eq!(picky.requests().len(), 3);
    assert_eq!(marked_rows::count_with(&bed, "SENT"), 2);
    assert_eq!(
        kept_rows::count(
            &mut bed.app(),
            &format!("events WHERE id = 'b' AND status = '{status_of_refused}'")
        ),
        1
    );
}

#[test]
fn a_failed_required_sink_halts_the_pipeline_and_a_restart_loses_nothing() {
    let bed = Bed::new(Db::Postgres);
    let target = Target::new(|_, _| Answer::Status(200));
    let halts = ["", ", halt_on: [404]", ""];
    let mut relay = relay(&bed, &target, halts, "");
    emit(&bed, 1..=5);
    wait_published(&relay, "target", 5);
    target.behave(|_, _| Answer::Status(404));
    emit(&bed, 6..=6);
    relay.wait_halted(&["sink `target`: delivery failed: ", " answers 404"]);
    target.behave(|_, _| Answer::Status(200));
    relay.start();
    emit(&bed, 7..=7);
    wait_published(&relay, "target", 2);
    wait_published(&relay, "lines", 1);
    let answered: Vec<String> = bodies(&target);
    assert_eq!(answered, ["1", "2", "3", "4", "5", "6", "6", "7"]);
    assert_eq!(lines(&relay), texts(1..=7));
}

#[test]
fn a_dead_letter_names_its_sink_and_is_replayed_only_to_that_sink() {
    let bed = Bed::new(Db::Postgres);
    let target = Target::new(|request, _| Answer::Status(if request.text() == "2" { 422 } else { 200 }));
    let dead_letter = "  dead_letter: {type: sqlite, config: {path: dead.sqlite}}\n";
    let strict = format!("{PIPELINE}{dead_letter}").edit("raw_payload: true", "raw_payload: true, strict: true");
    let mut relay = relay_of(&strict, &bed, &target, ["", "", ""]);
    let event = |payload: &str| Event::of(payload).key("k").event_type("placed");
    for payload in ["1", "2", "3"] {
        bed.app().emit(&event(payload).aggregate_type("Order"));
    }
    // This event cannot become a record, so each sink stores its own dead letter.
    bed.app().emit(&event("4"));
    wait_published(&relay, "topic", 3);
    wait_published(&relay, "target", 2);
    eventually(DEADLINE, "a letter of each", || letters(&relay, &[]).len() == 4);
    for (sink, count) in [("target", 2), ("lines", 1), ("topic", 1)] {
        let of_sink = letters(&relay, &["--sink", sink]);
        assert_eq!(of_sink.len(), count, "{sink}");
        assert!(of_sink.iter().all(|letter| letter["sink"] == sink));
    }
    target.behave(|_, _| Answer::Status(200));
    let before = target.requests().len();
    let said = dlq(&relay, "replay", &["--sink", "target", "--reason", "permanent_failure"]);
    assert!(said.ends_with("1 published, 0 failed, 0 left out\n"), "{said}");
    assert_eq!(bodies(&target)[before..], ["2"]);
    relay.sigterm();
    assert_eq!(relay.wait_exit(DEADLINE), 0);
    assert_eq!(lines(&relay), texts(1..=3));
}

over_each!(records_that_one_sink_refuses_mid_batch_are_dead_lettered_and_reach_the_other_sinks:
    postgres, #[ignore] mysql);
fn records_that_one_sink_refuses_mid_batch_are_dead_lettered_and_reach_the_other_sinks(db: Db) {
    let broker = OwnServer::kafka(acl::AUTHORIZER);
    let bed = Bed::with(db, None, Some(&broker));
    let target = Target::new(|_, _| Answer::Status(200));
    acl::create_with_hidden_setting(&bed.kafka, &bed.topic("small"), ("max.message.bytes", "200000"));
    let dead_letter = "  dead_letter: {type: sqlite, config: {path: dead.sqlite}}\n";
    let pipeline = format!("{PIPELINE}{dead_letter}").edit("<topic>", &bed.topic("small"));
    let mut relay = relay_of(&pipeline, &bed, &target, ["", ", concurrency: 50", ""]);
    let event = |number: u32| match number {
        700 | 720 => Event::of(format!("\"{}\"", number.to_string().repeat(70_000))).key("k"),
        number => Event::of(number.to_string()).key("k"),
    };
    // Save a position first, so that the search does not cover earlier events.
    let before = saved(&relay);
    bed.app().emit(&event(0));
    eventually(DEADLINE, "the position saved", || saved(&relay) != before);
    bed.app()
        .emit_all(&(1..=1000).map(event).collect::<Vec<_>>())
        .expect("commit");
    // The count of published events includes repeats, so count the topic's distinct values.
    let mut topic = bed.kafka.reader(&[bed.topic("small")]);
    let mut wait_for_distinct = |count| {
        topic.until("all accepted events", |records| {
            records
                .iter()
                .map(|record| record.value_text())
                .collect::<BTreeSet<_>>()
                .len()
                == count
        });
    };
    wait_for_distinct(999);
    eventually(DEADLINE, "two letters", || letters(&relay, &[]).len() == 2);
    wait_published(&relay, "target", 1001);
    let before = saved(&relay);
    bed.app().emit(&event(1001));
    wait_for_distinct(1000);
    eventually(DEADLINE, "the position saved", || saved(&relay) != before);
    relay.sigterm();
    assert_eq!(relay.wait_exit(DEADLINE), 0);
    assert_eq!(lines(&relay).len(), 1002, "only the refusing sink has restarted");
}

#[test]
fn the_pipeline_halts_when_a_halted_sink_makes_the_quorum_impossible() {
    let bed = Bed::new(Db::Postgres);
    let target = Target::new(|request, _| Answer::Status(if request.text() == "2" { 404 } else { 200 }));
    let quorum = "  commit_policy: {mode: quorum, quorum: 3}\n";
    let mut relay = relay(&bed, &target, ["", ", halt_on: [404]", ""], quorum);
    emit(&bed, 1..=2);
    relay.wait_halted(&["sink `target`: delivery failed: ", " answers 404"]);
    // The sink's earlier events are not forgotten, and the events that it lacks are sent again.
    target.behave(|_, _| Answer::Status(200));
    relay.start();
    wait_published(&relay, "target", 1);
    assert_eq!(bodies(&target).last().map(String::as_str), Some("2"));
}
