//! tailpost relays transactional outbox events from a database's log to Kafka, a queue or HTTP.
//!
//! This crate has the commands. Begin with `crates/core/src/lib.rs`, which follows one event from the log to the checkpoint.
//! `docs/architecture.md` describes the crates, and their rules.

pub mod cli;
#[cfg(test)]
mod tests;
