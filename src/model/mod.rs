//! The data that all layers share: events, records, positions, acknowledgements, reasons, states and counters.
//!
//! Nothing here reads a file or a socket.

pub mod acks;
pub mod batch;
pub mod calendar;
pub mod dead_letter;
pub mod delivery;
pub mod diagnosis;
pub mod error_text;
pub mod event;
pub mod failpoint;
pub mod finding;
pub mod group;
pub mod gtid;
pub mod hex;
pub mod histogram;
pub mod moment;
pub mod notices;
pub mod outgoing;
pub mod position;
pub mod progress;
pub mod receipt;
pub mod record;
pub(crate) mod repeats;
pub mod row;
pub mod scope;
pub mod sequence_fault;
pub mod skip;
pub mod status;
pub mod timer;
pub mod trace;
