use std::sync::Arc;

use tailpost_config::pipeline;
use tailpost_core::event::SelectedAs;
use tailpost_core::row::{CellValue, ColumnKind, Table};

use super::*;
use crate::error::ProcessErrorKind;
use crate::tests::sample::*;

fn orders() -> Arc<Table> {
    table(
        "orders",
        &[
            ("id", ColumnKind::Integer),
            ("kind", ColumnKind::Text),
            ("doc", ColumnKind::Json),
        ],
    )
}

fn update() -> ChangeEvent {
    let old = vec![text("1"), text("old"), CellValue::Absent];
    let new = vec![text("2"), text("new"), text(r#"{"a":{"b":true}}"#)];
    row(SelectedAs::Table, Operation::Update, &orders(), Some(old), Some(new))
}

fn delete() -> ChangeEvent {
    row(
        SelectedAs::Table,
        Operation::Delete,
        &orders(),
        Some(vec![text("1"), CellValue::Absent, CellValue::Absent]),
        None,
    )
}

fn truncate() -> ChangeEvent {
    row(SelectedAs::Table, Operation::Truncate, &orders(), None, None)
}

fn topic(template: &str, event: ChangeEvent) -> String {
    published(chain(vec![], &sink(Some(template), None)).process(event))
        .topic
        .to_string()
}

fn key(template: Option<&str>, event: ChangeEvent) -> Option<String> {
    let record = published(chain(vec![], &sink(Some("t"), template)).process(event));
    record.key.map(|key| String::from_utf8(key.to_vec()).unwrap())
}

#[test]
fn a_topic_template_resolves_source_metadata_the_operation_and_row_columns() {
    assert_eq!(
        topic(
            "${source.name}.${source.db}.${source.schema}.${source.table}.${op}",
            update()
        ),
        "pg1.shop.public.orders.u"
    );
    assert_eq!(topic("${kind}.${id}.${doc.a.b}", update()), "new.2.true");
    assert_eq!(
        topic("${before.kind}.${after.kind}.${after.doc.a.b}", update()),
        "old.new.true"
    );
    assert_eq!(topic("x.${id}", delete()), "x.1");
    assert_eq!(topic("x.${source.table}", truncate()), "x.orders");
}

#[test]
fn a_template_can_read_a_column_named_like_a_built_in_field() {
    let table = table("orders", &[("source", ColumnKind::Json), ("after", ColumnKind::Text)]);
    let event = || {
        row(
            SelectedAs::Table,
            Operation::Insert,
            &table,
            None,
            Some(vec![text(r#"{"x":"y"}"#), text("z")]),
        )
    };
    assert_eq!(topic("${source.x}.${after}", event()), "y.z");
}

#[test]
fn a_change_that_lacks_a_topic_template_field_is_unroutable() {
    let unroutable = |template: Option<&str>, event| {
        let (kind, text) = failed(chain(vec![], &sink(template, None)).process(event));
        assert_eq!(kind, ProcessErrorKind::Unroutable, "{text}");
        text
    };
    assert!(unroutable(Some("${kind}"), delete()).contains("the sink's `topic` finds no text in `kind`"));
    unroutable(Some("${doc.a}"), update());
    unroutable(Some("${nothing}"), update());
    unroutable(Some("${id}"), truncate());
    unroutable(Some("${after.id}"), delete());
    assert!(unroutable(Some("a b"), update()).contains("`topic: a b` gives a topic that kafka does not allow"));
    assert!(unroutable(None, update()).contains("the sink has no `topic`. Remedy: set `topic` of the sink"));
}

/// The error must name the remedy that fits the case.
#[test]
fn a_missing_topic_or_url_field_is_reported_with_a_remedy() {
    let nulls = vec![text("1"), CellValue::Null, CellValue::Null];
    let cases = [
        ("${kind}", delete(), "REPLICA IDENTITY FULL"),
        (
            "${kind}",
            delete(),
            "in the log already, set `errors.unroutable: dead_letter` or `skip`",
        ),
        ("${kind}", truncate(), "ops: [insert, update, delete]"),
        (
            "${kind}",
            row(SelectedAs::Table, Operation::Insert, &orders(), None, Some(nulls)),
            "put a text, a number or a boolean into that field",
        ),
    ];
    for (template, event, helps) in cases {
        let (kind, text) = failed(chain(vec![], &sink(Some(template), None)).process(event.clone()));
        assert_eq!(kind, ProcessErrorKind::Unroutable);
        assert!(text.contains(helps) && !text.contains("default_topic"), "{text}");
        let url = crate::tests::sample::template(&format!("http://h/{template}"));
        let (kind, text) = failed(chain_to_url(&[], &url).process(event));
        assert_eq!(kind, ProcessErrorKind::Unroutable);
        assert!(text.contains("no URL") && text.contains(helps), "{text}");
    }
}

/// A change without its key would go to another partition than the other changes of its row.
#[test]
fn an_unlogged_key_column_is_invalid_and_a_null_column_gives_no_key() {
    let invalid = |template: &str, event: ChangeEvent| {
        let (kind, text) = failed(chain(vec![], &sink(Some("t"), Some(template))).process(event));
        assert_eq!(kind, ProcessErrorKind::Invalid, "{text}");
        text
    };
    let text_of_delete = invalid("${id}-${kind}", delete());
    for part in [
        "`key`",
        "`kind`",
        "REPLICA IDENTITY FULL",
        "`errors.invalid: dead_letter` or `skip` until the pipeline has passed them",
    ] {
        assert!(text_of_delete.contains(part), "{text_of_delete}");
    }
    invalid("${doc.a}", delete());
    invalid("${before.doc.a}", update());
    let toasted = vec![text("1"), CellValue::Unchanged, CellValue::Null];
    invalid(
        "${kind}",
        row(SelectedAs::Table, Operation::Update, &orders(), None, Some(toasted)),
    );
    let nulls = vec![text("1"), CellValue::Null, CellValue::Null];
    let inserted = || {
        row(
            SelectedAs::Table,
            Operation::Insert,
            &orders(),
            None,
            Some(nulls.clone()),
        )
    };
    assert_eq!(key(Some("${kind}"), inserted()), None);
    assert_eq!(key(Some("${before.kind}"), inserted()), None);
    assert_eq!(key(Some("${kind}"), truncate()), None);
}

/// The log has the old row only if the key changed, or if it logs whole old rows.
#[test]
fn an_update_without_an_old_row_takes_the_old_key_from_the_new_row() {
    let change =
        |operation, cells: [CellValue; 3]| row(SelectedAs::Table, operation, &orders(), None, Some(cells.to_vec()));
    let updated = || change(Operation::Update, [text("7"), text("new"), CellValue::Null]);
    assert_eq!(key(Some("${before.id}"), updated()).as_deref(), Some("7"));
    assert_eq!(topic("t.${before.id}", updated()), "t.7");
    assert_eq!(key(Some("${before.id}-${after.id}"), update()).as_deref(), Some("1-2"));
    let refused = |key, event| failed(chain(vec![], &sink(Some("t"), Some(key))).process(event)).0;
    assert_eq!(refused("${before.kind}", updated()), ProcessErrorKind::Invalid);
    let toasted = change(Operation::Update, [CellValue::Unchanged, text("new"), CellValue::Null]);
    assert_eq!(refused("${before.id}", toasted), ProcessErrorKind::Invalid);
    let inserted = change(Operation::Insert, [text("7"), text("new"), CellValue::Null]);
    assert_eq!(key(Some("${before.id}"), inserted), None);
}

#[test]
fn an_unchanged_cell_is_read_from_the_old_row() {
    let old = vec![text("1"), text("same"), CellValue::Absent];
    let new = vec![text("1"), CellValue::Unchanged, CellValue::Unchanged];
    let event = || {
        row(
            SelectedAs::Table,
            Operation::Update,
            &orders(),
            Some(old.clone()),
            Some(new.clone()),
        )
    };
    assert_eq!(topic("${kind}.${after.kind}", event()), "same.same");
    let (kind, _) = failed(chain(vec![], &sink(Some("${doc}"), None)).process(event()));
    assert_eq!(kind, ProcessErrorKind::Unroutable);
}

#[test]
fn the_record_key_comes_from_the_template_or_else_the_primary_key() {
    assert_eq!(key(None, update()).as_deref(), Some(r#"{"id":2}"#));
    assert_eq!(key(None, delete()).as_deref(), Some(r#"{"id":1}"#));
    assert_eq!(key(None, truncate()), None);
    assert_eq!(
        key(Some("${source.table}-${id}"), update()).as_deref(),
        Some("orders-2")
    );
    assert_eq!(key(Some("${after.kind}"), delete()), None);

    let whole = Arc::new(Table {
        keyed: false,
        ..Table::clone(&orders())
    });
    let event = row(
        SelectedAs::Table,
        Operation::Insert,
        &whole,
        None,
        Some(vec![text("1"), text("a"), CellValue::Null]),
    );
    assert_eq!(key(None, event), None);
    let no_key = table("plain", &[("a", ColumnKind::Text)]);
    assert_eq!(
        key(
            None,
            row(
                SelectedAs::Table,
                Operation::Insert,
                &no_key,
                None,
                Some(vec![text("a")])
            )
        ),
        None
    );
}

#[test]
fn an_insert_or_update_without_a_new_row_is_invalid() {
    for operation in [Operation::Insert, Operation::Update] {
        let event = row(SelectedAs::Table, operation, &orders(), None, None);
        assert_eq!(
            failed(chain(vec![], &sink(Some("t"), None)).process(event)).0,
            ProcessErrorKind::Invalid
        );
    }
}

/// The fields that the sink's templates use also exist for outbox events.
#[test]
fn sink_templates_resolve_source_and_op_for_outbox_events() {
    let facts = "${source.name}.${source.db}.${source.schema}.${source.table}.${op}";
    let outbox = || tailpost_config::pipeline::OutboxConfig {
        default_topic: None,
        ..outbox()
    };
    let event = || outbox_row(&[("payload", ColumnKind::Text, text("{}"))]);
    let expected = "pg1.shop.public.orders_outbox.c";
    let record = published(chain(vec![outbox()], &sink(Some(facts), Some(facts))).process(event()));
    assert_eq!(
        (&*record.topic, record.key.as_deref()),
        (expected, Some(expected.as_bytes()))
    );
    let url = crate::tests::sample::template("http://h/${source.table}");
    let outboxes = [pipeline::ProcessorConfig::Outbox(Box::new(outbox()))];
    let record = published(chain_to_url(&outboxes, &url).process(event()));
    assert_eq!(&*record.topic, "http://h/orders_outbox");

    let message = || message(r#"{"payload":1}"#);
    let record =
        published(chain(vec![outbox()], &sink(Some("${source.name}.${source.table}"), None)).process(message()));
    assert_eq!(&*record.topic, "pg1.outbox");
    // A message has no schema.
    let (kind, _) = failed(chain(vec![outbox()], &sink(Some("${source.schema}"), None)).process(message()));
    assert_eq!(kind, ProcessErrorKind::Unroutable);
    // An application's field with the same name takes precedence.
    let own = crate::tests::sample::message(r#"{"payload":1,"op":"mine","source":{"table":"theirs"}}"#);
    let record = published(chain(vec![outbox()], &sink(Some("${op}.${source.table}"), None)).process(own));
    assert_eq!(&*record.topic, "mine.theirs");
}
