//! Rows for tests: recorded from real servers, and made up.

pub(super) mod golden;
pub(super) mod model;
pub(super) mod sample;
