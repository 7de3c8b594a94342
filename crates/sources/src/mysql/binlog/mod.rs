//! Decodes the binlog events of MySQL and MariaDB: the bytes of one event become one [`BinlogEvent`].
//!
//! This module does no I/O. [`stream`](super) handles the connection and its packets, and the row decoder interprets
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
pub(super) mod xid;

pub(crate) use decoder::EventDecoder;
pub(crate) use error::BinlogError;
pub(crate) use event::BinlogEvent;
pub(crate) use gtid::GtidEvent;
pub(crate) use header::EventHeader;
pub(crate) use kind::EventKind;
pub(crate) use large_event::LargeRowsEventBody;
pub(crate) use mariadb::MariadbGtidEvent;
pub(crate) use payload::{PayloadEvent, PayloadReader};
pub(crate) use position_events::{Heartbeat, HeartbeatPosition};
pub(crate) use rows::{RowsEvent, RowsHeader, RowsKind};
pub(crate) use statement::QueryEvent;
