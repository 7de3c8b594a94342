//! Wraps the calls of librdkafka's transactional producer, and classifies their errors.
//!
//! The calls block while they wait for the brokers. A call that times out continues in the background, and repeating
//! the call returns its outcome. So a caller repeats a call until the outcome is known.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::producer::{Producer, ProducerContext};
use tailpost_core::report::{Diagnosis, Failure};

pub use super::native::calls::{commit_transaction, flush};

/// Timeout of a single call. Between calls, the caller checks whether it should give up.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(1);
/// Pause before repeating a call that returned at once.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// The error of a failed transaction call.
#[derive(Debug, Clone, thiserror::Error, Failure)]
#[error("{}", reason.cause())]
pub struct TransactionError {
    pub kind: TransactionErrorKind,
    pub code: RDKafkaErrorCode,
    /// The error text from librdkafka.
    pub reason: Diagnosis,
}

/// The effect of a failure on the transaction and the producer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TransactionErrorKind {
    /// The operation continues in the background. Repeat the call to learn its outcome.
    Unfinished,
    /// The transaction must be aborted, but the producer is still usable.
    Abortable,
    /// Another producer with the same transactional id has started, or the transaction timed out. The two cases look
    /// alike.
    Fenced,
    /// The producer cannot be used any more.
    Fatal,
}

impl TransactionErrorKind {
    pub(super) fn from_code_and_flags(
        code: RDKafkaErrorCode,
        is_fatal: bool,
        is_retriable: bool,
        requires_abort: bool,
    ) -> Self {
        if is_fenced(code) {
            Self::Fenced
        } else if is_fatal {
            Self::Fatal
        } else if requires_abort {
            Self::Abortable
        } else if is_retriable {
            Self::Unfinished
        } else {
            // The call was made in the wrong order, so the state of the transaction is unknown.
            Self::Fatal
        }
    }
}

/// Whether a code says that a newer producer has the transactional id, or that the transaction was too old.
pub fn is_fenced(code: RDKafkaErrorCode) -> bool {
    use RDKafkaErrorCode as Code;
    matches!(code, Code::Fenced | Code::ProducerFenced | Code::InvalidProducerEpoch)
}

impl From<KafkaError> for TransactionError {
    fn from(error: KafkaError) -> Self {
        match error {
            KafkaError::Transaction(error) => Self {
                kind: TransactionErrorKind::from_code_and_flags(
                    error.code(),
                    error.is_fatal(),
                    error.is_retriable(),
                    error.txn_requires_abort(),
                ),
                code: error.code(),
                reason: error.string().into(),
            },
            other => Self {
                kind: TransactionErrorKind::Fatal,
                code: other.rdkafka_error_code().unwrap_or(RDKafkaErrorCode::Unknown),
                reason: other.to_string().into(),
            },
        }
    }
}

/// Fences older producers with the same transactional id, and ends their open transactions. Call it once, before any
/// other call.
pub fn init<C: ProducerContext>(producer: &impl Producer<C>, timeout: Duration) -> Result<(), TransactionError> {
    Ok(producer.init_transactions(timeout)?)
}

/// Begins the next transaction. The brokers learn of it only with its first record.
pub fn begin<C: ProducerContext>(producer: &impl Producer<C>) -> Result<(), TransactionError> {
    Ok(producer.begin_transaction()?)
}

/// Aborts the transaction, after waiting for the records in flight.
pub fn abort<C: ProducerContext>(producer: &impl Producer<C>, timeout: Duration) -> Result<(), TransactionError> {
    Ok(producer.abort_transaction(timeout)?)
}

/// Repeats a call until its outcome is known, `is_over` is set or `time_limit` has elapsed. After each call that timed
/// out, `unfinished` gets the error and the total time waited.
pub fn retry_until_outcome_known(
    is_over: &AtomicBool,
    time_limit: Option<Duration>,
    mut call: impl FnMut(Duration) -> Result<(), TransactionError>,
    mut unfinished: impl FnMut(&TransactionError, Duration),
) -> Result<(), TransactionError> {
    let begun = Instant::now();
    loop {
        let called = Instant::now();
        let error = match call(CALL_TIMEOUT) {
            Err(error) if error.kind == TransactionErrorKind::Unfinished => error,
            known => return known,
        };
        let waited = begun.elapsed();
        if is_over.load(Ordering::Relaxed) || time_limit.is_some_and(|time_limit| waited >= time_limit) {
            return Err(error);
        }
        unfinished(&error, waited);
        if called.elapsed() < RETRY_DELAY {
            sleep(RETRY_DELAY);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error(kind: TransactionErrorKind) -> TransactionError {
        TransactionError {
            kind,
            code: RDKafkaErrorCode::OperationTimedOut,
            reason: "timed out".into(),
        }
    }

    #[test]
    fn fencing_codes_override_error_flags_and_other_unflagged_errors_are_fatal() {
        use RDKafkaErrorCode as Code;

        use super::TransactionErrorKind as Kind;
        for code in [Code::Fenced, Code::ProducerFenced, Code::InvalidProducerEpoch] {
            assert_eq!(Kind::from_code_and_flags(code, true, false, false), Kind::Fenced);
            assert_eq!(Kind::from_code_and_flags(code, false, false, true), Kind::Fenced);
        }
        assert_eq!(
            Kind::from_code_and_flags(Code::OperationTimedOut, false, true, false),
            Kind::Unfinished
        );
        assert_eq!(
            Kind::from_code_and_flags(Code::MessageSizeTooLarge, false, true, true),
            Kind::Abortable
        );
        assert_eq!(
            Kind::from_code_and_flags(Code::ClusterAuthorizationFailed, true, false, false),
            Kind::Fatal
        );
        assert_eq!(Kind::from_code_and_flags(Code::State, false, false, false), Kind::Fatal);
    }

    #[test]
    fn an_unfinished_transaction_call_is_retried_until_it_gets_a_final_answer() {
        let mut answers = vec![
            Ok(()),
            Err(error(TransactionErrorKind::Unfinished)),
            Err(error(TransactionErrorKind::Unfinished)),
        ];
        let mut heard = 0;
        let known = retry_until_outcome_known(
            &AtomicBool::new(false),
            None,
            |_| answers.pop().expect("no call after the last answer"),
            |_, _| heard += 1,
        );
        assert!(known.is_ok() && answers.is_empty());
        assert_eq!(heard, 2);
    }

    #[test]
    fn a_cancelled_or_timed_out_call_is_not_retried() {
        let unfinished = |_| Err(error(TransactionErrorKind::Unfinished));
        for (is_over, time_limit) in [(true, None), (false, Some(Duration::ZERO))] {
            let known = retry_until_outcome_known(&AtomicBool::new(is_over), time_limit, unfinished, |_, _| {
                panic!("it is not called again")
            });
            assert_eq!(known.unwrap_err().kind, TransactionErrorKind::Unfinished);
        }
    }
}
