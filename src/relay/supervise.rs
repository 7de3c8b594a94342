//! Supervises a pipeline: reconnects a failed source, recreates a failed sink, and stops on errors that a retry cannot
//! fix.
//!
//! A failed source resumes after the last batch that it handed over. The in-flight window stays, so nothing is sent
//! twice. A failed sink ends the *session*: relay, source and checkpoint saver end together, and the next session
//! starts at the last acknowledged position. The checkpoint store outlives all sessions, and so does its lock, which
//! keeps other processes out.
//!
//! If the checkpoint is shared with other machines, a session starts with a *claim*. First the source takes its lock,
//! then older instances are fenced off from the sink and the store, and only then is the checkpoint read. In any other
//! order, a stand-by would fence the active instance or resume from an outdated position.

use std::mem;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, watch};
use tokio::task::{JoinError, JoinSet};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tracing::Instrument;

use crate::config::{CommitPolicy, OnFenced, Pipeline};
use crate::model::batch::LogBatch;
use crate::model::error_text::error_chain;
use crate::model::position::Position;
use crate::model::status::{PipelinePart, PipelineStatus, SourceView, State};
use crate::relay::saver;
use crate::sinks::{Sink, SinkError};
use crate::sources::{BatchSender, CheckpointAnswer, CheckpointQuestion, Claim, LogChannel, OperatorWord, SourceError};
use crate::stores::audit::Journal;
use crate::stores::checkpoints::{CheckpointError, CheckpointStore};
use crate::stores::dead_letters::notifier::Notifier;

use super::branch::PipelineSink;
use super::census;
use super::connect::{SourceConnector, say_again, stand_by};
use super::fan_out::{FanOut, OptionalSink, OptionalSinkEnd, OptionalSinkError};
use super::parts::{Parts, PipelineParts};
use super::reach::SinkIndex;
use super::relays::Relays;
use super::search::Steps;
use super::window::{InFlightWindow, Unsettled, WindowLimits};
use super::{Ended, HaltError, Relay, RelayEnd, RelayParts, SearchState};
use crate::clients::backoff::Backoff;

/// Capacity of the batch channel from source to relay: just enough for both to work at the same time.
pub(super) const CHANNEL: usize = 2;
/// How long an instance stands by after it was fenced twice in a row, so that the other instance can work.
const FENCED_WAIT: Duration = Duration::from_secs(30);

/// Why a pipeline ended.
#[derive(Debug, thiserror::Error)]
pub enum PipelineError {
    #[error(transparent)]
    Source(#[from] SourceError),
    #[error(transparent)]
    Sink(#[from] SinkError),
    #[error(transparent)]
    Checkpoint(#[from] CheckpointError),
    #[error(transparent)]
    Halted(#[from] HaltError),
    #[error(
        "the process was stopped for {seconds} s while it was to end; what was not acknowledged is sent again at the next start"
    )]
    Suspended { seconds: u64 },
    #[error("fewer than {size} of {of} sinks have taken what was read, and `commit_policy` asks for that many")]
    NoQuorum { size: usize, of: usize },
    #[error("a task of the pipeline failed; this is a fault of tailpost")]
    Task(#[from] JoinError),
}

/// Options for running a pipeline.
#[derive(Debug, Clone)]
pub struct RunOptions {
    pub state_dir: PathBuf,
    /// Stop at the position where the database's log ended when the pipeline started.
    pub once: bool,
    pub word: OperatorWord,
}

/// Runs one pipeline until it is stopped or cannot continue.
///
/// # Errors
/// A failure that needs an operator. It is already logged and recorded in `status`.
pub async fn run(
    pipeline: Pipeline,
    options: RunOptions,
    status: Arc<PipelineStatus>,
    stop: CancellationToken,
) -> Result<(), PipelineError> {
    let span = tracing::info_span!("pipeline", name = pipeline.name, tenant = pipeline.tenant);
    let journal = span.in_scope(|| Journal::start(&pipeline, &options.state_dir, &status));
    let mut census = span.in_scope(|| census::start(&pipeline, &options.state_dir, &status));
    let branches = PipelineSink::all(&pipeline, &status);
    let parts = PipelineParts::new(&pipeline, &branches, options.state_dir);
    let journal_ended = journal.ended();
    let supervisor = Supervisor {
        parts: Arc::new(parts),
        pipeline,
        branches,
        once: options.once,
        word: options.word,
        journal,
        status: Arc::clone(&status),
        stop,
    };
    let notifier = span.in_scope(|| Notifier::start(&supervisor.pipeline, &status));
    let result = supervisor.run().instrument(span.clone()).await;
    census.shutdown().await;
    journal_ended.instrument(span.clone()).await;
    if let Some(notifier) = notifier {
        notifier.close().instrument(span.clone()).await;
    }
    let _entered = span.enter();
    match &result {
        Ok(()) => {
            status.enter(State::Stopped);
            tracing::info!("pipeline stopped");
        }
        Err(error) => {
            let reason = error_chain(error);
            tracing::error!(error = %reason, "pipeline ended");
            status.enter(State::Failed { reason });
        }
    }
    result
}

/// Runs the sessions of one pipeline, one after another.
pub(crate) struct Supervisor<P> {
    pub(crate) parts: Arc<P>,
    pub(crate) pipeline: Pipeline,
    /// The pipeline's sinks, the leading sink first. Never empty.
    pub(crate) branches: Vec<PipelineSink>,
    /// Stop at the position where the database's log ended when the pipeline started.
    pub(crate) once: bool,
    pub(crate) word: OperatorWord,
    pub(crate) journal: Journal,
    pub(crate) status: Arc<PipelineStatus>,
    pub(crate) stop: CancellationToken,
}

/// A required sink that has been created but not used yet.
struct RequiredSink<S> {
    sink_index: SinkIndex,
    sink: S,
    window: InFlightWindow,
}

/// The state that one session hands to the next.
struct SessionCarryOver<S> {
    store: S,
    from: Option<Position>,
    word: OperatorWord,
    /// For each sink, the state of the search for a refused record.
    left: Vec<SearchState>,
    /// A commit whose outcome is not known.
    unsettled: Option<Unsettled>,
}

/// An error that ends a session. A new session may recover from it.
#[derive(Debug, thiserror::Error)]
enum SessionError {
    #[error(transparent)]
    Sink(#[from] SinkError),
    #[error(transparent)]
    Checkpoint(#[from] CheckpointError),
    #[error(transparent)]
    Source(#[from] SourceError),
    #[error("the process was stopped for {seconds} s, in which another instance may have taken over")]
    Suspended { seconds: u64 },
    #[error("fewer than {size} of {of} sinks have taken what was read, and `commit_policy` asks for that many")]
    NoQuorum { size: usize, of: usize },
}

impl SessionError {
    fn can_heal(&self) -> bool {
        match self {
            Self::Sink(error) => error.can_heal(),
            Self::Checkpoint(error) => error.can_heal() || error.is_fenced(),
            Self::Source(_) | Self::Suspended { .. } | Self::NoQuorum { .. } => true,
        }
    }

    /// Whether a stopping pipeline still counts as cleanly stopped after this error. It does if the next start or
    /// another instance will send the remaining events. A checkpoint that cannot be saved needs an operator.
    fn leaves_the_rest_to_the_next_start(&self) -> bool {
        match self {
            Self::Sink(error) => error.can_heal(),
            Self::Checkpoint(error) => error.is_fenced(),
            Self::Source(_) | Self::Suspended { .. } | Self::NoQuorum { .. } => true,
        }
    }

    fn is_fenced(&self) -> bool {
        match self {
            Self::Sink(error) => error.is_fenced(),
            Self::Checkpoint(error) => error.is_fenced(),
            Self::Source(_) | Self::Suspended { .. } | Self::NoQuorum { .. } => false,
        }
    }

    fn part(&self) -> PipelinePart {
        match self {
            Self::Sink(_) | Self::NoQuorum { .. } => PipelinePart::Sink,
            Self::Checkpoint(_) => PipelinePart::Checkpoint,
            Self::Source(_) | Self::Suspended { .. } => PipelinePart::Pipeline,
        }
    }
}

impl From<SessionError> for PipelineError {
    fn from(error: SessionError) -> Self {
        match error {
            SessionError::Sink(error) => Self::Sink(error),
            SessionError::Checkpoint(error) => Self::Checkpoint(error),
            SessionError::Source(error) => Self::Source(error),
            SessionError::Suspended { seconds } => Self::Suspended { seconds },
            SessionError::NoQuorum { size, of } => Self::NoQuorum { size, of },
        }
    }
}

/// The outcome of claiming the pipeline at the start of a session: the checkpoint to start from, or no claim.
enum Claimed {
    From(Option<Position>),
    /// The claim failed, or the source ended before the claim was made.
    NotMade(Option<SessionError>),
}

impl<P: Parts> Supervisor<P> {
    /// Runs sessions until the pipeline is stopped or cannot continue.
    pub(crate) async fn run(self) -> Result<(), PipelineError> {
        let mut store = self.parts.store()?;
        if !self.pipeline.labels.is_empty() || !self.pipeline.annotations.is_empty() {
            let (labels, annotations) = (&self.pipeline.labels, &self.pipeline.annotations);
            tracing::info!(?labels, ?annotations, "pipeline begins");
        }
        let from = match store.is_shared() {
            true => None,
            false => store.load().await?,
        };
        if !store.is_shared() {
            self.tell_read(from.as_ref(), &mut store);
        }
        let mut legacy = SessionCarryOver {
            store,
            from,
            word: self.word,
            left: self.nothing_left(),
            unsettled: None,
        };
        let mut backoff = Backoff::new(self.pipeline.restart);
        let mut fenced_before = false;
        let mut steps = Steps::new(self.branches.len());
        loop {
            let settled = self.status.snapshot().totals.settled();
            let (from, left) = (legacy.from.clone(), legacy.left.clone());
            let (next, error) = self.live(legacy).await?;
            legacy = next;
            let error = match error {
                None => return Ok(()),
                Some(error) if error.can_heal() && !self.stop.is_cancelled() => error,
                // Treat this failure like an expired drain timeout.
                Some(error) if error.leaves_the_rest_to_the_next_start() => {
                    tracing::warn!(
                        error = %error_chain(&error),
                        "failed while draining; what was not acknowledged is sent again at the next start"
                    );
                    return Ok(());
                }
                Some(error) => return Err(error.into()),
            };
            // With several sinks, only a new position is progress: the healthy sinks settle the same events again in
            // each session.
            let has_moved = self.branches.len() == 1 || legacy.from != from;
            if has_moved && self.status.snapshot().totals.settled() > settled {
                backoff.reset();
                steps = Steps::new(self.branches.len());
                fenced_before = false;
            }
            if steps.are_further(&legacy.left) {
                backoff.reset();
            }
            for ((branch, now), before) in self.branches.iter().zip(&legacy.left).zip(&left) {
                self.span_of(branch).in_scope(|| now.tell(before));
            }
            // One fencing can come from a transaction that took too long. A second in a row means that another instance
            // is running.
            let fenced = error.is_fenced();
            if fenced && fenced_before {
                if self
                    .pipeline
                    .sink
                    .kafka()
                    .is_some_and(|kafka| kafka.on_fenced == OnFenced::Stop)
                {
                    return Err(error.into());
                }
                stand_by(&self.status, error_chain(&error));
                self.wait(FENCED_WAIT).await;
            } else {
                let wait = backoff.wait();
                say_again(&self.status, error.part(), &error_chain(&error), wait);
                self.wait(wait).await;
            }
            fenced_before = fenced;
            if self.stop.is_cancelled() {
                return Ok(());
            }
        }
    }

    /// Runs one session. Returns no session error if the pipeline ended as requested.
    async fn live(
        &self,
        legacy: SessionCarryOver<P::Store>,
    ) -> Result<(SessionCarryOver<P::Store>, Option<SessionError>), PipelineError> {
        let delivery = self.pipeline.delivery;
        let mut held = match self.make_held().await {
            Ok(held) => held,
            Err(error) if error.can_heal() => return Ok((legacy, Some(error.into()))),
            Err(error) => return Err(error.into()),
        };
        let SessionCarryOver {
            mut store,
            from,
            word,
            left,
            unsettled,
        } = legacy;
        let stop = self.stop.child_token();
        let abandon = CancellationToken::new();
        let (batch_sender, batches) = mpsc::channel(CHANNEL);
        let (acked, acked_receiver) = watch::channel(None);
        let (confirmed_sender, confirmed) = watch::channel(None);
        let (claim, answer) = match store.is_shared() {
            false => (Claim::Known { shared: false }, None),
            true => {
                let (question, answer) = CheckpointQuestion::new();
                (Claim::Ask(question), Some(answer))
            }
        };
        self.status.begins(from.as_ref());
        let log = LogChannel {
            batches: BatchSender::new(batch_sender, from.clone()).told_to(Arc::clone(&self.status)),
            confirmed,
            stop: stop.clone(),
            claim,
            view: SourceView::new(Arc::clone(&self.status)),
        };
        let connector = SourceConnector {
            parts: Arc::clone(&self.parts),
            stall_timeout: delivery.stall_timeout,
            progress_timeout: delivery.progress_timeout,
            once: self.once,
            word,
            again: self.status.snapshot().saved.is_some(),
            restart: self.pipeline.restart,
            status: Arc::clone(&self.status),
        };
        let here = tracing::Span::current();
        let source = tokio::spawn({
            let (stop, abandon) = (stop.clone(), abandon.clone());
            let connecting = connector.run(log);
            async move {
                let ended = connecting.await;
                // A source that cannot continue ends the session. Records in flight may drain, unless another instance
                // has taken over and will send them.
                match &ended.0 {
                    Ok(()) => {}
                    Err(SourceError::TakenOver(_)) => abandon.cancel(),
                    Err(_) => stop.cancel(),
                }
                ended
            }
            .instrument(here.clone())
        });
        let from = match answer {
            None => Claimed::From(from),
            Some(answer) => {
                let leading = held.first_mut().map(|held| &mut held.sink);
                self.claim(answer, leading, &mut store, unsettled.as_ref(), &stop).await
            }
        };
        let from = match from {
            Claimed::From(from) => from,
            Claimed::NotMade(failed) => {
                let (ended, word) = source.await?;
                close(held).await;
                let taken_over = match ended {
                    Ok(()) => None,
                    // If the source's lock was lost in the meantime, the next session takes it again.
                    Err(error @ SourceError::TakenOver(_)) => Some(SessionError::from(error)),
                    Err(error) => return Err(error.into()),
                };
                let legacy = SessionCarryOver {
                    store,
                    from: None,
                    word,
                    left,
                    unsettled,
                };
                return Ok((legacy, failed.or(taken_over)));
            }
        };
        let store_is_shared = store.is_shared();
        self.parts.begin(from.as_ref());
        let last_acked = acked.subscribe();
        let saver = saver::run(
            store,
            self.journal.clone(),
            acked_receiver,
            confirmed_sender,
            Arc::clone(&self.status),
        )
        .instrument(here.clone());
        let saver = tokio::spawn({
            let (stop, abandon) = (stop.clone(), abandon.clone());
            async move {
                let (store, result) = saver.await;
                // The session ends with the checkpoint saver, because no position could be confirmed without it.
                match &result {
                    Err(error) if error.is_fenced() => abandon.cancel(),
                    _ => stop.cancel(),
                }
                (store, result)
            }
        });
        let relays = self.start_relays(held, left, (batches, acked), store_is_shared, (&stop, &abandon));
        let spare = match self.pipeline.commit_policy {
            CommitPolicy::Required => self.branches.len(),
            CommitPolicy::Quorum(size) => self.branches.len() - size,
        };
        let ends = relays.ended(&stop, delivery.drain_timeout, spare).await;
        stop.cancel();
        let (saver, source) = (saver.await, source.await);
        let (store, saved) = saver?;
        let (source_ended, word) = source?;
        let mut legacy = SessionCarryOver {
            store,
            from: last_acked.borrow().clone().or(from),
            word,
            left: self.nothing_left(),
            unsettled: None,
        };
        let mut ends = ends?;
        for (sink_index, Ended { left, unsettled, .. }) in &mut ends.held {
            legacy.left[*sink_index] = mem::take(left).from(legacy.from.as_ref());
            legacy.unsettled = legacy.unsettled.or(unsettled.take());
        }
        // Only quorum members keep their search state: an optional sink never gets the same events again.
        if self.pipeline.commit_policy != CommitPolicy::Required {
            for OptionalSinkEnd { sink_index, left, .. } in &mut ends.free {
                legacy.left[*sink_index] = mem::take(left).from(legacy.from.as_ref());
            }
        }
        let unsaved = match saved {
            Ok(()) => None,
            Err(error) if error.is_fenced() => return Ok((legacy, Some(error.into()))),
            // The next session retries the save, and keeps this session's position and search state.
            Err(error) if error.can_heal() => Some(SessionError::from(error)),
            Err(error) => return Err(error.into()),
        };
        let mut failed = Vec::new();
        for (sink_index, ended) in ends.held {
            match ended.end {
                RelayEnd::Halted(halt) => return Err(self.named_halt(sink_index, halt).into()),
                RelayEnd::SinkFailed(error) => failed.push(SessionError::from(self.named(sink_index, error))),
                RelayEnd::Suspended { seconds } => failed.push(SessionError::Suspended { seconds }),
                RelayEnd::Drained | RelayEnd::Abandoned => {}
            }
        }
        // An error of the source takes priority over an error of a sink, which can be recreated.
        match source_ended {
            Ok(()) => {}
            Err(error @ SourceError::TakenOver(_)) => return Ok((legacy, Some(error.into()))),
            Err(error) => return Err(error.into()),
        }
        // Prefer an error that a restart cannot fix.
        let mut gravest = unsaved;
        for error in failed {
            if gravest.as_ref().is_none_or(SessionError::can_heal) {
                gravest = Some(error);
            }
        }
        let mut given_up = 0;
        for OptionalSinkEnd { sink_index, error, .. } in ends.free {
            given_up += usize::from(error.is_some());
            match error {
                Some(OptionalSinkError::Suspended { seconds }) => {
                    gravest = gravest.or(Some(SessionError::Suspended { seconds }))
                }
                Some(OptionalSinkError::Halted(halt)) if given_up > spare => {
                    return Err(self.named_halt(sink_index, halt).into());
                }
                Some(OptionalSinkError::Sink(error)) if given_up > spare => {
                    return Err(self.named(sink_index, error).into());
                }
                Some(OptionalSinkError::Halted(_) | OptionalSinkError::Sink(_)) | None => {}
            }
        }
        if let (true, CommitPolicy::Quorum(size)) = (ends.doomed, self.pipeline.commit_policy) {
            let of = self.branches.len();
            gravest = gravest.or(Some(SessionError::NoQuorum { size, of }));
        }
        Ok((legacy, gravest))
    }

    /// The tracing span that adds the sink's id to log lines, if the pipeline has several sinks.
    fn span_of(&self, branch: &PipelineSink) -> tracing::Span {
        match self.branches.len() {
            1 => tracing::Span::current(),
            _ => tracing::info_span!("sink", id = branch.pipeline.sink.id()),
        }
    }

    /// The sink's id for error messages; `None` if the pipeline has only one sink.
    fn name_of(&self, sink_index: SinkIndex) -> Option<String> {
        let several = self.branches.len() > 1;
        several.then(|| self.branches[sink_index].pipeline.sink.id().to_owned())
    }

    fn named_halt(&self, sink_index: SinkIndex, halt: HaltError) -> HaltError {
        match self.name_of(sink_index) {
            None => halt,
            Some(id) => HaltError::Of {
                id,
                source: Box::new(halt),
            },
        }
    }

    fn named(&self, sink_index: SinkIndex, error: SinkError) -> SinkError {
        match self.name_of(sink_index) {
            None => error,
            Some(id) => SinkError::Of {
                id,
                source: Box::new(error),
            },
        }
    }

    fn nothing_left(&self) -> Vec<SearchState> {
        self.branches.iter().map(|_| SearchState::default()).collect()
    }

    /// Creates the required sinks.
    async fn make_held(&self) -> Result<Vec<RequiredSink<P::Sink>>, SinkError> {
        let mut made = Vec::new();
        for (sink_index, branch) in self.branches.iter().enumerate().filter(|(_, branch)| branch.held) {
            let commits = branch.pipeline.sink.is_exactly_once();
            let window = InFlightWindow::new(WindowLimits::of(&self.pipeline.delivery, commits));
            let made_here = self
                .span_of(branch)
                .in_scope(|| self.parts.sink(sink_index, window.acks()));
            match made_here {
                Ok(sink) => made.push(RequiredSink {
                    sink_index,
                    sink,
                    window,
                }),
                Err(error) => {
                    close(made).await;
                    return Err(self.named(sink_index, error));
                }
            }
        }
        Ok(made)
    }

    /// Starts a relay for each sink, and the fan-out task if there are several sinks.
    fn start_relays(
        &self,
        held: Vec<RequiredSink<P::Sink>>,
        mut left: Vec<SearchState>,
        (batches, acked): (mpsc::Receiver<LogBatch>, watch::Sender<Option<Position>>),
        is_shared: bool,
        (stop, abandon): (&CancellationToken, &CancellationToken),
    ) -> Relays {
        let several = self.branches.len() > 1;
        let mut relays = Relays {
            held: JoinSet::new(),
            free: JoinSet::new(),
            tee: JoinSet::new(),
            // A take-over by another instance aborts all sinks. A failed session aborts only the sinks that are not
            // required.
            let_go: abandon.child_token(),
            doomed: CancellationToken::new(),
            junction: None,
        };
        let here = tracing::Span::current();
        let mut relay = |RequiredSink {
                             sink_index,
                             sink,
                             window,
                         }: RequiredSink<P::Sink>| {
            let branch = &self.branches[sink_index];
            // A transactional sink needs no take-over check, because its target fences the old instance.
            let overtakable = is_shared && !branch.pipeline.sink.is_exactly_once();
            let left = mem::take(&mut left[sink_index]);
            let relay = Relay::new(RelayParts {
                counted: branch.status.snapshot().totals.in_flight(),
                is_only_sink: !several,
                ..branch.relay_parts(&*self.parts, &self.journal, (sink, window), left, overtakable)
            });
            (sink_index, relay)
        };
        if !several {
            if let Some((sink_index, relay)) = held.into_iter().map(&mut relay).next() {
                let (stop, abandon) = (stop.clone(), abandon.clone());
                let run = async move { (sink_index, relay.run(batches, acked, stop, abandon).await) };
                relays.held.spawn(run.instrument(here));
            }
            return relays;
        }
        let policy = self.pipeline.commit_policy;
        let (fan_out, outlets) = FanOut::new(&self.branches, policy, &self.status, acked, relays.doomed.clone());
        let junction = Arc::clone(&fan_out.junction);
        let held: Vec<_> = held.into_iter().map(relay).collect();
        let mut held = held.into_iter().peekable();
        for (sink_index, outlet) in outlets.into_iter().enumerate() {
            let branch = &self.branches[sink_index];
            let span = self.span_of(branch);
            let stop = stop.clone();
            if let Some((_, relay)) = held.next_if(|(of, _)| *of == sink_index) {
                let abandon = abandon.clone();
                let run = async move { (sink_index, relay.run(outlet.batches, outlet.acked, stop, abandon).await) };
                relays.held.spawn(run.instrument(span));
            } else {
                let in_quorum = matches!(policy, CommitPolicy::Quorum(_));
                let free = OptionalSink {
                    sink_index,
                    in_quorum,
                    begins: match in_quorum {
                        true => mem::take(&mut left[sink_index]),
                        false => SearchState::default(),
                    },
                    left: None,
                    branch: branch.clone(),
                    parts: Arc::clone(&self.parts),
                    junction: Arc::clone(&junction),
                    journal: self.journal.clone(),
                    overtakable: is_shared,
                };
                let run = free.run(outlet, stop, relays.let_go.clone());
                relays.free.spawn(run.instrument(span));
            }
        }
        relays.tee.spawn(fan_out.run(batches, policy).instrument(here));
        relays.junction = Some(junction);
        relays
    }

    fn tell_read(&self, from: Option<&Position>, store: &mut P::Store) {
        let Some(from) = from else {
            tracing::info!("there is no checkpoint yet");
            return;
        };
        tracing::info!(position = %from, "checkpoint read");
        if store.gap_accepted() {
            tracing::warn!(position = %from, "the position was set by hand; events before it may be missing, or come again");
            self.status.count(|totals| totals.accepted_gaps += 1);
        }
    }

    /// Waits until the source holds its lock, then fences older instances and reads the checkpoint.
    async fn claim(
        &self,
        answer: CheckpointAnswer,
        leading: Option<&mut P::Sink>,
        store: &mut P::Store,
        unsettled: Option<&Unsettled>,
        stop: &CancellationToken,
    ) -> Claimed {
        if !answer.asked().await {
            return Claimed::NotMade(None);
        }
        let claiming = async {
            if let Some(sink) = leading.and_then(Sink::exactly_once) {
                sink.fence().await?;
            }
            let from = store.load().await?;
            self.journal.recover(self.pipeline.sink.id(), from.as_ref()).await;
            Ok::<_, SessionError>(from)
        };
        let loaded = tokio::select! {
            biased; // a stop request or a failed source ends the wait for the broker
            () = stop.cancelled() => return Claimed::NotMade(None),
            // Abort if the source has lost its lock: the claim would fence the instance that holds the lock now.
            () = answer.unwanted() => return Claimed::NotMade(None),
            loaded = claiming => loaded,
        };
        let from = match loaded {
            Ok(from) => from,
            Err(error) => {
                // Stop the source before its request for the checkpoint fails, because it would reconnect after that
                // failure.
                stop.cancel();
                return Claimed::NotMade(Some(error));
            }
        };
        self.tell_read(from.as_ref(), store);
        if let Some(unsettled) = unsettled.filter(|unsettled| Some(&unsettled.position) == from.as_ref()) {
            tracing::info!("the commit whose outcome was not known has gone through");
            self.status.settled(&unsettled.progress());
            if let Some(notices) = self.status.notices() {
                notices.add(&unsettled.settled.dead_lettered, &[]);
            }
        }
        // Reset the status before answering, because the source can hand over batches as soon as it has the checkpoint.
        self.status.begins(from.as_ref());
        answer.give(from.clone());
        Claimed::From(from)
    }

    async fn wait(&self, wait: Duration) {
        tokio::select! {
            biased; // a stop request ends the wait
            () = self.stop.cancelled() => {}
            () = sleep(wait) => {}
        }
    }
}

async fn close<S: Sink>(held: Vec<RequiredSink<S>>) {
    for RequiredSink { sink, .. } in held {
        if let Err(error) = sink.close(Instant::now()).await {
            tracing::debug!(error = %error_chain(&error), "sink closed");
        }
    }
}
