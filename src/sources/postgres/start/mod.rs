//! The checks and decisions before a replication stream starts.

pub(crate) mod log_end;
mod long_wait;
pub(super) mod notice;
pub(super) mod ownership;
pub(super) mod recognition;
pub(super) mod session;
pub(super) mod setup;
mod slot_creation;
mod slot_lock;
pub(super) mod timeline;
pub(super) mod trial;
pub(super) mod wal_level;
