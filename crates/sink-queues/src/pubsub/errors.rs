//! The table of Pub/Sub's answers. Only a listed error about a message rejects it. An error that the table lacks is waited for.

use std::time::Duration;

use tailpost_core::delivery::{DeliveryError, RecordFault};
use tailpost_core::report::diagnosis;
use tailpost_core::report::error_text::one_line_excerpt;
use tailpost_sink::engine::{AttemptFailure, DeliveryVerdict};

#[derive(Debug)]
pub(super) enum CallError {
    Unsent(DeliveryError),
    /// The connection broke, and the service may have processed the request.
    Cut(String),
    Service(PubsubError),
}

#[derive(Debug, Default)]
pub(super) struct PubsubError {
    pub(super) http_status: u16,
    /// Such as `NOT_FOUND`; empty if the answer is not in Google's format.
    pub(super) code: String,
    /// The service's own words, which can quote the message.
    pub(super) message: String,
    pub(super) retry_after: Option<Duration>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PubsubErrorCause {
    // The event's fault.
    TooLarge,
    BadMessage,
    MissingTopic,
    // A person must act.
    MissingProject,
    NoPermission,
    BadCredentials,
    // Waited for.
    Throttled,
    UnusableTopic,
    Unknown,
}

impl From<DeliveryError> for CallError {
    fn from(error: DeliveryError) -> Self {
        Self::Unsent(error)
    }
}

impl CallError {
    pub(super) fn unreadable_answer(http_status: u16) -> Self {
        Self::Service(PubsubError {
            http_status,
            ..PubsubError::default()
        })
    }

    /// `None` if the service has not answered.
    pub(super) fn cause(&self) -> Option<PubsubErrorCause> {
        match self {
            Self::Unsent(_) | Self::Cut(_) => None,
            Self::Service(error) => Some(error.cause()),
        }
    }

    pub(super) fn to_delivery_verdict(&self, subject: &str) -> DeliveryVerdict {
        match self {
            Self::Unsent(error) => error.clone().into(),
            Self::Cut(why) => DeliveryVerdict::connection_broken(subject, why),
            Self::Service(error) => error.to_delivery_verdict(subject),
        }
    }
}

impl PubsubError {
    fn cause(&self) -> PubsubErrorCause {
        let message = self.message.to_lowercase();
        let says = |words: &[&str]| words.iter().any(|word| message.contains(word));
        match (self.http_status, &*self.code) {
            (400, "INVALID_ARGUMENT") if says(&["resource name"]) => PubsubErrorCause::Unknown,
            (400, "INVALID_ARGUMENT") if says(&["payload size", "request_size"]) => PubsubErrorCause::TooLarge,
            (400, "INVALID_ARGUMENT") if says(&["message", "attribute", "schema"]) => PubsubErrorCause::BadMessage,
            (400, "FAILED_PRECONDITION") => PubsubErrorCause::UnusableTopic,
            (401, _) => PubsubErrorCause::BadCredentials,
            (403, _) if says(&["authentication scopes"]) => PubsubErrorCause::BadCredentials,
            (403, _) => PubsubErrorCause::NoPermission,
            (404, "NOT_FOUND") if says(&["project not found"]) => PubsubErrorCause::MissingProject,
            (404, "NOT_FOUND") => PubsubErrorCause::MissingTopic,
            (413, _) => PubsubErrorCause::TooLarge,
            (429, _) => PubsubErrorCause::Throttled,
            _ => PubsubErrorCause::Unknown,
        }
    }

    fn to_delivery_verdict(&self, subject: &str) -> DeliveryVerdict {
        let cause = self.cause();
        let may_quote_event = matches!(cause, PubsubErrorCause::TooLarge | PubsubErrorCause::BadMessage);
        let code = one_line_excerpt(self.code.as_bytes());
        let words = match &*code {
            "" => "in an unknown format".to_owned(),
            _ if may_quote_event => code,
            _ => format!("{code} (`{}`)", one_line_excerpt(self.message.as_bytes())),
        };
        let (ending, remedy) = cause.advice();
        let why = diagnosis!("{subject} answers {} {words}{ending}", self.http_status).with_remedies(remedy);
        let later = |how, why| DeliveryVerdict::Later {
            why,
            said: String::new(),
            after: self.retry_after,
            how,
        };
        let verdict = match cause {
            PubsubErrorCause::TooLarge => DeliveryVerdict::refused(RecordFault::TooLarge, why),
            PubsubErrorCause::BadMessage => DeliveryVerdict::refused(RecordFault::Refused, why),
            PubsubErrorCause::MissingTopic => later(AttemptFailure::Missing, why),
            PubsubErrorCause::MissingProject | PubsubErrorCause::NoPermission => DeliveryVerdict::forbidden(why),
            PubsubErrorCause::BadCredentials => DeliveryVerdict::unauthenticated(why),
            PubsubErrorCause::Throttled => later(AttemptFailure::Overloaded, why),
            PubsubErrorCause::UnusableTopic | PubsubErrorCause::Unknown => later(AttemptFailure::Busy, why),
        };
        verdict.with_target_error_text(if may_quote_event { &self.message } else { "" })
    }
}

impl PubsubErrorCause {
    /// The end of the cause, and the remedy.
    fn advice(self) -> (&'static str, Option<&'static str>) {
        match self {
            Self::TooLarge => (", expected a smaller message", None),
            Self::BadMessage => (
                ": the service refuses this message, for example because of the topic's schema",
                None,
            ),
            Self::MissingTopic => (
                ", expected that it exists",
                Some("create it with a subscription, or correct `project` of the sink"),
            ),
            Self::MissingProject => ("", Some("correct `project` of the sink")),
            Self::NoPermission => (
                "",
                Some("make sure that the topic exists, and give the account the role `roles/pubsub.publisher` on it"),
            ),
            Self::BadCredentials => (
                "",
                Some("correct the credentials or the VM's access scopes, and check this machine's clock"),
            ),
            Self::Throttled => (": the service limits the rate; tailpost waits", None),
            Self::UnusableTopic => (
                "",
                Some("check the topic's encryption key, and that it allows the region of `endpoint`"),
            ),
            Self::Unknown => (
                "; tailpost tries again",
                Some("if this lasts, check `endpoint` and `project` of the sink"),
            ),
        }
    }
}
