use std::collections::HashMap;
use std::time::SystemTime;

use bytes::Bytes;
use proptest::prelude::*;
use tailpost_config as config;
use tailpost_core::dead_letter::StoredDeadLetter;
use tailpost_core::event::Operation;
use tailpost_core::record::Record;
use tailpost_core::report::Failure;
use tailpost_core::row::{CellValue, ColumnKind};

use super::*;
use crate::envelope::ChangeWriter;
use crate::tests::sample::{message, outbox_row, published, row, table, text};
use crate::{DeadLetterBuilder, ProcessorChain};

const HASH: &str = "{path: payload.email, action: hash, key: 0123456789abcdef0123}";
const STRICT: &str = "{type: outbox, topic: t, strict: true}";
const LENIENT: &str = "{type: outbox, topic: t}";
const CONTENT: &str = r#"{"aggregate_id":7,"payload":{"email":"a@example.org","items":[1,2,3],"card":[{"n":"4"}]}}"#;

fn pipeline(processors: &[&str]) -> Pipeline {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("p.yaml");
    let text = format!(
        "{{apiVersion: tailpost/v1, kind: Pipeline, metadata: {{name: p}}, spec: {{\
         source: {{type: postgres, config: {{id: s, dsn: 'postgres://u@h/shop', slot: s, publication: p, \
         outbox: {{prefixes: [outbox], tables: [public.orders_outbox]}}}}}}, processors: [{}], \
         sinks: [{{type: kafka, config: {{id: k, brokers: 'h:1'}}}}], dead_letter: {{type: kafka, config: {{topic: dead, unmasked: store}}}}}}}}",
        processors.join(", ")
    );
    std::fs::write(&path, text).unwrap();
    config::load(&path, &HashMap::new()).unwrap().pipeline
}

fn mask(rules: &[&str]) -> String {
    format!("{{type: mask, rules: [{}]}}", rules.join(", "))
}

fn dead_letter(processors: &[&str], event: ChangeEvent) -> StoredDeadLetter {
    let pipeline = pipeline(processors);
    let error = ProcessorChain::new(&pipeline).process(event).unwrap_err();
    let mut letters = DeadLetterBuilder::new(&pipeline).unwrap();
    StoredDeadLetter::from(&letters.build_for_event(&error, SystemTime::now()).unwrap())
}

fn without_context(mut letter: StoredDeadLetter) -> StoredDeadLetter {
    letter.notes.retain(|(name, _)| name != CONTEXT);
    letter
}

fn replay(letter: &StoredDeadLetter, processors: &[&str], is_masked: Option<bool>) -> Result<Record, RestoreError> {
    let pipeline = pipeline(processors);
    let RestoredEvent { event, processors } =
        restore_for_replay(&letter.unprocessed_event().unwrap(), &pipeline, is_masked)?;
    Ok(published(
        ProcessorChain::new(&Pipeline { processors, ..pipeline }).process(event),
    ))
}

fn first_delivery(processors: &[&str], event: ChangeEvent) -> Record {
    published(ProcessorChain::new(&pipeline(processors)).process(event))
}

#[test]
fn replaying_a_dead_letter_applies_each_mask_rule_once_whichever_processor_had_failed() {
    let first_item = "{path: 'payload.items[0]', action: remove}";
    let (hash, both) = (mask(&[HASH]), mask(&[first_item, HASH]));
    let invalid = "{type: validate, require_fields: [event_type]}";
    let unmasked_only = "{type: filter, outboxes: true, where: {payload.email: {in: [a@example.org]}}}";
    let dead_end = mask(&[HASH, &HASH.replace("email", "card.n")]);
    let mended_path = mask(&[HASH, &HASH.replace("payload.email", "'payload.card[*].n'")]);
    let cases: [(&[&str], &[&str]); 7] = [
        (&[&both, STRICT], &[&both, LENIENT]),
        (&[invalid, &both, LENIENT], &[&both, LENIENT]),
        (&[&hash, invalid, &hash, LENIENT], &[&hash, &hash, LENIENT]),
        (&[&hash, STRICT], &[&both, LENIENT]),
        (&[STRICT], &[&both, LENIENT]),
        (&[unmasked_only, &hash, STRICT], &[unmasked_only, &hash, LENIENT]),
        (&[&dead_end, LENIENT], &[&mended_path, LENIENT]),
    ];
    for (broken, mended) in cases {
        let letter = dead_letter(broken, message(CONTENT));
        assert_eq!(
            replay(&letter, mended, None),
            Ok(first_delivery(mended, message(CONTENT))),
            "{broken:?}"
        );
    }
}

#[test]
fn a_refused_record_lacks_only_the_mask_rules_that_its_file_did_not_have() {
    let (hash, both) = (mask(&[HASH]), mask(&["{path: payload.card, action: remove}", HASH]));
    let elsewhere = hash.replace("mask,", "mask, tables: [orders_outbox],");
    for (before, after, missing) in [
        (&[LENIENT][..], &[LENIENT][..], None),
        (&[&elsewhere, LENIENT], &[&elsewhere, LENIENT], None),
        (&[&both, LENIENT], &[&hash, LENIENT], None),
        (&[LENIENT], &[&hash, LENIENT], Some("hash payload.email")),
        (&[&hash, LENIENT], &[&both, LENIENT], Some("remove payload.card")),
        (&[&elsewhere, LENIENT], &[&hash, LENIENT], Some("hash payload.email")),
    ] {
        let event = message(CONTENT);
        let (at, error) = (
            event.position.clone(),
            tailpost_core::delivery::DeliveryError::given_up(),
        );
        let letters = DeadLetterBuilder::new(&pipeline(before)).unwrap();
        let letter = letters.build_for_record(first_delivery(before, event), &error, &at, 1, SystemTime::now());
        let found = masks::find_mask_rule_missing_in_record(&(&letter).into(), &pipeline(after).processors);
        assert_eq!(found.as_deref(), missing, "{before:?} {after:?}");
    }
}

#[test]
fn an_event_with_a_mask_path_mismatch_fails_again_on_replay() {
    let processors = [&mask(&[&HASH.replace("email", "card.n")]), LENIENT];
    let (letter, pipeline) = (dead_letter(&processors, message(CONTENT)), pipeline(&processors));
    let RestoredEvent { event, processors } =
        restore_for_replay(&letter.unprocessed_event().unwrap(), &pipeline, None).unwrap();
    let error = ProcessorChain::new(&Pipeline { processors, ..pipeline })
        .process(event)
        .unwrap_err();
    assert_eq!(error.diagnosis().line(), letter.error);
}

#[test]
fn a_failed_rule_changes_nothing_so_only_a_dead_letter_of_an_earlier_version_is_refused() {
    let half = r#"{"payload":{"items":[{"email":"a"},[]]}}"#;
    for (rule, content) in [
        ("{path: payload.email, action: round, digits: 1}", CONTENT),
        (&HASH.replace("payload.email", "'payload.items[*].email'"), half),
    ] {
        let letter = dead_letter(&[&mask(&[rule]), LENIENT], message(content));
        assert_eq!(
            replay(&letter, &[LENIENT], None),
            Ok(first_delivery(&[LENIENT], message(content)))
        );
        assert_eq!(
            replay(&without_context(letter), &[LENIENT], None),
            Err(RestoreError::OldMaskFailure)
        );
    }
}

#[test]
fn replaying_a_dead_letter_without_masking_metadata_needs_the_user_to_say_if_it_was_masked() {
    let hash = mask(&[HASH]);
    let mended = [&hash, "{type: outbox, topic: t, raw_payload: true}"];
    let expected = Ok(first_delivery(&mended, message(CONTENT)));
    for (broken, is_masked) in [(&[&hash, STRICT][..], true), (&[STRICT], false)] {
        let letter = without_context(dead_letter(broken, message(CONTENT)));
        let unknown = replay(&letter, &mended, None);
        assert!(
            matches!(unknown, Err(RestoreError::UnknownMasking { .. })),
            "{unknown:?}"
        );
        assert_eq!(replay(&letter, &mended, Some(is_masked)), expected);
    }
}

#[test]
fn a_row_stored_without_context_infers_its_column_types_from_json() {
    let event = outbox_row(&[
        (
            "id",
            ColumnKind::Binary,
            CellValue::Bytes(Bytes::from_static(&[0xab; 16])),
        ),
        ("aggregate_id", ColumnKind::Integer, text("42")),
        ("aggregate_type", ColumnKind::Text, text("a \"b\"")),
        ("event_type", ColumnKind::Text, CellValue::Null),
        ("urgent", ColumnKind::Boolean, text("t")),
        ("payload", ColumnKind::Json, text(" {\"a\": 1.50}\n")),
    ]);
    let mended = ["{type: outbox, topic: t, raw_payload: true, additional_headers: {urgent: urgent}}"];
    let letter = without_context(dead_letter(&[STRICT], event.clone()));
    assert_eq!(replay(&letter, &mended, None), Ok(first_delivery(&mended, event)));
}

#[test]
fn replay_refuses_a_dead_letter_with_a_malformed_context() {
    let event = outbox_row(&[("payload", ColumnKind::Json, text("null"))]);
    for (old, new) in [("{", "["), ("[[0,", "[[9,"), ("bnVsbA==", "?")] {
        let mut letter = dead_letter(&[STRICT], event.clone());
        let (_, context) = letter.notes.iter_mut().find(|(name, _)| name == CONTEXT).unwrap();
        *context = context.replacen(old, new, 1);
        assert_eq!(replay(&letter, &[LENIENT], None), Err(RestoreError::Malformed), "{old}");
    }
}

fn any_cell() -> impl Strategy<Value = CellValue> {
    let texts = [
        "null", " [1] ", "\"a\"", "{", "t", "true", "007", "-1.5e3", "NaN", "\\x00", "", "ö\n",
    ];
    let bytes = || prop::collection::vec(any::<u8>(), 0..4).prop_map(Bytes::from);
    prop_oneof![
        4 => prop::sample::select(texts.to_vec()).prop_map(text),
        1 => bytes().prop_map(CellValue::Text),
        1 => bytes().prop_map(CellValue::Bytes),
        1 => prop::sample::select(vec![CellValue::Null, CellValue::Unchanged, CellValue::Absent]),
    ]
}

proptest! {
    #[test]
    fn any_row_round_trips_through_its_dead_letter_form(
        cells in prop::collection::vec((0_usize..7, any_cell(), any_cell()), 1..5),
        is_outbox: bool,
    ) {
        use tailpost_core::row::ColumnKind::{Binary, Boolean, Float, Integer, Json, Numeric, Text};
        let kinds = [Boolean, Integer, Float, Numeric, Json, Binary, Text];
        let names = ["a", "b\"", "after", "ü"];
        let columns: Vec<_> = names.into_iter().zip(cells.iter().map(|(kind, ..)| kinds[*kind])).collect();
        let (before, after): (Vec<_>, Vec<_>) = cells.into_iter().map(|(_, old, new)| (old, new)).unzip();
        let event = if is_outbox {
            row(SelectedAs::Outbox, Operation::Insert, &table("t", &columns), None, Some(after))
        } else {
            row(SelectedAs::Table, Operation::Update, &table("t", &columns), Some(before), Some(after))
        };
        let Change::Row(change) = &event.change else { unreachable!() };
        let mut writer = ChangeWriter::native("s");
        let value = if is_outbox { writer.row_to_json_with_hex_fallback(&event, change) } else { writer.change_to_json_with_hex_fallback(&event, change) };
        let stored = serde_json::to_string(&RowChangeMetadata::from_change(change, event.selection, &value)).unwrap();
        let (selection, read) = serde_json::from_str::<RowChangeMetadata>(&stored).unwrap().rebuild_change(&value).unwrap();
        prop_assert_eq!(
            (selection, read.operation, &read.table, &read.before, &read.after),
            (event.selection, change.operation, &change.table, &change.before, &change.after)
        );
    }
}
