//! The part of a pipeline's state that needs no server's client: the state directory's files, the traces of earlier runs,
//! and the handle of a checkpoint's lock. The crate `stores` builds on it, and reaches the servers.
//!
//! Begin with [`state_files`], which names the files. [`private_file`] creates them, and [`atomic_file`] replaces them.

pub mod atomic_file;
mod checkpoint_lock;
pub mod disk;
pub mod earlier_runs;
pub mod line_end;
mod one_line_file;
pub mod private_file;
pub mod state_files;

pub use checkpoint_lock::{CheckpointLock, LOCK_IDLE_TIMEOUT, LockState, LockStateSender};
pub use one_line_file::OneLineStateFile;
pub use state_files::StateFileKind;
