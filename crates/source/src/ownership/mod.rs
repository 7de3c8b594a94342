//! Decides whether a checkpoint, a slot or a lock is this pipeline's, and whether a start is its first one.
//!
//! The rules here are the same for every database. Each source adds what only it can ask: its slot, its lock, its log.

mod admission;
mod decision;
mod delete_unpublished;
mod first_start;
mod identity_locks;
mod recovery_flag;
mod remedies;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;
pub mod waiting_rows;

use std::io::IsTerminal;
use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

pub use admission::ApprovedStart;
pub(crate) use admission::OwnerEvidence;
pub use delete_unpublished::DeleteUnpublishedTrigger;
pub(crate) use first_start::{EarlierRun, judge_earlier_runs};
pub use first_start::{EarlierRuns, START_OF_OTHER_SERVER};
pub use identity_locks::{IdentityLocks, LockHolder, RECHECK_DELAY};
pub use recovery_flag::GivenFlag;
use recovery_flag::RecoveryFlagHistory;
use tailpost_config::{CheckpointConfig, Pipeline};
use tailpost_core::position::{
    Checkpoint, OutboxFacts, PipelineFileFacts, ReaderIdentity, RecoveryFlag, SlotIdentity, UnprefixedIdOutbox,
};
use tailpost_core::report::log_failure;
use tailpost_core::report::shell::pipeline_arguments;
use tailpost_core::scope::Scope;
use tailpost_facts::SourceHandle;
use tailpost_state::StateFileKind;
use tailpost_state::earlier_runs::{EarlierRunSearch, FoundTraces};
use tokio::time::timeout;
use waiting_rows::FirstStartJudge;

use super::start::{ReaderPast, ReaderProfile};
use super::{LogChannel, RecoveryOverride, SourceError};

/// How long a start waits for its first look at a shared checkpoint. The checkpoint is compared again when it is claimed.
const CHECKPOINT_PEEK_TIMEOUT: Duration = Duration::from_secs(3);

/// One pipeline, as its source presents it to checkpoints, locks and the traces of earlier runs.
#[derive(Debug)]
pub struct PipelineIdentity {
    profile: Arc<ReaderProfile>,
    /// The identity at a first start, without the slot.
    facts: ReaderIdentity,
    role: ReaderRole,
    /// Whether the peek found a checkpoint. It is set once that checkpoint is known to be this pipeline's.
    peeked: OnceLock<bool>,
    /// Set by the first connection that may read.
    bare_ids: Arc<OnceLock<UnprefixedIdOutbox>>,
    /// The number with which the command line's flag would take effect; `None` until it is ignored or used up.
    next_use: Mutex<Option<u32>>,
    /// Whether the log has said that the last checkpoint had other destinations.
    has_told_destination: AtomicBool,
    judge: Option<FirstStartJudge>,
    /// The last verdict on a first start. It outlasts a connection that fails before its first batch.
    owes_waiting_rows: AtomicBool,
    /// `None` without a cleanup, and after the first connection that may read.
    give_up: Mutex<Option<DeleteUnpublishedTrigger>>,
}

/// Who reads the source.
#[derive(Debug)]
enum ReaderRole {
    /// The pipeline itself.
    Run(StartContext),
    /// A command that predicts the pipeline's start, and must not change anything.
    Check(StartContext),
    /// A reader beside the pipeline, such as `tail` or `replay`. It owns nothing.
    Temporary,
}

impl ReaderRole {
    fn context(&self) -> Option<&StartContext> {
        match self {
            Self::Run(context) | Self::Check(context) => Some(context),
            Self::Temporary => None,
        }
    }
}

/// Where a pipeline is kept, and how it was started.
#[derive(Debug)]
struct StartContext {
    traces: EarlierRunSearch,
    file: PathBuf,
    flag: Option<GivenFlag>,
    /// The history without the checkpoint's part.
    flags: RecoveryFlagHistory,
}

/// The position that a connection starts from, or else the traces of earlier runs.
#[derive(Debug, Default)]
pub struct PositionOrTraces {
    pub from: Option<Checkpoint>,
    pub traces: FoundTraces,
}

impl PipelineIdentity {
    /// The identity of a pipeline that runs from this file.
    pub fn for_run(traces: EarlierRunSearch, file: PathBuf, flag: Option<GivenFlag>) -> Self {
        let flags = RecoveryFlagHistory {
            here: traces.recovery_flags_of_last_local_run(),
            removed: traces
                .state_file(flag_removal_file_kind())
                .read()
                .and_then(|count| count.parse().ok())
                .unwrap_or(0),
            ..RecoveryFlagHistory::default()
        };
        let context = StartContext {
            traces,
            file,
            flag,
            flags,
        };
        context.record_recovery_flag_removal(flags);
        Self::for_pipeline(context, ReaderRole::Run)
    }

    /// The identity with which `tailpost check` predicts a start.
    pub fn for_check(traces: EarlierRunSearch, file: PathBuf) -> Self {
        let context = StartContext {
            traces,
            file,
            flag: None,
            flags: RecoveryFlagHistory::default(),
        };
        Self::for_pipeline(context, ReaderRole::Check)
    }

    fn for_pipeline(context: StartContext, role: fn(StartContext) -> ReaderRole) -> Self {
        let EarlierRunSearch {
            pipeline, state_dir, ..
        } = &context.traces;
        let mut identity = Self::for_temporary_reader(pipeline.name.clone(), pipeline);
        let profile = Arc::make_mut(&mut identity.profile);
        profile.home = Some((pipeline.clone(), state_dir.clone()));
        identity.role = role(context);
        profile.is_run = matches!(identity.role, ReaderRole::Run(_));
        identity
    }

    /// The identity of a reader beside the pipeline. `name` must be unique, because it names a lock.
    pub fn for_temporary_reader(name: String, pipeline: &Pipeline) -> Self {
        let file = PipelineFileFacts {
            slot: None,
            selected: pipeline.source.selection_patterns(),
            database: pipeline.source.mysql_database(),
            destinations: pipeline.destination_hashes(),
            key_encodings: pipeline.key_encoding_hashes(),
            value_formats: pipeline.sorted_value_formats(),
            servers: pipeline.broker_address_hashes(),
            has_checkpoint_in_kafka: matches!(pipeline.checkpoint, CheckpointConfig::Kafka(_)),
            has_given_up_rows: pipeline
                .cleanup
                .as_ref()
                .is_some_and(|cleanup| cleanup.delete_unpublished),
        };
        Self {
            profile: Arc::new(ReaderProfile {
                identity_locks: IdentityLocks::new(&name, &file.selected)
                    .with_pattern_and_destination_locks(&name, &file),
                patterns: file.selected.clone(),
                name,
                home: None,
                is_run: false,
            }),
            facts: ReaderIdentity {
                file,
                outboxes: OutboxFacts {
                    bare_ids: pipeline.source.default_outbox_with_unprefixed_ids(),
                    ..OutboxFacts::default()
                },
                ..ReaderIdentity::default()
            },
            role: ReaderRole::Temporary,
            peeked: OnceLock::new(),
            bare_ids: Arc::default(),
            next_use: Mutex::default(),
            has_told_destination: AtomicBool::new(false),
            judge: None,
            owes_waiting_rows: AtomicBool::new(false),
            give_up: Mutex::default(),
        }
    }

    pub fn with_delete_unpublished_trigger(self, give_up: Option<DeleteUnpublishedTrigger>) -> Self {
        Self {
            give_up: Mutex::new(give_up),
            ..self
        }
    }

    /// The checkpoint's choice of the outbox with bare ids, which the processors get through this cell.
    pub fn outbox_with_unprefixed_ids(&self) -> Arc<OnceLock<UnprefixedIdOutbox>> {
        Arc::clone(&self.bare_ids)
    }

    /// `None` for a reader beside the pipeline.
    pub fn pipeline(&self) -> Option<&Pipeline> {
        Some(&self.role.context()?.traces.pipeline)
    }

    /// Reads the checkpoint without a claim; `None` if there is none, or if it cannot be read at once.
    pub async fn peek_checkpoint(&self) -> Option<Checkpoint> {
        let peeking = self.role.context()?.traces.peek_position();
        timeout(CHECKPOINT_PEEK_TIMEOUT, peeking).await.ok()?
    }

    pub fn profile(&self) -> &Arc<ReaderProfile> {
        &self.profile
    }

    /// Whether the run that saved this checkpoint read another database of the same server. `slot` is this pipeline's.
    pub fn is_of_other_database(&self, saved: &Checkpoint, slot: Option<&SlotIdentity>) -> bool {
        let own = PipelineFileFacts {
            slot: slot.cloned(),
            ..self.facts.file.clone()
        };
        saved
            .reader_identity()
            .is_some_and(|saved| saved.file.reads_other_database(&own))
    }

    pub(crate) fn selected_patterns(&self) -> &Scope {
        &self.facts.file.selected
    }

    pub fn is_temporary_reader(&self) -> bool {
        matches!(self.role, ReaderRole::Temporary)
    }

    /// The log's message for the start of a stream. Users wait for `streaming`, so only a reader that relays logs it.
    pub fn stream_start_message(&self, source_handle: &SourceHandle) -> &'static str {
        if matches!(self.role, ReaderRole::Run(_)) || source_handle.is_dev() {
            "streaming"
        } else {
            "reading the log"
        }
    }

    /// Whether a start must still look at a shared checkpoint before it claims it. That happens once in a run.
    pub fn is_peek_due(&self, log: &LogChannel) -> bool {
        !log.is_start_position_known() && self.peeked.get().is_none() && !self.is_temporary_reader()
    }

    /// Notes that the peek has found this pipeline's own checkpoint, or no checkpoint.
    pub fn note_peek(&self, has_checkpoint: bool) {
        self.peeked.get_or_init(|| has_checkpoint);
    }

    pub fn known_past(&self, log: &LogChannel) -> ReaderPast {
        let has_own_shared_checkpoint = self.peeked.get() == Some(&true);
        ReaderPast {
            has_checkpoint: has_own_shared_checkpoint || log.batches.last_sent_position().is_some(),
            owns_similar_reader: has_own_shared_checkpoint,
        }
    }

    /// Gets the start position as [`LogChannel::resolve_start_position`] does. Without one, searches for traces of earlier runs.
    pub async fn load_start_position(&self, log: &mut LogChannel) -> Result<PositionOrTraces, SourceError> {
        let beginning = self
            .position_or_earlier_run_traces(log.resolve_start_position().await?)
            .await;
        for place in &beginning.traces.unread {
            log_failure!(
                warn,
                place = place,
                "the pipeline has no checkpoint, and a place that could show an earlier start cannot be read"
            );
        }
        Ok(beginning)
    }

    pub async fn position_or_earlier_run_traces(&self, from: Option<Checkpoint>) -> PositionOrTraces {
        if let Some((saved, context)) = from
            .as_ref()
            .and_then(Checkpoint::reader_identity)
            .zip(self.role.context())
        {
            let fields = context.traces.pipeline.source.outbox_fields();
            fields.restore_coexisting_columns(&saved.outboxes.coexisting_columns);
        }
        let traces = match (&from, self.role.context()) {
            (None, Some(context)) => Box::pin(context.traces.find_earlier_runs()).await,
            _ => FoundTraces::default(),
        };
        PositionOrTraces { from, traces }
    }
}

impl StartContext {
    fn record_recovery_flag_removal(&self, history: RecoveryFlagHistory) {
        if self.flag.is_none() && history.is_any_flag_still_set() {
            for kind in [StateFileKind::FlagsRemoved, flag_removal_file_kind()] {
                self.traces
                    .state_file(kind)
                    .write_best_effort(&history.use_count().to_string());
            }
        }
    }

    /// A command line for this pipeline, such as `tailpost position import orders.yaml --state-dir ./data`.
    fn format_cli_command(&self, words: &str) -> String {
        format!(
            "tailpost {words} {}",
            pipeline_arguments(&self.file, &self.traces.state_dir)
        )
    }
}

/// The note by which this start knows that a used flag was removed. An operator who tries a start by hand has not removed
/// the flag from the unit or the container, so those have a note of their own.
fn flag_removal_file_kind() -> StateFileKind {
    let is_service = std::process::id() == 1
        || std::env::var_os("NOTIFY_SOCKET").is_some()
        || std::env::var_os("INVOCATION_ID").is_some() && !std::io::stdin().is_terminal();
    if is_service {
        StateFileKind::FlagsRemovedInService
    } else {
        StateFileKind::FlagsRemoved
    }
}

impl From<Option<GivenFlag>> for RecoveryOverride {
    fn from(given: Option<GivenFlag>) -> Self {
        match given.map(|given| given.flag) {
            None => Self::Nothing,
            Some(RecoveryFlag::AcceptGap) => Self::AcceptGap,
            Some(RecoveryFlag::FromSlot) => Self::FromSlot,
            Some(RecoveryFlag::Refill) => Self::RefillFlag,
        }
    }
}
