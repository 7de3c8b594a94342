//! Connects to PostgreSQL and logs in, for the source and for the shared store.

pub(crate) mod backend;
pub(crate) mod endpoint;
mod error;
pub(crate) mod handover;
pub(crate) mod login;
mod pooler;
mod scram;

pub(crate) use error::{PostgresClientError, PostgresServerError};
