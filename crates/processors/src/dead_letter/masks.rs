//! Ensures that each mask rule is applied exactly once to an event that is dead-lettered and replayed.
//!
//! A dead letter holds the masked event, and lists the rules that it has been through. A replay leaves those rules out and applies
//! all others, also new ones. A rule is known by its action and path, so it may move within the file.
//!
//! No rule can be applied to a finished record. So its dead letter lists the file's rules, and a replay refuses it for any other.

use serde::{Deserialize, Serialize};
use tailpost_config::pipeline::{MaskAction, MaskConfig, MaskRule, ProcessorConfig};
use tailpost_config::syntax::path::PathStep;
use tailpost_core::dead_letter::{StoredDeadLetter, dead_letter_headers::CONTEXT};
use tailpost_core::event::ChangeEvent;

use crate::ProcessError;
use crate::inspected_change::InspectedChange;

/// A pipeline's masks, each with its number among the processors.
#[derive(Debug, Default)]
pub(super) struct AppliedMasks(Vec<(usize, MaskConfig)>);

impl AppliedMasks {
    pub(super) fn new(processors: &[ProcessorConfig]) -> Self {
        let masks = processors
            .iter()
            .enumerate()
            .filter_map(|(at, processor)| match processor {
                ProcessorConfig::Mask(mask) => Some((at, MaskConfig::clone(mask))),
                _ => None,
            });
        Self(masks.collect())
    }

    /// The rules that the event went through before it was refused, and those that only its fully masked copy went through.
    pub(super) fn split_rules_at_refusal(&self, error: &ProcessError) -> (Vec<String>, Vec<String>) {
        let progress = &*error.progress;
        let (mut earlier, mut later) = (Vec::new(), Vec::new());
        for (at, mask) in self.0.iter().filter(|(_, mask)| mask_applies_to(mask, &error.change)) {
            let has_failed =
                |rule: &MaskRule| progress.next_processor == Some(at + 1) && progress.failed_paths.contains(&rule.path);
            let names = if progress.next_processor.is_some_and(|next| next <= *at) {
                &mut later
            } else {
                &mut earlier
            };
            names.extend(mask.rules.iter().filter(|rule| !has_failed(rule)).map(rule_name));
        }
        (earlier, later)
    }

    /// All rules that apply to the event.
    pub(super) fn rules_for_event<'a>(&'a self, event: &'a ChangeEvent) -> impl Iterator<Item = &'a MaskRule> {
        let masks = self.0.iter().filter(|(_, mask)| mask_applies_to(mask, event));
        masks.flat_map(|(_, mask)| &mask.rules)
    }

    /// The context for the dead letter of a record; `None` if there is no mask.
    pub(super) fn record_context(&self) -> Option<Vec<u8>> {
        let masks = self.rule_names_with_tables();
        serde_json::to_vec(&RecordContext { masks })
            .ok()
            .filter(|_| !self.0.is_empty())
    }

    /// A record does not tell its table, so a rule for other tables counts as another rule.
    fn rule_names_with_tables(&self) -> Vec<String> {
        let mut names = Vec::new();
        for (_, mask) in &self.0 {
            for name in mask.rules.iter().map(rule_name) {
                names.extend(mask.tables.iter().map(|table| format!("{name} in {table}")));
                names.extend(mask.tables.is_empty().then_some(name));
            }
        }
        names
    }
}

/// The header `tailpost-dlq-context` of a record's dead letter. The JSON is stored.
#[derive(Default, Serialize, Deserialize)]
struct RecordContext {
    /// The mask rules of the pipeline file that made the record.
    masks: Vec<String>,
}

/// Names a mask rule that the record in this dead letter is not known to have been through; `None` if there is none.
pub fn find_mask_rule_missing_in_record(letter: &StoredDeadLetter, processors: &[ProcessorConfig]) -> Option<String> {
    let context = letter
        .annotation_text(CONTEXT)
        .and_then(|text| serde_json::from_str(text).ok());
    let RecordContext { masks } = context.unwrap_or_default();
    let mut rules = AppliedMasks::new(processors).rule_names_with_tables().into_iter();
    rules.find(|rule| !masks.contains(rule))
}

/// The rules that a dead letter's value has been through, in their order.
pub(super) struct RulesApplied {
    pub(super) names: Vec<String>,
    /// This many of the last rules ran only after the event was refused.
    pub(super) after_refusal: usize,
}

/// Takes the `applied` rules out of the processors.
///
/// Filters and validations that the event has passed go too if they are in front of such a rule, because they are written for
/// unmasked values.
pub(super) fn remove_applied_rules(processors: &mut Vec<ProcessorConfig>, event: &ChangeEvent, applied: RulesApplied) {
    let before_refusal = applied.names.len().saturating_sub(applied.after_refusal);
    let mut applied = Vec::from_iter(applied.names.into_iter().enumerate());
    let mut passed = 0;
    for (at, processor) in processors.iter_mut().enumerate() {
        let ProcessorConfig::Mask(mask) = processor else {
            continue;
        };
        if !mask_applies_to(mask, event) {
            continue;
        }
        mask.rules.retain(|rule| {
            let name = rule_name(rule);
            let Some(found) = applied.iter().position(|(_, applied)| *applied == name) else {
                return true;
            };
            // Two masks can have the same rule, and each counts.
            if applied.remove(found).0 < before_refusal {
                passed = at;
            }
            false
        });
    }
    let mut at = 0;
    processors.retain(|processor| {
        at += 1;
        match processor {
            ProcessorConfig::Mask(mask) => !mask.rules.is_empty(),
            ProcessorConfig::Outbox(_) => true,
            ProcessorConfig::Filter(_) | ProcessorConfig::Validate(_) => at > passed,
        }
    });
}

/// Whether applying the rule twice gives the same as applying it once.
pub(super) fn is_idempotent(rule: &MaskRule) -> bool {
    match rule.action {
        MaskAction::Hash(_) => false,
        // The next item moves into the place of a removed one.
        MaskAction::Remove => !matches!(rule.path.steps().last(), Some(PathStep::Item(_))),
        MaskAction::Replace(_) | MaskAction::Round(_) => true,
    }
}

pub(super) fn rule_name(MaskRule { path, action, .. }: &MaskRule) -> String {
    match action {
        MaskAction::Remove => format!("remove {path}"),
        MaskAction::Replace(_) => format!("replace {path}"),
        MaskAction::Hash(_) => format!("hash {path}"),
        MaskAction::Round(digits) => format!("round {digits} {path}"),
    }
}

fn mask_applies_to(mask: &MaskConfig, event: &ChangeEvent) -> bool {
    InspectedChange::from_event(event)
        .is_some_and(|subject| mask.tables.is_empty() || subject.table_or_prefix_matches_any(&mask.tables))
}
