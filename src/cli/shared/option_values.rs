//! Parses the values of options that several commands have.

use std::time::SystemTime;

use jiff::Timestamp;
use secrecy::SecretString;
use tailpost_config::syntax::quantity::{DURATION, parse_duration};

/// The error for a text that is neither a timestamp nor a duration.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("expected a time such as 2026-11-28T05:17:01Z, or an age, which is {DURATION}")]
pub(in crate::cli) struct ParseTimeError;

pub(in crate::cli) fn parse_time_argument(text: &str) -> Result<SystemTime, ParseTimeError> {
    if let Some(back) = parse_duration(text) {
        return SystemTime::now().checked_sub(back).ok_or(ParseTimeError);
    }
    let timestamp: Timestamp = text.parse().map_err(|_| ParseTimeError)?;
    timestamp.try_into().map_err(|_| ParseTimeError)
}

/// Parses a bearer token, and accepts only characters that are valid in an HTTP header.
pub(in crate::cli) fn parse_token(text: &str) -> Result<SecretString, &'static str> {
    let is_plain = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_graphic());
    is_plain
        .then(|| SecretString::from(text))
        .ok_or("expected a token of visible ASCII characters without spaces")
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use super::*;

    #[test]
    fn a_time_argument_is_a_timestamp_or_a_duration_before_now() {
        assert_eq!(
            parse_time_argument("1970-01-01T00:00:05Z"),
            Ok(UNIX_EPOCH + Duration::from_secs(5))
        );
        assert_eq!(
            parse_time_argument("1970-01-01T01:00:05+01:00"),
            Ok(UNIX_EPOCH + Duration::from_secs(5))
        );
        assert!(parse_time_argument("2h").is_ok_and(|moment| moment < SystemTime::now()));
        for text in ["", "yesterday", "2026-11-28", "-2h"] {
            assert_eq!(parse_time_argument(text), Err(ParseTimeError), "{text}");
        }
    }
}
