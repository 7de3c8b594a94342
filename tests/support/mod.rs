//! Shared test code: servers, a bed (a test's own database and topics), the binary as a child process, and readers of
//! its output.

pub mod beds;
pub mod browser;
pub mod cli;
pub mod db;
pub mod faults;
pub mod http;
pub mod java;
pub mod kafka;
pub mod load;
pub mod machine;
pub mod mongodb;
pub mod mysql;
pub mod postgres;
pub mod queues;
pub mod registry;
pub mod relay;
pub mod server;
pub mod target;
mod text;
pub mod verify;
pub mod wait;

pub use beds::any::{ANY_OUTBOX, Bed, DEAD_LETTERS, ordinary_tables};
pub use beds::app::Event;
pub use beds::postgres::{OUTBOX, TestBed};
pub use db::Db;
pub(crate) use db::over_each;
pub use machine::{heavy, unique_name};
pub use postgres::{Emit, message};
pub use text::{EditText, as_logged};
pub use wait::{DEADLINE, eventually, found, reaches};

/// A variable that `tools/servers.sh env` prints.
///
/// # Panics
/// If the variable is not set. A test without its server fails; it is never skipped.
pub fn variable(name: &str) -> String {
    std::env::var(name).unwrap_or_else(|_| {
        panic!("{name} is not set: run `make test`, or `make up` and `eval \"$(tools/servers.sh env)\"` first")
    })
}
