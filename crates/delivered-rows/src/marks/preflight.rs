//! Checks that the rows can be marked, without marking any.

use std::collections::HashSet;

use futures_util::future::BoxFuture;
use tailpost_core::report::finding::Finding;
use tailpost_core::report::{Diagnosis, Failure, diagnosis};
use tailpost_source::progress::table_progress::with_progress;
use tailpost_source::{SourceError, TableError};
use tailpost_table_access::{RowWrite, SqlValue, TableConnection, mentions_column};

use super::table::TableToMark;
use super::{MarkObstacle, MarkingConnection, MarksContext};

const SUBJECT: &str = "marks";
/// The most tables that are examined together. Their rehearsal locks each of them, as an UPDATE does.
const GROUP_TABLES: usize = 50;

/// The lines of `tailpost check` about the marks.
pub async fn check_marks(context: &MarksContext) -> Vec<Finding> {
    let checked = async {
        let mut marking = context.connect().await?;
        let mut findings = Vec::new();
        if let Some(table) = marking.connection.find_table_without_storage().await? {
            let text = format!("nothing is marked in `{table}`, because a BLACKHOLE table has no rows");
            findings.push(Finding::warning(SUBJECT, text));
        }
        for (at, verdict) in marking.verify_all_tables(context).await.into_iter().enumerate() {
            match verdict {
                Ok(()) => findings.extend(describe_table(&marking.prepared[&at])),
                Err(MarkObstacle::Fault(reason)) => findings.push(Finding::bad(SUBJECT, reason)),
                Err(MarkObstacle::Locked) => {
                    let text = format!(
                        "`{}` is locked, so its marks cannot be checked",
                        marking.outboxes[at].name
                    );
                    findings.push(Finding::warning(SUBJECT, text));
                }
            }
        }
        marking.connection.close().await;
        Ok::<_, SourceError>(findings)
    };
    Box::pin(checked)
        .await
        .unwrap_or_else(|error| vec![Finding::bad(SUBJECT, error.diagnosis())])
}

fn describe_table(table: &TableToMark) -> Vec<Finding> {
    let name = &table.stored.table.name;
    let outcomes = if table.marks.dead_letter.is_some() {
        "as published or as dead letters"
    } else {
        "as published"
    };
    let is_utc = table
        .marks
        .each()
        .any(|mark| mark.has_time_without_zone(&table.stored.table));
    let mut findings = vec![Finding::good(
        SUBJECT,
        format!("rows of `{name}` are marked {outcomes}"),
    )];
    findings.extend(is_utc.then(|| {
        Finding::good(
            SUBJECT,
            format!("the marks of `{name}` have UTC times, unless you set `time_zone`"),
        )
    }));
    let triggers = table.rules.triggers.iter().map(|trigger| {
        diagnosis!("each mark fires the UPDATE trigger `{trigger}` of `{name}`")
            .with_remedy("make sure that it inserts no event, and changes no column that the pipeline reads")
    });
    let publications = table.rules.publications.iter().map(|publication| {
        diagnosis!(
            "the publication `{publication}` has `{name}` too, and a mark says nothing about the delivery by another \
             pipeline"
        )
        .with_remedy("let only one pipeline set these columns, and let the other readers ignore UPDATEs")
    });
    findings.extend(triggers.chain(publications).map(|text| Finding::warning(SUBJECT, text)));
    findings
}

impl MarksContext {
    /// Fails if a mark could change or repeat an event, or has no row to go to. Any other fault, and the server's role,
    /// only delay the marks, and must not keep the pipeline from starting.
    pub fn refuse_unsafe_marks(&self) -> BoxFuture<'_, Result<(), SourceError>> {
        Box::pin(async move {
            let keep_if_unsafe = |error| match error {
                SourceError::Table(TableError::NoKey { .. } | TableError::MarkChangesEvent { .. }) => Err(error),
                _ => Ok(()),
            };
            let connecting = async { MarkingConnection::in_any_role(self.database.connect_to_tables().await?).await };
            let mut marking = match connecting.await {
                Ok(marking) => marking,
                Err(error) => return keep_if_unsafe(error),
            };
            let mut result = Ok(());
            for group in Vec::from_iter(0..marking.outboxes.len()).chunks(GROUP_TABLES) {
                marking.read_rules_ahead(group).await;
                for at in group {
                    result = result.and(marking.prepare_table(self, *at).await.map(drop).or_else(keep_if_unsafe));
                }
            }
            marking.connection.close().await;
            result
        })
    }
}

impl MarkingConnection {
    /// For each table, whether it takes each mark from the DSN's user. A group that fails is examined again table by table.
    pub(super) async fn verify_all_tables(&mut self, context: &MarksContext) -> Vec<Result<(), MarkObstacle>> {
        let (all, mut verdicts, mut passed) = (Vec::from_iter(0..self.outboxes.len()), Vec::new(), HashSet::new());
        for group in with_progress("checking the marks", Vec::from_iter(all.chunks(GROUP_TABLES))) {
            self.read_rules_ahead(group).await;
            let is_fit = group.len() > 1 && self.verify_tables(context, group, &mut passed).await.is_ok();
            for at in group {
                verdicts.push(if is_fit {
                    Ok(())
                } else {
                    self.verify_tables(context, &[*at], &mut passed).await
                });
            }
        }
        verdicts
    }

    /// The error is explained for the first table.
    async fn verify_tables(
        &mut self,
        context: &MarksContext,
        group: &[usize],
        passed: &mut HashSet<String>,
    ) -> Result<(), MarkObstacle> {
        let (mut tables, mut updates) = (Vec::new(), Vec::new());
        for at in group {
            tables.push(
                self.prepare_table(context, *at)
                    .await
                    .map_err(|error| MarkObstacle::new(&error, Failure::diagnosis))?,
            );
        }
        for table in &tables {
            let (stored, connection) = (&table.stored, &mut self.connection);
            for mark in table.marks.each() {
                let values = mark.values(&stored.table, &table.rules, "error", jiff::Timestamp::now());
                let checked = table.check_values(connection, &values, passed).await;
                checked.map_err(|error| MarkObstacle::Fault(error.diagnosis()))?;
                let condition = format!("FALSE AND {}", mark.is_set_sql(&stored.table));
                updates.push((&stored.table, RowWrite { values, condition }));
            }
            if !stored.table.is_readable {
                let selected = stored.select_rows(connection, &stored.fingerprints, "FALSE").await;
                selected.map_err(|error| table.obstacle(&error))?;
            }
        }
        let rehearsed = self.connection.rehearse_updates(&updates).await;
        rehearsed.map_err(|error| tables[0].obstacle(&error))
    }
}

impl TableToMark {
    /// The server judges a constraint only for a real row, so this evaluates it for the values alone. `passed` has the
    /// queries that have found no fault, because tenants' tables have the same constraints.
    async fn check_values(
        &self,
        connection: &mut TableConnection,
        values: &[(usize, SqlValue)],
        passed: &mut HashSet<String>,
    ) -> Result<(), TableError> {
        let table = &self.stored.table;
        let row = values
            .iter()
            .map(|(at, value)| format!("{} AS {}", value.to_literal(table.dialect), table.columns[*at].quoted));
        let row = Vec::from_iter(row).join(", ");
        for (at, value) in values {
            let column = &table.table.columns[*at].name;
            let unfit = |reason: Diagnosis| TableError::UnfitMark {
                table: table.name.to_string(),
                column: column.clone(),
                reason: reason.with_remedy("correct the value, or change the column"),
            };
            if let (SqlValue::Text(text), Some(length)) = (value, self.rules.length_of(table, *at))
                && text.chars().count() > length
            {
                return Err(unfit(diagnosis!("the column takes at most {length} characters")));
            }
            for (name, condition) in &self.rules.constraints {
                let mut is_broken = false;
                let statement = format!("SELECT 1 FROM (SELECT {row}) marked WHERE ({condition}) IS FALSE");
                if mentions_column(condition, column) && !passed.contains(&statement) {
                    // The query fails if the constraint also reads other columns. Then only a real row can tell.
                    let _ = connection.for_each_row(&statement, &mut |_| is_broken = true).await;
                }
                if is_broken {
                    return Err(unfit(diagnosis!("it breaks the constraint `{name}`")));
                }
                passed.extend(mentions_column(condition, column).then_some(statement));
            }
        }
        Ok(())
    }
}
