//! The way of a source's batches to the relay.

use std::sync::Arc;

use tailpost_config::OutboxFields;
use tailpost_core::batch::LogBatch;
use tailpost_core::position::{Checkpoint, HighestKeys, Horizon, LogCoordinates};
use tailpost_core::skip::SkipReason;
use tailpost_facts::{Fact, SourceEvidence, SourceHandle};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::checkpoint_echo::CheckpointEchoFilter;
use super::horizons::{HorizonRecorder, HorizonWatch};
use super::id_generations::IdGenerations;
use super::read_ahead::{ReadAhead, ReadAheadShare};
use super::read_rows::ReadRows;
use super::run_history::RunHistoryRecorder;
use crate::channel::receipts::RowFingerprinter;
use crate::layouts::LayoutUnpacker;
use crate::replay::ReplayFilter;

/// Sends batches to the relay. The channel is bounded: while it is full, the source stops reading from the server.
#[derive(Debug)]
pub struct BatchSender {
    sender: Option<mpsc::Sender<LogBatch>>,
    pub last: Option<Checkpoint>,
    source_handle: Option<SourceHandle>,
    echo: CheckpointEchoFilter,
    share: ReadAheadShare,
    /// `None` unless an outbox processor has a layout.
    unpacker: Option<LayoutUnpacker>,
    /// `None` unless the pipeline marks or deletes rows.
    receipts: Option<RowFingerprinter>,
    /// `None` unless this is a replay that leaves events out here.
    replayed: Option<ReplayFilter>,
    run_history: RunHistoryRecorder,
    pub read_rows: ReadRows,
    id_generations: IdGenerations,
    /// Whether the reader is a pipeline, and no command such as `verify`.
    pub is_pipeline: bool,
    /// Whether the reader is a pipeline whose rows can fill a gap.
    pub records_horizons: bool,
    horizons: Option<HorizonRecorder>,
    /// Cancelled at the first batch with an event that the pipeline file no longer selects. From then on, no batch is
    /// handed over.
    pub left_out: CancellationToken,
}

impl BatchSender {
    /// `from` is the position at which the first batch begins.
    pub fn new(sender: mpsc::Sender<LogBatch>, from: Option<Checkpoint>) -> Self {
        Self {
            sender: Some(sender),
            last: from,
            source_handle: None,
            echo: CheckpointEchoFilter::Off,
            share: ReadAheadShare::from_read_ahead(ReadAhead::default()),
            unpacker: None,
            receipts: None,
            replayed: None,
            run_history: RunHistoryRecorder::default(),
            read_rows: ReadRows::default(),
            id_generations: IdGenerations::default(),
            is_pipeline: false,
            records_horizons: false,
            horizons: None,
            left_out: CancellationToken::new(),
        }
    }

    /// Reports each batch that is sent.
    pub fn with_handle(mut self, source_handle: SourceHandle) -> Self {
        self.source_handle = Some(source_handle);
        self
    }

    /// Shares the read-ahead with the other pipelines of the process.
    pub fn with_shared_read_ahead(mut self, read_ahead: ReadAhead) -> Self {
        self.share = ReadAheadShare::from_read_ahead(read_ahead);
        self
    }

    /// The size of a read and of a batch during a backlog, in bytes.
    pub fn batch_bytes_during_backlog(&self) -> usize {
        self.share.read_size_bytes()
    }

    /// Unpacks the rows of the tables that have a layout, and gives receipts to the rows that are marked or deleted.
    pub fn set_outbox_fields(&mut self, fields: &OutboxFields) {
        self.receipts = fields.tracks_delivered_rows().then(|| RowFingerprinter::new(fields));
        self.run_history = RunHistoryRecorder::new(fields);
        self.unpacker = LayoutUnpacker::new(fields);
    }

    /// Leaves out the events that the filter does not keep. A filter that is already there stays, with what it has seen.
    pub fn set_replay_filter_if_unset(&mut self, filter: Option<&ReplayFilter>) {
        self.replayed = self.replayed.take().or_else(|| filter.cloned());
    }

    /// Notes the position at which the next batch begins.
    pub(crate) fn set_start_position(&mut self, start: &Checkpoint) {
        if self.is_pipeline {
            let stored = self.last.as_ref().and_then(|last| last.history.recent_rows.as_ref());
            self.read_rows.resume(&self.run_history.fields, stored);
        }
        let published = self.replayed.as_ref().and_then(ReplayFilter::checkpoint_of_pipeline);
        self.id_generations
            .resume(published.or(self.last.as_ref()), self.is_pipeline);
        self.horizons = self
            .records_horizons
            .then(|| HorizonRecorder::new(start, self.last.as_ref()));
        if let Some(unpacker) = &mut self.unpacker {
            unpacker.set_start_position(start, self.last.as_deref());
        }
    }

    /// Notes a TRUNCATE that ends at `place`, before the first batch with a later row.
    pub fn note_truncate(&mut self, outbox: Arc<str>, place: LogCoordinates) {
        self.id_generations.note_truncate(outbox, place);
    }

    /// See `HorizonRecorder::restart_after_gap`.
    pub fn restart_horizons_after_gap(&mut self, horizon: Option<Horizon>, keys: HighestKeys) {
        if let Some(horizons) = &mut self.horizons {
            horizons.restart_after_gap(horizon, keys);
        }
    }

    /// Called at the start of each connection, with whether the pipeline may write to the source's own database.
    pub fn reset_checkpoint_echo_filter(&mut self, writes_to_source: bool) {
        if writes_to_source {
            self.echo = CheckpointEchoFilter::AfterFirstBatch;
        }
    }

    /// Waits for room in the channel and sends the batch. Cancel safe: `batch` is taken only when there is room.
    ///
    /// If the relay is gone, the batch is not sent. Its events will be read again from the checkpoint.
    pub async fn send_batch(&mut self, batch: &mut Option<LogBatch>) {
        self.send_batch_if(batch, || true).await;
    }

    /// Sends the batch once the channel has room, but only if `may` returns true at that moment.
    pub async fn send_batch_if(&mut self, batch: &mut Option<LogBatch>, may: impl Fn() -> bool) {
        let Some(sender) = self.sender.clone() else { return };
        let room = sender.reserve().await;
        if !may() {
            return;
        }
        if let (Ok(room), Some(batch)) = (room, batch.take()) {
            self.hand_over(room, batch);
        }
    }

    /// Reports why no batch comes. This does nothing for the stream beside a backfill, which proves nothing about the backfill.
    pub fn record_evidence(&self, evidence: SourceEvidence) {
        if let Some(source_handle) = &self.source_handle {
            source_handle.record_evidence(evidence);
        }
    }

    /// The watch to which this connection's monitor reports; `None` if it records no horizons.
    pub fn horizon_watch(&self) -> Option<HorizonWatch> {
        Some(self.horizons.as_ref()?.watch.clone())
    }

    /// Sends a new horizon in an empty batch, because an idle log causes no other batch. Does nothing without room.
    pub fn send_new_horizon(&mut self) {
        if let Some(batch) = self.horizons.as_ref().and_then(HorizonRecorder::batch_for_new_horizon)
            && let Some(sender) = self.sender.clone()
            && let Ok(room) = sender.try_reserve()
        {
            self.hand_over(room, batch);
        }
    }

    fn hand_over(&mut self, room: mpsc::Permit<'_, LogBatch>, mut batch: LogBatch) {
        if self.is_pipeline && (batch.skipped.count_for(SkipReason::LeftOut) > 0 || self.left_out.is_cancelled()) {
            return self.left_out.cancel();
        }
        self.annotate_filter_and_unpack_batch(&mut batch);
        let held_back = self
            .echo
            .hold_back_small_position_advance(&mut batch, self.last.as_ref());
        self.last = Some(batch.end.clone());
        // Count the batch as read first, so that the relay cannot report it as taken before that.
        if let Some(source_handle) = &self.source_handle {
            source_handle.report(Fact::BatchRead(&batch));
            if let Some(end) = held_back {
                source_handle.record_range_without_events(batch.end.clone(), end);
            }
        }
        room.send(batch);
    }

    fn annotate_filter_and_unpack_batch(&mut self, batch: &mut LogBatch) {
        self.share.mark_busy_if_batch_is_large(batch);
        // The comparison notes the rows of its stream before it holds them back.
        if batch.end.compared_outboxes().is_none() || batch.end.backfill_position().is_some() {
            self.read_rows.note(&batch.events);
        }
        batch.end.history.recent_rows = self.read_rows.for_checkpoint();
        let rows = self.run_history.observe_batch(batch);
        if let Some(horizons) = &mut self.horizons {
            horizons.add_to_batch(batch, &rows);
        }
        self.run_history.add_run_history_to_checkpoint(
            batch,
            self.source_handle
                .as_ref()
                .map_or(0, |source_handle| source_handle.replay_slot_created_at_us()),
        );
        if let Some(receipts) = &mut self.receipts {
            receipts.attach_row_fingerprints(batch);
        }
        self.id_generations.add_to_batch(batch, &self.run_history.fields);
        if let Some(filter) = &mut self.replayed {
            batch.events.retain(|event| filter.should_replay(event));
        }
        if let Some(unpacker) = &mut self.unpacker {
            unpacker.unpack_batch_rows_into_events(batch);
        }
    }

    /// The position after the last batch sent. A new connection resumes there, so that no event is sent twice.
    pub fn last_sent_position(&self) -> Option<&Checkpoint> {
        self.last.as_ref()
    }

    pub fn is_closed(&self) -> bool {
        self.sender.is_none()
    }

    /// Tells the relay that no more batches will come.
    pub fn close(&mut self) {
        self.sender = None;
    }
}
