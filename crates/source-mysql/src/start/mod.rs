//! The checks and decisions before a binlog stream starts.

mod binlog_comparison;
pub(crate) mod binlog_mismatch;
mod earlier_runs;
pub(crate) mod given_position;
pub(crate) mod session;
pub(crate) mod setup;
