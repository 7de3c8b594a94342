//! Publishes records to Google Pub/Sub. A request has one topic and one ordering key, and succeeds or fails as a whole.

mod api;
mod errors;
mod message;
mod preflight;

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use api::PubsubApi;
use errors::{CallError, PubsubErrorCause};
pub(crate) use preflight::check_pubsub_sink;
use preflight::{Readers, find_readers};
use tailpost_config::{OrderingConfig, PubsubConfig};
use tailpost_core::delivery::DeliveryError;
use tailpost_core::report::{diagnosis, log_failure};
use tailpost_sink::engine::{AttemptVerdicts, DeliveryJob, DeliveryVerdict, TargetClient};

use super::reader_guard::{ReaderLookup, TopicReaders};
use super::shared_connection::{ConnectionLease, SharedConnection};

#[derive(Debug)]
pub(crate) struct PubsubSender {
    config: PubsubConfig,
    ordering: OrderingConfig,
    api: SharedConnection<PubsubApi>,
    has_warned_of_order: AtomicBool,
}

impl PubsubSender {
    pub(crate) fn new(config: &PubsubConfig, ordering: &OrderingConfig) -> Self {
        Self {
            config: config.clone(),
            ordering: ordering.clone(),
            api: SharedConnection::default(),
            has_warned_of_order: AtomicBool::new(false),
        }
    }

    async fn lease_api(&self) -> Result<ConnectionLease<'_, PubsubApi>, DeliveryError> {
        self.api
            .reuse_or_connect(|_| true, async { PubsubApi::new(&self.config) })
            .await
    }

    async fn publish(&self, job: &DeliveryJob) -> Result<(), CallError> {
        let body = message::build_publish_request(job.records())?;
        let api = self.lease_api().await?;
        let answer = api
            .call(&api::topic_path(topic_of(job), ":publish"), Some(body.into()))
            .await;
        // A new client reads the certificate files again.
        if matches!(answer, Ok(_) | Err(CallError::Service(_))) {
            api.mark_connection_reusable();
        }
        match answer?["messageIds"].as_array() {
            Some(ids) if ids.len() == job.items.len() => Ok(()),
            _ => Err(CallError::unreadable_answer(200)),
        }
    }
}

impl TargetClient for PubsubSender {
    async fn connect(&self) -> Result<(), DeliveryError> {
        let api = self.lease_api().await?;
        api.token().await?;
        api.mark_connection_reusable();
        Ok(())
    }

    async fn attempt(&self, job: &DeliveryJob) -> AttemptVerdicts {
        let Err(error) = self.publish(job).await else {
            return AttemptVerdicts::All(DeliveryVerdict::Accepted);
        };
        AttemptVerdicts::of_failed_request(error.to_delivery_verdict(&self.target_name(job)), job.items.len())
    }

    fn target_name(&self, job: &DeliveryJob) -> String {
        format!("Pub/Sub topic `{}`", topic_of(job))
    }
}

impl ReaderLookup for PubsubSender {
    const READER: &str = "subscription";
    /// Each lookup uses the project's quota for administrative calls.
    const LOOKUP_AGE: Duration = Duration::from_secs(60);

    async fn find_readers(&self, topic: &str) -> Option<TopicReaders> {
        let api = self.lease_api().await.ok()?;
        let readers = find_readers(&api, topic, &self.ordering).await;
        // The publish meets the same fault, and deals with it.
        api.mark_connection_reusable();
        match readers {
            Ok(Readers::Unknown) => Some(TopicReaders::Hidden),
            Ok(Readers::Nobody) => Some(TopicReaders::Nobody),
            Ok(readers @ Readers::OnlyUnordered) if !self.has_warned_of_order.swap(true, Ordering::Relaxed) => {
                log_failure!(
                    warn,
                    diagnosis!("Pub/Sub topic `{topic}` {}", readers.to_finding(topic).diagnosis)
                );
                Some(TopicReaders::Present)
            }
            Ok(Readers::OnlyUnordered | Readers::Subscribed) => Some(TopicReaders::Present),
            Err(error) => (error.cause() == Some(PubsubErrorCause::MissingTopic)).then_some(TopicReaders::NoTopic),
        }
    }
}

fn topic_of(job: &DeliveryJob) -> &str {
    job.records().next().map_or("", |record| &record.topic)
}
