//! Shared test code: servers, a bed (a test's own database and topics), the binary as a child process, and readers of
//! its output.

pub mod any_bed;
pub mod app;
pub mod bed;
pub mod binlog;
pub mod browser;
pub mod cli;
pub mod db;
pub mod denial;
pub mod disk_copy;
pub mod http;
pub mod java;
pub mod kafka;
pub mod load;
pub mod mysql;
pub mod mysql_bed;
pub mod mysql_conn;
pub mod place;
pub mod plot;
pub mod postgres;
pub mod proxy;
pub mod queues;
pub mod relay;
pub mod remedy;
pub mod runs;
pub mod server;
pub mod stored;
pub mod target;
pub mod wait;

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Condvar, Mutex, PoisonError};
use std::time::{SystemTime, UNIX_EPOCH};

pub use any_bed::{ANY_OUTBOX, Bed, DEAD_LETTERS, ordinary_tables};
pub use app::Event;
pub use bed::{OUTBOX, TestBed};
pub use db::Db;
pub(crate) use db::over_each;
pub use postgres::{Emit, message};
pub use wait::{DEADLINE, eventually, found, reaches};

/// A guard for a test that keeps the cores busy for long. At most two such tests run at a time.
pub struct Heavy(());

static HEAVY: (Mutex<u8>, Condvar) = (Mutex::new(2), Condvar::new());

pub fn heavy() -> Heavy {
    let left = HEAVY.0.lock().unwrap_or_else(PoisonError::into_inner);
    let mut left = HEAVY
        .1
        .wait_while(left, |left| *left == 0)
        .unwrap_or_else(PoisonError::into_inner);
    *left -= 1;
    Heavy(())
}

impl Drop for Heavy {
    fn drop(&mut self) {
        *HEAVY.0.lock().unwrap_or_else(PoisonError::into_inner) += 1;
        HEAVY.1.notify_one();
    }
}

/// A short name that is unique among tests and test runs. It has only letters and digits, and begins with a letter.
pub fn unique_name() -> String {
    static COUNT: AtomicU32 = AtomicU32::new(0);
    let now = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .expect("a clock after 1970");
    let run = (now.as_millis() as u64 ^ u64::from(std::process::id()) << 20) & 0xFFF_FFFF;
    format!("t{run:07x}{:02}", COUNT.fetch_add(1, Ordering::Relaxed))
}

/// A variable that `tools/servers.sh env` prints.
///
/// # Panics
/// If the variable is not set. A test without its server fails; it is never skipped.
pub fn variable(name: &str) -> String {
    std::env::var(name).unwrap_or_else(|_| {
        panic!("{name} is not set: run `make test`, or `make up` and `eval \"$(tools/servers.sh env)\"` first")
    })
}
