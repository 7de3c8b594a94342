//! The checks and decisions before a replication stream starts.

mod decision;
pub(crate) mod log_end;
pub(super) mod long_wait;
pub(super) mod notice;
pub(super) mod ownership;
pub(super) mod same_log_check;
pub(super) mod session;
pub(super) mod setup;
pub(super) mod slot_copy_decoding;
mod slot_creation;
mod slot_lock;
pub(super) mod timeline;
pub(super) mod wal_level;
