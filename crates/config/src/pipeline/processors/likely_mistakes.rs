//! Finds valid settings whose effect is probably not what the file's author expects.

use tailpost_core::report::{Diagnosis, diagnosis};

use crate::pipeline::{KeyRule, OutboxConfig, ProcessorConfig, SourceConfig, TopicRule};

pub(in crate::pipeline) fn describe_likely_mistake(
    processor: &ProcessorConfig,
    source: &SourceConfig,
    has_sink_topic: bool,
) -> Option<Diagnosis> {
    match processor {
        ProcessorConfig::Filter(filter) if !filter.outboxes && !source.selects_non_outbox_tables() => Some(
            diagnosis!(
                "processor `{}` has no effect, because the source selects only outboxes",
                filter.id
            )
            .with_remedy("add `outboxes: true`"),
        ),
        _ => describe_renamed_template_field(processor.as_outbox()?, has_sink_topic),
    }
}

/// Earlier versions found no such field, and published the event without its key or to the default topic.
fn describe_renamed_template_field(outbox: &OutboxConfig, has_sink_topic: bool) -> Option<Diagnosis> {
    let topic = outbox
        .topic
        .as_ref()
        .filter(|_| has_sink_topic || outbox.default_topic.is_some())
        .and_then(TopicRule::template);
    let key = outbox.key.as_ref().and_then(KeyRule::template);
    [("topic", topic), ("key", key)]
        .into_iter()
        .find_map(|(setting, template)| {
            let mut names = template?.fields().filter_map(<[String]>::first);
            let (standard, column) = names.find_map(|name| {
                outbox
                    .columns
                    .standard_to_custom_names()
                    .find(|(standard, _)| standard == name)
            })?;
            Some(
                diagnosis!(
                    "`${{{standard}}}` in `{setting}` reads `{column}`. Older versions of tailpost did not, so an \
                     upgrade can change the records' {setting}"
                )
                .with_remedy(format!("if that is right, write `${{{column}}}`")),
            )
        })
}
