//! tailpost relays transactional outbox events from a database's log to Kafka. It reads PostgreSQL by logical
//! replication, and MySQL and MariaDB through the row-based binlog.
//!
//! An event goes from [`sources`] through [`processors`] to [`sinks`], which [`relay`] joins. Only a position flows back, and
//! always in this order: acknowledged, saved, confirmed. `docs/architecture.md` describes the layers and their rules.

pub mod cli;
pub mod clients;
pub mod config;
pub mod convert;
mod encoding;
pub mod json;
pub mod model;
pub mod observe;
pub mod processors;
mod readers;
pub mod relay;
pub mod sinks;
pub mod sources;
pub mod status;
pub mod stores;
pub mod supervisor;
#[cfg(test)]
mod tests;
