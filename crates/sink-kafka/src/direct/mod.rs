//! The direct producer. It writes the batches of several partitions in one request, which librdkafka cannot.
//!
//! The module `machine` decides, and has the rules that make this safe. `driver` does the I/O.

mod batch;
mod checkpoint_writer;
mod connection;
mod driver;
mod login;
mod machine;
mod messages;
mod questions;
mod reconnects;
mod settings;
mod tls;
mod watch;
mod wire;

use std::sync::Arc;
use std::time::{Duration, Instant};

pub use checkpoint_writer::make_checkpoint_writer;
use driver::{SharedMachine, drive};
use login::repeat_while_rate_limited;
use machine::{Goal, Machine, MachineSettings};
use messages::Code;
use questions::connect_to_any_broker;
pub(crate) use questions::{fetch_metadata_versions, list_topics_of_transaction};
use rdkafka::error::KafkaError;
use settings::DirectSettings;
use tailpost_clients::kafka::transaction::{TransactionError, TransactionErrorKind, is_fenced};
use tailpost_config::KafkaConfig;
use tailpost_core::record::Record;
use tailpost_core::report::{Diagnosis, diagnosis};
use tokio::sync::oneshot;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;
use tracing::Instrument;

use super::client::{DEFAULT_BATCH_SIZE, SinkProducerContext};
use super::exactly_once::committing::{SLOW_CALL_THRESHOLD, TransactionCall};
use super::producer::ProducerSettings;
use super::record_producer::{RecordProducer, TransactionTask};
use super::request_limit::max_batch_bytes_in_request;
use super::size::{RecordSizeChecker, single_record_batch_bytes};
use super::topic_writer::TopicWriter;

const USE_LIBRDKAFKA: &str = "set `producer: librdkafka` in the sink";
/// Records wait this long only during a backlog. Otherwise the sink flushes them at once.
const BACKLOG_LINGER: Duration = Duration::from_millis(5);
/// The records of a short transaction wait for its commit, so that all its partitions are added by one request.
const LINGER_IN_TRANSACTION: Duration = Duration::from_millis(50);

pub(crate) struct DirectProducer {
    shared: Arc<SharedMachine>,
    settings: Arc<DirectSettings>,
    context: Arc<SinkProducerContext>,
    kafka: Arc<KafkaConfig>,
    /// `message.max.bytes` of `client_conf`.
    client_limit: u64,
    survives_refusals: bool,
    task: AbortOnDropHandle<()>,
    /// `None` for the second producer of a sink.
    watch: Option<AbortOnDropHandle<()>>,
}

impl DirectProducer {
    /// Must be called within a runtime.
    pub(crate) fn new(sink: &ProducerSettings, batch_size: u64, context: &Arc<SinkProducerContext>) -> Self {
        let settings = Arc::new(DirectSettings::new(&sink.config, sink.transactional));
        let client_limit = RecordSizeChecker::new(&sink.config).client_limit;
        let machine = MachineSettings {
            bootstrap: settings.known_brokers(),
            is_transactional: sink.transactional,
            linger: settings.linger.unwrap_or(if sink.transactional {
                LINGER_IN_TRANSACTION
            } else {
                BACKLOG_LINGER
            }),
            batch_bytes: batch_size.min(max_batch_bytes_in_request(client_limit, &sink.config, "")) as usize,
            request_bytes: DEFAULT_BATCH_SIZE as usize,
            leader_refresh: settings.leader_refresh,
        };
        let (shared, task) = start(machine, &settings, context);
        let watch = || watch::watch_brokers(Arc::clone(&settings), Arc::clone(context)).in_current_span();
        Self {
            watch: (!sink.survives_refusals).then(|| AbortOnDropHandle::new(tokio::spawn(watch()))),
            shared,
            settings,
            context: Arc::clone(context),
            kafka: Arc::clone(&sink.config),
            client_limit,
            survives_refusals: sink.survives_refusals,
            task,
        }
    }

    fn check_client_limit(&self, record: &Record) -> Result<(), KafkaError> {
        if self.client_limit < u64::MAX && single_record_batch_bytes(record) > self.client_limit {
            return Err(KafkaError::MessageProduction(Code::MessageSizeTooLarge));
        }
        Ok(())
    }

    /// Registers all partitions at once, so that one request finds their leaders.
    fn add_topic(&self, machine: &mut Machine, name: &Arc<str>, topic: &mut TopicWriter) {
        for (number, index) in (0..).zip(&mut topic.partitions) {
            *index = Some(machine.index_of(name, number));
        }
        let limit = self.context.lock_destinations().request_limit.min(self.client_limit);
        machine.settings.request_bytes =
            max_batch_bytes_in_request(limit, &self.kafka, "").min(DEFAULT_BATCH_SIZE) as usize;
    }

    /// `waiting` is the status while the step is slow.
    fn begin(&self, goal: Goal, time_limit: Duration, waiting: Option<String>) -> TransactionTask {
        let (sender, mut reached) = oneshot::channel();
        let mut state = self.shared.lock();
        state.goal = Some(sender);
        state.machine.begin(goal);
        self.shared.changed.notify_one();
        let context = Arc::clone(&self.context);
        let result = async move {
            let mut is_shown = false;
            loop {
                if let Ok(result) = timeout(SLOW_CALL_THRESHOLD, &mut reached).await {
                    if is_shown && result == Ok(Ok(())) {
                        context.end_slow_call();
                    }
                    return result.unwrap_or(Err(Code::PurgeQueue));
                }
                is_shown |= waiting.clone().is_some_and(|text| context.show_slow_call(text.into()));
            }
        };
        tokio::spawn(async move {
            timeout(time_limit, result)
                .await
                .unwrap_or(Err(Code::OperationTimedOut))
                .map_err(to_transaction_error)
        })
    }
}

fn start(
    machine: MachineSettings,
    settings: &Arc<DirectSettings>,
    context: &Arc<SinkProducerContext>,
) -> (Arc<SharedMachine>, AbortOnDropHandle<()>) {
    let shared = Arc::new(SharedMachine::new(Machine::new(machine)));
    let task = tokio::spawn(drive(Arc::clone(&shared), Arc::clone(settings), Arc::clone(context)).in_current_span());
    (shared, AbortOnDropHandle::new(task))
}

/// Whether an answer may come from a service that follows Kafka's protocol in another way than Kafka does.
fn is_unexpected(code: Code) -> bool {
    matches!(
        code,
        Code::BadMessage
            | Code::NoOffset
            | Code::Unknown
            | Code::InvalidRequest
            | Code::UnsupportedFeature
            | Code::UnsupportedVersion
            | Code::UnsupportedForMessageFormat
            | Code::UnsupportedCompressionType
    )
}

fn with_way_out(text: Diagnosis, code: Code) -> Diagnosis {
    if is_unexpected(code) {
        text.with_remedy(format!("if the brokers work, {USE_LIBRDKAFKA}"))
    } else {
        text
    }
}

fn to_transaction_error(code: Code) -> TransactionError {
    let kind = match code {
        code if is_fenced(code) => TransactionErrorKind::Fenced,
        Code::OperationTimedOut => TransactionErrorKind::Unfinished,
        _ => TransactionErrorKind::Abortable,
    };
    TransactionError {
        kind,
        code,
        reason: with_way_out(code.to_string().into(), code),
    }
}

/// Records without a key share a batch. The next batch goes to a random partition, if possible to one with a leader.
fn choose_for_keyless(machine: &mut Machine, topic: &mut TopicWriter) -> Option<usize> {
    let (before, after) = topic
        .partitions
        .split_at(rand::random_range(0..topic.partitions.len().max(1)));
    let mut all = after.iter().chain(before).flatten().copied();
    topic.keyless = all
        .clone()
        .find(|index| machine.has_leader_or_asks_for_it(*index))
        .or(all.next());
    topic.keyless
}

impl RecordProducer for DirectProducer {
    fn send(&mut self, topic: &mut TopicWriter, record: &mut Record, opaque: usize) -> Result<(), KafkaError> {
        self.check_client_limit(record)?;
        let machine = &mut self.shared.lock().machine;
        if topic.partitions.last() == Some(&None) {
            self.add_topic(machine, &record.topic, topic);
        }
        let index = match topic.choose_partition(record) {
            Some(number) => usize::try_from(number)
                .ok()
                .and_then(|number| *topic.partitions.get(number)?),
            None if topic
                .keyless
                .is_some_and(|index| machine.append_to_open_batch(index, record, opaque)) =>
            {
                return Ok(());
            }
            None => choose_for_keyless(machine, topic),
        };
        if machine.append(
            index.ok_or(KafkaError::MessageProduction(Code::UnknownPartition))?,
            record,
            opaque,
            Instant::now,
        ) {
            self.shared.changed.notify_one();
        }
        Ok(())
    }

    fn send_at_once(&mut self, record: &Record, opaque: usize) -> Result<(), KafkaError> {
        self.check_client_limit(record)?;
        if self.survives_refusals && self.shared.lock().machine.has_failed() {
            let settings = self.shared.lock().machine.settings.clone();
            (self.shared, self.task) = start(settings, &self.settings, &self.context);
        }
        let machine = &mut self.shared.lock().machine;
        let index = machine.index_of(&record.topic, record.partition.unwrap_or(0));
        machine.append(index, record, opaque, Instant::now);
        machine.flush();
        self.shared.changed.notify_one();
        Ok(())
    }

    fn flush(&mut self) {
        if self.settings.linger.is_none() && self.settings.transactional_id.is_none() {
            self.stop_holding_records();
        }
    }

    fn stop_holding_records(&mut self) {
        if self.shared.lock().machine.flush() {
            self.shared.changed.notify_one();
        }
    }

    fn add_checkpoint(&mut self, checkpoint: &Record, opaque: usize) -> Result<(), TransactionError> {
        Ok(self.send_at_once(checkpoint, opaque)?)
    }

    fn start_call(&mut self, call: TransactionCall, time_limit: Option<Duration>) -> TransactionTask {
        let goal = match call {
            TransactionCall::Init => Goal::Fence,
            TransactionCall::Commit { .. } => Goal::Commit,
        };
        let waiting = call.still_waiting_text(&self.kafka.transactional_id, Code::OperationTimedOut);
        self.begin(goal, time_limit.unwrap_or(Duration::MAX), Some(waiting))
    }

    fn start_abort(&mut self, time_limit: Duration) -> TransactionTask {
        self.begin(Goal::Abort, time_limit, None)
    }

    fn stop(&mut self) {
        self.task.abort();
        self.watch = None;
    }
}

/// Shows `tailpost check` whether this producer can log in, and whether the broker has the requests that it needs.
pub(crate) async fn try_login(kafka: &KafkaConfig) -> Result<(), Diagnosis> {
    let settings = DirectSettings::new(kafka, false);
    let connected = repeat_while_rate_limited(|| connect_to_any_broker(&settings)).await;
    let checked = connected.and_then(|connection| connection.require_versions(kafka.exactly_once));
    checked.map_err(|error| {
        diagnosis!("`direct` cannot write to Kafka at {}: {error}", kafka.brokers).with_remedy(USE_LIBRDKAFKA)
    })
}
