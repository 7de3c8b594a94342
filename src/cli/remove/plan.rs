//! Collects a pipeline's leftovers and the reasons against their removal, and removes them in order.
//!
//! The slot goes first, because the server refuses that if a reader has come meanwhile. The checkpoint goes last, because
//! it proves whose the other things are: a removal that fails half-way can be repeated.

use std::collections::BTreeMap;
use std::path::Path;

use jiff::Timestamp;
use tailpost_config as config;
use tailpost_config::environment::OptionalSecrets;
use tailpost_config::pipeline_names::list_files_with_pipeline_names;
use tailpost_config::{CheckpointConfig, ExistingRows, LoadedPipeline, Pipeline, ProcessEnvironment, SinkConfig};
use tailpost_core::delivery::DeliveryError;
use tailpost_core::position::{Checkpoint, ReaderIdentity};
use tailpost_core::report::leftover::{Leftover, LeftoverKind, ReasonToKeep};
use tailpost_core::report::shell::pipeline_arguments;
use tailpost_core::report::{Diagnosis, Failure};
use tailpost_delivered_rows::KeptRowSet;
use tailpost_factories::sources;
use tailpost_facts::PipelineHandles;
use tailpost_group::leftovers::ControlTopic;
use tailpost_readers::unpublished::read_batches_to_log_end;
use tailpost_source::contract::{DatabaseRemovalStep, NeighbourPipeline, OwnershipEvidence};
use tailpost_source::{PipelineIdentity, SourceError};
use tailpost_state::StateFileKind;
use tailpost_state::earlier_runs::EarlierRunSearch;
use tailpost_stores::checkpoints::{CheckpointError, read_saved_position};
use tailpost_stores::dead_letters::DeadLetterCounter;
use tailpost_stores::dead_letters::access::delete_all_dead_letters;
use tailpost_stores::dead_letters::given_up::with_each_given_up_events_store;
use tailpost_stores::earlier_runs::{PipelinePresence, StoredTraces};
use tailpost_stores::leftovers;
use tailpost_stores::leftovers::StoreRemoval;
use tokio::task::block_in_place;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::RemoveArguments;
use super::obstacle::RemovalObstacle;
use crate::cli::shared::local_state::list_local_state;
use crate::cli::shared::pipeline_choice::pipeline_file_of_last_run;

/// The search for waiting events ends at this number.
const MAX_COUNTED_EVENTS: usize = 10_000;

pub(super) enum RemovalStep {
    Database(Box<dyn DatabaseRemovalStep>),
    ControlTopic(ControlTopic),
    /// The dead letters in this pipeline's store.
    DeadLetters(Box<Pipeline>),
    Store(StoreRemoval),
}

#[derive(Debug, thiserror::Error, Failure)]
pub(super) enum RemovalSurveyError {
    #[error(transparent)]
    Checkpoint(#[from] CheckpointError),
    #[error(transparent)]
    Source(#[from] SourceError),
    #[error(transparent)]
    Notes(#[from] DeliveryError),
}

pub(super) struct RemovalPlan<'a> {
    pub(super) file: &'a LoadedPipeline,
    pub(super) arguments: &'a RemoveArguments,
    /// In the order of their removal.
    pub(super) leftovers: Vec<Leftover<RemovalStep>>,
    pub(super) obstacles: Vec<RemovalObstacle>,
    /// The possible losses that the command cannot check. They do not prevent the removal.
    pub(super) unchecked: Vec<String>,
    /// The number of leftovers that [`Self::execute_steps`] has passed.
    pub(super) finished_count: usize,
}

impl<'a> RemovalPlan<'a> {
    /// Changes nothing.
    pub(super) async fn inspect_and_plan(
        file: &'a LoadedPipeline,
        arguments: &'a RemoveArguments,
        is_database_dropped: bool,
    ) -> Result<Self, RemovalSurveyError> {
        let pipeline = &file.pipeline;
        let state_dir = arguments.pipeline.state_dir();
        let mut plan = Self {
            file,
            arguments,
            leftovers: Vec::new(),
            obstacles: Vec::new(),
            unchecked: Vec::new(),
            finished_count: 0,
        };
        let checkpoint = read_saved_position(pipeline, state_dir).await?;
        let copy = leftovers::read_checkpoint_copies(state_dir).find(|copy| copy.pipeline == pipeline.name);
        let saved = checkpoint.as_ref().or(copy.as_ref().map(|copy| &copy.position));
        let is_last_reader = if is_database_dropped && may_be_of_source_database(saved, pipeline) {
            plan.obstacles
                .push(RemovalObstacle::DroppedDatabase(pipeline.source.describe_database()));
            plan.obstacles
                .extend(plan.find_local_process().map(RemovalObstacle::Running));
            false
        } else {
            Box::pin(plan.plan_database_object_removal(saved)).await?
        };
        if let Some(read_by) = saved.and_then(Checkpoint::reader_identity) {
            plan.warn_of_possibly_missed_events(read_by);
        }
        plan.plan_removal_of_control_topics();
        // Only a position shows that the data under this name comes from this database.
        plan.plan_dead_letter_removal(pipeline.clone(), "", saved.is_some());
        for storing in with_each_given_up_events_store(pipeline, state_dir) {
            plan.plan_dead_letter_removal(storing, " --given-up", saved.is_some());
        }
        let mut stored = Vec::new();
        if saved.is_some() {
            stored = leftovers::find_delivered_row_stores(pipeline, state_dir).await?;
            stored.extend(leftovers::find_sqlite_files(
                StateFileKind::GivenUpEvents,
                &pipeline.name,
                state_dir,
            ));
        }
        stored.extend(leftovers::find_state_files(&pipeline.name, state_dir));
        stored.extend(
            checkpoint
                .as_ref()
                .and_then(|_| leftovers::plan_remote_checkpoint_removal(pipeline)),
        );
        plan.leftovers.extend(
            stored
                .into_iter()
                .map(|found| found.map_removal_step(RemovalStep::Store)),
        );
        if let Some(path) = pipeline
            .audit
            .as_ref()
            .map(|audit| state_dir.join(&audit.path))
            .filter(|path| path.exists())
        {
            let kept = ReasonToKeep::still_needed("it is your record of the deliveries");
            plan.leftovers.push(Leftover::new(
                LeftoverKind::AuditLog,
                format!("audit log `{}`", path.display()),
                Err(kept),
            ));
        }
        plan.obstacles
            .extend(plan.find_state_ownership_obstacle(saved.is_some()));
        let checks_past_events =
            is_last_reader && plan.obstacles.is_empty() && !(arguments.force || arguments.accept_gap);
        plan.warn_of_sinks_that_may_lack_events(checks_past_events && saved.is_some());
        if let Some(saved) = saved
            && checks_past_events
        {
            let kept = Box::pin(plan.find_rows_kept_by_cleanup(saved)).await;
            plan.obstacles.extend(kept);
            // `--accept-gap` covers both obstacles, so the operator must see both.
            plan.obstacles.extend(plan.find_earlier_delivery_gap(saved));
        }
        plan.obstacles
            .retain(|obstacle| !(arguments.force && obstacle.can_be_forced()));
        if !plan.obstacles.is_empty() {
            // A statement that the operator runs by hand loses the same events.
            for kept in plan
                .leftovers
                .iter_mut()
                .filter_map(|found| found.removal.as_mut().err())
            {
                kept.statement = None;
            }
        }
        Ok(plan)
    }

    /// `None` if the state is this file's, or if nothing is at stake.
    fn find_state_ownership_obstacle(&self, has_position: bool) -> Option<RemovalObstacle> {
        let name = &self.file.pipeline.name;
        let state_dir = self.arguments.pipeline.state_dir();
        if let Some(last) = pipeline_file_of_last_run(name, state_dir)
            && last.canonicalize().ok() != self.file.path.canonicalize().ok()
        {
            return Some(RemovalObstacle::OtherFile(last.display().to_string()));
        }
        if has_position {
            let pipeline = &self.file.pipeline;
            let needs_no_disk = pipeline.uses_default_checkpoint_topic() && list_local_state(pipeline).is_empty();
            return (!needs_no_disk && !leftovers::has_pipeline_used_state_folder(name, state_dir))
                .then_some(RemovalObstacle::OtherStateFolder);
        }
        let is_at_stake = |found: &Leftover<RemovalStep>| {
            found.kind != LeftoverKind::ControlTopic
                && found.removal.as_ref().err().is_none_or(|kept| kept.statement.is_some())
        };
        self.leftovers
            .iter()
            .any(is_at_stake)
            .then_some(RemovalObstacle::NoCheckpoint)
    }

    /// Returns false if the pipeline's slot is gone, or another pipeline has taken its events over.
    async fn plan_database_object_removal(&mut self, saved: Option<&Checkpoint>) -> Result<bool, SourceError> {
        let pipeline = &self.file.pipeline;
        let state_dir = self.arguments.pipeline.state_dir();
        let search = EarlierRunSearch {
            pipeline: pipeline.clone(),
            state_dir: state_dir.to_owned(),
            neighbours: [].into(),
            reader: &StoredTraces::Everywhere,
        };
        let traces = Box::pin(search.find_earlier_runs()).await;
        let identity = PipelineIdentity::for_check(search, self.file.path.clone());
        let evidence = OwnershipEvidence {
            reader: identity.profile(),
            saved,
            traces: &traces.found,
            neighbours: &load_pipelines_in_same_folder(self.file),
        };
        let mut database = sources::of(&pipeline.source)
            .find_leftovers(&identity, evidence)
            .await?;
        if let Some(risk) = database.risk.take() {
            self.obstacles
                .push(RemovalObstacle::could_not_check("events wait", risk.into()));
        } else if let Some(saved) =
            saved.filter(|_| database.may_hold_events && database.reader.is_none() && !self.arguments.force)
        {
            let waiting = Box::pin(self.find_undelivered_events(saved)).await;
            // The pipeline may have started while the log was read, or a new table may have appeared.
            database = sources::of(&pipeline.source)
                .find_leftovers(&identity, evidence)
                .await?;
            let risk = database
                .risk
                .map(|risk| RemovalObstacle::could_not_check("events wait", risk.into()));
            self.obstacles.extend(waiting.or(risk));
        }
        self.unchecked.extend(database.unchecked);
        if database
            .found
            .iter()
            .any(|found| found.kind == LeftoverKind::Slot && found.removal.is_ok())
        {
            let unread = traces.unread.iter().cloned();
            self.obstacles
                .extend(unread.map(|place| RemovalObstacle::could_not_check("a renamed pipeline has the slot", place)));
        }
        let reader = database.reader.or_else(|| self.find_local_process());
        self.obstacles.extend(reader.map(RemovalObstacle::Running));
        self.leftovers.extend(
            database
                .found
                .into_iter()
                .map(|found| found.map_removal_step(RemovalStep::Database)),
        );
        Ok(database.may_hold_events)
    }

    fn find_local_process(&self) -> Option<String> {
        PipelinePresence::is_registered_as_running(self.arguments.pipeline.state_dir(), &self.file.pipeline.name)
            .then(|| "a process has it with this state directory".to_owned())
    }

    async fn find_undelivered_events(&self, saved: &Checkpoint) -> Option<RemovalObstacle> {
        let pipeline = &self.file.pipeline;
        let has_new_tables = saved.reader_identity().is_some_and(|read_by| {
            pipeline
                .source
                .selection_patterns()
                .selects_tables_not_in(read_by.last_run_patterns())
        });
        if saved.backfill_position().is_some()
            || has_new_tables && pipeline.existing_rows == Some(ExistingRows::Publish)
        {
            return Some(RemovalObstacle::InBackfill);
        }
        let mut count = 0;
        let enough = CancellationToken::new();
        let reading = read_batches_to_log_end(&self.file.pipeline, saved.clone(), |batch| {
            count += batch.events.len();
            if count >= MAX_COUNTED_EVENTS {
                enough.cancel();
            }
            Ok(())
        });
        let ended = enough.run_until_cancelled(Box::pin(reading)).await;
        let count = match ended {
            Some(Err(error)) => return Some(RemovalObstacle::could_not_check("events wait", error.diagnosis())),
            Some(Ok(mut not_captured)) => match not_captured.pop() {
                Some(fault) => return Some(RemovalObstacle::NotCaptured(fault.cause().to_owned())),
                None if count == 0 => return None,
                None => count.to_string(),
            },
            None => format!("{MAX_COUNTED_EVENTS} or more"),
        };
        Some(RemovalObstacle::WaitingEvents {
            count,
            run: self.arguments.pipeline.format_tailpost_command("run"),
        })
    }

    fn find_earlier_delivery_gap(&self, saved: &Checkpoint) -> Option<RemovalObstacle> {
        let read_by = saved.reader_identity()?;
        let has_gap = read_by.has_operator_accepted_a_gap()
            || read_by.gaps.publication_changed_us.is_some()
            || !read_by.outboxes.skipped_until_us.is_empty();
        let verify = self.arguments.pipeline.format_tailpost_command("verify");
        // Only the log has messages and deleted rows, and only the tables have the rows that the log lacks.
        let source = &self.file.pipeline.source;
        let mut commands = format!("`{verify} --since TIME`");
        if sources::of(source).keeps_log_before_checkpoint() && source.selects_outbox_tables() {
            commands += ", and again with `--from rows`";
        }
        (has_gap && self.can_replay_past_events()).then_some(RemovalObstacle::EarlierGap { commands })
    }

    /// A replay needs the checkpoint, so the removal ends this chance.
    fn can_replay_past_events(&self) -> bool {
        let source = &self.file.pipeline.source;
        sources::of(source).keeps_log_before_checkpoint() || source.selects_outbox_tables()
    }

    /// No state tells what an optional or quorum sink has missed.
    fn warn_of_sinks_that_may_lack_events(&mut self, needs_confirmation: bool) {
        let handles = PipelineHandles::unobserved(&self.file.pipeline);
        for sink in handles.sinks.iter().filter(|sink| !sink.required) {
            let sink = sink.id.clone();
            self.unchecked.push(format!(
                "whether the optional or quorum sink `{sink}` has missed events"
            ));
            if needs_confirmation && self.can_replay_past_events() {
                let replay = self.arguments.pipeline.format_tailpost_command("replay");
                self.obstacles.push(RemovalObstacle::OptionalSink { sink, replay });
            }
        }
    }

    /// Only the notes tell these rows from the delivered ones, and the removal deletes the notes.
    async fn find_rows_kept_by_cleanup(&self, saved: &Checkpoint) -> Option<RemovalObstacle> {
        let pipeline = &self.file.pipeline;
        let chosen = &self.arguments.pipeline;
        let (mut context, keeping) =
            sources::cleanup_of(pipeline, chosen.state_dir(), &PipelineHandles::unobserved(pipeline))?;
        let _keeping = AbortOnDropHandle::new(tokio::spawn(keeping));
        let unknown = |cause| RemovalObstacle::could_not_check("the cleanup keeps unsent rows", cause);
        let rows = match KeptRowSet::read(context.clone()).await {
            Ok(rows) => rows,
            Err(error) => return Some(unknown(error.diagnosis())),
        };
        if rows.count() > 0 && !pipeline.has_same_targets_as_last_run(saved) {
            return Some(unknown(
                "the pipeline last ran with other brokers or topics than this file has".into(),
            ));
        }
        let mut sinks = match context.replayed.read_sinks() {
            Ok(sinks) => sinks,
            Err(error) => return Some(unknown(error.diagnosis())),
        };
        if rows.count() > 0
            && let Err(error) = context.confirm_schemas_of_replays(&mut sinks).await
        {
            return Some(unknown(error.diagnosis()));
        }
        let (sink, count) = match rows.count_rows_not_replayed(&context.replayed, &sinks) {
            Ok(unsent) => sinks.iter().zip(unsent.by_sink).find(|(_, count)| *count > 0)?,
            Err(error) => return Some(unknown(error.diagnosis())),
        };
        let replay = format!("{} --sink {}", chosen.format_tailpost_command("replay"), sink.id);
        Some(RemovalObstacle::KeptRows { count, replay })
    }

    /// The checkpoint knows that events may have been missed, but not whether an operator has sent them since.
    fn warn_of_possibly_missed_events(&mut self, read_by: &ReaderIdentity) {
        let time = |micros| Timestamp::from_microsecond(micros).unwrap_or_default();
        if let Some(changed) = read_by.gaps.publication_changed_us.map(time) {
            self.unchecked.push(format!(
                "whether a change of the publication before {changed:.0} left events out"
            ));
        }
        if read_by.has_operator_accepted_a_gap() {
            self.unchecked
                .push("whether the events of an accepted gap have been sent since".to_owned());
        }
        let dropped = read_by.selection.selections.patterns_dropped_after(0);
        if !dropped.is_empty() {
            self.unchecked.push(format!(
                "whether events of {dropped} were skipped when the file stopped selecting them"
            ));
        }
        for (table, until_us) in &read_by.outboxes.skipped_until_us {
            self.unchecked.push(format!(
                "whether the rows of `{table}` that were skipped before {:.0} have been sent since",
                time(*until_us)
            ));
        }
    }

    fn plan_removal_of_control_topics(&mut self) {
        let pipeline = &self.file.pipeline;
        if pipeline.checkpoint == CheckpointConfig::File && self.arguments.group.is_none() {
            return;
        }
        let clusters = BTreeMap::from_iter(
            pipeline
                .sinks()
                .filter_map(SinkConfig::as_kafka)
                .map(|kafka| (&kafka.brokers, kafka)),
        );
        for kafka in clusters.into_values() {
            match block_in_place(|| ControlTopic::find_all(kafka, &pipeline.name)) {
                Ok(topics) => topics
                    .into_iter()
                    .for_each(|topic| self.plan_removal_of_one_topic(topic)),
                Err(message) => self
                    .obstacles
                    .push(RemovalObstacle::could_not_check("a group has the pipeline", message)),
            }
        }
    }

    fn plan_removal_of_one_topic(&mut self, topic: ControlTopic) {
        let group = topic.group.as_str();
        let description = format!("control topic `{}`", topic.name);
        let is_named = self.arguments.group.as_ref() == Some(&topic.group);
        let removal = if !topic.machines.is_empty() {
            let reason = format!("group `{group}` has the file on {}", topic.machines.join(", "));
            // With --group, the operator has said that any other group has another pipeline of this name.
            if is_named || self.arguments.group.is_none() {
                self.obstacles.push(RemovalObstacle::Running(reason.clone()));
            }
            Err(ReasonToKeep::still_needed(reason))
        } else if !topic.is_unwritten {
            Err(ReasonToKeep::still_needed(
                "it has records or partitions that tailpost did not make",
            ))
        } else if is_named {
            Ok(RemovalStep::ControlTopic(topic))
        } else {
            let command = format!(
                "{} --group {group} --yes",
                self.format_command_for_after_removal("remove")
            );
            Err(ReasonToKeep::needs_manual_removal(
                "that group may have another pipeline of this name",
                command,
            ))
        };
        self.leftovers
            .push(Leftover::new(LeftoverKind::ControlTopic, description, removal));
    }

    /// `store_option` makes a `dlq` command choose this pipeline's store.
    fn plan_dead_letter_removal(&mut self, pipeline: Pipeline, store_option: &str, are_proven_own: bool) {
        let chosen = &self.arguments.pipeline;
        let (Some(mut counter), Some(config)) = (
            DeadLetterCounter::new(&pipeline, chosen.state_dir()),
            &pipeline.dead_letter,
        ) else {
            return;
        };
        let counts = match block_in_place(|| counter.count()) {
            Ok(counts) if counts.open + counts.replayed == 0 => return,
            Ok(counts) => counts,
            Err(error) => {
                return self
                    .obstacles
                    .push(RemovalObstacle::could_not_check("dead letters wait", error.diagnosis()));
            }
        };
        if counts.open > 0 {
            let replay = chosen.format_tailpost_command("dlq replay") + store_option;
            self.obstacles.push(RemovalObstacle::OpenDeadLetters {
                count: counts.open,
                replay,
            });
        }
        let place = counter.location();
        let purge = format!(
            "{}{store_option} --all",
            self.format_command_for_after_removal("dlq purge")
        );
        let removal = match (config.topic().is_some(), are_proven_own) {
            (true, _) => Err(ReasonToKeep::needs_manual_removal(
                "Kafka cannot delete single records",
                purge,
            )),
            (false, false) => Err(ReasonToKeep::needs_manual_removal(
                "no checkpoint shows whose they are",
                purge,
            )),
            (false, true) => Ok(RemovalStep::DeadLetters(Box::new(pipeline))),
        };
        let description = format!(
            "the dead letters in {place} ({} open, {} replayed)",
            counts.open, counts.replayed
        );
        self.leftovers
            .push(Leftover::new(LeftoverKind::DeadLetters, description, removal));
    }

    /// Names the file, because the state directory no longer resolves the pipeline's name by then.
    fn format_command_for_after_removal(&self, command: &str) -> String {
        format!(
            "tailpost {command} {}",
            pipeline_arguments(&self.file.path, self.arguments.pipeline.state_dir())
        )
    }

    /// Stops at the first failure, which becomes an obstacle.
    pub(super) async fn execute_steps(&mut self) {
        for leftover in &mut self.leftovers {
            if let Ok(step) = &mut leftover.removal
                && let Err(cause) = step.run(self.arguments.pipeline.state_dir()).await
            {
                let what = leftover.description.clone();
                return self.obstacles.push(RemovalObstacle::Failed { what, cause });
            }
            self.finished_count += 1;
        }
    }

    pub(super) fn needs_manual_slot_removal(&self) -> bool {
        let mut slots = self.leftovers.iter().filter(|found| found.kind == LeftoverKind::Slot);
        slots.any(|slot| slot.removal.as_ref().is_err_and(|kept| kept.statement.is_some()))
    }
}

impl RemovalStep {
    async fn run(&mut self, state_dir: &Path) -> Result<(), Diagnosis> {
        match self {
            Self::Database(removal) => removal.run().await.map_err(|error| error.diagnosis()),
            Self::ControlTopic(topic) => topic.delete().await.map_err(|error| error.to_string().into()),
            Self::DeadLetters(pipeline) => delete_all_dead_letters(pipeline, state_dir)
                .await
                .map_err(|error| error.diagnosis()),
            Self::Store(removal) => removal.run().await.map_err(|error| error.diagnosis()),
        }
    }
}

/// False if the checkpoint names another database than the DSN, which then may have a typing mistake.
fn may_be_of_source_database(saved: Option<&Checkpoint>, pipeline: &Pipeline) -> bool {
    let facts = saved.and_then(Checkpoint::reader_identity).map(|read_by| &read_by.file);
    let read = facts.and_then(|facts| {
        facts
            .slot
            .as_ref()
            .map(|slot| &slot.database)
            .or(facts.database.as_ref())
    });
    let named = pipeline
        .source
        .mysql_database()
        .or(pipeline.source.database_for_schema("").map(str::to_owned));
    read.is_none_or(|read| Some(read) == named.as_ref())
}

fn load_pipelines_in_same_folder(file: &LoadedPipeline) -> Vec<NeighbourPipeline> {
    let files = list_files_with_pipeline_names(&file.path.with_file_name("."), ProcessEnvironment).into_iter();
    let load = |path: &Path| {
        let complete = config::load(path, &ProcessEnvironment);
        let has_all_values = complete.is_ok();
        let pipeline = complete
            .or_else(|_| config::load(path, &OptionalSecrets(ProcessEnvironment)))
            .ok()?
            .pipeline;
        Some(NeighbourPipeline {
            pipeline,
            has_all_values,
        })
    };
    files
        .filter(|other| other.name != file.pipeline.name)
        .filter_map(|other| load(&other.path))
        .collect()
}
