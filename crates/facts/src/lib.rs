//! How the parts of a pipeline report facts, and the few handles through which they share state.
//!
//! A part gives each [`Fact`] to a [`Reporter`], which cannot be read. The crate `observe` folds the facts into the status, and
//! no decision depends on that status. State that a decision needs has its own handle, such as [`AccessHistory`] or
//! [`Control`]. Begin with [`PipelineHandles`] and [`SinkHandles`], which list them.

mod access;
mod control;
mod counts;
mod delivered;
pub mod events;
mod fact;
pub mod group_view;
mod handles;
pub mod histogram;
mod hold;
mod lifecycle;
pub mod notices;
mod obstacles;
mod overlap;
mod passing_answers;
pub mod progress;
mod refusals;
mod retained_log;
mod source;
mod stored_counts;
mod target_loss;
pub mod trace;
mod waiting;

use std::sync::{Mutex, MutexGuard, PoisonError};

pub use access::{AccessHistory, RequiredAccess};
pub use control::{Control, GiveUpRefusal, GiveUpRequest, GiveUpRequests, PlannedGiveUp};
pub use counts::{EventCounts, InFlight, Totals};
pub use delivered::Delivered;
pub use fact::{Counter, Fact, Observer, Reporter, SourceEvidence};
pub use handles::{Outputs, PipelineHandles, SinkHandles};
pub use hold::{BlockingEvent, Hold, HoldState};
pub use lifecycle::{Lifecycle, PipelinePart, State};
pub use obstacles::{Obstacle, Obstacles, SinkRetry};
pub use overlap::{LastRun, ResendOverlap};
pub use passing_answers::{PassingAnswer, PassingAnswers};
pub use refusals::Refusals;
pub use retained_log::{RetainedLog, bytes_to_log_end};
pub use source::SourceHandle;
pub use stored_counts::{DeadLetterCounts, KeptRows, MarkProgress, OutboxSize};
pub use target_loss::{
    AcknowledgedWrites, DropCause, ReplicationRisk, TargetLoss, TargetLossState, TargetLossStore, TargetLosses,
};
pub use waiting::{BusyKey, FailedAttempts, WaitingEvent};

/// The log, the status and the page show this for `run --dev`.
pub const DEV_WARNING: &str = "--dev keeps no position, so events can be lost";

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
