//! Tests of behaviour that only one database has, and of the driver that starts each source.
//! The tests in `guarantees` run on all databases.

mod mongodb;
pub(crate) mod mysql;
pub(crate) mod postgres;
mod start_order;
