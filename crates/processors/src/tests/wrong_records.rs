//! Which events are refused because their records would be wrong, and which harmless ones pass.

use std::collections::BTreeMap;
use std::path::Path;

use tailpost_config::pipeline::{ErrorPolicy, Pipeline};
use tailpost_config::{OutboxTable, load_text};
use tailpost_core::event::{ChangeEvent, Operation, SelectedAs};
use tailpost_core::position::EventPosition;
use tailpost_core::report::Failure;
use tailpost_core::row::{CellValue, ColumnKind, DeclaredType, NameCase, SqlScalar};

use super::sample::{self, message, text};
use crate::{ProcessOutcome, ProcessorChain};

pub(super) const ONE_TABLE: &str = "outbox: {tables: [public.outbox]}";
const MANY_TABLES: &str = "outbox: {tables: ['public.*']}";
pub(super) const MESSAGES: &str = "outbox: {prefixes: [outbox]}";
const CAPTURED: &str = "tables: ['public.*']";
pub(super) const KAFKA: &str = "sinks: [{type: kafka, config: {id: k, brokers: 'b:1', topic: t}}]";

/// `rest` has the further keys of `spec`, with the sink.
pub(super) fn load(selection: &str, processors: &str, rest: &str) -> Result<Pipeline, String> {
    let file = format!(
        "{{apiVersion: tailpost/v1, kind: Pipeline, metadata: {{name: p}}, spec: {{source: {{type: postgres, config: \
         {{dsn: 'postgres://u@localhost/shop', {selection}}}}}, processors: [{processors}], {rest}}}}}"
    );
    let variables = BTreeMap::from([("TOKEN".to_owned(), "a-secret-token".to_owned())]);
    load_text(Path::new("p.yaml"), &file, &variables)
        .map(|loaded| loaded.pipeline)
        .map_err(|error| error.to_string())
}

fn pipeline(selection: &str, processors: &str) -> Pipeline {
    load(
        selection,
        processors,
        &format!("{KAFKA}, dead_letter: {{type: sqlite, config: {{path: d}}}}"),
    )
    .unwrap()
}

fn outbox(settings: &str) -> String {
    format!("{{type: outbox, raw_payload: true, {settings}}}")
}

fn mask(rules: &str, settings: &str) -> String {
    let rules = rules.split(' ').map(|rule| {
        format!(
            "{{path: '{}', action: replace, value: X, optional: {}}}",
            rule.trim_end_matches('?'),
            rule.ends_with('?')
        )
    });
    format!(
        "{{type: mask, rules: [{}], {settings}}}, {}",
        Vec::from_iter(rules).join(", "),
        outbox("")
    )
}

fn filter(settings: &str) -> String {
    format!("{{type: filter, outboxes: true, {settings}}}, {}", outbox(""))
}

/// A row from `name=value` pairs. A name alone is NULL.
fn row_of(selection: SelectedAs, table: &str, cells: &str) -> ChangeEvent {
    let cells = cells.split(' ').map(|cell| {
        cell.split_once('=')
            .map_or((cell, CellValue::Null), |(name, value)| (name, text(value)))
    });
    let (columns, values): (Vec<_>, Vec<_>) = cells.map(|(name, value)| ((name, ColumnKind::Text), value)).unzip();
    sample::row(
        selection,
        Operation::Insert,
        &sample::table(table, &columns),
        None,
        Some(values),
    )
}

pub(super) fn row(cells: &str) -> ChangeEvent {
    row_of(SelectedAs::Outbox, "outbox", cells)
}

/// `key=value` of the record, `skipped`, or the policy and the error.
fn outcome_in(chain: &mut ProcessorChain, pipeline: &Pipeline, event: ChangeEvent) -> String {
    let show =
        |bytes: Option<bytes::Bytes>| bytes.map_or("null".into(), |bytes| String::from_utf8_lossy(&bytes).into_owned());
    match chain.process(event) {
        Ok(ProcessOutcome::Publish(record)) => format!("sent {}={}", show(record.key), show(record.value)),
        Ok(_) => "skipped".to_owned(),
        Err(error) if error.policy(&pipeline.errors) == ErrorPolicy::Halt => {
            format!("halts {}", error.diagnosis().line())
        }
        Err(error) => format!("invalid {}", error.diagnosis().line()),
    }
}

#[track_caller]
fn assert_outcome(pipeline: &Pipeline, event: ChangeEvent, expected: &str) {
    let found = outcome_in(&mut ProcessorChain::new(pipeline), pipeline, event);
    let (kind, words) = expected.split_once(' ').unwrap_or((expected, ""));
    assert!(
        found.starts_with(kind) && found.contains(words),
        "expected `{expected}`: {found}"
    );
}

#[test]
fn a_row_without_a_column_that_the_file_names_halts_and_a_null_passes() {
    for (settings, cells, expected) in [
        (
            "columns: {aggregate_id: aggregate_id}",
            "entity_id=7 payload=1",
            "halts `[NEW, aggregate_id]`",
        ),
        (
            "columns: {aggregate_id: aggregate_id}",
            "aggregate_id payload=1",
            "sent null=1",
        ),
        ("", "entity_id=7 payload=1", "sent null=1"),
        ("", "aggregateid=7 payload=1", "halts `key: null`"),
        ("key: null", "aggregateid=7 payload=1", "sent null=1"),
        ("columns: {event_id: id}", "uuid=a payload=1", "halts set it to `null`"),
        (
            "columns: {event_type: event_type}",
            "kind=a payload=1",
            "halts no column `event_type`",
        ),
        ("", "body=1", "halts no column `payload`"),
        ("key: '${tenant}'", "payload=1", "halts no column `tenant`"),
        ("key: tenant", "tenant=a payload=1", "halts write `${tenant}`"),
        ("topic: status", "status=a payload=1", "sent null=1"),
        (
            "topic: '${kin}', default_topic: d",
            "kind=a payload=1",
            "halts `on_missing: skip`",
        ),
        (
            "topic: '${kin}', default_topic: d, on_missing: skip",
            "kind=a payload=1",
            "sent null=1",
        ),
        ("topic: '${kind}', default_topic: d", "kind payload=1", "sent null=1"),
        ("columns: {partition: part}", "payload=1", "halts `on_missing: skip`"),
        ("idempotency_key: once", "payload=1", "halts `on_missing: skip`"),
        ("idempotency_key: once, on_missing: skip", "payload=1", "sent null=1"),
        ("additional_headers: {h: absent}", "payload=1", "sent null=1"),
        ("tables: [other]", "payload=1", "halts taken by no outbox processor"),
    ] {
        assert_outcome(&pipeline(ONE_TABLE, &outbox(settings)), row(cells), expected);
    }
}

#[test]
fn the_first_listed_name_that_is_not_null_wins() {
    let lists = "columns: {aggregate_id: [entity_id, aggregate_id], payload: [body, payload]}";
    for key in [
        "",
        ", key: '${aggregate_id}'",
        ", key: {from: [entity_id, aggregate_id]}",
    ] {
        let pipeline = pipeline(
            "outbox: {tables: [public.outbox], prefixes: [outbox]}",
            &outbox(&format!("{lists}{key}")),
        );
        for (event, expected) in [
            (row("aggregate_id=1 payload=a"), "sent 1=a"),
            (row("aggregate_id=1 entity_id payload=a body"), "sent 1=a"),
            (row("aggregate_id=1 entity_id=2 payload=a body=b"), "sent 2=b"),
            (row("aggregate_id entity_id=2 payload body=b"), "sent 2=b"),
            (row("entity_id=2 body=b"), "sent 2=b"),
            (row("aggregate_id=1 entity_id= payload=a body="), "sent 1=a"),
            (row("aggregate_id=1 entity_id=0 payload=a body={}"), "sent 1=a"),
            (row("aggregate_id entity_id=0 payload= body={}"), "sent 0={}"),
            (row("entity_id body=b"), "sent null=b"),
            (row("order_id=2 body=b"), "halts no column `entity_id`"),
            (
                message(r#"{"entity_id": null, "aggregate_id": 1, "body": 5}"#),
                "sent 1=5",
            ),
        ] {
            assert_outcome(&pipeline, event, expected);
        }
    }
    let fallback = pipeline(ONE_TABLE, &outbox("columns: {aggregate_id: [entity_id, id]}"));
    let mut chain = ProcessorChain::new(&fallback);
    let record = sample::published(chain.process(row("id=1 entity_id=2 payload=a")));
    assert_eq!(chain.event_id(&record), b"1", "a list leaves other settings alone");
}

#[test]
fn a_filter_follows_a_list_of_names() {
    for tests in [
        "event_type: {in: [a]}",
        "kind: {in: [a]}",
        "event_type: {in: [a]}, kind: {in: [a]}",
    ] {
        let processors = format!(
            "{{type: filter, outboxes: true, where: {{{tests}}}}}, {}",
            outbox("columns: {event_type: [kind, event_type]}")
        );
        for cells in ["event_type=X", "event_type=X kind", "event_type kind=X", "kind=X"] {
            for (value, expected) in [("a", "sent"), ("b", "skipped")] {
                let event = row(&format!("{} payload=1", cells.replace('X', value)));
                assert_outcome(&pipeline(ONE_TABLE, &processors), event, expected);
            }
        }
    }
}

#[test]
fn a_fault_of_one_event_makes_it_invalid_unless_a_setting_permits_it() {
    let mut outside = message(r#"{"payload": 1}"#);
    if let EventPosition::Postgres(position) = &mut outside.position {
        position.partial = None;
    }
    let tomorrow = format!(
        "available_at={} payload=1",
        jiff::Timestamp::now() + jiff::SignedDuration::from_hours(24)
    );
    for (settings, event, words, permit) in [
        (
            "key: '${a}:${b}',",
            message(r#"{"a": 1, "payload": 1}"#),
            "`b`",
            "on_missing: skip",
        ),
        ("key: '${a}:${b}',", row("a=1 b payload=1"), "`b`", "on_missing: skip"),
        (
            "key: '${payload.a}',",
            row("payload={}"),
            "`payload.a`",
            "on_missing: skip",
        ),
        (
            "",
            message(r#" {"payload": NaN}"#),
            "not valid JSON",
            "on_missing: skip",
        ),
        ("", message("{'payload': 1}"), "not valid JSON", "on_missing: skip"),
        (
            "",
            message("\u{feff}{\"payload\": 1}"),
            "not valid JSON",
            "on_missing: skip",
        ),
        (
            "",
            message(r#""{\"payload\": 1}""#),
            "serialised twice",
            "on_missing: skip",
        ),
        ("", row("payload"), "tombstone", "tombstone_on_null: true"),
        ("", outside, "rolled back", "allow_non_transactional: true"),
        ("", row(&tomorrow), "`available_at`", "columns: {due_at: null}"),
    ] {
        let selection = "outbox: {tables: [public.outbox], prefixes: [outbox]}";
        let refusing = pipeline(selection, &outbox(settings));
        assert_outcome(&refusing, event.clone(), &format!("invalid {words}"));
        assert_outcome(
            &refusing,
            event.clone(),
            &format!("invalid {}", permit.replace(": {", ".").trim_end_matches('}')),
        );
        assert_outcome(
            &pipeline(selection, &outbox(&format!("{settings} {permit}"))),
            event,
            "sent",
        );
    }
    let named = pipeline(ONE_TABLE, &outbox("columns: {due_at: later}"));
    assert_outcome(
        &named,
        row(&tomorrow.replace("available_at", "later")),
        "invalid `later`",
    );
}

#[test]
fn harmless_events_pass() {
    let tomorrow = jiff::Timestamp::now() + jiff::SignedDuration::from_hours(24);
    let protobuf = [&b"\n{"[..], &[b'a'; 123]].concat();
    for (settings, event) in [
        ("", message(protobuf)),
        ("", message("\n{\n\"name\x12\x01a")),
        ("", message(r#""paid""#)),
        ("", message(r#""{\"total\": 1}""#)),
        ("", message(r#"{"payload": 1}"#)),
        ("key: '${a}:${b}'", row("a b payload=1")),
        (
            "",
            row(&format!(
                "flight_delayed_until={tomorrow} expires_at={tomorrow} payload=1"
            )),
        ),
        (
            "additional_headers: {at: available_at}",
            row(&format!("available_at={tomorrow} payload=1")),
        ),
        // This time lies after the commit, and has passed since.
        ("", row("available_at=2024-01-01T00:00:00Z payload=1")),
        (
            "column_formats: debezium",
            row(&format!("available_at={tomorrow} payload")),
        ),
    ] {
        assert_outcome(
            &pipeline(
                "outbox: {tables: [public.outbox], prefixes: [outbox]}",
                &outbox(settings),
            ),
            event,
            "sent",
        );
    }
}

#[test]
fn a_large_object_halts_only_if_the_record_needs_it() {
    for (at, expected) in [(0, "halts large object"), (1, "sent")] {
        let mut event = row("payload=16400 attachment=16401");
        if let tailpost_core::event::Change::Row(change) = &mut event.change {
            std::sync::Arc::make_mut(&mut change.table).columns[at].declared =
                DeclaredType::Scalar(SqlScalar::ObjectId);
        }
        assert_outcome(&pipeline(ONE_TABLE, &outbox("")), event, expected);
    }
}

#[test]
fn a_template_that_gives_broken_json_is_refused_for_every_event() {
    let sink = r#"sinks: [{type: stdout, config: {id: s, payload_template: '{"a": ${a}, "b": "${b}"}'}}], errors: {invalid: skip}"#;
    let pipeline = load(
        "outbox: {tables: [public.outbox], prefixes: [outbox]}, tables: [public.t]",
        &outbox(""),
        sink,
    )
    .unwrap();
    for (event, expected) in [
        (row("a=1 b=x"), "sent"),
        (row("a=paid b=x"), "halts `${json:a}`"),
        (row_of(SelectedAs::Table, "t", "a=paid b=x"), "halts `${json:a}`"),
        (message(r#"{"a": 1, "b": {"c": 1}}"#), "invalid `${json:b}`"),
        (message(r#"{"a": 1, "b": [1]}"#), "sent"),
    ] {
        assert_outcome(&pipeline, event, expected);
    }
}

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
                let saved = last.source.outbox_fields().companion_columns();
                next.source.outbox_fields().restore_companion_columns(&saved);
            }
            let catalog = [("outbox", *columns), ("other", "payload zone")];
            last = Some(with_catalog(next, SelectedAs::Outbox, &catalog));
        }
        assert_outcome(&last.unwrap(), row("payload=1 region=eu"), expected);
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
fn another_payload_under_a_known_idempotency_key_follows_the_error_policy() {
    let pipeline = pipeline(
        ONE_TABLE,
        &format!("{{type: validate, unique: {{key: [once]}}}}, {}", outbox("")),
    );
    let mut chain = ProcessorChain::new(&pipeline);
    let outcomes = ["once=a payload=1", "once=a payload=1", "once=a payload=2"]
        .map(|cells| outcome_in(&mut chain, &pipeline, row(cells)));
    assert_eq!(
        outcomes.each_ref().map(|outcome| &outcome[..4]),
        ["sent", "sent", "inva"],
        "{outcomes:?}"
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

#[test]
fn a_bad_value_of_a_permission_or_a_list_is_refused_with_its_key() {
    let filter = filter("where: {a: {eq: 1}}, optional: maybe");
    let mask = mask("a", "").replace("optional: false", "optional: [a]");
    for (processors, rest, words) in [
        (outbox("tombstone_on_null: 1"), "", "tombstone_on_null: "),
        (
            outbox("allow_non_transactional: always"),
            "",
            "allow_non_transactional: ",
        ),
        (outbox("columns: {due_at: {a: b}}"), "", "columns.due_at: "),
        (outbox("columns: {due_at: ''}"), "", "columns.due_at: "),
        (outbox("columns: {due_at: []}"), "", "columns.due_at: "),
        (outbox("columns: {aggregate_id: []}"), "", "columns.aggregate_id: "),
        (outbox("columns: {aggregate_id: [a, null]}"), "", "columns.aggregate_id"),
        (outbox("columns: {payload: [a, [b]]}"), "", "columns.payload"),
        (outbox("key: {from: [a, '']}"), "", "key.from"),
        (filter, "", "optional: "),
        (mask, "", "rules[0].optional: "),
        (
            outbox(""),
            ", dead_letter: {type: kafka, config: {topic: d, unmasked: true}}",
            "unmasked: ",
        ),
    ] {
        let error = load(ONE_TABLE, &processors, &format!("{KAFKA}{rest}"))
            .map(drop)
            .expect_err(&processors);
        assert!(error.contains(words), "{error}");
    }
}

#[test]
fn a_file_that_would_send_wrong_or_unmasked_records_is_refused() {
    let lists = "columns: {payload: [body, payload]},";
    for (selection, processors, words) in [
        (MESSAGES, outbox("key: aggregate_id"), "write `${aggregate_id}`"),
        (MESSAGES, outbox("topic: shop.event_type"), "`${env:NAME}`"),
        (MESSAGES, outbox("key: '{{ order_id }}'"), "write `${order_id}`"),
        (
            MESSAGES,
            format!("{{type: filter, where: {{a: {{eq: 1}}}}}}, {}", outbox("")),
            "`outboxes: true`",
        ),
        (
            MESSAGES,
            "{type: mask, rules: [{path: a, action: hash, key: short}]}".to_owned(),
            "shorter than 16 bytes",
        ),
        (
            MESSAGES,
            mask("payload.a", "").replace("raw_payload: true,", "columns: {payload: body},"),
            "write the rules for `body`",
        ),
        (
            ONE_TABLE,
            mask("a", "tables: [outbx]"),
            "matches nothing that the source selects",
        ),
        (
            ONE_TABLE,
            filter("tables: [outbx], where: {a: {eq: 1}}"),
            "matches nothing that the source selects",
        ),
        (
            ONE_TABLE,
            mask("payload.a", "").replace("raw_payload: true,", lists),
            "write the rules for `body`",
        ),
        (
            ONE_TABLE,
            mask("payload.a payload.b body.a", "").replace("raw_payload: true,", lists),
            "masks `payload.b`, but",
        ),
        (
            "outbox: {prefixes: [a, b]}",
            format!("{}, {}", outbox("tables: [a]"), mask("x", "")),
            "takes the events of `a` before",
        ),
    ] {
        let error = load(selection, &processors, KAFKA).map(drop).expect_err(&processors);
        assert!(error.contains(words), "{error}");
    }
    let both = mask("payload.a body.a", "").replace("raw_payload: true,", lists);
    assert_outcome(&pipeline(ONE_TABLE, &both), row(r#"body={"a":1}"#), r#"sent {"a":"X"}"#);
}
