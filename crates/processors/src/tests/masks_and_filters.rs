//! A mask or a filter that cannot apply stops the event, and a harmless rule lets it pass.

use tailpost_config::OutboxTable;
use tailpost_config::pipeline::Pipeline;
use tailpost_core::event::SelectedAs;
use tailpost_core::row::{CellValue, ColumnKind, NameCase};

use super::sample::{self, message, text};
use super::yaml_pipelines::{
    CAPTURED, KAFKA, MANY_TABLES, MESSAGES, ONE_TABLE, assert_outcome, filter, load, mask, outbox, outcome_in,
    pipeline, row, row_of,
};
use crate::ProcessorChain;

/// Notes these tables as a source does. Each is a name and its columns.
fn with_catalog(pipeline: Pipeline, selection: SelectedAs, tables: &[(&str, &str)]) -> Pipeline {
    let columns = Vec::from_iter(
        tables
            .iter()
            .map(|(_, columns)| Vec::from_iter(columns.split(' ').map(str::to_owned))),
    );
    let described = tables.iter().zip(&columns).map(|((name, _), columns)| {
        (
            OutboxTable::with_columns(NameCase::Sensitive, "public", name, columns),
            selection,
        )
    });
    pipeline.source.outbox_fields().note_selected_tables(described);
    pipeline
}

#[test]
fn a_rule_without_its_column_halts_unless_it_is_meant_for_another_table() {
    let (other, own) = (("other", "payload email"), ("outbox", "payload"));
    for (processors, tables, cells, expected) in [
        (mask("email", ""), vec![own, other], "payload=1", "sent"),
        (mask("email", ""), vec![own], "payload=1", "halts `optional: true`"),
        (mask("email?", ""), vec![own], "payload=1", "sent"),
        (
            mask("email", "tables: [outbox]"),
            vec![own, other],
            "payload=1",
            "halts no column `email`",
        ),
        // The catalog has the column: it was renamed since, or added after this row.
        (
            mask("email", ""),
            vec![("outbox", "payload email"), other],
            "payload=1 contact=a",
            "halts no column `email`",
        ),
        (
            mask("email", "tables: [outbox]"),
            vec![("outbox", "payload email")],
            "payload=1",
            "sent",
        ),
        (
            mask("email", "tables: [outbx]"),
            vec![own],
            "payload=1",
            "halts nearly the name `outbx`",
        ),
        (mask("email", "tables: [later]"), vec![own], "payload=1", "sent"),
        (filter("where: {email: {ne: a}}"), vec![own, other], "payload=1", "sent"),
        (
            filter("where: {email: {ne: a}}"),
            vec![own],
            "payload=1",
            "halts the filter `filter` expects",
        ),
        (
            filter("where: {email: {eq: a}}"),
            vec![own],
            "payload=1",
            "halts the filter `filter` expects",
        ),
        (
            filter("where: {email: {eq: a}}, optional: true"),
            vec![own],
            "payload=1",
            "skipped",
        ),
        (
            filter("where: {email: {exists: false}}"),
            vec![own],
            "payload=1",
            "sent",
        ),
        (
            filter("where: {source.table: {ne: outbox}}"),
            vec![own],
            "body=1",
            "skipped",
        ),
    ] {
        assert_outcome(
            &with_catalog(pipeline(MANY_TABLES, &processors), SelectedAs::Outbox, &tables),
            row(cells),
            expected,
        );
    }
    let renamed = mask("payload.email", "").replace("raw_payload: true,", "columns: {payload: body},");
    let renamed = with_catalog(
        pipeline(MANY_TABLES, &renamed),
        SelectedAs::Outbox,
        &[("outbox", "body"), other],
    );
    assert_outcome(&renamed, row("body={}"), "halts name `body`");
    let captured = with_catalog(
        pipeline(CAPTURED, "{type: mask, rules: [{path: email, action: remove}]}"),
        SelectedAs::Table,
        &[("t", "id email")],
    );
    assert_outcome(
        &captured,
        row_of(SelectedAs::Table, "t", "id=1 contact=a"),
        "halts no column `email`",
    );
    let keyed = load(CAPTURED, "", &KAFKA.replace("topic: t", "topic: t, key: '${kid}'")).unwrap();
    assert_outcome(&keyed, row_of(SelectedAs::Table, "t", "id=1"), "halts no column `kid`");
}

#[test]
fn a_row_from_before_a_rename_halts_with_a_remedy_that_keeps_its_value() {
    let header = |more| outbox(&format!("additional_headers: {{h: zone}}, {more}"));
    let (renamed, added) = ("payload=1 region=eu", "payload=1");
    for (processors, cells, expected) in [
        (
            filter("where: {zone: {eq: eu}}"),
            renamed,
            "halts name `region` in its `where`",
        ),
        (filter("where: {zone: {eq: eu}}"), renamed, "halts test the old name"),
        (mask("zone", ""), renamed, "halts once for each name"),
        (mask("zone? region?", ""), renamed, "sent"),
        (header(""), renamed, "halts `{from: [OTHER, zone]}`"),
        (header(""), added, "sent"),
        (header("on_missing: skip"), renamed, "sent"),
        (
            outbox("additional_headers: {h: {from: [region, zone]}}"),
            renamed,
            "sent",
        ),
    ] {
        let catalog = [("outbox", "payload zone")];
        let pipeline = with_catalog(pipeline(ONE_TABLE, &processors), SelectedAs::Outbox, &catalog);
        assert_outcome(&pipeline, row(cells), expected);
    }
}

#[test]
fn a_restart_hides_no_rename_and_takes_no_dropped_column_for_one() {
    let header = outbox("additional_headers: {h: zone}");
    for (processors, runs, expected) in [
        (
            &header,
            &["payload zone", "payload region"][..],
            "halts no column `zone`",
        ),
        (
            &header,
            &["payload zone", "payload region", "payload region"],
            "halts no column `zone`",
        ),
        (&header, &["payload region"], "sent"),
        (&header, &["payload zone region", "payload region"], "sent"),
        (&header, &["payload zone", "payload", "payload region"], "sent"),
        (
            &mask("zone", ""),
            &["payload zone", "payload region"],
            "halts no column `zone`",
        ),
        (&mask("zone", ""), &["payload region"], "sent"),
    ] {
        let mut last: Option<Pipeline> = None;
        for columns in runs {
            let next = pipeline(MANY_TABLES, processors);
            if let Some(last) = last {
                let saved = last.source.outbox_fields().coexisting_columns();
                next.source.outbox_fields().restore_coexisting_columns(&saved);
            }
            let catalog = [("outbox", *columns), ("other", "payload zone")];
            last = Some(with_catalog(next, SelectedAs::Outbox, &catalog));
        }
        assert_outcome(&last.unwrap(), row("payload=1 region=eu"), expected);
    }
}

#[test]
fn a_default_column_that_a_table_has_had_counts_as_named() {
    // `catalog` is a look of the source, `restart` begins a run with the checkpoint, and any other step is a row.
    for (settings, steps, expected) in [
        ("", "aggregate_id, entity_id", "halts `[NEW, aggregate_id]`"),
        ("", "catalog aggregate_id, entity_id", "halts `key: null`"),
        (
            "",
            "aggregate_id, restart, catalog entity_id, restart, catalog entity_id, entity_id",
            "halts",
        ),
        (
            "",
            "catalog aggregate_id entity_id, aggregate_id entity_id, entity_id",
            "halts",
        ),
        (
            "",
            "catalog aggregate_id x, restart, catalog x, restart, catalog x, x",
            "halts",
        ),
        ("", "event_type, kind", "halts `columns.event_type`"),
        ("", "id, uuid", "halts `columns.event_id`"),
        ("", "catalog entity_id, entity_id", "sent"),
        ("", "event_type x, x, x y", "sent"),
        // The row is older than the column.
        ("", "catalog aggregate_id event_type x, x", "sent"),
        ("", "catalog aggregate_id x, restart, catalog aggregate_id x, x", "sent"),
        ("on_missing: skip", "aggregate_id, entity_id", "sent"),
        ("key: null", "aggregate_id x, x", "sent"),
        (
            "columns: {aggregate_id: [entity_id, aggregate_id]}",
            "aggregate_id, entity_id",
            "sent",
        ),
    ] {
        let start = || pipeline(ONE_TABLE, &outbox(settings));
        let (mut running, mut outcome) = (start(), String::new());
        for step in steps.split(", ") {
            if let Some(columns) = step.strip_prefix("catalog ") {
                running = with_catalog(
                    running,
                    SelectedAs::Outbox,
                    &[("outbox", &format!("payload {columns}"))],
                );
            } else if step == "restart" {
                let saved = running.source.outbox_fields().coexisting_columns();
                running = start();
                running.source.outbox_fields().restore_coexisting_columns(&saved);
            } else {
                let event = row(&format!("{step} payload=1"));
                outcome = outcome_in(&mut ProcessorChain::new(&running), &running, event);
            }
        }
        let (kind, words) = expected.split_once(' ').unwrap_or((expected, ""));
        assert!(
            outcome.starts_with(kind) && outcome.contains(words),
            "{steps}: {outcome}"
        );
    }
}

#[test]
fn the_checkpoint_keeps_the_columns_of_every_tenant_in_one_list() {
    let names = Vec::from_iter((0..1000).map(|n| format!("tenant_{n}")));
    let mut catalog = Vec::from_iter(names.iter().map(|name| (name.as_str(), "payload email")));
    let start = || pipeline(MANY_TABLES, &mask("email", ""));
    let first = with_catalog(start(), SelectedAs::Outbox, &catalog);
    let saved = first.source.outbox_fields().coexisting_columns();
    assert_eq!(saved.len(), 1);
    let of_0_5_0 = serde_json::from_str(r#"{"public.tenant_999":{"email":["email","payload"]}}"#).unwrap();
    catalog[999].1 = "payload contact";
    for saved in [&*saved, &of_0_5_0] {
        let next = start();
        next.source.outbox_fields().restore_coexisting_columns(saved);
        let next = with_catalog(next, SelectedAs::Outbox, &catalog);
        let renamed = row_of(SelectedAs::Outbox, "tenant_999", "payload=1 contact=a");
        assert_outcome(&next, renamed, "halts no column `email`");
    }
}

#[test]
fn a_dropped_masked_column_halts_no_later_start_but_a_row_with_an_unknown_column_does() {
    for (runs, cells, expected) in [
        (&["payload zone", "payload"][..], "payload=1", "sent"),
        (&["payload zone", "payload", "payload", "payload"], "payload=1", "sent"),
        // The column was renamed and then dropped, and a row of the time between is still in the log.
        (
            &["payload zone", "payload"],
            "payload=1 region=eu",
            "halts no column `zone`",
        ),
        (&["payload", "payload"], "payload=1", "halts no column `zone`"),
    ] {
        let mut last: Option<Pipeline> = None;
        for columns in runs {
            let next = pipeline(ONE_TABLE, &mask("zone", ""));
            if let Some(last) = last {
                let saved = last.source.outbox_fields().coexisting_columns();
                next.source.outbox_fields().restore_coexisting_columns(&saved);
            }
            last = Some(with_catalog(next, SelectedAs::Outbox, &[("outbox", *columns)]));
        }
        assert_outcome(&last.unwrap(), row(cells), expected);
    }
}

#[test]
fn a_mask_finds_other_spellings_and_refuses_a_value_that_it_misses() {
    for (rules, payload, expected) in [
        (
            "payload.customer.email",
            r#"{"Customer":{"E-Mail":"a"}}"#,
            r#"sent {"Customer":{"E-Mail":"X"}}"#,
        ),
        (
            "payload.email_address",
            r#"{"emailAddress":"a"}"#,
            r#"sent {"emailAddress":"X"}"#,
        ),
        ("payload.email", r#"{"customers":[{"email":"a"}]}"#, "invalid deeper"),
        ("payload.emial", r#"{"email":"a"}"#, "invalid nearly that name"),
        (
            "payload.items[*].note",
            r#"{"items":[{"extra":{"note":"a"}}]}"#,
            "invalid deeper",
        ),
        ("payload.email?", r#"{"customer":{"email":"a"}}"#, "sent"),
        (
            "payload.email payload.customer.email",
            r#"{"customer":{"email":"a"}}"#,
            r#"sent "X""#,
        ),
        (
            "payload.email payload.customer",
            r#"{"customer":{"email":"a"}}"#,
            r#"sent "X""#,
        ),
        ("payload.email", r#"{"customer":{"email":null}}"#, "sent"),
        (
            "payload.email",
            r#"{"email":null,"shop":{"email":"a"}}"#,
            "invalid deeper",
        ),
        ("payload.email", r#"{"email":null}"#, "sent"),
        (
            "payload.customer.email",
            r#"{"customer":{},"shop":{"email":"a"}}"#,
            "sent",
        ),
        ("payload.token", r#"{"tokens":12,"taken":true}"#, "sent"),
        ("payload.adress", r#"{"address":"a"}"#, "invalid nearly that name"),
        ("payload.client_ip", r#"{"client_id":"a"}"#, "sent"),
        ("payload.items[0].note", r#"{"items":[{},{"note":"a"}]}"#, "sent"),
    ] {
        assert_outcome(
            &pipeline(MESSAGES, &mask(rules, "")),
            message(format!(r#"{{"payload":{payload}}}"#)),
            expected,
        );
        assert_outcome(
            &pipeline(ONE_TABLE, &mask(rules, "")),
            row(&format!("payload={payload}")),
            expected,
        );
    }
}

#[test]
fn a_filter_halts_for_a_member_that_it_has_never_seen_beside_nearly_its_name() {
    let event = |members: &str| message(format!(r#"{{{members}, "payload": {{"status": 1}}}}"#));
    for (test, members, expected) in [
        ("{event_typ: {ne: a}}", r#""event_type": "a""#, "halts `event_typ`"),
        ("{payload.statsu: {eq: 1}}", r#""a": 1"#, "halts `payload.statsu`"),
        ("{event_typ: {ne: a}}, optional: true", r#""event_type": "a""#, "sent"),
        ("{dry_run: {ne: true}}", r#""event_type": "a""#, "sent"),
        ("{items: {eq: 1}}", r#""item": 1, "items": 1"#, "sent"),
    ] {
        assert_outcome(
            &pipeline(MESSAGES, &filter(&format!("where: {test}"))),
            event(members),
            expected,
        );
    }
    let pipeline = pipeline(MESSAGES, &filter("where: {items: {ne: 2}}"));
    let mut chain = ProcessorChain::new(&pipeline);
    for members in [r#""items": 1"#, r#""item": 1"#] {
        assert!(outcome_in(&mut chain, &pipeline, event(members)).starts_with("sent"));
    }
}

#[test]
fn a_filter_refuses_an_outbox_row_whose_tested_column_is_not_logged() {
    let event = sample::outbox_row(&[
        ("kind", ColumnKind::Text, CellValue::Absent),
        ("payload", ColumnKind::Text, text("1")),
    ]);
    assert_outcome(
        &pipeline(MANY_TABLES, &filter("where: {kind: {ne: a}}")),
        event,
        "invalid the log lacks the row's `kind`",
    );
}

#[test]
fn a_masked_key_halts_if_delivery_records_would_show_it_on_a_server() {
    for (checkpoint, expected) in [("kafka", "halts `cleanup` and `marks`"), ("file", "sent")] {
        let rest = format!("{KAFKA}, cleanup: {{after: 1h}}, checkpoint: {{type: {checkpoint}}}");
        assert_outcome(
            &load(ONE_TABLE, &mask("id", ""), &rest).unwrap(),
            row("id=a payload=1"),
            expected,
        );
    }
}

#[test]
fn a_rule_for_the_key_also_masks_the_copy_in_a_library_header() {
    for (layout, header) in [
        ("cap", "cap-kafka-key"),
        ("eventuate", "PARTITION_ID"),
        ("eventuate", "event-aggregate-id"),
    ] {
        let processors = mask("aggregate_id", "").replace("raw_payload: true,", &format!("layout: {layout},"));
        let event = row(&format!(
            r#"id=1 topic=t aggregate_id=secret event_type=e payload=1 headers={{"{header}":"secret"}}"#
        ));
        let record = sample::published(ProcessorChain::new(&pipeline(ONE_TABLE, &processors)).process(event));
        assert_eq!(sample::header(&record, header), Some("X"), "{record:?}");
    }
}
