//! Tells the pipeline's status that a backfill or a refill advances, while it has no rows to hand over.
//!
//! The evidence arises deep in queries that the commands run too. So the status travels with the future, as a tracing span does.

use tailpost_core::status::{SourceEvidence, SourceStatus};

tokio::task_local! {
    static STATUS: SourceStatus;
}

pub fn report_work_to<F: Future>(status: SourceStatus, work: F) -> impl Future<Output = F::Output> {
    STATUS.scope(status, work)
}

/// Does nothing outside [`report_work_to`].
pub fn note_work() {
    let _ = STATUS.try_with(|status| status.record_evidence(SourceEvidence::Working));
}
