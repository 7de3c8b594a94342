//! Decodes the binlog events of MySQL and MariaDB: the bytes of one event become one [`BinlogEvent`].
//!
//! This module does no I/O. The MySQL source handles the connection and its packets, and the row decoder interprets
//! table maps and rows. Only names and decompressed data are copied, and every length is checked before use. No event
//! is skipped silently: each becomes a [`BinlogEvent`] or an error.
//!
//! | module | its part |
//! |---|---|
//! | `header`, `kind` | the 19 bytes before each event |
//! | `decoder` | checksums, the state of a stream, which event is read by what |
//! | `event` | what an event can be |
//! | `format`, `position_events` | how the file is to be read, and where the stream is in it |
//! | `gtid`, `varlen`, `mariadb` | how a transaction begins |
//! | `statement`, `rows` | what it does |
//! | `large_event` | rows events that are read in pieces |
//! | `payload`, `inflate` | what either server compresses |
//! | `reader`, `error` | walking bytes, and what is wrong with them |

mod decoder;
mod error;
mod event;
mod format;
mod gtid;
mod header;
mod inflate;
mod kind;
mod large_event;
mod mariadb;
mod payload;
mod position_events;
mod reader;
mod rows;
mod statement;
#[cfg(test)]
mod tests;
mod varlen;
pub mod xid;

pub use decoder::EventDecoder;
pub use error::BinlogError;
pub use event::BinlogEvent;
pub use gtid::GtidEvent;
pub use header::EventHeader;
pub use kind::EventKind;
pub use large_event::LargeRowsEventBody;
pub use mariadb::MariadbGtidEvent;
pub use payload::{PayloadEvent, PayloadReader};
pub use position_events::{Heartbeat, HeartbeatPosition};
pub use rows::{RowsEvent, RowsHeader, RowsKind};
pub use statement::QueryEvent;
