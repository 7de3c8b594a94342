//! The forms in which errors and findings are reported to people.

pub mod diagnosis;
pub mod error_text;
pub mod finding;
pub(crate) mod leftover;
pub(crate) mod log_throttle;
pub(crate) mod shell;
