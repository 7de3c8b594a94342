//! The faults that processors notice beside their results. A processor only collects them, and its caller reports them.

use tailpost_core::report::{Diagnosis, diagnosis};

use super::validate::{KeyConflicts, SequenceFaults};
use super::{AnyProcessor, ProcessorChain, UnknownColumn};

#[derive(Debug)]
pub enum Notice {
    SequenceFaults(SequenceFaults),
    KeyConflicts(KeyConflicts),
    /// The configured columns that their tables lack or have in another type, with the effect in words. The list may
    /// be empty.
    UnknownColumns(Diagnosis, Vec<UnknownColumn>),
    /// This outbox gave one id to two events.
    DuplicateIds(String),
    /// This outbox gave its first null value, and the pipeline file does not ask for tombstones.
    NullValue(String),
}

impl ProcessorChain {
    /// Passes on the notices since the last call, each with the id of its processor or with `sink`.
    pub fn drain_notices(&mut self, mut report: impl FnMut(&str, Notice)) {
        for processor in &mut self.processors {
            processor.drain_notices(&mut report);
        }
        let effect = "a key template of the sink never finds a value: the table has no column of that name";
        report(
            "sink",
            Notice::UnknownColumns(effect.into(), self.tables.take_unknown_columns()),
        );
    }

    /// The fields whose values have broken the JSON of the sink's `payload_template` since the last call.
    pub fn take_misquoted_field_names(&mut self) -> Vec<String> {
        let fields = self.processors.iter_mut().flat_map(|processor| match processor {
            AnyProcessor::Outbox(outbox) => outbox.take_misquoted_fields(),
            _ => Vec::new(),
        });
        fields.map(|field| field.path).collect()
    }

    /// Drains the notices of a dry run, which reports only [`Notice::UnknownColumns`].
    pub fn take_unknown_columns(&mut self) -> impl Iterator<Item = (String, Diagnosis, Vec<UnknownColumn>)> {
        let mut found = Vec::new();
        self.drain_notices(|id, notice| {
            if let Notice::UnknownColumns(effect, columns) = notice {
                found.push((id.to_owned(), effect, columns));
            }
        });
        found.into_iter()
    }
}

impl AnyProcessor {
    fn drain_notices(&mut self, report: &mut impl FnMut(&str, Notice)) {
        match self {
            Self::Mask(mask) => {
                let effect = "a mask rule has no effect: the table has no such column";
                let columns = mask.take_unknown_columns();
                report(&mask.id, Notice::UnknownColumns(effect.into(), columns));
            }
            Self::Filter(filter) => {
                let effect = "a filter condition never finds a value: the table has no column of that name";
                let columns = filter.take_unknown_columns();
                report(&filter.id, Notice::UnknownColumns(effect.into(), columns));
            }
            Self::Outbox(outbox) => {
                let effect = diagnosis!(
                    "an event lacks the field for its key, so its record has no key and is not ordered per aggregate"
                )
                .with_remedy("name the field in `columns.aggregate_id` or `key` of the outbox processor");
                let columns = outbox.take_missing_key_fields();
                report(&outbox.id, Notice::UnknownColumns(effect, columns));
                let effect = diagnosis!(
                    "`payload_template` gives broken JSON, because this field is a text without quotes or a document \
                     in quotes"
                )
                .with_remedy("write it as `${json:FIELD}`, without quotes");
                let columns = outbox.take_misquoted_fields();
                report(&outbox.id, Notice::UnknownColumns(effect, columns));
                let effect =
                    diagnosis!("a message is not valid JSON, so it is sent whole, without its key, type and id")
                        .with_remedy(
                            "fix the application. In PostgreSQL, a cast of the message to `json` refuses such a \
                             message",
                        );
                let columns = outbox.broken_messages.take_unreported();
                report(&outbox.id, Notice::UnknownColumns(effect, columns));
                for name in outbox.take_outboxes_with_duplicate_ids() {
                    report(&outbox.id, Notice::DuplicateIds(name));
                }
                for name in outbox.take_outboxes_with_null_values() {
                    report(&outbox.id, Notice::NullValue(name));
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
