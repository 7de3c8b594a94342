//! An outbox table of the clean-up, and the statements that find and delete its rows.

use std::time::Duration;

use jiff::Timestamp;
use tokio::time::{Instant, sleep_until};

use super::receipts::PrintColumns;
use crate::config::{Cleanup, OutboxFields, SourceConfig};
use crate::model::event::Selection;
use crate::model::receipt::RowPrint;
use crate::model::row::Value;
use crate::sources::table_access::{
    Cells, Deletion, TableConnection, TableDescription, TableError, TimeColumn, TimeRange, all_of,
};
use crate::sources::{SourceError, layouts};

/// The number of rows that one query of a scan returns.
const PAGE_ROWS: usize = 10_000;
/// The most statements for one batch, in the search for the rows that a foreign key needs.
const MOST_ATTEMPTS: usize = 200;

#[derive(Debug, Clone)]
pub(super) struct CleanedTable {
    pub(super) table: TableDescription,
    pub(super) prints: PrintColumns,
    /// `None` if a row's age is that of its commit.
    pub(super) time: Option<TimeColumn>,
    /// The SQL condition for the rows that are meant for this pipeline.
    pub(super) ours: String,
}

/// A row that the table has now.
#[derive(Debug)]
pub(super) struct FoundRow {
    pub(super) print: RowPrint,
    /// A number that changes when the row is replaced.
    pub(super) version: u32,
    /// `None` if the row has no time.
    pub(super) time_us: Option<i64>,
}

/// The result of deleting one batch.
#[derive(Debug, Default)]
pub(super) struct DeletedBatch {
    pub(super) rows: u64,
    /// Why some rows cannot be deleted; `None` if the others were only locked, changed or gone.
    pub(super) obstacle: Option<SourceError>,
    /// Whether a statement succeeded, and all its rows are still there.
    pub(super) is_without_effect: bool,
}

/// Where a scan of a table has got to.
#[derive(Debug, Default)]
pub(super) enum Scan {
    #[default]
    AtStart,
    /// The primary key of the last row.
    After(Vec<String>),
    Ended,
}

impl CleanedTable {
    /// Each outbox table, or the reason why it cannot be cleaned up.
    pub(super) async fn all(
        connection: &mut TableConnection,
        source: &SourceConfig,
        cleanup: &Cleanup,
    ) -> Result<Vec<Result<Self, TableError>>, SourceError> {
        let mut tables = connection.tables().await?;
        tables.retain(|table| table.selection == Selection::Outbox);
        connection.demand_primary()?;
        if !cleanup.on_replica && connection.replicates(&tables).await? {
            return Err(TableError::Replica.into());
        }
        let mut cleaned = Vec::new();
        for table in tables {
            let key = if cleanup.cascade {
                None
            } else {
                connection.cascading_key(&table).await?
            };
            cleaned.push(match key {
                Some(key) => Err(TableError::Cascades {
                    table: table.name.to_string(),
                    key,
                }),
                None => Self::new(table, source.outbox_fields(), cleanup),
            });
        }
        Ok(cleaned)
    }

    fn new(table: TableDescription, fields: &OutboxFields, cleanup: &Cleanup) -> Result<Self, TableError> {
        table.demand_fit()?;
        let own = fields.of_table(&table.table);
        let time = match table.time_column(own.time_column, own.time_form, "correct `cleanup.column`, or remove it") {
            _ if cleanup.after.is_zero() && !cleanup.drop_partitions => None,
            Err(error) if cleanup.column.is_some() => return Err(error),
            found => found.ok(),
        };
        let of_layout = own
            .layout
            .map(|layout| layouts::deletable_rows(layout, &own.layout_options, &table));
        Ok(Self {
            prints: PrintColumns::choose(&table.table, fields, |_| true),
            time,
            ours: all_of([of_layout.transpose()?.flatten(), table.published.clone()]),
            table,
        })
    }

    /// The SQL condition for this pipeline's rows that are older than `until`, or have no time.
    pub(super) fn old_rows(&self, until: Timestamp) -> String {
        let is_old = self.time.as_ref().map(|time| {
            let older = self.table.time_condition(time, TimeRange { since: None, until });
            format!("{older} OR {} IS NULL", self.table.columns[time.at].quoted)
        });
        all_of([Some(self.ours.clone()), is_old])
    }

    /// The rows that have the keys of these prints. Their own prints may differ.
    pub(super) async fn find(
        &self,
        connection: &mut TableConnection,
        columns: &PrintColumns,
        prints: &[RowPrint],
    ) -> Result<Vec<FoundRow>, SourceError> {
        let among = self.among(columns, prints.iter())?;
        Ok(self.select(connection, columns, &among).await?.0)
    }

    /// The next rows that meet the condition; `None` at the end. No lock is held between two pages.
    pub(super) async fn next_page(
        &self,
        connection: &mut TableConnection,
        condition: &str,
        scan: &mut Scan,
    ) -> Result<Option<Vec<FoundRow>>, SourceError> {
        let after = match scan {
            Scan::AtStart => None,
            Scan::After(key) => Some(self.table.after(&self.table.key, key)),
            Scan::Ended => return Ok(None),
        };
        let (wanted, order) = (
            all_of([Some(condition.to_owned()), after]),
            self.table.order_by(&self.table.key),
        );
        let clauses = format!("{wanted} ORDER BY {order} LIMIT {PAGE_ROWS}");
        let (rows, last) = self.select(connection, &self.prints, &clauses).await?;
        *scan = match rows.len() {
            PAGE_ROWS => Scan::After(self.table.key_texts(&self.table.key, &last)?),
            _ => Scan::Ended,
        };
        Ok(Some(rows))
    }

    /// Runs a query whose text after WHERE is `clauses`. Also returns the values of the last row.
    pub(super) async fn select(
        &self,
        connection: &mut TableConnection,
        columns: &PrintColumns,
        clauses: &str,
    ) -> Result<(Vec<FoundRow>, Vec<Value>), SourceError> {
        let table = &self.table;
        let mut read = [&table.key[..], &columns.key, &columns.content].concat();
        read.extend(self.time.as_ref().map(|time| time.at));
        read.sort_unstable();
        read.dedup();
        let statement = format!("{} WHERE {clauses}", table.select(&read, &[&self.version(columns)]));
        let (mut rows, mut values) = (Vec::new(), vec![Value::Absent; table.columns.len()]);
        let mut found = |mut cells: Cells| {
            let version = table.number(cells.pop().flatten())?;
            table.fill(&mut values, &read, cells)?;
            Ok::<_, TableError>(FoundRow {
                print: columns
                    .print(&values)
                    .ok_or_else(|| table.unexpected("a key without NULL"))?,
                version,
                time_us: self.time.as_ref().and_then(|time| time.micros(&values)),
            })
        };
        connection
            .each_row(&statement, &mut |cells| rows.push(found(cells)))
            .await?;
        Ok((rows.into_iter().collect::<Result<_, _>>()?, values))
    }

    /// Deletes the rows that are still as they were found, or none if the application has locked one of them. Then waits as
    /// long as `rows_per_second` demands.
    pub(super) async fn delete(
        &self,
        connection: &mut TableConnection,
        columns: &PrintColumns,
        rows: &[FoundRow],
        rows_per_second: u32,
    ) -> Result<DeletedBatch, SourceError> {
        let next = Instant::now() + Duration::from_secs_f64(rows.len() as f64 / f64::from(rows_per_second));
        let (mut parts, mut deleted) = (vec![rows], DeletedBatch::default());
        for _ in 0..MOST_ATTEMPTS {
            let Some(part) = parts.pop() else { break };
            let mut versions: Vec<String> = part.iter().map(|row| row.version.to_string()).collect();
            versions.dedup();
            let is_unchanged = format!("{} IN ({})", self.version(columns), versions.join(", "));
            let keys = self.among(columns, part.iter().map(|row| &row.print))?;
            match connection
                .delete(&self.table, &format!("({keys}) AND {is_unchanged}"))
                .await?
            {
                Deletion::Rows(0) => {
                    deleted.is_without_effect = connection.count(&self.table, &keys).await? == part.len() as u64
                }
                Deletion::Rows(count) => deleted.rows += count,
                Deletion::GaveWay => {}
                Deletion::Refused(error) => {
                    deleted.obstacle = Some(*error);
                    parts.extend(
                        part.chunks(part.len().div_ceil(2))
                            .filter(|half| half.len() < part.len()),
                    );
                }
            }
        }
        sleep_until(next).await;
        Ok(deleted)
    }

    fn version(&self, columns: &PrintColumns) -> String {
        self.table.version(&[&columns.key[..], &columns.content].concat())
    }

    fn among<'p>(
        &self,
        columns: &PrintColumns,
        prints: impl Iterator<Item = &'p RowPrint>,
    ) -> Result<String, TableError> {
        let texts = |print: &RowPrint| {
            let cells = columns.key.iter().zip(print.key());
            cells.map(|(at, bytes)| self.table.key_text(*at, bytes)).collect()
        };
        let keys: Vec<Vec<String>> = prints.map(texts).collect::<Result<_, _>>()?;
        Ok(self.table.among(&columns.key, keys.iter()))
    }
}
