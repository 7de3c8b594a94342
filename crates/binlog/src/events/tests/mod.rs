//! Binlog events for tests: recorded from real servers, and made up.

pub(super) mod golden;
pub(super) mod sample;
