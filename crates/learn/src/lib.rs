//! Learns from a poller's work which pipeline file replaces the poller, for `tailpost init`.
//!
//! Rows and records go in, and settings and warnings come out. Nothing here reads a server, a file or a variable.

pub mod field;
pub mod mapping;
pub mod placeholder;
pub mod records;
pub mod remarks;
pub mod sample;
#[cfg(test)]
mod tests;
pub mod waiting;
