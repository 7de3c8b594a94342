//! Hands over the rows of a snapshot as events, and checks that they were all.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use tailpost_base::model::batch::LogBatch;
use tailpost_base::model::event::ChangeEvent;
use tailpost_base::model::position::{BackfillPosition, BackfilledRow, EventPosition, Position};
use tokio::time::{Instant, timeout};

use super::inserted::InsertedRows;
use super::log_redirect::BackfillChannels;
use super::plan::{BackfillPlan, TableToBackfill};
use super::{empty_batch, position_from_backfill};
use crate::mongodb::backfill::send_remaining_documents;
use crate::sql::backfill::chunks::{ChunkReader, SnapshotRow};
use crate::sql::backfill::keys::KeyPageReader;
use crate::sql::backfill::snapshot::BackfillSnapshot;
use crate::sql::{TableConnection, TableError};
use crate::{BatchSender, RecoveryAction, SourceError};

const BATCH_EVENTS: usize = 1024;
/// The time between two log lines about the progress.
const REPORT: Duration = Duration::from_secs(30);

/// Hands over the rows after the diverted position. Returns false if the source's stream ended first.
pub(crate) async fn send_remaining_rows(
    plan: &BackfillPlan,
    diverted: &mut BackfillChannels,
    stall_timeout: Duration,
) -> Result<bool, SourceError> {
    let BackfillChannels {
        log, stream, position, ..
    } = diverted;
    // The log's position is saved before anything else, as at every first start.
    let mut start = Some(empty_batch(position_from_backfill(position)));
    // The stream's batches must wait meanwhile: they have the first rows that the backfill must leave out.
    log.batches.send_batch_if(&mut start, || !stream.has_ended()).await;
    if start.is_some() {
        return Ok(false);
    }
    let is_sent = match plan.source.as_mongodb() {
        Some(config) => Box::pin(send_remaining_documents(plan, config, diverted, stall_timeout)).await?,
        None => send_rows_of_snapshot(plan, diverted, stall_timeout).await?,
    };
    if !is_sent || plan.replay_settings().is_some() {
        return Ok(is_sent);
    }
    let BackfillChannels {
        log, stream, position, ..
    } = diverted;
    // The log's position is handed over only afterwards, so that it proves a complete backfill.
    let rows = position.rows;
    let total = position.total;
    let has_all = |saved: &Option<Position>| {
        saved
            .as_ref()
            .and_then(Position::backfill_position)
            .is_some_and(|saved| saved.rows >= rows)
    };
    if stream
        .await_while_discarding_batches(async { log.confirmed.wait_for(has_all).await.is_ok() })
        .await
        != Some(true)
    {
        return Ok(false);
    }
    match position.least.unwrap_or(0).saturating_sub(rows) {
        0 => {
            let left_to_the_log = total.map(|total| total.saturating_sub(rows)).filter(|rest| *rest > 0);
            tracing::info!(rows, left_to_the_log, "{} complete", position.kind_name());
        }
        missing => tracing::warn!(
            rows,
            total,
            "the {} has ended without at least {missing} of the rows that it counted at its start: they were \
             deleted, changed or moved before a later snapshot reached them, and their events are not published",
            position.kind_name()
        ),
    }
    Ok(true)
}

/// Returns false if the source's stream ended first.
async fn send_rows_of_snapshot(
    plan: &BackfillPlan,
    diverted: &mut BackfillChannels,
    stall_timeout: Duration,
) -> Result<bool, SourceError> {
    let mut snapshot = Box::pin(BackfillSnapshot::take(plan, diverted)).await?;
    let BackfillChannels {
        log, stream, position, ..
    } = diverted;
    let Some(inserted) = snapshot.collect_inserts_from_log(stream, position).await? else {
        return Ok(false);
    };
    let sender = RowSender {
        plan,
        batches: &mut log.batches,
        position,
        inserted,
        stall_timeout,
        reported: Instant::now(),
    };
    let sending = Box::pin(sender.send_tables_while_watching_locks(snapshot));
    Ok(stream
        .await_while_discarding_batches(sending)
        .await
        .transpose()?
        .is_some())
}

struct RowSender<'a> {
    plan: &'a BackfillPlan,
    batches: &'a mut BatchSender,
    position: &'a mut BackfillPosition,
    inserted: InsertedRows,
    stall_timeout: Duration,
    reported: Instant,
}

impl RowSender<'_> {
    async fn send_tables_while_watching_locks(mut self, mut snapshot: BackfillSnapshot) -> Result<(), SourceError> {
        let tables: Vec<_> = snapshot.tables.iter().map(|planned| &planned.table).collect();
        let watch = snapshot.connection.open_snapshot_lock_watch(&tables).await?;
        // If the watch ends the sending, a batch that was not handed over stays here.
        let mut unsent = None;
        let sending = Box::pin(self.send_rows_of_all_tables(&mut snapshot, &mut unsent));
        let sent = watch.run_unless_blocking_others(sending).await;
        snapshot.connection.close().await;
        // The last batch waits without a snapshot, which would keep the server from removing old row versions.
        if unsent.is_some() {
            self.batches.send_batch(&mut unsent).await;
        }
        sent
    }

    async fn send_rows_of_all_tables(
        &mut self,
        snapshot: &mut BackfillSnapshot,
        unsent: &mut Option<LogBatch>,
    ) -> Result<(), SourceError> {
        let counts = snapshot.count_remaining_rows().await?;
        if self.position.total.is_none() {
            let total = self.position.rows + counts.iter().sum::<u64>();
            (self.position.total, self.position.least) = (Some(total), Some(total.saturating_sub(self.inserted.count)));
            // The count is saved even if the target takes no row.
            *unsent = Some(empty_batch(position_from_backfill(self.position)));
            self.send_batch(unsent).await?;
        }
        self.log_progress("started");
        let first = self.position.rows;
        for (planned, counted) in snapshot.tables.iter().zip(counts) {
            let read = match self.send_table_rows(&mut snapshot.connection, planned, unsent).await {
                // A migration may have changed the table. If the error remains, the next snapshot fails at once.
                Err(error) if error.recovery_action() == RecoveryAction::Halt && self.position.rows > first => {
                    return Err(TableError::Interrupted(Box::new(error)).into());
                }
                read => read?,
            };
            if read != counted {
                // The cursor has passed the missing rows, so a restart must not simply go on.
                let rows = counted.abs_diff(read);
                self.position.unread = Some(rows);
                *unsent = Some(empty_batch(position_from_backfill(self.position)));
                return Err(TableError::Unread { rows }.into());
            }
        }
        // This tells the sink that it need not wait to fill a batch.
        *unsent = Some(empty_batch(position_from_backfill(self.position)));
        Ok(())
    }

    /// Sends the table's rows, without those that the log has. Returns the number of rows that were read.
    async fn send_table_rows(
        &mut self,
        connection: &mut TableConnection,
        planned: &TableToBackfill,
        unsent: &mut Option<LogBatch>,
    ) -> Result<u64, SourceError> {
        let mut pages = KeyPageReader::new(planned);
        let mut chunks = ChunkReader::new(planned, self.plan.source.max_message_bytes());
        while let Some(page) = pages.fetch_next_page(connection).await? {
            let mut keys = VecDeque::new();
            for key in page {
                let replay = self.plan.replay_settings();
                if !self.inserted.contains(key.identity)?
                    || replay.is_some_and(|replay| replay.note_unpublished_row(key.identity))
                {
                    keys.push_back(key);
                }
            }
            while !keys.is_empty() {
                let mut rows = chunks.fetch_next_chunk(connection, &mut keys).await?.into_iter();
                while rows.len() > 0 {
                    *unsent = Some(self.build_batch(planned, &mut rows));
                    self.send_batch(unsent).await?;
                }
                if self.reported.elapsed() >= REPORT {
                    self.log_progress("continues");
                }
            }
        }
        Ok(pages.count)
    }

    async fn send_batch(&mut self, unsent: &mut Option<LogBatch>) -> Result<(), TableError> {
        let stalled = self.stall_timeout;
        timeout(stalled, self.batches.send_batch(unsent))
            .await
            .map_err(|_| TableError::Stalled { stalled })
    }

    /// Makes a batch of the next rows.
    fn build_batch(&mut self, planned: &TableToBackfill, rows: &mut impl Iterator<Item = SnapshotRow>) -> LogBatch {
        let mut events = Vec::new();
        let mut bytes = 0;
        let now = Timestamp::now().as_microsecond();
        let database = self.position.log.database_kind();
        while events.len() < BATCH_EVENTS && bytes < self.batches.batch_bytes_during_backlog() {
            let Some(row) = rows.next() else { break };
            bytes += row.change.byte_len();
            self.position.rows += 1;
            events.push(ChangeEvent {
                position: EventPosition::Backfill(Arc::new(BackfilledRow {
                    identity: row.key.identity,
                    database,
                    number: self.position.rows,
                    cursor: Some(row.key.cursor),
                })),
                commit_time_us: row.time_us.unwrap_or(now),
                selection: planned.table.selection,
                change: row.change,
                receipt: None,
                replicated_from: None,
            });
        }
        if let Some(EventPosition::Backfill(last)) = events.last().map(|event| &event.position) {
            self.position.after.clone_from(&last.cursor);
        }
        LogBatch {
            events,
            more_follows: true,
            ..empty_batch(position_from_backfill(self.position))
        }
    }

    fn log_progress(&mut self, what: &str) {
        if self.plan.replay_settings().is_none() {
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
