//! An event that cannot be sent holds its own key, and no other.

use rustix::process::Signal;

use crate::support::beds::{kept_rows, marked_rows};
use crate::support::cli::tailpost;
use crate::support::load::{Load, Plan};
use crate::support::relay::Relay;
use crate::support::target::{Answer, Target};
use crate::support::{ANY_OUTBOX, Bed, DEADLINE, Db, EditText, Event, eventually, heavy, over_each};

const SMALL_RECORDS: [(&str, &str); 1] = [("max.message.bytes", "20000")];
const LARGE_RECORDS: [(&str, &str); 1] = [("max.message.bytes", "1000000")];

/// A container without a volume.
fn container(bed: &Bed, pipeline: &str) -> Relay {
    let mut relay = Relay::new(&bed.name, &bed.fill(pipeline));
    relay.expect_error("holds its key");
    relay
}

fn bed_for_small_records(db: Db) -> Bed {
    let bed = Bed::new(db);
    bed.kafka.create_topic(&bed.events(), 1, &SMALL_RECORDS);
    bed
}

/// A JSON text that no compression makes small enough.
fn large_payload() -> String {
    let digits = (0..5000_u64).map(|n| format!("{:016x}", n.wrapping_mul(0x9E37_79B9_7F4A_7C15)));
    format!("\"{}\"", String::from_iter(digits))
}

fn event(key: &str, id: &str) -> Event {
    Event::of("1").key(key).id(id)
}

fn large_event(key: &str, id: &str) -> Event {
    Event::of(large_payload()).key(key).id(id)
}

fn emit(bed: &Bed, events: &[Event]) {
    events.iter().for_each(|event| bed.app().emit(event));
}

/// The ids of the committed records, once there are exactly this many.
fn arrived(bed: &Bed, count: usize) -> Vec<String> {
    let mut reader = bed.kafka.committed_reader(&[bed.events()]);
    let records = reader.exactly(count).iter();
    Vec::from_iter(records.map(|record| record.header("df-event-id").unwrap().to_owned()))
}

fn wait_held(relay: &Relay, events: u64) {
    eventually(DEADLINE, &format!("{events} held events"), || {
        let held = relay.metrics().map(|metrics| metrics.sum("tailpost_held_events", &[]));
        held == Some(events as f64)
    });
}

/// Runs the command to give the event up, as the alert prints it.
fn give_up_as_printed(relay: &mut Relay) {
    let alert = relay.wait_alert("held");
    let command = alert
        .split('`')
        .find(|part| part.starts_with("tailpost give-up"))
        .unwrap();
    let (words, http) = (
        command.split(' ').skip(1).map(|word| word.trim_matches('\'')),
        relay.http(),
    );
    let ended = tailpost(words.chain(["--http", &http]));
    assert_eq!(ended.code, 0, "{ended:?}");
}

fn give_up_after_halt_as_printed(relay: &mut Relay) {
    assert_eq!(relay.wait_exit(DEADLINE), 1);
    let log = relay.log();
    let (_, command) = log
        .rsplit_once("give-up --stopped")
        .expect("the halt prints the command");
    let position = command.split('\'').nth(1).unwrap();
    let ended = relay.command(&["give-up", "--stopped"], &[position]);
    assert_eq!(ended.code, 0, "{ended:?}");
}

over_each!(a_large_event_holds_only_its_key_through_a_deploy_until_the_topic_takes_it: postgres, mysql, #[ignore] mariadb, mongodb);
fn a_large_event_holds_only_its_key_through_a_deploy_until_the_topic_takes_it(db: Db) {
    let bed = bed_for_small_records(db);
    let mut relay = container(&bed, ANY_OUTBOX);
    relay.start_ready();
    emit(
        &bed,
        &[
            event("a", "a1"),
            large_event("a", "a2"),
            event("b", "b1"),
            event("a", "a3"),
        ],
    );
    wait_held(&relay, 2);
    relay.wait_not_ready("2 events are held, because event `a2`");
    assert!(relay.wait_alert("held").contains("max.message.bytes"));
    assert_eq!(arrived(&bed, 2), ["a1", "b1"]);
    relay.stop();
    let checked = relay.command(&["check"], &[]).stdout;
    let is_named = |line: &str| line.contains("2 events are held for sink") && line.contains("because event `a2`");
    assert!(checked.lines().any(is_named), "{checked}");

    emit(&bed, &[event("a", "a4"), event("b", "b2")]);
    let mut relay = container(&bed, ANY_OUTBOX);
    relay.expect_error("not every event was delivered");
    relay.start_with(&["--once"]);
    assert_eq!(relay.wait_exit(DEADLINE), 1);
    assert_eq!(arrived(&bed, 3), ["a1", "b1", "b2"]);

    relay.start();
    wait_held(&relay, 3);
    bed.kafka.alter_topic(&bed.events(), &LARGE_RECORDS);
    relay.wait_published(3);
    relay.wait_ready();
    assert_eq!(arrived(&bed, 6), ["a1", "b1", "b2", "a2", "a3", "a4"]);
    relay.stop();
    assert_eq!(relay.position_in_any_store().unwrap().history.frontiers, None);
}

over_each!(three_kinds_of_holds_under_load_with_kills_lose_nothing: postgres, #[ignore] mysql, #[ignore] mariadb, #[ignore] mongodb);
fn three_kinds_of_holds_under_load_with_kills_lose_nothing(db: Db) {
    assert_holds_survive_kills(db, false);
}

over_each!(with_exactly_once_holds_and_kills_cause_no_duplicate: #[ignore] postgres, mysql, #[ignore] mariadb, #[ignore] mongodb);
fn with_exactly_once_holds_and_kills_cause_no_duplicate(db: Db) {
    assert_holds_survive_kills(db, true);
}

fn assert_holds_survive_kills(db: Db, exactly_once: bool) {
    const PER_TURN: u64 = 200;
    let _heavy = heavy();
    let bed = Bed::new(db);
    let [small, missing] = ["small", "missing"].map(|name| format!("{}.{name}", bed.name));
    bed.kafka.create_topic(&bed.events(), 3, &[]);
    bed.kafka.create_topic(&small, 1, &SMALL_RECORDS);
    let mut pipeline = bed.fill(&ANY_OUTBOX.edit("topic: '<topic>'", "default_topic: '<topic>'"));
    pipeline = match db {
        Db::Mongodb => pipeline.edit("columns: {", "columns: {topic: topic, "),
        _ => pipeline.edit("raw_payload", "columns: {topic: topic}, raw_payload"),
    };
    pipeline = pipeline.edit("id: k1,", "id: k1, client_conf: {allow.auto.create.topics: 'false'},");
    if exactly_once {
        pipeline = kept_rows::exactly_once(&pipeline);
    }
    let mut relay = container(&bed, &pipeline);
    relay.start_ready();
    let plan = Plan {
        connections: 3,
        keys: 60,
        messages: 4 * PER_TURN,
        batch: 3,
    };
    let load = Load::start_held(&bed, plan);
    let to = |topic: &str, event: Event| Event {
        topic: Some(topic.to_owned()),
        ..event
    };
    let without_payload = Event {
        payload: None,
        ..event("invalid", "i1")
    };
    let bad = [
        to(&small, large_event("large", "l1")),
        to(&missing, event("unknown", "u1")),
        to(&small, without_payload),
    ];
    for (turn, bad) in (1..).zip(bad) {
        let key = bad.aggregate_id.clone().unwrap();
        load.allow(PER_TURN);
        emit(&bed, &[bad, to(&small, event(&key, &format!("{}2", &key[..1])))]);
        wait_held(&relay, 2 * turn);
        relay.sigkill();
        relay = container(&bed, &pipeline);
        relay.start();
    }
    load.allow(PER_TURN);
    let committed = load.finish();
    let mut others = bed.kafka.committed_reader(&[bed.events()]);
    others.until("the other keys' events", |records| {
        committed.account(records).is_sound()
    });
    wait_held(&relay, 6);

    bed.kafka.alter_topic(&small, &LARGE_RECORDS);
    bed.kafka.create_topic(&missing, 1, &[]);
    wait_held(&relay, 2);
    give_up_as_printed(&mut relay);
    relay.wait_ready();
    relay.stop();

    let mut reader = bed.kafka.committed_reader(&[small, missing]);
    let mut ids = Vec::from_iter(reader.all().iter().map(|record| record.header("df-event-id").unwrap()));
    assert!(
        ids.iter().position(|id| *id == "l1") < ids.iter().position(|id| *id == "l2"),
        "{ids:?}"
    );
    ids.sort_unstable();
    assert_eq!(ids, ["i2", "l1", "l2", "u1", "u2"]);
    let account = committed.account(others.all());
    if exactly_once {
        account.assert_exact()
    } else {
        account.assert_sound()
    }
    assert!(relay.command(&["dlq", "list"], &[]).stdout.contains("poison_message"));
}

#[test]
fn a_given_up_event_goes_beside_the_checkpoint_and_can_be_sent_from_another_container() {
    let bed = bed_for_small_records(Db::Postgres);
    let mut relay = container(&bed, ANY_OUTBOX);
    relay.start_ready();
    emit(&bed, &[large_event("a", "a1"), event("a", "a2")]);
    wait_held(&relay, 2);
    give_up_as_printed(&mut relay);
    relay.wait_ready();
    assert_eq!(arrived(&bed, 1), ["a2"]);
    let topic = format!("tailpost-given-up.{}", bed.name);
    assert_eq!(bed.kafka.topic_config(&topic, "retention.ms"), "-1");

    bed.kafka.alter_topic(&bed.events(), &LARGE_RECORDS);
    let ended = container(&bed, ANY_OUTBOX).command(&["dlq", "replay"], &["--all"]);
    assert_eq!(ended.code, 0, "{ended:?}");
    assert_eq!(arrived(&bed, 2), ["a2", "a1"]);
}

#[test]
fn a_webhook_that_refuses_one_event_gets_the_other_keys_and_later_that_key_in_order() {
    let bed = Bed::new(Db::Postgres);
    let target = Target::new(|request, _| Answer::Status(if request.text().starts_with("\"bad") { 422 } else { 200 }));
    let mut relay = container(&bed, &target.pipeline(""));
    relay.start_ready();
    let named = |key: &str, text: &str| Event::of(format!("\"{text}\"")).key(key).id(text);
    let events = [
        named("a", "bad-a"),
        named("a", "a2"),
        named("b", "bad-b"),
        named("b", "b2"),
        named("c", "c1"),
    ];
    bed.app().emit_all(&events).unwrap();
    // Only an accepted event shows that the target works.
    let mut others = 0;
    eventually(DEADLINE, "both holds", || {
        others += 1;
        bed.app().emit(&named("c", &format!("c{}", others + 1)));
        relay.wait_published(others + 1);
        relay.metric("tailpost_held_events", &[]) == 4.0
    });
    let of_key = |key: char| {
        let mut texts = Vec::from_iter(target.requests().iter().map(|request| request.text().replace('"', "")));
        texts.retain(|text| text.trim_start_matches("bad-").starts_with(key));
        texts
    };
    assert!(of_key('a').iter().all(|text| text == "bad-a"));

    let ended = tailpost(["give-up", &bed.name, "bad-b", "--http", &relay.http()]);
    assert!(ended.code == 1 && ended.stderr.contains("--yes"), "{ended:?}");
    assert_eq!(
        tailpost(["give-up", &bed.name, "bad-b", "--yes", "--http", &relay.http()]).code,
        0
    );
    eventually(DEADLINE, "the event behind the dead letter", || {
        of_key('b').contains(&"b2".to_owned())
    });
    target.behave(|_, _| Answer::Status(200));
    relay.wait_ready();
    eventually(DEADLINE, "the released event", || {
        of_key('a').contains(&"a2".to_owned())
    });
    assert_eq!(of_key('a').iter().filter(|text| *text == "a2").count(), 1);
    assert_eq!(of_key('a').last().unwrap(), "a2");
    assert_eq!(of_key('c').len() as u64, others + 1, "no other event came twice");
}

over_each!(a_held_row_is_neither_marked_nor_deleted: postgres, #[ignore] mysql);
fn a_held_row_is_neither_marked_nor_deleted(db: Db) {
    let bed = marked_rows::bed(db);
    kept_rows::allow_deletes(&bed);
    bed.kafka.alter_topic(&bed.events(), &SMALL_RECORDS);
    let more = format!("{}\n  cleanup: {{after: 0s}}", marked_rows::MARKS);
    let mut relay = container(&bed, &kept_rows::pipeline(&bed, "", &more));
    relay.start_ready();
    let large = &large_payload()[1..60_000];
    bed.app().run(&format!(
        "INSERT INTO events (id, aggregate_id, payload) VALUES ('a1', 'a', '{large}'), ('a2', 'a', '1'), ('b1', 'b', '1')"
    ));
    wait_held(&relay, 2);
    eventually(DEADLINE, "the other key's mark", || {
        marked_rows::count_with(&bed, "NEW") == 2
    });
    relay.stop();
    relay.start();
    wait_held(&relay, 2);
    assert_eq!(
        kept_rows::count(&mut bed.app(), "events WHERE aggregate_id = 'a' AND status = 'NEW'"),
        2
    );
    bed.kafka.alter_topic(&bed.events(), &LARGE_RECORDS);
    kept_rows::wait_rows(&bed, "events", 0);
    assert_eq!(arrived(&bed, 3).len(), 3);
}

#[test]
fn beyond_the_limit_of_events_the_pipeline_halts_and_the_printed_command_lets_it_go_on() {
    let bed = bed_for_small_records(Db::Postgres);
    let mut relay = container(&bed, ANY_OUTBOX);
    relay.start_ready();
    let behind = (1..=1000).map(|n| event("a", &format!("a{n}")));
    let events = Vec::from_iter([large_event("a", "a0"), event("b", "b1")].into_iter().chain(behind));
    bed.app().emit_all(&events).unwrap();
    relay.expect_error("pipeline failed");
    give_up_after_halt_as_printed(&mut relay);
    assert!(relay.log().contains("because 1000 events are held"));
    container(&bed, ANY_OUTBOX).run_once();
    let expected = ["b1".to_owned()].into_iter().chain((1..=1000).map(|n| format!("a{n}")));
    assert_eq!(arrived(&bed, 1001), Vec::from_iter(expected));
}

#[test]
fn a_file_that_changes_the_keys_during_a_hold_sends_all_again_unless_it_has_exactly_once() {
    for exactly_once in [false, true] {
        let bed = bed_for_small_records(Db::Postgres);
        let pipeline = if exactly_once {
            kept_rows::exactly_once(ANY_OUTBOX)
        } else {
            ANY_OUTBOX.to_owned()
        };
        let mut relay = container(&bed, &pipeline);
        relay.start_ready();
        bed.app().emit_all(&[large_event("a", "a1"), event("b", "b1")]).unwrap();
        wait_held(&relay, 1);
        relay.wait_published(1);
        relay.stop();
        bed.kafka.alter_topic(&bed.events(), &LARGE_RECORDS);
        let mut changed = container(&bed, &pipeline.edit("type: outbox,", "type: outbox, key: one,"));
        if exactly_once {
            assert!(changed.fails().contains("undo that change"));
            relay.run_once();
            assert_eq!(arrived(&bed, 2), ["b1", "a1"]);
        } else {
            changed.run_once();
            assert_eq!(arrived(&bed, 3), ["b1", "a1", "b1"]);
        }
    }
}

#[test]
fn a_slot_that_is_lost_during_a_hold_is_refilled_from_the_start_of_the_hold() {
    let bed = kept_rows::bed(Db::Postgres);
    bed.kafka.alter_topic(&bed.events(), &SMALL_RECORDS);
    let mut relay = container(&bed, &kept_rows::pipeline(&bed, "", ""));
    relay.start_ready();
    let large = large_payload();
    bed.app().run(&format!(
        "INSERT INTO events (id, aggregate_id, payload) VALUES ('a1', 'a', '{large}'), ('a2', 'a', '1'), ('b1', 'b', '1')"
    ));
    wait_held(&relay, 2);
    relay.wait_published(1);
    relay.stop();
    bed.drop_log();
    bed.kafka.alter_topic(&bed.events(), &LARGE_RECORDS);
    relay.run_once_with(&["--refill"]);
    let mut ids = arrived(&bed, 4);
    ids.retain(|id| id.starts_with('a'));
    assert_eq!(ids, ["a1", "a2"]);
}

#[test]
fn a_slot_that_is_lost_under_a_running_hold_halts_in_the_refill_with_a_command_that_works() {
    let bed = kept_rows::bed(Db::Postgres);
    bed.kafka.alter_topic(&bed.events(), &SMALL_RECORDS);
    let mut relay = container(&bed, &kept_rows::pipeline(&bed, "", "refill: true"));
    relay.start_ready();
    let insert = |rows: &str| {
        bed.app()
            .run(&format!("INSERT INTO events (id, aggregate_id, payload) VALUES {rows}"))
    };
    insert(&format!(
        "('a1', 'a', '{}'), ('a2', 'a', '1'), ('b1', 'b', '1')",
        large_payload()
    ));
    wait_held(&relay, 2);
    relay.wait_published(1);
    relay.freeze();
    bed.drop_log();
    insert("('b2', 'b', '1')");
    relay.expect_error("pipeline failed");
    relay.signal(Signal::CONT);
    give_up_after_halt_as_printed(&mut relay);
    relay.run_once();
    let mut reader = bed.kafka.committed_reader(&[bed.events()]);
    let mut ids = Vec::from_iter(reader.all().iter().map(|record| record.header("df-event-id").unwrap()));
    ids.sort_unstable();
    ids.dedup();
    assert_eq!(ids, ["a2", "b1", "b2"]);
}

#[test]
fn the_audit_log_calls_no_released_event_a_duplicate() {
    let bed = bed_for_small_records(Db::Postgres);
    let folder = tempfile::tempdir().unwrap();
    let audit = folder.path().join("audit.jsonl");
    let mut relay = container(&bed, &format!("{ANY_OUTBOX}  audit: {{path: '{}'}}\n", audit.display()));
    relay.start_ready();
    emit(&bed, &[large_event("a", "a1"), event("a", "a2"), event("b", "b1")]);
    wait_held(&relay, 2);
    relay.wait_published(1);
    relay.stop();
    bed.kafka.alter_topic(&bed.events(), &LARGE_RECORDS);
    relay.run_once();
    let lines = std::fs::read_to_string(audit).unwrap();
    let lines = lines
        .lines()
        .map(|line| serde_json::from_str::<serde_json::Value>(line).unwrap());
    assert_eq!(Vec::from_iter(lines.map(|line| line["duplicate"] == true)), [false; 3]);
}

#[test]
fn a_give_up_fails_if_its_dead_letter_is_not_stored() {
    let bed = bed_for_small_records(Db::Postgres);
    bed.kafka
        .create_topic(&format!("tailpost-given-up.{}", bed.name), 1, &SMALL_RECORDS);
    let mut relay = container(&bed, ANY_OUTBOX);
    relay.expect_error("pipeline failed");
    relay.start_ready();
    emit(&bed, &[large_event("a", "a1")]);
    wait_held(&relay, 1);
    let ended = tailpost(["give-up", &bed.name, "a1", "--http", &relay.http()]);
    assert!(ended.code == 1 && ended.stdout.is_empty(), "{ended:?}");
}
