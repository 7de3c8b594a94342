//! The source for PostgreSQL 14 and later, by logical replication with pgoutput.
//!
//! Begin with [`PostgresSource`]. `start/session.rs` has the steps of a connection, `stream` reads the socket, `pgoutput`
//! decodes each message, and `assemble` makes events of them. `monitor` watches the slot and the publication meanwhile.

mod adapter;
mod admin_sql;
mod assemble;
#[cfg(feature = "bench")]
pub mod bench;
mod connection;
pub mod dev_slot;
pub mod discovery;
mod error;
mod leftovers;
mod lock_free_sql;
mod monitor;
mod moving_rows;
mod open_writers;
mod pgoutput;
mod preflight;
mod publication;
mod reading;
mod slot;
mod start;
mod stream;
mod table_access;
#[cfg(test)]
mod tests;
mod unique_indexes;

pub use adapter::{PostgresSource, inherit_last_event_end_lsn};
pub use error::PostgresError;
pub use monitor::replay_slot::ReplaySlot;
pub use preflight::capacity::ServerCapacity;
pub use publication::temporary::TemporaryPublication;
pub use slot::{Slot, create_temporary_publication};

/// The oldest supported version, as `server_version_num`. pgoutput sends logical messages since PostgreSQL 14.
const OLDEST_VERSION: u32 = 140_000;
