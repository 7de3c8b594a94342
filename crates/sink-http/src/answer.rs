//! Interprets the HTTP target's response: accept, retry, refuse the events, or halt.

use std::time::SystemTime;

use reqwest::header::{HeaderMap, LOCATION};
use tailpost_clients::http::parse_retry_after;
use tailpost_config as config;
use tailpost_core::delivery::RecordFault;
use tailpost_core::report::error_text::one_line_excerpt;
use tailpost_core::report::{Diagnosis, diagnosis};
use tailpost_sink::engine::{AttemptFailure, DeliveryVerdict};

/// Turns the refusal for a 409 response into a retry, because an earlier request for the same event may still be
/// running.
pub(crate) fn turn_409_refusal_into_retry(
    verdict: DeliveryVerdict,
    host: &str,
    headers: &HeaderMap,
    now: SystemTime,
) -> DeliveryVerdict {
    match verdict {
        DeliveryVerdict::Refused { said, .. } => DeliveryVerdict::Later {
            why: diagnosis!("{host} answers 409: an earlier request for this event may still be running"),
            said,
            after: parse_retry_after(headers, now),
            how: AttemptFailure::Answered,
        },
        verdict => verdict,
    }
}

/// The configured HTTP status codes for success, retry and halt.
#[derive(Debug)]
pub(crate) struct StatusCodeRules {
    success: config::HttpStatusSet,
    retry_on: config::HttpStatusSet,
    halt_on: config::HttpStatusSet,
}

impl StatusCodeRules {
    pub(crate) fn new(config: &config::HttpSinkConfig) -> Self {
        Self {
            success: config.success.clone(),
            retry_on: config.retry_on.clone(),
            halt_on: config.halt_on.clone(),
        }
    }

    /// Classifies a complete response. `host` names the target in messages, and `body` is the part of the body that was
    /// read.
    pub(crate) fn classify_response(
        &self,
        host: &str,
        status: u16,
        headers: &HeaderMap,
        body: &[u8],
        now: SystemTime,
    ) -> DeliveryVerdict {
        if self.success.contains(status) {
            return DeliveryVerdict::Accepted;
        }
        let said = one_line_excerpt(body);
        let answer = diagnosis!("{host} answers {status}");
        if self.retry_on.contains(status) {
            return DeliveryVerdict::Later {
                why: answer,
                said,
                after: parse_retry_after(headers, now),
                how: match status {
                    502 | 504 => AttemptFailure::Away,
                    429 | 503 => AttemptFailure::Overloaded,
                    _ => AttemptFailure::Answered,
                },
            };
        }
        if self.halt_on.contains(status) {
            let or_remove = format!("or remove {status} from `halt_on` if it concerns only one event");
            let denial = diagnosis!("{answer}: the target denies access")
                .with_remedy(format!("correct `auth`, `tls` or `headers` of the sink, {or_remove}"));
            return match status {
                401 | 407 => DeliveryVerdict::unauthenticated(denial),
                403 => DeliveryVerdict::forbidden(denial),
                _ => DeliveryVerdict::Fatal {
                    why: diagnosis!("{answer}, which is in `halt_on`")
                        .with_remedy(format!("check the target, {or_remove}")),
                },
            };
        }
        if let (300..=399, Some(location)) = (status, headers.get(LOCATION)) {
            let said = format!("location: {}", one_line_excerpt(location.as_bytes()));
            let why = diagnosis!("{answer}: redirects are not followed").with_remedy(
                "if the target has moved, set `url` to its new address; if the redirect leads to a login page, \
                 correct the sink's credentials",
            );
            return refusal(status, why, said);
        }
        let why =
            diagnosis!("{answer}: the event is refused, because this status is neither in `success` nor in `retry_on`");
        refusal(status, why, said)
    }
}

fn refusal(status: u16, why: Diagnosis, said: String) -> DeliveryVerdict {
    match status {
        // Only these statuses are about the request's content. A broken target gives the others to every event.
        400 | 409 | 412..=414 | 422 | 431 => DeliveryVerdict::Refused {
            why,
            said,
            fault: RecordFault::Refused,
        },
        _ => DeliveryVerdict::Later {
            why,
            said,
            after: None,
            how: AttemptFailure::RefusedOrBroken,
        },
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use reqwest::header::{HeaderValue, RETRY_AFTER};
    use tailpost_config::HttpStatusSet;

    use super::*;

    fn rules() -> StatusCodeRules {
        StatusCodeRules {
            success: HttpStatusSet::new(vec![(200, 299)]),
            retry_on: HttpStatusSet::new(vec![(429, 429), (500, 599)]),
            halt_on: HttpStatusSet::new(vec![(401, 401)]),
        }
    }

    fn verdict(status: u16, headers: &[(reqwest::header::HeaderName, &'static str)], body: &[u8]) -> DeliveryVerdict {
        let headers = headers
            .iter()
            .map(|(name, value)| (name.clone(), HeaderValue::from_static(value)));
        let now = UNIX_EPOCH + Duration::from_secs(784_111_777);
        rules().classify_response("http://h", status, &headers.collect(), body, now)
    }

    #[test]
    fn http_statuses_are_classified_by_the_success_and_retry_on_settings() {
        assert_eq!(verdict(204, &[], b""), DeliveryVerdict::Accepted);
        assert!(matches!(
            verdict(500, &[], b""),
            DeliveryVerdict::Later {
                after: None,
                how: AttemptFailure::Answered,
                ..
            }
        ));
        assert!(matches!(verdict(401, &[], b""), DeliveryVerdict::Forbidden { .. }));
        let refused = |status, headers: &[_], body: &[u8]| match verdict(status, headers, body) {
            DeliveryVerdict::Refused { why, said, .. } if status == 400 => (why.line(), said),
            DeliveryVerdict::Later {
                why,
                said,
                how: AttemptFailure::RefusedOrBroken,
                ..
            } => (why.line(), said),
            other => panic!("{other:?}"),
        };
        let why =
            "http://h answers 400: the event is refused, because this status is neither in `success` nor in `retry_on`";
        assert_eq!(
            refused(400, &[], b"no\nsuch field"),
            (why.to_owned(), "no such field".to_owned())
        );
        let (why, said) = refused(302, &[(LOCATION, "https://h/x")], b"");
        assert!(why.contains("redirects are not followed"), "{why:?}");
        assert_eq!(said, "location: https://h/x");
    }

    #[test]
    fn retry_after_is_read_as_seconds_or_a_date_and_capped_at_an_hour() {
        let after = |text| match verdict(429, &[(RETRY_AFTER, text)], b"") {
            DeliveryVerdict::Later { after, .. } => after.map(|after| after.as_secs()),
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
    fn a_response_body_is_shown_on_one_line_and_truncated() {
        let said = |body: &[u8]| match verdict(500, &[], body) {
            DeliveryVerdict::Later { why, said, .. } => {
                assert_eq!(why, "http://h answers 500".into(), "a log has none of it");
                said
            }
            other => panic!("{other:?}"),
        };
        let long = said(&[b'x'; 5000]);
        assert!(long.len() < 400 && long.ends_with('…'), "{long}");
        assert!(!said(b"\x1b[31m\xff").contains('\u{1b}'));
    }
}
