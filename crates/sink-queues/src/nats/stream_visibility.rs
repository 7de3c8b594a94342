//! Finds out whether a look-up sees the streams. A leaf node, or an account that imports a subject, lists only its own.

use std::collections::HashSet;
use std::sync::Arc;

/// The most subjects that are looked up for this.
const MAX_SAMPLES: usize = 64;

#[derive(Debug, Default)]
pub(super) struct StreamVisibility {
    sampled: HashSet<Arc<str>>,
    is_settled: bool,
    /// Whether a look-up has missed a stream that acknowledges. No look-up then proves that a stream is missing.
    pub(super) is_partial: bool,
}

impl StreamVisibility {
    /// Whether to look up this subject, which a stream has just acknowledged.
    pub(super) fn try_sample_subject_for_lookup(&mut self, subject: &Arc<str>) -> bool {
        !self.is_settled && self.sampled.len() < MAX_SAMPLES && self.sampled.insert(Arc::clone(subject))
    }

    /// `is_found` is `None` if the look-up has failed.
    pub(super) fn note_lookup_result(&mut self, is_found: Option<bool>) {
        self.is_partial |= is_found == Some(false);
        self.is_settled |= is_found != Some(true);
    }
}
