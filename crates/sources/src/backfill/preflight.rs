//! The lines of `tailpost check` about the rows that the tables already have.

use std::sync::Arc;

use tailpost_base::config::Pipeline;
use tailpost_base::model::event::SelectedAs;
use tailpost_base::model::position::Position;
use tailpost_base::model::report::error_text::error_chain;
use tailpost_base::model::report::finding::Finding;

use super::ExistingRowsDecision;
use super::plan::{BackfillPlan, BackfillPurpose, TableToBackfill};
use crate::mongodb::backfill::preflight::check_existing_documents;
use crate::sql::{TableConnection, TableDescription};
use crate::{RecoveryOverride, SourceError};

pub(crate) const BACKFILL: &str = "backfill";
pub(crate) const EXISTING: &str = "existing rows";
/// A count stops here, so that a check stays quick.
const MOST_COUNTED: u64 = 10_000_000;

/// Says what the next start does with the old rows of each table that is new to the pipeline.
pub async fn check_new_tables(pipeline: &Pipeline, checkpoint: Option<&Position>) -> Vec<Finding> {
    let source = pipeline.source.clone();
    let mut findings = Vec::new();
    if !source.selects_non_outbox_tables() && !source.selects_outbox_tables() {
        return findings;
    }
    let plan = Arc::new(BackfillPlan {
        source,
        purpose: BackfillPurpose::Pipeline(Box::new(pipeline.clone())),
    });
    let old_rows = ExistingRowsDecision::new(&plan, checkpoint, RecoveryOverride::Nothing, false);
    let resumed = old_rows.resumed.iter();
    let resumed = resumed.filter(|position| position.refill.is_none() && plan.backfill_settings().is_some());
    let resumed = resumed.map(|position| (position.scope.as_deref(), position.after.as_ref()));
    let backfills: Vec<_> = resumed
        .chain(old_rows.next_backfill_scope().map(|scope| (Some(scope), None)))
        .collect();
    let has_condition = pipeline
        .backfill
        .as_ref()
        .is_some_and(|backfill| backfill.condition.is_some());
    if has_condition
        && backfills.is_empty()
        && checkpoint.is_some_and(|saved| !pipeline.has_same_targets_as_last_run(saved))
    {
        let text = "the pipeline has run before, so the backfill sends its new target no rows. Remedy: if that run was a \
                    trial, give this pipeline another `metadata.name`";
        findings.push(Finding::warning(BACKFILL, text));
    }
    let mut grants = Vec::new();
    let checked = async {
        if let Some(config) = plan.source.as_mongodb() {
            return check_existing_documents(&plan, config, &backfills, &old_rows, &mut findings).await;
        }
        let mut connection = TableConnection::connect(&plan.source).await?;
        let tables = connection.list_tables().await?;
        grants.extend(tables.iter().map(TableDescription::grant_select_sql));
        let mut others: Vec<_> = tables.iter().collect();
        for &(scope, cursor) in &backfills {
            connection.require_snapshot_support()?;
            let unseen = connection.warnings_of_unseen_matches().await?;
            findings.extend(unseen.into_iter().map(|text| Finding::warning(BACKFILL, text)));
            plan.find_inaccessible_table_error(&mut connection, &tables, scope)
                .await?
                .map_or(Ok(()), Err)?;
            for planned in plan.plan_tables(&mut connection, tables.clone(), scope, cursor).await? {
                findings.extend(check_table_for_backfill(&plan, &mut connection, &planned).await?);
                others.retain(|table| table.name != planned.table.name);
            }
        }
        connection.limit_query_time().await?;
        let copied = connection.list_tables_awaiting_copy().await?;
        for table in others {
            let is_copied = copied.iter().any(|name| **name == *table.name);
            findings.extend(check_existing_rows_of_new_table(&mut connection, table, &old_rows, is_copied).await);
        }
        connection.close().await;
        Ok::<_, SourceError>(())
    };
    // Without a backfill, the pipeline needs no access to the rows.
    if let (Err(error), false) = (Box::pin(checked).await, backfills.is_empty()) {
        let mut finding = Finding::bad(BACKFILL, error_chain(&error));
        if error.fault().is_table_denied && !grants.is_empty() {
            finding.diagnosis.remedy = Some(format!("run {}", grants.join("; ")));
        }
        findings.push(finding);
    }
    findings
}

async fn check_table_for_backfill(
    plan: &BackfillPlan,
    connection: &mut TableConnection,
    planned: &TableToBackfill,
) -> Result<Vec<Finding>, SourceError> {
    let table = &planned.table;
    let remaining = planned.remaining_rows_sql_filter(&planned.after);
    let select = table.select_sql(&Vec::from_iter(0..table.columns.len()), &[]);
    connection.for_each_row(&format!("{select} LIMIT 0"), &mut drop).await?;
    let rows = row_count_text(connection.count_rows_up_to(table, &remaining, MOST_COUNTED).await?);
    let order = format!(
        "`{}` is read in the order of {}",
        table.name,
        planned.order.names.join(", ")
    );
    let mut findings = vec![
        Finding::good(EXISTING, format!("the backfill publishes {rows} of `{}`", table.name)),
        plan.check_order_ambiguity(connection, planned)
            .await?
            .map_or(Finding::good(BACKFILL, order), |doubt| {
                Finding::warning(BACKFILL, doubt)
            }),
    ];
    if planned.is_masked && planned.seal.is_none() {
        let text = format!(
            "the checkpoint holds the last row's {} of `{}` unmasked. Remedy: keep the checkpoint where the consumers \
             cannot read it, or add a `hash` rule, whose key then encrypts these values",
            planned.order.names.join(", "),
            table.name
        );
        findings.push(Finding::warning(BACKFILL, text));
    }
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
    let is_new = old_rows.is_new_table(table.name_case, &table.schema, &table.name);
    let is_copied = is_copied && !old_rows.is_backfilled_or_skipped(&table.schema, &table.name);
    if !is_new && !is_copied {
        return None;
    }
    let rows = connection.describe_row_count(stored).await?;
    let published = format!("`{name}` has {rows}, which are published when tailpost adds the table to its publication");
    Some(match (is_copied, is_new) {
        (true, true) => Finding::warning(EXISTING, format!("{published}; `existing_rows: skip` leaves them out")),
        (true, false) => Finding::good(EXISTING, published),
        (false, _) => {
            let is_undecided = stored.selection == SelectedAs::Outbox && old_rows.lacks_existing_rows_setting();
            describe_unsent_rows(name, &rows, is_undecided)
        }
    })
}

/// `is_undecided` says whether the pipeline file says nothing about these rows of an outbox.
pub(crate) fn describe_unsent_rows(name: &str, rows: &str, is_undecided: bool) -> Finding {
    let old = format!("`{name}` has {rows}; those from before the start position");
    if !is_undecided {
        return Finding::good(
            EXISTING,
            format!("{old} are not published without `existing_rows: publish`"),
        );
    }
    let text = format!(
        "{old} will not be sent. Remedy: if some still wait for a poller, name them with `tailpost init --backfill CONDITION` \
         before the first start. In `spec`, `existing_rows: publish` sends all rows, and `existing_rows: skip` ends this warning"
    );
    Finding::warning(EXISTING, text)
}

fn row_count_text(rows: u64) -> String {
    format!("{}{rows} rows", if rows == MOST_COUNTED { "at least " } else { "" })
}
