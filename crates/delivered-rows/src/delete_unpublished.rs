//! `cleanup.delete_unpublished`: writes a note for each row that the tables have at the first start with that key.

use jiff::Timestamp;
use tailpost_core::receipt::RowTimes;
use tailpost_core::report::{Failure, diagnosis, log_failure};
use tailpost_source::ownership::DeleteUnpublishedTrigger;
use tailpost_source::{RecoveryOverride, SourceError};
use tokio::sync::oneshot;

use super::CleanupContext;
use super::table::{ScanPosition, StoredOutbox};

/// Returns the trigger and the work, which ends at once if the trigger is dropped.
pub fn prepare_delete_unpublished(context: CleanupContext) -> (DeleteUnpublishedTrigger, impl Future<Output = ()>) {
    let (start, started) = oneshot::channel();
    let (working, done) = oneshot::channel();
    let work = async move {
        let Ok(recovery) = started.await else { return };
        // The key may be left from earlier days, so it says nothing about this gap.
        if recovery != RecoveryOverride::Nothing || context.handles.leading().counts.totals().accepted_gaps > 0 {
            return tracing::warn!("`cleanup.delete_unpublished` gives up no rows at a start that accepts a gap");
        }
        match Box::pin(note_all_rows_as_deletable(&context)).await {
            Ok(rows) => log_failure!(
                warn,
                diagnosis!("`cleanup.delete_unpublished` has given up the rows that are there now").with_remedy(
                    "remove that key, or it will also give up the rows of a gap if the pipeline ever loses all its \
                     state"
                ),
                rows
            ),
            Err(error) => log_failure!(
                warn,
                error = error
                    .diagnosis()
                    .with_remedy("run `tailpost cleanup --also-unsent` for the others"),
                "`cleanup.delete_unpublished` could not give up all rows"
            ),
        }
        drop(working);
    };
    (DeleteUnpublishedTrigger { start, done }, work)
}

/// Leaves room for the notes of delivered rows. The rows that do not fit are counted as kept.
async fn note_all_rows_as_deletable(context: &CleanupContext) -> Result<usize, SourceError> {
    let mut connection = context.database.connect_and_wait_for_locks().await?;
    let now_us = Timestamp::now().as_microsecond();
    let mut count = 0;
    for table in StoredOutbox::load_all(&mut connection, &context.source, &context.cleanup)
        .await?
        .into_iter()
        .flatten()
    {
        let mut scan = ScanPosition::default();
        while !context.is_delivered_row_store_nearly_full()
            && let Some(rows) = table.fetch_next_page(&mut connection, &table.ours, &mut scan).await?
        {
            count += rows.len();
            for row in rows {
                let times = RowTimes {
                    earliest_us: row.time_us.unwrap_or(now_us).min(now_us),
                    committed_us: now_us,
                };
                context
                    .notes
                    .note_row_as_deletable(&table.fingerprints.named, times, &row.fingerprint);
            }
            context.notes.flush().await;
        }
    }
    connection.close().await;
    Ok(count)
}
