use tailpost_config::pipeline::SequenceConfig;
use tailpost_core::report::Failure;

use super::*;
use crate::tests::sample::message;
use crate::validate::ValidateProcessor;
use crate::{ProcessEvent, StepOutcome};

fn validate(actions: [BrokenRuleAction; 3], require_fields: &[&str]) -> ValidateProcessor {
    let path = |text: &str| vec![text.to_owned()];
    let [on_repeat, on_gap, on_backwards] = actions;
    ValidateProcessor::new(&pipeline::ValidateConfig {
        id: "validate".to_owned(),
        tables: Vec::new(),
        schemas: None,
        event_type: path("event_type"),
        payload: path("payload"),
        require: Vec::new(),
        sequence: Some(SequenceConfig {
            field: path("no"),
            per: vec![path("kind"), path("id")],
            on_repeat,
            on_gap,
            on_backwards,
            max_aggregates: 10,
        }),
        unique: None,
        require_fields: require_fields.iter().map(|field| path(field)).collect(),
    })
}

/// The reason why the event is refused; `None` if it passes.
fn refusal(validate: &mut ValidateProcessor, event: &str) -> Option<String> {
    match validate.process(message(event.to_owned())) {
        Ok(StepOutcome::Pass(_)) => None,
        Ok(other) => panic!("{other:?}"),
        Err(error) => {
            assert_eq!(error.dead_letter_reason().label(), "schema_validation_failed");
            Some(error.problem.diagnosis().line())
        }
    }
}

fn counts(validate: &mut ValidateProcessor) -> Vec<(&'static str, u64)> {
    let (_, rule) = validate.sequence_rule_mut().expect("a rule");
    let faults = rule.take_faults();
    faults
        .counts
        .iter()
        .map(|(fault, count)| (fault.label(), *count))
        .collect()
}

#[test]
fn repeated_skipped_and_backward_numbers_follow_their_policy_and_are_counted() {
    let mut validate = validate(
        [
            BrokenRuleAction::DeadLetter,
            BrokenRuleAction::Warn,
            BrokenRuleAction::Halt,
        ],
        &[],
    );
    let event = |number: i64| format!(r#"{{"kind": "order", "id": 1, "no": {number}}}"#);
    for number in [3, 4, 6] {
        assert_eq!(refusal(&mut validate, &event(number)), None, "{number}");
    }
    assert_eq!(
        refusal(&mut validate, &event(6)).unwrap(),
        "the sequence number `no` is 6, which is a duplicate: expected 7, the next number for this aggregate \
         (`sequence.on_repeat`)"
    );
    assert_eq!(
        refusal(&mut validate, &event(2)).unwrap(),
        "the sequence number `no` is 2, which goes backwards: expected 7, the next number for this aggregate (`sequence.on_backwards`)"
    );
    assert_eq!(counts(&mut validate), [("repeat", 1), ("gap", 1), ("backwards", 1)]);
    assert_eq!(counts(&mut validate), []);
}

#[test]
fn sequences_are_tracked_per_composite_key_and_accept_numeric_strings() {
    let mut validate = validate([BrokenRuleAction::Halt; 3], &[]);
    for event in [
        r#"{"kind": "order", "id": "1", "no": 1}"#,
        r#"{"kind": "cart", "id": "1", "no": "7"}"#,
        r#"{"kind": "order", "id": 1, "no": "2"}"#,
        r#"{"kind": "cart", "id": 1, "no": 8}"#,
        // Events without an aggregate or without a number.
        r#"{"kind": "cart", "no": 1}"#,
        r#"{"kind": "cart", "id": null, "no": 1}"#,
        r#"{"kind": "cart", "id": 1, "no": null}"#,
        r#"{"kind": "cart", "id": 1}"#,
    ] {
        assert_eq!(refusal(&mut validate, event), None, "{event}");
    }
    for number in ["1.5", "\"eight\"", "[]", "99999999999999999999"] {
        let event = format!(r#"{{"kind": "cart", "id": 1, "no": {number}}}"#);
        let refused = refusal(&mut validate, &event).expect(number);
        assert!(
            refused.starts_with("`no` is not a valid sequence number: "),
            "{refused}"
        );
    }
}

#[test]
fn long_aggregate_ids_with_a_common_prefix_are_tracked_separately() {
    let mut validate = validate([BrokenRuleAction::Halt; 3], &[]);
    let event = |last: char, number: i64| {
        let name = "n".repeat(500);
        format!(r#"{{"kind": "order", "id": "{name}{last}", "no": {number}}}"#)
    };
    for (last, number) in [('a', 1), ('b', 5), ('a', 2), ('b', 6)] {
        assert_eq!(refusal(&mut validate, &event(last, number)), None);
    }
}

#[test]
fn an_event_refused_by_another_rule_causes_no_sequence_gap() {
    let mut validate = validate([BrokenRuleAction::Halt; 3], &["label"]);
    let event = |number: i64, label: &str| format!(r#"{{"kind": "order", "id": 1, "no": {number}, "label": {label}}}"#);
    assert_eq!(refusal(&mut validate, &event(1, "1")), None);
    assert!(
        refusal(&mut validate, &event(2, "null"))
            .unwrap()
            .contains("`require_fields`")
    );
    assert_eq!(refusal(&mut validate, &event(3, "1")), None);
}
