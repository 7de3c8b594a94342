//! Wraps any type of sink, together with the optional dead letter file, behind one type.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::config::{self, DeadLetterFile, DeadLetterPlace, Pipeline};
use crate::model::acks::{Acks, Seq};
use crate::model::dead_letter::DeadLetter;
use crate::model::outgoing::Outgoing;
use crate::model::status::PipelineStatus;
use crate::sinks::kafka::parts::kafka_parts;

use super::dead_letter_file::DeadLetterMedium;
use super::http::{HttpSink, HttpSinkParts};
use super::kafka::{KafkaSink, KafkaSinkParts, UnknownTopics};
use super::lines::{FileLines, StdoutLines};
use super::worker::Worker;
use super::{ExactlyOnce, GivenBack, Sink, SinkError};

/// The settings from which a pipeline's sink is created for each session.
pub(crate) struct SinkParts {
    target: TargetParts,
    letters: Option<DeadLetterFile>,
}

enum TargetParts {
    Kafka(Box<KafkaSinkParts>),
    Http(HttpSinkParts),
    File(PathBuf),
    Stdout,
    /// Standard output for `tailpost tail`. The token is cancelled when the reader goes away.
    Shown(CancellationToken),
}

impl SinkParts {
    /// Collects the sink's settings. The path of the dead letter file is relative to the state directory; all other
    /// paths are relative to the working directory.
    pub(crate) fn new(pipeline: &Pipeline, state_dir: &Path) -> Self {
        let target = match &pipeline.sink {
            config::SinkConfig::Kafka(kafka) => TargetParts::Kafka(Box::new(kafka_parts(pipeline, kafka))),
            config::SinkConfig::Http(http) => TargetParts::Http(HttpSinkParts {
                config: Arc::new(http.as_ref().clone()),
            }),
            config::SinkConfig::File(file) => TargetParts::File(file.path.clone()),
            config::SinkConfig::Stdout(_) => TargetParts::Stdout,
        };
        let letters = pipeline
            .dead_letter
            .as_ref()
            .and_then(|dead_letter| match &dead_letter.place {
                DeadLetterPlace::File(file) => Some(file.in_folder(state_dir)),
                DeadLetterPlace::Topic(_) => None,
            });
        Self { target, letters }
    }

    /// Settings for printing records to standard output instead of sending them. `closed` is cancelled when the reader
    /// goes away.
    pub(crate) fn for_tail(closed: CancellationToken) -> Self {
        Self {
            target: TargetParts::Shown(closed),
            letters: None,
        }
    }

    /// Settings for replaying events while the pipeline may be running. Transactions are off, because the same
    /// transactional id would fence the pipeline. There is no dead letter store, and a missing topic fails at once.
    pub(crate) fn for_replay(pipeline: &Pipeline) -> Self {
        let target = match &pipeline.sink {
            config::SinkConfig::Kafka(kafka) => {
                let kafka = config::Kafka {
                    exactly_once: false,
                    ..kafka.clone()
                };
                TargetParts::Kafka(Box::new(KafkaSinkParts {
                    positions: None,
                    unknown_topics: UnknownTopics::Reject { except: None },
                    ..kafka_parts(pipeline, &kafka)
                }))
            }
            _ => {
                return Self {
                    letters: None,
                    ..Self::new(pipeline, Path::new(""))
                };
            }
        };
        Self { target, letters: None }
    }

    /// Creates a sink that reports to `acks`. Must be called within a Tokio runtime.
    ///
    /// # Errors
    /// A configured file or client cannot be opened or set up.
    pub(crate) fn make(&self, acks: Acks, status: &Arc<PipelineStatus>) -> Result<AnySink, SinkError> {
        // Clear the previous sink's error from the status, because the problem may be over.
        status.sink_trouble(None);
        let (of_target, shown) = (acks.clone(), Arc::clone(status));
        let target = match &self.target {
            TargetParts::Kafka(parts) => {
                AnyTarget::Kafka(Box::new(KafkaSink::new(parts.as_ref().clone(), of_target, shown)?))
            }
            TargetParts::Http(parts) => AnyTarget::Http(HttpSink::new(parts, of_target, shown)?),
            TargetParts::File(path) => AnyTarget::Thread(Worker::start(FileLines::open(path)?, of_target, shown)),
            TargetParts::Stdout => AnyTarget::Thread(Worker::start(StdoutLines::default(), of_target, shown)),
            TargetParts::Shown(closed) => {
                AnyTarget::Thread(Worker::start(StdoutLines::cancelling(closed.clone()), of_target, shown))
            }
        };
        let file = self.letters.as_ref().map(DeadLetterMedium::open).transpose()?;
        Ok(AnySink {
            target,
            dead_letter_file: file.map(|file| Worker::start(file, acks, Arc::clone(status))),
        })
    }
}

/// A sink of any type, with its optional dead letter file.
pub(crate) struct AnySink {
    target: AnyTarget,
    /// `None` if dead letters go to the sink's own target.
    dead_letter_file: Option<Worker<DeadLetter>>,
}

enum AnyTarget {
    Kafka(Box<KafkaSink>),
    Http(HttpSink),
    /// A target with blocking writes, behind a writer thread.
    Thread(Worker),
}

/// Evaluates `$call` with `$sink` bound to the target, whatever its type is.
macro_rules! with_target {
    ($target:expr, $sink:ident => $call:expr) => {
        match $target {
            AnyTarget::Kafka($sink) => $call,
            AnyTarget::Http($sink) => $call,
            AnyTarget::Thread($sink) => $call,
        }
    };
}

impl Sink for AnySink {
    #[inline]
    fn send(&mut self, seq: Seq, outgoing: Outgoing) -> Result<(), GivenBack> {
        match (outgoing, &self.dead_letter_file) {
            (Outgoing::DeadLetter(dead_letter), Some(file)) => {
                file.give(seq, *dead_letter);
                Ok(())
            }
            (outgoing, _) => with_target!(&mut self.target, sink => sink.send(seq, outgoing)),
        }
    }

    async fn ready(&mut self) -> Result<(), SinkError> {
        with_target!(&mut self.target, sink => sink.ready().await)
    }

    async fn report(&mut self) {
        with_target!(&mut self.target, sink => sink.report().await);
    }

    fn flush(&mut self) {
        with_target!(&mut self.target, sink => sink.flush());
    }

    fn release(&mut self, seq: Seq) {
        with_target!(&mut self.target, sink => sink.release(seq));
    }

    fn withdraw(&mut self, seq: Seq) -> bool {
        with_target!(&mut self.target, sink => sink.withdraw(seq))
    }

    fn exactly_once(&mut self) -> Option<&mut dyn ExactlyOnce> {
        with_target!(&mut self.target, sink => sink.exactly_once())
    }

    async fn close(self, deadline: Instant) -> Result<(), SinkError> {
        if let Some(file) = self.dead_letter_file {
            file.stop().await;
        }
        with_target!(self.target, sink => sink.close(deadline).await)
    }
}
