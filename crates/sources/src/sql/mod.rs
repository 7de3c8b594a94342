//! Reads and deletes the rows of an SQL database. The backfill, the refill, the replay and the clean-up use this module.

mod backfill;
pub(crate) mod bytea;
mod cheap_queries;
mod connection;
mod explain;
mod partitions;
mod queries;
mod refill;
mod rows;
mod sample;
mod statements;
mod table;
pub(crate) mod type_name;

pub(crate) use connection::{
    DeleteOutcome, QueryRow, SqlConnection, SqlDatabase, TableConnection, connect_and_query_log_end,
};
use explain::PlannedSort;
pub(crate) use partitions::{OldPartition, PartitionAttachment, Partitions};
pub(crate) use rows::SqlRows;
pub(crate) use statements::{join_with_and, time_range_condition};
pub(crate) use table::{CatalogColumn, ColumnUse, TableDescription, TimeColumn};
