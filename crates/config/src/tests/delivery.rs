//! Dead letters, error policies, delivery's bounds and waits between tries.

use std::time::Duration;

use secrecy::ExposeSecret;

use super::*;
use crate::pipeline::{BackoffConfig, DeadLetterStorage, ErrorPolicy, OversizedDeadLetter};

const DEAD_LETTER: &str = "dead_letter: {type: kafka, config: {topic: dead}}";

fn policies(text: &str) -> [ErrorPolicy; 3] {
    let errors = loaded(text).pipeline.errors;
    [errors.invalid, errors.unroutable, errors.rejected]
}

#[test]
fn a_dead_letter_store_makes_dead_letter_the_default_error_policy() {
    let pipeline = loaded(&spec_with(DEAD_LETTER)).pipeline;
    let dead_letter = pipeline.dead_letter.unwrap();
    assert_eq!(dead_letter.place, DeadLetterStorage::Topic("dead".to_owned()));
    assert_eq!(dead_letter.oversized, OversizedDeadLetter::Halt);
    assert!(dead_letter.notify.is_none());
    let text = |errors: &str| spec_with(&format!("{DEAD_LETTER}\n  errors: {errors}"));
    assert_eq!(policies(&spec_with(DEAD_LETTER)), [ErrorPolicy::DeadLetter; 3]);
    assert_eq!(
        policies(&text("{invalid: halt, rejected: skip}")),
        [ErrorPolicy::Halt, ErrorPolicy::DeadLetter, ErrorPolicy::Skip]
    );
    assert_eq!(policies(&text("{invalid: dead_letter}")), [ErrorPolicy::DeadLetter; 3]);
    assert_eq!(
        notes(&text("{invalid: halt, unroutable: skip, rejected: skip}")),
        [
            "7:3: spec.dead_letter: no error policy stores dead letters here: no key in `spec.errors` is set to `dead_letter`"
        ]
    );
}

#[test]
fn hold_is_the_default_and_a_postponed_halt_except_for_a_sink_that_keeps_the_order_of_the_log() {
    let text = spec_with("errors: {invalid: hold, rejected: skip}");
    assert_eq!(
        policies(&text),
        [ErrorPolicy::Halt, ErrorPolicy::Halt, ErrorPolicy::Skip]
    );
    let holds = loaded(&text).pipeline.holds;
    assert_eq!([holds.invalid, holds.unroutable, holds.rejected], [true, true, false]);
    let in_order = "  sinks:\n    - {type: http, config: {id: more, url: 'http://h/', ordering: source}}\n";
    let two_sinks = loaded(&text.replace("  sinks:\n", in_order)).pipeline;
    let holding = two_sinks.single_sink_pipelines().map(|single| single.holds.any());
    assert_eq!(Vec::from_iter(holding), [true, false]);
}

#[test]
fn a_dead_letter_policy_without_a_store_is_refused_with_a_remedy() {
    for policy in ["invalid", "unroutable", "rejected"] {
        let line = violation(&spec_with(&format!("errors: {{{policy}: dead_letter}}")));
        assert!(
            line.contains(&format!(
                "spec.errors.{policy}: `dead_letter` needs a store for dead letters: add `spec.dead_letter:"
            )),
            "{line}"
        );
    }
    // One that is there and wrong is said once.
    let text = spec_with("dead_letter: {type: kafka}\n  errors: {invalid: dead_letter}");
    assert!(violation(&text).contains("spec.dead_letter.config: missing key"));
}

#[test]
fn dead_letter_store_settings_are_validated() {
    for (dead_letter, expected) in [
        (
            "{type: kafka, config: {}}",
            "topic: missing key: expected the topic for dead letters",
        ),
        (
            "{type: kafka, config: {topic: 'a/b'}}",
            "topic: expected a topic name of",
        ),
        (
            "{type: kafka, config: {topic: a, oversized: skip}}",
            "oversized: expected `halt` or `stub`, found `skip`",
        ),
        ("{type: kafka, config: {topic: a, brokers: x}}", "brokers: unknown key"),
        (
            "{type: etcd, config: {topic: a}}",
            "type: expected `kafka`, `sqlite`, `postgres`, `mysql`, `mariadb`, `redis` or `nats`, found `etcd`",
        ),
        (
            "{type: sqlite, config: {}}",
            "path: missing key: expected the path of the SQLite file for dead letters",
        ),
        (
            "{type: sqlite, config: {path: a, retention: 5m}}",
            "retention: expected 1h to 87600h, found `5m`",
        ),
        ("{config: {topic: a}}", "type: missing key"),
        ("~", "expected a mapping, found null"),
    ] {
        let line = violation(&spec_with(&format!("dead_letter: {dead_letter}")));
        assert!(line.contains(expected), "{line}");
    }
    let text = spec_with("dead_letter: {type: kafka, config: {topic: \"${DEAD:-d}\", oversized: stub}}");
    let dead_letter = loaded(&text).pipeline.dead_letter.unwrap();
    assert_eq!(
        (dead_letter.topic().unwrap(), dead_letter.oversized),
        ("d", OversizedDeadLetter::Stub)
    );
}

#[test]
fn dead_letter_webhook_settings_are_read_and_validated() {
    let with = |notify: &str| {
        spec_with(&format!(
            "dead_letter: {{type: kafka, config: {{topic: dead}}, notify: {notify}}}"
        ))
    };
    let notify = |text: &str| loaded(&with(text)).pipeline.dead_letter.unwrap().notify.unwrap();
    let min = notify("{webhook: 'https://hooks.example/T0/secret'}");
    assert_eq!(min.webhook.expose_secret(), "https://hooks.example/T0/secret");
    assert_eq!((min.headers.len(), min.interval), (0, Duration::from_secs(60)));
    assert!(!format!("{min:?}").contains("T0"));
    let full = notify("{webhook: \"${HOOK:-http://h/x}\", headers: {X-Token: t}, interval: 5m}");
    assert_eq!(full.webhook.expose_secret(), "http://h/x");
    assert_eq!(
        (full.headers[0].0.as_str(), full.interval),
        ("x-token", Duration::from_secs(300))
    );
    for (text, expected) in [
        ("{}", "notify.webhook: missing key: expected an http or https URL"),
        (
            "{webhook: hooks.example}",
            "webhook: the webhook URL is invalid: expected an http or https URL",
        ),
        ("{webhook: 'ftp://h/secret'}", "webhook: the webhook URL is invalid"),
        ("{webhook: 7}", "webhook: expected an http or https URL, found"),
        (
            "{webhook: 'http://h', interval: 10ms}",
            "interval: expected 1s to 1h, found `10ms`",
        ),
        (
            "{webhook: 'http://h', headers: {Host: h}}",
            "headers.Host: the HTTP client sets this header itself",
        ),
        ("{webhook: 'http://h', every: 1m}", "notify.every: unknown key"),
        ("'http://h'", "notify: expected a mapping, found"),
    ] {
        let line = violation(&with(text));
        assert!(line.contains(expected) && !line.contains("secret"), "{line}");
    }
}

#[test]
fn progress_timeout_must_be_between_5s_and_24h() {
    let progress = |text: &str| spec_with(&format!("delivery: {{progress_timeout: {text}}}"));
    for (text, seconds) in [("5s", 5), ("24h", 86_400)] {
        let delivery = loaded(&progress(text)).pipeline.delivery;
        assert_eq!(delivery.progress_timeout, Duration::from_secs(seconds));
    }
    for text in ["4999ms", "25h"] {
        let line = violation(&progress(text));
        assert!(line.contains("progress_timeout: expected 5s to 24h"), "{line}");
    }
}

#[test]
fn restart_backoff_settings_are_accepted_only_within_their_bounds() {
    let restart = |text: &str| spec_with(&format!("restart: {text}"));
    let default = BackoffConfig {
        base_delay: Duration::from_millis(200),
        max_delay: Duration::from_secs(30),
        multiplier: 2.0,
        jitter: (0.5, 1.0),
    };
    for (text, expected) in [
        ("{}", default),
        (
            "{base_delay: 30s}",
            BackoffConfig {
                base_delay: Duration::from_secs(30),
                ..default
            },
        ),
        (
            "{max_delay: 200ms}",
            BackoffConfig {
                max_delay: Duration::from_millis(200),
                ..default
            },
        ),
        (
            "{multiplier: 1.25}",
            BackoffConfig {
                multiplier: 1.25,
                ..default
            },
        ),
        (
            "{multiplier: 100}",
            BackoffConfig {
                multiplier: 100.0,
                ..default
            },
        ),
        (
            "{multiplier: \"${FACTOR:-1.5}\"}",
            BackoffConfig {
                multiplier: 1.5,
                ..default
            },
        ),
        (
            "{jitter: [1, 1]}",
            BackoffConfig {
                jitter: (1.0, 1.0),
                ..default
            },
        ),
        (
            "{jitter: [1e-3, 10]}",
            BackoffConfig {
                jitter: (0.001, 10.0),
                ..default
            },
        ),
    ] {
        assert_eq!(loaded(&restart(text)).pipeline.restart, expected, "{text}");
    }
    for (text, expected) in [
        ("{base_delay: 0ms}", "base_delay: expected 1ms to 1h"),
        ("{base_delay: 2h, max_delay: 3h}", "base_delay: expected 1ms to 1h"),
        ("{max_delay: 25h}", "max_delay: expected 1ms to 24h"),
        (
            "{base_delay: 31s}",
            "base_delay: expected a `base_delay` of at most `max_delay`, found 31s and 30s",
        ),
        (
            "{max_delay: 100ms}",
            "max_delay: expected a `base_delay` of at most `max_delay`, found 200ms and 100ms",
        ),
        (
            "{multiplier: 0.99}",
            "multiplier: expected a number from 1 to 100, found 0.99",
        ),
        ("{multiplier: 101}", "expected a number from 1 to 100, found 101"),
        ("{multiplier: .nan}", "expected a number from 1 to 100, found NaN"),
        ("{multiplier: .inf}", "expected a number from 1 to 100, found inf"),
        (
            "{multiplier: 99999999999999999999999999999999999999999}",
            "expected a number from 1 to 100",
        ),
        ("{multiplier: '2'}", "found `2`; remove the quotes"),
        ("{multiplier: two}", "expected a number from 1 to 100, found `two`"),
        (
            "{multiplier: \"${KAFKA_BROKERS}\"}",
            "found the value of `${KAFKA_BROKERS}`",
        ),
        ("{multiplier: true}", "expected a number from 1 to 100, found true"),
        (
            "{jitter: [0, 1]}",
            "jitter[0]: expected a number above 0 and at most 10, found 0",
        ),
        ("{jitter: [-0.5, 1]}", "jitter[0]: expected a number above 0"),
        (
            "{jitter: [0.5, 10.1]}",
            "jitter[1]: expected a number above 0 and at most 10, found 10.1",
        ),
        (
            "{jitter: [1, 0.5]}",
            "jitter: expected two factors, the smaller one first, such as [0.5, 1.0], found [1, 0.5]",
        ),
        ("{jitter: [1]}", "found [1]"),
        ("{jitter: [1, 2, 3]}", "found [1, 2, 3]"),
        ("{jitter: []}", "found []"),
        ("{jitter: 0.5}", "jitter: expected a list, found a number"),
        ("{delay: 1s}", "restart.delay: unknown key"),
    ] {
        let line = violation(&restart(text));
        assert!(line.contains(expected), "{line}");
    }
}
