//! Takes the snapshot of a backfill, and finds out what it must send.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use tailpost_backfill::Backfill;
use tailpost_backfill::row_sender::RowSender;
use tailpost_backfill::{InsertIdentifier, LockWatch, Snapshot};
use tailpost_core::event::{Change, SelectedAs};
use tailpost_core::position::{BackfillPosition, BackfillScope, LogHistory, RowIdentity};
use tailpost_core::report::{diagnosis, log_failure};
use tailpost_core::row::NameCase;
use tailpost_facts::SourceHandle;
use tailpost_source::backfill_plan::BackfillPlan;
use tailpost_source::progress::table_progress::with_progress;
use tailpost_source::{LogEnd, SourceError, TableError};
use tokio::time::timeout;

use super::chunks::ChunkReader;
use super::keys::KeyPageReader;
use super::plan::TableToBackfill;
use crate::backfill::plan::{check_order_ambiguity, choose_tables, plan_table};
use crate::queries::count_where_sql;
use crate::{TableConnection, TableDescription};

/// How long the wait for open transactions may take before a warning is logged.
pub(super) const LONG_WAIT_THRESHOLD: Duration = Duration::from_secs(5);

/// The tables that remain to be read. [`Snapshot::list_rows`] plans them, and begins the server's snapshot.
pub(crate) struct SqlSnapshot<'a> {
    connection: TableConnection,
    plan: &'a BackfillPlan,
    start: BackfillPosition,
    /// Whether no earlier snapshot has shown all transactions before the start.
    is_first: bool,
    chosen: Arc<[TableDescription]>,
    tables: Vec<TableToBackfill>,
    end: LogEnd,
}

async fn wait_for_open_transactions(
    connection: &mut TableConnection,
    source_handle: &SourceHandle,
) -> Result<(), SourceError> {
    let mut waiting = connection.wait_for_open_transactions();
    if let Ok(waited) = timeout(LONG_WAIT_THRESHOLD, &mut waiting).await {
        return waited;
    }
    let _obstacle = source_handle.report_why_start_waits(
        diagnosis!("the backfill waits for the transactions that were open at its start")
            .with_remedy("end any transaction that hangs, also a prepared one"),
    );
    waiting.await
}

/// The error for a table that the backfill should read, and that the DSN's user cannot see.
pub(crate) async fn find_inaccessible_table_error(
    plan: &BackfillPlan,
    connection: &mut TableConnection,
    seen: &[TableDescription],
    scope: Option<&BackfillScope>,
) -> Result<Option<TableError>, SourceError> {
    let is_wanted = |table: &String| {
        let name = table.split_once('.').filter(|_| plan.table_patterns(scope).is_empty());
        name.is_some_and(|(schema, name)| {
            scope.is_none_or(|scope| scope.includes_table(NameCase::Sensitive, schema, name))
        })
    };
    let hidden = connection
        .list_tables_hidden_from_user(seen)
        .await?
        .into_iter()
        .find(is_wanted);
    Ok(hidden.map(|table| TableError::Hidden { table }))
}

impl<'a> SqlSnapshot<'a> {
    pub(crate) async fn take(
        mut connection: TableConnection,
        plan: &'a BackfillPlan,
        backfill: &Backfill<'_>,
    ) -> Result<Self, SourceError> {
        let position = &backfill.position;
        let scope = position.scope.as_deref();
        let cursor = position.after.as_ref();
        let is_first = cursor.is_none() && plan.replay_settings().is_none();
        if is_first {
            wait_for_open_transactions(&mut connection, &backfill.log.source_handle).await?;
            for warning in connection.warnings_of_unseen_matches().await? {
                log_failure!(warn, warning);
            }
        }
        let seen = connection.list_tables().await?;
        if plan.replay_settings().is_some() {
            note_columns_of_tables(plan, &seen);
        }
        let is_gone = |name: &str| {
            let is_selected = |(schema, name)| {
                plan.source
                    .selection_patterns()
                    .selects_table(NameCase::Insensitive, schema, name)
            };
            name.split_once('.').is_some_and(is_selected) && !seen.iter().any(|table| *table.name == *name)
        };
        let gone = cursor
            .map(|cursor| cursor.table.to_string())
            .filter(|table| is_gone(table));
        let hidden = find_inaccessible_table_error(plan, &mut connection, &seen, scope).await?;
        // The first start has already judged the outboxes that no backfill can read.
        let hidden = hidden.filter(|_| !position.is_by_default);
        if let Some(gap) = hidden.or(gone.map(|table| TableError::Gone { table })) {
            backfill.fail_unless_gap_accepted(gap)?;
        }
        let copied = connection.list_tables_awaiting_copy().await?;
        let mut chosen = choose_tables(plan, seen, scope, cursor)?;
        chosen.retain(|table| !copied.iter().any(|name| **name == *table.name));
        if position.is_by_default {
            chosen.retain(|table| table.is_readable && table.require_readable_in_order().is_ok());
        }
        Ok(Self {
            end: connection.query_log_end().await?,
            connection,
            plan,
            start: position.clone(),
            is_first,
            chosen: chosen.into(),
            tables: Vec::new(),
        })
    }
}

#[async_trait]
impl Snapshot for SqlSnapshot<'_> {
    fn log_end(&self) -> &LogEnd {
        &self.end
    }

    fn table_count(&self) -> usize {
        self.chosen.len()
    }

    fn has_captured_tables(&self) -> bool {
        self.chosen.iter().any(|table| table.selection != SelectedAs::Outbox)
    }

    fn insert_identifier(&self) -> InsertIdentifier {
        let tables = Arc::clone(&self.chosen);
        Box::new(move |change| identify_insert(&tables, change))
    }

    async fn list_rows(&mut self) -> Result<(), SourceError> {
        let (connection, plan, start) = (&mut self.connection, self.plan, &self.start);
        for table in with_progress("choosing the rows", self.chosen.iter()) {
            let planned = plan_table(plan, connection, table.clone(), start.after.as_ref()).await?;
            if start.total.is_none()
                && start.refill.is_none()
                && let Some(risk) = check_order_ambiguity(plan, connection, &planned).await?
            {
                risk.halt_or_warn(plan, start.is_by_default)?;
            }
            self.tables.push(planned);
        }
        // A refill starts at a file offset only where a restored binlog ended, and all before that has long been visible.
        let is_visible = start.refill.is_some() && matches!(start.log.log_identity(), LogHistory::Files(_));
        let since = (self.is_first && !is_visible).then_some(&start.log);
        connection
            .begin_snapshot(&Vec::from_iter(self.chosen.iter()), since)
            .await?;
        self.end = connection.query_log_end().await?;
        for planned in with_progress("finding the rows of the gap", &mut self.tables) {
            if planned.knows_read_rows {
                planned.want_rows_from_first_uncertain(connection).await?;
                connection.release_table_locks(&planned.table).await?;
            }
        }
        Ok(())
    }

    async fn watch_locks(&mut self) -> Result<Option<Box<dyn LockWatch>>, SourceError> {
        if !self.connection.keeps_locks_until_snapshot_ends() {
            return Ok(None);
        }
        let tables = Vec::from_iter(self.tables.iter().map(|planned| &planned.table));
        self.connection.connect_lock_watch(&tables).await.map(Some)
    }

    /// Fails if a row has no place in the order, because a later chunk would miss it.
    async fn count_rows(&mut self) -> Result<Vec<u64>, SourceError> {
        let mut counts = Vec::new();
        for planned in with_progress("counting the rows", &self.tables) {
            let TableToBackfill { table, order, .. } = planned;
            let nulls = order
                .columns
                .iter()
                .map(|at| format!("{} IS NULL", table.columns[*at].quoted));
            let statement = format!(
                "SELECT count(*), {} FROM {} WHERE {}",
                count_where_sql(&nulls.collect::<Vec<_>>().join(" OR ")),
                table.quoted,
                planned.remaining_rows_sql_filter(&planned.after)
            );
            let mut cells = Vec::new();
            self.connection
                .read_and_release(table, &statement, &mut |found| cells = found)
                .await?;
            if let rows @ 1.. = table.parse_number(cells.pop().flatten())? {
                let table = table.name.to_string();
                let columns = order.names.join(", ");
                return Err(TableError::NullInOrder { table, columns, rows }.into());
            }
            counts.push(table.parse_number(cells.pop().flatten())?);
        }
        Ok(counts)
    }

    async fn read_table(&mut self, table: usize, sender: &mut RowSender<'_>) -> Result<u64, SourceError> {
        let planned = &self.tables[table];
        let mut pages = KeyPageReader::new(planned);
        let mut chunks = ChunkReader::new(planned, self.plan.source.max_message_bytes());
        while let Some(page) = pages.fetch_next_page(&mut self.connection).await? {
            let mut keys = VecDeque::new();
            for key in page {
                if sender.wants(key.identity)? {
                    keys.push_back(key);
                }
            }
            while !keys.is_empty() {
                for row in chunks.fetch_next_chunk(&mut self.connection, &mut keys).await? {
                    sender.add(row).await?;
                }
                sender.flush().await?;
            }
        }
        Ok(pages.count)
    }

    async fn close(self: Box<Self>) {
        self.connection.close().await;
    }
}

/// `None` for another table, and if the log lacks the row's key.
fn identify_insert(tables: &[TableDescription], change: &Change) -> Option<RowIdentity> {
    let (in_log, row) = change.inserted_row()?;
    let logged = format!("{}.{}", in_log.schema, in_log.name);
    let table = tables.iter().find(|table| table.matches_name_in_log(&logged))?;
    let key = table.key.iter().map(|at| {
        let logged_at = in_log.column_index(&table.table.columns[*at].name)?;
        row.values.get(logged_at)
    });
    Some(table.row_identity(key.collect::<Option<Vec<_>>>()?))
}

/// A replay from rows reads no log, so no source has noted the tables for the masks and filters.
fn note_columns_of_tables(plan: &BackfillPlan, tables: &[TableDescription]) {
    let columns = Vec::from_iter(
        tables
            .iter()
            .map(|stored| Vec::from_iter(stored.table.columns.iter().map(|column| column.name.clone()))),
    );
    let described = tables
        .iter()
        .zip(&columns)
        .map(|(TableDescription { table, selection, .. }, columns)| {
            (
                tailpost_config::OutboxTable::with_columns(table.name_case, &table.schema, &table.name, columns),
                *selection,
            )
        });
    plan.source.outbox_fields().note_selected_tables(described);
}
