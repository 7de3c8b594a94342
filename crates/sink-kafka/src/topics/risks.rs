//! The settings under which Kafka acknowledges a record and may then drop it, or refuses one that seems to fit.

use tailpost_clients::kafka::metadata::TopicPartitions;
use tailpost_clients::kafka::settings::KafkaSettings;
use tailpost_core::report::diagnosis;
use tailpost_core::report::finding::Finding;

const DAY_MS: u64 = 24 * 60 * 60 * 1000;

pub(crate) fn check_risky_topic_settings(name: &str, shape: TopicPartitions, settings: &KafkaSettings) -> Vec<Finding> {
    // Without a limit, these settings are -1.
    let limit = |name| settings.numeric_value::<u64>(name);
    let forgets_soon = limit("retention.bytes").is_some() || limit("retention.ms").is_some_and(|ms| ms < DAY_MS);
    let risks = [
        (
            limit("segment.bytes").is_some_and(|segment| Some(segment) < limit("max.message.bytes")),
            diagnosis!("segment.bytes lowers the limit of max.message.bytes").with_remedy("raise segment.bytes"),
        ),
        (
            forgets_soon && settings.has_cleanup_policy("delete") == Some(true),
            diagnosis!("records are deleted by size or within a day, read or not")
                .with_remedy("keep retention.bytes and retention.ms above any backlog of a consumer"),
        ),
        (
            settings.text_value("unclean.leader.election.enable") == Some("true"),
            diagnosis!("a replica that lacks acknowledged records may become the leader")
                .with_remedy("set unclean.leader.election.enable=false"),
        ),
        (
            shape.is_replicated && settings.numeric_value("min.insync.replicas") == Some(1),
            diagnosis!("one replica may acknowledge a record alone, and lose it")
                .with_remedy("set min.insync.replicas=2, with three replicas"),
        ),
        (
            settings.has_cleanup_policy("compact") == Some(true),
            diagnosis!("compaction deletes all but the last event of each key, read or not")
                .with_remedy("set cleanup.policy=delete, unless each event has the whole state"),
        ),
    ];
    let present = risks.into_iter().filter(|(applies, _)| *applies);
    present
        .map(|(_, text)| Finding::warning(format!("topic {name}"), text))
        .collect()
}
