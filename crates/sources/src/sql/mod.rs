//! Reads and deletes the rows of an SQL database. The backfill, the refill, the replay and the clean-up use this module.

mod backfill;
mod cheap_queries;
mod connection;
mod dialect;
mod explain;
mod partitions;
mod queries;
mod refill;
mod rows;
mod sample;
mod statements;
mod table;

pub(crate) use connection::{
    DeleteOutcome, QueryRow, SqlConnection, SqlDatabase, TableConnection, connect_and_query_log_end,
};
pub use dialect::SqlDialect;
use explain::PlannedSort;
pub(crate) use partitions::{OldPartition, PartitionAttachment, Partitions};
pub(crate) use rows::SqlRows;
pub use statements::TimeRange;
pub(crate) use statements::join_with_and;
pub(crate) use table::{CatalogColumn, ColumnUse, TableDescription, TimeColumn};

pub(crate) use crate::TableError;
