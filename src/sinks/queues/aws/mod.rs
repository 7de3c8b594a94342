//! Sends records to Amazon SQS and SNS, in batches whose entries are acknowledged one by one.

mod entry;
mod errors;
mod sns;
mod sqs;

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Mutex, PoisonError};

use super::link::SharedConnection;
use crate::clients::aws::AwsClient;
use crate::config::{AwsConfig, AwsService};
use crate::model::delivery::{DeliveryError, RecordFault};
use crate::model::finding::Finding;
use crate::model::record::Record;
use crate::sinks::engine::{AnswerVerdict, Failed, Job, TargetClient, Verdicts};
use entry::AwsEntry;
use errors::{AwsError, CallError};

/// The most queue URLs to remember.
const MOST_URLS: usize = 10_000;

#[derive(Debug)]
pub(super) struct AwsSender {
    config: AwsConfig,
    client: SharedConnection<AwsClient>,
    queue_urls: Mutex<HashMap<Arc<str>, String>>,
}

/// The ids of the entries in a batch that SQS or SNS accepted, and of those that failed.
#[derive(Debug, Default)]
struct BatchAnswer {
    accepted: Vec<String>,
    failed: Vec<(String, AwsError)>,
}

impl TargetClient for AwsSender {
    async fn connect(&self) -> Result<(), DeliveryError> {
        self.client.lease(|_| true, connect(&self.config)).await?.keep();
        Ok(())
    }

    async fn attempt(&self, job: &Job) -> Verdicts {
        let Some(topic) = job.records().next().map(|record| &record.topic) else {
            return Verdicts::All(AnswerVerdict::Accepted);
        };
        let client = match self.client.lease(|_| true, connect(&self.config)).await {
            Ok(client) => client,
            Err(error) => return Verdicts::All(error.into()),
        };
        let entries: Vec<AwsEntry<'_>> = job
            .records()
            .map(|record| AwsEntry::new(record, &self.config))
            .collect();
        let (subject, count) = (self.subject(topic), entries.len());
        let sent = match self.refusal(topic, &entries) {
            Some(verdict) => {
                client.keep();
                return Verdicts::All(verdict);
            }
            None => self.send(&client, topic, &entries).await,
        };
        // A new client searches for credentials again.
        if !matches!(&sent, Err(CallError::Service(error)) if error.is_expired()) {
            client.keep();
        }
        match sent {
            Ok(answer) => Verdicts::Each((0..count).map(|id| answer.verdict(id, &subject)).collect()),
            Err(error) => match error.verdict(&subject) {
                missing @ AnswerVerdict::Later {
                    how: Failed::Missing, ..
                } => {
                    self.queue_urls
                        .lock()
                        .unwrap_or_else(PoisonError::into_inner)
                        .remove(topic);
                    Verdicts::Each(vec![missing; count])
                }
                verdict => Verdicts::All(verdict),
            },
        }
    }

    fn name(&self, job: &Job) -> String {
        self.subject(job.records().next().map_or("", |record| &record.topic))
    }

    fn bytes_of(&self, record: &Record) -> u64 {
        entry::most_bytes(record)
    }
}

impl AwsSender {
    pub(super) fn new(config: &AwsConfig) -> Self {
        Self {
            config: config.clone(),
            client: SharedConnection::default(),
            queue_urls: Mutex::default(),
        }
    }

    /// Names a queue or topic for messages.
    fn subject(&self, topic: &str) -> String {
        match self.config.service {
            AwsService::Sqs => format!("SQS queue `{topic}`"),
            AwsService::Sns => format!("SNS topic `{topic}`"),
        }
    }

    /// Refuses a name or a size that the service would refuse. A record that is too large is alone in its batch.
    fn refusal(&self, topic: &str, entries: &[AwsEntry<'_>]) -> Option<AnswerVerdict> {
        let name = topic.strip_suffix(".fifo").unwrap_or(topic);
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_-".contains(&byte);
        if name.is_empty() || topic.len() > 256 || !name.bytes().all(is_allowed) {
            let why = "the name of the event's queue or topic is not valid in AWS: expected characters from a-z A-Z 0-9 _ -, \
                       and `.fifo` at the end for FIFO";
            return Some(AnswerVerdict::refused(RecordFault::UnknownTopic, why.to_owned()));
        }
        let (bytes, limit): (u64, _) = (entries.iter().map(AwsEntry::bytes).sum(), self.config.max_message_bytes);
        (bytes > limit).then(|| {
            let why = format!(
                "the message has {bytes} bytes with its attributes, expected at most {limit} (`max_message_bytes`)"
            );
            AnswerVerdict::refused(RecordFault::TooLarge, why)
        })
    }

    async fn send(
        &self,
        client: &AwsClient,
        topic: &Arc<str>,
        entries: &[AwsEntry<'_>],
    ) -> Result<BatchAnswer, CallError> {
        let url = match (self.config.service, self.config.account.as_deref()) {
            (AwsService::Sns, account) => {
                return sns::publish(client, &sns::arn(client, account.unwrap_or_default(), topic), entries).await;
            }
            (AwsService::Sqs, Some(account)) => sqs::url_in(client, account, topic),
            (AwsService::Sqs, None) => self.queue_url(client, topic).await?,
        };
        sqs::send(client, &url, entries).await
    }

    async fn queue_url(&self, client: &AwsClient, queue: &Arc<str>) -> Result<String, CallError> {
        let known = self
            .queue_urls
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .get(queue)
            .cloned();
        if let Some(url) = known {
            return Ok(url);
        }
        let url = sqs::look_up(client, queue, None).await?;
        let mut urls = self.queue_urls.lock().unwrap_or_else(PoisonError::into_inner);
        if urls.len() >= MOST_URLS {
            urls.clear();
        }
        urls.insert(Arc::clone(queue), url.clone());
        Ok(url)
    }
}

impl BatchAnswer {
    /// An entry that the answer does not name is not acknowledged.
    fn verdict(&self, id: usize, subject: &str) -> AnswerVerdict {
        let id = id.to_string();
        match self.failed.iter().find(|(failed, _)| *failed == id) {
            Some((_, error)) => error.verdict(subject),
            None if self.accepted.contains(&id) => AnswerVerdict::Accepted,
            None => AnswerVerdict::later(
                Failed::Busy,
                format!(
                    "{subject} does not answer for a message of the batch, expected a result: check `endpoint` of the sink"
                ),
            ),
        }
    }
}

async fn connect(config: &AwsConfig) -> Result<AwsClient, DeliveryError> {
    let service = match config.service {
        AwsService::Sqs => "sqs",
        AwsService::Sns => "sns",
    };
    AwsClient::connect(config, service).await
}

pub(super) async fn preflight(config: &AwsConfig, topics: &BTreeSet<String>) -> Result<Vec<Finding>, DeliveryError> {
    let (client, sender) = (connect(config).await?, AwsSender::new(config));
    let account = config.account.as_deref();
    let look_up = async |topic: &str| match config.service {
        AwsService::Sqs => sqs::look_up(&client, topic, account).await.map(drop),
        AwsService::Sns => sns::look_up(&client, &sns::arn(&client, account.unwrap_or_default(), topic)).await,
    };
    let endpoint = format!("AWS {}", client.endpoint.origin().ascii_serialization());
    let finding = |about: String, subject: &str, error: CallError| match (&error, error.verdict(subject)) {
        // Sending needs another permission than asking.
        (CallError::Service(error), _) if error.is_denied() => Finding::warning(
            about,
            format!("the credentials are valid, but may not look it up ({})", error.code),
        ),
        (
            _,
            AnswerVerdict::Later { why, .. } | AnswerVerdict::Refused { why, .. } | AnswerVerdict::Forbidden { why },
        ) => Finding::bad(about, why),
        (_, AnswerVerdict::Accepted | AnswerVerdict::Repeat | AnswerVerdict::Suspect) => Finding::good(about, "exists"),
    };
    if topics.is_empty() {
        // The answer that a queue or topic is missing proves the endpoint and the credentials.
        return Ok(vec![match look_up("tailpost-check").await {
            Err(error) if !matches!(&error, CallError::Service(error) if error.is_missing()) => {
                finding(endpoint, "the service", error)
            }
            _ => Finding::good(endpoint, format!("accepts the credentials in region {}", client.region)),
        }]);
    }
    let mut findings = Vec::new();
    for topic in topics {
        let subject = sender.subject(topic);
        let about = subject.replace('`', "");
        findings.push(match look_up(topic).await {
            Ok(()) if entry::is_fifo(topic) => Finding::good(about, "exists; FIFO keeps the order of each key"),
            Ok(()) => Finding::warning(
                about,
                "exists, and is not FIFO: consumers get messages in any order, and some twice",
            ),
            Err(error) => finding(about, &subject, error),
        });
    }
    Ok(findings)
}
