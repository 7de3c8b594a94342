//! The pipelines of one process: starts them, replaces those whose files have changed, and follows the assignments
//! of its group.

use std::sync::Arc;

use tailpost_config::{CommitPolicy, LoadedPipeline, Pipeline};
use tailpost_core::report::{Diagnosis, Failure, log_failure};
use tailpost_factories::pipeline::{RunOptions, run_pipeline};
use tailpost_facts::{Obstacle, Outputs, RequiredAccess, State};
use tailpost_group::GroupChannels;
use tailpost_observe::pipeline_registry::{InvalidFile, PipelineRegistry, ReloadReport};
use tailpost_observe::ready::MaxDeadLetters;
use tailpost_observe::status::PipelineStatus;
use tailpost_otlp::{DispatchLogExporters, OtlpError, TraceExporter};
use tailpost_readers::dev::{announce_dev_mode, run_dev_pipeline};
use tailpost_relay::supervisor::PipelineError;
use tailpost_source::RecoveryOverride;
use tailpost_stores::dead_letters::notifier::create_notices_for_webhook;
use tailpost_stores::earlier_runs::PipelinePresence;
use tailpost_time::timer::sleep_until_or_forever;
use tokio::sync::{mpsc, watch};
use tokio::task::{self, JoinError, JoinSet};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::abandoned_slots::{SourcesByPipeline, watch_for_abandoned_slots};
use super::once::describe_undelivered_events;
use super::reload_watcher::ReloadedFiles;
use super::restarts::RestartPlan;
use crate::cli::shared::group_options;

/// The dead-letter limit and the exporters, which each pipeline's status gets from the command line.
pub(super) struct MonitoringSettings {
    pub(super) max_dead_letters: Option<MaxDeadLetters>,
    pub(super) spans: Option<TraceExporter>,
    pub(super) dispatches: DispatchLogExporters,
    /// The collector from `--otlp`.
    pub(super) otlp: Option<String>,
}

impl MonitoringSettings {
    fn outputs_for(&mut self, pipeline: &Pipeline) -> Result<Outputs, OtlpError> {
        Ok(Outputs {
            observer: None,
            tracer: self.spans.as_ref().map(|exporter| exporter.tracer(pipeline)),
            dispatches: self.dispatches.create_export_queue(pipeline, self.otlp.as_deref())?,
            notices: create_notices_for_webhook(pipeline).map(Arc::new),
        })
    }

    /// Sends the spans and dispatch records that still wait.
    async fn close(self) {
        let spans = async {
            if let Some(exporter) = self.spans {
                exporter.close().await;
            }
        };
        tokio::join!(spans, self.dispatches.close());
    }
}

struct RunningPipeline {
    file: LoadedPipeline,
    status: Arc<PipelineStatus>,
    /// Cancelled if the process stops, or if the pipeline is to be replaced, removed or moved to another machine.
    stop: CancellationToken,
    /// Whether the pipeline was stopped because its file was changed or removed.
    is_outdated: bool,
    /// `None` before the start and after the end.
    task: Option<task::Id>,
    has_failed: bool,
    restart: RestartPlan,
    /// The recovery flag that applies to this start: `--accept-gap`, `--from-slot` or none.
    recovery: RecoveryOverride,
    _presence: Option<PipelinePresence>,
}

impl RunningPipeline {
    /// Shows a failure that the pipeline's own task cannot show.
    fn mark_failed(&mut self, reason: Diagnosis) {
        log_failure!(
            error,
            error = reason,
            name = self.status.name(),
            "pipeline failed and has stopped"
        );
        self.status.handles.lifecycle.enter(State::Failed { reason });
        self.has_failed = true;
    }

    /// Takes over what outlasts a run: a pause, a loss and, if the file's text is the same, the counts and what has worked.
    fn inherit_earlier_run_state(&mut self, earlier: &Self) {
        let is_same_file = self.file.digest == earlier.file.digest;
        self.status.handles.inherit_from(&earlier.status.handles, is_same_file);
        if is_same_file {
            self.status.inherit_counters(&earlier.status);
            self.restart = RestartPlan::new(Some(&earlier.restart));
            // A start that failed before it read the log has not used its recovery flag.
            if earlier.status.handles.stream_start_count() == 0 {
                self.recovery = earlier.recovery;
            }
        }
    }
}

pub(super) struct RunningPipelines {
    pipelines: Vec<RunningPipeline>,
    /// The valid files. A changed file takes effect when the outdated pipelines have ended.
    files: Vec<LoadedPipeline>,
    /// `None` if this process runs all its files.
    group: Option<GroupChannels>,
    tasks: JoinSet<Result<(), PipelineError>>,
    /// Whether the process stays when its pipelines have ended, and so must start failed ones again.
    stays: bool,
    options: RunOptions,
    settings: MonitoringSettings,
    pipeline_registry: watch::Sender<PipelineRegistry>,
    sources: watch::Sender<SourcesByPipeline>,
    stop: CancellationToken,
}

impl RunningPipelines {
    /// Prepares the pipelines, and starts none yet.
    pub(super) fn new(
        files: Vec<LoadedPipeline>,
        group: Option<GroupChannels>,
        options: RunOptions,
        settings: MonitoringSettings,
        stop: CancellationToken,
    ) -> Result<Self, OtlpError> {
        let mut all = Self {
            pipelines: Vec::new(),
            files: Vec::new(),
            tasks: JoinSet::new(),
            stays: false,
            sources: watch::Sender::default(),
            options,
            settings,
            pipeline_registry: watch::Sender::new(PipelineRegistry {
                group: group.as_ref().map(|group| group.view.clone()),
                ..PipelineRegistry::default()
            }),
            group,
            stop,
        };
        all.set_and_publish_pipeline_files(files.clone());
        // In a group, a pipeline starts only when it is assigned.
        let own = if all.group.is_none() { files } else { Vec::new() };
        for file in own {
            for lint in file.notes.iter().filter(|note| note.is_lint) {
                tracing::warn!(name = file.pipeline.name.as_str(), "{lint}");
            }
            let outputs = all.settings.outputs_for(&file.pipeline)?;
            all.pipelines.push(all.build_pipeline(file, outputs));
        }
        all.publish_pipeline_statuses();
        Ok(all)
    }

    pub(super) fn subscribe_to_pipeline_registry(&self) -> watch::Receiver<PipelineRegistry> {
        self.pipeline_registry.subscribe()
    }

    /// Runs until all pipelines have ended. With `watches` or in a group, it also waits for the process to be
    /// stopped, because a changed file or the group can start a pipeline. Returns `true` if a pipeline has failed.
    pub(super) async fn run(mut self, mut reloads: mpsc::Receiver<ReloadedFiles>, watches: bool) -> bool {
        self.stays = watches || self.group.is_some();
        let watching = watch_for_abandoned_slots(
            self.options.state_dir.clone(),
            self.sources.subscribe(),
            self.pipeline_registry.clone(),
        );
        let _watching = (!self.options.dev).then(|| AbortOnDropHandle::new(tokio::spawn(watching)));
        for mut pipeline in std::mem::take(&mut self.pipelines) {
            self.spawn_pipeline(&mut pipeline);
            self.pipelines.push(pipeline);
        }
        // `--accept-gap` and `--from-slot` hold for the first start only.
        self.options.recovery = RecoveryOverride::Nothing;
        while !self.tasks.is_empty() || (self.stays && !self.stop.is_cancelled()) {
            let restart = self.pipelines.iter().filter_map(|pipeline| pipeline.restart.due).min();
            tokio::select! {
                Some(ended) = self.tasks.join_next_with_id() => self.record_exit_and_plan_restart(ended),
                () = sleep_until_or_forever(restart) => self.mark_due_pipelines_for_restart(),
                Some(reloaded) = reloads.recv(), if !self.options.once => self.apply_reload_and_stop_outdated(reloaded),
                Some(()) = wait_for_group_reassignment(&mut self.group) => self.stop_reassigned_pipelines(),
                () = self.stop.cancelled(), if self.tasks.is_empty() => {}
            }
            self.start_pending_pipelines();
            if let Some(group) = &self.group {
                let running = self.pipelines.iter().filter(|pipeline| pipeline.task.is_some());
                let running = running.map(|pipeline| pipeline.status.name().to_owned());
                group.running.send_replace(running.collect());
            }
        }
        self.settings.close().await;
        self.pipelines.iter().any(|pipeline| pipeline.has_failed)
    }

    fn build_pipeline(&self, file: LoadedPipeline, outputs: Outputs) -> RunningPipeline {
        let status = Arc::new(PipelineStatus::new(&file.pipeline, outputs));
        if let Some(max) = self.settings.max_dead_letters {
            status.start_counting_recent_dead_letters(max.within);
        }
        let presence = if self.options.dev {
            announce_dev_mode(&file.pipeline, &status.handles);
            None
        } else {
            PipelinePresence::register_as_running(
                &self.options.state_dir,
                &file.pipeline.name,
                &file.path,
                self.options.once,
            )
        };
        RunningPipeline {
            status,
            _presence: presence,
            file,
            stop: self.stop.child_token(),
            is_outdated: false,
            task: None,
            has_failed: false,
            restart: RestartPlan::new(None),
            recovery: self.options.recovery,
        }
    }

    fn spawn_pipeline(&mut self, pipeline: &mut RunningPipeline) {
        let handles = Arc::clone(&pipeline.status.handles);
        let stop = pipeline.stop.clone();
        // Without `--watch` or `--group`, the sinks of a quorum must still halt if they are refused at the start.
        if self.stays || pipeline.file.pipeline.commit_policy == CommitPolicy::Required {
            // The end of such a sink would fail no pipeline, so nothing would start it again.
            for sink in handles.sinks.iter().filter(|sink| !sink.required) {
                sink.access.record_success(RequiredAccess::SinkWrite);
            }
        }
        // The target may refuse only one event. An operator can give that event up only while the pipeline runs.
        if pipeline.restart.has_failed_before() {
            for sink in &handles.sinks {
                sink.access.await_anyway(RequiredAccess::SinkWrite);
            }
        }
        let (mut settings, file) = (pipeline.file.pipeline.clone(), pipeline.file.path.clone());
        // The machines of a group need a store that they share, so they never fall back to a file.
        settings.is_checkpoint_default &= self.group.is_none();
        let options = RunOptions {
            recovery: pipeline.recovery,
            ..self.options.clone()
        };
        let task = if options.dev {
            self.tasks
                .spawn(run_dev_pipeline(settings, file, options.state_dir, handles, stop))
        } else {
            self.tasks.spawn(run_pipeline(settings, file, options, handles, stop))
        };
        pipeline.task = Some(task.id());
    }

    fn record_exit_and_plan_restart(&mut self, ended: Result<(task::Id, Result<(), PipelineError>), JoinError>) {
        let task = ended.as_ref().map_or_else(JoinError::id, |(task, _)| *task);
        let Some(pipeline) = self.pipelines.iter_mut().find(|pipeline| pipeline.task == Some(task)) else {
            return;
        };
        let failure = match ended {
            Ok((_, result)) => result.err(),
            Err(error) => {
                let error = PipelineError::Task(error);
                pipeline.mark_failed(error.diagnosis());
                Some(error)
            }
        };
        (pipeline.task, pipeline.has_failed) = (None, failure.is_some());
        if self.options.once
            && !pipeline.has_failed
            && let Some(reason) = describe_undelivered_events(&pipeline.status.handles, pipeline.stop.is_cancelled())
        {
            log_failure!(
                error,
                error = reason,
                name = pipeline.status.name(),
                "not every event was delivered"
            );
            pipeline.has_failed = true;
        }
        if self.stays && !pipeline.stop.is_cancelled() && failure.is_some_and(|error| error.allows_automatic_restart())
        {
            pipeline.restart.schedule_restart(&pipeline.status.handles);
        }
    }

    /// Marks the failed pipelines whose wait is over as stopped, so that they are replaced.
    fn mark_due_pipelines_for_restart(&mut self) {
        for pipeline in &mut self.pipelines {
            if pipeline.restart.due.take_if(|due| *due <= Instant::now()).is_some() {
                pipeline.stop.cancel();
            }
        }
    }

    fn apply_reload_and_stop_outdated(&mut self, reloaded: ReloadedFiles) {
        let ReloadedFiles {
            mut wanted,
            mut invalid,
            is_asked_for,
            answer,
        } = reloaded;
        if self.group.is_some() {
            wanted = wanted
                .into_iter()
                .filter_map(|file| self.keep_old_file_if_unfit_for_group(file, &mut invalid))
                .collect();
        }
        tracing::info!(
            valid = wanted.len(),
            invalid = invalid.len(),
            "the pipeline files were read again"
        );
        for InvalidFile { path, errors } in &invalid {
            tracing::error!(
                file = path,
                error = errors.join("; "),
                "the pipeline file is invalid, so its change has no effect"
            );
        }
        self.pipeline_registry
            .send_modify(|pipeline_registry| pipeline_registry.invalid_files.clone_from(&invalid));
        let clears_losses = is_asked_for && invalid.is_empty();
        if let Some(answer) = answer {
            // The operator may have stopped waiting.
            let _ = answer.send(ReloadReport {
                pipelines: wanted.iter().map(|file| file.pipeline.name.clone()).collect(),
                invalid_files: invalid,
            });
        }
        for pipeline in self.pipelines.iter_mut().filter(|pipeline| !pipeline.is_outdated) {
            let sinks = &pipeline.status.handles.sinks;
            if clears_losses {
                sinks.iter().for_each(|sink| sink.losses.clear());
            }
            if wanted.iter().all(|file| file.inputs != pipeline.file.inputs) {
                let name = pipeline.status.name();
                tracing::info!(name, "stopping a pipeline whose file was changed or removed");
                pipeline.is_outdated = true;
                pipeline.stop.cancel();
            } else if is_asked_for
                && (pipeline.has_failed
                    || sinks
                        .iter()
                        .any(|sink| sink.obstacles.has(Obstacle::SinkFailed) || sink.hold.is_holding()))
            {
                pipeline.stop.cancel();
            }
        }
        self.set_and_publish_pipeline_files(wanted);
    }

    /// Returns the file, or its last accepted content if the new content cannot run in a group.
    fn keep_old_file_if_unfit_for_group(
        &self,
        file: LoadedPipeline,
        invalid: &mut Vec<InvalidFile>,
    ) -> Option<LoadedPipeline> {
        let Some(obstacle) = group_options::reason_pipeline_cannot_run_in_group(&file.pipeline) else {
            return Some(file);
        };
        invalid.push(InvalidFile {
            path: file.path.display().to_string(),
            errors: vec![obstacle.line()],
        });
        self.files.iter().find(|known| known.path == file.path).cloned()
    }

    fn set_and_publish_pipeline_files(&mut self, files: Vec<LoadedPipeline>) {
        if let Some(group) = &self.group {
            group
                .offered
                .send_replace(group_options::file_summaries_by_pipeline(&files));
            group
                .kafka
                .send_if_modified(|kafka| group_options::update_kafka_login_if_changed(kafka, &files));
        }
        let sources = files
            .iter()
            .map(|file| (file.pipeline.name.clone(), file.pipeline.source.clone()));
        self.sources.send_replace(sources.collect());
        self.options.neighbours = files.iter().map(|file| file.pipeline.name.clone()).collect();
        self.files = files;
    }

    /// Whether this process must run the pipeline with this name.
    fn should_run_here(&self, name: &str) -> bool {
        self.group.as_ref().is_none_or(|group| group.should_run_here(name))
    }

    fn stop_reassigned_pipelines(&self) {
        for pipeline in self.pipelines.iter().filter(|pipeline| !pipeline.stop.is_cancelled()) {
            let name = pipeline.status.name();
            if !self.should_run_here(name) {
                tracing::info!(name, "stopping a pipeline that the group gives to another machine");
                pipeline.stop.cancel();
            }
        }
    }

    /// Starts the missing pipelines once all outdated ones have ended. A new one may need any old one's slot or files.
    fn start_pending_pipelines(&mut self) {
        let is_ending = |pipeline: &RunningPipeline| pipeline.is_outdated && pipeline.task.is_some();
        if self.stop.is_cancelled() || self.pipelines.iter().any(is_ending) {
            return;
        }
        let files = std::mem::take(&mut self.files);
        let mut before = std::mem::take(&mut self.pipelines);
        for file in &files {
            let old = before.iter().position(|old| old.status.name() == file.pipeline.name);
            let pipeline = match old.map(|index| before.swap_remove(index)) {
                Some(old) if !old.stop.is_cancelled() || old.task.is_some() => old,
                _ if !self.should_run_here(&file.pipeline.name) => continue,
                old => self.start_pipeline_from_file(file.clone(), old.as_ref()),
            };
            self.pipelines.push(pipeline);
        }
        self.files = files;
        // A removed pipeline must no longer count as running when a reload learns that it is gone.
        drop(before);
        self.publish_pipeline_statuses();
    }

    fn start_pipeline_from_file(&mut self, file: LoadedPipeline, earlier: Option<&RunningPipeline>) -> RunningPipeline {
        let outputs = self.settings.outputs_for(&file.pipeline);
        let mut pipeline = self.build_pipeline(file, outputs.as_ref().cloned().unwrap_or_default());
        let name = pipeline.status.name().to_owned();
        let file = pipeline.file.path.display().to_string();
        tracing::info!(name, file, "starting a pipeline from its file");
        for note in &pipeline.file.notes {
            tracing::warn!(name, "{note}");
        }
        if let Some(earlier) = earlier {
            pipeline.inherit_earlier_run_state(earlier);
        }
        match outputs {
            Ok(_) => self.spawn_pipeline(&mut pipeline),
            Err(error) => pipeline.mark_failed(error.diagnosis()),
        }
        pipeline
    }

    fn publish_pipeline_statuses(&self) {
        let statuses = self.pipelines.iter().map(|pipeline| Arc::clone(&pipeline.status));
        self.pipeline_registry
            .send_modify(|pipeline_registry| pipeline_registry.pipelines = statuses.collect());
    }
}

/// Waits until the group changes this machine's pipelines. Returns `None` without a group. Cancel safe.
async fn wait_for_group_reassignment(group: &mut Option<GroupChannels>) -> Option<()> {
    group.as_mut()?.share.changed().await.ok()
}
