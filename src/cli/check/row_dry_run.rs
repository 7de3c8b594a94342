//! Sends the newest rows of the selected tables through the pipeline's processors. No record reaches a sink.

use std::collections::{BTreeMap, BTreeSet};

use tailpost_backfill::RowSampler;
use tailpost_backfill::sample::{RowChoice, SampledRows, TableSample, WantedRows};
use tailpost_config::column_names::is_expiry_name;
use tailpost_config::pipeline::KeyRule;
use tailpost_config::syntax::template::column_of_path;
use tailpost_config::{ErrorPolicy, Pipeline, ProcessorConfig, SinkConfig, SinkPayloadSource};
use tailpost_core::event::{ChangeEvent, SelectedAs};
use tailpost_core::record::Record;
use tailpost_core::report::finding::Finding;
use tailpost_core::report::plural::count_of;
use tailpost_core::report::{Diagnosis, Failure, diagnosis};
use tailpost_core::row::{ColumnKind, Table};
use tailpost_encoding::registry::SchemaRequest;
use tailpost_factories::sources;
use tailpost_processors::{EventProblem, ProcessError, ProcessorChain};
use tailpost_readers::schemas::{ProcessedEvent, process_to_end};
use tailpost_schema_registry::RegistryError;

use super::schemas::ReadOnlySchemaFetcher;
use super::shared_ids::CountedOutbox;

const SUBJECT: &str = "rows";
/// A wildcard can select thousands of tables.
const MAX_TABLES: usize = 20;
const TRIED_ROWS: WantedRows<'_> = WantedRows {
    max: 10,
    max_bytes: usize::MAX,
    condition: None,
};

#[derive(Default)]
pub(super) struct SampleRowDryRun {
    pub(super) findings: Vec<Finding>,
    /// One record for each outbox table and sink.
    pub(super) examples: Vec<ExampleRecord>,
    /// All records, by the id of their sink.
    pub(super) records: BTreeMap<String, Vec<Record>>,
    pub(super) counted_outboxes: Vec<CountedOutbox>,
    schemas: ReadOnlySchemaFetcher,
}

pub(super) struct ExampleRecord {
    pub(super) table: String,
    pub(super) sink: String,
    pub(super) is_topic_a_url: bool,
    pub(super) record: Record,
}

/// The results of one table's events for one sink, the newest first.
#[derive(Default)]
struct ProcessedRows {
    records: Vec<Record>,
    errors: Vec<ProcessError>,
    /// Whether two records for one topic have the same id of their own.
    has_repeated_id: bool,
}

impl SampleRowDryRun {
    /// With `has_database_failed`, an earlier finding already explains a connection that fails.
    pub(super) async fn run(pipeline: &Pipeline, has_database_failed: bool) -> Self {
        let source = &pipeline.source;
        let mut dry_run = Self::default();
        if !source.selects_non_outbox_tables() && !source.selects_outbox_tables() {
            let text = "none to try, because messages are only in the log";
            dry_run.findings.push(Finding::good(SUBJECT, text));
            return dry_run;
        }
        match sources::open_row_sampler(source).await {
            Ok(sampler) => dry_run.check_sampled_tables(pipeline, sampler).await,
            Err(_) if has_database_failed => {}
            Err(error) => dry_run
                .findings
                .push(Finding::warning(SUBJECT, diagnosis!("not tried: {error}"))),
        }
        dry_run
    }

    async fn check_sampled_tables(&mut self, pipeline: &Pipeline, mut sampler: Box<dyn RowSampler + '_>) {
        if sampler.remaining_table_count() == 0 {
            let text = "none to try, because the DSN's user sees no selected table that stores rows";
            self.findings.push(Finding::good(SUBJECT, text));
        }
        for _ in 0..MAX_TABLES {
            let Some(sample) = sampler.sample_next_table(TRIED_ROWS).await else {
                break;
            };
            self.dry_run_sampled_rows(pipeline, &sample).await;
        }
        if let left @ 1.. = sampler.remaining_table_count() {
            let text = format!("only the first {MAX_TABLES} tables were tried, and {left} more were not");
            self.findings.push(Finding::warning(SUBJECT, text));
        }
        sampler.close().await;
    }

    fn note_counted_outbox(&mut self, single: &Pipeline, sample: &TableSample, table: &str, records: &[Record]) {
        let event = sample.first_counted_event.as_ref();
        self.counted_outboxes
            .extend(event.map(|event| CountedOutbox::new(single, table, event, records)));
    }

    async fn dry_run_sampled_rows(&mut self, pipeline: &Pipeline, sample: &TableSample) {
        let table = format!("{}.{}", sample.table.schema, sample.table.name);
        let subject = format!("{SUBJECT} of {table}");
        if sample.selection == SelectedAs::Table {
            self.findings.extend(check_non_outbox_table_config(
                pipeline,
                sample,
                &format!("table {table}"),
            ));
        }
        // The rows of an outbox show more than the types do.
        if sample.selection == SelectedAs::Table || !sample.rows.as_ref().is_ok_and(|rows| rows.count > 0) {
            let fields = pipeline
                .sinks()
                .flat_map(|sink| find_misquoted_columns(sink, &sample.table));
            self.findings
                .extend(fields.map(|field| warn_of_misquoted_field(&subject, field)));
        }
        let rows = match &sample.rows {
            Ok(rows) if rows.count > 0 => rows,
            Ok(_) => {
                let fault = ProcessorChain::new(pipeline).find_table_fault(&sample.blank_event);
                if let Some(fault) = fault.filter(|_| sample.selection == SelectedAs::Outbox) {
                    return self.findings.push(Finding::bad(subject, fault));
                }
                for single in pipeline.single_sink_pipelines() {
                    self.note_counted_outbox(&single, sample, &table, &[]);
                }
                return self
                    .findings
                    .push(Finding::good(subject, "none to try, so only the columns were checked"));
            }
            Err(reason) => {
                return self
                    .findings
                    .push(Finding::warning(subject, diagnosis!("not tried: {reason}")));
            }
        };
        if sample.selection == SelectedAs::Outbox
            && pipeline
                .source
                .outbox_fields()
                .fields_for_table(&sample.table)
                .layout
                .is_none()
        {
            self.findings
                .extend(describe_unheeded_times(sample, rows).map(|text| Finding::warning(&subject, text)));
        }
        for single in pipeline.single_sink_pipelines() {
            let sink = single.sink.id().to_owned();
            let subject = if pipeline.further_sinks.is_empty() {
                subject.clone()
            } else {
                format!("{subject} for sink {sink}")
            };
            let processed = match dry_run_processors(&single, &rows.events, &mut self.schemas).await {
                Ok(processed) => processed,
                Err(reason) => {
                    return self
                        .findings
                        .push(Finding::warning(subject, diagnosis!("not tried: {reason}")));
                }
            };
            self.findings
                .push(processed.summarize_as_finding(&single, rows, subject.clone()));
            if sample.selection == SelectedAs::Outbox {
                self.findings.extend(processed.find_mapping_mistakes(&single, &subject));
            }
            self.note_counted_outbox(&single, sample, &table, &processed.records);
            self.records
                .entry(sink.clone())
                .or_default()
                .extend_from_slice(&processed.records);
            let newest = processed
                .records
                .into_iter()
                .next()
                .filter(|_| sample.selection == SelectedAs::Outbox);
            self.examples.extend(newest.map(|record| ExampleRecord {
                table: table.clone(),
                sink,
                is_topic_a_url: matches!(single.sink, SinkConfig::Http(_)),
                record,
            }));
        }
    }
}

async fn dry_run_processors(
    pipeline: &Pipeline,
    events: &[ChangeEvent],
    schemas: &mut ReadOnlySchemaFetcher,
) -> Result<ProcessedRows, RegistryError> {
    let mut processed = ProcessedRows::default();
    let mut ids = BTreeSet::new();
    for event in events {
        // A new chain compares no sequence numbers. The rows are not in commit order, and some may have been deleted.
        let mut chain = ProcessorChain::new(pipeline);
        let fetch = async |request: &SchemaRequest| schemas.fetch_or_simulate_registration(request).await;
        match process_to_end(&mut chain, event.clone(), fetch).await? {
            ProcessedEvent::Record(record) => {
                let id = String::from_utf8_lossy(chain.event_id(&record)).into_owned();
                // The rows of a table without a primary key share one position here, but not in the log.
                if !id.is_empty() && !id.contains(&event.position.to_string()) {
                    processed.has_repeated_id |= !ids.insert((record.topic.to_string(), id));
                }
                processed.records.push(record);
            }
            ProcessedEvent::Skipped(_) => {}
            ProcessedEvent::Refused(error) => processed.errors.push(error),
        }
    }
    Ok(processed)
}

impl ProcessedRows {
    /// Finds the signs of a wrong column in records that no processor has refused.
    fn find_mapping_mistakes(&self, pipeline: &Pipeline, subject: &str) -> Vec<Finding> {
        let outboxes = || pipeline.processors.iter().filter_map(ProcessorConfig::as_outbox);
        let mut findings = Vec::new();
        if self.has_repeated_id {
            let text = diagnosis!("two events have the same id, so a target or a consumer drops one as a duplicate")
                .with_remedy("name a unique column in `columns.event_id`, or `null` for ids from the log");
            findings.push(Finding::bad(subject, text));
        }
        let is_key_named = outboxes().all(|outbox| match &outbox.key {
            Some(key) => *key != KeyRule::Absent,
            None => outbox.columns.aggregate_id.contains('.'),
        });
        if is_key_named && !self.records.is_empty() && self.records.iter().all(|record| record.key.is_none()) {
            let text = diagnosis!("no record has a key, so events have no order")
                .with_remedy("correct `key` or `columns.aggregate_id`");
            findings.push(Finding::warning(subject, text));
        }
        let routed = outboxes().filter(|outbox| outbox.topic.is_some());
        for topic in routed.filter_map(|outbox| outbox.default_topic.as_deref()) {
            if self.records.iter().any(|record| *record.topic == *topic) {
                let text = format!("some events go to the `default_topic`, `{topic}`");
                findings.push(Finding::warning(subject, text));
            }
        }
        findings
    }

    fn summarize_as_finding(&self, pipeline: &Pipeline, rows: &SampledRows, subject: String) -> Finding {
        let choice = match rows.choice {
            RowChoice::Newest => "the newest",
            RowChoice::HighestKeys => "those with the highest `_id`",
            RowChoice::StoredLast => "the last in the table's file",
            RowChoice::Any => "any rows, because no index leads to the newest",
        };
        let tried = format!(
            "{} tried ({choice}), {}",
            rows.count,
            count_of(self.records.len(), "records")
        );
        let halting = self
            .errors
            .iter()
            .find(|error| error.policy(&pipeline.errors) == ErrorPolicy::Halt);
        if let Some(error) = halting.or(self.errors.first()) {
            let outcome = match error.policy(&pipeline.errors) {
                ErrorPolicy::Halt if error.is_held_by(pipeline.holds) => "holds its key",
                ErrorPolicy::Halt => "halts the pipeline",
                ErrorPolicy::DeadLetter => "becomes a dead letter",
                ErrorPolicy::Skip => "is skipped",
            };
            let text = diagnosis!(
                "{tried}, {} refused; such an event {outcome}: {}",
                self.errors.len(),
                error.problem
            );
            return if halting.is_some() || self.records.is_empty() {
                Finding::bad(subject, text)
            } else {
                Finding::warning(subject, text)
            };
        }
        let is_number = |record: &Record| {
            record
                .unencoded_value()
                .is_some_and(|value| looks_like_large_object_oid(value))
        };
        let risk = match &self.records[..] {
            [] => "a filter or the layout leaves all of them out".into(),
            records if records.iter().all(is_number) => {
                diagnosis!("each value is only a number, as if it named a large object")
                    .with_remedy("if Hibernate writes the payload, remove @Lob")
            }
            _ => return Finding::good(subject, tried),
        };
        Finding::warning(subject, diagnosis!("{tried}: {risk}"))
    }
}

/// The columns that may have held events back or dropped them, when a poller sent the rows.
fn describe_unheeded_times<'s>(sample: &'s TableSample, rows: &'s SampledRows) -> impl Iterator<Item = Diagnosis> + 's {
    let ahead = rows.future_columns.iter().filter(|name| !is_expiry_name(name));
    let ahead = ahead.map(|column| {
        diagnosis!("`{column}` has times in the future, but tailpost sends each event at its commit").with_remedy(
            "if that time should delay the event, name it in `columns.due_at`, set `time_zone` if it is a local time, and see \
             docs/operate/scheduled-events.md",
        )
    });
    let expiries = sample
        .table
        .columns
        .iter()
        .filter(|column| is_expiry_name(&column.name));
    ahead.chain(expiries.map(|column| {
        diagnosis!(
            "tailpost also sends an event after its expiry in `{}`, for example after an outage",
            column.name
        )
        .with_remedy("if late events do harm, send that time in a header, and let the consumers check it")
    }))
}

/// The columns whose types do not suit their quotes in the sink's `payload_template`.
fn find_misquoted_columns(sink: &SinkConfig, table: &Table) -> Vec<String> {
    let SinkPayloadSource::Template(template) = sink.payload_source() else {
        return Vec::new();
    };
    let fields = template
        .fields_that_can_break_json()
        .into_iter()
        .filter_map(|(path, is_quoted)| {
            let name = column_of_path(path).filter(|name| Some(*name) == path.last())?;
            let is_misquoted = match table.columns.get(table.column_index(name)?)?.kind {
                ColumnKind::Json => is_quoted,
                ColumnKind::Text | ColumnKind::Uuid | ColumnKind::Binary => !is_quoted,
                ColumnKind::Boolean | ColumnKind::Integer | ColumnKind::Float | ColumnKind::Numeric => false,
            };
            is_misquoted.then(|| path.join("."))
        });
    fields.collect()
}

/// Only a warning, because a column of text may hold JSON.
fn warn_of_misquoted_field(subject: &str, field: String) -> Finding {
    Finding::warning(subject, EventProblem::Misquoted { field, is_column: true }.diagnosis())
}

/// Hibernate writes such a number also into a column of type `text`.
fn looks_like_large_object_oid(value: &[u8]) -> bool {
    const FIRST_USER_OID: u32 = 16_384;
    str::from_utf8(value).is_ok_and(|text| text.parse().is_ok_and(|number: u32| number >= FIRST_USER_OID))
}

/// Compares the file with the columns of a table that is no outbox. The sources do that for the outboxes.
fn check_non_outbox_table_config(pipeline: &Pipeline, sample: &TableSample, subject: &str) -> Vec<Finding> {
    let table = &sample.table;
    let mut findings = Vec::new();
    let mut taken = pipeline
        .processors
        .iter()
        .filter_map(ProcessorConfig::as_outbox)
        .flat_map(|outbox| &outbox.tables);
    let is_prefix = |name: &str| {
        pipeline
            .source
            .selection_patterns()
            .prefixes
            .iter()
            .any(|prefix| prefix == name)
    };
    if taken.any(|pattern| {
        pattern.is_literal()
            && !is_prefix(pattern.as_str())
            && pattern.matches_table_with_case(table.name_case, &table.schema, &table.name)
    }) {
        let text = diagnosis!("an outbox processor names it, but the source reads it as a captured table")
            .with_remedy("move it from `tables` to `outbox.tables` of the source");
        findings.push(Finding::bad(subject, text));
    }
    for single in pipeline.single_sink_pipelines() {
        let mut chain = ProcessorChain::new(&single);
        let is_refused = chain
            .process(sample.blank_event.clone())
            .is_err_and(|error| !error.is_fault_of_file());
        findings.extend(
            chain
                .find_table_fault(&sample.blank_event)
                .map(|fault| Finding::bad(subject, fault)),
        );
        let destination = match &single.sink {
            SinkConfig::Http(http) => Some(&http.url),
            sink => sink.topic(),
        };
        let columns = destination
            .iter()
            .flat_map(|template| template.fields())
            .filter_map(column_of_path);
        // A filter may keep the table's changes from the sink.
        for column in columns.filter(|column| is_refused && table.column_index(column).is_none()) {
            let text = diagnosis!(
                "has no column `{column}`, so sink `{}` gives its changes no destination",
                single.sink.id()
            )
            .with_remedy("correct the sink's template");
            findings.push(Finding::bad(subject, text));
        }
    }
    findings.dedup();
    findings
}
