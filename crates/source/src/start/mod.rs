//! The start of a connection: the questions that a source answers, and the rules that decide from the answers.
//!
//! The driver in `factories/sources/start.rs` has the order of the steps, for `run` and for `check`. It asks a [`LogServer`],
//! and gives the answers to `decision.rs`. That file has the rules for gaps and first starts, on all databases.

mod accepted_gap;
mod decision;
mod plan;
mod profile;
mod server;

pub use accepted_gap::AcceptedGap;
pub use decision::{LoadedPast, StartObstacle, StartTerms, WaitingRows};
pub use plan::{ReadTerms, StartPlan, StreamPurpose, WantedPosition, WantedStart};
pub use profile::{ReaderPast, ReaderProfile};
pub use server::{FirstStartAnswer, LogServer};
