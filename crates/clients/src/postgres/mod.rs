//! Connects to PostgreSQL and logs in, for the source and for the shared store.

pub mod backend;
pub mod client;
pub mod endpoint;
mod error;
mod handover;
pub mod login;
mod pooler;

pub use error::{PostgresClientError, PostgresServerError};
