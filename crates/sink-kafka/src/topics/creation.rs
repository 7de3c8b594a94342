//! Creates a topic for events, and waits until a new topic takes records.

use std::time::{Duration, Instant};

use rdkafka::client::{Client, ClientContext};
use rdkafka::error::RDKafkaErrorCode;
use tailpost_clients::kafka::durable_topic::create_durable_topic;
use tailpost_clients::kafka::metadata::unavailable_error;
use tailpost_clients::kafka::native::creation::{TopicCreationError, TopicCreationMode, WantedTopic};
use tailpost_clients::kafka::native::describe::check_partition_leaders_ready;
use tailpost_config as config;
use tailpost_core::delivery::{DeliveryError, DeliveryErrorKind, RecordFault};
use tailpost_core::report::diagnosis;

/// How long to wait for a topic's partitions: `PROGRESS_TIMEOUT` after the last sign that they are being opened, and `OPENING_TIMEOUT` in
/// total.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(10);
const OPENING_TIMEOUT: Duration = Duration::from_secs(30);
const ONLINE_WAIT: Duration = Duration::from_millis(20);

/// Creates a topic for events or dead letters, unless it exists already. Returns `size_limit`, or `None` if the topic
/// did not get it, as when the cluster forbids it. A dead letter can be its event's only copy, so its topic
/// `keeps_for_ever`, unless the cluster forbids that too.
pub(crate) fn create_event_topic(
    client: &Client<impl ClientContext>,
    name: &str,
    wanted: config::CreateTopics,
    size_limit: Option<u64>,
    keeps_for_ever: bool,
    creation: TopicCreationMode,
) -> Result<Option<u64>, TopicCreationError> {
    let bytes = size_limit.map(|bytes| bytes.to_string());
    let setting = bytes.as_deref().map(|bytes| ("max.message.bytes", bytes));
    let retention = [
        ("cleanup.policy", "delete"),
        ("retention.ms", "-1"),
        ("retention.bytes", "-1"),
    ];
    let settings = Vec::from_iter(retention.into_iter().filter(|_| keeps_for_ever).chain(setting));
    let topic = WantedTopic {
        name,
        partitions: wanted.partitions,
        replication_factor: wanted.replication_factor,
        settings: &settings,
    };
    match create_durable_topic(client, topic, creation) {
        Err(error) if error.code == RDKafkaErrorCode::TopicAlreadyExists => Ok(None),
        Err(error) if error.is_policy_or_config_error() && size_limit.is_some() => {
            create_event_topic(client, name, wanted, None, keeps_for_ever, creation)
        }
        Err(error) if error.is_policy_or_config_error() && keeps_for_ever => {
            create_event_topic(client, name, wanted, None, false, creation)
        }
        created => created.map(|()| size_limit),
    }
}

pub(crate) fn topic_creation_error(name: &str, error: &TopicCreationError) -> DeliveryError {
    use RDKafkaErrorCode as Code;
    let text = diagnosis!("cannot create topic `{name}`: {error}");
    match error.code {
        Code::TopicAuthorizationFailed | Code::ClusterAuthorizationFailed => DeliveryError::new(
            DeliveryErrorKind::Refused,
            diagnosis!("{text}").with_remedy("allow the user to create it, or create it by hand"),
        ),
        Code::InvalidTopic => DeliveryError::new(
            DeliveryErrorKind::Record(RecordFault::UnknownTopic),
            format!(
                "the broker does not accept `{name}` as a new topic's name: it must differ from all others in more than `.` and `_`"
            ),
        ),
        code if error.is_policy_or_config_error() || code == Code::InvalidReplicationFactor => {
            unavailable_error(diagnosis!("{text}").with_remedy("change create_topics, or create it by hand"))
        }
        _ => unavailable_error(text),
    }
}

/// Waits for a limited time until each partition accepts writes.
///
/// Kafka names a leader before the leader has opened its partition. The leader could then refuse one batch and accept
/// the next, which ends the session: see `missing_offset_error`. The wait is limited so that an offline partition
/// does not block the others.
pub(super) fn wait_for_partitions_online(client: &Client<impl ClientContext>, topic: &str, partitions: usize) {
    let mut deadline = PartitionsOnlineDeadline::new(Instant::now());
    while let Some(left) = deadline.time_left(Instant::now()) {
        let Err(code) = check_partition_leaders_ready(client, topic, partitions, left) else {
            return;
        };
        tracing::debug!(topic, %code, "a partition is not ready for writes yet");
        deadline.extend_if_being_created(Instant::now(), is_partition_being_created(code));
        std::thread::sleep(ONLINE_WAIT);
    }
}

/// Whether the error code means that the leader has not opened the partition yet.
fn is_partition_being_created(code: RDKafkaErrorCode) -> bool {
    matches!(
        code,
        RDKafkaErrorCode::NotLeaderForPartition | RDKafkaErrorCode::UnknownTopicOrPartition
    )
}

/// The deadline for a topic's partitions to open. It is extended while the leaders answer, because opening many
/// partitions takes time.
struct PartitionsOnlineDeadline {
    until: Instant,
    at_most: Instant,
}

impl PartitionsOnlineDeadline {
    fn new(now: Instant) -> Self {
        Self {
            until: now + PROGRESS_TIMEOUT,
            at_most: now + OPENING_TIMEOUT,
        }
    }

    /// `None` once the deadline is reached.
    fn time_left(&self, now: Instant) -> Option<Duration> {
        (now < self.until).then(|| self.until - now)
    }

    fn extend_if_being_created(&mut self, now: Instant, is_being_made: bool) {
        if is_being_made {
            self.until = (now + PROGRESS_TIMEOUT).min(self.at_most);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_partitions_get_a_longer_timeout_than_unavailable_partitions() {
        let begun = Instant::now();
        let after = |seconds| begun + Duration::from_secs(seconds);
        let gives_up_after = |is_being_made: bool| {
            let mut deadline = PartitionsOnlineDeadline::new(begun);
            (1..).find(|seconds| {
                deadline.extend_if_being_created(after(*seconds), is_being_made);
                deadline.time_left(after(*seconds)).is_none()
            })
        };
        assert_eq!(gives_up_after(false), Some(10));
        assert_eq!(gives_up_after(true), Some(30));
    }
}
