//! The table of JetStream's answers to a message. The codes are those of the server's `errors.json`.

use serde::Deserialize;
use tailpost_clients::nats::ApiError;
use tailpost_core::delivery::RecordFault;
use tailpost_core::report::diagnosis;
use tailpost_sink::engine::{AttemptFailure, DeliveryVerdict};

#[derive(Debug, Deserialize)]
struct PublishAnswer<'a> {
    #[serde(default, borrow)]
    stream: std::borrow::Cow<'a, str>,
    /// The message's number in its stream.
    #[serde(default)]
    seq: u64,
    /// Whether the stream dropped the message, because it has seen its id.
    #[serde(default)]
    duplicate: bool,
    error: Option<ApiError>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum StreamAnswer {
    Clear(DeliveryVerdict),
    /// The stream has no room. Only its settings tell whether the message can ever fit.
    NoRoom {
        stream: String,
        otherwise: DeliveryVerdict,
    },
    /// Nobody listens to the subject, or the answer is a plain subscriber's.
    NoStream,
    /// The stream did not store the message, because a condition of its run does not hold.
    RunBroken,
}

/// The stream that has stored the message, now or earlier.
pub(super) fn parse_acknowledging_stream(answer: &[u8]) -> Option<String> {
    let answer: PublishAnswer<'_> = serde_json::from_slice(answer).ok()?;
    (answer.error.is_none() && answer.seq > 0 && !answer.stream.is_empty()).then(|| answer.stream.into_owned())
}

pub(super) fn parse_publish_answer(name: &str, subject: &str, answer: &[u8]) -> StreamAnswer {
    let (error, stream) = match serde_json::from_slice(answer) {
        Ok(PublishAnswer {
            error: Some(error),
            stream,
            ..
        }) => (error, stream),
        Ok(PublishAnswer { stream, .. }) if stream.is_empty() => return StreamAnswer::NoStream,
        Ok(PublishAnswer {
            seq: 1..,
            duplicate: true,
            ..
        }) => return StreamAnswer::Clear(DeliveryVerdict::Repeat),
        Ok(PublishAnswer { seq: 1.., .. }) => return StreamAnswer::Clear(DeliveryVerdict::Accepted),
        Ok(PublishAnswer { duplicate: true, .. }) => {
            let why = diagnosis!(
                "{name} remembers the id of a message for subject `{subject}` that it has not stored. Version 2.10 \
                 does so after a stream was full"
            )
            .with_remedy("wait for the stream's `duplicate_window`, or upgrade the servers");
            return StreamAnswer::Clear(DeliveryVerdict::retry_later(AttemptFailure::Busy, why));
        }
        _ => return StreamAnswer::NoStream,
    };
    let why =
        |remedy: &str| diagnosis!("{name} answers `{}` for subject `{subject}`", error.description).with_remedy(remedy);
    let later = |how, remedy| DeliveryVerdict::retry_later(how, why(remedy));
    let too_large = |remedy| DeliveryVerdict::refused(RecordFault::TooLarge, why(remedy));
    StreamAnswer::Clear(match (error.code, error.err_code) {
        // These answers are about the event.
        (_, 10054) => too_large("raise `max_msg_size` of the stream"),
        (_, 10097) => too_large("give the event smaller headers"),
        (_, 10077) if error.description.ends_with(" large") => too_large("make the event smaller"),
        (_, 10060) => later(AttemptFailure::Missing, "correct `stream` of the sink, or the subject"),
        // The last id or the last sequence number is not the expected one.
        (_, 10070 | 10071) => return StreamAnswer::RunBroken,
        // All other answers are waited for.
        (_, 10077) => {
            let otherwise = later(
                AttemptFailure::Busy,
                "let the stream's consumers catch up, or raise its limits",
            );
            return StreamAnswer::NoRoom {
                stream: stream.into_owned(),
                otherwise,
            };
        }
        (_, 10002) => later(
            AttemptFailure::Busy,
            "let the consumers catch up, or raise the limits of the account",
        ),
        (_, 10109) => later(AttemptFailure::Busy, "replace the sealed stream by a new one"),
        (429, _) => later(
            AttemptFailure::Overloaded,
            "lower `concurrency` or `batch_size` of the sink",
        ),
        _ => later(AttemptFailure::Busy, "check the stream's settings and the server's log"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_publish_answer_without_a_stream_name_or_sequence_number_is_no_acknowledgement() {
        assert_eq!(
            parse_publish_answer("NATS", "a", br#"{"seq":1}"#),
            StreamAnswer::NoStream
        );
        let unstored = parse_publish_answer("NATS", "a", br#"{"stream":"A","seq":0,"duplicate":true}"#);
        assert!(matches!(unstored, StreamAnswer::Clear(DeliveryVerdict::Later { .. })));
    }

    #[test]
    fn an_unknown_jetstream_error_code_is_treated_as_temporary_and_retried() {
        for code in [10002, 10109, 19999] {
            let answer = format!(r#"{{"error":{{"code":400,"err_code":{code},"description":"own words"}}}}"#);
            let StreamAnswer::Clear(DeliveryVerdict::Later { how, why, .. }) =
                parse_publish_answer("NATS", "a", answer.as_bytes())
            else {
                panic!("{code}")
            };
            assert!(
                how == AttemptFailure::Busy && why.line().contains("own words"),
                "{why:?}"
            );
        }
    }
}
