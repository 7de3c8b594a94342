//! Decodes the binlog of MySQL and MariaDB. Bytes go in and values come out, without I/O.
//!
//! Begin with [`events::EventDecoder`], which decodes one event. [`rows`] decodes the table maps and the rows inside them.

mod byte_reader;
pub mod events;
pub mod rows;
