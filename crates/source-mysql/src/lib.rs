//! The source for the row binlog of MySQL 8.0 and later, or MariaDB 10.6 and later.
//!
//! Begin with [`MysqlSource`]. `start/session.rs` has the steps of a connection, `stream` reads the socket, the crate
//! `binlog` decodes the bytes, and `assemble` makes events of them. `history` finds the names of columns that the binlog
//! leaves out.

mod adapter;
mod assemble;
#[cfg(feature = "bench")]
pub mod bench;
mod connection;
pub mod discovery;
mod error;
mod history;
mod leftovers;
mod monitor;
mod preflight;
mod reading;
mod sql;
mod start;
mod stream;
mod table_access;

pub use adapter::MysqlSource;
pub use error::MysqlError;
