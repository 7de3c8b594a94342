//! Hands over the rows of a snapshot as events, and checks that they were all. Every database and every purpose has this loop.

use std::mem;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use tailpost_core::batch::LogBatch;
use tailpost_core::event::{Change, ChangeEvent, SelectedAs};
use tailpost_core::position::{
    BackfillPosition, BackfilledRow, Checkpoint, EventPosition, History, Position, RowIdentity, RowsBeforeGap,
    TableCursor,
};
use tailpost_core::report::{Failure, RecoveryAction, log_failure};
use tailpost_source::backfill_plan::BackfillPlan;
use tailpost_source::progress::preparation::note_work;
use tailpost_source::replay::rows::RowReplay;
use tailpost_source::{BatchSender, SourceError, TableError};
use tokio::time::{Instant, timeout};

use super::inserted::InsertedRows;
use super::lock_watch::run_unless_blocking_others;
use super::{empty_batch, position_from_backfill};
use crate::{Backfill, Rows, Snapshot, StreamBesideBackfill};

pub const BATCH_EVENTS: usize = 1024;
/// The time between two log lines about the progress.
pub const PROGRESS_INTERVAL: Duration = Duration::from_secs(30);

/// Hands over the rows after the backfill's position. Returns false if the source's stream ended first.
pub(crate) async fn send_remaining_rows(
    rows: &dyn Rows,
    plan: &BackfillPlan,
    backfill: &mut Backfill<'_>,
    stall_timeout: Duration,
) -> Result<bool, SourceError> {
    let Backfill {
        log,
        stream,
        position,
        history,
        ..
    } = backfill;
    if let Some(compared) = &mut history.compared
        && let Err(error) = rows.take_baselines(&plan.source, compared).await
    {
        log_failure!(
            warn,
            error = error,
            "cannot compare the outbox's rows with the log until the backfill has ended"
        );
    }
    // The log's position is saved before anything else, as at every first start.
    let mut start = Some(empty_batch(history.at(position_from_backfill(position))));
    // The stream's batches must wait meanwhile: they have the first rows that the backfill must leave out.
    let sending = log.batches.send_batch_if(&mut start, || !stream.has_ended());
    if timeout(stall_timeout, sending).await.is_err() {
        stream
            .await_while_discarding_batches(log.batches.send_batch(&mut start))
            .await;
        return Err(TableError::Stalled { stalled: stall_timeout }.into());
    }
    if start.is_some() {
        return Ok(false);
    }
    let snapshot = rows.take_snapshot(plan, backfill).await?;
    let is_sent = send_snapshot(snapshot, plan, backfill, stall_timeout).await?;
    if !is_sent || plan.replay_settings().is_some() {
        return Ok(is_sent);
    }
    let Backfill {
        log, stream, position, ..
    } = backfill;
    // The log's position is handed over only afterwards, so that it proves a complete backfill.
    let rows = position.rows;
    let total = position.total;
    let has_all = |saved: &Option<Checkpoint>| {
        saved
            .as_ref()
            .and_then(|saved| saved.backfill_position())
            .is_some_and(|saved| saved.rows >= rows)
    };
    if stream
        .await_while_discarding_batches(async { log.confirmed.wait_for(has_all).await.is_ok() })
        .await
        != Some(true)
    {
        return Ok(false);
    }
    let left_to_the_log = total.map(|total| total.saturating_sub(rows)).filter(|rest| *rest > 0);
    tracing::info!(rows, left_to_the_log, "{} complete", position.kind_name());
    Ok(true)
}

/// Returns false if the source's stream ended first.
pub(crate) async fn send_snapshot(
    mut snapshot: Box<dyn Snapshot + '_>,
    plan: &BackfillPlan,
    backfill: &mut Backfill<'_>,
    stall_timeout: Duration,
) -> Result<bool, SourceError> {
    let is_accepted = backfill.accepts_gap;
    let Backfill {
        log,
        stream,
        position,
        history,
        ..
    } = backfill;
    let Some(inserted) = collect_inserts_from_log(&mut *snapshot, stream, &position.log).await? else {
        return Ok(false);
    };
    let mut sender = RowSender::new(
        plan.replay_settings(),
        &mut log.batches,
        position,
        inserted,
        stall_timeout,
    );
    sender.history = history.clone();
    // The log has the DELETE of a captured row, so only an outbox's row is a loss.
    sender.may_lack_rows = is_accepted || snapshot.has_captured_tables() || plan.may_lose_rows_harmlessly();
    let sending = Box::pin(sender.send_tables_while_watching_locks(snapshot));
    Ok(stream
        .await_while_discarding_batches(sending)
        .await
        .transpose()?
        .is_some())
}

/// Reads the log from `start` to the snapshot's end. Returns `None` if the stream ended first.
pub(crate) async fn collect_inserts_from_log(
    snapshot: &mut dyn Snapshot,
    stream: &mut StreamBesideBackfill,
    start: &Position,
) -> Result<Option<InsertedRows>, SourceError> {
    let (identify, mut inserted, mut reached) = (snapshot.insert_identifier(), InsertedRows::new()?, start.clone());
    let mut note = |batch: LogBatch| {
        let mut identities = batch.events.iter().filter_map(|event| identify(&event.change));
        identities
            .try_for_each(|identity| inserted.add(identity))
            .map(|()| batch.end.position)
    };
    let mut listing = snapshot.list_rows();
    loop {
        let batch = tokio::select! {
            biased; // the log is read only while the listing waits
            listed = &mut listing => break listed?,
            batch = stream.next_batch() => batch,
        };
        let Some(batch) = batch else { return Ok(None) };
        reached = note(batch)?;
    }
    drop(listing);
    while snapshot.table_count() > 0 && !snapshot.log_end().is_reached_at(&reached).ok_or(TableError::OtherLog)? {
        let Some(batch) = stream.next_batch().await else {
            return Ok(None);
        };
        reached = note(batch)?;
        note_work();
    }
    Ok(Some(inserted))
}

/// One row of a snapshot.
pub struct SnapshotRow {
    pub identity: RowIdentity,
    /// The place after the row.
    pub cursor: TableCursor,
    /// The row's own time, if its event must have it.
    pub time_us: Option<i64>,
    pub selection: SelectedAs,
    pub change: Change,
}

pub struct RowSender<'a> {
    replay: Option<&'a RowReplay>,
    batches: &'a mut BatchSender,
    position: &'a mut BackfillPosition,
    history: History,
    inserted: InsertedRows,
    stall_timeout: Duration,
    reported: Instant,
    /// The rows of the next batch. The position does not count them yet.
    waiting: Vec<SnapshotRow>,
    waiting_bytes: usize,
    /// A batch stays here until it is handed over, also if the sending ends early.
    unsent: Option<LogBatch>,
    /// Whether rows that have vanished since an earlier snapshot counted them are no reason to halt.
    may_lack_rows: bool,
}

impl<'a> RowSender<'a> {
    pub fn new(
        replay: Option<&'a RowReplay>,
        batches: &'a mut BatchSender,
        position: &'a mut BackfillPosition,
        inserted: InsertedRows,
        stall_timeout: Duration,
    ) -> Self {
        Self {
            replay,
            batches,
            position,
            history: History::default(),
            inserted,
            stall_timeout,
            reported: Instant::now(),
            waiting: Vec::new(),
            waiting_bytes: 0,
            unsent: None,
            may_lack_rows: false,
        }
    }

    /// False for a row that the log brings afterwards.
    pub fn wants(&self, identity: RowIdentity) -> Result<bool, TableError> {
        Ok(self
            .position
            .refill
            .as_ref()
            .is_some_and(RowsBeforeGap::includes_rows_of_log)
            || !self.inserted.contains(identity)?
            || self.replay.is_some_and(|replay| replay.note_unpublished_row(identity)))
    }

    /// Adds a row that [`Self::wants`] has accepted to the next batch.
    pub async fn add(&mut self, row: SnapshotRow) -> Result<(), TableError> {
        self.waiting_bytes += row.change.byte_len();
        self.waiting.push(row);
        if self.waiting.len() < BATCH_EVENTS && self.waiting_bytes < self.batches.batch_bytes_during_backlog() {
            return Ok(());
        }
        self.flush().await
    }

    /// Hands over the rows so far. Call this before each wait for the server.
    pub async fn flush(&mut self) -> Result<(), TableError> {
        if !self.waiting.is_empty() {
            self.unsent = Some(self.build_batch());
            self.send_unless_stalled().await?;
        }
        if self.reported.elapsed() >= PROGRESS_INTERVAL {
            self.log_progress("continues");
        }
        Ok(())
    }

    pub(crate) async fn send_tables_while_watching_locks(
        mut self,
        mut snapshot: Box<dyn Snapshot + '_>,
    ) -> Result<(), SourceError> {
        let watch = snapshot.watch_locks().await?;
        let sent = run_unless_blocking_others(watch, Box::pin(self.send_tables(&mut *snapshot))).await;
        snapshot.close().await;
        // The last batch may carry a halt, so it waits without a limit. It also waits without a snapshot, which would keep the
        // server from removing old row versions.
        if self.unsent.is_some() {
            self.batches.send_batch(&mut self.unsent).await;
        }
        sent
    }

    pub(crate) async fn send_tables(&mut self, snapshot: &mut dyn Snapshot) -> Result<(), SourceError> {
        let counts = snapshot.count_rows().await?;
        if self.position.total.is_none() {
            let total = self.position.rows + counts.iter().sum::<u64>();
            (self.position.total, self.position.min) = (Some(total), Some(total.saturating_sub(self.inserted.count)));
            // The count is saved even if the target takes no row.
            self.unsent = Some(empty_batch(self.history.at(position_from_backfill(self.position))));
            self.send_unless_stalled().await?;
        }
        self.require_counted_rows(counts.iter().sum())?;
        self.log_progress("started");
        let first = self.position.rows;
        for (table, counted) in counts.into_iter().enumerate() {
            let read = match snapshot.read_table(table, self).await {
                // A migration may have changed the table. If the error remains, the next snapshot fails at once.
                Err(error) if error.recovery_action() == RecoveryAction::Halt && self.position.rows > first => {
                    return Err(TableError::Interrupted(Box::new(error)).into());
                }
                read => read?,
            };
            self.flush().await?;
            if read != counted {
                return Err(self.halt_for_unread_rows(counted.abs_diff(read)).into());
            }
        }
        // Rows that were inserted since the start can have hidden the missing ones.
        self.require_counted_rows(0)?;
        // This tells the sink that it need not wait to fill a batch.
        self.unsent = Some(empty_batch(self.history.at(position_from_backfill(self.position))));
        Ok(())
    }

    /// Compares the sent rows and the `remaining` ones with the count of the first snapshot.
    fn require_counted_rows(&mut self, remaining: u64) -> Result<(), TableError> {
        let present = self.position.rows + remaining;
        let Some(min) = self.position.min.filter(|min| *min > present && self.replay.is_none()) else {
            return Ok(());
        };
        self.position.min = Some(self.position.rows + remaining.saturating_sub(self.inserted.count));
        if !self.may_lack_rows {
            return Err(self.halt_for_unread_rows(min - present));
        }
        tracing::warn!(
            "the {} goes on without at least {} of the rows that it counted at its start: they were deleted or changed",
            self.position.kind_name(),
            min - present
        );
        Ok(())
    }

    /// Saves the number of missing rows, because a restart must not simply go on.
    fn halt_for_unread_rows(&mut self, rows: u64) -> TableError {
        self.position.unread = Some(rows);
        self.unsent = Some(empty_batch(self.history.at(position_from_backfill(self.position))));
        TableError::Unread { rows }
    }

    pub(crate) async fn send_unless_stalled(&mut self) -> Result<(), TableError> {
        let stalled = self.stall_timeout;
        timeout(stalled, self.batches.send_batch(&mut self.unsent))
            .await
            .map_err(|_| TableError::Stalled { stalled })
    }

    pub fn build_batch(&mut self) -> LogBatch {
        let now = Timestamp::now().as_microsecond();
        let database = self.position.log.database_kind();
        self.position.after = self.waiting.last().map(|row| row.cursor.clone());
        self.waiting_bytes = 0;
        let events = mem::take(&mut self.waiting).into_iter().map(|row| {
            self.position.rows += 1;
            ChangeEvent {
                position: EventPosition::Backfill(Arc::new(BackfilledRow {
                    identity: row.identity,
                    database,
                    number: self.position.rows,
                    cursor: Some(row.cursor),
                })),
                commit_time_us: row.time_us.unwrap_or(now),
                selection: row.selection,
                change: row.change,
                receipt: None,
                replicated_from: None,
            }
        });
        LogBatch {
            events: events.collect(),
            more_follows: true,
            ..empty_batch(self.history.at(position_from_backfill(self.position)))
        }
    }

    pub fn log_progress(&mut self, what: &str) {
        if self.replay.is_none() {
            tracing::info!(
                rows = self.position.rows,
                total = self.position.total,
                "{} {what}",
                self.position.kind_name()
            );
        }
        self.reported = Instant::now();
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::sync::Mutex;
    use tailpost_core::position::Position;

    use async_trait::async_trait;
    use tailpost_core::event::{ChangeOrigin, OversizedChange};
    use tailpost_core::position::{Lsn, PostgresPosition};
    use tailpost_source::LogEnd;
    use tokio::sync::mpsc;
    use tokio::time::sleep;

    use super::*;
    use crate::InsertIdentifier;

    const STALL_TIMEOUT: Duration = Duration::from_secs(60);

    /// One table whose rows each take 20 seconds to read.
    struct SlowRows {
        counted: u64,
        read: u64,
    }

    #[async_trait]
    impl Snapshot for SlowRows {
        fn log_end(&self) -> &LogEnd {
            &LogEnd::Wal {
                system: 1,
                timeline: 1,
                lsn: Lsn::ZERO,
            }
        }

        fn table_count(&self) -> usize {
            1
        }

        fn insert_identifier(&self) -> InsertIdentifier {
            Box::new(|_| None)
        }

        async fn count_rows(&mut self) -> Result<Vec<u64>, SourceError> {
            Ok(vec![self.counted])
        }

        async fn read_table(&mut self, _: usize, sender: &mut RowSender<'_>) -> Result<u64, SourceError> {
            for number in 0..self.read {
                sleep(Duration::from_secs(20)).await;
                let cursor = TableCursor {
                    table: "s.t".into(),
                    columns: ["id".to_owned()].into(),
                    values: vec![number.to_string()],
                    is_sealed: false,
                    tied: None,
                };
                let change = Change::Oversized(OversizedChange {
                    origin: ChangeOrigin::Table("s.t".to_owned()),
                    bytes: 2,
                    limit: 1,
                    outline: None,
                });
                let row = SnapshotRow {
                    identity: RowIdentity(number.into()),
                    cursor,
                    time_us: None,
                    selection: SelectedAs::Outbox,
                    change,
                };
                sender.add(row).await?;
                sender.flush().await?;
            }
            Ok(self.read)
        }
    }

    /// The relay has room for two batches, and takes the first one after `pause`. Also returns the end of each batch.
    async fn send(rows: SlowRows, pause: Duration) -> (Result<(), SourceError>, Vec<BackfillPosition>) {
        let (sender, mut receiver) = mpsc::channel::<LogBatch>(2);
        let sending = async {
            let mut batches = BatchSender::new(sender, None);
            let start = Position::Postgres(PostgresPosition::at_lsn(1, 1, Lsn::ZERO));
            let mut position = BackfillPosition::before_first_row(start);
            let sender = RowSender::new(None, &mut batches, &mut position, InsertedRows::new()?, STALL_TIMEOUT);
            sender.send_tables_while_watching_locks(Box::new(rows)).await
        };
        let taking = async {
            sleep(pause).await;
            let mut ends = Vec::new();
            while let Some(batch) = receiver.recv().await {
                ends.extend(batch.end.backfill_position().cloned());
            }
            ends
        };
        tokio::join!(sending, taking)
    }

    #[tokio::test(start_paused = true)]
    async fn the_count_is_handed_over_before_the_first_row() {
        let (sent, ends) = send(SlowRows { counted: 2, read: 2 }, Duration::ZERO).await;
        sent.unwrap();
        assert_eq!((ends[0].rows, ends[0].total), (0, Some(2)));
    }

    #[tokio::test(start_paused = true)]
    async fn the_mark_of_unread_rows_outlasts_a_stalled_sink() {
        let (sent, ends) = send(SlowRows { counted: 3, read: 1 }, STALL_TIMEOUT * 10).await;
        assert!(
            matches!(sent, Err(SourceError::Table(TableError::Unread { rows: 2 }))),
            "{sent:?}"
        );
        assert_eq!(ends.last().unwrap().unread, Some(2));
    }

    #[derive(Clone, Default)]
    struct Log(Arc<Mutex<Vec<u8>>>);

    impl Write for Log {
        fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
            self.0.lock().unwrap().write(bytes)
        }

        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_progress_is_logged_every_half_minute() {
        let log = Log::default();
        let writer = log.clone();
        // While there is only one subscriber, another test's thread can turn a log line off for all threads.
        let _second = tracing::Dispatch::new(tracing_subscriber::registry());
        let _logging =
            tracing::subscriber::set_default(tracing_subscriber::fmt().with_writer(move || writer.clone()).finish());
        send(SlowRows { counted: 5, read: 5 }, Duration::ZERO).await.0.unwrap();
        let text = String::from_utf8(log.0.lock().unwrap().clone()).unwrap();
        assert_eq!(text.matches("backfill continues").count(), 2, "{text}");
    }
}
