//! Checks that the clean-up can find and delete old rows, without deleting any.

use super::{CleanedTable, keys, older_than};
use crate::config::{Cleanup, Pipeline};
use crate::model::error_text::error_chain;
use crate::model::finding::Finding;
use crate::sources::SourceError;
use crate::sources::stored::{TableConnection, TableError};

const SUBJECT: &str = "clean-up";

/// The lines of `tailpost check` about the clean-up.
pub(crate) async fn findings(pipeline: &Pipeline, is_first_start: bool) -> Vec<Finding> {
    let Some(cleanup) = &pipeline.cleanup else {
        return Vec::new();
    };
    let leaves_rows = is_first_start && pipeline.backfill.is_none() && !cleanup.delete_unpublished;
    let checked = async {
        let mut connection = TableConnection::connect(&pipeline.source).await?;
        let mut findings = Vec::new();
        for cleaned in CleanedTable::all(&mut connection, &pipeline.source, cleanup).await? {
            findings.push(check_table(&mut connection, &cleaned, cleanup).await?);
            if leaves_rows && !keys(&mut connection, &cleaned.table, "TRUE", 1).await?.is_empty() {
                let table = cleaned.table.name.to_string();
                let refusal = TableError::EarlierRows { table };
                findings.push(Finding::warning(
                    SUBJECT,
                    format!("unless the log has them too, {refusal}"),
                ));
            }
        }
        connection.close().await;
        Ok::<_, SourceError>(findings)
    };
    let checked = Box::pin(checked).await;
    checked.unwrap_or_else(|error| vec![Finding::bad(SUBJECT, error_chain(&error))])
}

async fn check_table(
    connection: &mut TableConnection,
    cleaned: &CleanedTable,
    cleanup: &Cleanup,
) -> Result<Finding, SourceError> {
    let (table, old) = (&cleaned.table, older_than(cleanup.after));
    let by = cleaned
        .time_column
        .map(|at| format!(" by `{}`", table.table.columns[at].name));
    let by = by.unwrap_or_default();
    if let (TableConnection::Postgres(connection), Some(column), true) =
        (&*connection, cleaned.time_column, cleanup.drop_partitions)
        && let Some(partitions) = connection.old_partitions(table, column, old).await?
    {
        let text = format!(
            "partitions of `{}` are dropped{by}; {} are old now",
            table.name,
            partitions.len()
        );
        return Ok(Finding::good(SUBJECT, text));
    }
    // The server checks the privileges for EXPLAIN as it does for the statement itself.
    let statement = format!("EXPLAIN DELETE FROM {} WHERE {}", table.quoted, cleaned.condition(old));
    Ok(match connection.each_row(&statement, &mut drop).await {
        Ok(()) => Finding::good(SUBJECT, format!("delivered rows of `{}` are deleted{by}", table.name)),
        Err(error) => Finding::bad(
            SUBJECT,
            format!(
                "run GRANT SELECT, DELETE ON {} for the DSN's user: {}",
                table.quoted,
                error_chain(&error)
            ),
        ),
    })
}
