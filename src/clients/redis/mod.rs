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

pub(crate) use connection::{RedisConnection, reply_text};
pub(crate) use failure::{NEEDS_MINID, RedisFailure};
pub(crate) use nodes::{RedisNodes, hash_slot};
pub(crate) use unreplicated_writes::spawn_replica_watch;
pub(crate) use wire::PackedCommands;
