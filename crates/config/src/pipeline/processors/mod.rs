//! The key `spec.processors`: the list of processor types, and the key `id` that they share.

pub(super) mod eventuate;
mod filter;
pub(super) mod key_copies;
pub(super) mod likely_mistakes;
mod mask;
pub(super) mod order;
mod outbox;
mod table_layout;
mod validate;

pub use filter::{Comparison, FieldTest, FilterCondition, FilterConfig, FilterLiteral, KeptTables, MatchMode};
pub use mask::{MaskAction, MaskConfig, MaskRule, MaskValue, OnMismatch, find_masked_column};
use order::InspectingProcessor;
pub use outbox::{
    AdditionalHeader, BinaryMode, ConnectSchemaSource, DebeziumCloudEvent, DebeziumFormats, DecimalMode, DueField,
    EventIdField, FieldForm, FieldNames, FieldSource, HeaderEncoding, HeaderNames, HeadersSource, IdempotencyConfig,
    IdempotencyKey, IntervalMode, JsonFieldEncoding, KeyEncoding, KeyRule, OmittedMembers, OnMissing, OnNull, OnUpdate,
    OutboxColumns, OutboxConfig, PayloadEncoding, RetryColumns, TimeMode, TimestampColumn, TopicRule,
};
pub use table_layout::{TableLayout, column_names_match_loosely, find_column};
pub use validate::{
    BrokenRuleAction, OnMissingSchema, PayloadRequirement, RegistrySubjects, SchemaStorage, SchemasConfig,
    SequenceConfig, UniqueConfig, ValidateConfig,
};

use crate::key::{ConfigKey, ConfigValueParser, KeyValue, TypeTagKey, TypeTagVariant, list, non_empty_text};
use crate::reader::{ConfigField, ConfigReader, ReadResult};
use crate::syntax::pattern::OutboxPattern;

/// A step between source and sink that turns events into records, or filters, masks or validates them.
#[derive(Debug, Clone)]
pub enum ProcessorConfig {
    Outbox(Box<OutboxConfig>),
    Filter(Box<FilterConfig>),
    Mask(Box<MaskConfig>),
    Validate(Box<ValidateConfig>),
}

impl ProcessorConfig {
    /// Returns the settings of an outbox processor, or `None` for any other processor type.
    pub fn as_outbox(&self) -> Option<&OutboxConfig> {
        match self {
            Self::Outbox(outbox) => Some(outbox),
            Self::Filter(_) | Self::Mask(_) | Self::Validate(_) => None,
        }
    }

    pub fn as_mask(&self) -> Option<&MaskConfig> {
        match self {
            Self::Mask(mask) => Some(mask),
            Self::Filter(_) | Self::Outbox(_) | Self::Validate(_) => None,
        }
    }
}

pub(super) fn processors_parser() -> ConfigValueParser<Vec<ProcessorConfig>> {
    let types = TypeTagKey {
        what: "processor type",
        meaning: "The kind of processor.",
        choices: vec![
            TypeTagVariant::new(
                &["outbox"],
                outbox::outbox_section().map(Box::new).map(ProcessorConfig::Outbox),
            ),
            TypeTagVariant::new(
                &["filter"],
                filter::filter_section().map(Box::new).map(ProcessorConfig::Filter),
            ),
            TypeTagVariant::new(&["mask"], mask::mask_section().map(Box::new).map(ProcessorConfig::Mask)),
            TypeTagVariant::new(
                &["validate"],
                validate::validator_section()
                    .map(Box::new)
                    .map(ProcessorConfig::Validate),
            ),
        ],
        unsupported: &["javascript", "flatten"],
        guess: |_| Some("outbox"),
    };
    list("list of mappings", types.into_mapping_parser()).and_then(warn_of_unreachable_and_remember_order)
}

/// The key `id` of a processor.
pub(super) fn define_processor_id_key(default: &str) -> ConfigKey<String> {
    non_empty_text()
        .with_default(default)
        .with_description("The processor's unique name in metrics.")
}

/// Rejects an id that another processor also sets. Processors with the default id share that id in metrics.
pub(super) fn check_processor_id_unique(reader: &mut ConfigReader<'_>, id: &mut KeyValue<String>) {
    if let (Ok(name), true) = (&id.value, id.is_set()) {
        let is_unique = reader.facts.processor_ids.insert(name.clone());
        id.reject_if_set_but_not_allowed(
            is_unique,
            reader,
            "another processor has this id: choose another id, or remove the key",
        );
    }
}

/// Notes outbox processors that no event can reach, and records which outbox processors precede each other
/// processor.
fn warn_of_unreachable_and_remember_order(
    reader: &mut ConfigReader<'_>,
    field: &ConfigField<'_>,
    processors: Vec<ProcessorConfig>,
) -> ReadResult<Vec<ProcessorConfig>> {
    let mut takes_all: Option<usize> = None;
    let mut outboxes: Vec<(usize, Vec<OutboxPattern>)> = Vec::new();
    for (index, (item, processor)) in reader.read_list(field)?.into_iter().zip(&processors).enumerate() {
        let (kind, tables) = match processor {
            ProcessorConfig::Mask(mask) => ("mask", &mask.tables),
            ProcessorConfig::Validate(validate) => ("validate", &validate.tables),
            ProcessorConfig::Filter(filter) => ("filter", &filter.tables),
            ProcessorConfig::Outbox(outbox) => {
                if let Some(earlier) = takes_all {
                    reader.add_warning(
                        &item,
                        format!(
                            "no event reaches this processor: processors[{earlier}] takes the events of every outbox"
                        ),
                    );
                }
                if outbox.tables.iter().all(|pattern| pattern.as_str() == "*") {
                    takes_all = takes_all.or(Some(index));
                }
                outboxes.push((index, outbox.tables.clone()));
                continue;
            }
        };
        reader.facts.inspectors.push(InspectingProcessor {
            at: item.at,
            kind,
            tables: tables.clone(),
            earlier: outboxes.clone(),
        });
    }
    Ok(processors)
}
