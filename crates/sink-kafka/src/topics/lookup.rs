//! Looks topics up: whether they exist, and which records they accept. All calls block.
//!
//! A record waits for one topic, and only that topic is created or reported as a fault. The other topics share its round
//! trips.

use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant};

use rdkafka::client::{ClientContext, DefaultClientContext};
use rdkafka::error::RDKafkaErrorCode as Code;
use rdkafka::metadata::Metadata;
use rdkafka::producer::Producer as _;
use tailpost_clients::kafka::metadata::{
    REQUEST_TIMEOUT, TopicPartitions, contains_topic, first_broker_id, unavailable_error,
};
use tailpost_clients::kafka::native::creation::TopicCreationMode;
use tailpost_clients::kafka::native::describe::{
    request_broker_settings, request_topic_partitions, request_topic_settings,
};
use tailpost_clients::kafka::settings::KafkaSettings;
use tailpost_clients::kafka::wait_reason::KafkaLookupError;
use tailpost_config as config;
use tailpost_core::delivery::{DeliveryError, DeliveryErrorKind, RecordFault};
use tailpost_core::report::diagnosis;

use super::creation::{create_event_topic, topic_creation_error, wait_for_partitions_online};
use super::dead_letters::{describe_compacted_dead_letter_topic, limit_for_new_dead_letter_topic};
use super::limits::{BrokerSettings, TopicLimits};
use crate::client::configured_client_property;
use crate::producer::SharedProducer;
use crate::request_limit::find_request_size_limit;

/// How long one look-up waits for a topic that tailpost or the broker creates.
const CREATION_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the brokers may take to learn of a topic that the application created just before its event.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(1);
const ASK_AGAIN: Duration = Duration::from_millis(50);
/// How long the broker's own settings serve further look-ups.
const BROKER_FACTS_VALID: Duration = Duration::from_secs(5);

type Client = rdkafka::client::Client<DefaultClientContext>;

/// The policy for a record whose topic does not exist and is not created automatically.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum UnknownTopicPolicy {
    /// The record waits until its topic exists.
    Wait,
    /// The record is rejected, unless it is for the topic `except`: a dead letter waits for the dead-letter topic.
    Reject { except: Option<String> },
    /// Like `Reject`, but the first such answer counts. Other keys must not wait, and a hold ends by itself.
    Hold { except: Option<String> },
}

impl UnknownTopicPolicy {
    fn rejects_records_for_topic(&self, topic: &str) -> bool {
        match self {
            Self::Wait => false,
            Self::Reject { except } | Self::Hold { except } => except.as_deref() != Some(topic),
        }
    }
}

/// One look-up.
pub(super) struct TopicLookup {
    pub(super) producer: SharedProducer,
    pub(super) kafka: Arc<config::KafkaConfig>,
    pub(super) unknown: UnknownTopicPolicy,
    pub(super) needed: Arc<str>,
    pub(super) is_for_dead_letters: bool,
    /// How to create the needed topic; `None` if tailpost must not create it.
    pub(super) creation: Option<config::CreateTopics>,
    /// The age of the record that waits.
    pub(super) record_age: Duration,
    /// Whether the last look-up of `needed` did not find it.
    pub(super) was_missing: bool,
    pub(super) others: Vec<Arc<str>>,
    pub(super) broker: Option<BrokerSettings>,
}

pub(super) struct LookupResults {
    /// The limits of the needed topic, or the reason to reject its records.
    pub(super) needed: Result<TopicLimits, DeliveryError>,
    /// The same for each other topic with a clear answer.
    pub(super) others: Vec<(Arc<str>, Result<TopicLimits, DeliveryError>)>,
    pub(super) broker: Option<BrokerSettings>,
}

impl TopicLookup {
    /// # Errors
    /// `Unavailable` if a retry can succeed, and `Refused` if a person must act.
    pub(super) fn run(mut self, client: &Client) -> Result<LookupResults, KafkaLookupError> {
        self.broker
            .take_if(|facts| facts.read_at.elapsed() > BROKER_FACTS_VALID);
        let (broker, shape) = match self.create_needed_topic_if_missing(client) {
            Err(KafkaLookupError::Answered(error)) if error.kind.is_record_fault() => {
                return Ok(self.failed_lookup_results(error));
            }
            is_created => self.wait_for_needed_topic(client, is_created?)?,
        };
        match shape {
            Err(error) if !error.kind.is_record_fault() => Err(error.into()),
            Err(error) if self.others.is_empty() => Ok(self.failed_lookup_results(error)),
            shape => {
                let compacted = self
                    .is_for_dead_letters
                    .then(|| describe_compacted_dead_letter_topic(&self.needed));
                let results = self.fetch_limits_of_all_topics(client, broker, shape)?;
                let is_compacted = results
                    .needed
                    .as_ref()
                    .is_ok_and(|limits| limits.needs_key == Some(true));
                compacted
                    .filter(|_| is_compacted)
                    .map_or(Ok(results), |text| Err(DeliveryError::refused(text).into()))
            }
        }
    }

    fn failed_lookup_results(&self, error: DeliveryError) -> LookupResults {
        LookupResults {
            needed: Err(error),
            others: Vec::new(),
            broker: self.broker,
        }
    }

    /// Returns whether `create_topics` has created the topic.
    fn create_needed_topic_if_missing(&self, client: &Client) -> Result<bool, KafkaLookupError> {
        let Some(wanted) = self.creation else {
            return Ok(false);
        };
        let name = &*self.needed;
        // A request for this topic's metadata would make the broker create it with its own defaults.
        let described = self
            .broker
            .and_then(|broker| request_topic_partitions(client, broker.id, &[name]).wait().ok());
        let exists = match described {
            Some(shapes) => shapes.values().any(Result::is_ok),
            None => contains_topic(&self.fetch_metadata_and_broker_id(client, None)?.0, name),
        };
        if !exists {
            create_event_topic(
                client,
                name,
                wanted,
                self.choose_size_limit(client)?,
                self.is_for_dead_letters,
                TopicCreationMode::Real,
            )
            .map_err(|error| topic_creation_error(name, &error))?;
        }
        Ok(!exists)
    }

    /// The size limit with which to create the needed topic; `None` for the brokers' default.
    fn choose_size_limit(&self, client: &Client) -> Result<Option<u64>, KafkaLookupError> {
        if !self.is_for_dead_letters {
            return Ok(None);
        }
        let (_, broker) = self.fetch_metadata_and_broker_id(client, None)?;
        let settings = request_broker_settings(client, broker).wait_for_single_answer();
        Ok(limit_for_new_dead_letter_topic(&settings.unwrap_or_default()))
    }

    /// Asks for the topic until it exists, or nobody seems to create it. Also returns the broker that has answered.
    fn wait_for_needed_topic(
        &mut self,
        client: &Client,
        is_created: bool,
    ) -> Result<(i32, Result<TopicPartitions, DeliveryError>), KafkaLookupError> {
        let mut missing_since = None;
        loop {
            let (metadata, broker) = self.fetch_metadata_and_broker_id(client, Some(&self.needed))?;
            let topic = metadata.topics().iter().find(|topic| topic.name() == &*self.needed);
            let code = match topic.map(|topic| (topic.error(), TopicPartitions::from(topic))) {
                Some((None, shape)) => {
                    if is_created || self.was_missing || missing_since.is_some() {
                        wait_for_partitions_online(client, &self.needed, shape.partitions);
                    }
                    if let Some(native) = &self.producer.native {
                        // librdkafka refuses a record for a partition that its own metadata lacks.
                        self.fetch_metadata_and_broker_id(native.client(), Some(&self.needed))?;
                    }
                    return Ok((broker, Ok(shape)));
                }
                Some((Some(code), _)) => Code::from(code),
                None => Code::UnknownTopicOrPartition,
            };
            let timeout = match code {
                Code::TopicAuthorizationFailed | Code::InvalidTopic => Duration::ZERO,
                _ if self.was_missing && !is_created => Duration::ZERO,
                _ if is_created || self.fetch_broker_settings(client, broker).may_create_topics => CREATION_TIMEOUT,
                _ => PROPAGATION_TIMEOUT.saturating_sub(self.record_age),
            };
            if missing_since.get_or_insert_with(Instant::now).elapsed() >= timeout {
                return Ok((broker, Err(self.unusable_topic_error(&self.needed, code))));
            }
            sleep(ASK_AGAIN);
        }
    }

    /// Asking for one topic creates it, if the broker creates topics automatically.
    fn fetch_metadata_and_broker_id(
        &self,
        client: &rdkafka::client::Client<impl ClientContext>,
        topic: Option<&str>,
    ) -> Result<(Metadata, i32), KafkaLookupError> {
        let bootstrap = &self.producer.context().bootstrap;
        let answer = bootstrap.fetch_metadata(client, topic, REQUEST_TIMEOUT);
        let metadata = answer.map_err(|error| match error.rdkafka_error_code() {
            Some(Code::OperationTimedOut | Code::BrokerTransportFailure | Code::AllBrokersDown) => {
                KafkaLookupError::no_answer(bootstrap.brokers())
            }
            _ => unavailable_error(diagnosis!(
                "cannot read the metadata of topic `{}`: {error}",
                self.needed
            ))
            .into(),
        })?;
        // An answer without brokers may lack topics too. Do not trust it, because a missing topic can get the record
        // rejected.
        let first = first_broker_id(&metadata, bootstrap.brokers())?;
        let answering = metadata.orig_broker_id();
        let is_listed = metadata.brokers().iter().any(|broker| broker.id() == answering);
        Ok((metadata, if is_listed { answering } else { first }))
    }

    fn fetch_broker_settings(&mut self, client: &Client, id: i32) -> BrokerSettings {
        *self.broker.get_or_insert_with(|| {
            let mut may_create_topics =
                configured_client_property(&self.kafka, &["allow.auto.create.topics"]) != Some("false");
            let request_limit =
                find_request_size_limit(self.producer.context().bootstrap.provider(), &self.kafka, || {
                    let settings = request_broker_settings(client, id)
                        .wait_for_single_answer()
                        .unwrap_or_default();
                    may_create_topics &= settings.text_value("auto.create.topics.enable") != Some("false");
                    settings
                });
            BrokerSettings {
                id,
                request_limit,
                may_create_topics,
                read_at: Instant::now(),
            }
        })
    }

    /// Takes one round trip for all topics.
    fn fetch_limits_of_all_topics(
        mut self,
        client: &Client,
        broker: i32,
        needed: Result<TopicPartitions, DeliveryError>,
    ) -> Result<LookupResults, KafkaLookupError> {
        let mut names = Vec::from_iter(self.others.iter().map(|name| &**name));
        let shapes = request_topic_partitions(client, broker, &names);
        names.push(&self.needed);
        let settings = request_topic_settings(client, broker, &names);
        let request_limit = self.fetch_broker_settings(client, broker).request_limit;
        let shapes = shapes.wait().unwrap_or_default();
        let mut settings = settings.wait();
        let assumed = &self.producer.context().assumed;
        let mut limits = |name: &str, shape| {
            let answer = settings
                .as_mut()
                .map_err(|code| *code)
                .and_then(|all| all.remove(name).unwrap_or(Err(Code::Unknown)));
            settings_or_empty_if_hidden(name, answer)
                .map(|settings| TopicLimits::new(name, shape, &settings, request_limit, &self.kafka, assumed))
        };
        let needed = match needed {
            Ok(shape) => Ok(limits(&self.needed, shape)?),
            Err(rejection) => Err(rejection),
        };
        let others = self.others.iter().filter_map(|name| {
            let answer = match *shapes.get(&**name)? {
                Ok(shape) => Ok(limits(name, shape).ok()?),
                Err(code) => {
                    Err(Some(self.unusable_topic_error(name, code)).filter(|error| error.kind.is_record_fault())?)
                }
            };
            Some((Arc::clone(name), answer))
        });
        Ok(LookupResults {
            needed,
            others: others.collect(),
            broker: self.broker,
        })
    }

    fn unusable_topic_error(&self, name: &str, code: Code) -> DeliveryError {
        let rejected = DeliveryErrorKind::Record(RecordFault::UnknownTopic);
        // Only these codes prove that the topic is missing. Another code can mean that it is being created.
        let stays_missing =
            matches!(code, Code::UnknownTopicOrPartition | Code::UnknownTopic) && self.kafka.create_topics.is_none();
        match code {
            Code::TopicAuthorizationFailed => DeliveryError::refused(
                diagnosis!("the Kafka user may not describe topic `{name}`")
                    .with_remedy("allow the user to describe and write to it"),
            ),
            Code::InvalidTopic => DeliveryError::new(
                rejected,
                format!("the broker does not accept `{name}` as a topic's name"),
            ),
            _ => {
                let kind = if stays_missing && self.unknown.rejects_records_for_topic(name) {
                    rejected
                } else {
                    DeliveryErrorKind::Unavailable
                };
                DeliveryError::new(
                    kind,
                    diagnosis!(
                        "topic `{name}` does not exist and the broker does not create it ({code}), expected an \
                         existing topic"
                    )
                    .with_remedy("create it, or set create_topics"),
                )
            }
        }
    }
}

fn settings_or_empty_if_hidden(
    topic: &str,
    answer: Result<KafkaSettings, Code>,
) -> Result<KafkaSettings, DeliveryError> {
    answer.or_else(|code| match code {
        Code::TopicAuthorizationFailed
        | Code::ClusterAuthorizationFailed
        | Code::UnsupportedVersion
        | Code::UnsupportedFeature => Ok(KafkaSettings::default()),
        _ => Err(unavailable_error(diagnosis!(
            "cannot read max.message.bytes of topic `{topic}`: {code}"
        ))),
    })
}
