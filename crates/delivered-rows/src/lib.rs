//! Marks and deletes the delivered rows of the outbox tables.
//!
//! A row can get into a table without coming through the log, so neither its age nor the checkpoint proves that it was
//! delivered. Each row in the stream gets a receipt, the sinks sign it, and a signed receipt becomes a stored note. The
//! rows of those notes are marked and deleted. The cleanup only counts the others.
//!
//! Begin with [`RowMarker`] and [`OutboxCleaner`], which run beside the pipeline. [`ManualCleanup`] serves `tailpost
//! cleanup`.

mod delete_unpublished;
mod kept;
mod marks;
mod paced_write;
mod partitions;
mod preflight;
mod replayed_rows;
mod round;
mod table;
mod unnoted_rows;

use std::any::Any;
use std::collections::{HashMap, HashSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

pub use delete_unpublished::prepare_delete_unpublished;
use futures_util::future::BoxFuture;
use jiff::Timestamp;
pub use kept::{KeptRowSet, ManualCleanup};
pub use marks::{MarksContext, ReplayMarksError, RowMarker, check_marks};
pub use preflight::check_cleanup;
pub use replayed_rows::{ReplayedRowsError, ReplayedRowsFile, ReplayedSink, UnsentRowCounts};
use table::StoredOutbox;
use tailpost_config::{CleanupConfig, Pipeline, SourceConfig};
use tailpost_core::receipt::SchemaRef;
use tailpost_core::report::error_text::one_line_excerpt;
use tailpost_core::report::{Diagnosis, Failure, diagnosis, log_failure};
use tailpost_facts::{Counter, Fact, PipelineHandles, RequiredAccess};
use tailpost_schema_registry::SchemaIdConfirmer;
use tailpost_source::{SourceError, TableError};
use tailpost_stores::delivered::{DeliveryNote, DeliveryNotes, NoteId};
use tailpost_table_access::{SqlDatabase, TableConnection};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

const MIN_PAUSE: Duration = Duration::from_secs(1);
const MAX_PAUSE: Duration = Duration::from_secs(60);
/// The bounds of the rate of deletes, unless the pipeline file names one.
const MIN_ROWS_PER_SECOND: u32 = 5_000;
const MAX_ROWS_PER_SECOND: u32 = 20_000;
/// The most rows of dead letters that wait to be listed for the other sinks.
const MAX_PARTLY_DELIVERED: usize = 65_536;
const CHECKPOINT_POLL: Duration = Duration::from_millis(100);
/// After a scan, the next one waits this many times as long as the scan took, but at most `MAX_REST`.
const REST_FACTOR: u32 = 50;
const MAX_REST: Duration = Duration::from_secs(3600);
/// The time between two warnings about the same failure.
const WARNING_INTERVAL: Duration = Duration::from_secs(600);

/// The things that every part of one pipeline's cleanup needs.
#[derive(Clone)]
pub struct CleanupContext {
    source: SourceConfig,
    database: Arc<dyn SqlDatabase>,
    cleanup: CleanupConfig,
    rows_per_second: u32,
    progress_timeout: Duration,
    notes: Arc<DeliveryNotes>,
    schema_ids: SchemaIdConfirmer,
    pub replayed: ReplayedRowsFile,
    handles: Arc<PipelineHandles>,
}

/// Opens the notes of a pipeline that marks or deletes rows. Also returns the endless task that stores them.
pub fn open_delivery_notes(
    pipeline: &Pipeline,
    state_dir: &Path,
    handles: &Arc<PipelineHandles>,
) -> (Arc<DeliveryNotes>, BoxFuture<'static, ()>) {
    let (partly_delivered, rows) = mpsc::channel(MAX_PARTLY_DELIVERED);
    let (notes, keeping) = DeliveryNotes::new(pipeline, state_dir, handles, partly_delivered);
    let listing = ReplayedRowsFile::new(state_dir, pipeline).list_partly_delivered_rows(rows);
    let keeping = async {
        tokio::join!(keeping, listing);
    };
    (notes, Box::pin(keeping))
}

impl CleanupContext {
    /// `None` if the pipeline has no cleanup.
    pub fn new(
        database: Arc<dyn SqlDatabase>,
        pipeline: &Pipeline,
        state_dir: &Path,
        handles: &Arc<PipelineHandles>,
        notes: &Arc<DeliveryNotes>,
    ) -> Option<Self> {
        let cleanup = pipeline.cleanup.clone()?;
        Some(Self {
            source: pipeline.source.clone(),
            database,
            rows_per_second: cleanup.rows_per_second.unwrap_or(MIN_ROWS_PER_SECOND),
            progress_timeout: pipeline.delivery.progress_timeout,
            cleanup,
            notes: Arc::clone(notes),
            schema_ids: SchemaIdConfirmer::new(pipeline),
            replayed: ReplayedRowsFile::new(state_dir, pipeline),
            handles: Arc::clone(handles),
        })
    }

    /// Reads a note. A row whose record has a lost schema id does not count as delivered, so it is left out.
    async fn read_delivered_rows_with_valid_schemas(&mut self, id: NoteId) -> Result<DeliveryNote, TableError> {
        let mut note = self.notes.read(id).await.map_err(TableError::Notes)?;
        if self.cleanup.delete_skipped {
            note.count_filtered_rows_as_delivered();
        }
        let mut lost = HashSet::new();
        for bytes in note.distinct_schema_refs() {
            if !self.are_schemas_still_registered(bytes).await? {
                lost.insert(bytes);
            }
        }
        Ok(if lost.is_empty() {
            note
        } else {
            note.without_rows_of_schemas(&lost)
        })
    }

    pub fn confirm_schemas_of_replays<'a>(
        &'a mut self,
        sinks: &'a mut [ReplayedSink],
    ) -> BoxFuture<'a, Result<(), SourceError>> {
        Box::pin(async move {
            for sink in sinks {
                sink.are_schemas_confirmed = self.are_schemas_still_registered(&sink.schemas.0).await?;
            }
            Ok(())
        })
    }

    /// False also if the stored schema references are damaged.
    async fn are_schemas_still_registered(&mut self, stored_schema_refs: &[u8]) -> Result<bool, TableError> {
        let schema_refs = SchemaRef::parse_all(stored_schema_refs);
        let mut are_registered = schema_refs.is_some();
        // Ask for all of them, so that each lost id is reported.
        for schema_ref in schema_refs.into_iter().flatten() {
            let subject = one_line_excerpt(schema_ref.subject.as_bytes());
            are_registered &= Box::pin(self.schema_ids.is_still_registered(schema_ref, &self.handles))
                .await
                .map_err(|error| TableError::SchemaIds {
                    subject,
                    reason: error.diagnosis(),
                    is_registry_unavailable: error.is_transient(),
                })?;
        }
        Ok(are_registered)
    }

    fn max_rows_per_statement(&self) -> usize {
        self.cleanup.batch_size.min(self.rows_per_second) as usize
    }

    /// Whether the notes take three quarters of their space.
    fn is_delivered_row_store_nearly_full(&self) -> bool {
        self.notes.stored_bytes() >= self.cleanup.max_notes_bytes / 4 * 3
    }
}

/// The cleanup of a running pipeline.
pub struct OutboxCleaner {
    context: CleanupContext,
    /// The pipeline's file and state directory, for the commands in a remedy.
    arguments: String,
    /// The time between two rounds.
    pause: Duration,
    /// The notes that need no look before a certain time.
    postponed: HashMap<NoteId, Instant>,
    /// The tables that lose whole partitions. The value says whether a partition is detached, and not dropped yet.
    by_partition: HashMap<Arc<str>, bool>,
    /// The pipeline's number of events at the start of the last round.
    received: (u64, Instant),
    /// For each table, the number of consecutive batches whose DELETE had no effect.
    without_effect: HashMap<Arc<str>, u32>,
    /// For each old partition, the transactions of unknown age that were open when it was first found.
    awaited: HashMap<String, Vec<String>>,
    next_count: Instant,
    next_partitions: Instant,
    /// The time that the present scan has waited for the checkpoint or a lock, which costs the database nothing.
    waited: Duration,
    /// The tables that this round leaves out, because it has met their lock.
    locked: HashSet<Arc<str>>,
    /// The first failure of this round.
    failure: Option<Diagnosis>,
    /// A failure of this round that is a refused login or right.
    denial: Option<Diagnosis>,
    warned: Option<(Diagnosis, Instant)>,
    /// Whether the last count has found rows that the cleanup keeps.
    has_kept_rows: bool,
}

fn timestamp_ago(age: Duration) -> Timestamp {
    Timestamp::now().saturating_sub(age).unwrap_or(Timestamp::UNIX_EPOCH)
}

/// The index of the table whose rows the log has under this name.
fn table_index(tables: &[StoredOutbox], name: &str) -> Option<usize> {
    tables
        .iter()
        .position(|cleaned| cleaned.table.matches_name_in_log(name))
}

impl OutboxCleaner {
    pub fn new(context: CleanupContext, arguments: String) -> Self {
        Self {
            pause: (context.cleanup.after / 10).clamp(MIN_PAUSE, MAX_PAUSE),
            context,
            arguments,
            postponed: HashMap::new(),
            by_partition: HashMap::new(),
            received: (0, Instant::now()),
            without_effect: HashMap::new(),
            awaited: HashMap::new(),
            next_count: Instant::now(),
            next_partitions: Instant::now(),
            waited: Duration::ZERO,
            locked: HashSet::new(),
            failure: None,
            denial: None,
            warned: None,
            has_kept_rows: false,
        }
    }

    /// Cleans up from time to time, while the pipeline delivers. A failure never affects the delivery. Never returns.
    pub fn run(mut self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            loop {
                if let Some(reason) = self.context.handles.reason_to_keep_delivered_rows() {
                    self.failure = Some(reason);
                    self.report_failure();
                    sleep(self.pause).await;
                    continue;
                }
                if self.context.handles.position_for_cleanup().is_none() {
                    if self.context.handles.lifecycle.is_standby() {
                        self.has_kept_rows = false;
                        self.context.handles.reporter.report(Fact::KeptRows(None));
                    }
                    sleep(MIN_PAUSE).await;
                    continue;
                }
                self.adjust_delete_rate();
                let has_more = Box::pin(self.run_cleanup_pass())
                    .await
                    .inspect_err(|error| self.remember_failure(error));
                self.report_failure();
                if !matches!(has_more, Ok(true)) {
                    sleep(self.pause).await;
                }
            }
        })
    }

    /// Deletes twice as fast as events come, because a round also reads and waits.
    fn adjust_delete_rate(&mut self) {
        let received = self.context.handles.leading().counts.totals().received;
        let (before, since) = std::mem::replace(&mut self.received, (received, Instant::now()));
        let rate = 2.0 * received.saturating_sub(before) as f64 / since.elapsed().as_secs_f64();
        let rate = (rate as u32).clamp(MIN_ROWS_PER_SECOND, MAX_ROWS_PER_SECOND);
        self.context.rows_per_second = self.context.cleanup.rows_per_second.unwrap_or(rate);
    }

    /// Returns true if more notes are due.
    async fn run_cleanup_pass(&mut self) -> Result<bool, SourceError> {
        self.context.schema_ids.clear_cached_answers();
        self.locked.clear();
        let now = Instant::now();
        let cleanup = &self.context.cleanup;
        let old_us = if cleanup.after.is_zero() {
            i64::MAX
        } else {
            timestamp_ago(cleanup.after).as_microsecond()
        };
        self.postponed.retain(|_, until| *until > now);
        let mut due = self
            .context
            .notes
            .flush_and_list_ids()
            .await
            .map_err(TableError::Notes)?;
        due.retain(|id| id.earliest_row_time_us() <= old_us && !self.postponed.contains_key(id));
        if due.is_empty() && now < self.next_count && !cleanup.drop_partitions {
            return Ok(false);
        }
        let mut connection = self.context.database.connect_to_tables().await?;
        let has_more = self.clean_tables(&mut connection, due).await;
        connection.close().await;
        has_more
    }

    async fn clean_tables(&mut self, connection: &mut TableConnection, due: Vec<NoteId>) -> Result<bool, SourceError> {
        let tables = StoredOutbox::load_all(connection, &self.context.source, &self.context.cleanup).await?;
        let tables: Vec<_> = tables
            .into_iter()
            .flat_map(|table| table.inspect_err(|error| self.remember_failure(error)))
            .collect();
        if self.context.cleanup.drop_partitions && self.next_partitions <= Instant::now() {
            let begun = self.start_scan_timer();
            for table in &tables {
                if let Err(error) = self.drop_old_delivered_partitions(connection, table).await {
                    self.remember_failure(&error);
                }
            }
            self.next_partitions = self.next_scan_at(begun);
        }
        let has_more = self.delete_due_rows(connection, &tables, due).await?;
        if self.next_count <= Instant::now() {
            let begun = self.start_scan_timer();
            let counted = self.count_and_report_old_undelivered_rows(connection, &tables).await;
            self.next_count = self.next_scan_at(begun).max(Instant::now() + 5 * self.pause);
            counted?;
        }
        Ok(has_more)
    }

    fn start_scan_timer(&mut self) -> Instant {
        self.waited = Duration::ZERO;
        Instant::now()
    }

    /// The time for the next scan. A quarter of a second is free, so that a small table needs no rest.
    fn next_scan_at(&self, begun: Instant) -> Instant {
        let worked = begun.elapsed().saturating_sub(self.waited + Duration::from_millis(250));
        Instant::now() + (worked * REST_FACTOR).min(MAX_REST)
    }

    /// Waits until the checkpoint has passed the present end of the log. Returns false if rows may no longer be
    /// deleted, if the checkpoint stands still, or if the pipeline reads another log.
    async fn wait_for_checkpoint_at_log_end(&mut self, connection: &mut TableConnection) -> Result<bool, SourceError> {
        let end = connection.query_log_end().await?;
        let begun = Instant::now();
        let mut last_move = (None, begun);
        loop {
            let position = self.context.handles.position_for_cleanup();
            if position != last_move.0 {
                last_move = (position.clone(), Instant::now());
            }
            let position = position.filter(|_| last_move.1.elapsed() < self.context.progress_timeout);
            match position.and_then(|position| end.is_reached_at(&position)) {
                Some(false) => sleep(CHECKPOINT_POLL).await,
                found => {
                    self.waited += begun.elapsed();
                    return Ok(found.is_some());
                }
            }
        }
    }

    /// Remembers a failure. The round goes on with the other tables. Somebody's lock is no failure, because it passes.
    fn remember_failure(&mut self, error: &(impl Failure + Any)) {
        let fault = (error as &dyn Any).downcast_ref().map(SourceError::fault);
        if fault.is_some_and(|fault| fault.is_lock_timeout) {
            return;
        }
        if fault.is_some_and(|fault| fault.is_access_denied) {
            self.denial = Some(diagnosis!("the cleanup fails: {error}"));
        }
        self.failure.get_or_insert_with(|| error.diagnosis());
    }

    fn report_failure(&mut self) {
        self.context
            .handles
            .access
            .set_denial(RequiredAccess::Cleanup, self.denial.take());
        let Some(error) = self.failure.take() else { return };
        self.context.handles.reporter.count(Counter::CleanupFailures, 1);
        if self
            .warned
            .as_ref()
            .is_none_or(|(last, at)| *last != error || at.elapsed() >= WARNING_INTERVAL)
        {
            log_failure!(
                warn,
                error = error,
                "the cleanup failed and is tried again; events are not affected"
            );
            self.warned = Some((error, Instant::now()));
        }
    }
}
