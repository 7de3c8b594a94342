//! The checks and decisions before a binlog stream starts.

mod binlog_comparison;
pub(super) mod binlog_mismatch;
pub(super) mod given_position;
pub(super) mod ownership;
pub(super) mod session;
pub(super) mod setup;
