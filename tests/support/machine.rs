//! Shares the machine's names, ports and cores among tests. Each test may be a process, so they agree by file locks.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::found;

fn shared_file(name: &str) -> File {
    let folder = std::env::temp_dir().join(format!("tailpost-tests-{}", rustix::process::getuid().as_raw()));
    fs::create_dir_all(&folder).expect("a directory for the locks");
    let mut options = File::options();
    options.read(true).write(true).create(true).truncate(false);
    options.open(folder.join(name)).expect("a lock file")
}

/// The next value of a counter that all tests share.
pub fn next_number(counter: &str) -> u64 {
    let (file, mut bytes) = (shared_file(counter), [0; 8]);
    file.lock().expect("the counter's lock");
    // A new file is empty, and counts as 0.
    let number = file
        .read_exact_at(&mut bytes, 0)
        .map_or(0, |()| u64::from_le_bytes(bytes));
    file.write_all_at(&(number + 1).to_le_bytes(), 0)
        .expect("a writable counter");
    number
}

/// Returns the guard for a test that keeps the cores busy for long. At most two such tests run at a time.
pub fn heavy() -> File {
    found(Duration::from_secs(3600), "a turn among the heavy tests", || {
        ["heavy-1", "heavy-2"]
            .into_iter()
            .map(shared_file)
            .find(|file| file.try_lock().is_ok())
    })
}

/// A short name that is unique among tests and test runs. It has only letters and digits, and begins with a letter.
pub fn unique_name() -> String {
    let now = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .expect("a clock after 1970");
    format!("t{:07x}{:03}", now.as_secs() & 0xFFF_FFFF, next_number("names") % 1000)
}
