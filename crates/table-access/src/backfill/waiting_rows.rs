//! Finds the outboxes that have rows at a first start.

use std::sync::Arc;

use jiff::{SignedDuration, Timestamp};
use tailpost_config::SourceConfig;
use tailpost_core::event::SelectedAs;
use tailpost_source::ownership::waiting_rows::{OutboxWithRows, RowAge};
use tailpost_source::progress::table_progress::with_progress;
use tailpost_source::{SourceError, SqlDialect, TableError, TimeRange};
use tailpost_time::future::EASTMOST;
use tailpost_time::time_format::TimeFormat;
use tokio::time::timeout;

use super::snapshot::LONG_WAIT_THRESHOLD;
use crate::cheap_queries::{MAX_COUNTED, describe_count};
use crate::{ColumnUse, TableConnection, TableDescription, TimeColumn, join_with_and, time_range_condition};

/// The application's clock may be this far ahead.
const MAX_CLOCK_SKEW: SignedDuration = SignedDuration::from_mins(10);

pub(crate) async fn survey_outboxes(
    mut connection: TableConnection,
    source: &SourceConfig,
    since: Timestamp,
    awaits_prepared: bool,
) -> Result<Vec<OutboxWithRows>, SourceError> {
    if awaits_prepared {
        let mut waiting = connection.wait_for_open_transactions();
        if let Ok(waited) = timeout(LONG_WAIT_THRESHOLD, &mut waiting).await {
            waited?;
        } else {
            tracing::warn!("the first start waits until the prepared XA transactions are committed or rolled back");
            waiting.await?;
        }
    }
    let tables = connection.list_tables().await?;
    let (mut outboxes, mut counted) = (Vec::new(), Vec::new());
    for name in connection.list_tables_hidden_from_user(&tables).await? {
        if source.selection_patterns().outboxes.contains(&name) {
            outboxes.push(OutboxWithRows::unreadable(
                &name,
                TableError::Hidden { table: name.clone() },
            ));
        }
    }
    let own = Vec::from_iter(tables.iter().filter(|table| table.selection == SelectedAs::Outbox));
    for table in with_progress("looking for waiting rows", own) {
        if table.is_readable {
            let published = join_with_and([table.published.clone()]);
            let count = connection.count_rows_up_to(table, &published, MAX_COUNTED).await?;
            counted.extend(describe_count(count).map(|text| (table, text, count)));
        } else if !has_no_pages(&mut connection, table).await? {
            let denied = TableError::Denied {
                table: table.name.to_string(),
                grant: table.grant_select_sql(),
            };
            outboxes.push(OutboxWithRows::unreadable(&table.name, denied));
        }
    }
    let copied = connection.list_tables_awaiting_copy().await?;
    connection.limit_query_time().await?;
    for (table, count, number) in with_progress("dating the waiting rows", counted) {
        let is_copied = copied.iter().any(|name| **name == *table.name);
        let obstacle = connection
            .require_snapshot_support()
            .and(table.require_readable_in_order())
            .err();
        outboxes.push(OutboxWithRows {
            name: table.name.to_string(),
            table: Some(Arc::clone(&table.table)),
            count,
            number: if number < MAX_COUNTED { number } else { u64::MAX },
            age: find_age(&mut connection, source, table, since)
                .await
                .unwrap_or(RowAge::Unknown),
            obstacle: obstacle
                .filter(|_| !is_copied)
                .map(|error| SourceError::from(error).describe_without_flags()),
        });
    }
    connection.close().await;
    Ok(outboxes)
}

/// PostgreSQL shows the size of a table without a privilege.
async fn has_no_pages(connection: &mut TableConnection, table: &TableDescription) -> Result<bool, SourceError> {
    if table.dialect != SqlDialect::Postgres {
        return Ok(false);
    }
    let names = table.partitions.iter().map(String::as_str).chain([&*table.name]);
    let size = format!(
        "SELECT sum(pg_relation_size(c.oid)) FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace \
         WHERE nspname || '.' || relname IN ({})",
        Vec::from_iter(names.map(|name| table.dialect.quote_literal(name))).join(", ")
    );
    Ok(connection.query_number(table, &size).await? == 0)
}

/// `None` if the table has no time column, or the search takes long.
async fn find_age(
    connection: &mut TableConnection,
    source: &SourceConfig,
    table: &TableDescription,
    since: Timestamp,
) -> Option<RowAge> {
    let fields = source.outbox_fields().fields_for_table(&table.table);
    let named = table.time_column(fields.time_column, fields.time_form, "").ok();
    let time = named.or_else(|| {
        let at = table.columns.iter().position(|column| {
            let default = column.default.as_deref().unwrap_or_default().to_lowercase();
            let is_time = matches!(column.usable_as, ColumnUse::Time | ColumnUse::LocalTime);
            is_time && !column.follows_updates && (default.contains("now()") || default.contains("_timestamp"))
        })?;
        let form = TimeFormat::default();
        Some(TimeColumn { at, form })
    })?;
    let is_in = |since, until| {
        let (column, kind) = (&table.columns[time.at].quoted, table.column_kind(time.at));
        time_range_condition(&TimeRange { since, until }, column, kind, &time.form)
    };
    let margin = EASTMOST * i32::from(table.lacks_time_zone(&time));
    let not_recent = |since| {
        format!(
            "({}) IS NOT TRUE",
            is_in(Some(since), Timestamp::now() + MAX_CLOCK_SKEW)
        )
    };
    if connection.count_rows_up_to(table, &not_recent(since), 1).await.ok()? == 0 {
        let is_near = !margin.is_zero()
            && connection
                .count_rows_up_to(table, &not_recent(since + margin), 1)
                .await
                .ok()?
                > 0;
        return Some(if is_near { RowAge::NewerInUtc } else { RowAge::AllNewer });
    }
    let older = is_in(None, since - margin);
    (connection.count_rows_up_to(table, &older, 1).await.ok()? > 0).then_some(RowAge::SomeOlder)
}
