//! The notes of delivered outbox rows. Only a row that has a note is marked or deleted.
//!
//! The marks and the cleanup have separate notes, and each removes its own when its work is done.
//!
//! Notes are kept beside the checkpoint, and are written before it. If that fails or takes long, the delivery goes on,
//! and the rows stay as they are.

mod checkpoint;
mod note;
mod note_store;
pub(crate) mod storage;
mod store_task;
mod topic;

use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

pub use checkpoint::StoreWithNotes;
use futures_util::future::BoxFuture;
pub use note::{DeliveryNote, NoteId, NoteSection};
use store_task::{DeliveryNoteStoreTask, NoteRequest};
use tailpost_config::{CheckpointConfig, Pipeline};
use tailpost_core::acks::Acks;
use tailpost_core::delivery::DeliveryError;
use tailpost_core::position::Checkpoint;
use tailpost_core::receipt::{DeliveryReceipt, FingerprintedTable, RowFingerprint, RowOutcome, RowTimes};
use tailpost_core::report::diagnosis;
use tailpost_core::report::finding::Finding;
use tailpost_facts::PipelineHandles;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout};

use crate::shared::{DocumentCollection, SharedStoreClient};

/// How long a checkpoint waits for the notes. After one such wait, none waits until the notes are quick again.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);
/// The most notes in memory: 32 MiB.
const MAX_UNWRITTEN: usize = (32 << 20) / note::FULL_BYTES;

/// The handle to a pipeline's notes.
#[derive(Debug)]
pub struct DeliveryNotes {
    /// The number of sinks that must sign a row's receipt.
    signatures: usize,
    /// The number of sinks that may sign it.
    counted_sinks: usize,
    /// Takes the rows of which some sinks have made a dead letter, and which all other sinks have acknowledged.
    partly_delivered: mpsc::Sender<Arc<DeliveryReceipt>>,
    has_cleanup: bool,
    has_marks: bool,
    deletes_skipped_rows: bool,
    unwritten: Mutex<UnwrittenNotes>,
    requests: mpsc::Sender<NoteRequest>,
    is_slow: AtomicBool,
    stored_bytes: AtomicU64,
}

#[derive(Debug, Default)]
struct UnwrittenNotes {
    notes: Vec<DeliveryNote>,
    marks: Vec<DeliveryNote>,
    /// The marks that had no room, and that nobody has reported.
    dropped_marks: u64,
    /// The number of notes that the keeper has taken out of `notes` and `marks`.
    being_written: usize,
    has_overflown: bool,
    /// The text of the start position of a session that the keeper does not know yet.
    new_session: Option<Option<String>>,
    /// Whether the keeper is looking for the notes that wait for the session's start position.
    is_beginning: bool,
}

impl UnwrittenNotes {
    fn count(&self) -> usize {
        self.notes.len() + self.marks.len() + self.being_written
    }

    /// Whether the checkpoint may move. The notes of the last session's last commit count only while the checkpoint
    /// is still that commit's position.
    fn may_advance_checkpoint(&self) -> bool {
        self.count() == 0 && self.new_session.is_none() && !self.is_beginning
    }

    fn take_new_session_start_position(&mut self) -> Option<Option<String>> {
        self.is_beginning = self.new_session.is_some();
        self.new_session.take()
    }

    /// `add_row` is not called if the memory for notes is full.
    fn add(&mut self, add_row: impl FnOnce(&mut DeliveryNote)) {
        if self.count() < MAX_UNWRITTEN {
            add_row(note::note_with_room(&mut self.notes));
        } else {
            self.has_overflown = true;
        }
    }

    /// The marks have room of their own, because the cleanup's notes can wait here for long.
    fn add_mark(&mut self, receipt: &DeliveryReceipt, outcome: &RowOutcome) {
        if self.marks.len() < MAX_UNWRITTEN {
            note::note_with_room(&mut self.marks).add_mark(
                &receipt.table,
                receipt.times,
                &receipt.fingerprint,
                outcome,
            );
        } else {
            self.dropped_marks += 1;
        }
    }
}

/// The marks that the rows do not have yet.
#[derive(Debug)]
pub struct PendingMarks {
    /// Their notes, in the order of the delivery.
    pub notes: Vec<NoteId>,
    /// The number of marks in those notes.
    pub stored: u64,
    /// The number of further marks, which no place has taken.
    pub unstored: u64,
}

/// The notes for a commit, while they are written.
#[derive(Debug)]
pub struct PreparedNotes {
    done: oneshot::Receiver<()>,
    deadline: Instant,
}

impl DeliveryNotes {
    /// Returns the handle, and the task that must run for it. That task never ends.
    pub fn new(
        pipeline: &Pipeline,
        state_dir: &Path,
        handles: &Arc<PipelineHandles>,
        partly_delivered: mpsc::Sender<Arc<DeliveryReceipt>>,
    ) -> (Arc<Self>, BoxFuture<'static, ()>) {
        let (requests, received) = mpsc::channel(8);
        let notes = Arc::new(Self {
            signatures: pipeline.acknowledgements_per_row(),
            counted_sinks: pipeline.sinks_counted_by_cleanup().count(),
            partly_delivered,
            has_cleanup: pipeline.cleanup.is_some(),
            has_marks: pipeline.marks.is_some(),
            deletes_skipped_rows: pipeline.cleanup.as_ref().is_some_and(|cleanup| cleanup.delete_skipped),
            unwritten: Mutex::default(),
            requests,
            is_slow: AtomicBool::new(false),
            stored_bytes: AtomicU64::new(0),
        });
        let keeper = DeliveryNoteStoreTask {
            note_store: note_store::DeliveryNoteStore::new(pipeline, state_dir),
            shared: Arc::clone(&notes),
            handles: Arc::clone(handles),
            warned: None,
        };
        (notes, Box::pin(keeper.run(received)))
    }

    /// The notes of a replay to one sink. They stay in memory until [`Self::take_unwritten`] is called.
    pub fn in_memory() -> Self {
        Self {
            signatures: 1,
            counted_sinks: 1,
            partly_delivered: mpsc::channel(1).0,
            has_cleanup: true,
            has_marks: false,
            deletes_skipped_rows: false,
            unwritten: Mutex::default(),
            requests: mpsc::channel(1).0,
            is_slow: AtomicBool::new(false),
            stored_bytes: AtomicU64::new(0),
        }
    }

    /// The size of the cleanup's stored notes.
    pub fn stored_bytes(&self) -> u64 {
        self.stored_bytes.load(Ordering::Relaxed)
    }

    pub fn take_unwritten(&self) -> Vec<DeliveryNote> {
        std::mem::take(&mut self.lock_unwritten_notes().notes)
    }

    fn lock_unwritten_notes(&self) -> MutexGuard<'_, UnwrittenNotes> {
        self.unwritten.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Called when a session starts, with its checkpoint.
    pub fn begin_session(&self, from: Option<&Checkpoint>) {
        self.lock_unwritten_notes().new_session = Some(from.map(Checkpoint::to_string));
        // Any request makes the keeper begin, so a full queue does no harm.
        let _ = self.requests.try_send(NoteRequest::Flush(oneshot::channel().0));
    }

    /// Takes one sink's outcomes, and notes each row that now has all its signatures.
    pub fn settle_rows_for_one_sink(&self, rows: impl Iterator<Item = (Arc<DeliveryReceipt>, RowOutcome)>) {
        let mut unwritten = self.lock_unwritten_notes();
        for (receipt, outcome) in rows {
            if self.has_marks
                && let Some(mark) = receipt.lock_outcomes().add(&outcome, self.signatures)
            {
                unwritten.add_mark(&receipt, &mark);
            }
            if !self.is_signature(&outcome) {
                continue;
            }
            if self.counted_sinks > 1 {
                let refused_by = receipt.lock_refusing_sinks();
                let signatures = receipt.increment_confirmation_count();
                self.report_if_partly_delivered(&receipt, signatures, refused_by.len());
                if signatures != self.signatures {
                    continue;
                }
            }
            if self.has_cleanup && receipt.is_filtered.load(Ordering::Relaxed) {
                unwritten.add(|note| note.add_filtered_row(&receipt.table, receipt.times, &receipt.fingerprint));
            } else if self.has_cleanup {
                unwritten.add(|note| note.add_delivered_row(&receipt));
            }
        }
    }

    /// Whether a row needs the signatures of several sinks.
    pub fn needs_several_signatures(&self) -> bool {
        self.signatures > 1
    }

    /// Takes the outcomes that one sink has had in an earlier session. A filtered event counts as acknowledged there. So one sink
    /// must still meet the event in this session, because only its processors know whether the event is filtered.
    pub fn settle_rows_of_earlier_session(&self, rows: impl Iterator<Item = (Arc<DeliveryReceipt>, RowOutcome)>) {
        let is_not_last =
            |receipt: &DeliveryReceipt| receipt.left_out.fetch_add(1, Ordering::Relaxed) + 1 < self.signatures;
        self.settle_rows_for_one_sink(rows.filter(|(receipt, _)| is_not_last(receipt)));
    }

    fn is_signature(&self, outcome: &RowOutcome) -> bool {
        *outcome == RowOutcome::Acknowledged || *outcome == RowOutcome::Skipped && self.deletes_skipped_rows
    }

    /// Notes that a sink has made a dead letter of the row's event.
    pub fn refuse_row_for_one_sink(&self, receipt: &Arc<DeliveryReceipt>, sink: &str) {
        let mut refused_by = receipt.lock_refusing_sinks();
        refused_by.push(sink.to_owned());
        let signatures = receipt.signatures.load(Ordering::Relaxed);
        self.report_if_partly_delivered(receipt, signatures, refused_by.len());
    }

    /// The caller holds the lock on the receipt's refusals, so exactly one sink sees the last answer.
    fn report_if_partly_delivered(&self, receipt: &Arc<DeliveryReceipt>, signatures: usize, refusals: usize) {
        if (1..self.signatures).contains(&signatures) && signatures + refusals == self.counted_sinks {
            // If the queue is full, the row stays until a replay has found or sent it.
            let _ = self.partly_delivered.try_send(Arc::clone(receipt));
        }
    }

    /// All sinks have the same filters, so a row is either filtered for all of them or for none.
    pub fn confirm_filtered_row_for_one_sink(&self, receipt: Arc<DeliveryReceipt>) {
        if self.deletes_skipped_rows {
            self.settle_rows_for_one_sink(std::iter::once((receipt, RowOutcome::Skipped)));
        } else if self.has_cleanup {
            // The lock makes the flag visible to the sink that signs last.
            let mut unwritten = self.lock_unwritten_notes();
            receipt.is_filtered.store(true, Ordering::Relaxed);
            if receipt.increment_confirmation_count() == self.signatures {
                unwritten.add(|note| note.add_filtered_row(&receipt.table, receipt.times, &receipt.fingerprint));
            }
        }
    }

    /// Notes a row that a replay has sent, or that the operator has given up.
    pub fn note_row_as_deletable(
        &self,
        table: &Arc<FingerprintedTable>,
        times: RowTimes,
        fingerprint: &RowFingerprint,
    ) {
        self.lock_unwritten_notes()
            .add(|note| note.add_row(table, times, fingerprint));
    }

    /// Waits a short time for the notes so far to be stored.
    pub fn flush(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let (done, flushed) = oneshot::channel();
            if !self.lock_unwritten_notes().may_advance_checkpoint()
                && self.requests.try_send(NoteRequest::Flush(done)).is_ok()
                && !self.is_slow.load(Ordering::Relaxed)
                && timeout(WRITE_TIMEOUT, flushed).await.is_err()
            {
                self.is_slow.store(true, Ordering::Relaxed);
            }
        })
    }

    /// Starts to store the rows that the commit of `position` delivers. They count only if a session begins at that
    /// position, because the process may end before it hears of the commit. `None` if the commit need not wait.
    pub fn prepare_commit<'r>(
        &self,
        rows: impl Iterator<Item = (&'r DeliveryReceipt, &'r RowOutcome)>,
        position: &Checkpoint,
        relay: Acks,
    ) -> Option<PreparedNotes> {
        let (mut notes, mut marks) = (Vec::new(), Vec::new());
        // The commit gives only its own signature.
        for (receipt, outcome) in rows {
            let is_last_signature = receipt.signatures.load(Ordering::Relaxed) + 1 >= self.signatures;
            if self.has_cleanup && self.is_signature(outcome) && is_last_signature {
                note::note_with_room(&mut notes).add_delivered_row(receipt);
            }
            if self.has_marks
                && let Some(mark) = receipt.lock_outcomes().clone().add(outcome, self.signatures)
            {
                note::note_with_room(&mut marks).add_mark(&receipt.table, receipt.times, &receipt.fingerprint, &mark);
            }
        }
        notes.append(&mut marks);
        if self.is_slow.load(Ordering::Relaxed)
            || notes.is_empty() && self.lock_unwritten_notes().may_advance_checkpoint()
        {
            return None;
        }
        let ((done, prepared), position) = (oneshot::channel(), position.to_string());
        self.requests
            .try_send(NoteRequest::Prepare {
                notes,
                position,
                done,
                relay,
            })
            .ok()?;
        Some(PreparedNotes {
            done: prepared,
            deadline: Instant::now() + WRITE_TIMEOUT,
        })
    }

    /// Whether the commit may begin.
    pub fn may_begin_commit(&self, prepared: &PreparedNotes) -> bool {
        let (is_done, is_late) = (!prepared.done.is_empty(), prepared.deadline <= Instant::now());
        if is_late && !is_done {
            self.is_slow.store(true, Ordering::Relaxed);
        }
        is_done || is_late
    }

    /// Stores the notes so far, and lists those of marks. `None` until a session has begun.
    pub fn flush_and_list_marks(&self) -> BoxFuture<'_, Result<Option<PendingMarks>, DeliveryError>> {
        Box::pin(async move { self.request_from_store_task(NoteRequest::ListMarks).await })
    }

    /// The number of marks that had no room since the last call.
    pub fn take_dropped_mark_count(&self) -> u64 {
        std::mem::take(&mut self.lock_unwritten_notes().dropped_marks)
    }

    /// Stores the notes so far, and lists those for the cleanup, the earliest first.
    pub fn flush_and_list_ids(&self) -> BoxFuture<'_, Result<Vec<NoteId>, DeliveryError>> {
        Box::pin(async move { self.request_from_store_task(NoteRequest::List).await })
    }

    pub fn read(&self, id: NoteId) -> BoxFuture<'_, Result<DeliveryNote, DeliveryError>> {
        Box::pin(async move {
            self.request_from_store_task(|answer| NoteRequest::Read(id, answer))
                .await?
        })
    }

    /// Replaces a note that was read by those of its rows that still need it.
    pub fn replace_with_remaining_rows(
        &self,
        id: NoteId,
        rest: DeliveryNote,
    ) -> BoxFuture<'_, Result<(), DeliveryError>> {
        Box::pin(async move {
            self.request_from_store_task(|answer| NoteRequest::Replace(id, rest, answer))
                .await?
        })
    }

    async fn request_from_store_task<T>(
        &self,
        request: impl FnOnce(oneshot::Sender<T>) -> NoteRequest,
    ) -> Result<T, DeliveryError> {
        let (answer, answered) = oneshot::channel();
        // A failure to send drops `answer`.
        let _ = self.requests.send(request(answer)).await;
        answered
            .await
            .map_err(|_| DeliveryError::unavailable("the pipeline is stopping".to_owned()))
    }
}

/// The warning of `tailpost check` if the notes cannot be kept beside the checkpoint.
pub fn check_delivered_row_store(pipeline: &Pipeline) -> BoxFuture<'_, Option<Finding>> {
    Box::pin(async move {
        pipeline.tracks_delivered_rows().then_some(())?;
        let subject = if pipeline.cleanup.is_some() { "cleanup" } else { "marks" };
        if let CheckpointConfig::Shared(place) = &pipeline.checkpoint {
            let mut state = SharedStoreClient::new(place, &pipeline.name);
            // The checkpoint's own line reports a store that is away.
            state.read_checkpoint().await.ok()?;
            // No note has the number 0.
            let error = state
                .list_document_ids(DocumentCollection::DeliveredRows)
                .await
                .and(state.remove_documents(DocumentCollection::DeliveredRows, &[0]).await)
                .err()?;
            return Some(Finding::warning(
                subject,
                diagnosis!("the delivery records cannot be listed or removed: {error}"),
            ));
        }
        let error = topic::DeliveryNoteTopic::from_pipeline(pipeline)?
            .check_usable()
            .await
            .err()?;
        let text =
            diagnosis!("the delivery records go to the state directory, where no other machine finds them: {error}");
        Some(Finding::warning(subject, text))
    })
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn a_checkpoint_waits_until_the_delivered_row_lists_of_the_previous_run_are_read() {
        let (requests, _received) = mpsc::channel(8);
        let notes = DeliveryNotes {
            requests,
            ..DeliveryNotes::in_memory()
        };
        let must_wait = || notes.flush().now_or_never().is_none();
        assert!(!must_wait());
        notes.begin_session(None);
        assert!(must_wait());
        notes.lock_unwritten_notes().take_new_session_start_position();
        assert!(must_wait());
    }
}
