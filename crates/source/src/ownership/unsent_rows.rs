//! Warns at a first start of the outbox rows that are already there, if the pipeline file does not decide about them.

use std::time::Duration;

use futures_util::future::BoxFuture;
use tailpost_config::Pipeline;
use tailpost_core::report::{diagnosis, log_failure};
use tokio::time::timeout;

use crate::SourceError;

pub trait UnsentRows: Sync {
    /// Calls `tell` for each outbox with rows that a start will not send, with its name and a text such as "20 rows".
    fn count_unsent_rows(&self, tell: fn(String, String)) -> BoxFuture<'_, Result<(), SourceError>>;
}

/// The start waits for the count.
const COUNT_TIMEOUT: Duration = Duration::from_secs(5);

/// Must be called before the start position is chosen, so that it counts no row that the log will bring. Ignores
/// failures, because a pipeline without a backfill needs no access to the rows.
pub(crate) async fn warn_of_unsent_rows(rows: &dyn UnsentRows, pipeline: &Pipeline) {
    if pipeline.existing_rows.is_none() && pipeline.backfill.is_none() && pipeline.source.selects_outbox_tables() {
        let _ = timeout(COUNT_TIMEOUT, rows.count_unsent_rows(warn_of_table)).await;
    }
}

fn warn_of_table(name: String, rows: String) {
    log_failure!(
        warn,
        diagnosis!(
            "`{name}` has {rows}; those from before the start position will not be sent, because the file asks for no \
             backfill"
        )
        .with_remedy(
            "if they still wait for delivery, send them with `tailpost replay FILE --from rows --before-start --since \
             TIME`"
        )
    );
}
