//! Parses the SQL statements in the binlog. Does no I/O.

pub(crate) mod ddl;
pub(crate) mod statement;
