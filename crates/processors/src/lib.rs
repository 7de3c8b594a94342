//! Turns each change event into a record for the sink, a counted skip, or an error for the pipeline's error policy.
//!
//! [`ProcessorChain`] runs the processors in the order of the pipeline file. If no processor takes a change of an ordinary
//! table, the module `table` builds its record from the sink's settings. All this code is pure and synchronous. It
//! reads the clock only to refuse an event that is due later. So an event produces exactly the same record on every delivery.
//!
//! Most pipelines need only `OutboxProcessor`, in `outbox/mod.rs`.

#[cfg(feature = "bench")]
pub mod bench;
mod dead_letter;
mod encoding;
mod envelope;
mod error;
mod field;
mod filter;
mod inspected_change;
mod mask;
mod notice;
mod outbox;
mod refusal;
mod replay_filter;
mod routing;
mod similar_members;
mod sink_settings;
mod table;
mod table_cache;
mod table_guard;
mod template;
mod unreadable;
mod validate;

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};

pub use dead_letter::{
    DeadLetterBuilder, DeadLetterError, RestoredEvent, fields_of_key_conflict, find_mask_rule_missing_in_record,
    is_malformed_outbox_library_row, resolve_stored_target, restore_for_replay, was_refused_after_masking,
};
pub(crate) use encoding::RecordToEncode;
pub use encoding::{EncodingFailure, EncodingStep, schema_fields_of_dead_letter, write_confluent_wire_format};
use envelope::EnvelopeWriter;
pub use error::{EventProblem, ProcessError, with_remedy_for_masked_event};
pub(crate) use error::{MismatchRemedy, PartialRecord};
pub use field::format_as_uuid_or_hex;
use filter::FilterProcessor;
use mask::MaskProcessor;
pub use notice::Notice;
pub(crate) use outbox::OutboxProcessor;
pub use outbox::stored_header_values;
pub use replay_filter::{DeadLetteredEvents, SharedEventId, WantedEventIds};
use sink_settings::{SinkRecordSettings, SinkTarget, TopicNaming};
use table::TableRecordBuilder;
use table_guard::TableGuard;
use tailpost_config::pipeline;
use tailpost_config::pipeline::Pipeline;
use tailpost_core::event::{Change, ChangeEvent, SelectedAs};
use tailpost_core::position::UnprefixedIdOutbox;
use tailpost_core::record::Record;
use tailpost_core::skip::SkipReason;
use tailpost_encoding::registry::{RegistryAndFormat, RegistryAnswer, SchemaRequest};
use tailpost_sequence_rules::SharedSequenceNumbers;
use validate::ValidateProcessor;

/// One step of a pipeline between its source and its sink.
pub(crate) trait ProcessEvent: Send + 'static {
    /// Takes the event, or passes it on to the next processor.
    ///
    /// # Errors
    /// The processor is responsible for the event, but cannot make a record from it. The processor remains usable.
    fn process(&mut self, event: ChangeEvent) -> Result<StepOutcome, ProcessError>;
}

/// What a processor did with an event.
#[derive(Debug)]
pub(crate) enum StepOutcome {
    /// The processor took the event, so no later processor sees it.
    Done(ProcessOutcome),
    /// The processor passes the event on to the next processor.
    Pass(ChangeEvent),
    /// The processor needs a schema first. It must get the event again when the schema has been fetched.
    Wait(ChangeEvent),
    /// The processor took the event, and its record must still be encoded.
    Encode(RecordToEncode),
}

/// An event that waits for a schema, by the step that needs it.
#[derive(Debug)]
enum WaitingForSchema {
    Validation(Box<ChangeEvent>),
    Encoding(Box<RecordToEncode>),
}

/// The result of processing an event.
#[derive(Debug, PartialEq, Eq)]
pub enum ProcessOutcome {
    Publish(Record),
    Skip(SkipReason),
    /// The event waits until its schema is fetched. No other event is processed in the meantime.
    Wait,
}

/// A pipeline's processors, followed by the step that builds records for changes of captured tables.
#[derive(Debug)]
pub struct ProcessorChain {
    processors: Vec<AnyProcessor>,
    tables: TableRecordBuilder,
    /// `None` if the source has no tables with fixed columns.
    guard: Option<Box<TableGuard>>,
    /// `None` if the sink encodes nothing.
    encoding: Option<Box<EncodingStep>>,
    /// The event that waits for a schema, and the index of the last processor that had it.
    waiting: Option<(usize, WaitingForSchema)>,
    /// `None` unless this is the chain of a replay.
    replay_filter: Option<Box<replay_filter::ReplayEventFilter>>,
}

/// A processor of any type.
#[derive(Debug)]
enum AnyProcessor {
    Outbox(Box<OutboxProcessor>),
    Filter(Box<FilterProcessor>),
    Mask(Box<MaskProcessor>),
    Validate(Box<ValidateProcessor>),
}

impl AnyProcessor {
    fn id(&self) -> &Arc<str> {
        match self {
            Self::Outbox(outbox) => &outbox.id,
            Self::Filter(filter) => &filter.id,
            Self::Mask(mask) => &mask.id,
            Self::Validate(validate) => &validate.id,
        }
    }

    fn take_event_count(&mut self) -> u64 {
        match self {
            Self::Outbox(outbox) => outbox.take_event_count(),
            Self::Filter(filter) => filter.take_dropped_count(),
            Self::Mask(mask) => mask.take_masked_count(),
            Self::Validate(validate) => validate.take_invalid_event_count(),
        }
    }

    /// Whether no later processor sees the event, unless this one is a filter.
    fn takes(&self, event: &ChangeEvent) -> bool {
        matches!(self, Self::Outbox(outbox) if outbox.matching_outbox_change(event).is_some())
    }

    /// The known parts of the record that this processor would have built, for an event that failed earlier in the
    /// chain. `None` if this processor would not have taken the event.
    fn partial_record(&mut self, event: &ChangeEvent) -> Option<PartialRecord> {
        match self {
            Self::Outbox(outbox) => outbox.partial_record_if_matching(event),
            Self::Filter(_) | Self::Mask(_) | Self::Validate(_) => None,
        }
    }
}

impl ProcessEvent for AnyProcessor {
    #[inline]
    fn process(&mut self, event: ChangeEvent) -> Result<StepOutcome, ProcessError> {
        match self {
            Self::Outbox(outbox) => outbox.process(event),
            Self::Filter(filter) => filter.process(event),
            Self::Mask(mask) => mask.process(event),
            Self::Validate(validate) => validate.process(event),
        }
    }
}

impl ProcessorChain {
    pub fn new(pipeline: &Pipeline) -> Self {
        Self::with_unprefixed_id_outbox(pipeline, Arc::default())
    }

    /// Like [`Self::new`], for a pipeline whose checkpoint says whose ids stay bare. `bare_ids` is set before the first
    /// event, or never.
    pub fn with_unprefixed_id_outbox(pipeline: &Pipeline, bare_ids: Arc<OnceLock<UnprefixedIdOutbox>>) -> Self {
        let sink_settings = SinkRecordSettings::for_pipeline(pipeline, bare_ids);
        Self::from_pipeline(pipeline, &sink_settings)
    }

    /// Like [`Self::with_unprefixed_id_outbox`], but each record has metadata, so that its event's id is known.
    pub fn with_event_metadata(pipeline: &Pipeline, bare_ids: Arc<OnceLock<UnprefixedIdOutbox>>) -> Self {
        let mut sink_settings = SinkRecordSettings::for_pipeline(pipeline, bare_ids);
        sink_settings
            .metadata_ordering
            .get_or_insert(&pipeline::OrderingConfig::Unordered);
        Self::from_pipeline(pipeline, &sink_settings)
    }

    fn from_pipeline(pipeline: &Pipeline, sink_settings: &SinkRecordSettings<'_>) -> Self {
        Self {
            encoding: EncodingStep::new(&pipeline.sink).map(Box::new),
            guard: TableGuard::new(pipeline).map(Box::new),
            ..Self::from_processors(&pipeline.processors, sink_settings, pipeline.sink.envelope())
        }
    }

    fn from_processors(
        configs: &[pipeline::ProcessorConfig],
        sink_settings: &SinkRecordSettings<'_>,
        envelope: &pipeline::Envelope,
    ) -> Self {
        let source_id = sink_settings.source_id;
        let envelope = EnvelopeWriter::new(envelope, source_id);
        let processors = configs.iter().map(|config| match config {
            pipeline::ProcessorConfig::Outbox(config) => {
                AnyProcessor::Outbox(Box::new(OutboxProcessor::new(config, sink_settings, envelope.clone())))
            }
            pipeline::ProcessorConfig::Filter(config) => {
                AnyProcessor::Filter(Box::new(FilterProcessor::new(config, source_id, configs)))
            }
            pipeline::ProcessorConfig::Mask(config) => AnyProcessor::Mask(Box::new(MaskProcessor::new(config))),
            pipeline::ProcessorConfig::Validate(config) => {
                AnyProcessor::Validate(Box::new(ValidateProcessor::new(config)))
            }
        });
        Self {
            processors: processors.collect(),
            tables: TableRecordBuilder::new(sink_settings, envelope),
            guard: None,
            encoding: None,
            waiting: None,
            replay_filter: None,
        }
    }

    /// Gives each `validate` rule its stored numbers. `load` takes the rule's name and its capacity.
    pub fn load_sequence_numbers(&mut self, load: impl Fn(&str, usize) -> SharedSequenceNumbers) {
        let mut counts: HashMap<String, usize> = HashMap::new();
        // Processors without their own id share a default id, so the second and later ones get a numeric suffix.
        let mut numbered = |name: String| {
            let count = counts.entry(name.clone()).or_default();
            *count += 1;
            match *count {
                1 => name,
                count => format!("{name}#{count}"),
            }
        };
        for processor in &mut self.processors {
            let AnyProcessor::Validate(validate) = processor else {
                continue;
            };
            if let Some((id, rule)) = validate.sequence_rule_mut() {
                rule.use_stored_sequence_numbers(load(&numbered(id.to_string()), rule.max_aggregates()));
            }
            if let Some((id, rule)) = validate.unique_rule_mut() {
                rule.use_stored_digests(load(&numbered(format!("{id}#unique")), rule.max_keys()));
            }
        }
    }

    /// Makes each event conflict in the `unique` rules whose key has these fields. A dead letter's replay needs that, because
    /// it does not know the key's first payload.
    pub fn assume_key_conflict_in(&mut self, fields: &[String]) {
        for processor in &mut self.processors {
            if let AnyProcessor::Validate(validate) = processor
                && let Some((_, rule)) = validate.unique_rule_mut()
            {
                rule.assume_conflict_in(fields);
            }
        }
    }

    /// Switches off the warning about events with the same id.
    pub fn allow_reused_ids(&mut self) {
        for processor in &mut self.processors {
            if let AnyProcessor::Outbox(outbox) = processor {
                outbox.allow_reused_ids();
            }
        }
    }

    /// Each processor's id, with the number of events that the processor acted on since the last call.
    pub fn take_event_counts_by_processor(&mut self) -> impl Iterator<Item = (Arc<str>, u64)> {
        self.processors
            .iter_mut()
            .map(|processor| (Arc::clone(processor.id()), processor.take_event_count()))
    }

    /// Processes one event as the pipeline file specifies.
    ///
    /// # Errors
    /// The event cannot become a record. The chain can still process the next event.
    pub fn process(&mut self, event: ChangeEvent) -> Result<ProcessOutcome, ProcessError> {
        let Some(replay_filter) = &mut self.replay_filter else {
            return self.run_processors_from_index(0, event);
        };
        replay_filter.begin_event(&event);
        replay_filter.mark_conditions_met_by_event(&event);
        let result = self.run_processors_from_index(0, event);
        self.skip_unless_replay_wants_event(result)
    }

    /// Gives a failed event to the processor that refused it, so that no earlier mask changes it twice.
    ///
    /// # Errors
    /// As [`Self::process`].
    pub fn process_again(&mut self, failed: ProcessError) -> Result<ProcessOutcome, ProcessError> {
        match failed.progress.next_processor.and_then(|next| next.checked_sub(1)) {
            Some(index) => self.run_processors_from_index(index, *failed.change),
            None => Err(failed),
        }
    }

    /// The topic that an event will probably get. It ignores filters and masks, and counts nothing.
    pub fn predict_topic(&mut self, event: &ChangeEvent) -> Option<Arc<str>> {
        self.predict_partial_record(event).topic
    }

    /// The parts of an event's record that can be known without filters and masks.
    pub fn predict_partial_record(&mut self, event: &ChangeEvent) -> PartialRecord {
        let of_outbox = self
            .processors
            .iter_mut()
            .find_map(|processor| processor.partial_record(event));
        of_outbox.unwrap_or_else(|| self.non_outbox_partial_record(event))
    }

    /// The id of the filter that has dropped an event since the last call.
    pub fn take_id_of_filter_that_dropped_event(&mut self) -> Option<Arc<str>> {
        self.processors.iter_mut().find_map(|processor| match processor {
            AnyProcessor::Filter(filter) => (filter.take_dropped_count() > 0).then(|| Arc::clone(&filter.id)),
            _ => None,
        })
    }

    /// The id of the event from which this chain built the record. Empty if the record does not carry the id.
    pub fn event_id<'r>(&self, record: &'r Record) -> &'r [u8] {
        if let Some(metadata) = &record.metadata {
            return metadata.event_id.as_bytes();
        }
        let id = self.processors.iter().find_map(|processor| match processor {
            AnyProcessor::Outbox(outbox) => outbox.event_id_of_record(record),
            AnyProcessor::Filter(_) | AnyProcessor::Mask(_) | AnyProcessor::Validate(_) => None,
        });
        id.unwrap_or_default()
    }

    /// The type of the event from which this chain built the record. Empty if the record does not carry the type.
    pub fn event_type<'r>(&self, record: &'r Record) -> &'r [u8] {
        let in_header = || {
            self.processors.iter().find_map(|processor| match processor {
                AnyProcessor::Outbox(outbox) => outbox.event_type_of_record(record),
                AnyProcessor::Filter(_) | AnyProcessor::Mask(_) | AnyProcessor::Validate(_) => None,
            })
        };
        let in_metadata = record
            .metadata
            .as_ref()
            .and_then(|metadata| metadata.event_type.as_deref());
        in_metadata.map(str::as_bytes).or_else(in_header).unwrap_or_default()
    }

    /// The event that is waiting for a schema, if there is one.
    pub fn event_awaiting_schema(&self) -> Option<&ChangeEvent> {
        self.waiting.as_ref().map(|(_, waiting)| match waiting {
            WaitingForSchema::Validation(event) => &**event,
            WaitingForSchema::Encoding(unencoded) => &unencoded.event,
        })
    }

    /// The schema request of the waiting event; `None` if no event waits or the request was answered.
    pub fn pending_schema_request(&self) -> Option<&SchemaRequest> {
        let (index, _) = self.waiting.as_ref()?;
        match self.processors.get(*index)? {
            AnyProcessor::Validate(validate) => validate.pending_schema_request(),
            AnyProcessor::Outbox(_) => self.encoding.as_ref()?.pending_schema_request(),
            AnyProcessor::Filter(_) | AnyProcessor::Mask(_) => None,
        }
    }

    /// Gives the registry's answer to the processor that asked for a schema.
    pub fn accept_registry_answer(&mut self, answer: RegistryAnswer) {
        if let Some((index, _)) = self.waiting
            && let Some(AnyProcessor::Validate(validate)) = self.processors.get_mut(index)
        {
            validate.accept_registry_answer(answer);
        } else if let Some(step) = &mut self.encoding {
            step.accept_registry_answer(answer);
        }
    }

    /// Resumes processing of the event that waited for a schema, like [`ProcessorChain::process`]. Returns `None` if no event is
    /// waiting.
    pub fn resume_event_awaiting_schema(&mut self) -> Option<Result<ProcessOutcome, ProcessError>> {
        let result = match self.waiting.take()? {
            (index, WaitingForSchema::Validation(event)) => self.run_processors_from_index(index, *event),
            (index, WaitingForSchema::Encoding(unencoded)) => self.encode_record(index, *unencoded),
        };
        Some(self.skip_unless_replay_wants_event(result))
    }

    /// Discards the event that is waiting for a schema.
    pub fn discard_event_awaiting_schema(&mut self) {
        self.waiting = None;
    }

    /// The schema registries that the processors and the encoding use.
    pub fn schema_registries(&self) -> Vec<RegistryAndFormat> {
        let registries = self.processors.iter().filter_map(|processor| match processor {
            AnyProcessor::Validate(validate) => validate.schema_registry(),
            AnyProcessor::Outbox(_) | AnyProcessor::Filter(_) | AnyProcessor::Mask(_) => None,
        });
        registries
            .chain(self.encoding.iter().flat_map(|step| step.registries()))
            .cloned()
            .collect()
    }

    fn run_processors_from_index(
        &mut self,
        first: usize,
        mut event: ChangeEvent,
    ) -> Result<ProcessOutcome, ProcessError> {
        if let Some(fault) = self.find_table_fault(&event) {
            let error = ProcessError::new(event, EventProblem::UnfitTable { fault }, PartialRecord::default());
            return Err(self.complete_refusal(error, 0));
        }
        for index in first..self.processors.len() {
            match self.processors[index].process(event) {
                Ok(StepOutcome::Done(outcome)) => return Ok(outcome),
                Ok(StepOutcome::Pass(passed)) => {
                    event = passed;
                    self.mark_replay_conditions_met(&event);
                }
                Ok(StepOutcome::Wait(event)) => {
                    self.waiting = Some((index, WaitingForSchema::Validation(Box::new(event))));
                    return Ok(ProcessOutcome::Wait);
                }
                Ok(StepOutcome::Encode(unencoded)) => return self.encode_record(index, unencoded),
                Err(error) => {
                    let error = self.with_refusing_processor(error, index);
                    return Err(match self.processors[index] {
                        AnyProcessor::Outbox(_) => error,
                        _ => self.complete_refusal(error, index + 1),
                    });
                }
            }
        }
        // No processor takes an unreadable change.
        if let Change::Unreadable(unreadable) = event.change {
            event.change = unreadable.change;
            self.mark_replay_conditions_met(&event);
            return self.process_partly_unreadable_event(event, &unreadable.reasons);
        }
        self.process_without_outbox_processor(&event).map_err(|problem| {
            let partial_record = self.non_outbox_partial_record(&event);
            ProcessError::new(event, problem, partial_record)
        })
    }

    /// Whether a filter has dropped the last event without a column that it needs. The row itself may meet the filter.
    pub fn take_was_dropped_for_missing_column(&mut self) -> bool {
        self.processors.iter_mut().any(|processor| match processor {
            AnyProcessor::Filter(filter) => std::mem::take(&mut filter.has_dropped_unseen),
            _ => false,
        })
    }

    fn mark_replay_conditions_met(&mut self, event: &ChangeEvent) {
        if let Some(replay_filter) = &mut self.replay_filter {
            replay_filter.mark_conditions_met_by_event(event);
        }
    }

    fn non_outbox_partial_record(&mut self, event: &ChangeEvent) -> PartialRecord {
        match (&event.change, event.selection) {
            (Change::Row(row), SelectedAs::Table) => self.tables.partial_record(event, row),
            // Only an outbox processor knows which fields an outbox event has.
            _ => PartialRecord::default(),
        }
    }

    fn process_without_outbox_processor(&mut self, event: &ChangeEvent) -> Result<ProcessOutcome, EventProblem> {
        match (&event.change, event.selection) {
            (Change::Oversized(oversized), _) => Err(EventProblem::Oversized {
                name: oversized.origin.name().to_owned(),
                bytes: oversized.bytes,
                limit: oversized.limit,
            }),
            (Change::Row(row), SelectedAs::Table) => self.tables.build_record(event, row).map(ProcessOutcome::Publish),
            (Change::Row(row), SelectedAs::Outbox) => SkipReason::for_outbox_operation(row.operation)
                .map(ProcessOutcome::Skip)
                .ok_or(EventProblem::NotTaken),
            (Change::Message(_) | Change::Unreadable(_), _) => Err(EventProblem::NotTaken),
        }
    }
}

#[cfg(test)]
mod tests;
