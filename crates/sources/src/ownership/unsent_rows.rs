//! Warns at a first start of the outbox rows that are already there, if the pipeline file does not decide about them.

use std::time::Duration;

use tailpost_base::config::{Pipeline, SourceConfig};
use tailpost_base::model::event::SelectedAs;
use tokio::time::timeout;

use crate::sql::TableConnection;
use crate::{SourceError, mongodb};

/// The start waits for the count.
const PATIENCE: Duration = Duration::from_secs(5);

/// Must be called before the start position is chosen, so that it counts no row that the log will bring. Ignores
/// failures, because a pipeline without a backfill needs no access to the rows.
pub(crate) async fn warn_of_unsent_rows(pipeline: &Pipeline) {
    if pipeline.existing_rows.is_none() && pipeline.backfill.is_none() && pipeline.source.selects_outbox_tables() {
        let _ = timeout(PATIENCE, Box::pin(count_unsent_rows_and_warn(&pipeline.source))).await;
    }
}

async fn count_unsent_rows_and_warn(source: &SourceConfig) -> Result<(), SourceError> {
    if let Some(config) = source.as_mongodb() {
        for size in mongodb::fetch_outbox_sizes(config)
            .await?
            .iter()
            .filter(|size| size.rows > 0)
        {
            warn_of_table(&size.table, &format!("{} documents", size.rows));
        }
        return Ok(());
    }
    let mut connection = TableConnection::connect(source).await?;
    connection.limit_query_time().await?;
    let copied = connection.list_tables_awaiting_copy().await?;
    for table in connection.list_tables().await? {
        if table.selection == SelectedAs::Outbox
            && !copied.iter().any(|name| **name == *table.name)
            && let Some(rows) = connection.describe_row_count(&table).await
        {
            warn_of_table(&table.name, &rows);
        }
    }
    connection.close().await;
    Ok(())
}

fn warn_of_table(name: &str, rows: &str) {
    tracing::warn!(
        "`{name}` has {rows}; those from before the start position will not be sent, because the file asks for no backfill. \
         Remedy: if they still wait for delivery, send them with `tailpost replay FILE --from rows --before-start --since TIME`"
    );
}
