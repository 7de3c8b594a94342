//! The handles that the parts of one pipeline get. They outlast its sessions.

use std::sync::Arc;

use tailpost_config::{CommitPolicy, Pipeline};
use tailpost_core::position::Position;

use crate::notices::DeadLetterNotices;
use crate::progress::WatermarkProgress;
use crate::source::SourceState;
use crate::trace::dispatch::DispatchQueue;
use crate::trace::tracer::Tracer;
use crate::{
    AccessHistory, Control, Delivered, EventCounts, Fact, GiveUpRequests, HoldState, Lifecycle, Observer, Obstacles,
    Refusals, Reporter, RequiredAccess, ResendOverlap, TargetLosses,
};

/// Where a pipeline's facts, spans and notices go. A command that shows none of them takes the default.
#[derive(Debug, Clone, Default)]
pub struct Outputs {
    pub observer: Option<Arc<dyn Observer>>,
    pub tracer: Option<Tracer>,
    /// The way of the audit log's dispatch records to an OpenTelemetry collector.
    pub dispatches: Option<DispatchQueue>,
    /// The dead letters of which the webhook has not been notified.
    pub notices: Option<Arc<DeadLetterNotices>>,
}

#[derive(Debug)]
pub struct PipelineHandles {
    pub name: String,
    pub reporter: Reporter,
    pub outputs: Outputs,
    pub lifecycle: Arc<Lifecycle>,
    pub control: Arc<Control>,
    /// The access to the database and to the checkpoint's store.
    pub access: AccessHistory,
    pub obstacles: Obstacles,
    pub overlap: Arc<ResendOverlap>,
    pub delivered: Delivered,
    /// The leading sink first. Never empty.
    pub sinks: Vec<Arc<SinkHandles>>,
    /// The number of sinks that must acknowledge an event; `None` if the required sinks must.
    pub quorum: Option<usize>,
    pub(crate) source: SourceState,
}

/// The handles of one sink and its relay.
#[derive(Debug)]
pub struct SinkHandles {
    pub pipeline: String,
    pub id: String,
    /// Whether the checkpoint always waits for this sink. False for optional sinks and quorum members.
    pub required: bool,
    pub reporter: Reporter,
    pub outputs: Outputs,
    pub lifecycle: Arc<Lifecycle>,
    pub control: Arc<Control>,
    pub give_ups: GiveUpRequests,
    pub hold: HoldState,
    pub access: AccessHistory,
    pub obstacles: Obstacles,
    pub overlap: Arc<ResendOverlap>,
    pub counts: EventCounts,
    pub refusals: Refusals,
    pub losses: TargetLosses,
}

impl PipelineHandles {
    pub fn new(pipeline: &Pipeline, outputs: Outputs) -> Arc<Self> {
        let further = pipeline.further_sinks.iter();
        let further = further.map(|further| (further.sink.id(), further.required));
        let sinks = Vec::from_iter(std::iter::once((pipeline.sink.id(), true)).chain(further));
        let quorum = match pipeline.commit_policy {
            CommitPolicy::Required => None,
            CommitPolicy::Quorum(size) => Some(size),
        };
        Self::with_sinks(&pipeline.name, &sinks, quorum, outputs)
    }

    /// For a command that shows no status.
    pub fn unobserved(pipeline: &Pipeline) -> Arc<Self> {
        Self::new(pipeline, Outputs::default())
    }

    /// `sinks` has each sink's id, and whether the file marks it as required.
    pub fn with_sinks(name: &str, sinks: &[(&str, bool)], quorum: Option<usize>, outputs: Outputs) -> Arc<Self> {
        let reporter = |sink| Reporter {
            observer: outputs.observer.clone(),
            sink,
        };
        let (lifecycle, control) = (
            Arc::new(Lifecycle::new(reporter(0))),
            Arc::new(Control::new(reporter(0))),
        );
        let overlap = Arc::<ResendOverlap>::default();
        let sinks = sinks.iter().enumerate().map(|(index, (id, required))| {
            let required = *required && quorum.is_none();
            Arc::new(SinkHandles {
                pipeline: name.to_owned(),
                id: (*id).to_owned(),
                required,
                reporter: reporter(index),
                outputs: outputs.clone(),
                lifecycle: Arc::clone(&lifecycle),
                control: Arc::clone(&control),
                give_ups: GiveUpRequests::default(),
                hold: HoldState::default(),
                access: AccessHistory::default(),
                obstacles: Obstacles::new(reporter(index)),
                overlap: Arc::clone(&overlap),
                counts: EventCounts::default(),
                refusals: Refusals::default(),
                losses: TargetLosses::new(name, id, required),
            })
        });
        Arc::new(Self {
            sinks: sinks.collect(),
            name: name.to_owned(),
            reporter: reporter(0),
            obstacles: Obstacles::new(reporter(0)),
            outputs,
            lifecycle,
            control,
            access: AccessHistory::default(),
            overlap,
            delivered: Delivered::default(),
            quorum,
            source: SourceState::default(),
        })
    }

    /// A pipeline with one sink.
    #[cfg(feature = "testing")]
    pub fn for_test() -> Arc<Self> {
        Self::with_sinks("p", &[("k", true)], None, Outputs::default())
    }

    /// The sink whose counts are the pipeline's.
    pub fn leading(&self) -> &Arc<SinkHandles> {
        &self.sinks[0]
    }

    /// The access of the pipeline itself, and of each sink.
    pub fn access_histories(&self) -> impl Iterator<Item = &AccessHistory> {
        std::iter::once(&self.access).chain(self.sinks.iter().map(|sink| &sink.access))
    }

    /// Notes that this start is not the pipeline's first.
    pub fn note_earlier_run(&self) {
        self.access_histories()
            .for_each(|access| access.answers.note_earlier_run());
    }

    /// Whether the pipeline waits for any login or privilege.
    pub fn is_any_access_denied(&self) -> bool {
        self.access_histories().any(|access| !access.denials().is_empty())
            || self.sinks.iter().any(|sink| sink.obstacles.is_retry_denied())
    }

    /// The dead letters of all sinks in this process.
    pub fn dead_letter_total(&self) -> u64 {
        self.sinks
            .iter()
            .map(|sink| sink.counts.totals().dead_letter_count())
            .sum()
    }

    /// Notes that a session starts, from the checkpoint `from` if there is one.
    pub fn begin_session(&self, from: Option<&Position>) {
        self.overlap.begin_session(from);
        self.reporter.report(Fact::SessionStarted(from));
    }

    /// Takes over what outlasts a run: a pause, the losses and, if the file is the same, the counts and the access that has
    /// worked. An edit or a new secret does not say that lost events were sent again.
    pub fn inherit_from(&self, earlier: &Self, is_same_file: bool) {
        self.control.set_paused(earlier.control.is_paused());
        // A renamed sink has an id that is new. A removed sink leaves its loss to the leading sink.
        let renamed = self
            .sinks
            .iter()
            .find(|sink| earlier.sinks.iter().all(|old| old.id != sink.id));
        for old in &earlier.sinks {
            let heir = self.sinks.iter().find(|sink| sink.id == old.id).or(renamed);
            heir.unwrap_or(self.leading()).losses.inherit_from(&old.losses);
        }
        if is_same_file {
            for (access, old) in self.access_histories().zip(earlier.access_histories()) {
                access.inherit_from(old);
            }
            for (sink, old) in self.sinks.iter().zip(&earlier.sinks) {
                sink.counts.inherit_from(&old.counts);
            }
        }
    }
}

impl SinkHandles {
    #[cfg(feature = "testing")]
    pub fn for_test() -> Arc<Self> {
        Arc::clone(PipelineHandles::for_test().leading())
    }

    /// Counts newly settled events, and notes what they show about the target.
    pub fn record_finished_events(&self, progress: &WatermarkProgress) {
        if progress.settled.is_empty() && progress.delivery.count() == 0 {
            return;
        }
        let (published, in_flight) = self
            .counts
            .update(|totals| (totals.add_settled(progress), totals.in_flight_count()));
        self.reporter.report(Fact::Settled { progress, published });
        if progress.settled.published > 0 {
            self.access.record_success(RequiredAccess::SinkWrite);
        } else if in_flight == 0 {
            self.access.set_denial(RequiredAccess::SinkWrite, None);
        }
        if published > 0 {
            self.refusals.reset();
        } else {
            self.refusals.log_warning_once();
        }
    }
}
