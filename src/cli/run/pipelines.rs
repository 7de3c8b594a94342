//! The pipelines of one process: starts them, and replaces those whose files have changed.

use std::sync::Arc;

use tokio::sync::{mpsc, watch};
use tokio::task::{self, JoinError, JoinSet};
use tokio_util::sync::CancellationToken;

use super::changes::Reloaded;
use crate::clients::otlp::{DispatchExporters, Exporter, OtlpError};
use crate::config::Loaded;
use crate::model::error_text::error_chain;
use crate::model::status::{PipelineStatus, State};
use crate::observe::ready::MaxDeadLetters;
use crate::observe::roster::{InvalidFile, Roster};
use crate::relay::supervise::{self, PipelineError, RunOptions};
use crate::sources::OperatorWord;

/// The dead-letter limit and the exporters, which each pipeline's status gets from the command line.
pub(super) struct StatusSettings {
    pub(super) max_dead_letters: Option<MaxDeadLetters>,
    pub(super) spans: Option<Exporter>,
    pub(super) dispatches: DispatchExporters,
    /// The collector from `--otlp`.
    pub(super) otlp: Option<String>,
}

impl StatusSettings {
    fn apply(&mut self, file: &Loaded, status: &PipelineStatus) -> Result<(), OtlpError> {
        if let Some(max) = self.max_dead_letters {
            status.watch_dead_letters(max.within);
        }
        if let Some(exporter) = &self.spans {
            status.trace(exporter.tracer(&file.pipeline));
        }
        if let Some(queue) = self.dispatches.queue(&file.pipeline, self.otlp.as_deref())? {
            status.export_dispatches(queue);
        }
        Ok(())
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
    file: Loaded,
    status: Arc<PipelineStatus>,
    /// Cancelled if the process stops, or if the pipeline is to be replaced or removed.
    stop: CancellationToken,
    /// `None` before the start and after the end.
    task: Option<task::Id>,
    has_failed: bool,
}

pub(super) struct RunningPipelines {
    pipelines: Vec<RunningPipeline>,
    /// The files that take effect when the outdated pipelines have ended.
    pending: Option<Vec<Loaded>>,
    tasks: JoinSet<Result<(), PipelineError>>,
    options: RunOptions,
    settings: StatusSettings,
    roster: watch::Sender<Roster>,
    stop: CancellationToken,
}

impl RunningPipelines {
    /// Prepares the pipelines, and starts none yet.
    pub(super) fn new(
        files: Vec<Loaded>,
        options: RunOptions,
        settings: StatusSettings,
        stop: CancellationToken,
    ) -> Result<Self, OtlpError> {
        let mut all = Self {
            pipelines: Vec::new(),
            pending: None,
            tasks: JoinSet::new(),
            options,
            settings,
            roster: watch::Sender::default(),
            stop,
        };
        for file in files {
            let pipeline = all.prepare(file);
            all.settings.apply(&pipeline.file, &pipeline.status)?;
            all.pipelines.push(pipeline);
        }
        all.show();
        Ok(all)
    }

    pub(super) fn roster(&self) -> watch::Receiver<Roster> {
        self.roster.subscribe()
    }

    /// Runs until all pipelines have ended. With `watches`, it also waits for the process to be stopped, because a
    /// changed file can start a pipeline. Returns `true` if a pipeline has failed.
    pub(super) async fn run(mut self, mut reloads: mpsc::Receiver<Reloaded>, watches: bool) -> bool {
        for mut pipeline in std::mem::take(&mut self.pipelines) {
            self.start(&mut pipeline);
            self.pipelines.push(pipeline);
        }
        // `--accept-gap` and `--from-slot` hold for the first start only.
        self.options.word = OperatorWord::Nothing;
        while !self.tasks.is_empty() || (watches && !self.stop.is_cancelled()) {
            tokio::select! {
                Some(ended) = self.tasks.join_next_with_id() => self.note_end(ended),
                Some(reloaded) = reloads.recv(), if !self.options.once => self.stop_outdated(reloaded),
                () = self.stop.cancelled(), if self.tasks.is_empty() => {}
            }
            self.start_pending();
        }
        self.settings.close().await;
        self.pipelines.iter().any(|pipeline| pipeline.has_failed)
    }

    fn prepare(&self, file: Loaded) -> RunningPipeline {
        RunningPipeline {
            status: crate::relay::status_of(&file.pipeline),
            file,
            stop: self.stop.child_token(),
            task: None,
            has_failed: false,
        }
    }

    fn start(&mut self, pipeline: &mut RunningPipeline) {
        let (status, stop) = (Arc::clone(&pipeline.status), pipeline.stop.clone());
        let running = supervise::run(pipeline.file.pipeline.clone(), self.options.clone(), status, stop);
        pipeline.task = Some(self.tasks.spawn(running).id());
    }

    fn note_end(&mut self, ended: Result<(task::Id, Result<(), PipelineError>), JoinError>) {
        let (task, has_failed) = match ended {
            Ok((task, result)) => (task, result.is_err()),
            Err(error) => {
                tracing::error!(error = %error, "a pipeline's task failed; this is a bug in tailpost");
                (error.id(), true)
            }
        };
        if let Some(pipeline) = self.pipelines.iter_mut().find(|pipeline| pipeline.task == Some(task)) {
            (pipeline.task, pipeline.has_failed) = (None, has_failed);
        }
    }

    fn stop_outdated(&mut self, reloaded: Reloaded) {
        let Reloaded {
            wanted,
            invalid,
            is_asked_for,
        } = reloaded;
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
        self.roster.send_modify(|roster| roster.invalid_files = invalid);
        for pipeline in self.pipelines.iter().filter(|pipeline| !pipeline.stop.is_cancelled()) {
            if wanted.iter().all(|file| file.inputs != pipeline.file.inputs) {
                let name = &pipeline.status.name;
                tracing::info!(name, "stopping a pipeline whose file was changed or removed");
                pipeline.stop.cancel();
            } else if pipeline.has_failed && is_asked_for {
                pipeline.stop.cancel();
            }
        }
        self.pending = Some(wanted);
    }

    /// Starts the new pipelines once all outdated ones have ended. A new one may need any old one's slot or files.
    fn start_pending(&mut self) {
        let is_ending = |pipeline: &RunningPipeline| pipeline.stop.is_cancelled() && pipeline.task.is_some();
        if self.stop.is_cancelled() || self.pipelines.iter().any(is_ending) {
            return;
        }
        let Some(wanted) = self.pending.take() else { return };
        let mut before = std::mem::take(&mut self.pipelines);
        for file in wanted {
            let old = before.iter().position(|old| old.status.name == file.pipeline.name);
            let pipeline = match old.map(|index| before.swap_remove(index)) {
                Some(old) if !old.stop.is_cancelled() => old,
                old => self.start_new(file, old.is_some_and(|old| *old.status.pauses().borrow())),
            };
            self.pipelines.push(pipeline);
        }
        self.show();
    }

    fn start_new(&mut self, file: Loaded, is_paused: bool) -> RunningPipeline {
        let mut pipeline = self.prepare(file);
        let (name, file) = (pipeline.status.name.clone(), pipeline.file.path.display().to_string());
        tracing::info!(name, file, "starting a pipeline from its file");
        for note in &pipeline.file.notes {
            tracing::warn!(name, "{note}");
        }
        pipeline.status.pause(is_paused);
        match self.settings.apply(&pipeline.file, &pipeline.status) {
            Ok(()) => self.start(&mut pipeline),
            Err(error) => {
                let reason = error_chain(&error);
                tracing::error!(name, error = reason, "pipeline failed and has stopped");
                pipeline.status.enter(State::Failed { reason });
                pipeline.has_failed = true;
            }
        }
        pipeline
    }

    fn show(&self) {
        let statuses = self.pipelines.iter().map(|pipeline| Arc::clone(&pipeline.status));
        self.roster.send_modify(|roster| roster.pipelines = statuses.collect());
    }
}
