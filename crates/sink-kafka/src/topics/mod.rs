//! Keeps what the sink knows of its topics, and decides which topics to look up together.
//!
//! A record is rejected only by current facts, because an operator may have created its topic or raised a limit. Facts
//! are current until the relay runs out of events, and for [`MAX_LOOKUP_AGE`] at most. So a backlog needs few look-ups, however
//! many bad events it has.

pub(crate) mod assumptions;
pub(crate) mod creation;
pub(crate) mod dead_letters;
pub(crate) mod limits;
mod lookup;
pub(crate) mod risks;
pub(crate) mod timestamps;

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use limits::{BrokerSettings, TopicLimits};
pub use lookup::UnknownTopicPolicy;
use lookup::{LookupResults, TopicLookup};
use tailpost_clients::kafka::metadata::unavailable_error;
use tailpost_clients::kafka::wait_reason::KafkaLookupError;
use tailpost_config as config;
use tailpost_core::delivery::DeliveryError;
use tailpost_core::record::Record;
use tailpost_core::report::diagnosis;
use tailpost_facts::{PassingAnswer, PassingAnswers};
use timestamps::now_ms;
use tokio::task::JoinHandle;

use super::RETRY_INTERVAL;
use super::client::configured_client_property;
use super::producer::SharedProducer;
use super::topic_writer::TopicWriter;

const MAX_LOOKUP_AGE: Duration = Duration::from_secs(2);
/// A topic is looked up again after this time, for added partitions and changed settings. `client_conf` can shorten it.
const REFRESH_MS: i64 = 5 * 60_000;
/// The client for the look-ups outlasts the pause between two of them, because a record waits for each.
const CLIENT_IDLE_TIMEOUT: Duration = Duration::from_secs(15 * 60);
/// How long the facts of a topic wait for its first record.
const UNUSED_VALID: Duration = Duration::from_secs(60);
/// The most topics in one look-up, beside the needed one. Each makes the answer about 3 kB larger.
const MAX_AT_ONCE: usize = 500;
/// The most missing topics to remember.
const MAX_MISSING: usize = 10_000;

/// The names of the topics that the last session wrote to. The next session looks them up together. It does not keep
/// their limits, because a changed limit may have ended that session.
#[derive(Debug, Clone, Default)]
pub struct LastSessionTopics(Arc<Mutex<HashSet<Arc<str>>>>);

impl LastSessionTopics {
    fn lock(&self) -> MutexGuard<'_, HashSet<Arc<str>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub(crate) struct KnownTopic {
    pub(crate) limits: TopicLimits,
    /// `None` until the current producer gets a record for the topic.
    pub(crate) writer: Option<TopicWriter>,
    read_at: Instant,
    /// The same moment in milliseconds since 1970, the clock that the sink reads anyway.
    read_at_ms: i64,
}

struct MissingTopic {
    rejection: DeliveryError,
    read_at: Instant,
}

/// The topic for which a record waits.
struct NeededTopic {
    name: Arc<str>,
    record_timestamp_ms: i64,
    /// The pause before the next look-up.
    delay: Duration,
    task: Option<JoinHandle<Result<LookupResults, KafkaLookupError>>>,
}

/// The topic of the dead letters.
#[derive(Debug, Clone)]
pub struct DeadLetterTopic {
    pub name: String,
    /// Whether the topic is created even without `create_topics`, because the pipeline file does not name it.
    pub is_always_created: bool,
}

pub(crate) struct TopicCatalog {
    kafka: Arc<config::KafkaConfig>,
    unknown: UnknownTopicPolicy,
    /// False while the relay could not hold a rejected record, as in a backfill.
    pub(crate) can_hold: bool,
    dead_letter_topic: Option<DeadLetterTopic>,
    known: HashMap<Arc<str>, KnownTopic>,
    missing: HashMap<Arc<str>, MissingTopic>,
    /// The topics of the events that follow, and those that have rejected a record since their last look-up.
    wanted: HashSet<Arc<str>>,
    remembered: LastSessionTopics,
    needed: Option<NeededTopic>,
    broker: Option<BrokerSettings>,
    /// When the relay last ran out of events.
    idle_at: Instant,
    refresh_ms: i64,
}

impl TopicCatalog {
    pub(crate) fn new(
        kafka: &Arc<config::KafkaConfig>,
        unknown: UnknownTopicPolicy,
        dead_letter_topic: Option<DeadLetterTopic>,
        remembered: LastSessionTopics,
    ) -> Self {
        let refresh_ms =
            configured_client_property(kafka, &["topic.metadata.refresh.interval.ms"]).and_then(|ms| ms.parse().ok());
        Self {
            kafka: Arc::clone(kafka),
            unknown,
            can_hold: true,
            dead_letter_topic,
            known: HashMap::new(),
            missing: HashMap::new(),
            wanted: HashSet::new(),
            remembered,
            needed: None,
            broker: None,
            idle_at: Instant::now(),
            refresh_ms: refresh_ms.map_or(REFRESH_MS, |ms: u32| i64::from(ms).clamp(1000, REFRESH_MS)),
        }
    }

    /// `None` if the topic is missing or must be looked up.
    pub(crate) fn cached_topic_if_fresh(&mut self, name: &str, now_ms: i64) -> Option<&mut KnownTopic> {
        let topic = self.known.get_mut(name)?;
        (!topic.is_unused_and_expired() && now_ms - topic.read_at_ms < self.refresh_ms).then_some(topic)
    }

    pub(crate) fn missing_topic_error(&self, name: &str) -> Option<DeliveryError> {
        self.missing.get(name).map(|topic| topic.rejection.clone())
    }

    /// Whether the topic's facts are current enough to reject a record. If so, the next look-up renews them.
    pub(crate) fn is_cache_fresh_enough_to_reject(&mut self, name: &Arc<str>, waiting_since: Option<Instant>) -> bool {
        let read_at = self
            .known
            .get(name)
            .map(|topic| topic.read_at)
            .or_else(|| Some(self.missing.get(name)?.read_at));
        self.wanted.insert(Arc::clone(name));
        read_at.is_some_and(|at| is_topic_lookup_current(at, self.idle_at, waiting_since, Instant::now()))
    }

    pub(crate) fn note_relay_idle(&mut self) {
        self.idle_at = Instant::now();
    }

    /// Makes [`Self::wait_for_lookup`] look the record's topic up.
    pub(crate) fn request_lookup(&mut self, record: &Record) {
        self.needed.get_or_insert_with(|| NeededTopic {
            name: Arc::clone(&record.topic),
            record_timestamp_ms: record.timestamp_ms,
            delay: Duration::ZERO,
            task: None,
        });
    }

    pub(crate) fn has_pending_lookup(&self) -> bool {
        self.needed.is_some()
    }

    /// Adds the new topics among `upcoming` to the look-up of a new topic. Otherwise it does not read the list.
    pub(crate) fn add_upcoming_topics(&mut self, upcoming: &mut dyn Iterator<Item = Arc<str>>) {
        let is_unknown = |name: &Arc<str>| !self.known.contains_key(name) && !self.missing.contains_key(name);
        if self
            .needed
            .as_ref()
            .is_some_and(|needed| needed.task.is_none() && is_unknown(&needed.name))
        {
            while self.wanted.len() < MAX_AT_ONCE
                && let Some(name) = upcoming.next()
            {
                self.wanted.extend(Some(name).filter(is_unknown));
            }
        }
    }

    /// Forgets the queues of a producer that is replaced.
    pub(crate) fn drop_topic_writers(&mut self) {
        self.known.values_mut().for_each(|topic| topic.writer = None);
    }

    /// Makes one attempt at the pending look-up. After a passing fault it stays pending. Cancel safe.
    ///
    /// # Errors
    /// When waiting cannot help.
    pub(crate) async fn wait_for_lookup(&mut self, producer: &SharedProducer) -> Result<(), DeliveryError> {
        if let Some(mut needed) = self.needed.take_if(|needed| needed.task.is_none()) {
            let lookup = self.plan_topic_lookup(&needed, producer);
            let admin = producer.admin.clone();
            let delay = needed.delay;
            needed.task = Some(tokio::task::spawn_blocking(move || {
                std::thread::sleep(delay);
                let admin = admin.client_to_keep_for(CLIENT_IDLE_TIMEOUT)?;
                lookup.run(admin.client.inner())
            }));
            self.needed = Some(needed);
        }
        let Some(task) = self.needed.as_mut().and_then(|needed| needed.task.as_mut()) else {
            return Ok(());
        };
        let ended = task.await;
        let Some(needed) = self.needed.take() else {
            return Ok(());
        };
        let results = ended.map_err(|panic| unavailable_error(panic.to_string().into()))?;
        let results = results.and_then(|results| match self.unknown {
            UnknownTopicPolicy::Hold { .. } => Ok(results),
            _ => require_lasting_answer(&needed.name, results, producer.context().answers()),
        });
        match results {
            Ok(results) => {
                producer.context().set_wait_reason(None);
                if let Some(broker) = results.broker {
                    producer.context().set_request_size_limit(broker.request_limit);
                }
                self.store_lookup_results(needed.name, results)?;
            }
            Err(error) => {
                producer
                    .context()
                    .set_wait_reason(Some(error.into_wait_reason_if_transient()?));
                self.needed = Some(NeededTopic {
                    delay: RETRY_INTERVAL,
                    task: None,
                    ..needed
                });
            }
        }
        Ok(())
    }

    fn plan_topic_lookup(&mut self, needed: &NeededTopic, producer: &SharedProducer) -> TopicLookup {
        let now_ms = now_ms();
        let mut remembered = self.remembered.lock();
        self.known.retain(|_, topic| !topic.is_unused_and_expired());
        let outdated = self
            .known
            .iter()
            .filter(|(_, topic)| now_ms - topic.read_at_ms > self.refresh_ms / 2)
            .map(|(name, _)| Arc::clone(name));
        let all = self
            .wanted
            .drain()
            .chain(remembered.extract_if(|_| true))
            .chain(outdated);
        let others: HashSet<_> = all.filter(|name| *name != needed.name).take(MAX_AT_ONCE).collect();
        // A look-up that fails must not lose them.
        self.wanted.clone_from(&others);
        let of_dead_letters = self
            .dead_letter_topic
            .as_ref()
            .filter(|topic| *topic.name == *needed.name);
        let own_creation = of_dead_letters
            .filter(|topic| topic.is_always_created)
            .map(|_| config::CreateTopics {
                partitions: 1,
                replication_factor: -1,
            });
        TopicLookup {
            producer: Arc::clone(producer),
            kafka: Arc::clone(&self.kafka),
            unknown: match &self.unknown {
                UnknownTopicPolicy::Hold { .. } if !self.can_hold => UnknownTopicPolicy::Wait,
                policy => policy.clone(),
            },
            needed: Arc::clone(&needed.name),
            is_for_dead_letters: of_dead_letters.is_some(),
            creation: self.kafka.create_topics.or(own_creation),
            record_age: Duration::from_millis(
                u64::try_from(now_ms.saturating_sub(needed.record_timestamp_ms)).unwrap_or(0),
            ),
            was_missing: self.missing.contains_key(&needed.name),
            others: others.into_iter().collect(),
            broker: self.broker.take(),
        }
    }

    fn store_lookup_results(&mut self, needed: Arc<str>, results: LookupResults) -> Result<(), DeliveryError> {
        self.wanted.clear();
        self.broker = results.broker;
        if self.missing.len() >= MAX_MISSING {
            self.missing.clear();
        }
        for (name, answer) in results.others {
            // A topic counts as missing only after a look-up of its own, which lets the broker create it.
            if answer.is_ok() || self.missing.contains_key(&name) {
                self.store_topic_lookup_result(name, answer)?;
            }
        }
        self.store_topic_lookup_result(needed, results.needed)
    }

    fn store_topic_lookup_result(
        &mut self,
        name: Arc<str>,
        answer: Result<TopicLimits, DeliveryError>,
    ) -> Result<(), DeliveryError> {
        let earlier = self.known.remove(&name);
        let read_at = Instant::now();
        if let Some(KnownTopic {
            limits,
            writer: Some(_),
            ..
        }) = &earlier
            && answer.as_ref().map_or(0, |new| new.shape.partitions) < limits.shape.partitions
        {
            // Records for the lost partitions may be in flight, and no later record may overtake them.
            return Err(unavailable_error(diagnosis!(
                "topic `{name}` was deleted, or created again with fewer partitions; the records in flight are sent again"
            )));
        }
        match answer {
            Err(rejection) => _ = self.missing.insert(name, MissingTopic { rejection, read_at }),
            Ok(mut limits) => {
                self.missing.remove(&name);
                let writer = earlier.and_then(|earlier| {
                    limits.timestamps.copy_warned_flags_from(&earlier.limits.timestamps);
                    earlier.writer
                });
                self.known.insert(
                    name,
                    KnownTopic {
                        limits,
                        writer,
                        read_at,
                        read_at_ms: now_ms(),
                    },
                );
            }
        }
        Ok(())
    }
}

/// Turns the rejection of the needed topic into a reason to wait, until that answer has lasted.
fn require_lasting_answer(
    needed: &Arc<str>,
    results: LookupResults,
    answers: &PassingAnswers,
) -> Result<LookupResults, KafkaLookupError> {
    let no_topic = |name| PassingAnswer::NoTopic(Arc::clone(name));
    for (name, answer) in &results.others {
        match answer {
            Ok(_) => answers.forget(&no_topic(name)),
            // The broker begins to create a topic only at a look-up of its own.
            Err(_) if results.broker.is_none_or(|broker| broker.may_create_topics) => {}
            // The missing topics of a backlog are waited for together.
            Err(_) => _ = answers.has_lasted(no_topic(name)),
        }
    }
    match &results.needed {
        Ok(_) => answers.forget(&no_topic(needed)),
        Err(_) if answers.has_lasted(no_topic(needed)) => {}
        Err(rejection) => return Err(unavailable_error(rejection.text.clone()).into()),
    }
    Ok(results)
}

/// A look-up that was made while this record waited always counts, however long its other checks take.
fn is_topic_lookup_current(read_at: Instant, idle_at: Instant, waiting_since: Option<Instant>, now: Instant) -> bool {
    read_at > idle_at && waiting_since.unwrap_or(now).saturating_duration_since(read_at) < MAX_LOOKUP_AGE
}

impl KnownTopic {
    fn is_unused_and_expired(&self) -> bool {
        self.writer.is_none() && self.read_at.elapsed() > UNUSED_VALID
    }
}

impl Drop for TopicCatalog {
    fn drop(&mut self) {
        let used = self
            .known
            .drain()
            .filter(|(_, topic)| !topic.is_unused_and_expired())
            .map(|(name, _)| name);
        self.remembered.lock().extend(used.chain(self.wanted.drain()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cached_topic_metadata_expires_when_old_or_idle_but_not_while_a_record_waits_for_it() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        assert!(is_topic_lookup_current(at(10), at(0), None, at(11)));
        assert!(!is_topic_lookup_current(at(10), at(0), None, at(12)));
        assert!(!is_topic_lookup_current(at(10), at(11), None, at(11)));
        assert!(is_topic_lookup_current(at(10), at(0), Some(at(9)), at(100)));
    }
}
