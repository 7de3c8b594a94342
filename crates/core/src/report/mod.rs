//! The forms in which errors and findings are reported to people.

pub mod diagnosis;
pub mod error_text;
pub mod finding;
pub mod leftover;
pub mod log_throttle;
pub mod plural;
pub mod shell;
