//! Runs the marking beside a pipeline, and reports how far it is. It never holds the delivery back.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tailpost_core::report::plural::{agree, count_of};
use tailpost_core::report::{Diagnosis, Failure, diagnosis, log_failure};
use tailpost_facts::{Fact, MarkProgress, PipelineHandles};
use tailpost_stores::delivered::DeliveryNotes;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::MarksContext;
use super::pending::PendingMarksWriter;
use crate::{MAX_REST, REST_FACTOR, WARNING_INTERVAL};

const FILE_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The state of the marking, for the status.
#[derive(Default)]
pub(super) struct MarkerReport {
    pub(super) written: u64,
    pub(super) pending: u64,
    /// Why the pending marks are not written.
    pub(super) of_pending: Option<Diagnosis>,
    /// Why replayed rows are not marked.
    of_replays: Option<Diagnosis>,
    /// Says that marks were dropped.
    of_dropped: Option<Diagnosis>,
    /// The dropped marks that the file does not count yet.
    pub(super) dropped: u64,
    warned: Option<(Diagnosis, Instant)>,
}

/// The marking of a running pipeline.
#[derive(Clone)]
pub struct RowMarker {
    pub(super) context: MarksContext,
    pub(super) notes: Arc<DeliveryNotes>,
    handles: Arc<PipelineHandles>,
    /// The pipeline's file and state directory, for the commands in a remedy.
    arguments: String,
    report: Arc<Mutex<MarkerReport>>,
}

impl RowMarker {
    pub fn new(
        context: MarksContext,
        notes: Arc<DeliveryNotes>,
        handles: Arc<PipelineHandles>,
        arguments: String,
    ) -> Self {
        Self {
            context,
            notes,
            handles,
            arguments,
            report: Arc::default(),
        }
    }

    /// Marks rows until `finish` is cancelled, and then as long as it makes progress.
    pub fn run(self, finish: CancellationToken) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let following = async {
                let mut next_scan = Instant::now();
                loop {
                    self.count_dropped_marks().await;
                    if Instant::now() >= next_scan && !self.is_standby() {
                        let begun = Instant::now();
                        self.mark_replayed_rows().await;
                        next_scan = Instant::now() + (begun.elapsed() * REST_FACTOR).min(MAX_REST);
                    }
                    sleep(FILE_POLL_INTERVAL).await;
                }
            };
            tokio::join!(
                PendingMarksWriter::new(&self).run(&finish),
                finish.run_until_cancelled(following)
            );
            self.mark_replayed_rows().await;
        })
    }

    /// Says how many marks remain when the pipeline has ended.
    pub fn report_remaining_marks(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let pending = self.notes.flush_and_list_marks().await.ok().flatten();
            if let Some(count @ 1..) = pending.map(|pending| pending.stored + pending.unstored) {
                let cause = self
                    .lock_report()
                    .of_pending
                    .as_ref()
                    .map(|cause| diagnosis!(": {cause}"));
                let text = diagnosis!(
                    "{rows} {are} not marked yet{}",
                    cause.unwrap_or_default(),
                    rows = count_of(count, "delivered rows"),
                    are = agree(count, "is", "are")
                );
                let remedy = "start the pipeline again before you start a poller, which would send them again";
                log_failure!(warn, text.with_remedy(remedy));
            }
            self.count_dropped_marks().await;
        })
    }

    pub(super) fn is_standby(&self) -> bool {
        self.handles.lifecycle.is_standby()
    }

    fn lock_report(&self) -> MutexGuard<'_, MarkerReport> {
        self.report.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn update_report(&self, update: impl FnOnce(&mut MarkerReport)) {
        let mut report = self.lock_report();
        update(&mut report);
        let faults = [&report.of_pending, &report.of_replays, &report.of_dropped];
        let text = faults.into_iter().find_map(Clone::clone);
        let is_told = |(last, at): &(Diagnosis, Instant), text: &Diagnosis| {
            at.elapsed()
                < if last == text {
                    WARNING_INTERVAL
                } else {
                    WARNING_INTERVAL / 10
                }
        };
        match &text {
            Some(text) if !report.warned.as_ref().is_some_and(|warned| is_told(warned, text)) => {
                log_failure!(
                    warn,
                    error = text,
                    "delivered rows stay unmarked; events are not affected"
                );
                report.warned = Some((text.clone(), Instant::now()));
            }
            None if report.warned.take().is_some() => tracing::info!("rows are marked again"),
            _ => {}
        }
        let progress = MarkProgress {
            written: report.written,
            pending: report.pending,
            text,
        };
        self.handles
            .reporter
            .report(Fact::Marks((!self.is_standby()).then_some(progress)));
    }

    /// Marks the rows that a command has left in the file.
    async fn mark_replayed_rows(&self) {
        let failure = self.context.mark_replayed_rows().await.err();
        let fault = failure.map(|error| diagnosis!("replayed rows are not marked: {error}"));
        self.update_report(|report| report.of_replays = fault);
    }

    /// The file keeps the count, so that the alert outlasts a restart, and a replay can end it.
    async fn count_dropped_marks(&self) {
        let more = std::mem::take(&mut self.lock_report().dropped) + self.notes.take_dropped_mark_count();
        let counted = self.context.replayed.count_dropped_marks(more).await;
        let describe = |count| {
            diagnosis!(
                "the marks of {} were dropped or lost: `marks.max_pending_bytes` was reached, their table was gone, a \
                 failover or an UPDATE has undone them, or the target dropped their records as duplicates or for lack of a reader",
                count_of(count, "rows")
            )
            .with_remedy(format!(
                "run {}, which marks the rows that it finds in the target, and sends the others",
                self.context.replayed.replay_commands(&self.arguments)
            ))
        };
        self.update_report(|report| match counted {
            Ok(count) => report.of_dropped = (count > 0).then(|| describe(count)),
            Err(error) => {
                report.dropped += more;
                report.of_dropped = Some(error.diagnosis());
            }
        });
    }
}
