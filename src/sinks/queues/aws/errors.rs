//! Decides from an error code of SQS or SNS whether to retry a message, reject it, or halt.

use crate::clients::aws::AwsFailure;
use crate::model::delivery::RecordFault;
use crate::model::error_text::shown_text;
use crate::sinks::engine::{AnswerVerdict, Failed};

/// Why a request failed as a whole.
#[derive(Debug)]
pub(super) enum CallError {
    Transport(AwsFailure),
    Service(AwsError),
}

impl From<AwsFailure> for CallError {
    fn from(failure: AwsFailure) -> Self {
        Self::Transport(failure)
    }
}

impl CallError {
    /// For an answer that is not in the service's format, such as a proxy's error page.
    pub(super) fn unreadable(status: u16) -> Self {
        Self::Service(AwsError {
            code: if status == 429 {
                "Throttling".to_owned()
            } else {
                format!("status {status} in an unknown format")
            },
            message: String::new(),
            is_sender_fault: false,
        })
    }

    pub(super) fn verdict(&self, subject: &str) -> AnswerVerdict {
        match self {
            Self::Transport(AwsFailure::Unsent(error)) => error.clone().into(),
            Self::Transport(AwsFailure::Cut(why)) => AnswerVerdict::later(Failed::Cut, why.clone()),
            Self::Service(error) => error.verdict(subject),
        }
    }
}

/// A service's error for a request or for one entry.
#[derive(Debug)]
pub(super) struct AwsError {
    pub(super) code: String,
    /// The service's own words, which can quote the message.
    pub(super) message: String,
    pub(super) is_sender_fault: bool,
}

impl AwsError {
    fn is_any(&self, words: &[&str]) -> bool {
        words.iter().any(|word| self.code.contains(word))
    }

    pub(super) fn is_expired(&self) -> bool {
        self.is_any(&["Expired"]) || self.message.contains("Signature expired")
    }

    pub(super) fn is_denied(&self) -> bool {
        self.is_any(&["AccessDenied", "AuthorizationError"])
    }

    pub(super) fn is_missing(&self) -> bool {
        self.is_any(&["QueueDoesNotExist", "NonExistentQueue"]) || self.code.starts_with("NotFound")
    }

    pub(super) fn verdict(&self, subject: &str) -> AnswerVerdict {
        let said = format!("{subject} answers {}", shown_text(self.code.as_bytes()));
        let later = |how, advice: &str| AnswerVerdict::later(how, format!("{said}, expected {advice}"));
        let forbidden = |advice: &str| AnswerVerdict::Forbidden {
            why: format!("{said}, expected {advice}"),
        };
        let verdict = if self.is_any(&["Throttl", "OverLimit", "LimitExceeded"]) {
            later(
                Failed::Overloaded,
                "a result: the service limits the rate; tailpost waits",
            )
        } else if self.is_expired() {
            later(
                Failed::Busy,
                "valid credentials: renew them, and check this machine's clock",
            )
        } else if self.is_missing() {
            later(
                Failed::Missing,
                "that it exists: create it, or correct `region` and `account` of the sink",
            )
        } else if self.is_denied() {
            forbidden("a permission: allow `sqs:SendMessage` and `sqs:GetQueueUrl`, or `sns:Publish`")
        } else if self.is_any(&[
            "ClientTokenId",
            "UnrecognizedClient",
            "Signature",
            "AuthFailure",
            "Security",
            "Authentication",
            "status 401",
            "status 403",
        ]) {
            forbidden("valid credentials: correct the access key, or `profile` of the sink")
        } else if self.code.to_lowercase().starts_with("kms") {
            later(Failed::Busy, "a usable encryption key: check the key and its policy")
        } else if !self.is_sender_fault {
            later(
                Failed::Busy,
                "a result: the service has a problem; tailpost tries again",
            )
        } else if self.is_any(&["TooLong"])
            || ["shorter than", "too long"]
                .iter()
                .any(|words| self.message.contains(words))
        {
            let why = format!("{said}, expected a smaller message: raise its maximum message size");
            AnswerVerdict::refused(RecordFault::TooLarge, why)
        } else {
            AnswerVerdict::refused(
                RecordFault::Refused,
                format!("{said}: the service refuses this message"),
            )
        };
        verdict.with_words(&self.message)
    }
}
