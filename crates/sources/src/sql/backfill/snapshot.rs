//! Takes the snapshot of a backfill, and finds out what it must send.

use tailpost_base::model::position::{BackfillPosition, BackfillScope, LogHistory};
use tailpost_base::model::row::NameCase;

use crate::SourceError;
use crate::backfill::inserted::InsertedRows;
use crate::backfill::log_redirect::{BackfillChannels, RedirectedLogStream};
use crate::backfill::plan::{BackfillPlan, TableToBackfill};
use crate::sql::{LogEnd, TableConnection, TableDescription, TableError};

/// An open snapshot, with the tables that remain to be read.
pub(crate) struct BackfillSnapshot {
    pub(crate) connection: TableConnection,
    pub(crate) tables: Vec<TableToBackfill>,
    /// Every transaction in the snapshot is before this place.
    end: LogEnd,
}

impl BackfillPlan {
    /// The error for a table that the backfill should read, and that the DSN's user cannot see.
    pub(crate) async fn find_inaccessible_table_error(
        &self,
        connection: &mut TableConnection,
        seen: &[TableDescription],
        scope: Option<&BackfillScope>,
    ) -> Result<Option<TableError>, SourceError> {
        let is_wanted = |table: &String| {
            let name = table.split_once('.').filter(|_| self.table_patterns(scope).is_empty());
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
}

impl BackfillSnapshot {
    pub(crate) async fn take(plan: &BackfillPlan, diverted: &BackfillChannels) -> Result<Self, SourceError> {
        let position = &diverted.position;
        let scope = position.scope.as_deref();
        let cursor = position.after.as_ref();
        let mut connection = TableConnection::connect(&plan.source).await?;
        let is_first = cursor.is_none() && plan.replay_settings().is_none();
        if is_first {
            connection
                .wait_for_open_transactions(&diverted.log.source_status)
                .await?;
            for warning in connection.warnings_of_unseen_matches().await? {
                tracing::warn!("{warning}");
            }
        }
        let seen = connection.list_tables().await?;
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
        let hidden = plan
            .find_inaccessible_table_error(&mut connection, &seen, scope)
            .await?;
        if let Some(gap) = hidden.or(gone.map(|table| TableError::Gone { table })) {
            diverted.fail_unless_gap_accepted(gap)?;
        }
        let copied = connection.list_tables_awaiting_copy().await?;
        let mut tables = plan.plan_tables(&mut connection, seen, scope, cursor).await?;
        tables.retain(|planned| !copied.iter().any(|name| **name == *planned.table.name));
        for planned in tables
            .iter()
            .filter(|_| position.total.is_none() && position.refill.is_none())
        {
            if let Some(doubt) = plan.check_order_ambiguity(&mut connection, planned).await? {
                tracing::warn!("{doubt}");
            }
        }
        let stored: Vec<_> = tables.iter().map(|planned| &planned.table).collect();
        // A refill starts at a file offset only where a restored binlog ended, and all before that has long been visible.
        let is_visible = position.refill.is_some() && matches!(position.log.log_identity(), LogHistory::Files(_));
        let since = (is_first && !is_visible).then_some(&position.log);
        connection.begin_snapshot(&stored, since).await?;
        let end = connection.query_log_end().await?;
        for planned in tables.iter_mut().filter(|planned| planned.knows_read_rows) {
            planned.want_rows_from_first_doubtful(&mut connection).await?;
            connection.release_table_locks(&planned.table).await?;
        }
        Ok(Self {
            connection,
            tables,
            end,
        })
    }

    /// Reads the log from the backfill's position to the snapshot's end. Returns `None` if the stream ended first.
    pub(crate) async fn collect_inserts_from_log(
        &mut self,
        stream: &mut RedirectedLogStream,
        position: &BackfillPosition,
    ) -> Result<Option<InsertedRows>, TableError> {
        let mut inserted = InsertedRows::new()?;
        let tables: Vec<_> = self.tables.iter().map(|planned| &planned.table).collect();
        let mut is_reached = self.end.is_reached_at(&position.log);
        while !tables.is_empty() && !is_reached.ok_or(TableError::OtherLog)? {
            let Some(batch) = stream.next_batch().await else {
                return Ok(None);
            };
            inserted.add_from_batch(&batch, &tables)?;
            is_reached = self.end.is_reached_at(&batch.end);
        }
        Ok(Some(inserted))
    }

    /// Counts the remaining rows of each table. Fails if a row has no place in the order, because a later chunk would miss it.
    pub(crate) async fn count_remaining_rows(&mut self) -> Result<Vec<u64>, SourceError> {
        let mut counts = Vec::new();
        for planned in &self.tables {
            let TableToBackfill { table, order, .. } = planned;
            let nulls = order
                .columns
                .iter()
                .map(|at| format!("{} IS NULL", table.columns[*at].quoted));
            let statement = format!(
                "SELECT count(*), count(CASE WHEN {} THEN 1 END) FROM {} WHERE {}",
                nulls.collect::<Vec<_>>().join(" OR "),
                table.quoted,
                planned.remaining_rows_sql_filter(&planned.after)
            );
            let mut cells = Vec::new();
            self.connection
                .for_each_row(&statement, &mut |found| cells = found)
                .await?;
            self.connection.release_table_locks(table).await?;
            if let rows @ 1.. = table.parse_number(cells.pop().flatten())? {
                let table = table.name.to_string();
                let columns = order.names.join(", ");
                return Err(TableError::NullInOrder { table, columns, rows }.into());
            }
            counts.push(table.parse_number(cells.pop().flatten())?);
        }
        Ok(counts)
    }
}
