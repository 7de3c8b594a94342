//! Reads the rows of a backfill from one snapshot of an SQL database.

pub(super) mod chunks;
mod key_file;
mod key_query;
mod keys;
mod order;
pub(super) mod plan;
pub(super) mod preflight;
mod replay;
pub(super) mod snapshot;
