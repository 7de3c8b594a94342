//! Saves checkpoints over the direct producer's connections, so that a pipeline keeps no librdkafka client for them.
//!
//! Each save is a transaction with one record. A step whose outcome is unknown is repeated with the same bytes, if need be by the
//! next save. The `machine` does not serve here, because it ends at a refusal, and the events must go on while only the
//! checkpoint is refused.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tailpost_clients::kafka::admin::KafkaAdmin;
use tailpost_clients::kafka::connection::server_timeout_message;
use tailpost_clients::kafka::provider::KafkaProvider;
use tailpost_clients::kafka::remedies::advice_for_rejection;
use tailpost_clients::kafka::replicas::explain_replica_shortage;
use tailpost_clients::kafka::transaction::is_fenced;
use tailpost_config::KafkaConfig;
use tailpost_config::pipeline::KafkaProducer;
use tailpost_core::record::Record;
use tailpost_core::report::{Diagnosis, diagnosis};
use tailpost_stores::checkpoints::KafkaStoreError;
use tailpost_stores::checkpoints::kafka::{CheckpointWriter, PARTITION};
use tokio::time::sleep;

use super::batch::OpenBatch;
use super::connection::{BrokerConnection, ConnectionError, within};
use super::messages::{Address, Answer, Code, Identity, PartitionName, RequestBody};
use super::questions::connect_to_any_broker;
use super::settings::DirectSettings;
use super::wire::ask;

/// A new cluster first creates its topic of transactions.
const FENCE_TIMEOUT: Duration = Duration::from_secs(10);
/// A slower save is reported as a problem.
const SAVE_TIMEOUT: Duration = Duration::from_secs(5);
const FIRST_RETRY_DELAY: Duration = Duration::from_millis(10);
const MAX_RETRY_DELAY: Duration = Duration::from_millis(500);
/// The open transaction of a killed process holds back the starts of all pipelines that share the topic.
const MAX_TRANSACTION_TIMEOUT: Duration = Duration::from_secs(15);

struct DirectCheckpointWriter {
    kafka: Arc<KafkaConfig>,
    settings: DirectSettings,
    partition: PartitionName,
    identity: Identity,
    sequence: i32,
    /// The requests that the open transaction still needs.
    steps: VecDeque<RequestBody>,
    coordinator: Option<Address>,
    leader: Option<Address>,
    connections: HashMap<Address, BrokerConnection>,
}

/// The [`WriterFactory`](tailpost_stores::checkpoints::kafka::WriterFactory) of a running pipeline.
pub fn make_checkpoint_writer(
    kafka: &Arc<KafkaConfig>,
    topic: &str,
    transactional_id: &str,
) -> Option<Box<dyn CheckpointWriter>> {
    if kafka.choose_producer().producer() != KafkaProducer::Direct {
        return None;
    }
    let mut settings = DirectSettings::new(kafka, true);
    (settings.transactional_id, settings.codec) = (Some(transactional_id.to_owned()), None);
    settings.transaction_timeout = settings.transaction_timeout.min(MAX_TRANSACTION_TIMEOUT);
    Some(Box::new(DirectCheckpointWriter {
        kafka: Arc::clone(kafka),
        settings,
        partition: PartitionName {
            topic: topic.into(),
            number: PARTITION,
        },
        identity: Identity { id: -1, epoch: -1 },
        sequence: 0,
        steps: VecDeque::new(),
        coordinator: None,
        leader: None,
        connections: HashMap::new(),
    }))
}

impl CheckpointWriter for DirectCheckpointWriter {
    fn fence(&mut self) -> BoxFuture<'_, Result<(), KafkaStoreError>> {
        self.steps = [RequestBody::InitProducerId].into();
        Box::pin(self.take_steps("begin to save checkpoints", FENCE_TIMEOUT))
    }

    fn save<'a>(&'a mut self, key: &'a str, value: Option<&'a [u8]>) -> BoxFuture<'a, Result<(), KafkaStoreError>> {
        const SAVE: &str = "save checkpoint";
        Box::pin(async move {
            self.take_steps(SAVE, SAVE_TIMEOUT).await?;
            let (identity, partition) = (self.identity, self.partition.clone());
            let record = Record {
                topic: Arc::clone(&partition.topic),
                partition: Some(PARTITION),
                key: Some(Bytes::copy_from_slice(key.as_bytes())),
                value: value.map(Bytes::copy_from_slice),
                headers: Default::default(),
                timestamp_ms: jiff::Timestamp::now().as_millisecond(),
                metadata: None,
                encoded_from: None,
            };
            let batch = OpenBatch::new(&record).seal(identity, &mut self.sequence, true);
            self.steps.extend([
                RequestBody::AddPartitions(identity, vec![partition.clone()]),
                RequestBody::Produce(vec![(partition, batch)]),
                RequestBody::EndTransaction {
                    identity,
                    commits: true,
                },
            ]);
            self.take_steps(SAVE, SAVE_TIMEOUT).await
        })
    }
}

impl DirectCheckpointWriter {
    /// Gives each step `limit` to succeed. A step that fails stays for the next call.
    async fn take_steps(&mut self, action: &str, limit: Duration) -> Result<(), KafkaStoreError> {
        let (mut deadline, mut delay) = (Instant::now() + limit, FIRST_RETRY_DELAY);
        while let Some(step) = self.steps.front().cloned() {
            let Err(error) = within(limit, Box::pin(self.take_step(&step))).await else {
                self.steps.pop_front();
                (deadline, delay) = (Instant::now() + limit, FIRST_RETRY_DELAY);
                continue;
            };
            if let Some(lasting) = self.classify(action, &error) {
                return Err(lasting);
            }
            if error.code != Code::ConcurrentTransactions {
                (self.coordinator, self.leader) = (None, None);
                self.connections.clear();
            }
            if Instant::now() >= deadline {
                let reason = self.explain_delay(action, &error).await;
                return Err(KafkaStoreError::Unavailable { reason });
            }
            sleep(delay).await;
            delay = MAX_RETRY_DELAY.min(delay * 2);
        }
        Ok(())
    }

    async fn take_step(&mut self, step: &RequestBody) -> Result<(), ConnectionError> {
        let broker = self.find_broker(matches!(step, RequestBody::Produce(_))).await?;
        // The connection is out of the map during the call, because a failed or cancelled call spoils it.
        let mut idle = self.connections.remove(&broker);
        let mut connection = match idle.take_if(|idle| idle.is_usable(self.settings.longest_idle, Instant::now())) {
            Some(connection) => connection,
            None => BrokerConnection::connect(&broker, &self.settings).await?,
        };
        let answer = ask(&mut connection, step, &self.settings).await?;
        self.connections.insert(broker, connection);
        match answer {
            Answer::Identity(identity) => self.identity = identity,
            Answer::Done => {}
            Answer::Written { results, .. } => match results.get(&self.partition).map(|result| result.code) {
                Some(Code::NoError | Code::DuplicateSequenceNumber) => {}
                code => return Err(error_of(code)),
            },
            Answer::Error(code, _) => return Err(error_of(Some(code))),
            _ => return Err(error_of(None)),
        }
        Ok(())
    }

    /// The address of the partition's leader, or else of the transaction's coordinator.
    async fn find_broker(&mut self, is_leader: bool) -> Result<Address, ConnectionError> {
        let (known, question) = if is_leader {
            (
                &mut self.leader,
                RequestBody::Metadata(vec![Arc::clone(&self.partition.topic)]),
            )
        } else {
            (&mut self.coordinator, RequestBody::FindCoordinator)
        };
        if let Some(broker) = known {
            return Ok(broker.clone());
        }
        let mut any = connect_to_any_broker(&self.settings).await?;
        let broker = match ask(&mut any, &question, &self.settings).await? {
            Answer::Coordinator(broker) => broker,
            Answer::Leaders(mut view) => {
                let code = view
                    .topic_errors
                    .into_values()
                    .next()
                    .or(Some(Code::LeaderNotAvailable));
                let leader = view.leaders.remove(&self.partition).and_then(|leader| leader.broker);
                leader.ok_or_else(|| error_of(code))?
            }
            Answer::Error(code, _) => return Err(error_of(Some(code))),
            _ => return Err(error_of(None)),
        };
        Ok(known.insert(broker).clone())
    }

    /// `None` if the error can pass within moments.
    fn classify(&self, action: &str, error: &ConnectionError) -> Option<KafkaStoreError> {
        let (topic, id) = (&self.partition.topic, self.settings.transactional_id.as_deref()?);
        let text = diagnosis!("cannot {action} to topic `{topic}`: {error}");
        let remedy = match error.code {
            Code::Authentication | Code::SSL => "check the sink's credentials and certificates".to_owned(),
            Code::MessageSizeTooLarge => "raise max.message.bytes of the topic".to_owned(),
            // This producer cannot go on. A new one would fence other instances, which only the claim of a session may do.
            code if is_fenced(code) || is_producer_forgotten(code) => {
                let (topic, reason) = (topic.to_string(), error.to_string().into());
                return Some(KafkaStoreError::Fenced { topic, reason });
            }
            code => advice_for_rejection(code, id, KafkaProvider::from_addresses(&self.kafka.brokers))?,
        };
        let text = text.with_remedy(remedy);
        Some(KafkaStoreError::Refused { text })
    }

    async fn explain_delay(&self, action: &str, error: &ConnectionError) -> Diagnosis {
        if error.code == Code::BrokerTransportFailure {
            return server_timeout_message(&self.settings.brokers);
        }
        let (kafka, topic) = (Arc::clone(&self.kafka), Arc::clone(&self.partition.topic));
        let search = move || explain_replica_shortage(&KafkaAdmin::new(&kafka).ok()?, &topic);
        let shortage = tokio::time::timeout(SAVE_TIMEOUT / 2, tokio::task::spawn_blocking(search)).await;
        match shortage {
            Ok(Ok(Some(shortage))) => shortage,
            _ => diagnosis!("cannot {action} to topic `{}`: {error}", self.partition.topic),
        }
    }
}

/// `code` is `None` for an answer that does not fit the request.
fn error_of(code: Option<Code>) -> ConnectionError {
    let code = code.unwrap_or(Code::BadMessage);
    ConnectionError::new(code, code)
}

/// A broker forgets a producer that has been idle for days, and a transaction that has timed out.
fn is_producer_forgotten(code: Code) -> bool {
    matches!(
        code,
        Code::InvalidProducerIdMapping
            | Code::UnknownProducerId
            | Code::OutOfOrderSequenceNumber
            | Code::InvalidTransactionalState
    )
}
