//! Publishes records to Google Pub/Sub. A request has one topic and one ordering key, and succeeds or fails as a whole.

mod api;
mod errors;
mod message;
mod preflight;
mod subscriptions;

use api::PubsubApi;
use errors::{CallError, PubsubErrorCause};
pub(crate) use preflight::check_pubsub_sink;
use preflight::{Readers, find_readers};
use subscriptions::SubscriptionWatch;
use tailpost_config::{OrderingConfig, PubsubConfig};
use tailpost_core::delivery::DeliveryError;
use tailpost_sink::engine::{AttemptVerdicts, DeliveryJob, DeliveryVerdict, TargetClient};

use super::awaited_topics::AwaitedTopics;
use super::shared_connection::{ConnectionLease, SharedConnection};

#[derive(Debug)]
pub(crate) struct PubsubSender {
    config: PubsubConfig,
    ordering: OrderingConfig,
    api: SharedConnection<PubsubApi>,
    subscriptions: SubscriptionWatch,
    awaited_topics: AwaitedTopics,
}

impl PubsubSender {
    pub(crate) fn new(config: &PubsubConfig, ordering: &OrderingConfig) -> Self {
        Self {
            config: config.clone(),
            ordering: ordering.clone(),
            api: SharedConnection::default(),
            subscriptions: SubscriptionWatch::default(),
            awaited_topics: AwaitedTopics::default(),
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
        let topic = topic_of(job);
        let drops_messages = async {
            let readers = Box::pin(find_readers(&api, topic, &self.ordering)).await?;
            Ok(matches!(readers, Readers::Nobody))
        };
        let answer = match self.awaited_topics.must_wait(topic, drops_messages).await {
            Ok(false) => {
                Box::pin(self.subscriptions.warn_if_due(&api, topic, &self.ordering)).await;
                api.call(&api::topic_path(topic, ":publish"), Some(body.into())).await
            }
            Ok(true) => Err(CallError::NotSubscribedYet),
            Err(error) => Err(error),
        };
        // A new client reads the certificate files again.
        if matches!(answer, Ok(_) | Err(CallError::Service(_) | CallError::NotSubscribedYet)) {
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
        if error.cause() == Some(PubsubErrorCause::MissingTopic) {
            self.awaited_topics.note_missing(topic_of(job));
        }
        AttemptVerdicts::of_failed_request(error.to_delivery_verdict(&self.target_name(job)), job.items.len())
    }

    fn target_name(&self, job: &DeliveryJob) -> String {
        format!("Pub/Sub topic `{}`", topic_of(job))
    }
}

fn topic_of(job: &DeliveryJob) -> &str {
    job.records().next().map_or("", |record| &record.topic)
}
