//! Deletes delivered rows from the outbox tables.
//!
//! No clock and no counter proves that a row was delivered: a transaction can commit long after it wrote its row. So each
//! round first reads the keys of old rows, then the end of the log, and deletes these keys only when the saved position
//! has passed that end.

mod preflight;

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use tokio::time::{Instant, sleep, sleep_until};

use super::SourceError;
use super::stored::{Cells, LogEnd, StoredTable, TableConnection, TableError, TimeRange, all_of};
use crate::config::{Cleanup, SourceConfig};
use crate::model::error_text::error_chain;
use crate::model::event::Selection;
use crate::model::position::Position;
use crate::model::status::PipelineStatus;

pub(crate) use preflight::findings;

const SHORTEST_PAUSE: Duration = Duration::from_secs(1);
const LONGEST_PAUSE: Duration = Duration::from_secs(60);
const CHECKPOINT_POLL: Duration = Duration::from_millis(200);
/// A round has the keys for about this many seconds of deleting, because each round waits for a checkpoint.
const ROUND_SECONDS: u32 = 10;
const MOST_KEYS: u32 = 100_000;
const NAME_THE_TIME: &str = "name the column with a row's time in `cleanup.column`, or set `cleanup.after: 0s`";

/// The clean-up of one pipeline.
pub(crate) struct Cleaner {
    pub(crate) source: SourceConfig,
    pub(crate) cleanup: Cleanup,
    pub(crate) status: Arc<PipelineStatus>,
}

/// An outbox table, and how to find its old rows.
struct CleanedTable {
    table: StoredTable,
    /// `None` if every delivered row is old enough.
    time_column: Option<usize>,
}

impl CleanedTable {
    async fn all(
        connection: &mut TableConnection,
        source: &SourceConfig,
        cleanup: &Cleanup,
    ) -> Result<Vec<Self>, SourceError> {
        connection.demand_primary()?;
        let tables = connection.tables().await?.into_iter();
        let tables = tables
            .filter(|table| table.selection == Selection::Outbox)
            .map(|table| {
                table.demand_fit()?;
                let own = source.outbox_fields().of_table(&table.table).time_column;
                let needs_time = !cleanup.after.is_zero() || cleanup.drop_partitions;
                let time_column =
                    needs_time.then(|| table.time_column(cleanup.column.as_deref().unwrap_or(own), NAME_THE_TIME));
                Ok::<_, TableError>(Self {
                    time_column: time_column.transpose()?,
                    table,
                })
            });
        Ok(tables.collect::<Result<_, _>>()?)
    }

    /// The SQL condition for the rows that are old enough, and that the log has.
    fn condition(&self, old: TimeRange) -> String {
        let is_old = self.time_column.map(|column| self.table.time_condition(column, old));
        all_of([is_old, self.table.published.clone()])
    }
}

fn older_than(age: Duration) -> TimeRange {
    TimeRange {
        since: None,
        until: Timestamp::now().saturating_sub(age).unwrap_or(Timestamp::UNIX_EPOCH),
    }
}

impl Cleaner {
    /// Cleans up from time to time, while the pipeline is ready. A failure never affects the delivery. Never returns.
    pub(crate) async fn run(self) {
        let pause = (self.cleanup.after / 10).clamp(SHORTEST_PAUSE, LONGEST_PAUSE);
        let mut last_failure = None;
        loop {
            sleep(pause).await;
            if self.saved().is_none_or(|saved| matches!(saved, Position::Backfill(_))) {
                continue;
            }
            let failure = Box::pin(self.clean_all()).await.err().map(|error| error_chain(&error));
            if let Some(error) = &failure {
                self.status.count(|totals| totals.cleanup_failures += 1);
                if last_failure != failure {
                    tracing::warn!(error, "the clean-up failed and is tried again; events are not affected");
                }
            }
            last_failure = failure;
        }
    }

    /// The checkpoint; `None` unless the pipeline is ready. While a table's rows cannot reach the pipeline, its position
    /// passes them undelivered.
    fn saved(&self) -> Option<Position> {
        let status = self.status.snapshot();
        status.saved.filter(|_| status.ready.is_ok())
    }

    /// Waits until the checkpoint has passed `end`. Returns false if the pipeline is no longer ready, or reads another log.
    async fn is_delivered(&self, end: &LogEnd) -> bool {
        loop {
            match self.saved().and_then(|saved| end.is_reached_at(&saved)) {
                Some(false) => sleep(CHECKPOINT_POLL).await,
                found => return found.is_some(),
            }
        }
    }

    async fn clean_all(&self) -> Result<(), SourceError> {
        let mut connection = TableConnection::connect(&self.source).await?;
        let cleaned = self.clean_tables(&mut connection).await;
        connection.close().await;
        cleaned
    }

    /// Gives the tables their rounds in turn, until none has more old rows.
    async fn clean_tables(&self, connection: &mut TableConnection) -> Result<(), SourceError> {
        let mut has_more = true;
        while std::mem::take(&mut has_more) {
            let tables = CleanedTable::all(connection, &self.source, &self.cleanup).await?;
            if !connection.is_all_logged().await? {
                break;
            }
            for table in &tables {
                if !self.drop_partitions(connection, table).await? {
                    has_more |= self.delete_round(connection, table).await?;
                }
            }
        }
        Ok(())
    }

    /// Deletes some old rows. Returns true if there may be more.
    async fn delete_round(
        &self,
        connection: &mut TableConnection,
        cleaned: &CleanedTable,
    ) -> Result<bool, SourceError> {
        let Cleanup {
            batch_size,
            rows_per_second,
            ..
        } = self.cleanup;
        let limit = rows_per_second.saturating_mul(ROUND_SECONDS).min(MOST_KEYS);
        let (table, condition) = (&cleaned.table, cleaned.condition(older_than(self.cleanup.after)));
        let keys = keys(connection, table, &condition, limit).await?;
        if keys.is_empty() || !self.is_delivered(&connection.log_end().await?).await {
            return Ok(false);
        }
        let mut deleted = 0;
        for batch in keys.chunks(batch_size.min(rows_per_second) as usize) {
            let next = Instant::now() + Duration::from_secs_f64(batch.len() as f64 / f64::from(rows_per_second));
            let statement = format!(
                "DELETE FROM {} WHERE {} AND {condition}",
                table.quoted,
                table.among(batch)
            );
            let count = connection.delete(&statement).await?.unwrap_or(0);
            self.status.count(|totals| totals.cleaned_rows += count);
            deleted += count;
            sleep_until(next).await;
        }
        tracing::debug!(table = &*table.name, deleted, "delivered rows deleted");
        Ok(deleted > 0 && keys.len() >= limit as usize)
    }

    /// Drops the old partitions. Returns false if the table's rows must be deleted instead.
    async fn drop_partitions(&self, connection: &TableConnection, cleaned: &CleanedTable) -> Result<bool, SourceError> {
        let (TableConnection::Postgres(connection), Some(time_column), true) =
            (connection, cleaned.time_column, self.cleanup.drop_partitions)
        else {
            return Ok(false);
        };
        let (table, old) = (&cleaned.table, older_than(self.cleanup.after));
        let Some(partitions) = connection.old_partitions(table, time_column, old).await? else {
            return Ok(false);
        };
        for partition in partitions {
            if !self.is_delivered(&connection.log_end().await?).await {
                break;
            }
            connection.detach(table, &partition).await?;
            tracing::info!(partition = partition.name(), "old partition detached");
            // A row with an old time may have come just before the detach.
            while !self.is_delivered(&connection.log_end().await?).await {
                sleep(SHORTEST_PAUSE).await;
            }
            connection.drop_detached(&partition).await?;
            self.status.count(|totals| totals.dropped_partitions += 1);
            tracing::info!(partition = partition.name(), "old partition dropped");
        }
        Ok(true)
    }
}

/// The primary keys of up to `limit` rows that meet the condition.
async fn keys(
    connection: &mut TableConnection,
    table: &StoredTable,
    condition: &str,
    limit: u32,
) -> Result<Vec<Vec<String>>, SourceError> {
    let statement = format!(
        "{} WHERE {condition} LIMIT {limit}",
        table.select(table.key.iter().copied())
    );
    let mut keys = Vec::new();
    let mut take = |cells: Cells| {
        let cells = table.key.iter().zip(cells);
        let texts = cells.map(|(at, cell)| table.key_text(&table.value(*at, cell)?));
        keys.push(texts.collect::<Result<Vec<_>, _>>());
    };
    connection.each_row(&statement, &mut take).await?;
    Ok(keys.into_iter().collect::<Result<_, _>>()?)
}
