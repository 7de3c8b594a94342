//! The chain: which processor takes an event, and what happens to an event that no processor takes.

mod large_payloads;
mod masked_dead_letters;
mod masks_and_filters;
pub(super) mod sample;
mod wrong_records;
mod yaml_pipelines;

use sample::*;
use tailpost_config::pipeline::{ErrorPolicies, ErrorPolicy, OnUpdate};
use tailpost_core::event::{ChangeOrigin, Operation, OversizedChange};
use tailpost_core::position::{EventPosition, Lsn, PostgresEventPosition};
use tailpost_core::report::Failure;
use tailpost_core::row::ColumnKind;

use super::*;
use crate::error::ProcessErrorKind;

#[test]
fn the_first_processor_whose_tables_match_takes_the_event() {
    let named = |tables: &[&str], topic: &str| pipeline::OutboxConfig {
        tables: tables.iter().map(|name| pattern(name)).collect(),
        default_topic: Some(topic.to_owned()),
        ..outbox()
    };
    let outboxes = vec![
        named(&["orders"], "first"),
        named(&["public.orders_outbox", "orders"], "second"),
        named(&["orders_outbox"], "third"),
    ];
    let mut chain = chain(outboxes, &sink(None, None));

    assert_eq!(&*published(chain.process(message_to("orders", "x"))).topic, "first");
    let row = outbox_row(&[("payload", ColumnKind::Text, text("x"))]);
    assert_eq!(&*published(chain.process(row)).topic, "second");
    let (kind, text) = failed(chain.process(message_to("payments", "secret")));
    assert_eq!(kind, ProcessErrorKind::Unroutable);
    assert_eq!(
        text,
        "outbox message with prefix `payments` at 00000016B374D848-00000016B374D800-2: no outbox processor handles this event: \
         expected a processor whose `tables` match it, or a processor without `tables`"
    );
}

#[test]
fn outbox_updates_deletes_and_truncates_are_skipped_with_a_reason() {
    let table = table(
        "orders_outbox",
        &[("id", ColumnKind::Uuid), ("payload", ColumnKind::Json)],
    );
    let values = || Some(vec![text("1"), text("{}")]);
    let labels = [
        (Operation::Update, "outbox_update"),
        (Operation::Delete, "outbox_delete"),
        (Operation::Truncate, "outbox_truncate"),
    ];
    for outboxes in [vec![], vec![outbox()]] {
        let mut chain = chain(outboxes, &sink(None, None));
        for (operation, label) in labels {
            match chain
                .process(row(SelectedAs::Outbox, operation, &table, values(), values()))
                .unwrap()
            {
                ProcessOutcome::Skip(reason) => assert_eq!(reason.label(), label),
                outcome => panic!("{outcome:?}"),
            }
        }
    }
}

#[test]
fn an_updated_outbox_row_is_handled_by_the_update_policy_of_the_first_matching_processor() {
    let of = |table: &str, on_update| pipeline::OutboxConfig {
        tables: vec![pattern(table)],
        on_update,
        ..outbox()
    };
    let outboxes = vec![
        of("a", OnUpdate::Skip),
        of("b", OnUpdate::Warn),
        of("c", OnUpdate::Halt),
        of("*", OnUpdate::Halt),
    ];
    let policies = ErrorPolicies {
        invalid: ErrorPolicy::DeadLetter,
        unroutable: ErrorPolicy::DeadLetter,
        rejected: ErrorPolicy::DeadLetter,
    };
    let mut chain = chain(outboxes, &sink(None, None));
    let mut updated =
        |name: &str, selection| chain.process(row(selection, Operation::Update, &table(name, &[]), None, None));
    let skipped = updated("a", SelectedAs::Outbox).unwrap();
    assert_eq!(skipped, ProcessOutcome::Skip(SkipReason::OutboxUpdate));
    for (name, policy, word) in [
        ("b", ErrorPolicy::Skip, "skip"),
        ("c", ErrorPolicy::Halt, "warn"),
        ("d", ErrorPolicy::Halt, "warn"),
    ] {
        let error = updated(name, SelectedAs::Outbox).unwrap_err();
        assert_eq!(error.policy(&policies), policy);
        assert_eq!(
            (error.policy_config_key(), error.skip_reason()),
            ("on_update", SkipReason::OutboxUpdate)
        );
        let text = error.diagnosis().line();
        for part in [
            format!("outbox row of `public.{name}` at 0"),
            format!("`on_update: {word}`"),
        ] {
            assert!(text.contains(&part), "`{part}`: {text}");
        }
    }
    let error = updated("c", SelectedAs::Table).unwrap_err();
    assert_eq!(
        error.policy_config_key(),
        "errors.invalid",
        "a captured table's, and without its row"
    );
}

#[test]
fn an_oversized_event_is_rejected() {
    let oversized = || OversizedChange {
        outline: None,
        origin: ChangeOrigin::Table("public.orders".to_owned()),
        bytes: 70_000_000,
        limit: 67_108_864,
    };
    for selection in [SelectedAs::Outbox, SelectedAs::Table] {
        let (kind, text) = failed(only(outbox()).process(event(selection, Change::Oversized(oversized()))));
        assert_eq!(kind, ProcessErrorKind::Rejected);
        for word in ["`public.orders`", "70000000", "67108864", "`max_message_bytes`"] {
            assert!(text.contains(word), "{text}");
        }
    }
}

#[test]
fn non_outbox_rows_bypass_the_outbox_processors() {
    let mut chain = chain(vec![outbox()], &sink(Some("cdc.${source.table}"), None));
    let table = table("orders", &[("id", ColumnKind::Integer)]);
    let record = published(chain.process(row(
        SelectedAs::Table,
        Operation::Insert,
        &table,
        None,
        Some(vec![text("1")]),
    )));
    assert_eq!(&*record.topic, "cdc.orders");
    assert_eq!(record.headers, []);
}

#[test]
fn the_same_event_gives_the_same_record() {
    let mut chain = chain(
        vec![pipeline::OutboxConfig {
            raw_payload: false,
            ..outbox()
        }],
        &sink(Some("t"), None),
    );
    let table = table("orders", &[("id", ColumnKind::Integer)]);
    for event in [
        message("[1]"),
        row(
            SelectedAs::Table,
            Operation::Insert,
            &table,
            None,
            Some(vec![text("1")]),
        ),
    ] {
        let first = published(chain.process(event.clone()));
        published(chain.process(message("{\"payload\":2,\"topic\":\"other\"}")));
        assert_eq!(published(chain.process(event)), first);
    }
}

#[test]
fn a_non_transactional_message_uses_its_lsn_as_event_id() {
    let mut event = message("x");
    event.position = EventPosition::Postgres(PostgresEventPosition {
        base: Lsn(0xABC),
        partial: None,
        last_event_end: Lsn(0),
        xid: None,
        stamp: 0,
    });
    let mut permitting = outbox();
    permitting.allow_non_transactional = true;
    assert_eq!(
        header(&published(only(permitting).process(event)), "df-event-id"),
        Some("0000000000000ABC")
    );
}

#[test]
fn a_processing_result_takes_at_most_160_bytes() {
    assert!(size_of::<Result<ProcessOutcome, ProcessError>>() <= 160);
}
