//! A writer thread for targets with blocking writes. It writes records in batches and acknowledges them after each
//! write.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use tailpost_config::backoff::Backoff;
use tailpost_core::acks::{Acks, Seq};
use tailpost_core::delivery::{DeliveryError, DeliveryErrorKind};
use tailpost_core::record::Record;
use tailpost_core::record::outgoing::OutgoingRecord;
use tailpost_core::report::log_failure;
use tailpost_facts::{Obstacle, RequiredAccess, SinkHandles};

use super::{ReturnedRecord, Sink, SinkError};

/// Maximum number of records per write.
const MAX: usize = 1000;
/// The first delay before a failed write is retried. The delay doubles up to `MAX_RETRY_DELAY`.
const FIRST_RETRY_DELAY: Duration = Duration::from_millis(100);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(10);
/// How long closing the sink waits for a write in progress.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// The destination that a writer thread writes to.
pub trait BlockingWriter<T = Record>: Send + 'static {
    /// Writes all records. On return they are as durable as the destination allows.
    ///
    /// # Errors
    /// No record counts as written. The write is retried if the target is only
    /// [unavailable](DeliveryErrorKind::Unavailable).
    fn write(&mut self, records: &[T]) -> Result<(), DeliveryError>;
}

/// The handle to a writer thread.
#[derive(Debug)]
pub struct WriterThreadHandle<T = Record> {
    queue: Sender<(Seq, T)>,
    stop: Arc<AtomicBool>,
    thread: JoinHandle<()>,
}

impl Sink for WriterThreadHandle {
    fn send(&mut self, seq: Seq, outgoing: OutgoingRecord) -> Result<(), ReturnedRecord> {
        self.enqueue_record(seq, outgoing.into_record());
        Ok(())
    }

    async fn close(self, _deadline: tokio::time::Instant) -> Result<(), SinkError> {
        self.stop().await;
        Ok(())
    }
}

impl<T: Send + 'static> WriterThreadHandle<T> {
    pub fn start(medium: impl BlockingWriter<T>, acks: Acks, handles: Arc<SinkHandles>) -> Self {
        #[expect(clippy::disallowed_methods, reason = "the in-flight window bounds this queue")]
        let (queue, given) = channel();
        let stop = Arc::new(AtomicBool::new(false));
        handles.access.set_denial(RequiredAccess::DeadLetters, None);
        let job = WriterThread {
            acks,
            handles,
            stop: Arc::clone(&stop),
        };
        let here = tracing::Span::current();
        let thread = thread::spawn(move || here.in_scope(|| job.run(medium, &given)));
        Self { queue, stop, thread }
    }

    pub fn enqueue_record(&self, seq: Seq, record: T) {
        // Sending fails only if the thread has panicked, which it has already reported.
        let _ = self.queue.send((seq, record));
    }

    /// Stops the thread after its current write, so that a new thread can write to the same place without reordering
    /// records. A write that hangs is abandoned after a timeout.
    pub async fn stop(self) {
        let Self { queue, stop, thread } = self;
        stop.store(true, Ordering::Release);
        drop(queue);
        thread.thread().unpark();
        let end = Instant::now() + CLOSE_TIMEOUT;
        while !thread.is_finished() {
            if Instant::now() >= end {
                tracing::warn!("a write of the sink hangs; the sink closes without waiting for it");
                return;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
}

struct WriterThread {
    acks: Acks,
    handles: Arc<SinkHandles>,
    stop: Arc<AtomicBool>,
}

impl WriterThread {
    fn run<T>(self, mut medium: impl BlockingWriter<T>, given: &Receiver<(Seq, T)>) {
        let mut seqs = Vec::new();
        let mut records = Vec::new();
        while let Ok((seq, record)) = given.recv() {
            seqs.push(seq);
            records.push(record);
            for (seq, record) in given.try_iter().take(MAX - 1) {
                seqs.push(seq);
                records.push(record);
            }
            match self.write_with_retries(&mut medium, &seqs, &records) {
                Ok(true) => {}
                Ok(false) => return,
                // The relay waits for a report on each record, so the records that still come must fail too.
                Err(error) => {
                    return given
                        .iter()
                        .for_each(|(seq, _)| self.acks.report_failed(seq, error.clone()));
                }
            }
            seqs.clear();
            records.clear();
        }
    }

    fn should_retry_write(&self, error: &DeliveryError) -> bool {
        match error.kind {
            // Files and stdout have no login, so a refusal comes from the shared store for dead letters.
            DeliveryErrorKind::Refused => self
                .handles
                .access
                .record_denial_if_allowed_to_wait(RequiredAccess::DeadLetters, &error.text),
            kind => kind == DeliveryErrorKind::Unavailable,
        }
    }

    /// Writes and acknowledges the records, and retries while the target is unavailable. Returns false after a stop.
    fn write_with_retries<T>(
        &self,
        medium: &mut impl BlockingWriter<T>,
        mut seqs: &[Seq],
        mut records: &[T],
    ) -> Result<bool, DeliveryError> {
        let mut backoff = Backoff::with_doubling_delay(FIRST_RETRY_DELAY, MAX_RETRY_DELAY);
        let mut failed = false;
        let mut max = MAX;
        while !self.stop.load(Ordering::Acquire) {
            let (part, rest) = records.split_at(max.min(records.len()));
            match medium.write(part) {
                Ok(()) => {
                    seqs[..part.len()].iter().for_each(|seq| self.acks.report_acked(*seq));
                    (seqs, records, max) = (&seqs[part.len()..], rest, 2 * max);
                    if !records.is_empty() {
                        backoff.reset();
                        continue;
                    }
                    if failed {
                        self.handles.access.record_success(RequiredAccess::DeadLetters);
                        self.handles.obstacles.set(Obstacle::Sink, None);
                    }
                    return Ok(true);
                }
                Err(error) if self.should_retry_write(&error) => {
                    // Begin again with one record, because a store may never have room for all of them at once.
                    (failed, max) = (true, 1);
                    if self.handles.obstacles.set(Obstacle::Sink, Some(error.text.clone())) {
                        log_failure!(
                            warn,
                            error = error,
                            records = records.len(),
                            "a write of the sink failed and will be retried"
                        );
                    }
                    thread::park_timeout(backoff.next_delay());
                }
                Err(error) => {
                    seqs.iter().for_each(|seq| self.acks.report_failed(*seq, error.clone()));
                    return Err(error);
                }
            }
        }
        Ok(false)
    }
}

impl Drop for WriterThread {
    fn drop(&mut self) {
        if thread::panicking() {
            self.acks.report_sink_broken(DeliveryError::new(
                DeliveryErrorKind::Unavailable,
                "a sink's thread failed; this is a bug in tailpost".to_owned(),
            ));
        }
    }
}
