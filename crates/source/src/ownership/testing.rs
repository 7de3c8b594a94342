//! The pipelines that each source's tests of a start use.

#![allow(clippy::unwrap_used)]

use std::collections::HashMap;
use std::path::Path;

use RecoveryOverride::{AcceptGap, FromSlot, Nothing};
use futures_util::future::BoxFuture;
use tailpost_config as config;
use tailpost_core::position::{History, Lsn, Position, PostgresPosition, SlotIdentity};
use tailpost_core::report::Failure;
use tailpost_state::earlier_runs::{EarlierRunTrace, TraceOrigin, TraceReader, TracedCheckpoint};

use super::*;
use crate::OwnershipError;
use crate::start::{LoadedPast, StartTerms};

const FILE: &str = "
apiVersion: tailpost/v1
kind: Pipeline
metadata: {name: orders}
spec:
  source: {type: postgres, config: {id: s, dsn: 'postgres://u@h/shop', slot: one, outbox: {prefixes: [a, b]}}}
  processors: [{type: outbox, topic: events}]
  sinks: [{type: kafka, config: {id: k, brokers: 'h:1'}}]
";

/// A text of the pipeline file, and its replacement.
pub type Edit = (&'static str, &'static str);

pub const NAME: Edit = ("name: orders", "name: second");
pub const SLOT: Edit = ("slot: one", "slot: two");
pub const TOPIC: Edit = ("topic: events", "topic: others");
pub const OTHER_EVENTS: Edit = ("[a, b]", "[c]");

/// Finds nothing, because each test passes its own checkpoint and traces.
#[derive(Debug)]
struct NoTraces;

impl TraceReader for NoTraces {
    fn find_traces<'a>(&self, _search: &'a EarlierRunSearch) -> BoxFuture<'a, FoundTraces> {
        Box::pin(async { FoundTraces::default() })
    }

    fn peek_checkpoint<'a>(&self, _search: &'a EarlierRunSearch) -> BoxFuture<'a, Option<Checkpoint>> {
        Box::pin(async { None })
    }

    fn read_checkpoint_file(&self, _path: &Path) -> Option<Checkpoint> {
        None
    }
}

/// A pipeline that is about to start. Its role is that of `check`, so it touches no file.
pub struct Starter {
    pub identity: PipelineIdentity,
    pub slot: Option<SlotIdentity>,
}

impl Starter {
    pub(super) fn new(edits: &[Edit], recovery: RecoveryOverride) -> Self {
        let text = edits.iter().fold(FILE.to_owned(), |text, (old, new)| {
            assert!(text.contains(old), "{old}");
            text.replace(old, new)
        });
        let path = Path::new("orders.yaml");
        let pipeline = config::load_text(path, &text, &HashMap::new()).unwrap().pipeline;
        let slot = match &pipeline.source {
            config::SourceConfig::Postgres(source) => Some(SlotIdentity {
                name: source.slot.clone(),
                database: "shop".to_owned(),
                database_id: 1,
                publication: source.publication.clone(),
                revision: None,
            }),
            _ => None,
        };
        let search = EarlierRunSearch {
            pipeline,
            state_dir: "state".into(),
            neighbours: ["sibling".to_owned()].into(),
            reader: &NoTraces,
        };
        let mut identity = PipelineIdentity::for_check(search, path.to_owned());
        let flag = match recovery {
            Nothing | RecoveryOverride::Refill { .. } => None,
            RecoveryOverride::RefillFlag => Some(RecoveryFlag::Refill),
            AcceptGap => Some(RecoveryFlag::AcceptGap),
            FromSlot => Some(RecoveryFlag::FromSlot),
        };
        if let ReaderRole::Check(context) = &mut identity.role {
            context.flag = flag.map(|flag| GivenFlag { flag, number: None });
        }
        Self { identity, slot }
    }

    /// A pipeline whose command line has this flag.
    pub fn with_flag(edits: &[Edit], flag: Option<RecoveryFlag>) -> Self {
        Self::new(edits, flag.map(|flag| GivenFlag { flag, number: None }).into())
    }

    /// The first half of the decision about a start without a checkpoint.
    pub fn choose(&self, past: LoadedPast) -> Result<StartTerms, SourceError> {
        StartTerms::choose::<PostgresPosition>(&self.identity, self.start(None, &past.runs)?, past)
    }

    pub(super) fn start(
        &self,
        checkpoint: Option<&Checkpoint>,
        runs: &EarlierRuns,
    ) -> Result<ApprovedStart, Box<OwnershipError>> {
        let recovery = self.identity.role.context().unwrap().flag.into();
        self.identity
            .check_pipeline_may_start(self.slot.as_ref(), checkpoint, runs, recovery)
    }

    /// The checkpoint of a first run, at LSN 100 of server 7. The shared rules do not look at the kind of a position.
    pub(super) fn checkpoint(&self) -> Checkpoint {
        let approved = self.start(None, &EarlierRuns::default()).unwrap();
        History {
            reader: approved.read_by.map(Arc::new),
            ..History::default()
        }
        .at(Position::Postgres(PostgresPosition::at_lsn(7, 1, Lsn(100))))
    }
}

/// The copy of the checkpoint that a pipeline with these edits leaves at a clean stop.
pub fn trace_of(edits: &[Edit]) -> EarlierRunTrace {
    let starter = Starter::new(edits, Nothing);
    let position = starter.checkpoint();
    EarlierRunTrace {
        pipeline: starter.identity.profile.name.clone(),
        place: TraceOrigin::File("copy".into()),
        read_by: position.reader_identity().cloned(),
        checkpoint: Some(TracedCheckpoint {
            source: "s".to_owned(),
            position,
            can_resume: true,
            is_final: true,
        }),
    }
}

/// The name of the error's variant. Also checks that its text has its remedies.
pub fn halt_name(error: impl Into<SourceError>) -> String {
    let error: SourceError = error.into();
    assert!(
        error.diagnosis().line().ends_with(&error.remedies().to_string()),
        "{error}"
    );
    let shown = format!("{error:?}");
    shown.split(' ').next().unwrap().rsplit('(').next().unwrap().to_owned()
}
