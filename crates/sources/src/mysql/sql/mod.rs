//! Parses the SQL statements in the binlog. Does no I/O.

pub(super) mod ddl;
pub(super) mod statement;
