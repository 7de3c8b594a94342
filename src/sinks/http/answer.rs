//! Interprets the HTTP target's response: accept, retry, refuse the events, or halt.

use std::time::{Duration, SystemTime};

use reqwest::header::{HeaderMap, LOCATION};

use crate::clients::http::retry_after;
use crate::config;

/// Maximum number of bytes of a response body to show in an error.
const MAX_SHOWN: usize = 300;

/// The meaning of an HTTP attempt's result for the events in the request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum AnswerVerdict {
    /// The target has accepted the events.
    Accepted,
    /// The request should be retried. If there was no response, the target may have processed it anyway.
    Later {
        why: String,
        /// The target's response text, which may contain event data.
        said: String,
        /// The delay that the target asked for in `Retry-After`.
        after: Option<Duration>,
        how: Failed,
    },
    /// The target will never accept this request.
    Refused { why: String, said: String },
    /// The target refuses all requests, whatever the event, and an operator must act.
    Forbidden { why: String },
}

impl AnswerVerdict {
    /// Turns the refusal for a 409 response into a retry, because an earlier request for the same event may still be
    /// running.
    pub(super) fn of_possible_repeat(self, host: &str, headers: &HeaderMap, now: SystemTime) -> Self {
        match self {
            Self::Refused { said, .. } => Self::Later {
                why: format!("{host} answers 409: an earlier request for this event may still be running"),
                said,
                after: retry_after(headers, now),
                how: Failed::Answered,
            },
            verdict => verdict,
        }
    }
}

/// How an attempt failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Failed {
    /// No connection could be made. Nothing was sent, so the event is not the cause.
    Unreached,
    /// The target did not respond in time.
    TimedOut,
    /// The connection broke before the response was complete.
    Cut,
    Answered,
    /// A gateway reports that the target behind it is unavailable (502 or 504).
    Away,
    /// The target asks for a pause (429 or 503).
    Overloaded,
}

impl Failed {
    /// Whether the event may have caused the failure. Only such attempts count towards `retry.max_attempts`.
    pub(super) fn counts(self) -> bool {
        matches!(self, Self::TimedOut | Self::Cut | Self::Answered)
    }

    /// The advice to show to the operator while the request is retried.
    pub(super) fn remedy(self) -> &'static str {
        match self {
            Self::Unreached => "expected a connection: start the target, or correct `url` of the sink",
            Self::Away | Self::Overloaded => {
                "expected a status in `success`: the target is away or overloaded; tailpost waits and retries"
            }
            Self::TimedOut => {
                "expected an answer in that time: find out why the target is slow, or raise `retry.attempt_timeout`"
            }
            Self::Cut | Self::Answered => {
                "expected a complete answer with a status in `success`: check the target; the request is retried"
            }
        }
    }
}

/// The configured HTTP status codes for success, retry and halt.
#[derive(Debug)]
pub(super) struct Rules {
    success: config::StatusSet,
    retry_on: config::StatusSet,
    halt_on: config::StatusSet,
}

impl Rules {
    pub(super) fn new(config: &config::Http) -> Self {
        Self {
            success: config.success.clone(),
            retry_on: config.retry_on.clone(),
            halt_on: config.halt_on.clone(),
        }
    }

    /// Classifies a complete response. `host` names the target in messages, and `body` is the part of the body that was
    /// read.
    pub(super) fn verdict(
        &self,
        host: &str,
        status: u16,
        headers: &HeaderMap,
        body: &[u8],
        now: SystemTime,
    ) -> AnswerVerdict {
        if self.success.contains(status) {
            return AnswerVerdict::Accepted;
        }
        let said = shown_text(body);
        let answer = format!("{host} answers {status}");
        if self.retry_on.contains(status) {
            return AnswerVerdict::Later {
                why: answer,
                said,
                after: retry_after(headers, now),
                how: match status {
                    502 | 504 => Failed::Away,
                    429 | 503 => Failed::Overloaded,
                    _ => Failed::Answered,
                },
            };
        }
        if self.halt_on.contains(status) {
            let why = format!(
                "{answer}: the target denies access; correct `auth`, `tls` or `headers` of the sink, or remove \
                 {status} from `halt_on` if it concerns only one event"
            );
            return AnswerVerdict::Forbidden { why };
        }
        if let (300..=399, Some(location)) = (status, headers.get(LOCATION)) {
            let said = format!("location: {}", shown_text(location.as_bytes()));
            let why =
                format!("{answer}: redirects are not followed; set `url` to the address that the redirect points to");
            return AnswerVerdict::Refused { why, said };
        }
        AnswerVerdict::Refused {
            why: format!(
                "{answer}: the event is refused, because this status is neither in `success` nor in `retry_on`"
            ),
            said,
        }
    }
}

/// Shortens a response text and puts it on one line, for an error message.
fn shown_text(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(&bytes[..bytes.len().min(MAX_SHOWN)]);
    let text = text.trim().replace(|c: char| c.is_control(), " ");
    match bytes.len() > MAX_SHOWN {
        true => format!("{text}…"),
        false => text,
    }
}

#[cfg(test)]
mod tests {
    use std::time::UNIX_EPOCH;

    use reqwest::header::{HeaderValue, RETRY_AFTER};

    use super::*;
    use crate::config::StatusSet;

    fn rules() -> Rules {
        Rules {
            success: StatusSet::new(vec![(200, 299)]),
            retry_on: StatusSet::new(vec![(429, 429), (500, 599)]),
            halt_on: StatusSet::new(vec![(401, 401)]),
        }
    }

    fn verdict(status: u16, headers: &[(reqwest::header::HeaderName, &'static str)], body: &[u8]) -> AnswerVerdict {
        let headers = headers
            .iter()
            .map(|(name, value)| (name.clone(), HeaderValue::from_static(value)));
        let now = UNIX_EPOCH + Duration::from_secs(784_111_777);
        rules().verdict("http://h", status, &headers.collect(), body, now)
    }

    #[test]
    fn statuses_mean_what_the_file_says() {
        assert_eq!(verdict(204, &[], b""), AnswerVerdict::Accepted);
        assert!(matches!(
            verdict(500, &[], b""),
            AnswerVerdict::Later {
                after: None,
                how: Failed::Answered,
                ..
            }
        ));
        assert!(matches!(verdict(401, &[], b""), AnswerVerdict::Forbidden { .. }));
        let refused = |status, headers: &[_], body: &[u8]| match verdict(status, headers, body) {
            AnswerVerdict::Refused { why, said } => (why, said),
            other => panic!("{other:?}"),
        };
        let why =
            "http://h answers 400: the event is refused, because this status is neither in `success` nor in `retry_on`";
        assert_eq!(
            refused(400, &[], b"no\nsuch field"),
            (why.to_owned(), "no such field".to_owned())
        );
        let (why, said) = refused(302, &[(LOCATION, "https://h/x")], b"");
        assert!(why.contains("redirects are not followed"), "{why}");
        assert_eq!(said, "location: https://h/x");
    }

    #[test]
    fn a_target_says_how_long_it_wants_to_be_left_alone() {
        let after = |text| match verdict(429, &[(RETRY_AFTER, text)], b"") {
            AnswerVerdict::Later { after, .. } => after.map(|after| after.as_secs()),
            other => panic!("{other:?}"),
        };
        assert_eq!(after("3"), Some(3));
        // One minute in the future, and one minute in the past.
        assert_eq!(after("Sun, 06 Nov 1994 08:50:37 GMT"), Some(60));
        assert_eq!(after("Sun, 06 Nov 1994 08:48:37 GMT"), Some(0));
        assert_eq!(after("999999"), Some(3600));
        assert_eq!(after("soon"), None);
    }

    #[test]
    fn an_answer_is_shown_on_one_line_and_not_at_length() {
        let said = |body: &[u8]| match verdict(500, &[], body) {
            AnswerVerdict::Later { why, said, .. } => {
                assert_eq!(why, "http://h answers 500", "a log has none of it");
                said
            }
            other => panic!("{other:?}"),
        };
        let long = said(&[b'x'; 5000]);
        assert!(long.len() < 400 && long.ends_with('…'), "{long}");
        assert!(!said(b"\x1b[31m\xff").contains('\u{1b}'));
    }
}
