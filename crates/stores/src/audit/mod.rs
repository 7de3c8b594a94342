//! Two optional records of what happened to a pipeline's events: the audit log (`spec.audit`) and dispatch records
//! (`spec.dispatches`).
//!
//! Writes to disk follow these rules:
//!
//! - An event's line is written to the audit log before the event counts in the metrics or in the acknowledged
//!   position. So a killed process loses no line of a counted event.
//! - The audit log is synced before a position is saved. So a power loss can only lose the lines of events that will be
//!   delivered again.
//! - An exactly-once sink commits the position in its own transaction, and committed events are never delivered again.
//!   So their lines are synced to a separate file before the commit begins (`prepared`). They enter the audit log once
//!   the commit is known to have succeeded: at once, or after a crash by a comparison with the committed position.
//!
//! So an event may get two lines, but never none. The line of an event that is known to have been settled before is
//! marked as a duplicate (`furthest`).
//!
//! One thread writes for all sinks of a pipeline (`writer`). The relay gives it entries (`journal`), and holds back
//! their position until they are written. The hash chain of the lines (`chain`) can be verified on its own (`verify`).

mod chain;
mod dispatches;
mod entry;
mod files;
mod furthest;
mod handles;
mod log_file;
mod preflight;
mod prepared;
mod replayed;
mod shared_log;
mod verify;
mod writer;

pub use chain::LineHash;
pub use dispatches::DispatchLog;
pub use entry::{AuditEntry, AuditOutcome};
pub use files::{is_audit_log_locked, list_rotated_files, rotation_number};
pub use handles::{AuditHandle, AuditSender};
pub(crate) use log_file::AuditLogError;
pub use preflight::check_audit_files;
pub use replayed::ReplayedAuditLines;
pub use verify::{AuditVerifier, LineFault};
