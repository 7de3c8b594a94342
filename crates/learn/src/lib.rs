//! Learns the settings of a new pipeline file, for `tailpost init`. The file replaces a poller: the application's own relay.
//!
//! Columns, rows and records go in, and settings and warnings come out. Nothing here reads a server, a file or a variable.
//!
//! Begin with [`mapping`], which guesses each field's column. [`records`] compares with the poller's records, and [`waiting`]
//! finds the rows that the poller has not sent.

pub mod field;
pub mod mapping;
pub mod placeholder;
pub mod records;
pub mod remarks;
pub mod sample;
#[cfg(test)]
mod tests;
pub mod waiting;
