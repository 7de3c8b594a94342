//! The data that all layers share: events, records, positions, acknowledgements and reasons.
//!
//! Nothing here reads a file or a socket.

pub mod acks;
pub mod batch;
pub mod client_cache;
pub mod dead_letter;
pub mod delivery;
pub mod event;
pub mod failpoint;
pub mod float_text;
pub mod hex;
pub mod histogram;
pub mod position;
pub mod progress;
pub mod receipt;
pub mod record;
pub mod report;
pub mod row;
pub mod scope;
pub mod sequence_fault;
pub mod skip;
pub mod status;
pub mod time;
