//! Everything that tailpost keeps over a restart: checkpoints, dead letters, the audit log, sequence numbers and the
//! notes of delivered rows.
//!
//! Begin with [`checkpoints`]. [`state_files`] names the files of the state directory, and [`shared`] keeps state on a server
//! instead. [`earlier_runs`] searches all of these for traces of a pipeline, and [`leftovers`] removes them.

mod atomic_file;
pub mod audit;
pub mod checkpoints;
pub mod dead_letters;
pub mod delivered;
pub mod disk;
pub mod earlier_runs;
pub mod leftovers;
pub mod line_end;
pub mod private_file;
pub mod sequences;
pub mod shared;
pub mod state_files;
