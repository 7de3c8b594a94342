//! The table of the errors of SQS and SNS, from botocore's models and the services' common errors.
//!
//! Only a listed error about one message rejects that message. An error that the table lacks is waited for.

use tailpost_clients::aws::AwsFailure;
use tailpost_core::delivery::RecordFault;
use tailpost_core::report::diagnosis;
use tailpost_core::report::error_text::one_line_excerpt;
use tailpost_sink::engine::{AttemptFailure, DeliveryVerdict};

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
    pub(super) fn unreadable_response(status: u16) -> Self {
        Self::Service(AwsError {
            code: format!("status {status} in an unknown format"),
            message: String::new(),
            status: Some(status),
        })
    }

    /// `None` if the service has not answered.
    pub(super) fn cause(&self) -> Option<AwsErrorCause> {
        match self {
            Self::Transport(_) => None,
            Self::Service(error) => Some(error.cause()),
        }
    }

    pub(super) fn to_delivery_verdict(&self, subject: &str) -> DeliveryVerdict {
        match self {
            Self::Transport(AwsFailure::Unsent(error)) => error.clone().into(),
            Self::Transport(AwsFailure::Cut(why)) => {
                DeliveryVerdict::retry_later(AttemptFailure::Cut, why.clone().into())
            }
            Self::Service(error) => error.to_delivery_verdict(subject),
        }
    }
}

/// A service's error for a request or for one entry.
#[derive(Debug)]
pub(super) struct AwsError {
    pub(super) code: String,
    /// The service's own words, which can quote the message.
    pub(super) message: String,
    /// The status of a request that failed as a whole; `None` for one entry.
    pub(super) status: Option<u16>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AwsErrorCause {
    // The event's fault.
    TooLarge,
    BadMessage,
    Missing,
    // A person must act.
    NoPermission,
    NoKeyPermission,
    BadCredentials,
    // Waited for.
    Expired,
    Throttled,
    UnusableKey,
    Unknown,
}

impl AwsError {
    pub(super) fn cause(&self) -> AwsErrorCause {
        let code = self.code.rsplit('.').next().unwrap_or_default();
        let message = self.message.to_lowercase();
        let says = |words: &[&str]| words.iter().any(|word| message.contains(word));
        let is_of_key = self.code.to_lowercase().starts_with("kms");
        match (code.trim_end_matches("Exception"), self.status) {
            (code, _) if code.contains("Throttl") => AwsErrorCause::Throttled,
            ("TooManyRequests" | "OverLimit" | "RequestLimitExceeded" | "LimitExceeded" | "SlowDown", _)
            | (_, Some(429)) => AwsErrorCause::Throttled,
            (code, _) if code.ends_with("AccessDenied") && (is_of_key || says(&["perform: kms:"])) => {
                AwsErrorCause::NoKeyPermission
            }
            _ if is_of_key => AwsErrorCause::UnusableKey,
            ("BatchRequestTooLong", _) => AwsErrorCause::TooLarge,
            ("InvalidMessageContents", _) => AwsErrorCause::BadMessage,
            // For a whole request, these codes can also be about the queue or the topic.
            (
                "InvalidParameter"
                | "InvalidParameterValue"
                | "ParameterValueInvalid"
                | "InvalidAttributeName"
                | "InvalidAttributeValue",
                status,
            ) => {
                if says(&["must be shorter than", "message too long"]) {
                    AwsErrorCause::TooLarge
                } else if status.is_none()
                    || says(&[
                        "message attribute",
                        "(user) attribute",
                        "messageattribute",
                        "message body",
                        "empty message",
                    ])
                {
                    AwsErrorCause::BadMessage
                } else {
                    AwsErrorCause::Unknown
                }
            }
            ("QueueDoesNotExist" | "NonExistentQueue" | "NotFound", _) => AwsErrorCause::Missing,
            ("ExpiredToken" | "RequestExpired" | "RequestTimeTooSkewed" | "RequestInTheFuture", _) => {
                AwsErrorCause::Expired
            }
            _ if says(&["signature expired", "signature not yet current"]) => AwsErrorCause::Expired,
            ("AccessDenied" | "AuthorizationError" | "NotAuthorized" | "OptInRequired", _) => {
                AwsErrorCause::NoPermission
            }
            (
                "InvalidClientTokenId"
                | "UnrecognizedClient"
                | "SignatureDoesNotMatch"
                | "InvalidSignature"
                | "IncompleteSignature"
                | "AuthFailure"
                | "InvalidSecurity"
                | "MissingAuthenticationToken",
                _,
            )
            | (_, Some(401 | 403)) => AwsErrorCause::BadCredentials,
            _ => AwsErrorCause::Unknown,
        }
    }

    pub(super) fn to_delivery_verdict(&self, subject: &str) -> DeliveryVerdict {
        let cause = self.cause();
        // A sentence about a message may quote it. After its first line, a refused signature quotes the session's token.
        let may_quote_event = matches!(cause, AwsErrorCause::TooLarge | AwsErrorCause::BadMessage)
            || (cause == AwsErrorCause::Unknown && self.status.is_none());
        let sentence = self.message.lines().next().filter(|_| !may_quote_event);
        let quoted = sentence
            .map(|sentence| format!(" (`{}`)", one_line_excerpt(sentence.as_bytes())))
            .unwrap_or_default();
        let (ending, remedy) = cause.advice();
        let why = diagnosis!(
            "{subject} answers {}{quoted}{ending}",
            one_line_excerpt(self.code.as_bytes())
        )
        .with_remedies(remedy);
        let verdict = match cause {
            AwsErrorCause::TooLarge => DeliveryVerdict::refused(RecordFault::TooLarge, why),
            AwsErrorCause::BadMessage => DeliveryVerdict::refused(RecordFault::Refused, why),
            AwsErrorCause::Missing => DeliveryVerdict::retry_later(AttemptFailure::Missing, why),
            AwsErrorCause::NoPermission | AwsErrorCause::NoKeyPermission => DeliveryVerdict::forbidden(why),
            AwsErrorCause::BadCredentials => DeliveryVerdict::unauthenticated(why),
            AwsErrorCause::Throttled => DeliveryVerdict::retry_later(AttemptFailure::Overloaded, why),
            AwsErrorCause::Expired | AwsErrorCause::UnusableKey | AwsErrorCause::Unknown => {
                DeliveryVerdict::retry_later(AttemptFailure::Busy, why)
            }
        };
        verdict.with_target_error_text(if may_quote_event { &self.message } else { "" })
    }
}

impl AwsErrorCause {
    /// The end of the cause, and the remedy.
    fn advice(self) -> (&'static str, Option<&'static str>) {
        match self {
            Self::TooLarge => (", expected a smaller message", Some("raise its maximum message size")),
            Self::BadMessage => (": the service refuses this message", None),
            Self::Missing => (
                ", expected that it exists",
                Some(
                    "create it, or correct `region` and `account` of the sink. SQS gives the same answer without the \
                     permission `sqs:GetQueueUrl`: allow that action, or set `account`",
                ),
            ),
            Self::NoPermission => (
                "",
                Some("allow `sqs:SendMessage` and `sqs:GetQueueUrl`, or `sns:Publish`"),
            ),
            Self::NoKeyPermission => (
                "",
                Some("allow `kms:GenerateDataKey` and `kms:Decrypt` on its encryption key"),
            ),
            Self::BadCredentials => ("", Some("correct the access key, or `profile` of the sink")),
            Self::Expired => ("", Some("renew the credentials, and check this machine's clock")),
            Self::Throttled => (": the service limits the rate; tailpost waits", None),
            Self::UnusableKey => ("", Some("check its encryption key in KMS")),
            Self::Unknown => (
                "; tailpost tries again",
                Some("if this lasts, check `endpoint`, `region` and `account`"),
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_aws_error_about_the_message_itself_is_blamed_on_the_event() {
        for (status, code, message, cause) in [
            (Some(408), "RequestTimeoutException", "", AwsErrorCause::Unknown),
            (Some(429), "TooManyRequestsException", "", AwsErrorCause::Throttled),
            (Some(403), "OptInRequired", "", AwsErrorCause::NoPermission),
            (Some(400), "NotAuthorized", "", AwsErrorCause::NoPermission),
            (Some(404), "InvalidAddress", "", AwsErrorCause::Unknown),
            (Some(400), "UnknownOperationException", "", AwsErrorCause::Unknown),
            (
                Some(400),
                "InvalidParameter",
                "Invalid parameter: TopicArn",
                AwsErrorCause::Unknown,
            ),
            (
                Some(400),
                "InvalidParameter",
                "Invalid parameter: Message too long",
                AwsErrorCause::TooLarge,
            ),
            (Some(400), "KmsAccessDenied", "", AwsErrorCause::NoKeyPermission),
            (Some(400), "KMS.NotFoundException", "", AwsErrorCause::UnusableKey),
            (
                Some(403),
                "SignatureDoesNotMatch",
                "Signature not yet current",
                AwsErrorCause::Expired,
            ),
            (
                Some(400),
                "AWS.SimpleQueueService.NonExistentQueue",
                "",
                AwsErrorCause::Missing,
            ),
            (None, "InvalidParameterValue", "", AwsErrorCause::BadMessage),
            (None, "SomethingNew", "", AwsErrorCause::Unknown),
        ] {
            let error = AwsError {
                code: code.to_owned(),
                message: message.to_owned(),
                status,
            };
            assert_eq!(error.cause(), cause, "{code}");
        }
    }
}
