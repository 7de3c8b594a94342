//! Everything that tailpost keeps over a restart: checkpoints, dead letters, the audit log, sequence numbers and the
//! notes of delivered rows.
//!
//! Begin with [`checkpoints`]. The crate `state` names and writes the files of the state directory, and [`shared`] keeps
//! state on a server instead. [`earlier_runs`] searches all of these for traces of a pipeline, and [`leftovers`]
//! removes them.

pub mod audit;
pub mod checkpoints;
pub mod dead_letters;
pub mod delivered;
pub mod earlier_runs;
pub mod leftovers;
pub mod sequences;
pub mod shared;
