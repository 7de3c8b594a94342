//! The current faults that keep a pipeline or one of its sinks from delivering.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::SystemTime;

use tailpost_core::report::Diagnosis;

use crate::{Fact, Reporter, lock};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Obstacle {
    /// A step of the source's start takes long.
    Start,
    /// No events arrive although the source streams. It survives reconnects.
    Source,
    Checkpoint,
    Audit,
    /// The sink takes no records.
    Sink,
    /// The sink has failed and waits for its restart, while the other sinks of the pipeline go on.
    SinkDown,
    /// Such a sink has failed in a way that needs a person, and has delivered nothing since.
    SinkFailed,
    Registry,
}

/// Summary of the deliveries that a sink is retrying while it continues with the others.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SinkRetry {
    /// The highest number of failed attempts of any delivery.
    pub attempts: u32,
    /// When the delivery with the most attempts is retried. In the past while that retry is running or waiting for a
    /// free slot.
    pub at: SystemTime,
    /// Number of ordering keys that the retries block. Each event without a key counts as one.
    pub keys: u64,
    /// Whether the last attempt of every retried delivery could connect to the target.
    pub is_reached: bool,
    /// Whether the target denies access to the delivery that is shown.
    pub is_denied: bool,
}

#[derive(Debug)]
pub struct Obstacles {
    present: Mutex<BTreeMap<Obstacle, Diagnosis>>,
    retry: Mutex<Option<(SinkRetry, Diagnosis)>>,
    reporter: Reporter,
}

impl Obstacles {
    pub(crate) fn new(reporter: Reporter) -> Self {
        Self {
            present: Mutex::default(),
            retry: Mutex::default(),
            reporter,
        }
    }

    /// Sets or clears an obstacle. Returns whether it has changed, so that the caller logs it once.
    pub fn set(&self, obstacle: Obstacle, cause: Option<Diagnosis>) -> bool {
        let Some(cause) = cause else {
            return lock(&self.present).remove(&obstacle).is_some();
        };
        if obstacle != Obstacle::Start {
            self.reporter.report(Fact::Error(&cause));
        }
        lock(&self.present).insert(obstacle, cause.clone()) != Some(cause)
    }

    pub fn cause_of(&self, obstacle: Obstacle) -> Option<Diagnosis> {
        lock(&self.present).get(&obstacle).cloned()
    }

    pub fn has(&self, obstacle: Obstacle) -> bool {
        lock(&self.present).contains_key(&obstacle)
    }

    /// Replaces the summary of the sink's present retries.
    pub fn set_retry(&self, retry: Option<(SinkRetry, &Diagnosis)>) {
        *lock(&self.retry) = retry.map(|(retry, cause)| (retry, cause.clone()));
    }

    pub fn retry(&self) -> Option<(SinkRetry, Diagnosis)> {
        lock(&self.retry).clone()
    }

    /// Whether the sink retries events to which the target denies access.
    pub fn is_retry_denied(&self) -> bool {
        lock(&self.retry).as_ref().is_some_and(|(retry, _)| retry.is_denied)
    }

    pub fn is_empty(&self) -> bool {
        lock(&self.present).is_empty() && lock(&self.retry).is_none()
    }
}
