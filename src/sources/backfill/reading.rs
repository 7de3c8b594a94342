//! Takes a snapshot, and hands over its rows as events.

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use tokio::time::{Instant, timeout};

use super::chunks::{Chunks, SnapshotRow};
use super::diversion::{Diverted, DivertedStream};
use super::inserted::InsertedRows;
use super::plan::{ARBITRARY_ORDER, BackfillPlan, BackfillPurpose, PlannedTable};
use super::{empty_batch, position_of};
use crate::model::batch::LogBatch;
use crate::model::event::ChangeEvent;
use crate::model::position::{BackfillPosition, BackfilledRow, EventPosition};
use crate::sources::stored::{LogEnd, TableConnection, TableError};
use crate::sources::{BatchSender, SourceError};

const BATCH_EVENTS: usize = 1024;
/// The time between two log lines about the progress.
const REPORT: Duration = Duration::from_secs(30);

/// Hands over the rows after the diverted position. Returns false if the source's stream ended first.
pub(super) async fn rows(
    plan: &BackfillPlan,
    diverted: &mut Diverted,
    stall_timeout: Duration,
) -> Result<bool, SourceError> {
    let Diverted {
        log, stream, position, ..
    } = diverted;
    // The log's position is saved before anything else, as at every first start.
    let mut start = Some(empty_batch(position_of(position)));
    // The stream's batches must wait meanwhile: they have the first rows that the backfill must leave out.
    log.batches.hand_over_if(&mut start, || !stream.has_ended()).await;
    if start.is_some() {
        return Ok(false);
    }
    let mut snapshot = Snapshot::take(plan, position).await?;
    let Some(inserted) = snapshot.inserted_rows(stream, position).await? else {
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
    stream
        .beside(Box::pin(sender.send_all(snapshot)))
        .await
        .transpose()
        .map(|sent| sent.is_some())
}

/// An open snapshot, with the tables that remain to be read.
struct Snapshot {
    connection: TableConnection,
    tables: Vec<PlannedTable>,
    /// Every transaction in the snapshot is before this place.
    end: LogEnd,
}

impl Snapshot {
    async fn take(plan: &BackfillPlan, position: &BackfillPosition) -> Result<Self, SourceError> {
        let mut connection = TableConnection::connect(&plan.source).await?;
        let is_first = position.after.is_none() && matches!(plan.purpose, BackfillPurpose::Publish(_));
        connection.begin_snapshot(is_first.then_some(&position.log)).await?;
        let mut tables = plan.tables(connection.tables().await?)?;
        tables.retain(|planned| {
            position
                .after
                .as_ref()
                .is_none_or(|after| planned.table.name >= after.table)
        });
        let end = connection.log_end().await?;
        Ok(Self {
            connection,
            tables,
            end,
        })
    }

    /// Reads the log from the backfill's position to the snapshot's end. Returns `None` if the stream ended first.
    async fn inserted_rows(
        &mut self,
        stream: &mut DivertedStream,
        position: &BackfillPosition,
    ) -> Result<Option<InsertedRows>, TableError> {
        let mut inserted = InsertedRows::new()?;
        let tables: Vec<_> = self.tables.iter().map(|planned| &planned.table).collect();
        let mut is_reached = self.end.is_reached_at(&position.log);
        while !tables.is_empty() && !is_reached.ok_or(TableError::OtherLog)? {
            let Some(batch) = stream.next().await else {
                return Ok(None);
            };
            inserted.note(&batch, &tables)?;
            is_reached = self.end.is_reached_at(&batch.end);
        }
        Ok(Some(inserted))
    }

    /// Counts the remaining rows. Fails if a row has no place in the order, because a later chunk would miss it.
    async fn count(&mut self, position: &BackfillPosition) -> Result<u64, SourceError> {
        let mut total = 0;
        for planned in &self.tables {
            let table = &planned.table;
            let nulls = planned
                .order
                .iter()
                .map(|at| format!("{} IS NULL", table.columns[*at].quoted));
            let statement = format!(
                "SELECT count(*), count(CASE WHEN {} THEN 1 END) FROM {} WHERE {}",
                nulls.collect::<Vec<_>>().join(" OR "),
                table.quoted,
                planned.remaining(position.after.as_ref())?
            );
            let mut counts = Vec::new();
            let number = |cell: Option<bytes::Bytes>| str::from_utf8(&cell?).ok()?.parse::<u64>().ok();
            let mut take = |cells: Vec<_>| counts.extend(cells.into_iter().map(number));
            self.connection.each_row(&statement, &mut take).await?;
            self.connection.release(table).await?;
            match counts[..] {
                [Some(rows), Some(0)] => total += rows,
                [_, Some(rows)] => {
                    let (table, columns) = (table.name.to_string(), planned.order_names.join(", "));
                    return Err(TableError::NullInOrder { table, columns, rows }.into());
                }
                _ => return Err(table.unexpected("two counts").into()),
            }
        }
        Ok(total)
    }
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
    async fn send_all(mut self, mut snapshot: Snapshot) -> Result<(), SourceError> {
        let tables: Vec<_> = snapshot.tables.iter().map(|planned| &planned.table).collect();
        let mut watch = snapshot.connection.lock_watch(&tables).await?;
        let mut unsent = None;
        let sending = self.send_tables(&mut snapshot, &mut unsent);
        let sent = match &mut watch {
            None => sending.await,
            Some(watch) => tokio::select! {
                biased; // writers go first; a batch that was not handed over stays in `unsent`
                error = watch.until_in_the_way() => Err(error.into()),
                sent = sending => sent,
            },
        };
        snapshot.connection.close().await;
        if let Some(watch) = watch {
            watch.close().await;
        }
        // The last batch waits without a snapshot, which would keep the server from removing old row versions.
        if unsent.is_some() {
            self.batches.hand_over(&mut unsent).await;
        }
        sent
    }

    async fn send_tables(&mut self, snapshot: &mut Snapshot, unsent: &mut Option<LogBatch>) -> Result<(), SourceError> {
        if let BackfillPurpose::Publish(backfill) = &self.plan.purpose {
            if self.position.total.is_none() {
                self.position.total = Some(self.position.rows + snapshot.count(self.position).await?);
            }
            self.report("backfill started");
            let tables = snapshot.tables.iter().filter(|_| backfill.order_by.is_empty());
            for planned in tables.filter(|planned| planned.has_arbitrary_order()) {
                let table = &*planned.table.name;
                tracing::warn!(
                    table,
                    "rows are backfilled in the order of the primary key; {ARBITRARY_ORDER}"
                );
            }
        }
        let first = self.position.rows;
        for planned in &snapshot.tables {
            let max_row_bytes = self.plan.source.max_message_bytes();
            let mut chunks = Chunks::new(planned, self.position.after.clone(), max_row_bytes);
            loop {
                let rows = match chunks.next(&mut snapshot.connection).await {
                    Ok(rows) if rows.is_empty() => break,
                    Ok(rows) => rows,
                    // A migration may have changed the table. If the error remains, the next snapshot fails at once.
                    Err(error) if self.position.rows > first => {
                        return Err(TableError::Interrupted(Box::new(error)).into());
                    }
                    Err(error) => return Err(error),
                };
                self.send_chunk(planned, rows, unsent).await?;
            }
        }
        self.report("backfill complete");
        Ok(())
    }

    async fn send_chunk(
        &mut self,
        planned: &PlannedTable,
        rows: Vec<SnapshotRow>,
        unsent: &mut Option<LogBatch>,
    ) -> Result<(), TableError> {
        let mut rows = rows.into_iter();
        while rows.len() > 0 {
            *unsent = self.batch(planned, &mut rows)?;
            if unsent.is_some()
                && timeout(self.stall_timeout, self.batches.hand_over(unsent))
                    .await
                    .is_err()
            {
                let stalled = self.stall_timeout;
                return Err(TableError::Stalled { stalled });
            }
        }
        if self.reported.elapsed() >= REPORT {
            self.report("backfill continues");
        }
        Ok(())
    }

    /// Makes a batch of the next rows, without those that the log has. `None` if no row remains.
    fn batch(
        &mut self,
        planned: &PlannedTable,
        rows: &mut impl Iterator<Item = SnapshotRow>,
    ) -> Result<Option<LogBatch>, TableError> {
        let (mut events, mut bytes) = (Vec::new(), 0);
        let (now, database) = (Timestamp::now().as_microsecond(), self.position.log.database());
        while events.len() < BATCH_EVENTS && bytes < self.batches.backlog_bytes() {
            let Some(row) = rows.next() else { break };
            if self.inserted.has(row.identity)? {
                continue;
            }
            bytes += row.change.byte_len();
            self.position.rows += 1;
            events.push(ChangeEvent {
                position: EventPosition::Backfill(Arc::new(BackfilledRow {
                    identity: row.identity,
                    database,
                    number: self.position.rows,
                    cursor: Some(row.cursor),
                })),
                commit_time_us: now,
                selection: planned.table.selection,
                change: row.change,
                receipt: None,
                replicated_from: None,
            });
        }
        let Some(EventPosition::Backfill(last)) = events.last().map(|event| &event.position) else {
            return Ok(None);
        };
        self.position.after.clone_from(&last.cursor);
        Ok(Some(LogBatch {
            events,
            more_follows: true,
            ..empty_batch(position_of(self.position))
        }))
    }

    fn report(&mut self, what: &str) {
        if matches!(self.plan.purpose, BackfillPurpose::Publish(_)) {
            tracing::info!(rows = self.position.rows, total = self.position.total, "{what}");
        }
        self.reported = Instant::now();
    }
}
