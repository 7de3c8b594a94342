//! The MySQL and MariaDB source.

mod alter;
mod capture;
mod check;
mod clusters;
mod compressed;
mod connection;
mod encrypted;
pub(crate) mod failover;
mod gaps;
mod lock;
mod many_rows;
mod many_tables;
mod other_log;
mod positions;
mod progress;
mod rows;
mod servers;
mod statement;
mod xa;
