//! Reads the rows of a backfill from one snapshot of an SQL database.

pub(crate) mod chunks;
mod key_file;
mod key_query;
pub(crate) mod keys;
pub(crate) mod order;
pub(crate) mod snapshot;
