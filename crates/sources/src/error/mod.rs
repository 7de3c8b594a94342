//! The errors that all sources share.

mod table;

pub(crate) use table::TableError;
