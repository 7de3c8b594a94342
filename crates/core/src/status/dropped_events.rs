//! Raises the alert `dropped`, which lasts until an operator reloads the pipeline. Delivery goes on.

use std::collections::btree_map::Entry;

use super::PipelineStatus;
use crate::report::{Diagnosis, log_failure};

/// Why a target or its consumers drop events.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum DropCause {
    SameId,
    NoReader,
}

impl PipelineStatus {
    /// Keeps and logs the first report of each cause.
    pub fn report_dropped_events(&self, cause: DropCause, text: impl FnOnce() -> Diagnosis) {
        let mut fields = self.lock_fields();
        if let Entry::Vacant(entry) = fields.dropped.entry(cause) {
            let text = text().with_remedy("then run `tailpost reload` to end the alert");
            entry.insert(text.clone());
            drop(fields);
            log_failure!(warn, text, name = self.name, sink = self.sink);
        }
    }
}
