//! The replication connection, the control connection, and the server that they go to.

pub(super) mod client;
pub(super) mod control;
pub(super) mod managed;
pub(super) mod pooler;
pub(super) mod server_choice;
