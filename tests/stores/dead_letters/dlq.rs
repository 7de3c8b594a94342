//! `tailpost dlq` lists, shows, replays, counts, exports and purges dead letters in a file or a topic, while their
//! pipeline runs.

use std::ffi::OsString;

use serde_json::{Value, json};

use crate::support::cli::{Ended, tailpost};
use crate::support::relay::Relay;
use crate::support::target::{Answer, Target};
use crate::support::{Bed, DEADLINE, Db, EditText, Event};

const PIPELINE: &str = "
apiVersion: tailpost/v1
kind: Pipeline
metadata: {name: <name>}
spec:
  source: {type: <type>, config: {<source>, outbox: {<outbox>}}}
  processors: [{type: outbox, topic: '<topic>', raw_payload: true, strict: true}]
  sinks: [{type: kafka, config: {id: k1, brokers: '<brokers>'}}]
  dead_letter: {type: kafka, config: {topic: '<name>.dead'}}
";

const HTTP_PIPELINE: &str = "
apiVersion: tailpost/v1
kind: Pipeline
metadata: {name: <name>}
spec:
  source: {type: <type>, config: {<source>, outbox: {<outbox>}}}
  processors: [{type: outbox, raw_payload: true, strict: true}]
  sinks: [{type: http, config: {id: target, url: '<url>/in/${event_type}', retry: {max_attempts: 1}}}]
  dead_letter: {type: sqlite, config: {path: dead.sqlite}}
";

const LIMIT: usize = 2_000;

/// A running pipeline with four dead letters: three that its target does not accept yet, and between them an event that
/// never became a record.
struct DeadLettered {
    /// Declared first, so that the relay ends before its bed is deleted.
    relay: Relay,
    bed: Bed,
    /// `None` if the target is a topic. The dead letters are then in a topic too.
    http: Option<Target>,
}

/// An event that is refused until [`DeadLettered::mend`] is called. It is too large for the topic.
fn refused(name: &str, event_type: &str, key: &str) -> Event {
    let noise: String = (0..2 * LIMIT)
        .map(|_| char::from(rand::random_range(b'a'..=b'z')))
        .collect();
    taken(&format!("bad-{name} {noise}"), event_type, key)
}

fn taken(text: &str, event_type: &str, key: &str) -> Event {
    let event = Event::of(format!("\"{text}\"")).event_type(event_type).key(key);
    event
        .aggregate_type("Order")
        .id(text.split(' ').next().unwrap_or_default())
}

impl DeadLettered {
    fn in_file() -> Self {
        let target = Target::new(|request, _| Answer::Status(if request.text().contains("bad") { 422 } else { 200 }));
        Self::with(&HTTP_PIPELINE.edit("<url>", &target.url()), Some(target))
    }

    fn in_topic() -> Self {
        Self::with(PIPELINE, None)
    }

    fn with(pipeline: &str, http: Option<Target>) -> Self {
        let bed = Bed::new(Db::Postgres);
        if http.is_none() {
            let limit = LIMIT.to_string();
            bed.kafka
                .create_topic(&bed.events(), 1, &[("max.message.bytes", &limit)]);
            bed.kafka.create_topic(&bed.topic("dead"), 1, &[]);
        }
        let mut relay = bed.relay(&bed.fill(pipeline));
        relay.start();
        relay.wait_ready();
        let mut app = bed.app();
        let events = [
            refused("1", "placed", "a"),
            refused("2", "paid", "b"),
            Event::of("\"bad-3\"").event_type("placed").key("c"),
            refused("4", "placed", "a"),
            taken("good-5", "placed", "a"),
        ];
        // Write one at a time, so that they are dead-lettered in this order with any target.
        for (before, event) in events.iter().enumerate() {
            app.emit(event);
            relay.wait_settled(before as u64 + 1);
        }
        assert_eq!(relay.dead_lettered("permanent_failure"), 3);
        Self { bed, relay, http }
    }

    fn run(&self, command: &str, arguments: &[&str]) -> Ended {
        dlq(&self.relay, command, arguments)
    }

    fn done(&self, command: &str, arguments: &[&str]) -> String {
        let ended = self.run(command, arguments);
        assert_eq!(ended.code, 0, "{command} {arguments:?}: {ended:?}");
        ended.stdout
    }

    /// The ids of the dead letters that `list` selects with these arguments.
    fn ids(&self, arguments: &[&str]) -> Vec<String> {
        let text = self.done("list", &[arguments, &["--json"]].concat());
        let all: Vec<Value> = serde_json::from_str(&text).unwrap();
        all.iter()
            .map(|letter| letter["id"].as_str().unwrap().to_owned())
            .collect()
    }

    /// Makes the target accept everything from now on.
    fn mend(&self) {
        match &self.http {
            Some(target) => target.behave(|_, _| Answer::Status(200)),
            None => self
                .bed
                .kafka
                .alter_topic(&self.bed.events(), &[("max.message.bytes", "1000000")]),
        }
    }

    /// For each replayed record: the event's name, its `tailpost-replay-of` header, and whether it has a replay time.
    fn replays(&self) -> Vec<(String, Option<String>, bool)> {
        let name = |text: &str| text.trim_matches('"').split(' ').next().unwrap().to_owned();
        match &self.http {
            Some(target) => target
                .requests()
                .iter()
                .filter_map(|request| {
                    let of = request.header("tailpost-replay-of")?.to_owned();
                    let is_dated = request.header("tailpost-replayed-at").is_some();
                    Some((name(request.text()), Some(of), is_dated))
                })
                .collect(),
            None => self
                .bed
                .reader(&["events"])
                .all()
                .iter()
                .filter_map(|record| {
                    let of = record.header("tailpost-replay-of")?.to_owned();
                    let is_dated = record.header("tailpost-replayed-at").is_some();
                    Some((name(record.value_text()?), Some(of), is_dated))
                })
                .collect(),
        }
    }

    fn replayed_names(&self) -> Vec<String> {
        self.replays().into_iter().map(|(name, ..)| name).collect()
    }
}

fn dlq(relay: &Relay, command: &str, arguments: &[&str]) -> Ended {
    let mut all: Vec<OsString> = vec!["dlq".into(), command.into(), relay.pipeline_file().into()];
    all.extend(["--state-dir".into(), relay.state_dir().into()]);
    all.extend(arguments.iter().map(OsString::from));
    tailpost(all)
}

fn fails(ended: &Ended, code: i32, text: &str) {
    assert_eq!(ended.code, code, "{ended:?}");
    assert!(ended.stderr.contains(text), "`{text}` is not in\n{}", ended.stderr);
}

fn each_filter_chooses_its_letters(dead_lettered: &DeadLettered) {
    let all = dead_lettered.ids(&[]);
    assert_eq!(all.len(), 4, "{all:?}");
    let name = dead_lettered.bed.name.as_str();
    let cases: [(&[&str], &[usize]); 14] = [
        (&["--reason", "permanent_failure"], &[0, 1, 3]),
        (&["--reason", "schema_validation_failed"], &[2]),
        (&["--event-type", "placed"], &[0, 2, 3]),
        (&["--event-type", "paid"], &[1]),
        (&["--aggregate-type", "Order"], &[0, 1, 3]),
        (&["--aggregate-id", "b"], &[1]),
        (&["--aggregate-id", "a", "--reason", "permanent_failure"], &[0, 3]),
        (&["--pipeline", name], &[0, 1, 2, 3]),
        (&["--pipeline", "another"], &[]),
        (&["--since", "1h"], &[0, 1, 2, 3]),
        (&["--until", "1h"], &[]),
        (&["--until", "2999-01-01T00:00:00Z", "--limit", "2"], &[0, 1]),
        (&["--replayed", "no"], &[0, 1, 2, 3]),
        (&["--replayed", "yes"], &[]),
    ];
    for (arguments, expected) in cases {
        let expected: Vec<&String> = expected.iter().map(|index| &all[*index]).collect();
        assert_eq!(
            dead_lettered.ids(arguments).iter().collect::<Vec<_>>(),
            expected,
            "{arguments:?}"
        );
    }
    let table = dead_lettered.done("list", &["--aggregate-id", "b"]);
    let lines: Vec<&str> = table.lines().collect();
    assert_eq!(lines.len(), 2, "{table}");
    assert!(lines[0].starts_with("ID") && lines[1].starts_with(&all[1]), "{table}");
    for cell in ["permanent_failure", "paid", "Order/b", "no"] {
        assert!(lines[1].contains(cell), "{table}");
    }
    fails(
        &dead_lettered.run("list", &["--since", "yesterday"]),
        2,
        "expected a time",
    );
}

#[test]
fn each_filter_selects_the_matching_dead_letters_in_a_file() {
    each_filter_chooses_its_letters(&DeadLettered::in_file());
}

#[test]
fn each_filter_selects_the_matching_dead_letters_in_a_topic() {
    each_filter_chooses_its_letters(&DeadLettered::in_topic());
}

fn letters_are_shown_counted_and_exported(dead_lettered: &DeadLettered) {
    let ids = dead_lettered.ids(&[]);
    let shown: Value = serde_json::from_str(&dead_lettered.done("show", &[&ids[1], "--json"])).unwrap();
    assert_eq!(
        (
            &shown["event_id"],
            &shown["event_type"],
            &shown["key"],
            &shown["attempts"]
        ),
        (&json!("bad-2"), &json!("paid"), &json!("b"), &json!(1))
    );
    assert!(shown["value"].as_str().unwrap().starts_with("\"bad-2 "), "{shown}");
    let headers = shown["headers"].as_array().unwrap();
    assert!(
        headers.contains(&json!({"name": "df-event-type", "value": "paid"})),
        "{shown}"
    );
    let text = dead_lettered.done("show", &[&ids[1]]);
    assert!(
        text.contains("df-event-type: paid") && text.contains("\"bad-2 "),
        "{text}"
    );

    let exported = dead_lettered.done("export", &["--event-type", "paid"]);
    assert_eq!(exported.lines().count(), 1);
    assert_eq!(serde_json::from_str::<Value>(&exported).unwrap(), shown);
    assert_eq!(dead_lettered.done("export", &[]).lines().count(), 4);

    let stats: Value = serde_json::from_str(&dead_lettered.done("stats", &["--json"])).unwrap();
    assert_eq!(
        (
            &stats["letters"],
            &stats["replayed"],
            &stats["by_reason"],
            &stats["by_event_type"]
        ),
        (
            &json!(4),
            &json!(0),
            &json!({"permanent_failure": 3, "schema_validation_failed": 1}),
            &json!({"paid": 1, "placed": 3})
        )
    );
    assert!(stats["oldest"].as_str() <= stats["newest"].as_str());
    assert!(
        dead_lettered
            .done("stats", &["--reason", "permanent_failure"])
            .starts_with("dead letters 3\n")
    );

    let unknown = str::replace(&ids[3], |digit: char| digit.is_ascii_digit() && digit != '0', "9") + "99";
    fails(
        &dead_lettered.run("show", &[&unknown]),
        1,
        &format!("has no dead letter {unknown}"),
    );
    fails(&dead_lettered.run("show", &["first"]), 2, "partition:offset");
}

#[test]
fn dead_letters_in_a_file_are_shown_counted_and_exported() {
    letters_are_shown_counted_and_exported(&DeadLettered::in_file());
}

#[test]
fn dead_letters_in_a_topic_are_shown_counted_and_exported() {
    letters_are_shown_counted_and_exported(&DeadLettered::in_topic());
}

fn letters_are_sent_again_in_their_order_and_not_twice(dead_lettered: &mut DeadLettered) {
    let restarts = dead_lettered.relay.metric("tailpost_restarts_total", &[]);
    let ids = dead_lettered.ids(&[]);
    fails(&dead_lettered.run("replay", &[]), 2, "--all");
    fails(&dead_lettered.run("replay", &[&ids[0], "--limit", "1"]), 2, "no filter");
    if dead_lettered.http.is_some() {
        fails(
            &dead_lettered.run("replay", &["--all", "--to", "a-topic"]),
            2,
            "is not a URL",
        );
    }
    let said = dead_lettered.run("replay", &["--all", "--dry-run"]).stdout;
    assert!(said.ends_with("3 would be sent, 1 would fail, 0 left out\n"), "{said}");
    assert_eq!(dead_lettered.replays().len(), 0);

    let failed = dead_lettered.run("replay", &[&ids[1]]);
    assert_eq!(failed.code, 1, "{failed:?}");
    assert!(failed.stdout.contains("failed: "), "{failed:?}");
    assert_eq!(dead_lettered.ids(&["--replayed", "no"]).len(), 4);
    let shown: Value = serde_json::from_str(&dead_lettered.done("show", &[&ids[1], "--json"])).unwrap();
    assert!(
        shown["replay_outcome"].as_str().unwrap().starts_with("failed: "),
        "{shown}"
    );

    dead_lettered.mend();
    let before = dead_lettered.replays().len();
    let ended = dead_lettered.run("replay", &["--all", "--rate", "1000"]);
    assert!(
        ended.stdout.ends_with("3 published, 1 failed, 0 left out\n"),
        "{ended:?}"
    );
    let mut replays = dead_lettered.replays().split_off(before);
    // An HTTP target gets different keys at the same time, and only `bad-2` has another key.
    if dead_lettered.http.is_some()
        && let Some(at) = replays.iter().position(|(name, ..)| name == "bad-2")
    {
        let of_other_key = replays.remove(at);
        replays.insert(1, of_other_key);
    }
    let replay = |name: &str| (name.to_owned(), Some(name.to_owned()), true);
    assert_eq!(replays, [replay("bad-1"), replay("bad-2"), replay("bad-4")]);
    let replayed = [0, 1, 3].map(|index| ids[index].clone());
    assert_eq!(dead_lettered.ids(&["--replayed", "yes"]), replayed);
    // The marks that record a replay are not listed as dead letters.
    assert_eq!(dead_lettered.ids(&[]), ids);

    let said = dead_lettered.done("replay", &["--reason", "permanent_failure"]);
    assert_eq!(said, "0 published, 0 failed, 0 left out\n");
    fails(&dead_lettered.run("replay", &[&ids[0]]), 1, "--again");
    dead_lettered.done("replay", &[&ids[0], "--again"]);
    let invalid = dead_lettered.run("replay", &[&ids[2]]);
    assert!(
        invalid.code == 1 && invalid.stdout.contains("`strict` found no text"),
        "{invalid:?}"
    );
    assert_eq!(
        dead_lettered.replayed_names().split_off(before + replays.len()),
        ["bad-1"]
    );

    // The pipeline kept running all the time.
    dead_lettered.bed.app().emit(&taken("good-6", "placed", "a"));
    dead_lettered.relay.wait_published(2);
    assert_eq!(dead_lettered.relay.metric("tailpost_restarts_total", &[]), restarts);
    dead_lettered.relay.wait_ready();
}

#[test]
fn dead_letters_in_a_file_are_replayed_in_order_and_only_once() {
    letters_are_sent_again_in_their_order_and_not_twice(&mut DeadLettered::in_file());
}

#[test]
fn dead_letters_in_a_topic_are_replayed_in_order_and_only_once() {
    letters_are_sent_again_in_their_order_and_not_twice(&mut DeadLettered::in_topic());
}

#[test]
fn a_refused_dead_letter_in_a_group_stops_only_its_key_and_the_others_are_marked() {
    let mut dead_lettered = DeadLettered::in_topic();
    let mut events = Vec::from_iter((6..30).map(|number| refused(&number.to_string(), "placed", &number.to_string())));
    let noise = String::from_iter((0..LIMIT).map(|_| rand::random::<u64>().to_string()));
    events.insert(15, taken(&format!("huge {noise}"), "placed", "22"));
    let bed = &dead_lettered.bed;
    bed.app().emit_all(&events).unwrap();
    dead_lettered.relay.wait_settled(30);
    bed.kafka.alter_topic(&bed.events(), &[("max.message.bytes", "10000")]);
    let ids = dead_lettered.ids(&[]);
    let said = dead_lettered.run("replay", &["--all"]).stdout;
    assert!(said.ends_with("26 published, 2 failed, 1 left out\n"), "{said}");
    assert_eq!(
        Vec::from_iter(said.lines().filter_map(|line| Some(line.split_once('\t')?.0))),
        ids
    );
    let names = [1, 2, 4]
        .into_iter()
        .chain(6..22)
        .chain(23..30)
        .map(|number| format!("bad-{number}"));
    assert_eq!(dead_lettered.replayed_names(), Vec::from_iter(names));
    assert_eq!(
        dead_lettered.ids(&["--replayed", "no"]),
        [2, 19, 21].map(|index| ids[index].clone())
    );
}

#[test]
fn dlq_replay_does_not_fence_a_running_exactly_once_pipeline() {
    let checkpoint = "  checkpoint: {type: kafka, config: {topic: '<name>.positions', replication_factor: 1}}\n";
    let pipeline = PIPELINE.edit("id: k1", "id: k1, exactly_once: true") + checkpoint;
    letters_are_sent_again_in_their_order_and_not_twice(&mut DeadLettered::with(&pipeline, None));
}

#[test]
fn dead_letters_can_be_replayed_to_another_topic_with_other_headers() {
    let dead_lettered = DeadLettered::in_topic();
    let mended = dead_lettered.bed.topic("mended");
    dead_lettered.bed.kafka.create_topic(&mended, 1, &[]);
    let arguments = [
        "--all",
        "--as-is",
        "--to",
        &mended,
        "--set-header",
        "df-event-type=mended",
        "--set-header",
        "x=1=2",
    ];
    let said = dead_lettered.done("replay", &arguments);
    // The event that never became a record is published too, unchanged.
    assert!(said.ends_with("4 published, 0 failed, 0 left out\n"), "{said}");
    let mut reader = dead_lettered.bed.reader(&["mended"]);
    let records = reader.exactly(4);
    for record in records {
        assert_eq!(
            (record.header("df-event-type"), record.header("x")),
            (Some("mended"), Some("1=2"))
        );
        assert_eq!(record.header("tailpost-dlq-reason"), None);
    }
    assert_eq!(records[0].key_text(), Some("a"));
    let unknown = dead_lettered.run("replay", &["--all", "--again", "--limit", "1", "--to", "not a topic"]);
    assert_eq!(unknown.code, 1, "{unknown:?}");
}

#[test]
fn dlq_purge_of_a_file_obeys_its_filter_and_needs_confirmation() {
    let dead_lettered = DeadLettered::in_file();
    let ids = dead_lettered.ids(&[]);
    fails(&dead_lettered.run("purge", &[]), 2, "--all");
    fails(&dead_lettered.run("purge", &["--all"]), 2, "--yes");
    assert_eq!(
        dead_lettered.done("purge", &["--all", "--dry-run"]),
        "4 would be purged\n"
    );
    assert_eq!(
        dead_lettered.done("purge", &["--pipeline", "another", "--yes"]),
        "0 purged\n"
    );
    assert_eq!(dead_lettered.ids(&[]), ids);
    assert_eq!(
        dead_lettered.done("purge", &["--event-type", "placed", "--yes"]),
        "3 purged\n"
    );
    assert_eq!(dead_lettered.ids(&[]), ids[1..2]);
    assert_eq!(dead_lettered.done("purge", &["--all", "--yes"]), "1 purged\n");
    assert_eq!(dead_lettered.done("stats", &[]).lines().next(), Some("dead letters 0"));
}

#[test]
fn dlq_purge_of_a_topic_deletes_all_or_up_to_a_time_and_refuses_other_filters() {
    let dead_lettered = DeadLettered::in_topic();
    fails(
        &dead_lettered.run("purge", &["--event-type", "placed", "--yes"]),
        2,
        "retention.ms",
    );
    fails(&dead_lettered.run("purge", &["--all"]), 2, "--yes");
    assert_eq!(dead_lettered.done("purge", &["--until", "1h", "--yes"]), "0 purged\n");
    assert_eq!(dead_lettered.ids(&[]).len(), 4);
    let list: Value = serde_json::from_str(&dead_lettered.done("list", &["--json"])).unwrap();
    let third = list[2]["parked_at"].as_str().unwrap().to_owned();
    let earlier = |letter: &&Value| letter["parked_at"].as_str() < Some(&third);
    let before = list.as_array().unwrap().iter().filter(earlier).count();
    let purged = dead_lettered.done("purge", &["--until", &third, "--yes"]);
    assert_eq!(purged, format!("{before} purged\n"));
    assert_eq!(dead_lettered.ids(&[]).len(), 4 - before);
    dead_lettered.done("purge", &["--all", "--yes"]);
    assert_eq!(dead_lettered.ids(&[]).len(), 0);
}

#[test]
fn dlq_commands_report_a_missing_store_or_an_unreachable_server() {
    let bed = Bed::new(Db::Postgres);
    let target = Target::new(|_, _| Answer::Status(200));
    let http = HTTP_PIPELINE.edit("<url>", &target.url());
    let none = http
        .lines()
        .filter(|line| !line.contains("dead_letter"))
        .collect::<Vec<_>>();
    fails(
        &dlq(&bed.relay(&bed.fill(&none.join("\n"))), "list", &[]),
        2,
        "`spec.dead_letter`",
    );
    fails(&dlq(&bed.relay(&bed.fill(&http)), "list", &[]), 1, "there is no file");
    fails(
        &dlq(&bed.relay(&bed.fill(PIPELINE)), "list", &[]),
        1,
        "there is no topic",
    );
    let away = bed.fill(&PIPELINE.edit("<brokers>", "127.0.0.1:1"));
    fails(&dlq(&bed.relay(&away), "list", &[]), 1, "no Kafka broker answers");
}

#[test]
fn a_target_timeout_fails_dlq_replay_and_marks_no_dead_letter_as_replayed() {
    let mut dead_lettered = DeadLettered::in_file();
    let target = dead_lettered.http.as_ref().unwrap();
    target.behave(|_, _| Answer::Hold);
    let ended = dead_lettered.run("replay", &["--all", "--timeout", "300ms"]);
    fails(&ended, 1, "the target did not answer within");
    assert!(
        ended.stdout.ends_with("0 published, 1 failed, 0 left out\n"),
        "{ended:?}"
    );
    assert_eq!(dead_lettered.ids(&["--replayed", "no"]).len(), 4);
    target.let_go();
    target.behave(|_, _| Answer::Status(401));
    fails(&dead_lettered.run("replay", &["--all"]), 1, "answers 401");
    dead_lettered.relay.sigterm();
    assert_eq!(dead_lettered.relay.wait_exit(DEADLINE), 0);
    // A replay also works while the pipeline is stopped.
    dead_lettered.mend();
    let said = dead_lettered.done("replay", &["--reason", "permanent_failure"]);
    assert!(said.ends_with("3 published, 0 failed, 0 left out\n"), "{said}");
}
