//! Extends a mask rule for `aggregate_id` to the places where a library keeps copies of the key.

use crate::pipeline::{MaskRule, ProcessorConfig, SourceConfig};
use crate::syntax::path::EventPath;

/// Changes nothing unless every table has a layout, because in other tables these paths mean other data.
pub(crate) fn mask_copies_of_key(processors: &mut [ProcessorConfig], source: &SourceConfig) {
    let outboxes = processors.iter().filter_map(ProcessorConfig::as_outbox);
    let layouts: Option<Vec<_>> = outboxes.map(|outbox| outbox.layout).collect();
    let layouts = layouts
        .filter(|_| !source.selects_non_outbox_tables())
        .unwrap_or_default();
    let copies = layouts.iter().flat_map(|layout| layout.copies_of_key());
    let copies = Vec::from_iter(copies.filter_map(|path| EventPath::parse(path).ok()));
    for processor in processors {
        let ProcessorConfig::Mask(mask) = processor else {
            continue;
        };
        let is_of_key = |rule: &&MaskRule| rule.path.steps().len() == 1 && rule.begins_at("aggregate_id");
        let Some(action) = mask.rules.iter().find(is_of_key).map(|rule| rule.action.clone()) else {
            continue;
        };
        for path in &copies {
            if !mask.rules.iter().any(|rule| rule.path.covers(path)) {
                mask.rules.push(MaskRule {
                    path: path.clone(),
                    action: action.clone(),
                    is_optional: true,
                });
            }
        }
    }
}
