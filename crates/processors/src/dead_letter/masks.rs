//! Ensures that each mask rule is applied exactly once to an event that is dead-lettered and replayed.
//!
//! A dead letter holds the masked event, and lists the rules that it has been through. A replay leaves those rules out and applies
//! all others, also new ones. A rule is known by its action and path, so it may move within the file.

use tailpost_config::pipeline::{MaskAction, MaskConfig, MaskRule, ProcessorConfig};
use tailpost_config::syntax::path::PathStep;
use tailpost_core::event::{Change, ChangeEvent};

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

    /// The rules that the event went through before it failed. `None` if a mask failed so that no replay can finish its work.
    pub(super) fn rules_applied_before_error(&self, error: &ProcessError) -> Option<Vec<String>> {
        let (event, progress) = (&*error.change, &*error.progress);
        let has_two_rows = matches!(&event.change, Change::Row(row) if row.before.is_some() && row.after.is_some());
        let mut applied = Vec::new();
        for (at, mask) in self.0.iter().filter(|(_, mask)| mask_applies_to(mask, event)) {
            if progress.processor.is_some_and(|failed| failed < *at) {
                break;
            }
            for rule in &mask.rules {
                let has_failed = progress.processor == Some(*at) && progress.mask.failed_paths.contains(&rule.path);
                let has_many_values = has_two_rows || rule.path.steps().contains(&PathStep::EveryItem);
                if !has_failed {
                    applied.push(rule_name(rule));
                } else if has_many_values && progress.mask.has_changed && !is_idempotent(rule) {
                    return None;
                }
            }
        }
        (!progress.mask.has_removed_value).then_some(applied)
    }

    /// All rules that apply to the event.
    pub(super) fn rules_for_event<'a>(&'a self, event: &'a ChangeEvent) -> impl Iterator<Item = &'a MaskRule> {
        let masks = self.0.iter().filter(|(_, mask)| mask_applies_to(mask, event));
        masks.flat_map(|(_, mask)| &mask.rules)
    }
}

/// Takes the `applied` rules out of the processors.
///
/// Filters and validations in front of such a rule go too: the event has passed them, and they are written for unmasked values.
pub(super) fn remove_applied_rules(
    processors: &mut Vec<ProcessorConfig>,
    event: &ChangeEvent,
    mut applied: Vec<String>,
) {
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
            let Some(found) = applied.iter().position(|applied| *applied == name) else {
                return true;
            };
            // Two masks can have the same rule, and each counts.
            applied.swap_remove(found);
            passed = at;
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

pub(super) fn rule_name(MaskRule { path, action }: &MaskRule) -> String {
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
