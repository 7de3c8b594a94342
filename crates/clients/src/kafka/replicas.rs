//! Finds a partition that accepts no records because too few of its replicas are in sync. Both `tailpost check` and a
//! running sink use this module.
//!
//! librdkafka retries such a refusal silently, so the cause is read from the cluster's metadata.

use rdkafka::metadata::{Metadata, MetadataTopic};
use tailpost_core::report::plural::count_of;
use tailpost_core::report::{Diagnosis, diagnosis};

use super::admin::KafkaAdmin;
use super::provider::KafkaProvider;
use super::settings::{SettingsResource, fetch_settings};

/// The state of one partition.
#[derive(Debug, Clone, Copy)]
struct ReplicaCount {
    partition: i32,
    has_leader: bool,
    in_sync: usize,
    assigned: usize,
}

/// A partition that has too few in-sync replicas to accept records, certainly or possibly.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicaShortage {
    /// The message for the operator, with cause and remedy.
    pub text: Diagnosis,
    /// False if the broker may take records all the same.
    pub is_certain: bool,
}

/// Finds a lack of in-sync replicas in the topics that `is_used` selects. A certain finding wins over a possible one.
/// This call blocks.
pub fn find_replica_shortage(
    admin: &KafkaAdmin,
    metadata: &Metadata,
    is_used: impl Fn(&str) -> bool,
) -> Option<ReplicaShortage> {
    let mut possible = None;
    for topic in metadata.topics().iter().filter(|topic| is_used(topic.name())) {
        match fetch_topic_replica_shortage(admin, metadata, topic) {
            Some(found) if found.is_certain => return Some(found),
            found => possible = possible.or(found),
        }
    }
    possible
}

/// Explains why writes to this topic are slow, if its replicas are the cause. This call blocks.
pub fn explain_replica_shortage(admin: &KafkaAdmin, topic: &str) -> Option<Diagnosis> {
    let metadata = admin.fetch_metadata(None).ok()?;
    find_replica_shortage(admin, &metadata, |name| name == topic).map(|shortage| shortage.text)
}

/// Whether a replica of the topic is out of sync. Needs no request.
pub fn has_under_replicated_partition(topic: &MetadataTopic) -> bool {
    replica_counts(topic).any(|count| !count.has_leader || count.in_sync < count.assigned)
}

fn fetch_topic_replica_shortage(
    admin: &KafkaAdmin,
    metadata: &Metadata,
    topic: &MetadataTopic,
) -> Option<ReplicaShortage> {
    let broker = metadata.brokers().first()?.id();
    let settings = fetch_settings(admin, SettingsResource::Topic(topic.name()), broker).unwrap_or_default();
    let worst = replica_counts(topic).min_by_key(|count| (count.has_leader, count.in_sync, count.partition))?;
    partition_replica_shortage(
        topic.name(),
        worst,
        settings.numeric_value("min.insync.replicas"),
        admin.provider(),
    )
}

fn replica_counts(topic: &MetadataTopic) -> impl Iterator<Item = ReplicaCount> {
    topic.partitions().iter().map(|partition| ReplicaCount {
        partition: partition.id(),
        has_leader: partition.leader() >= 0,
        in_sync: partition.isr().len(),
        assigned: partition.replicas().len(),
    })
}

/// Decides whether a partition has too few in-sync replicas. `required` is the topic's `min.insync.replicas`; `None` if
/// it cannot be read.
fn partition_replica_shortage(
    topic: &str,
    count: ReplicaCount,
    required: Option<usize>,
    service: KafkaProvider,
) -> Option<ReplicaShortage> {
    let ReplicaCount { in_sync, assigned, .. } = count;
    let (found, remedy) = (
        format!(
            "{in_sync} of {replicas} in sync",
            replicas = count_of(assigned, "replicas")
        ),
        service.replica_shortage_remedy(),
    );
    let (state, is_certain) = match required {
        _ if !count.has_leader => (
            diagnosis!("no leader").with_remedy("start a broker that has a replica of this partition"),
            true,
        ),
        Some(required) if in_sync < required.min(assigned) => (
            diagnosis!("{found}, expected {required} (min.insync.replicas)").with_remedy(remedy),
            true,
        ),
        // A managed Kafka service may hide its replicas.
        _ if assigned == 0 => return None,
        // Not certain: newer brokers never require more in-sync replicas than the partition has replicas.
        Some(required) if in_sync < required => (
            diagnosis!("{found}, and older brokers require {required} (min.insync.replicas)")
                .with_remedy("add replicas, or lower min.insync.replicas of the topic"),
            false,
        ),
        // The minimum is unknown. Two in-sync replicas satisfy all usual values of `min.insync.replicas`.
        None if in_sync < assigned.min(2) => (
            diagnosis!("{found}, which may be fewer than the topic's min.insync.replicas").with_remedy(remedy),
            false,
        ),
        Some(_) | None => return None,
    };
    let text = diagnosis!("partition {} of topic `{topic}` has {state}", count.partition);
    Some(ReplicaShortage { text, is_certain })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn count(in_sync: usize, assigned: usize) -> ReplicaCount {
        ReplicaCount {
            partition: 4,
            has_leader: in_sync > 0,
            in_sync,
            assigned,
        }
    }

    #[test]
    fn a_replica_shortage_is_certain_only_if_every_broker_would_refuse_writes() {
        for (in_sync, assigned, required, expected) in [
            (3, 3, Some(2), None),
            (2, 3, Some(2), None),
            (1, 3, Some(1), None),
            (1, 3, Some(2), Some(true)),
            (1, 2, Some(3), Some(true)),
            (0, 3, None, Some(true)),
            (1, 1, Some(2), Some(false)),
            (1, 3, None, Some(false)),
            (2, 3, None, None),
            (1, 1, None, None),
        ] {
            let found = partition_replica_shortage("t", count(in_sync, assigned), required, KafkaProvider::SelfManaged);
            assert_eq!(
                found.map(|found| found.is_certain),
                expected,
                "{in_sync} of {assigned}, {required:?}"
            );
        }
    }

    #[test]
    fn a_partition_with_a_leader_and_no_listed_replicas_has_no_replica_shortage() {
        let count = ReplicaCount {
            has_leader: true,
            ..count(0, 0)
        };
        assert_eq!(
            partition_replica_shortage("t", count, Some(1), KafkaProvider::EventHubs),
            None
        );
    }

    #[test]
    fn a_replica_shortage_message_names_the_partition_the_counts_and_the_remedy() {
        let text = partition_replica_shortage("orders", count(1, 3), Some(2), KafkaProvider::Msk)
            .unwrap()
            .text;
        let cause =
            "partition 4 of topic `orders` has 1 of 3 replicas in sync, expected 2 (min.insync.replicas). Remedy: ";
        assert!(
            text.line().starts_with(cause) && text.line().ends_with("in the MSK configuration"),
            "{text:?}"
        );
    }
}
