//! Classifies Kafka's errors by their effect on a record, a topic or the pipeline.

use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use tailpost_clients::kafka::provider::KafkaProvider;
use tailpost_clients::kafka::remedies::{advice_for_rejection, explain_client_error};
use tailpost_clients::kafka::transaction::{TransactionError, TransactionErrorKind, is_fenced};
use tailpost_config as config;
use tailpost_core::delivery::{DeliveryError, DeliveryErrorKind, RecordFault};
use tailpost_core::report::diagnosis;
use tailpost_sink::KafkaSinkError;

/// The error for a producer that cannot be created. It omits the values of settings, which can be secrets.
pub(crate) fn producer_creation_error(error: &KafkaError, kafka: &config::KafkaConfig) -> KafkaSinkError {
    KafkaSinkError::Client {
        reason: explain_client_error(error, kafka),
    }
}

/// Classifies the error of a failed delivery, and adds a remedy.
pub(crate) fn delivery_error(error: &KafkaError, topic: &str, provider: KafkaProvider) -> DeliveryError {
    use RDKafkaErrorCode as Code;
    let code = error.rdkafka_error_code().unwrap_or(Code::Unknown);
    let (kind, remedy) = match code {
        Code::MessageSizeTooLarge | Code::InvalidMessageSize => (
            DeliveryErrorKind::Record(RecordFault::TooLarge),
            provider.message_size_limit_remedy(),
        ),
        Code::MessageBatchTooLarge => (
            DeliveryErrorKind::Record(RecordFault::TooLarge),
            "raise segment.bytes of the topic",
        ),
        Code::InvalidMessage | Code::InvalidRecord | Code::InvalidDifferentRecord => (
            DeliveryErrorKind::Record(RecordFault::Refused),
            "give the event a key if the topic is compacted, or else look for the reason in the broker's log",
        ),
        // No event is at fault: the next session gives the record the time of sending.
        Code::InvalidTimestamp => (
            DeliveryErrorKind::Unavailable,
            "none, because the record is sent again with the present time; if this lasts, check the clocks",
        ),
        Code::InvalidTopic => (
            DeliveryErrorKind::Record(RecordFault::UnknownTopic),
            "give the topic a name that the broker accepts",
        ),
        code if is_fenced(code) => (
            DeliveryErrorKind::Fenced,
            "if this repeats, look for another instance, or raise transaction.timeout.ms",
        ),
        Code::TopicAuthorizationFailed | Code::ClusterAuthorizationFailed => {
            (DeliveryErrorKind::Refused, provider.write_permission_remedy())
        }
        Code::UnknownTopic | Code::UnknownTopicOrPartition | Code::UnknownPartition => (
            DeliveryErrorKind::Unavailable,
            "none if the topic was deleted on purpose; the sink looks it up again",
        ),
        // Event Hubs answers so while it throttles.
        Code::PolicyViolation => (
            DeliveryErrorKind::Unavailable,
            "check the cluster's quotas and policies",
        ),
        _ => (
            DeliveryErrorKind::Unavailable,
            "if this lasts, check the brokers; the record is sent again",
        ),
    };
    DeliveryError::new(
        kind,
        diagnosis!("cannot deliver to topic `{topic}`: {code}").with_remedy(remedy),
    )
}

/// The error for a record that names a partition which its topic does not have.
pub(crate) fn unknown_partition_error(topic: &str) -> DeliveryError {
    DeliveryError::new(
        DeliveryErrorKind::Record(RecordFault::Refused),
        diagnosis!("cannot deliver to topic `{topic}`: the partition that the event names does not exist")
            .with_remedy("add partitions to the topic, or remove `columns.partition` from the outbox processor"),
    )
}

/// The error for a record without a key whose topic is compacted.
pub(crate) fn missing_key_error(topic: &str) -> DeliveryError {
    DeliveryError::new(
        DeliveryErrorKind::Record(RecordFault::Refused),
        diagnosis!("cannot deliver to topic `{topic}`: the record has no key, and a compacted topic needs one")
            .with_remedy("give each event an aggregate id or a `key`, or set cleanup.policy=delete for the topic"),
    )
}

/// The error for a checkpoint record that was not delivered. It never blames the other records of the transaction.
pub(crate) fn checkpoint_delivery_error(error: &KafkaError, topic: &str, provider: KafkaProvider) -> DeliveryError {
    let DeliveryError { kind, text, .. } = delivery_error(error, topic, provider);
    let kind = match kind {
        DeliveryErrorKind::Record(_) => DeliveryErrorKind::Refused,
        other => other,
    };
    DeliveryError::new(kind, diagnosis!("cannot save the checkpoint: {text}"))
}

/// The error for a failed transaction call. `action` names the step that was tried.
pub(crate) fn transaction_error(
    error: TransactionError,
    action: &'static str,
    transactional_id: &str,
    provider: KafkaProvider,
) -> KafkaSinkError {
    let TransactionError { kind, code, reason } = error;
    if let Some(remedy) = advice_for_rejection(code, transactional_id, provider) {
        return KafkaSinkError::Refused {
            text: diagnosis!("cannot {action}: {reason}").with_remedy(remedy),
        };
    }
    match kind {
        TransactionErrorKind::Fenced => KafkaSinkError::Fenced {
            transactional_id: transactional_id.to_owned(),
            reason,
        },
        TransactionErrorKind::Fatal => KafkaSinkError::Fatal {
            reason: diagnosis!("cannot {action}: {reason}"),
        },
        // Use our own text: librdkafka's text for this error is advice for programmers.
        TransactionErrorKind::Unfinished => KafkaSinkError::Transaction {
            action,
            reason: diagnosis!("it took longer than transaction.timeout.ms ({code})"),
        },
        TransactionErrorKind::Abortable => KafkaSinkError::Transaction { action, reason },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_policy_violation_and_a_refused_timestamp_are_no_fault_of_the_record() {
        for code in [RDKafkaErrorCode::PolicyViolation, RDKafkaErrorCode::InvalidTimestamp] {
            let error = KafkaError::MessageProduction(code);
            let error = delivery_error(&error, "orders", KafkaProvider::from_addresses(""));
            assert_eq!(error.kind, DeliveryErrorKind::Unavailable);
        }
    }
}
