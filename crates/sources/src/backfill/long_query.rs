//! Tells a long query of a backfill from a mute connection. A sort sends nothing before its end, so only the server knows.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tailpost_base::model::report::error_text::error_chain;
use tailpost_base::status::{SourceEvidence, SourceStatus};
use tokio::time::{sleep, timeout};

use crate::Rows;

/// The server is asked after this time without other evidence.
pub(crate) const QUIET: Duration = Duration::from_secs(10);

/// The server's id for the connection that reads the rows; 0 until it is known.
pub(crate) type ServerSessionId = Arc<AtomicU64>;

/// Awaits `reading`, and tells the status while the server works for it.
pub(super) async fn await_while_asking_server<T>(
    rows: &dyn Rows,
    session: &AtomicU64,
    status: &SourceStatus,
    reading: impl Future<Output = T>,
) -> T {
    let asking = async {
        loop {
            sleep(QUIET / 4).await;
            if !status.lacks_evidence_for(QUIET) {
                continue;
            }
            match timeout(QUIET * 3, rows.is_server_reading(session.load(Ordering::Relaxed))).await {
                Ok(Ok(true)) => status.record_evidence(SourceEvidence::Working),
                Ok(Err(error)) => tracing::debug!(error = %error_chain(&error), "cannot see the backfill's query"),
                Ok(Ok(false)) | Err(_) => {}
            }
            sleep(QUIET).await;
        }
    };
    tokio::select! {
        biased; // only the reading ends
        done = reading => done,
        never = asking => never,
    }
}
