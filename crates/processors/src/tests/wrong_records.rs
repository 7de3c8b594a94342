//! Which events are refused because their records would be wrong, and which harmless ones pass.

use tailpost_core::event::SelectedAs;
use tailpost_core::position::EventPosition;
use tailpost_core::row::{DeclaredType, SqlScalar};

use super::sample::{self, message};
use super::yaml_pipelines::{
    KAFKA, MESSAGES, ONE_TABLE, assert_outcome, filter, load, mask, outbox, outcome_in, pipeline, row, row_of,
};
use crate::ProcessorChain;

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
            message(r#"{"aggregateId": 7, "payload": 1}"#),
            "`aggregate_id`",
            "on_missing: skip",
        ),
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
        (
            "",
            row(&tomorrow.replace("available_at", "execute_at")),
            "`execute_at`",
            "columns: {due_at: null}",
        ),
        (
            "",
            row("available_at=infinity payload=1"),
            "`available_at`",
            "columns: {due_at: null}",
        ),
        (
            "",
            message(r#"{"availableAt": 9000000000, "payload": 1}"#),
            "`availableAt`",
            "columns: {due_at: null}",
        ),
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
        (
            "",
            message(r#"{"aggregateId": null, "order_id": 7, "payload": {"aggregateId": 7}}"#),
        ),
        ("", message(r#"{"aggregate_id": null, "aggregateId": 7, "payload": 1}"#)),
        ("key: null", message(r#"{"aggregateId": 7, "payload": 1}"#)),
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
        (
            "",
            row(&format!("created_at={tomorrow} available_at={tomorrow} payload=1")),
        ),
        (
            "",
            message(r#"{"createdAt": 9000000000, "available_at": 9000000000, "payload": 1}"#),
        ),
        (
            "",
            message(r#"{"send_after": 30, "payload": {"available_at": 9000000000}}"#),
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
