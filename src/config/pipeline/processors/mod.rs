//! The key `spec.processors`: the list of processor types, and the key `id` that they share.

pub(super) mod eventuate;
mod filter;
mod library;
mod mask;
pub(super) mod order;
mod outbox;
mod validate;

use crate::config::key::{Choice, Key, KeyValue, TypeKey, ValueType, list, non_empty_text};
use crate::config::reader::{FileField, FileReader, Read};
use crate::config::syntax::pattern::OutboxPattern;
use order::Inspector;

pub use filter::{Comparison, Condition, Demand, Filter, KeptTables, Literal, Test};
pub use library::{TableLayout, find_column, is_same_column};
pub use mask::{Mask, MaskAction, MaskRule, MaskValue, OnMismatch};
pub use outbox::{
    Columns, EventIdField, HeaderNames, HeadersAs, Idempotency, IdempotencyKey, JsonAs, KeyAs, LeftOut, OnMissing,
    OnNull, OnUpdate, Outbox, PayloadAs, RetryColumns, TimestampColumn, TopicRule,
};
pub(in crate::config) use validate::load_schema_folder;
pub use validate::{
    OnFault, OnMissingSchema, Requirement, SchemaRegistry, SchemaStorage, Schemas, Sequence, Unique, Validate,
};

/// A step between source and sink that turns events into records, or filters, masks or validates them.
#[derive(Debug, Clone)]
pub enum Processor {
    Outbox(Box<Outbox>),
    Filter(Box<Filter>),
    Mask(Box<Mask>),
    Validate(Box<Validate>),
}

impl Processor {
    /// Returns the settings of an outbox processor, or `None` for any other processor type.
    pub fn as_outbox(&self) -> Option<&Outbox> {
        match self {
            Self::Outbox(outbox) => Some(outbox),
            Self::Filter(_) | Self::Mask(_) | Self::Validate(_) => None,
        }
    }
}

pub(super) fn processors_value() -> ValueType<Vec<Processor>> {
    let types = TypeKey {
        what: "processor type",
        meaning: "`outbox` turns outbox events into records. `filter` drops events. `mask` hides sensitive values. \
                  `validate` checks events.",
        choices: vec![
            Choice::new(
                &["outbox"],
                outbox::outbox_section().map(Box::new).map(Processor::Outbox),
            ),
            Choice::new(
                &["filter"],
                filter::filter_section().map(Box::new).map(Processor::Filter),
            ),
            Choice::new(&["mask"], mask::mask_section().map(Box::new).map(Processor::Mask)),
            Choice::new(
                &["validate"],
                validate::validate_processor_section()
                    .map(Box::new)
                    .map(Processor::Validate),
            ),
        ],
        unsupported: &["javascript", "flatten"],
        guess: |_| Some("outbox"),
    };
    list("list of mappings", types.into_mapping_value()).then(record_processor_order)
}

/// The key `id` of a processor.
pub(super) fn processor_id_key(default: &str) -> Key<String> {
    non_empty_text()
        .default(default)
        .meaning("The processor's name in metrics. Two processors must not set the same id.")
}

/// Rejects an id that another processor also sets. Processors with the default id share that id in metrics.
pub(super) fn check_processor_id_unique(reader: &mut FileReader<'_>, id: &mut KeyValue<String>) {
    if let (Ok(name), true) = (&id.value, id.is_set()) {
        let is_new = reader.facts.processor_ids.insert(name.clone());
        id.refuse_unless(
            is_new,
            reader,
            "another processor has this id: choose another id, or remove the key",
        );
    }
}

/// Notes outbox processors that no event can reach, and records which outbox processors precede each `mask` and
/// `validate` processor.
fn record_processor_order(
    reader: &mut FileReader<'_>,
    field: &FileField<'_>,
    processors: Vec<Processor>,
) -> Read<Vec<Processor>> {
    let mut takes_all: Option<usize> = None;
    let mut outboxes: Vec<(usize, Vec<OutboxPattern>)> = Vec::new();
    for (index, (item, processor)) in reader.read_list(field)?.into_iter().zip(&processors).enumerate() {
        let (kind, tables) = match processor {
            Processor::Mask(mask) => ("mask", &mask.tables),
            Processor::Validate(validate) => ("validate", &validate.tables),
            Processor::Filter(_) => continue,
            Processor::Outbox(outbox) => {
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
        reader.facts.inspectors.push(Inspector {
            at: item.at,
            kind,
            tables: tables.clone(),
            earlier: outboxes.clone(),
        });
    }
    Ok(processors)
}
