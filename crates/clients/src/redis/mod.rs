//! Connections to Redis and Valkey, for the sink and for the shared store.
//!
//! `WATCH` and `WAIT` apply to the connection that they are sent on. The library's clients for clusters and sentinels
//! hide their connections and replace them silently, so tailpost finds the primary itself.

mod connection;
mod failure;
mod info;
mod nodes;
mod sentinels;
mod socket;
mod unreplicated_writes;
mod wire;

pub use connection::{RedisConnection, reply_text};
pub use failure::{MINID_REMEDY, NEEDS_MINID, RedisFailure};
pub use nodes::{RedisNodes, hash_slot};
pub use unreplicated_writes::spawn_replica_watch;
pub use wire::PackedCommands;
