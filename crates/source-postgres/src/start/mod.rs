//! The checks and decisions before a replication stream starts.

mod decision;
pub(crate) mod first_start;
pub(crate) mod log_end;
pub(crate) mod long_wait;
pub(crate) mod notice;
mod opening;
pub(crate) mod ownership;
pub(crate) mod same_log_check;
pub(crate) mod session;
pub(crate) mod setup;
pub(crate) mod slot_copy_decoding;
mod slot_creation;
mod slot_lock;
pub(crate) mod timeline;
pub(crate) mod wal_level;
