//! Decodes the rows in the binlog. A TABLE_MAP event becomes a [`TableDecodePlan`], which is used to decode the following
//! rows events.
//!
//! This module does no I/O. Values are formatted as the server prints them (`CAST(… AS CHAR)`, in UTF-8, with TIMESTAMP
//! in UTC). The exceptions are display attributes, which the binlog does not record: the zeros of ZEROFILL, and the
//! fixed digits of FLOAT(M,D) and DOUBLE(M,D).
//!
//! The decoder does not guess. It fails if neither the binlog nor a table description has a needed detail, or if no
//! server would store the bytes. No input causes a panic. A stated length is allocated only if the input contains that
//! many bytes, or can decompress to them.
//!
//! | module | its part |
//! |---|---|
//! | `table_map`, `optional_metadata`, `column_type`, `declared_type` | what the log says of a table |
//! | `described` | what the database says of it |
//! | `plan` | both put together, once for many events |
//! | `walk` | the rows of an event |
//! | `cell`, `format` | a cell's bytes as a value |
//! | `charset`, `compressed`, `decimal`, `jsonb`, `uuid_and_inet`, `temporal`, `old_temporal` | single types |

mod cell;
mod charset;
mod column_type;
mod compressed;
mod decimal;
mod declared_type;
mod described;
mod format;
mod jsonb;
mod old_temporal;
mod optional_metadata;
mod plan;
mod table_map;
mod temporal;
#[cfg(test)]
mod tests;
mod uuid_and_inet;
mod walk;

pub use charset::Charset;
pub use described::{DescribedColumn, DescribedTable};
pub use jsonb::{JsonbError, write_as_json_text};
pub use plan::{PlanError, TableDecodePlan};
pub use table_map::{GuessedColumn, GuessedTable, RetypedColumn, TableMap, TableMapError, TableMapFlavor};
pub use walk::{RowError, RowIterator, RowPair, RowSplitter, SplitRow, count_rows};
