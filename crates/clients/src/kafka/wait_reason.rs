//! Why a sink waits for Kafka.

use std::time::Instant;

use tailpost_core::delivery::{DeliveryError, DeliveryErrorKind};
use tailpost_core::report::{Diagnosis, Failure, diagnosis};

use super::connection::server_timeout_message;
use super::metadata::unavailable_error;
use crate::kafka::brokers::BootstrapBrokers;

/// A reason to wait that the sink sees itself, without a diagnosis.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SinkWaitReason {
    NoAnswer,
    /// A transaction call is slow.
    SlowCall(Diagnosis),
    /// A topic cannot be used yet.
    Topic(Diagnosis),
}

/// The obstacle that the sink sees, and the cause that a diagnosis found behind it.
#[derive(Debug, Default)]
pub struct KafkaWaitReason {
    pub obstacle: Option<SinkWaitReason>,
    pub cause: Option<Diagnosis>,
    /// Until when a quota explains the brokers' silence.
    pub throttled_until: Option<Instant>,
    /// The text that the status shows. The same obstacle gets another text when a login's token expires.
    pub shown: Option<Diagnosis>,
}

impl KafkaWaitReason {
    /// A broker's answer ends only the wait for an answer. Another obstacle may have replaced that one meanwhile.
    pub fn note_answer(&mut self) {
        self.obstacle.take_if(|obstacle| *obstacle == SinkWaitReason::NoAnswer);
    }

    /// The line for the log and the status; `None` if the sink does not wait.
    pub fn status_message(&self, brokers: &BootstrapBrokers) -> Option<Diagnosis> {
        self.cause.clone().or_else(|| match self.obstacle.as_ref()? {
            SinkWaitReason::NoAnswer | SinkWaitReason::SlowCall(_) if self.throttled_until.is_some() => {
                Some(throttled_message(brokers))
            }
            SinkWaitReason::NoAnswer => Some(server_timeout_message(brokers)),
            SinkWaitReason::SlowCall(text) | SinkWaitReason::Topic(text) => Some(text.clone()),
        })
    }
}

pub fn throttled_message(brokers: &BootstrapBrokers) -> Diagnosis {
    diagnosis!("Kafka at {brokers} throttles this client, because it is over its quota")
        .with_remedy("raise producer_byte_rate or request_percentage for its user or client.id")
}

/// Why a request for information about the cluster or a topic failed.
#[derive(Debug, Clone, thiserror::Error, Failure)]
pub enum KafkaLookupError {
    #[error("{}", server_timeout_message(brokers).cause())]
    #[remedy("{}", server_timeout_message(brokers).remedy().unwrap_or_default())]
    NoAnswer { brokers: BootstrapBrokers },
    #[error(transparent)]
    Answered(#[from] DeliveryError),
}

impl KafkaLookupError {
    pub fn no_answer(brokers: &BootstrapBrokers) -> Self {
        Self::NoAnswer {
            brokers: brokers.to_owned(),
        }
    }

    /// Converts a temporary error into an obstacle that the sink waits for.
    ///
    /// # Errors
    /// When the error is permanent, so that waiting would not help.
    pub fn into_wait_reason_if_transient(self) -> Result<SinkWaitReason, DeliveryError> {
        match self {
            Self::NoAnswer { .. } => Ok(SinkWaitReason::NoAnswer),
            Self::Answered(error) if error.kind == DeliveryErrorKind::Unavailable => {
                Ok(SinkWaitReason::Topic(error.text))
            }
            Self::Answered(error) => Err(error),
        }
    }
}

impl From<KafkaLookupError> for DeliveryError {
    fn from(error: KafkaLookupError) -> Self {
        match error {
            KafkaLookupError::NoAnswer { brokers } => unavailable_error(server_timeout_message(&brokers)),
            KafkaLookupError::Answered(error) => error,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_brokers_answer_ends_the_wait_for_an_answer_but_not_the_wait_for_a_topic() {
        let after_answer = |obstacle| {
            let mut waiting = KafkaWaitReason {
                obstacle: Some(obstacle),
                ..KafkaWaitReason::default()
            };
            waiting.note_answer();
            waiting.obstacle
        };
        let missing_topic = SinkWaitReason::Topic("topic `a` does not exist".into());
        assert_eq!(after_answer(SinkWaitReason::NoAnswer), None);
        assert_eq!(after_answer(missing_topic.clone()), Some(missing_topic));
    }
}
