//! Wraps any type of sink, together with the optional store for dead letters, behind one type.

mod checks;

use std::path::{Path, PathBuf};
use std::sync::Arc;

pub use checks::check_sink_setup;
pub(crate) use checks::warn_of_risky_settings;
use tailpost_config::{ErrorPolicy, Pipeline, QueueTarget};
use tailpost_core::acks::{Acks, Seq};
use tailpost_core::dead_letter::DeadLetter;
use tailpost_core::delivery::DeliveryError;
use tailpost_core::record::outgoing::OutgoingRecord;
use tailpost_core::report::Failure;
use tailpost_facts::{Obstacle, SinkHandles};
use tailpost_sink::engine::EngineSink;
use tailpost_sink::writer_thread::{BlockingWriter, WriterThreadHandle};
use tailpost_sink::{ExactlyOnce, ReturnedRecord, Sink, SinkError};
use tailpost_sink_file::{FileLineWriter, StdoutLineWriter};
use tailpost_sink_kafka::parts::build_kafka_sink_parts;
use tailpost_sink_kafka::{KafkaSink, KafkaSinkParts, UnknownTopicPolicy};
use tailpost_sink_queues::{RedisExactlyOnceSink, RedisTransactionParts, StreamsToTrim};
use tailpost_stores::dead_letters::given_up::with_store_for_held_events;
use tailpost_stores::dead_letters::{DeadLetterLocation, DeadLetterWriter};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use {tailpost_config as config, tailpost_sink_http as http, tailpost_sink_queues as queues};

/// The settings from which a pipeline's sink is created for each session.
pub struct SinkFactory {
    target: TargetParts,
    on_rejected: ErrorPolicy,
    /// The place of the dead letters, and the name of their pipeline.
    letters: Option<(DeadLetterLocation, String)>,
    /// Whether that place takes only given-up events. Most pipelines never need it, so it is opened at its first use.
    has_only_given_up_letters: bool,
}

enum TargetParts {
    Kafka(Box<KafkaSinkParts>),
    Http(Box<config::HttpSinkConfig>),
    /// Also has the topics that the pipeline file names.
    Queue(Box<config::QueueConfig>, Vec<Arc<str>>, StreamsToTrim),
    RedisExactlyOnce(Arc<RedisTransactionParts>),
    File(PathBuf),
    Stdout,
    /// Standard output for `tailpost tail`. The token is cancelled when the reader goes away.
    Shown(CancellationToken),
}

impl SinkFactory {
    /// Collects the sink's settings. The path of the dead letter file is relative to the state directory; all other
    /// paths are relative to the working directory.
    pub fn new(pipeline: &Pipeline, state_dir: &Path) -> Self {
        let target = match &pipeline.sink {
            config::SinkConfig::Kafka(kafka) => TargetParts::Kafka(Box::new(build_kafka_sink_parts(pipeline, kafka))),
            config::SinkConfig::Http(http) => TargetParts::Http(http.clone()),
            config::SinkConfig::Queue(queue) => match &queue.target {
                QueueTarget::Redis(redis) if redis.exactly_once => {
                    let parts = RedisTransactionParts::new(redis, &queue.sending, pipeline);
                    TargetParts::RedisExactlyOnce(Arc::new(parts))
                }
                _ => {
                    let topics = pipeline.literal_topics().into_iter().map(Arc::from).collect();
                    TargetParts::Queue(queue.clone(), topics, StreamsToTrim::for_pipeline(pipeline))
                }
            },
            config::SinkConfig::File(file) => TargetParts::File(file.path.clone()),
            config::SinkConfig::Stdout(_) => TargetParts::Stdout,
        };
        let letters =
            DeadLetterLocation::from_pipeline(pipeline, state_dir).map(|place| (place, pipeline.name.clone()));
        Self {
            target,
            on_rejected: pipeline.errors.rejected,
            letters,
            has_only_given_up_letters: false,
        }
    }

    /// Like [`Self::new`], for the run that keeps the checkpoint. Only that run can hold events.
    pub(crate) fn with_holds(pipeline: &Pipeline, state_dir: &Path) -> Self {
        let with_store = with_store_for_held_events(pipeline);
        let mut factory = Self::new(with_store.as_ref().unwrap_or(pipeline), state_dir);
        factory.has_only_given_up_letters = with_store.is_some();
        if let TargetParts::Kafka(parts) = &mut factory.target {
            if let Some(topic) = &mut parts.dead_letter_topic {
                topic.is_always_created = with_store.is_some();
            }
            if pipeline.holds.rejected {
                let except = parts.dead_letter_topic.as_ref().map(|topic| topic.name.clone());
                parts.unknown_topics = UnknownTopicPolicy::Hold { except };
            }
        }
        if pipeline.holds.rejected {
            // A hold needs the same evidence as a dead letter that the event is at fault, and not the whole target.
            factory.on_rejected = ErrorPolicy::DeadLetter;
        }
        factory
    }

    /// Settings for printing records to standard output instead of sending them. `closed` is cancelled when the reader
    /// goes away.
    pub fn for_tail_command(closed: CancellationToken) -> Self {
        Self {
            target: TargetParts::Shown(closed),
            on_rejected: ErrorPolicy::Halt,
            letters: None,
            has_only_given_up_letters: false,
        }
    }

    /// Settings for replaying events while the pipeline may be running. Transactions are off, because they would
    /// fence the pipeline. There is no dead letter store, and a missing topic fails at once.
    pub fn for_replay(pipeline: &Pipeline) -> Self {
        let mut pipeline = pipeline.clone();
        pipeline.sink.disable_exactly_once();
        let target = match &pipeline.sink {
            config::SinkConfig::Kafka(kafka) => TargetParts::Kafka(Box::new(KafkaSinkParts {
                positions: None,
                unknown_topics: UnknownTopicPolicy::Reject { except: None },
                ..build_kafka_sink_parts(&pipeline, kafka)
            })),
            _ => Self::new(&pipeline, Path::new("")).target,
        };
        Self {
            target,
            on_rejected: pipeline.errors.rejected,
            letters: None,
            has_only_given_up_letters: false,
        }
    }

    /// Creates a sink for `run --dev`. It stores no dead letter, and no target takes one of its events for another.
    ///
    /// # Errors
    /// As [`Self::create_sink`].
    pub fn create_dev_sink(&self, acks: Acks, handles: &Arc<SinkHandles>) -> Result<AnySink, SinkError> {
        Ok(AnySink {
            dev_acks: Some(acks.clone()),
            ..self.create_sink_with_store(None, acks, handles)?
        })
    }

    /// Creates a sink that reports to `acks`. Must be called within a Tokio runtime.
    ///
    /// # Errors
    /// A configured file or client cannot be opened or set up.
    pub fn create_sink(&self, acks: Acks, handles: &Arc<SinkHandles>) -> Result<AnySink, SinkError> {
        if self.has_only_given_up_letters && !matches!(self.target, TargetParts::RedisExactlyOnce(_)) {
            let unopened_store = self.letters.clone().map(|(location, pipeline)| {
                let (acks, handles) = (acks.clone(), Arc::clone(handles));
                Box::new(UnopenedStore {
                    location,
                    pipeline,
                    acks,
                    handles,
                })
            });
            return Ok(AnySink {
                unopened_store,
                ..self.create_sink_with_store(None, acks, handles)?
            });
        }
        let store = match &self.letters {
            Some((location, pipeline)) => {
                DeadLetterWriter::open(location, pipeline).map_err(SinkError::of_dead_letter_store)?
            }
            None => None,
        };
        self.create_sink_with_store(store, acks, handles)
    }

    fn create_sink_with_store(
        &self,
        mut store: Option<DeadLetterWriter>,
        acks: Acks,
        handles: &Arc<SinkHandles>,
    ) -> Result<AnySink, SinkError> {
        // Clear the previous sink's error from the status, because the problem may be over.
        handles.obstacles.set(Obstacle::Sink, None);
        let of_target = acks.clone();
        let shown = Arc::clone(handles);
        let target =
            match &self.target {
                TargetParts::Kafka(parts) => {
                    AnyTarget::Kafka(Box::new(KafkaSink::new(parts.as_ref().clone(), of_target, shown)?))
                }
                TargetParts::Http(config) => {
                    let started = http::start(config, self.on_rejected, of_target, shown);
                    AnyTarget::Engine(started.map_err(|error| SinkError::Http(error.diagnosis()))?)
                }
                TargetParts::Queue(config, topics, streams_to_trim) => AnyTarget::Engine(queues::start(
                    config,
                    self.on_rejected,
                    topics,
                    streams_to_trim,
                    of_target,
                    shown,
                )),
                // This sink stores its dead letters itself, so that it can do so before each commit.
                TargetParts::RedisExactlyOnce(parts) => AnyTarget::RedisExactlyOnce(Box::new(
                    RedisExactlyOnceSink::new(Arc::clone(parts), store.take(), of_target),
                )),
                TargetParts::File(path) => {
                    AnyTarget::Thread(WriterThreadHandle::start(FileLineWriter::open(path)?, of_target, shown))
                }
                TargetParts::Stdout => {
                    AnyTarget::Thread(WriterThreadHandle::start(StdoutLineWriter::default(), of_target, shown))
                }
                TargetParts::Shown(closed) => AnyTarget::Thread(WriterThreadHandle::start(
                    StdoutLineWriter::for_tail_command(closed.clone()),
                    of_target,
                    shown,
                )),
            };
        Ok(AnySink {
            target,
            dev_acks: None,
            unopened_store: None,
            dead_letter_store: store
                .map(|store| WriterThreadHandle::start(DeadLetterTarget(store), acks, Arc::clone(handles))),
        })
    }
}

/// The store of dead letters, as the target of a writer thread.
struct DeadLetterTarget(DeadLetterWriter);

impl BlockingWriter<DeadLetter> for DeadLetterTarget {
    fn write(&mut self, dead_letters: &[DeadLetter]) -> Result<(), DeliveryError> {
        self.0.write(dead_letters)
    }
}

/// A store of dead letters that is opened for its first dead letter.
struct UnopenedStore {
    location: DeadLetterLocation,
    pipeline: String,
    acks: Acks,
    handles: Arc<SinkHandles>,
}

/// A sink of any type, with its optional store for dead letters.
pub struct AnySink {
    target: AnyTarget,
    /// `None` if dead letters go to the sink's own target.
    dead_letter_store: Option<WriterThreadHandle<DeadLetter>>,
    unopened_store: Option<Box<UnopenedStore>>,
    /// `None` unless this is a sink of `run --dev`, which acknowledges its dead letters itself.
    dev_acks: Option<Acks>,
}

enum AnyTarget {
    Kafka(Box<KafkaSink>),
    /// A target that answers each request, behind the delivery engine.
    Engine(EngineSink),
    RedisExactlyOnce(Box<RedisExactlyOnceSink>),
    /// A target with blocking writes, behind a writer thread.
    Thread(WriterThreadHandle),
}

/// Evaluates `$call` with `$sink` bound to the target, whatever its type is.
macro_rules! with_target {
    ($target:expr, $sink:ident => $call:expr) => {
        match $target {
            AnyTarget::Kafka($sink) => $call,
            AnyTarget::Engine($sink) => $call,
            AnyTarget::RedisExactlyOnce($sink) => $call,
            AnyTarget::Thread($sink) => $call,
        }
    };
}

impl Sink for AnySink {
    #[inline]
    fn send(&mut self, seq: Seq, mut outgoing: OutgoingRecord) -> Result<(), ReturnedRecord> {
        if let Some(acks) = &self.dev_acks {
            let OutgoingRecord::Record(record) = &mut outgoing else {
                acks.report_acked(seq);
                return Ok(());
            };
            // Ids begin again after a reset, and a TRUNCATE may leave no trace. So each record has a scope of its own.
            if let Some(metadata) = &mut record.metadata {
                metadata.id_scope = Some(format!("dev-{:016x}", rand::random::<u64>()).into());
            }
        }
        if let Some(unopened) = (self.unopened_store).take_if(|_| matches!(outgoing, OutgoingRecord::DeadLetter(_))) {
            match DeadLetterWriter::open(&unopened.location, &unopened.pipeline) {
                Ok(store) => {
                    let start =
                        |store| WriterThreadHandle::start(DeadLetterTarget(store), unopened.acks, unopened.handles);
                    self.dead_letter_store = store.map(start);
                }
                // The next session holds the event again.
                Err(error) => {
                    unopened
                        .acks
                        .report_failed(seq, DeliveryError::unavailable(error.diagnosis()));
                    self.unopened_store = Some(unopened);
                    return Ok(());
                }
            }
        }
        match (outgoing, &self.dead_letter_store) {
            (OutgoingRecord::DeadLetter(dead_letter), Some(store)) => {
                store.enqueue_record(seq, *dead_letter);
                Ok(())
            }
            (outgoing, _) => with_target!(&mut self.target, sink => sink.send(seq, outgoing)),
        }
    }

    fn prepare_upcoming_topics(&mut self, topics: &mut dyn Iterator<Item = Arc<str>>) {
        with_target!(&mut self.target, sink => sink.prepare_upcoming_topics(topics));
    }

    async fn ready(&mut self) -> Result<(), SinkError> {
        with_target!(&mut self.target, sink => sink.ready().await)
    }

    async fn poll_reports(&mut self) {
        with_target!(&mut self.target, sink => sink.poll_reports().await);
    }

    fn flush(&mut self) {
        with_target!(&mut self.target, sink => sink.flush());
    }

    fn release_refused_record(&mut self, seq: Seq) {
        with_target!(&mut self.target, sink => sink.release_refused_record(seq));
    }

    fn hold_refused_record(&mut self, seq: Seq) {
        with_target!(&mut self.target, sink => sink.hold_refused_record(seq));
    }

    fn set_can_hold(&mut self, can_hold: bool) {
        with_target!(&mut self.target, sink => sink.set_can_hold(can_hold));
    }

    fn isolate_record(&mut self, seq: Seq) {
        with_target!(&mut self.target, sink => sink.isolate_record(seq));
    }

    fn try_cancel_record(&mut self, seq: Seq) -> bool {
        with_target!(&mut self.target, sink => sink.try_cancel_record(seq))
    }

    fn try_stop_before(&mut self, seq: Seq) -> bool {
        with_target!(&mut self.target, sink => sink.try_stop_before(seq))
    }

    fn as_exactly_once(&mut self) -> Option<&mut dyn ExactlyOnce> {
        with_target!(&mut self.target, sink => sink.as_exactly_once())
    }

    async fn close(self, deadline: Instant) -> Result<(), SinkError> {
        if let Some(store) = self.dead_letter_store {
            store.stop().await;
        }
        with_target!(self.target, sink => sink.close(deadline).await)
    }
}
