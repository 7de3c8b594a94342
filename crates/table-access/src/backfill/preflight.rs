//! Looks at the rows that the tables already have, for `tailpost check`.

use tailpost_backfill::ExistingRowsDecision;
use tailpost_backfill::preflight::{BACKFILL, EXISTING, ExistingRowsCheck, describe_unsent_rows};
use tailpost_core::event::SelectedAs;
use tailpost_core::report::finding::Finding;
use tailpost_core::report::plural::count_of;
use tailpost_source::SourceError;
use tailpost_source::backfill_plan::BackfillPlan;
use tailpost_source::progress::table_progress::with_progress;

use super::plan::TableToBackfill;
use crate::backfill::plan::{check_order_ambiguity, plan_tables};
use crate::backfill::snapshot::find_inaccessible_table_error;
use crate::{TableConnection, TableDescription};

/// A count stops here, so that a check stays quick.
const MAX_COUNTED: u64 = 10_000_000;

pub(crate) async fn check_existing_rows(
    mut connection: TableConnection,
    check: ExistingRowsCheck<'_>,
) -> Result<(), SourceError> {
    let ExistingRowsCheck {
        plan,
        backfills,
        old_rows,
        findings,
        grants,
    } = check;
    let tables = connection.list_tables().await?;
    grants.extend(tables.iter().map(TableDescription::grant_select_sql));
    let mut others: Vec<_> = tables.iter().collect();
    for &(scope, cursor) in backfills {
        connection.require_snapshot_support()?;
        let unseen = connection.warnings_of_unseen_matches().await?;
        findings.extend(unseen.into_iter().map(|text| Finding::warning(BACKFILL, text)));
        find_inaccessible_table_error(plan, &mut connection, &tables, scope)
            .await?
            .map_or(Ok(()), Err)?;
        for planned in with_progress(
            "checking the backfill",
            plan_tables(plan, &mut connection, tables.clone(), scope, cursor).await?,
        ) {
            findings.extend(check_table_for_backfill(plan, &mut connection, &planned, cursor.is_some()).await?);
            others.retain(|table| table.name != planned.table.name);
        }
    }
    connection.limit_query_time().await?;
    let copied = connection.list_tables_awaiting_copy().await?;
    for table in with_progress("counting the existing rows", others) {
        let is_copied = copied.iter().any(|name| **name == *table.name);
        findings.extend(check_existing_rows_of_new_table(&mut connection, table, old_rows, is_copied).await);
    }
    connection.close().await;
    Ok(())
}

async fn check_table_for_backfill(
    plan: &BackfillPlan,
    connection: &mut TableConnection,
    planned: &TableToBackfill,
    has_begun: bool,
) -> Result<Vec<Finding>, SourceError> {
    let table = &planned.table;
    let remaining = planned.remaining_rows_sql_filter(&planned.after);
    connection.require_right_to_read(table).await?;
    let rows = row_count_text(connection.count_rows_up_to(table, &remaining, MAX_COUNTED).await?);
    let order = format!(
        "`{}` is read in the order of {}",
        table.name,
        planned.order.names.join(", ")
    );
    let findings = vec![
        Finding::good(EXISTING, format!("the backfill publishes {rows} of `{}`", table.name)),
        check_order_ambiguity(plan, connection, planned)
            .await?
            .map_or(Finding::good(BACKFILL, order), |risk| {
                risk.into_finding(plan, has_begun)
            }),
    ];
    Ok(findings)
}

/// `None` if the table is not new, is empty, or cannot be read.
async fn check_existing_rows_of_new_table(
    connection: &mut TableConnection,
    stored: &TableDescription,
    old_rows: &ExistingRowsDecision,
    is_copied: bool,
) -> Option<Finding> {
    let table = &stored.table;
    let name = &stored.name;
    let is_new_table = old_rows.is_new_table(table.name_case, &table.schema, &table.name);
    let is_copied = is_copied && !old_rows.is_backfilled_or_skipped(&table.schema, &table.name);
    if !is_new_table && !is_copied || stored.selection == SelectedAs::Outbox && old_rows.is_left_to_first_start {
        return None;
    }
    let rows = connection.describe_row_count(stored).await?;
    let published = format!("`{name}` has {rows}, which are published when it joins the publication");
    Some(match (is_copied, is_new_table) {
        (true, true) => Finding::warning(EXISTING, format!("{published}; `existing_rows: skip` leaves them out")),
        (true, false) => Finding::good(EXISTING, published),
        (false, _) => {
            let is_undecided = stored.selection == SelectedAs::Outbox && old_rows.lacks_existing_rows_setting();
            describe_unsent_rows(name, &rows, is_undecided)
        }
    })
}

fn row_count_text(rows: u64) -> String {
    format!(
        "{}{rows}",
        if rows == MAX_COUNTED { "at least " } else { "" },
        rows = count_of(rows, "rows")
    )
}
