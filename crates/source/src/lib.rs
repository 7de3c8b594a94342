//! Sources. Each source reads one database's log and sends the events to the relay, in log order.
//!
//! A source owns its connection and keeps answering the server even while the relay is blocked. It sends
//! [`LogBatch`](tailpost_core::batch::LogBatch)es. It gets back only the saved position, which it may then confirm to the server.
//!
//! `contract/mod.rs` lists all that a source must do.

pub mod backfill_plan;
pub mod channel;
pub mod contract;
pub mod discovery;
pub mod error;
pub mod layouts;
mod options;
pub mod ownership;
pub mod progress;
pub mod replay;
pub mod select;
mod sql_dialect;
pub mod table_coverage;

pub use channel::batches::BatchSender;
pub use channel::read_ahead::ReadAhead;
pub use channel::{CheckpointRequest, CheckpointResponder, LogChannel, StartPositionSource};
pub use contract::LogEnd;
pub use error::{DatabaseError, Fault, OwnershipError, RecoveryAction, SourceError, TableError};
pub use options::{RecoveryOverride, SourceOptions, checkpoint_to_source_position};
pub use ownership::{GivenFlag, PipelineIdentity, PositionOrTraces};
pub use replay::time_range::TimeRange;
pub use sql_dialect::SqlDialect;
pub use table_coverage::TableCoverageReport;
