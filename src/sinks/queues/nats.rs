//! Publishes records to JetStream or to core NATS.

use std::collections::{BTreeSet, HashMap};

use async_nats::header::{NATS_EXPECTED_STREAM, NATS_MESSAGE_ID};
use async_nats::jetstream::context::GetStreamByNameErrorKind;
use async_nats::jetstream::stream::StorageType;
use async_nats::{HeaderMap, HeaderName, HeaderValue, PublishErrorKind, Request, RequestErrorKind, jetstream};
use futures_util::future::join_all;
use serde::Deserialize;

use super::link::SharedConnection;
use super::message::{header_text, repeat_id};
use crate::clients::nats::NatsConnection;
use crate::config::NatsConfig;
use crate::model::delivery::{DeliveryError, DeliveryErrorKind, RecordFault};
use crate::model::finding::Finding;
use crate::model::record::Record;
use crate::sinks::engine::{AnswerVerdict, Failed, Job, TargetClient, Verdicts};

/// The server closes a connection whose command line is longer than 4 KiB.
const LONGEST_SUBJECT: usize = 1024;
const LONGEST_ID: usize = 1024;

#[derive(Debug)]
pub(super) struct NatsClient {
    config: NatsConfig,
    name: String,
    connection: SharedConnection<NatsConnection>,
}

/// JetStream's answer to a message.
#[derive(Debug, Deserialize)]
struct PublishAnswer {
    /// The message's number in its stream.
    #[serde(default)]
    seq: u64,
    /// Whether the stream dropped the message, because it has seen its id.
    #[serde(default)]
    duplicate: bool,
    error: Option<ApiError>,
}

#[derive(Debug, Deserialize)]
struct ApiError {
    /// A status as in HTTP.
    code: u16,
    #[serde(default)]
    err_code: u32,
    #[serde(default)]
    description: String,
}

impl TargetClient for NatsClient {
    async fn connect(&self) -> Result<(), DeliveryError> {
        let connect = NatsConnection::connect(&self.config);
        self.connection.lease(NatsConnection::is_open, connect).await?.keep();
        Ok(())
    }

    async fn attempt(&self, job: &Job) -> Verdicts {
        let connect = NatsConnection::connect(&self.config);
        let connection = match self.connection.lease(NatsConnection::is_open, connect).await {
            Ok(connection) => connection,
            Err(error) => return Verdicts::All(error.into()),
        };
        let publishing = async {
            match self.config.jetstream {
                true => self.store_all(&connection, job).await,
                false => self.publish_all(&connection, job).await,
            }
        };
        let verdicts = tokio::select! {
            biased; // answers that have arrived count, even if the connection failed after them
            verdicts = publishing => verdicts,
            error = connection.failed() => Verdicts::All(match error.kind {
                DeliveryErrorKind::Refused => error.into(),
                _ => AnswerVerdict::later(Failed::Cut, error.text),
            }),
        };
        connection.keep();
        verdicts
    }

    fn name(&self, _: &Job) -> String {
        self.name.clone()
    }
}

impl NatsClient {
    pub(super) fn new(config: &NatsConfig) -> Self {
        Self {
            name: format!("NATS {}", config.servers),
            config: config.clone(),
            connection: SharedConnection::default(),
        }
    }

    async fn store_all(&self, connection: &NatsConnection, job: &Job) -> Verdicts {
        let answers = join_all(job.records().map(|record| self.store(connection, record))).await;
        let mut unanswered: HashMap<&str, AnswerVerdict> = HashMap::new();
        let mut verdicts = Vec::with_capacity(answers.len());
        for (record, answer) in job.records().zip(answers) {
            verdicts.push(match answer.or_else(|| unanswered.get(&*record.topic).cloned()) {
                Some(verdict) => verdict,
                None => {
                    let verdict = self.why_unanswered(connection, &record.topic).await;
                    unanswered.entry(&record.topic).or_insert(verdict).clone()
                }
            });
        }
        Verdicts::Each(verdicts)
    }

    /// Sends a record to JetStream. Returns `None` if no stream listens to its subject.
    async fn store(&self, connection: &NatsConnection, record: &Record) -> Option<AnswerVerdict> {
        if let Some(verdict) = refusal_of_subject(&record.topic) {
            return Some(verdict);
        }
        let request = Request::new().headers(self.headers(record)).timeout(None);
        let request = request.payload(record.value.clone().unwrap_or_default());
        match connection.client.send_request(record.topic.to_string(), request).await {
            Ok(answer) => Some(self.verdict(&record.topic, &answer.payload)),
            Err(error) => match error.kind() {
                RequestErrorKind::NoResponders => None,
                RequestErrorKind::MaxPayloadExceeded => Some(self.too_large(connection, record)),
                _ => Some(AnswerVerdict::cut(&self.name, &error)),
            },
        }
    }

    fn verdict(&self, subject: &str, answer: &[u8]) -> AnswerVerdict {
        let name = &self.name;
        let error = match serde_json::from_slice(answer) {
            Ok(PublishAnswer { error: Some(error), .. }) => error,
            Ok(PublishAnswer {
                seq: 1..,
                duplicate: true,
                ..
            }) => return AnswerVerdict::Repeat,
            Ok(PublishAnswer { seq: 1.., .. }) => return AnswerVerdict::Accepted,
            _ => {
                let why = format!(
                    "a subscriber of `{subject}` on {name} answers, expected a stream's acknowledgement: create a stream \
                     for the subject, and let no subscriber reply"
                );
                return AnswerVerdict::later(Failed::Answered, why);
            }
        };
        let said = format!("{name} answers `{}` for subject `{subject}`", error.description);
        let later = |how, advice: &str| AnswerVerdict::later(how, format!("{said}, expected {advice}"));
        match (error.code, error.err_code) {
            // The message or its headers are over the stream's limit.
            (_, 10054 | 10097) => {
                let why = format!("{said}, expected a smaller message: raise `max_msg_size` of the stream");
                AnswerVerdict::refused(RecordFault::TooLarge, why)
            }
            (_, 10060) => later(
                Failed::Missing,
                "the stream in the sink's `stream`: correct `stream` or the subject",
            ),
            (_, 10002) => later(
                Failed::Busy,
                "room in the account: let its consumers catch up, or raise its limits",
            ),
            (429, _) => later(
                Failed::Overloaded,
                "an acknowledgement: the server is overloaded; tailpost waits",
            ),
            // 409: an earlier attempt with the same id is still being replicated.
            (409 | 500.., _) => later(
                Failed::Busy,
                "room in the stream: let its consumers catch up, or raise its limits",
            ),
            _ => later(Failed::Answered, "an acknowledgement: check the stream's settings"),
        }
    }

    /// Tells a subject without a stream from a stream that is only away, for example during an election.
    async fn why_unanswered(&self, connection: &NatsConnection, subject: &str) -> AnswerVerdict {
        let name = &self.name;
        match jetstream::new(connection.client.clone())
            .stream_by_subject(subject)
            .await
        {
            Err(error) if error.kind() == GetStreamByNameErrorKind::NotFound => {
                AnswerVerdict::later(Failed::Missing, no_stream(name, subject))
            }
            _ => AnswerVerdict::later(
                Failed::Busy,
                format!(
                    "no stream on {name} answers for subject `{subject}`, expected an acknowledgement: start the servers \
                     of the stream, and make sure that JetStream is enabled"
                ),
            ),
        }
    }

    /// Sends the records to core NATS. They count as accepted once they are written to the socket.
    async fn publish_all(&self, connection: &NatsConnection, job: &Job) -> Verdicts {
        let mut verdicts = Vec::with_capacity(job.items.len());
        for record in job.records() {
            if let Some(verdict) = refusal_of_subject(&record.topic) {
                verdicts.push(verdict);
                continue;
            }
            let (subject, payload) = (record.topic.to_string(), record.value.clone().unwrap_or_default());
            verdicts.push(
                match connection
                    .client
                    .publish_with_headers(subject, self.headers(record), payload)
                    .await
                {
                    Ok(()) => AnswerVerdict::Accepted,
                    Err(error) if error.kind() == PublishErrorKind::MaxPayloadExceeded => {
                        self.too_large(connection, record)
                    }
                    Err(error) => return Verdicts::All(AnswerVerdict::cut(&self.name, &error)),
                },
            );
        }
        match connection.client.flush().await {
            Ok(()) => Verdicts::Each(verdicts),
            Err(error) => Verdicts::All(AnswerVerdict::cut(&self.name, &error)),
        }
    }

    /// Leaves out headers whose name NATS does not allow. An event's own `Nats-` headers are left out too, because they
    /// would be commands to the server, such as one that empties the stream.
    fn headers(&self, record: &Record) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for header in &record.headers {
            let is_command = header
                .name
                .get(..5)
                .is_some_and(|start| start.eq_ignore_ascii_case("nats-"));
            if let (Ok(name), Some(value)) = (header.name.parse::<HeaderName>(), &header.value)
                && !is_command
                && !header.name.is_empty()
            {
                headers.append(name, HeaderValue::from_lossy(&header_text(value)));
            }
        }
        let id = repeat_id(&self.config.id_prefix, record, LONGEST_ID);
        headers.insert(NATS_MESSAGE_ID, HeaderValue::from_lossy(&id));
        if let Some(stream) = &self.config.stream {
            headers.insert(NATS_EXPECTED_STREAM, HeaderValue::from_lossy(stream));
        }
        headers
    }

    fn too_large(&self, connection: &NatsConnection, record: &Record) -> AnswerVerdict {
        let (bytes, limit) = (record.byte_len(), connection.client.max_payload());
        let why = format!(
            "the message has about {bytes} bytes with its headers, expected at most {limit}: raise `max_payload` of {}",
            self.name
        );
        AnswerVerdict::refused(RecordFault::TooLarge, why)
    }
}

fn no_stream(name: &str, subject: &str) -> String {
    format!(
        "{name} has no stream for subject `{subject}`, expected one: create the stream, or add the subject to a stream"
    )
}

/// Refuses a subject that a publisher may not use. Subjects that begin with `$` are the server's own API.
fn refusal_of_subject(subject: &str) -> Option<AnswerVerdict> {
    let is_token = |token: &str| !["", "*", ">"].contains(&token);
    let is_sound = subject.len() <= LONGEST_SUBJECT
        && !subject.starts_with('$')
        && !subject.contains(|c: char| c.is_whitespace() || c.is_control())
        && subject.split('.').all(is_token);
    let why = || {
        format!(
            "the event's subject is not valid in NATS: expected words that dots separate, at most {LONGEST_SUBJECT} \
             bytes, without spaces, wildcards or a leading `$`"
        )
    };
    (!is_sound).then(|| AnswerVerdict::refused(RecordFault::UnknownTopic, why()))
}

pub(super) async fn preflight(config: &NatsConfig, subjects: &BTreeSet<String>) -> Result<Vec<Finding>, DeliveryError> {
    let connection = NatsConnection::connect(config).await?;
    let (name, server) = (format!("NATS {}", config.servers), connection.client.server_info());
    let text = format!(
        "version {}; a message may have {} bytes",
        server.version, server.max_payload
    );
    let mut findings = vec![Finding::good(&name, text)];
    if !config.jetstream {
        let text = "`jetstream: false`: a message is lost if no subscriber is connected, or if the connection breaks";
        findings.push(Finding::warning(name, text));
        return Ok(findings);
    }
    if !server.jetstream && server.cluster.is_none() {
        findings.push(Finding::bad(
            name,
            "JetStream is off: start the server with `-js`, or set `jetstream: false`",
        ));
        return Ok(findings);
    }
    let jetstream = jetstream::new(connection.client.clone());
    let mut streams: BTreeSet<String> = config.stream.iter().cloned().collect();
    for subject in subjects {
        let about = format!("subject {subject}");
        findings.push(match jetstream.stream_by_subject(subject).await {
            Ok(stream) if config.stream.as_ref().is_some_and(|expected| *expected != stream) => Finding::bad(
                about,
                format!("belongs to stream `{stream}`: correct `stream` of the sink, or the subject"),
            ),
            Ok(stream) => {
                let text = format!("belongs to stream `{stream}`");
                streams.insert(stream);
                Finding::good(about, text)
            }
            Err(error) if error.kind() == GetStreamByNameErrorKind::NotFound => {
                Finding::bad(about, no_stream(&name, subject))
            }
            Err(error) => Finding::warning(about, format!("cannot ask for its stream: {error}")),
        });
    }
    for stream in streams {
        findings.push(stream_finding(&jetstream, &stream).await);
    }
    Ok(findings)
}

async fn stream_finding(jetstream: &jetstream::Context, name: &str) -> Finding {
    let about = format!("stream {name}");
    let stream = match jetstream.get_stream(name).await {
        Ok(stream) => stream,
        Err(error) => return Finding::bad(about, format!("cannot read its settings ({error}): create the stream")),
    };
    let settings = &stream.cached_info().config;
    let (replicas, window) = (settings.num_replicas, settings.duplicate_window);
    match (settings.storage, settings.no_ack) {
        (_, true) => Finding::bad(about, "acknowledges nothing: switch its `no_ack` off"),
        (StorageType::Memory, _) => {
            Finding::warning(about, "is kept in memory only, so a restart of its servers loses it")
        }
        _ => Finding::good(
            about,
            format!("is kept in files, with replicas: {replicas}; drops repeats within {window:?}"),
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_cannot_choose_a_subject_that_is_a_wildcard_or_a_command() {
        for subject in [
            "",
            "a..b",
            "a.",
            "a b",
            "a.*",
            "a.>",
            "$JS.API.STREAM.DELETE.orders",
            "a\r\nPUB b",
        ] {
            assert!(refusal_of_subject(subject).is_some(), "{subject:?}");
        }
        for subject in ["a", "orders.é:1/2", "a*b.$c"] {
            assert_eq!(refusal_of_subject(subject), None, "{subject:?}");
        }
    }
}
