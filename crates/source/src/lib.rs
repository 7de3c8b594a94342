//! The contract of a source, and the rules that all sources share. Each database's adapter is in its own crate, `source-*`.
//!
//! Begin with [`contract::Source`]. A source sends batches of events into a [`LogChannel`], in log order. It gets back only the
//! saved position, which it may then confirm to the server. It keeps answering the server even while the relay is blocked.
//!
//! [`start`] decides where a connection begins, and [`PipelineIdentity`] decides whether a position is this pipeline's.
//! [`SourceError`] says what follows a failure.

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
pub mod start;
pub mod table_coverage;

pub use channel::batches::BatchSender;
pub use channel::read_ahead::ReadAhead;
pub use channel::{CheckpointRequest, CheckpointResponder, LogChannel, StartPositionSource};
pub use contract::LogEnd;
pub use error::{DatabaseError, Fault, OwnershipError, SourceError, TableError};
pub use options::{RecoveryOverride, SourceOptions};
pub use ownership::{GivenFlag, PipelineIdentity, PositionOrTraces};
pub use replay::time_range::TimeRange;
pub use sql_dialect::SqlDialect;
pub use table_coverage::TableCoverageReport;
