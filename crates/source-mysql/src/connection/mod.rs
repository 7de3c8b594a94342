//! The server that is read: how it is chosen, what it says about itself, and how it is asked for its binlog.

pub(crate) mod catalog;
pub(crate) mod dump;
pub(crate) mod dump_error;
pub(crate) mod endpoint;
pub(crate) mod managed;
pub(crate) mod role;
pub(crate) mod server;
pub(crate) mod unique_indexes;
