//! The replication connection, the control connection, and the server that they go to.

pub(crate) mod client;
pub(crate) mod control;
pub(crate) mod managed;
pub(crate) mod pooler;
pub(crate) mod server_choice;
