//! Each processor on payloads that are wide, deep and long, and many fields from one payload.

use std::fs;

use super::subject::{Subject, TO_A_FILE, database, insert, outbox};
use super::{FeatureRow, megabytes};
use crate::bench::Bench;
use crate::error::{BenchError, Tried};
use crate::kafka::PARTITIONS;
use crate::pipeline::{Delivery, kafka_sink};
use crate::postgres::Postgres;
use crate::process::Usage;
use crate::results::median;

const LARGE_BYTES: u64 = 20_000_000;
const MAX_MEGABYTES_OF_REFUSAL: f64 = 1000.0;

/// The value of the member `items`, as SQL, for a payload of `size` bytes.
pub(super) const SHAPES: [(&str, &str); 7] = [
    ("a long text", "'[\"' || repeat('lorem ipsum ', size / 12) || '\"]'"),
    ("numbers", "'[' || repeat('7,', size / 2) || '7]'"),
    (
        "equal objects",
        "'[' || repeat('{\"sku\":\"A-1\",\"n\":2},', size / 20) || '{}]'",
    ),
    (
        "different objects",
        "(SELECT '[' || string_agg(format('{\"s%s\":1}', i), ',') || ']' FROM generate_series(1, size / 14) i)",
    ),
    (
        "one wide object",
        "(SELECT '[{' || string_agg(format('\"s%s\":1', i), ',') || '}]' FROM generate_series(1, size / 12) i)",
    ),
    ("deep lists", "repeat('[', size / 2) || repeat(']', size / 2)"),
    (
        "deep objects",
        "'[' || repeat('{\"a\":', size / 6) || '1' || repeat('}', size / 6) || ']'",
    ),
];

/// Each processor before the outbox processor, and more keys of that one.
const PROCESSORS: [(&str, &str, &str); 9] = [
    ("plain", "", ""),
    ("`expanded`", "", ", payload_as: expanded"),
    ("`compact`", "", ", payload_as: compact"),
    ("headers", "", ", columns: {headers: payload}"),
    (
        "`filter`",
        "{type: filter, outboxes: true, where: {payload.none.id: {exists: false}}},",
        "",
    ),
    (
        "`mask`",
        "{type: mask, rules: [{path: payload.email, action: remove}]},",
        "",
    ),
    (
        "`mask` of each item",
        "{type: mask, on_mismatch: ignore, rules: [{path: 'payload.items[*]', action: replace, value: hidden by a mask}]},",
        "",
    ),
    (
        "`require`",
        "{type: validate, require: [{paths: [id, 'items[*]']}]},",
        "",
    ),
    (
        "a JSON Schema",
        "{type: validate, event_type: aggregate_type, schemas: {folder: ../schemas}},",
        "",
    ),
];

pub fn of_large_payloads(bench: &Bench, server: &Postgres, row: &mut FeatureRow<'_>) -> Result<(), BenchError> {
    let schemas = bench.folder.path().join("schemas/Order");
    fs::create_dir_all(&schemas).tried("make a directory")?;
    let schema = r#"{"required": ["id"], "properties": {"items": {"items": {"not": {"type": "null"}}}}}"#;
    fs::write(schemas.join("1.0.0.json"), schema).tried("write a schema")?;
    for shape in SHAPES {
        let pipelines = PROCESSORS.map(|(name, before, keys)| {
            let processors = format!("{before} {}", outbox("orders", keys));
            (
                name,
                [processors, TO_A_FILE.to_owned(), "errors: {rejected: skip}".to_owned()],
            )
        });
        measure_shape(bench, server, row, shape, &pipelines)?;
    }
    Ok(())
}

/// Runs each named pipeline on one payload of this shape, and on one of a tenth of the size.
pub(super) fn measure_shape(
    bench: &Bench,
    server: &Postgres,
    row: &mut FeatureRow<'_>,
    (shape, items): (&str, &str),
    pipelines: &[(&str, [String; 3])],
) -> Result<(), BenchError> {
    let (mut database, mut subjects) = (database(bench, server)?, Vec::new());
    for (_, parts) in pipelines {
        subjects.push(Subject::begun(
            bench,
            &mut database,
            parts.each_ref().map(String::as_str),
        )?);
    }
    let mut runs = vec![[(0, Usage::default()); 2]; pipelines.len()];
    for (at, size) in [LARGE_BYTES / 10, LARGE_BYTES].into_iter().enumerate() {
        let payload = format!(
            r#"'{{"id":1,"items":' || {} || '}}'"#,
            items.replace("size", &size.to_string())
        );
        insert(&mut database, 0..1, "'Order'", &payload)?;
        for (runs, subject) in runs.iter_mut().zip(&subjects) {
            runs[at] = (size, subject.drain()?);
        }
    }
    for (((name, _), runs), subject) in pipelines.iter().zip(runs).zip(&subjects) {
        let title = format!("{name}, {shape}");
        let (max, outcome) = if subject.output().contains("event skipped") {
            subject
                .expect_output("the limit of")
                .or_else(|_| subject.expect_output("expected at most"))?;
            (MAX_MEGABYTES_OF_REFUSAL, "refused at a limit")
        } else {
            (LARGE_BYTES as f64 * 10.0 / 1e6, "sent")
        };
        row.at_most(
            format!("{title}: memory"),
            megabytes(&runs[1].1),
            max,
            "MB",
            outcome.to_owned(),
        );
        row.tenfold(&title, "bytes", runs);
    }
    Ok(())
}

pub fn of_fields(bench: &Bench, server: &Postgres, row: &mut FeatureRow<'_>) -> Result<(), BenchError> {
    let (topic, mut database) = (bench.unique_name(), database(bench, server)?);
    let _topics = bench.broker.topics(vec![topic.clone()], PARTITIONS)?;
    let sink = kafka_sink(&bench.tailpost.brokers, Delivery::AtLeastOnce, "");
    let headers = "a: payload.region, b: payload.total, c: payload.customer.email, d: payload.customer.tier, \
                   e: payload.channel, f: payload.currency, g: payload.ship.to.zip";
    let mut subjects = Vec::new();
    for headers in ["", headers] {
        let keys = format!(", key: '${{payload.customer.id}}', additional_headers: {{{headers}}}");
        subjects.push(Subject::begun(
            bench,
            &mut database,
            [&outbox(&topic, &keys), &sink, ""],
        )?);
    }
    let payload = r#"'{"channel":"web","lines":[' || repeat('{"sku":"A-17","count":2,"price":9.5,"gift":false},', 200) || '{}],'
        || '"customer":{"id":' || n || ',"email":"a@example.com","tier":2},"ship":{"to":{"zip":"10115"}},'
        || '"currency":"EUR","region":"eu","total":12.5}'"#;
    let mut cpu = [Vec::new(), Vec::new()];
    for _ in 0..bench.settings.pairs {
        insert(&mut database, 0..bench.settings.events(10_000), "'Order'", payload)?;
        for (fields, (cpu, subject)) in [1, 8].into_iter().zip(cpu.iter_mut().zip(&subjects)) {
            let usage = subject.drain()?;
            cpu.push(usage.cpu_seconds);
            row.save("payloads of 10 KB", "fields", &[(fields, usage)]);
        }
    }
    let ratio = median(cpu[1].iter().zip(&cpu[0]).map(|(eight, one)| eight / one));
    let beside = format!("CPU seconds: {cpu:?}");
    row.at_most(
        "CPU for eight fields against one".to_owned(),
        ratio,
        1.5,
        "times",
        beside,
    );
    Ok(())
}
