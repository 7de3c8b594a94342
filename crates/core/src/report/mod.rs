//! The forms in which errors and findings are reported to people.
//!
//! Begin at [`Failure`], through which an error gives its cause, its remedies and its [`RecoveryAction`]. Cause and
//! remedies travel as a [`Diagnosis`]. They become text only at the edge: in [`log_failure!`] or [`Diagnosis::line`].

mod diagnosis;
pub mod error_text;
mod failure;
pub mod finding;
pub mod leftover;
pub mod log_throttle;
#[doc(hidden)]
pub mod nested;
pub mod plural;
pub mod shell;
pub mod sql;

pub use tailpost_macros::{Failure, diagnosis};

pub use self::diagnosis::{ACCOUNT, CauseAndRemedy, Diagnosis};
pub use self::failure::{Failure, RecoveryAction};
pub use crate::log_failure;
