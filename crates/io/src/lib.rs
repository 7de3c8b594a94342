//! Everything that sources, processors and sinks share to reach the outside: encoders, clients of servers, and stores.

pub mod clients;
pub mod encoding;
pub mod stores;
