//! The PostgreSQL source.

mod connection;
mod encodings;
pub(crate) mod failover;
mod gaps;
mod large_transaction;
mod lock;
mod login;
mod new_tables;
mod pooler;
mod publication;
mod refusal;
mod resume;
mod row_keys;
mod rows;
mod server_choice;
pub(crate) mod slot;
mod starts;
