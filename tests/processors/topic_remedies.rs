//! An event without a topic halts its pipeline. The first remedy in that message brings the event to where it belongs.

use crate::support::relay::Relay;
use crate::support::{DEAD_LETTERS, EditText, Emit, OUTBOX, TestBed, message};

const RULE: &str = "topic: '<topic>', ";
const BROKERS: &str = "brokers: '<brokers>'";
const RIGHT: &str = "topic: '<name>.${event_type}', ";
const MISSPELT: &str = "topic: '<name>.${type}', ";

/// A pipeline with these keys of the outbox processor and of the sink. Each key is followed by a comma.
fn pipeline(processor: &str, sink: &str) -> String {
    OUTBOX.edit(RULE, processor).edit(BROKERS, &format!("{sink}{BROKERS}"))
}

/// Writes the messages, and returns a relay that has halted with `remedy` as the first advice.
fn halted(bed: &TestBed, pipeline: &str, messages: &[String], remedy: &str) -> Relay {
    let mut relay = bed.relay(pipeline);
    relay.run_once();
    bed.app().emit_all("outbox", messages).unwrap();
    let line = relay.fails();
    let (_, advice) = line.split_once(" remedy=").expect("a remedy");
    assert!(advice.starts_with(remedy), "{line}");
    match advice.split_once("`default_topic`") {
        Some((_, fallback)) => assert!(fallback.contains("consumers may miss them"), "{line}"),
        None => assert!(line.contains("not valid JSON"), "{line}"),
    }
    relay
}

fn events() -> Vec<String> {
    let types = ["placed", "paid", "placed"];
    types.map(|event_type| message("Order", "1", event_type, "1")).into()
}

fn assert_all_are_in_their_topics(bed: &TestBed) {
    bed.reader(&["placed"]).exactly(2);
    bed.reader(&["paid"]).exactly(1);
}

fn follow(wrong: &str, remedy: &str, corrected: &str) {
    let bed = TestBed::new();
    let mut relay = halted(&bed, wrong, &events(), remedy);
    relay.rewrite(&bed.fill(corrected));
    relay.run_once();
    assert_all_are_in_their_topics(&bed);
}

#[test]
#[ignore = "make test-all"]
fn all_events_arrive_after_the_topic_template_is_corrected() {
    let remedy = "correct the processor's `topic`";
    follow(&pipeline(MISSPELT, ""), remedy, &pipeline(RIGHT, ""));
}

#[test]
#[ignore = "make test-all"]
fn in_strict_mode_all_events_arrive_after_the_topic_template_is_corrected() {
    let strict = |topic| pipeline(&format!("{topic}strict: true, "), "");
    follow(&strict(MISSPELT), "correct the processor's `topic`", &strict(RIGHT));
}

#[test]
#[ignore = "make test-all"]
fn all_events_arrive_after_the_route_regex_is_corrected() {
    let route = |regex| {
        let route = format!("route: {{by: event_type, regex: '({regex})', replacement: '<name>.${{1}}'}}, ");
        pipeline(&route, "")
    };
    follow(
        &route("placed"),
        "correct the processor's `route`",
        &route("placed|paid"),
    );
}

#[test]
#[ignore = "make test-all"]
fn all_events_arrive_after_the_sink_topic_is_corrected() {
    follow(
        &pipeline("", MISSPELT),
        "correct the sink's `topic`",
        &pipeline("", RIGHT),
    );
}

#[test]
#[ignore = "make test-all"]
fn all_events_arrive_after_the_missing_topic_setting_is_added() {
    follow(
        &pipeline("", ""),
        "set `topic` of the outbox processor",
        &pipeline(RIGHT, ""),
    );
}

#[test]
#[ignore = "make test-all"]
fn a_message_that_is_not_json_is_kept_as_a_dead_letter_and_the_others_arrive() {
    let (bed, broken) = (TestBed::new(), r#"{"event_type": "paid",}"#);
    let mut messages = events();
    messages.insert(1, broken.to_owned());
    let pipeline = pipeline(RIGHT, "");
    let mut relay = halted(&bed, &pipeline, &messages, "fix the application");
    let log = relay.log();
    assert!(
        log.contains("trailing comma at line 1 column 23") && !log.contains("default_topic"),
        "{log}"
    );
    assert!(
        relay
            .command(&["tail"], &["--pending"])
            .stdout
            .contains(r#"\"paid\",}"#)
    );
    relay.rewrite(&bed.fill(&format!("{pipeline}{DEAD_LETTERS}")));
    relay.run_once();
    assert_all_are_in_their_topics(&bed);
    let letters = relay.letters("dead.sqlite");
    let values: Vec<_> = letters.iter().map(|row| row.letter.value.as_deref()).collect();
    assert_eq!(values, [Some(broken.as_bytes())]);
}
