//! Logs and counts the events that an operator gives up.

use tailpost_facts::SourceHandle;

/// The events that an operator's flag has given up. Each `gap` describes the halt that the flag has passed.
#[derive(Debug, Clone)]
pub enum AcceptedGap {
    /// The stream begins at `position`, and the log before it may have unsent events.
    Log { gap: String, position: String },
    /// The pipeline file no longer selects these patterns.
    RemovedPatterns(String),
    /// A first start skips the rows that wait in an outbox.
    WaitingRows { gap: String },
    /// The comparison has found rows that the log did not bring.
    MissedRows { gap: String },
    /// A backfill or a refill, as `kind` says, leaves rows out.
    UnsentRows { gap: String, kind: &'static str, sent: u64 },
    /// This table was an outbox under another name.
    FormerOutbox(String),
}

impl AcceptedGap {
    pub fn report(&self, source_handle: &SourceHandle) {
        const TEXT: &str = "a gap was accepted by the operator";
        match self {
            Self::Log { gap, position } => {
                tracing::warn!(gap, %position, "{TEXT}; events before this position may be missing");
            }
            Self::RemovedPatterns(left_out) => {
                tracing::warn!(%left_out, "{TEXT}; the events that the pipeline file no longer selects are not published");
            }
            Self::WaitingRows { gap } => tracing::warn!(%gap, "{TEXT}; the waiting rows are not sent"),
            Self::MissedRows { gap } => tracing::warn!(%gap, "{TEXT}; the events of these rows are not published"),
            Self::UnsentRows { gap, kind, sent } => {
                tracing::warn!(rows_sent = sent, %gap, "{TEXT}; some rows of the {kind} are not published");
            }
            Self::FormerOutbox(table) => tracing::warn!(table, "{TEXT}; the rows of a former outbox are not published"),
        }
        source_handle.record_accepted_gap();
    }
}
