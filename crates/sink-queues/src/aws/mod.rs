//! Sends records to Amazon SQS and SNS, in batches whose entries are acknowledged one by one.

mod attributes;
mod entry;
mod errors;
mod preflight;
mod sns;
mod sqs;

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use attributes::describe_moved_headers;
use entry::AwsEntry;
use errors::{AwsError, AwsErrorCause, CallError};
pub(crate) use preflight::{check_aws_sink, moved_headers_warning};
use tailpost_clients::aws;
use tailpost_clients::aws::AwsClient;
use tailpost_config::{AwsConfig, AwsService};
use tailpost_core::delivery::{DeliveryError, RecordFault};
use tailpost_core::record::Record;
use tailpost_core::report::{diagnosis, log_failure};
use tailpost_sink::engine::{AttemptFailure, AttemptVerdicts, DeliveryJob, DeliveryVerdict, TargetClient};

use super::reader_guard::{ReaderLookup, TopicReaders};
use super::shared_connection::SharedConnection;

/// The most queue URLs to remember.
const MAX_URLS: usize = 10_000;
/// An application that keeps inventing header names must not fill the memory or the log.
const MAX_REPORTED_HEADERS: usize = 100;

#[derive(Debug)]
pub(crate) struct AwsSender {
    config: AwsConfig,
    client: SharedConnection<AwsClient>,
    queue_urls: Mutex<HashMap<Arc<str>, String>>,
    reported_headers: Mutex<BTreeSet<Arc<str>>>,
}

/// The ids of the entries in a batch that SQS or SNS accepted, and of those that failed.
#[derive(Debug, Default)]
struct BatchAnswer {
    accepted: Vec<String>,
    failed: Vec<(String, AwsError)>,
}

impl TargetClient for AwsSender {
    async fn connect(&self) -> Result<(), DeliveryError> {
        self.client
            .reuse_or_connect(|_| true, connect(&self.config))
            .await?
            .mark_connection_reusable();
        Ok(())
    }

    async fn attempt(&self, job: &DeliveryJob) -> AttemptVerdicts {
        let Some(topic) = job.records().next().map(|record| &record.topic) else {
            return AttemptVerdicts::All(DeliveryVerdict::Accepted);
        };
        let client = match self.client.reuse_or_connect(|_| true, connect(&self.config)).await {
            Ok(client) => client,
            Err(error) => return AttemptVerdicts::All(error.into()),
        };
        let entries: Vec<AwsEntry<'_>> = job
            .records()
            .map(|record| AwsEntry::new(record, &self.config))
            .collect();
        self.warn_of_moved_headers(&entries);
        let subject = self.describe_destination(topic);
        let count = entries.len();
        let sent = match self.refuse_bad_target_name_or_size(topic, &entries) {
            Some(verdict) => {
                client.mark_connection_reusable();
                return AttemptVerdicts::All(verdict);
            }
            None => self.send_batch(&client, topic, &entries).await,
        };
        match sent.as_ref().map_err(CallError::cause) {
            Err(Some(AwsErrorCause::Expired | AwsErrorCause::BadCredentials | AwsErrorCause::NoPermission)) => {
                aws::force_credential_renewal(&self.config.identity);
            }
            // A new client reads the certificate files again.
            Err(None) => {}
            _ => client.mark_connection_reusable(),
        }
        match sent {
            Ok(answer) => AttemptVerdicts::Each((0..count).map(|id| answer.entry_verdict(id, &subject)).collect()),
            Err(error) => AttemptVerdicts::of_failed_request(error.to_delivery_verdict(&subject), count),
        }
    }

    fn target_name(&self, job: &DeliveryJob) -> String {
        self.describe_destination(job.records().next().map_or("", |record| &record.topic))
    }

    fn record_size_in_request(&self, record: &Record) -> u64 {
        entry::entry_bytes_upper_bound(record)
    }
}

impl ReaderLookup for AwsSender {
    const READER: &str = "subscription";
    const LOOKUP_AGE: Duration = Duration::from_secs(60);

    /// Only for SNS.
    async fn find_readers(&self, topic: &str) -> Option<TopicReaders> {
        let client = self
            .client
            .reuse_or_connect(|_| true, connect(&self.config))
            .await
            .ok()?;
        let arn = sns::topic_arn(&client, self.config.account.as_deref()?, topic);
        let readers = sns::list_readers(&client, &arn).await;
        // The publish meets the same fault, and deals with it.
        client.mark_connection_reusable();
        readers.ok()
    }
}

impl AwsSender {
    pub(crate) fn new(config: &AwsConfig) -> Self {
        Self {
            config: config.clone(),
            client: SharedConnection::default(),
            queue_urls: Mutex::default(),
            reported_headers: Mutex::default(),
        }
    }

    /// Names each header once.
    fn warn_of_moved_headers(&self, entries: &[AwsEntry<'_>]) {
        let mut reported = self.reported_headers.lock().unwrap_or_else(PoisonError::into_inner);
        let moved = entries.iter().flat_map(|entry| &entry.attributes.moved);
        let new = Vec::from_iter(
            moved.filter(|name| reported.len() < MAX_REPORTED_HEADERS && reported.insert(Arc::clone(name))),
        );
        if !new.is_empty() {
            log_failure!(warn, describe_moved_headers(new.into_iter()));
        }
    }

    /// Names a queue or topic for messages.
    fn describe_destination(&self, topic: &str) -> String {
        match self.config.service {
            AwsService::Sqs => format!("SQS queue `{topic}`"),
            AwsService::Sns => format!("SNS topic `{topic}`"),
        }
    }

    /// Refuses a name or a size that the service would refuse. A record that is too large is alone in its batch.
    fn refuse_bad_target_name_or_size(&self, topic: &str, entries: &[AwsEntry<'_>]) -> Option<DeliveryVerdict> {
        if !AwsConfig::is_valid_queue_or_topic_name(topic) {
            let why = diagnosis!(
                "the name of the event's queue or topic is not valid in AWS: expected {}",
                AwsConfig::NAME
            );
            return Some(DeliveryVerdict::refused(RecordFault::UnknownTopic, why));
        }
        let (bytes, limit): (u64, _) = (
            entries.iter().map(AwsEntry::byte_len).sum(),
            self.config.max_message_bytes,
        );
        (bytes > limit).then(|| {
            let why = diagnosis!(
                "the message has {bytes} bytes with its attributes, expected at most {limit} (`max_message_bytes`)"
            );
            DeliveryVerdict::refused(RecordFault::TooLarge, why)
        })
    }

    async fn send_batch(
        &self,
        client: &AwsClient,
        topic: &Arc<str>,
        entries: &[AwsEntry<'_>],
    ) -> Result<BatchAnswer, CallError> {
        let url = match (self.config.service, self.config.account.as_deref()) {
            (AwsService::Sns, account) => {
                let arn = sns::topic_arn(client, account.unwrap_or_default(), topic);
                return sns::publish_batch(client, &arn, entries).await;
            }
            (AwsService::Sqs, Some(account)) => sqs::queue_url_in_account(client, account, topic),
            (AwsService::Sqs, None) => self.resolve_queue_url(client, topic).await?,
        };
        sqs::send_batch(client, &url, entries).await
    }

    async fn resolve_queue_url(&self, client: &AwsClient, queue: &Arc<str>) -> Result<String, CallError> {
        let known = self
            .queue_urls
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .get(queue)
            .cloned();
        if let Some(url) = known {
            return Ok(url);
        }
        let found = sqs::look_up_queue_url(client, queue, None).await;
        let mut urls = self.queue_urls.lock().unwrap_or_else(PoisonError::into_inner);
        let url = match (found, urls.values().next().and_then(|url| url.rsplit_once('/'))) {
            // Without a permission, the look-up says that the queue is missing. Sending tells the two cases apart.
            (Err(error), Some((account, _))) if error.cause() == Some(AwsErrorCause::Missing) => {
                return Ok(format!("{account}/{queue}"));
            }
            (found, _) => found?,
        };
        if urls.len() >= MAX_URLS {
            urls.clear();
        }
        urls.insert(Arc::clone(queue), url.clone());
        Ok(url)
    }
}

impl BatchAnswer {
    /// An entry that the answer does not name is not acknowledged.
    fn entry_verdict(&self, id: usize, subject: &str) -> DeliveryVerdict {
        let id = id.to_string();
        match self.failed.iter().find(|(failed, _)| *failed == id) {
            Some((_, error)) => error.to_delivery_verdict(subject),
            None if self.accepted.contains(&id) => DeliveryVerdict::Accepted,
            None => DeliveryVerdict::retry_later(
                AttemptFailure::Busy,
                diagnosis!("{subject} does not answer for a message of the batch, expected a result")
                    .with_remedy("check `endpoint` of the sink"),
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
