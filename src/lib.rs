//! tailpost relays transactional outbox events from a database's log to Kafka, a queue or HTTP.
//!
//! This crate has the commands. `docs/architecture.md` describes the crates below it, and their rules.

pub mod cli;
#[cfg(test)]
mod tests;
