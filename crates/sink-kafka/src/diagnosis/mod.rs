//! Uses separate clients to find out why a producer is stalled. librdkafka retries most failures without naming them.

pub(crate) mod cluster_state;
pub(crate) mod producer_activity;
pub(crate) mod reachability;

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use rdkafka::producer::Producer as _;
use tailpost_clients::kafka::admin::LazyKafkaAdmin;
use tailpost_clients::kafka::connection::RENEWED;
use tailpost_clients::kafka::metadata::BrokerQuestion;
use tailpost_clients::kafka::native::calls::{has_received_metadata, set_debug_log};
use tailpost_clients::kafka::provider::KafkaProvider;
use tailpost_clients::kafka::replicas;
use tailpost_clients::kafka::wait_reason::SinkWaitReason;
use tailpost_config as config;
use tailpost_core::report::{Diagnosis, diagnosis};
use tokio::time::sleep;

use super::client::{DEFAULT_BATCH_SIZE, describe_refused_write, wanted_batch_size};
use super::direct::list_topics_of_transaction;
use super::producer::Producer;
use super::request_limit;

/// Interval between two checks of the producer. A broker has twice this time to answer.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// A large record is suspected of causing the stall if it is still unacknowledged after this many checks.
const SUSPECT_AFTER: u32 = 5;

/// The topics that the producer writes to, and the request limit that it assumes.
#[derive(Debug, Clone, Default)]
pub(crate) struct Destinations {
    pub(crate) topics: BTreeSet<Arc<str>>,
    /// The highest request limit assumed for any topic; `u64::MAX` if a topic has no known limit.
    pub(crate) request_limit: u64,
}

/// A stall: records or a transaction call have waited longer than one check interval.
struct Stall {
    destinations: Destinations,
    /// Size in bytes of a large record that has waited a long time and may cause the stall.
    suspect: Option<u64>,
    /// No batch in flight has more bytes than this.
    largest_batch: u64,
}

impl Stall {
    /// Whether a request in flight can be over the brokers' `limit`. The limit is lower than assumed if a broker was
    /// restarted with a lower limit, or did not tell its limit before.
    fn may_exceed(&self, limit: u64, kafka: &config::KafkaConfig) -> bool {
        let room = |topic| request_limit::max_batch_bytes_in_request(limit, kafka, topic);
        let mut topics = self.destinations.topics.iter();
        limit < self.destinations.request_limit && topics.any(|topic| room(topic) < self.largest_batch)
    }
}

enum ClusterFinding {
    NoAnswer,
    /// The brokers answer. Holds the cause of the stall and its remedy, or `None` if no cause was found.
    Answers(Option<Diagnosis>),
    /// The brokers' request limit, in bytes, is too low for the records in flight.
    LowerLimit(u64),
}

/// Keeps the cause of the producer's wait up to date, until the producer is gone.
pub(crate) async fn watch_for_stalls(producer: Weak<Producer>, config: Arc<config::KafkaConfig>) {
    let mut looks = 0_u32;
    loop {
        sleep(CHECK_INTERVAL).await;
        let (mut stall, is_call_slow, admin);
        {
            let Some(producer) = producer.upgrade() else { return };
            let context = producer.context();
            context.clear_expired_throttling();
            admin = producer.admin.clone();
            let native = producer.native.as_ref().map(|native| native.client());
            if native.is_some_and(has_received_metadata) {
                context.record_successful_login();
            }
            looks = if context.activity.detect_stall_or_swap_generations() {
                looks.saturating_add(1)
            } else {
                0
            };
            let obstacle = context.wait_reason();
            is_call_slow = matches!(obstacle, Some(SinkWaitReason::SlowCall(_)));
            let is_stalled = looks > 0 || is_call_slow;
            context.activity.stalled.store(is_stalled, Ordering::Relaxed);
            native.inspect(|client| set_debug_log(client, is_stalled));
            context.lock_retried_refusal().take_if(|_| !is_stalled);
            if !is_stalled && obstacle != Some(SinkWaitReason::NoAnswer) && !context.has_diagnosed_wait_cause() {
                continue;
            }
            if producer.certificates.have_changed() {
                return context.request_sink_restart(RENEWED.into());
            }
            stall = is_stalled.then(|| Stall {
                destinations: context.lock_destinations().clone(),
                suspect: Some(context.activity.max_record_bytes_in_old_generation())
                    .filter(|bytes| *bytes > 0 && looks >= SUSPECT_AFTER),
                // Only the records above the default batch size are noted.
                largest_batch: (context.activity.max_record_bytes())
                    .max(DEFAULT_BATCH_SIZE)
                    .max(wanted_batch_size(&config)),
            });
        }
        if let Some(stall) = stall.as_mut().filter(|_| is_call_slow && config.exactly_once) {
            stall
                .destinations
                .topics
                .extend(list_topics_of_transaction(&config).await);
        }
        let kafka = Arc::clone(&config);
        let found = tokio::task::spawn_blocking(move || diagnose_wait_cause(&kafka, &admin, stall.as_ref())).await;
        let Some(producer) = producer.upgrade() else { return };
        match found {
            Ok(ClusterFinding::Answers(cause)) => {
                let refusal = producer.context().lock_retried_refusal().clone();
                let refusal = refusal.map(|(topic, error)| describe_refused_write(&config.brokers, &topic, error));
                producer.context().set_diagnosed_wait_cause(cause.or(refusal));
            }
            Ok(ClusterFinding::LowerLimit(bytes)) => producer.context().request_sink_restart(diagnosis!(
                "the brokers turned out to accept requests of at most {bytes} bytes; the records in flight are sent \
                 again"
            )),
            Ok(ClusterFinding::NoAnswer) | Err(_) => producer.context().clear_diagnosed_wait_cause(),
        }
    }
}

/// Lets librdkafka's stalled producer learn of a new leader within seconds, although the old one is frozen.
pub(crate) async fn ask_each_broker_while_stalled(producer: Weak<Producer>) {
    loop {
        sleep(CHECK_INTERVAL).await;
        let Some(producer) = producer.upgrade().and_then(|producer| producer.native.clone()) else {
            return;
        };
        let context = producer.context();
        let topic = context.lock_destinations().topics.first().map(ToString::to_string);
        if let Some(topic) = topic.filter(|_| context.activity.stalled.load(Ordering::Relaxed)) {
            let brokers = context.bootstrap.broker_ids();
            // A single broker has no successor.
            if brokers.len() > 1 {
                BrokerQuestion { brokers, topic }.ask(producer.client());
            }
        }
    }
}

/// Queries the cluster for the reason why the producer waits. This call blocks.
fn diagnose_wait_cause(kafka: &config::KafkaConfig, admin: &LazyKafkaAdmin, stall: Option<&Stall>) -> ClusterFinding {
    let metadata = match reachability::fetch_cluster_metadata(kafka, CHECK_INTERVAL * 2) {
        Ok(metadata) => metadata,
        Err(reachability::UnreachableReason::Advertised(fault)) => return ClusterFinding::Answers(Some(fault)),
        Err(_) => return ClusterFinding::NoAnswer,
    };
    let (Some(stall), Some(broker)) = (stall, metadata.brokers().first()) else {
        return ClusterFinding::Answers(None);
    };
    // The admin client can only query brokers that it knows from its own metadata request.
    let Some(admin) = admin
        .reuse_or_create_client()
        .ok()
        .filter(|admin| admin.fetch_metadata(None).is_ok())
    else {
        return ClusterFinding::NoAnswer;
    };
    let limit = request_limit::fetch_request_size_limit(&admin, kafka, broker.id());
    let shortage = replicas::find_replica_shortage(&admin, &metadata, |name| stall.destinations.topics.contains(name));
    match (limit.filter(|limit| stall.may_exceed(*limit, kafka)), shortage) {
        (Some(limit), _) => ClusterFinding::LowerLimit(limit),
        (None, Some(shortage)) => ClusterFinding::Answers(Some(shortage.text)),
        (None, None) => {
            let hint = |bytes| request_limit_hint(&kafka.brokers, bytes, admin.provider());
            ClusterFinding::Answers(stall.suspect.map(hint))
        }
    }
}

fn request_limit_hint(brokers: &str, bytes: u64, provider: KafkaProvider) -> Diagnosis {
    diagnosis!(
        "Kafka at {brokers} answers, but does not acknowledge a record of {bytes} bytes, which may be over the \
         request limit of a broker or proxy"
    )
    .with_remedy(format!(
        "{}; to let the event follow errors.rejected, set message.max.bytes in client_conf to that limit",
        provider.request_size_limit_remedy()
    ))
}
