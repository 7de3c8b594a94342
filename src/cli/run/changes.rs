//! Reads the pipeline files again on SIGHUP, and with `--watch` whenever they change.

use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::config::{InputFiles, Loaded, PipelineFiles, ProcessEnvironment};
use crate::observe::roster::InvalidFile;

/// How often `--watch` looks at the files. File system events would miss network drives, and the links that Kubernetes
/// exchanges.
const LOOK: Duration = Duration::from_millis(500);

/// The result of reading the files again.
#[derive(Debug)]
pub(super) struct Reloaded {
    pub(super) wanted: Vec<Loaded>,
    pub(super) invalid: Vec<InvalidFile>,
    /// Whether an operator asked for it, who also wants the failed pipelines to start again.
    pub(super) is_asked_for: bool,
}

/// Starts a task that reports each reload until the receiver is dropped.
pub(super) fn listen(files: PipelineFiles, watches: bool) -> io::Result<mpsc::Receiver<Reloaded>> {
    let (sender, receiver) = mpsc::channel(1);
    let mut reader = FileWatcher {
        files: Arc::new(Mutex::new(files)),
        hangups: signal(SignalKind::hangup())?,
        watches,
    };
    tokio::spawn(async move {
        while let Some(reloaded) = reader.next().await
            && sender.send(reloaded).await.is_ok()
        {}
    });
    Ok(receiver)
}

struct FileWatcher {
    files: Arc<Mutex<PipelineFiles>>,
    hangups: Signal,
    watches: bool,
}

impl FileWatcher {
    async fn next(&mut self) -> Option<Reloaded> {
        let mut earlier: Option<InputFiles> = None;
        let is_asked_for = loop {
            tokio::select! {
                _ = self.hangups.recv() => break true,
                () = sleep(LOOK), if self.watches => {}
            }
            // A change counts when two looks agree, so that a file is not read while it is being written.
            let change = self.with_files(|files| files.change()).await?;
            if change.is_some() && change == earlier {
                break false;
            }
            earlier = change;
        };
        let reload = |files: &mut PipelineFiles| (files.reload(&ProcessEnvironment), files.accepted().to_vec());
        let (errors, wanted) = self.with_files(reload).await?;
        let invalid = errors.into_iter().map(|error| InvalidFile {
            path: error.path.display().to_string(),
            errors: error.violations.iter().map(ToString::to_string).collect(),
        });
        Some(Reloaded {
            wanted,
            invalid: invalid.collect(),
            is_asked_for,
        })
    }

    /// Works with the files on a thread that may block. Returns `None` if the runtime is shutting down.
    async fn with_files<T: Send + 'static>(&self, work: fn(&mut PipelineFiles) -> T) -> Option<T> {
        let files = Arc::clone(&self.files);
        let work = move || work(&mut files.lock().unwrap_or_else(PoisonError::into_inner));
        spawn_blocking(work).await.ok()
    }
}
