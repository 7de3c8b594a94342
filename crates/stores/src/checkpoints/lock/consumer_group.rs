//! The lock in Kafka: the instances form a consumer group, and the holder is the one with the checkpoints' partition.

use std::time::Duration;

use rdkafka::ClientContext;
use rdkafka::consumer::{BaseConsumer, Consumer, ConsumerContext, Rebalance};
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use tailpost_clients::kafka::admin::KafkaAdmin;
use tailpost_clients::kafka::checkpoint_topic::ensure_checkpoint_topic;
use tailpost_clients::kafka::consumer::{QuietTopicContext, create_consumer_with_context};
use tailpost_clients::kafka::remedies::explain_client_error;
use tailpost_config::{CheckpointTopic, KafkaConfig};
use tailpost_core::delivery::DeliveryError;
use tailpost_core::report::diagnosis;
use tailpost_state::{LOCK_IDLE_TIMEOUT, LockState, LockStateSender};
use tokio_util::sync::CancellationToken;

use crate::checkpoints::kafka::PARTITION;

const POLL_TIMEOUT: Duration = Duration::from_millis(100);

struct LockContext(LockStateSender);

impl ClientContext for LockContext {
    fn error(&self, error: KafkaError, reason: &str) {
        QuietTopicContext.error(error, reason);
    }
}

impl ConsumerContext for LockContext {
    fn post_rebalance(&self, consumer: &BaseConsumer<Self>, rebalance: &Rebalance<'_>) {
        // A partition is also revoked while no broker answers. Only an assignment shows who has it.
        if let (Rebalance::Assign(_), Ok(assigned)) = (rebalance, consumer.assignment()) {
            let is_own = assigned.elements().iter().any(|own| own.partition() == PARTITION);
            let _ = consumer.pause(&assigned);
            self.0
                .send_replace(Some(if is_own { LockState::Own } else { LockState::Foreign }));
        }
    }
}

/// Blocks until `stop`.
pub(super) fn hold(
    kafka: &KafkaConfig,
    topic: &CheckpointTopic,
    pipeline: &str,
    state: &LockStateSender,
    stop: &CancellationToken,
) -> Result<(), DeliveryError> {
    let rejected = |error| DeliveryError::refused(explain_client_error(&error, kafka));
    ensure_checkpoint_topic(&KafkaAdmin::new(kafka).map_err(rejected)?, topic)?;
    let group = format!("tailpost-lock.{}.{pipeline}", topic.name);
    let settings = [
        ("group.id", &*group),
        ("group.protocol", "classic"),
        // With this strategy, a new member takes nothing from the holder.
        ("partition.assignment.strategy", "cooperative-sticky"),
        ("session.timeout.ms", &LOCK_IDLE_TIMEOUT.as_millis().to_string()),
        ("heartbeat.interval.ms", "500"),
        ("auto.offset.reset", "latest"),
    ];
    let consumer = create_consumer_with_context(kafka, &settings, LockContext(state.clone()));
    let consumer = consumer.map_err(DeliveryError::refused)?;
    consumer.subscribe(&[&topic.name]).map_err(rejected)?;
    while !stop.is_cancelled() {
        let code = consumer
            .poll(POLL_TIMEOUT)
            .and_then(|polled| polled.err()?.rdkafka_error_code());
        let remedy = match code {
            Some(RDKafkaErrorCode::GroupAuthorizationFailed) => "allow the user READ on that group",
            Some(RDKafkaErrorCode::TopicAuthorizationFailed) => "allow the user READ on the checkpoint's topic",
            Some(RDKafkaErrorCode::InvalidSessionTimeout) => {
                "set the brokers' group.min.session.timeout.ms to 10000 or less"
            }
            _ => continue,
        };
        return Err(DeliveryError::refused(
            diagnosis!("Kafka does not let tailpost join the consumer group `{group}`").with_remedy(remedy),
        ));
    }
    Ok(())
}
