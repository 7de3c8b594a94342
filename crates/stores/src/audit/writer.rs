//! The thread that writes the audit log and the dispatch records. It runs jobs in order, and retries each audit log
//! write until it succeeds.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use tailpost_config::backoff::Backoff;
use tailpost_core::position::Checkpoint;
use tailpost_core::report::{Failure, log_failure};
use tailpost_facts::{Obstacle, PipelineHandles};
use tokio::sync::oneshot;

use super::dispatches::{DispatchOutput, DispatchTarget};
use super::entry::AuditEntry;
use super::handles::{AuditSenderState, SinkAuditState};
use super::log_file::AuditLogError;
use super::prepared::PreparedLinesFile;
use super::shared_log::SharedAuditLog;

/// The first delay before a failed audit log write is retried. The delay doubles up to `MAX_RETRY_DELAY`.
const FIRST_RETRY_DELAY: Duration = Duration::from_millis(100);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(5);

const REPLAYED_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A task for the audit writer thread.
#[derive(Debug)]
pub(super) enum AuditJob {
    /// Open the audit log early, so that a problem with it shows before the first event arrives.
    Open,
    Write {
        port: Arc<AuditSenderState>,
        entries: Vec<AuditEntry>,
    },
    /// Recover the audit lines of an interrupted commit. This job waits behind the queued writes, because they may hold
    /// those lines.
    Recover {
        sink: Arc<SinkAuditState>,
        committed: Option<Box<Checkpoint>>,
        done: oneshot::Sender<()>,
    },
    /// Store the audit lines of a commit before the sink begins that commit.
    Prepare {
        port: Arc<AuditSenderState>,
        entries: Vec<AuditEntry>,
        position: Box<Checkpoint>,
    },
}

/// The state of the thread that writes the audit log and the dispatch records.
pub(super) struct AuditWriter {
    shared_log: Option<SharedAuditLog>,
    dispatches: Option<DispatchOutput>,
    pipeline: String,
    handles: Arc<PipelineHandles>,
    stop: Arc<AtomicBool>,
    has_trouble: bool,
    /// Whether the last write of dispatch records failed. This keeps the error from being logged for every batch.
    has_lost: bool,
    /// When to look for the lines of replayed dead letters; `None` until the audit log is open.
    next_replayed: Option<Instant>,
    has_warned_of_replayed: bool,
}

impl AuditWriter {
    pub(super) fn new(
        shared_log: Option<SharedAuditLog>,
        dispatches: Option<DispatchOutput>,
        pipeline: &str,
        handles: Arc<PipelineHandles>,
        stop: Arc<AtomicBool>,
    ) -> Self {
        Self {
            shared_log,
            dispatches,
            pipeline: pipeline.to_owned(),
            handles,
            stop,
            has_trouble: false,
            has_lost: false,
            next_replayed: None,
            has_warned_of_replayed: false,
        }
    }

    /// Runs jobs until all senders are dropped, or until the pipeline stops while the audit log is not writable.
    pub(super) fn run(mut self, jobs: &Receiver<AuditJob>) {
        // For each sink, the number of lines of its last commit that are not in the audit log yet.
        let mut committing: BTreeMap<String, usize> = BTreeMap::new();
        while let Some(job) = self.next_job(jobs) {
            let goes_on = match job {
                AuditJob::Open => self.retry_until_ok_or_stopped(|shared_log| shared_log.lock_audit_log().open()),
                AuditJob::Write { port, entries } => {
                    if let Some(lines) = committing.get_mut(&port.sink.name) {
                        *lines = lines.saturating_sub(entries_with_final_outcome(&entries).count());
                    }
                    self.write_entries_unless_stopped(&port, &entries)
                }
                AuditJob::Recover { sink, committed, done } => {
                    let committed = committed.as_deref();
                    let recovered = self.retry_until_ok_or_stopped(|shared_log| {
                        if shared_log.recover_lines_of_last_commit(&sink.name, committed)?
                            && let Some(committed) = committed
                        {
                            sink.advance_furthest_position(committed);
                        }
                        Ok(())
                    });
                    let _ = done.send(());
                    recovered
                }
                AuditJob::Prepare {
                    port,
                    entries,
                    position,
                } => {
                    let sink = &port.sink.name;
                    let prepared = self.retry_until_ok_or_stopped(|shared_log| {
                        shared_log.store_lines_before_commit(sink, &entries, &position)
                    });
                    if prepared {
                        port.record_commit_prepared();
                    }
                    committing.insert(sink.clone(), entries_with_final_outcome(&entries).count());
                    prepared
                }
            };
            if !goes_on {
                return;
            }
            self.next_replayed.get_or_insert_with(Instant::now);
        }
        // On a clean stop, remove the prepared files whose lines are all in the audit log. The next start recovers from
        // any that remain.
        if let Some(shared_log) = &self.shared_log
            && shared_log.lock_audit_log().sync().is_ok()
        {
            for name in committing
                .iter()
                .filter_map(|(name, lines)| (*lines == 0).then_some(name))
            {
                let _ = PreparedLinesFile::new(&shared_log.path, name).remove();
            }
        }
    }

    /// Takes the lines of replayed dead letters while it waits. `None` when all senders are dropped.
    fn next_job(&mut self, jobs: &Receiver<AuditJob>) -> Option<AuditJob> {
        let (Some(shared_log), Some(next)) = (&self.shared_log, &mut self.next_replayed) else {
            return jobs.recv().ok();
        };
        loop {
            if *next <= Instant::now() {
                *next = Instant::now() + REPLAYED_POLL_INTERVAL;
                let taken = shared_log.take_replayed_lines();
                if let (Err(error), false) = (&taken, self.has_warned_of_replayed) {
                    log_failure!(
                        warn,
                        error = error,
                        "the lines of replayed dead letters are not in the audit log yet"
                    );
                }
                self.has_warned_of_replayed = taken.is_err();
            }
            match jobs.recv_timeout(REPLAYED_POLL_INTERVAL) {
                Err(RecvTimeoutError::Timeout) => {}
                received => return received.ok(),
            }
        }
    }

    fn write_entries_unless_stopped(&mut self, port: &AuditSenderState, entries: &[AuditEntry]) -> bool {
        let lines: Vec<&AuditEntry> = entries_with_final_outcome(entries).collect();
        let (sink, mut done) = (&port.sink, 0);
        // Store the settled position before the lines. The sink already has these events, so any that is delivered
        // again must be marked as a duplicate.
        sink.save_furthest_position();
        let written = self.retry_until_ok_or_stopped(|shared_log| {
            let mut audit_log = shared_log.lock_audit_log();
            audit_log.append(&lines, &mut done, |out, entry| {
                shared_log.write_line(out, entry, &sink.name);
            })
        });
        if !written {
            return false;
        }
        let dispatches = self.dispatches.as_mut();
        let dispatched = dispatches.map_or(Ok(()), |to| to.write(&self.pipeline, &sink.name, entries));
        if let Err(error) = &dispatched
            && !self.has_lost
        {
            tracing::error!(error = %error, records = entries.len(), "cannot write dispatch records; they are lost until writing succeeds again");
        }
        self.has_lost = dispatched.is_err();
        port.record_entries_written(entries.len());
        true
    }

    /// Retries an operation on the audit log until it succeeds. Returns `false` if the pipeline stopped first.
    fn retry_until_ok_or_stopped(
        &mut self,
        mut attempt: impl FnMut(&SharedAuditLog) -> Result<(), AuditLogError>,
    ) -> bool {
        let Some(shared_log) = &self.shared_log else {
            return true;
        };
        let mut backoff = Backoff::with_doubling_delay(FIRST_RETRY_DELAY, MAX_RETRY_DELAY);
        loop {
            let Err(error) = attempt(shared_log) else {
                if std::mem::take(&mut self.has_trouble) {
                    tracing::info!("the audit log is writable again");
                    self.handles.obstacles.set(Obstacle::Audit, None);
                }
                return true;
            };
            let text = error.diagnosis();
            self.has_trouble = true;
            if self.handles.obstacles.set(Obstacle::Audit, Some(text.clone())) {
                log_failure!(
                    error,
                    error = text,
                    "cannot write the audit log; no event counts as published until its line can be written"
                );
            }
            if self.stop.load(Ordering::Acquire) {
                return false;
            }
            thread::park_timeout(backoff.next_delay());
        }
    }
}

/// The entries with a final outcome. Only these get a line in the audit log.
fn entries_with_final_outcome(entries: &[AuditEntry]) -> impl Iterator<Item = &AuditEntry> {
    entries.iter().filter(|entry| entry.outcome.is_final())
}

impl Drop for AuditWriter {
    fn drop(&mut self) {
        if thread::panicking() {
            let text = "audit log not writable: its writer thread panicked; this is a bug in tailpost";
            self.handles
                .obstacles
                .set(Obstacle::Audit, Some(text.to_owned().into()));
        }
    }
}
