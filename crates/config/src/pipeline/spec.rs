//! The keys of `spec`, and the rules that span several of its sections.

use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use tailpost_core::report::diagnosis;

use super::checkpoint::{self, ParsedCheckpointConfig};
use super::error_policies::{self, ErrorPolicyKeys};
use super::processors::{self, likely_mistakes, order};
use super::sink::{ParsedSink, SinkKind, check_and_prune_encodings, check_one_format_per_topic};
use super::sinks::{self, ParsedSinks};
use super::{
    IGNORED, audit, backfill_replay_cleanup, define_ignored_deltaforge_key, delivery, envelope, marks, schema_registry,
    source, transactions,
};
use crate::OutboxFields;
use crate::key::{ConfigKey, ConfigValueParser, Section, ValueDescription, boolean, keys, mapping};
use crate::pipeline::{
    AdditionalSink, AuditConfig, BackfillConfig, BackoffConfig, CheckpointConfig, CleanupConfig, CommitPolicy,
    DeadLetterConfig, DeadLetterStorage, DeliveryConfig, DispatchOutputConfig, ErrorPolicies, ErrorPolicy,
    ExistingRows, HoldPolicies, MarksConfig, ProcessorConfig, SinkConfig, SourceConfig,
};
use crate::reader::{ConfigReader, KeyLocation, ReadResult};

keys! {
    struct SpecKeys {
        /// The [database](source.md) to read.
        source: SourceConfig = source::source_parser().required(),
        /// The [schema registry](#schema_registry) for encodings and validation.
        schema_registry: Option<()> = schema_registry::pipeline_registry_parser().optional().only_in_tailpost_files(),
        /// The [steps](processors.md) that an event passes in order, until an outbox processor takes it.
        processors: Vec<ProcessorConfig> = processors::processors_parser().or_empty(),
        sinks: ParsedSinks = sinks::sinks_section(),
        /// The [policies](#errors) for an event that cannot be delivered.
        errors: ErrorPolicyKeys = error_policies::error_policies_parser().or_empty_mapping(),
        /// Where [dead letters](#dead_letter) are stored.
        dead_letter: Option<DeadLetterConfig> = error_policies::dead_letter_parser().optional(),
        /// The [audit log](#audit), with one line for each event.
        audit: Option<AuditConfig> = audit::audit_parser().optional(),
        /// Where to write [dispatch records](#dispatches), which describe each delivery.
        dispatches: Option<DispatchOutputConfig> = audit::dispatch_output_parser().optional(),
        /// Where the [checkpoint](#checkpoint), the saved position in the database's log, is stored.
        checkpoint: Option<ParsedCheckpointConfig> =
            checkpoint::checkpoint_parser().optional().with_documented_default("[Kafka with a Kafka sink](../operate/containers.md#where-the-checkpoint-is), else a file"),
        /// The [limits and timeouts](#delivery) of the delivery.
        delivery: DeliveryConfig = mapping(delivery::delivery_section()).or_empty_mapping(),
        /// The [waits](#restart) before a failed source or sink restarts.
        restart: BackoffConfig = mapping(delivery::restart_section()).or_empty_mapping(),
        /// Whether the rows that a table already has are sent, at the first start or when you add the table later.
        /// `publish` sends them again if you select a table again or under a new name, even with `exactly_once`.
        existing_rows: Option<ExistingRows> = backfill_replay_cleanup::existing_rows_policy_parser()
            .optional()
            .only_in_tailpost_files()
            .with_documented_default("[see Backfill](../operate/backfill.md)"),
        /// Keeps published events in PostgreSQL's log for a [replay](#replay).
        replay: Option<Duration> = backfill_replay_cleanup::replay_retention_parser().optional().only_in_tailpost_files(),
        /// [Marks each outbox row](#marks) as published, or as a dead letter.
        marks: Option<MarksConfig> = marks::marks_parser().optional().only_in_tailpost_files(),
        /// [Deletes delivered rows](#cleanup) from the outbox tables.
        cleanup: Option<CleanupConfig> = backfill_replay_cleanup::cleanup_parser().optional().only_in_tailpost_files(),
        /// Whether a gap in the log is [closed from the outbox's rows](../operate/gaps.md#refill-without-an-operator).
        /// `false` always halts. Set `true` only if the outbox keeps its undelivered rows.
        refill: Option<bool> = boolean()
            .optional()
            .only_in_tailpost_files()
            .with_documented_default("if the outbox shows that it keeps its rows"),
    }
}

/// DeltaForge's `spec` keys that tailpost accepts and ignores. They have no counterpart, or ask for what tailpost does
/// anyway.
const SPEC_WITHOUT_EFFECT: [&str; 6] = [
    "sharding",
    "connection_policy",
    "batch",
    "schema_sensing",
    "secrets",
    "sink_batch_deadline_secs",
];

pub(super) struct PipelineSpec {
    pub(super) source: SourceConfig,
    pub(super) processors: Vec<ProcessorConfig>,
    pub(super) sink: SinkConfig,
    pub(super) further_sinks: Vec<AdditionalSink>,
    pub(super) commit_policy: CommitPolicy,
    pub(super) errors: ErrorPolicies,
    pub(super) holds: HoldPolicies,
    pub(super) dead_letter: Option<DeadLetterConfig>,
    pub(super) audit: Option<AuditConfig>,
    pub(super) dispatches: Option<DispatchOutputConfig>,
    pub(super) checkpoint: CheckpointConfig,
    pub(super) is_checkpoint_default: bool,
    pub(super) delivery: DeliveryConfig,
    pub(super) restart: BackoffConfig,
    pub(super) backfill: Option<BackfillConfig>,
    pub(super) existing_rows: Option<ExistingRows>,
    pub(super) marks: Option<MarksConfig>,
    pub(super) cleanup: Option<CleanupConfig>,
    pub(super) refill: Option<bool>,
}

pub(super) fn spec_section() -> Section<PipelineSpec> {
    SpecKeys::section()
        .and_then(|reader, _, keys| build_spec(reader, keys))
        .with_validation_only_keys(SPEC_WITHOUT_EFFECT.map(define_ignored_deltaforge_key))
        .with_validation_only_keys([define_journal_key()])
}

fn define_journal_key() -> ConfigKey<()> {
    let anything = ConfigValueParser::new(ValueDescription::Anything, |reader, field| {
        reader.add_warning(
            field,
            diagnosis!("{IGNORED}").with_remedy("to keep the events that fail, set `spec.dead_letter`"),
        );
        Ok(())
    });
    let key = anything.or_empty().named("journal").only_in_deltaforge_files();
    key.with_description("Has no effect. Set [`spec.dead_letter`](../operate/dead-letters.md) instead.")
}

fn build_spec(reader: &mut ConfigReader<'_>, keys: SpecKeys) -> ReadResult<PipelineSpec> {
    error_policies::require_dead_letter_store_if_used(reader, &keys.dead_letter);
    let obstacle_to_holds = (keys.sinks.value.as_ref().ok().zip(keys.processors.value.as_ref().ok()))
        .and_then(|(sinks, processors)| error_policies::describe_obstacle_to_holds(sinks, processors));
    let policies = keys.errors.value.and_then(|policies| {
        error_policies::fill_in_default_error_policies(reader, policies, &keys.dead_letter, obstacle_to_holds)
    });
    let errors = policies.map(|(errors, _)| errors);
    let checkpoint = match &keys.sinks.value {
        Ok(sinks) => {
            check_kafka_checkpoint_has_sink(reader, sinks, &keys.checkpoint.value);
            if let (Ok(Some(dead_letter)), Some(at)) = (&keys.dead_letter.value, keys.dead_letter.location()) {
                check_dead_letters_suit_sinks(reader, sinks, dead_letter, at);
            }
            check_processors_against_sinks(reader, sinks);
            transactions::check_and_resolve_checkpoint(
                reader,
                &sinks.leading,
                &keys.checkpoint.value,
                &keys.delivery.value,
            )
        }
        Err(reported) => Err(*reported),
    };
    let (source_at, dispatches_at) = (keys.source.location().cloned(), keys.dispatches.location().cloned());
    let processors_at = keys.processors.location().cloned();
    let (mut source, mut processors) = (keys.source.value?, keys.processors.value?);
    processors::eventuate::adapt_field_paths_to_eventuate(&mut processors);
    processors::key_copies::mask_copies_of_key(&mut processors, &source);
    if source.as_mongodb().is_some() {
        source::adapt_processors_to_documents(&mut processors);
    }
    reconcile_processors_with_source(reader, &mut source)?;
    let backfill = backfill_replay_cleanup::resolve_backfill(reader, &source, &keys.existing_rows);
    let replay = backfill_replay_cleanup::set_source_replay_retention(reader, keys.replay, &mut source);
    let cleanup = backfill_replay_cleanup::check_cleanup_against_source(reader, keys.cleanup, &source);
    backfill_replay_cleanup::warn_if_refill_has_no_effect(reader, &keys.refill, &source);
    replay?;
    if let (Some(at), Some(mismatch)) = (source_at, source.describe_outbox_processor_mismatch(&processors)) {
        reader.add_warning(&at, mismatch);
    }
    let mut sinks = keys.sinks.value?;
    for sink in [&mut sinks.leading].into_iter().chain(&mut sinks.further) {
        check_and_prune_encodings(reader, sink, &source, &processors, keys.schema_registry.is_set());
    }
    check_one_format_per_topic(reader, &Vec::from_iter(sinks.all_sinks()), &processors);
    let (sink, further_sinks, commit_policy) = build_sink_configs(sinks, &errors)?;
    let all_sinks = || further_sinks.iter().map(|further| &further.sink).chain([&sink]);
    if let Some(at) = keys.schema_registry.location() {
        warn_of_unused_registry(reader, at, &processors, all_sinks());
    }
    if let Some(at) = &processors_at {
        for processor in &processors {
            if let Some(text) = likely_mistakes::describe_bypass(processor, &processors, &source) {
                reader.refuse_value(at, text);
            }
        }
    }
    let required_sinks = further_sinks
        .iter()
        .filter(|further| further.required && commit_policy == CommitPolicy::Required);
    let required_sinks = required_sinks.map(|further| &further.sink).chain([&sink]);
    let marks = marks::resolve_marks(reader, keys.marks, &source, &processors, required_sinks);
    source.set_outbox_fields(OutboxFields::new(
        &source,
        &processors,
        all_sinks(),
        (
            marks.as_ref().ok().and_then(Option::as_ref),
            cleanup.as_ref().ok().and_then(Option::as_ref),
        ),
        keys.audit.value.as_ref().ok().and_then(Option::as_ref),
        Vec::from_iter(reader.facts.templates.iter().map(|(_, template)| template.clone())),
        reader.is_deltaforge_file(),
    ));
    if let Ok(CheckpointConfig::Shared(place)) = &checkpoint {
        source.register_state_table(place);
    }
    if let Ok(Some(DeadLetterConfig {
        place: DeadLetterStorage::Shared(place),
        ..
    })) = &keys.dead_letter.value
    {
        source.register_state_table(place);
    }
    if let (Some(at), Ok(Some(DispatchOutputConfig::Stdout))) = (dispatches_at, &keys.dispatches.value)
        && all_sinks().any(|sink| matches!(sink, SinkConfig::Stdout(_)))
    {
        return Err(reader.refuse_value(
            &at,
            "dispatch records cannot go to stdout, because a sink writes its records there: write `{type: file, \
             config: {path: ...}}`",
        ));
    }
    Ok(PipelineSpec {
        is_checkpoint_default: matches!(keys.checkpoint.value, Ok(None))
            && sink.as_kafka().is_some_and(|kafka| !kafka.exactly_once),
        source,
        processors,
        sink,
        further_sinks,
        commit_policy,
        errors: errors?,
        holds: policies?.1,
        dead_letter: keys.dead_letter.value?,
        audit: keys.audit.value?,
        dispatches: keys.dispatches.value?,
        checkpoint: checkpoint?,
        delivery: keys.delivery.value?,
        restart: keys.restart.value?,
        backfill: backfill?,
        existing_rows: keys.existing_rows.value?,
        marks: marks?,
        cleanup: cleanup?,
        // DeltaForge's files have no key that turns the refill off.
        refill: keys.refill.value?.or(reader.is_deltaforge_file().then_some(false)),
    })
}

fn warn_of_unused_registry<'a>(
    reader: &mut ConfigReader<'_>,
    at: &KeyLocation,
    processors: &[ProcessorConfig],
    mut sinks: impl Iterator<Item = &'a SinkConfig>,
) {
    let Some(registry) = &reader.facts.schema_registry else {
        return;
    };
    let mut of_processors = processors.iter().filter_map(ProcessorConfig::schema_registry);
    if !of_processors.any(|used| Arc::ptr_eq(used, registry)) && !sinks.any(|sink| sink.encoding().is_set()) {
        reader.add_warning(
            at,
            "has no effect: set `encoding` in a sink, or `schemas.subject` in a `validate` processor",
        );
    }
}

/// Checks the processors against the outboxes of the source, and passes their `on_update` setting to the source.
fn reconcile_processors_with_source(reader: &mut ConfigReader<'_>, source: &mut SourceConfig) -> ReadResult<()> {
    let (inspectors, patterns) = (
        take(&mut reader.facts.inspectors),
        take(&mut reader.facts.outbox_patterns),
    );
    order::check_processor_order(reader, source, &inspectors);
    order::refuse_unselected_tables(reader, source, &inspectors);
    order::warn_of_unmatched_patterns(reader, source, &patterns);
    if reader.facts.is_mariadb {
        for at in take(&mut reader.facts.json_column_keys) {
            reader.add_warning(
                &at,
                "has no effect on MariaDB: its JSON columns are LONGTEXT, and tailpost does not compact text",
            );
        }
    }
    if let (Some(at), Some(_)) = (reader.facts.layouts.first().cloned(), source.as_mongodb()) {
        let message = "a layout describes an SQL table, and the source is MongoDB: name the fields in `columns`";
        return Err(reader.refuse_value(&at, message));
    }
    if let Some(at) = take(&mut reader.facts.layouts)
        .first()
        .filter(|_| !source.selects_outbox_tables())
    {
        let message =
            "a layout describes a table, and the source has no `outbox.tables`: name the library's table there";
        return Err(reader.refuse_value(at, message));
    }
    if let Some((at, on_update)) = reader.facts.on_update.take() {
        if !source.selects_outbox_tables() {
            return Err(reader.refuse_value(
                &at,
                "has no effect, because only rows can be updated and the source has no `outbox.tables`: remove it",
            ));
        }
        source.set_row_update_policy(on_update);
    }
    Ok(())
}

/// Rejects processor keys that no sink can use, and header names that a sink's envelope also sets.
fn check_processors_against_sinks(reader: &mut ConfigReader<'_>, sinks: &ParsedSinks) {
    let headers = take(&mut reader.facts.headers);
    for sink in sinks.all_sinks().filter_map(|reading| reading.sink.as_ref().ok()) {
        envelope::check_header_conflicts(reader, sink.envelope(), &headers);
    }
    let retries = |sink: &ParsedSink| {
        matches!(sink.kind, SinkKind::Http | SinkKind::Queue) && !matches!(sink.facts.exactly_once, Ok(true))
    };
    if !sinks.all_sinks().any(retries) {
        for at in take(&mut reader.facts.retry_keys) {
            reader.refuse_key(
                &at,
                "has no effect: only a sink of type `http` or a sink for a queue retries single events, and the \
                 pipeline has no such sink",
            );
        }
    }
    if sinks.all_sinks().all(|sink| sink.kind == SinkKind::Http) {
        for at in take(&mut reader.facts.topic_keys) {
            reader.refuse_key(
                &at,
                "has no effect: a sink of type `http` has no topics or partitions; use event fields in its `url` \
                 instead",
            );
        }
    } else if sinks
        .all_sinks()
        .all(|sink| matches!(sink.kind, SinkKind::Http | SinkKind::Queue))
    {
        for at in take(&mut reader.facts.partition_keys) {
            reader.refuse_key(&at, "has no effect: no sink of the pipeline has partitions; remove it");
        }
    }
}

/// Rejects a checkpoint in Kafka if the leading sink is not a Kafka sink.
fn check_kafka_checkpoint_has_sink(
    reader: &mut ConfigReader<'_>,
    sinks: &ParsedSinks,
    checkpoint: &ReadResult<Option<ParsedCheckpointConfig>>,
) {
    if let Ok(Some(written)) = checkpoint
        && matches!(written.checkpoint, CheckpointConfig::Kafka(_))
        && sinks.leading.kind != SinkKind::Kafka
    {
        reader.refuse_value(
            &written.type_at,
            "a checkpoint in Kafka needs a required sink of type `kafka`, and the \
            pipeline has no such sink: write `file`, or the type of a shared store",
        );
    }
}

/// Rejects a dead letter file together with `exactly_once`, and a dead letter topic unless all sinks use one cluster.
fn check_dead_letters_suit_sinks(
    reader: &mut ConfigReader<'_>,
    sinks: &ParsedSinks,
    dead_letter: &DeadLetterConfig,
    at: &KeyLocation,
) {
    let message = match dead_letter.topic() {
        None if matches!(sinks.leading.facts.exactly_once, Ok(true)) && sinks.leading.kind == SinkKind::Kafka => {
            "`exactly_once: true` needs dead letters in the sink's Kafka transactions, so they cannot go to a file or a \
             shared store: write `{type: kafka, config: {topic: ...}}`"
        }
        None => return,
        Some(_) if sinks.share_one_kafka_cluster() => return,
        Some(_) if sinks.further.is_empty() => {
            "a dead-letter topic needs a sink of type `kafka`, and the sink has another type: name the store that has \
             the checkpoint, or `sqlite` beside a checkpoint file"
        }
        Some(_) => {
            "a dead-letter topic needs all sinks to be of type `kafka` with the same `brokers`: name a shared \
             store, or `sqlite` if the state directory lasts. With `exactly_once`, move the other sinks into a pipeline of their own"
        }
    };
    reader.refuse_value(at, message);
}

/// Completes the sinks with the defaults that depend on the error policies.
fn build_sink_configs(
    reading: ParsedSinks,
    errors: &ReadResult<ErrorPolicies>,
) -> ReadResult<(SinkConfig, Vec<AdditionalSink>, CommitPolicy)> {
    let ParsedSinks {
        leading,
        further,
        policy,
    } = reading;
    let leading = build_sink_with_retry_default(leading, errors);
    let further: Vec<_> = further
        .into_iter()
        .map(|reading| {
            let required = reading.is_required();
            let sink = build_sink_with_retry_default(reading, errors)?;
            Ok(AdditionalSink { sink, required })
        })
        .collect();
    Ok((leading?, further.into_iter().collect::<ReadResult<_>>()?, policy?))
}

fn build_sink_with_retry_default(reading: ParsedSink, errors: &ReadResult<ErrorPolicies>) -> ReadResult<SinkConfig> {
    let mut sink = reading.sink?;
    let retry = match &mut sink {
        SinkConfig::Http(http) => Some(&mut http.retry),
        SinkConfig::Queue(queue) => Some(&mut queue.sending.retry),
        SinkConfig::Kafka(_) | SinkConfig::File(_) | SinkConfig::Stdout(_) => None,
    };
    if let (Some(retry), Ok(errors)) = (retry, errors)
        && errors.rejected == ErrorPolicy::Halt
        && !reading.facts.sets_max_attempts
    {
        // Retry without limit: a rejected event would halt the pipeline, and a temporary outage of the target is no
        // reason to stop.
        retry.max_attempts = None;
    }
    Ok(sink)
}
