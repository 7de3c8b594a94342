//! The faults that processors notice beside their results. A processor only collects them, and its caller reports them.

use tailpost_core::report::{Diagnosis, diagnosis};

use super::validate::{KeyConflicts, SequenceFaults};
use super::{AnyProcessor, ProcessorChain};

#[derive(Debug)]
pub enum Notice {
    SequenceFaults(SequenceFaults),
    KeyConflicts(KeyConflicts),
    /// The events of this outbox lack the field for their key, and the pipeline file has no `key`.
    NoKey {
        outbox: String,
        field: String,
    },
    /// This outbox gave one id to two events.
    DuplicateIds(String),
}

impl ProcessorChain {
    /// Passes on the notices since the last call, each with the id of its processor.
    pub fn drain_notices(&mut self, mut report: impl FnMut(&str, Notice)) {
        for processor in &mut self.processors {
            processor.drain_notices(&mut report);
        }
    }
}

impl Notice {
    pub fn describe_missing_key(field: &str) -> Diagnosis {
        diagnosis!("an event lacks `{field}` for its key, so its record has no key and is not ordered per aggregate")
            .with_remedy("name the field in `columns.aggregate_id` or `key` of the outbox processor")
    }
}

impl AnyProcessor {
    fn drain_notices(&mut self, report: &mut impl FnMut(&str, Notice)) {
        match self {
            Self::Mask(_) | Self::Filter(_) => {}
            Self::Outbox(outbox) => {
                for (name, field) in outbox.take_outboxes_without_key() {
                    report(&outbox.id, Notice::NoKey { outbox: name, field });
                }
                for name in outbox.take_outboxes_with_duplicate_ids() {
                    report(&outbox.id, Notice::DuplicateIds(name));
                }
            }
            Self::Validate(validate) => {
                if let Some((id, rule)) = validate.sequence_rule_mut() {
                    let faults = rule.take_faults();
                    if !faults.counts.is_empty() {
                        report(id, Notice::SequenceFaults(faults));
                    }
                }
                if let Some((id, rule)) = validate.unique_rule_mut() {
                    let conflicts = rule.take_conflicts();
                    if conflicts.count > 0 {
                        report(id, Notice::KeyConflicts(conflicts));
                    }
                }
            }
        }
    }
}
