//! Builds pipelines from YAML and rows from text, and describes the outcome of an event.

use std::collections::BTreeMap;
use std::path::Path;

use tailpost_config::load_text;
use tailpost_config::pipeline::{ErrorPolicy, Pipeline};
use tailpost_core::event::{ChangeEvent, Operation, SelectedAs};
use tailpost_core::report::Failure;
use tailpost_core::row::{CellValue, ColumnKind};

use super::sample::{self, text};
use crate::{ProcessOutcome, ProcessorChain};

pub(super) const ONE_TABLE: &str = "outbox: {tables: [public.outbox]}";
pub(super) const MANY_TABLES: &str = "outbox: {tables: ['public.*']}";
pub(super) const MESSAGES: &str = "outbox: {prefixes: [outbox]}";
pub(super) const CAPTURED: &str = "tables: ['public.*']";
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

pub(super) fn pipeline(selection: &str, processors: &str) -> Pipeline {
    load(
        selection,
        processors,
        &format!("{KAFKA}, dead_letter: {{type: sqlite, config: {{path: d}}}}"),
    )
    .unwrap()
}

pub(super) fn outbox(settings: &str) -> String {
    format!("{{type: outbox, raw_payload: true, {settings}}}")
}

pub(super) fn mask(rules: &str, settings: &str) -> String {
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

pub(super) fn filter(settings: &str) -> String {
    format!("{{type: filter, outboxes: true, {settings}}}, {}", outbox(""))
}

/// A row from `name=value` pairs. A name alone is NULL.
pub(super) fn row_of(selection: SelectedAs, table: &str, cells: &str) -> ChangeEvent {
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
pub(super) fn outcome_in(chain: &mut ProcessorChain, pipeline: &Pipeline, event: ChangeEvent) -> String {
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
pub(super) fn assert_outcome(pipeline: &Pipeline, event: ChangeEvent, expected: &str) {
    let found = outcome_in(&mut ProcessorChain::new(pipeline), pipeline, event);
    let (kind, words) = expected.split_once(' ').unwrap_or((expected, ""));
    assert!(
        found.starts_with(kind) && found.contains(words),
        "expected `{expected}`: {found}"
    );
}
