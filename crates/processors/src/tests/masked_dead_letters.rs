//! Tests that a dead letter hides masked values and the secrets in a URL, and that its replay sends the right record.

use std::time::UNIX_EPOCH;

use tailpost_config::pipeline::Pipeline;
use tailpost_core::dead_letter::{DeadLetter, StoredEvent, dead_letter_headers};
use tailpost_core::delivery::{DeliveryError, DeliveryErrorKind, RecordFault};

use super::sample::{self, message};
use super::yaml_pipelines::{KAFKA, MESSAGES, ONE_TABLE, load, row};
use crate::{DeadLetterBuilder, DeadLetterError, ProcessorChain, resolve_stored_target, restore_for_replay};

const MASK: &str = "{type: mask, rules: [{path: payload.email, action: hash, key: 0123456789abcdef}, {path: aggregate_id, action: remove}, \
    {path: payload.total, action: round, digits: 0}]}, {type: outbox, raw_payload: true}";
const NEEDS_SKU: &str = "{type: validate, require: [{paths: [sku]}]}";
const TOPIC: &str = "{type: kafka, config: {topic: d}}";
const FILE: &str = "{type: sqlite, config: {path: d}}";

fn pipeline(processors: &str, store: &str) -> Pipeline {
    load(MESSAGES, processors, &format!("{KAFKA}, dead_letter: {store}")).unwrap()
}

fn letter_of(pipeline: &Pipeline, payload: &str) -> Result<DeadLetter, DeadLetterError> {
    let event = message(format!(r#"{{"aggregate_id": "secret", "payload": {payload}}}"#));
    let error = ProcessorChain::new(pipeline).process(event).unwrap_err();
    DeadLetterBuilder::new(pipeline)
        .unwrap()
        .build_for_event(&error, UNIX_EPOCH)
}

/// The value that a replay with this pipeline sends; `None` if it refuses the event.
fn replay(letter: &DeadLetter, pipeline: &Pipeline) -> Option<String> {
    let context = String::from_utf8(letter.context.clone().unwrap().to_vec()).unwrap();
    let stored = StoredEvent {
        value: letter.record.value.as_ref().unwrap(),
        notes: &[
            (dead_letter_headers::CONTEXT.to_owned(), context),
            (dead_letter_headers::PREFIX.to_owned(), "outbox".to_owned()),
        ],
        position: &letter.position,
        timestamp_ms: 0,
        error: &letter.error,
    };
    let restored = restore_for_replay(&stored, pipeline, None).unwrap();
    let pipeline = Pipeline {
        processors: restored.processors,
        ..pipeline.clone()
    };
    let outcome = ProcessorChain::new(&pipeline).process(restored.event);
    outcome
        .is_ok()
        .then(|| String::from_utf8(sample::published(outcome).value.unwrap().to_vec()).unwrap())
}

fn sent_value(processors: &str, payload: &str) -> Option<String> {
    let record = sample::published(
        ProcessorChain::new(&pipeline(processors, FILE)).process(message(format!(r#"{{"payload": {payload}}}"#))),
    );
    String::from_utf8(record.value?.to_vec()).ok()
}

#[test]
fn an_event_that_is_refused_before_a_mask_is_masked_once_and_validated_again() {
    let payload = r#"{"email": "secret"}"#;
    for (store, hides_value) in [(TOPIC, true), (FILE, false)] {
        let refusing = pipeline(&format!("{NEEDS_SKU}, {MASK}"), store);
        let letter = letter_of(&refusing, payload).unwrap();
        assert_eq!(!format!("{letter:?}").contains("secret"), hides_value, "{letter:?}");
        assert_eq!(letter.record.key, None, "the audit log gets these parts");
        assert_eq!(replay(&letter, &refusing), None);
        assert_eq!(replay(&letter, &pipeline(MASK, store)), sent_value(MASK, payload));
    }
}

#[test]
fn an_event_that_a_mask_fails_on_is_stored_only_where_that_is_allowed() {
    let allowed = "{type: kafka, config: {topic: d, unmasked: store}}";
    for payload in [
        r#"{"email": "secret""#,
        r#"[{"email": "secret"}]"#,
        r#"{"of": {"email": "secret"}}"#,
        r#"{"total": "secret"}"#,
    ] {
        for before in ["".to_owned(), format!("{NEEDS_SKU},")] {
            let processors = before + MASK;
            assert_eq!(
                letter_of(&pipeline(&processors, TOPIC), payload).unwrap_err(),
                DeadLetterError::Unmasked
            );
            for store in [allowed, FILE] {
                letter_of(&pipeline(&processors, store), payload).unwrap();
            }
        }
    }
}

#[test]
fn a_copy_of_the_masked_column_reaches_no_dead_letter_on_a_server() {
    // The validation refuses the event before the mask, and the outbox processor after it.
    let strict = MASK.replace("raw_payload: true", "raw_payload: true, strict: true");
    for processors in [format!("{NEEDS_SKU}, {MASK}"), strict] {
        let pipeline = load(ONE_TABLE, &processors, &format!("{KAFKA}, dead_letter: {TOPIC}")).unwrap();
        for (body, expected) in [
            (r#"{"email":"secret"}"#, Some(DeadLetterError::Unmasked)),
            (r#"{"email":null,"a":1}"#, None),
        ] {
            let event = row(&format!(
                r#"aggregate_id=1 aggregate_type event_type payload={{"email":"secret"}} body={body}"#
            ));
            let error = ProcessorChain::new(&pipeline).process(event).unwrap_err();
            let mut builder = DeadLetterBuilder::new(&pipeline).unwrap();
            assert_eq!(builder.build_for_event(&error, UNIX_EPOCH).err(), expected);
        }
    }
}

#[test]
fn a_dead_letter_on_a_server_lacks_the_unread_copy_of_a_masked_cell() {
    let mask = "{type: mask, rules: [{path: ssn, action: replace, value: X}]}";
    let outbox = "{type: outbox, raw_payload: true}";
    for processors in [format!("{mask}, {outbox}"), format!("{NEEDS_SKU}, {mask}, {outbox}")] {
        let pipeline = load(ONE_TABLE, &processors, &format!("{KAFKA}, dead_letter: {TOPIC}")).unwrap();
        for (cells, key) in [("aggregate_id=1 tax_no=secret", "1"), ("aggregate_id=secret", "secret")] {
            let event = row(&format!("{cells} ssn=secret note=kept payload"));
            let error = ProcessorChain::new(&pipeline).process(event).unwrap_err();
            let mut builder = DeadLetterBuilder::new(&pipeline).unwrap();
            let letter = format!("{:?}", builder.build_for_event(&error, UNIX_EPOCH).unwrap());
            assert!(
                letter.contains("kept") && letter.contains("secret") == (key == "secret"),
                "{letter}"
            );
        }
    }
}

#[test]
fn a_replay_finishes_the_work_of_a_corrected_mask() {
    let payload = r#"{"email": "secret", "total": "12.5"}"#;
    let letter = letter_of(&pipeline(MASK, FILE), payload).unwrap();
    assert!(!format!("{letter:?}").contains("secret"), "{letter:?}");
    let corrected = MASK.replace("action: round, digits: 0", "action: replace, value: 0");
    assert_eq!(
        replay(&letter, &pipeline(&corrected, FILE)),
        sent_value(&corrected, payload)
    );
}

#[test]
fn a_dead_letter_keeps_only_the_server_and_the_fields_of_its_url() {
    let with_url = |url: &str| {
        let rest = format!("sinks: [{{type: http, config: {{id: h, url: '{url}'}}}}], dead_letter: {FILE}");
        load(MESSAGES, "{type: outbox}", &rest).unwrap()
    };
    let pipeline = with_url("https://host:8443/written-secret/${a}-${b}/${a}?code=${env:TOKEN}");
    let event = message(r#"{"a": "x-1", "b": "é/&", "payload": 1}"#);
    let (at, record) = (
        event.position.clone(),
        sample::published(ProcessorChain::new(&pipeline).process(event)),
    );
    let echo = DeliveryError::new(
        DeliveryErrorKind::Record(RecordFault::Refused),
        format!("404 (cannot POST {})", record.topic),
    );
    let letter = DeadLetterBuilder::new(&pipeline)
        .unwrap()
        .build_for_record(record.clone(), &echo, &at, 1, UNIX_EPOCH);
    assert!(!format!("{letter:?}").contains("secret"), "{letter:?}");
    let target = letter.target.unwrap();
    assert_eq!(resolve_stored_target(&target, &pipeline.sink).unwrap(), *record.topic);
    assert_eq!(
        resolve_stored_target(&target, &with_url("https://new/${b}").sink).unwrap(),
        "https://new/%C3%A9%2F%26"
    );
    assert!(resolve_stored_target(&target, &with_url("https://new/${c}").sink).is_err());
    assert_eq!(
        resolve_stored_target("https://old/in", &pipeline.sink).unwrap(),
        "https://old/in"
    );
}
