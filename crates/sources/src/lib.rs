//! Sources. Each source reads one database's log and sends the events to the relay, in log order.
//!
//! A source owns its connection and keeps answering the server even while the relay is blocked. It sends
//! [`LogBatch`](tailpost_core::batch::LogBatch)es. It gets back only the saved position, which it may then confirm to the server.
//!
//! `contract/mod.rs` lists all that a source must do.

pub mod backfill;
pub mod backfill_plan;
pub mod channel;
pub mod cleanup;
pub mod contract;
pub mod database;
pub mod discovery;
mod error;
pub mod layouts;
pub mod mongodb;
pub mod mysql;
mod options;
pub mod ownership;
pub mod postgres;
pub(crate) mod progress;
pub mod replay;
mod select;
mod sql;
mod sql_dialect;
mod table_coverage;
pub mod test_log;

pub use channel::batches::BatchSender;
pub use channel::read_ahead::ReadAhead;
pub use channel::{CheckpointRequest, CheckpointResponder, LogChannel, StartPositionSource};
pub use contract::LogEnd;
pub use error::{DatabaseError, Fault, RecoveryAction, SourceError};
pub(crate) use error::{OwnershipError, TableError};
pub(crate) use options::checkpoint_to_source_position;
pub use options::{RecoveryOverride, SourceOptions};
pub use ownership::{GivenFlag, PipelineIdentity, PositionOrMarks};
pub use replay::time_range::TimeRange;
pub use sql_dialect::SqlDialect;
pub use table_coverage::TableCoverageReport;
