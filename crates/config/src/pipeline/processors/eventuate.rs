//! Keeps the paths into Eventuate's wrapper working: `payload.payload` means `payload`, and `payload.headers` means `headers`.

use crate::pipeline::{MaskConfig, MaskRule, ProcessorConfig, TableLayout};
use crate::syntax::path::EventPath;

const MEMBERS: [&str; 2] = ["payload", TableLayout::HEADERS];

/// Changes the filters and validations only if every outbox is Eventuate's. Masks get a second rule, because the event
/// itself may have such a member.
pub(crate) fn adapt_field_paths_to_eventuate(processors: &mut [ProcessorConfig]) {
    let outboxes = processors.iter().filter_map(ProcessorConfig::as_outbox);
    let are_eventuate: Vec<bool> = outboxes
        .map(|outbox| outbox.layout == Some(TableLayout::Eventuate))
        .collect();
    for processor in processors.iter_mut().filter(|_| are_eventuate.contains(&true)) {
        match processor {
            ProcessorConfig::Mask(mask) => add_rules_without_payload_prefix(mask),
            _ if are_eventuate.contains(&false) => {}
            ProcessorConfig::Filter(filter) => filter
                .conditions
                .iter_mut()
                .for_each(|condition| strip_leading_payload_segment(&mut condition.field)),
            ProcessorConfig::Validate(validate) => {
                let of_sequence = validate
                    .sequence
                    .iter_mut()
                    .flat_map(|rule| rule.per.iter_mut().chain([&mut rule.field]));
                let of_unique = validate.unique.iter_mut().flat_map(|rule| &mut rule.key);
                let own = [&mut validate.event_type, &mut validate.payload];
                validate
                    .require_fields
                    .iter_mut()
                    .chain(own)
                    .chain(of_sequence)
                    .chain(of_unique)
                    .for_each(strip_leading_payload_segment);
            }
            ProcessorConfig::Outbox(_) => {}
        }
    }
}

fn strip_leading_payload_segment(path: &mut Vec<String>) {
    if matches!(&path[..], [first, second, ..] if first == "payload" && MEMBERS.contains(&second.as_str())) {
        path.remove(0);
    }
}

fn add_rules_without_payload_prefix(mask: &mut MaskConfig) {
    for rule in mask.rules.clone() {
        let text = rule.path.to_string();
        let rest = text.strip_prefix("payload.").filter(|rest| {
            rest.split(['.', '['])
                .next()
                .is_some_and(|first| MEMBERS.contains(&first))
        });
        let path = rest.and_then(|rest| EventPath::parse(rest).ok());
        if let Some(path) = path.filter(|path| mask.rules.iter().all(|rule| rule.path != *path)) {
            mask.rules.push(MaskRule { path, ..rule });
        }
    }
}
