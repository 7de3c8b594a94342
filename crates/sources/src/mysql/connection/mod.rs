//! The server that is read: how it is chosen, what it says about itself, and how it is asked for its binlog.

pub(crate) mod catalog;
pub(super) mod dump;
pub(super) mod dump_error;
pub(super) mod endpoint;
pub(super) mod managed;
pub(super) mod role;
pub(super) mod server;
