//! Waiting for a named condition. A test never sleeps for a while and hopes.

use std::thread::sleep;
use std::time::{Duration, Instant};

/// Far longer than any step takes on a slow machine. Only a failing test waits this long.
pub const DEADLINE: Duration = Duration::from_secs(60);
/// The first and the longest pause between checks. The pause grows so that a long wait uses little CPU.
const POLL: Duration = Duration::from_millis(5);
const MAX_POLL: Duration = Duration::from_millis(50);

/// Waits until `condition` holds.
///
/// # Panics
/// After `deadline`, with `what` in the message.
pub fn eventually(deadline: Duration, what: &str, mut condition: impl FnMut() -> bool) {
    found(deadline, what, || condition().then_some(()));
}

/// Waits until `count` reaches `goal`. The deadline restarts whenever the count grows, so a slow machine fails no test.
///
/// # Panics
/// When the count has not grown for [`DEADLINE`].
pub fn reaches(goal: u64, what: &str, mut count: impl FnMut() -> u64) {
    let mut reached = count();
    while reached < goal {
        reached = found(DEADLINE, &format!("{goal} {what}; there are {reached}"), || {
            sleep(MAX_POLL / 2);
            Some(count()).filter(|now| *now > reached)
        });
    }
}

/// Waits until `search` finds something.
///
/// # Panics
/// After `deadline`, with `what` in the message.
pub fn found<T>(deadline: Duration, what: &str, mut search: impl FnMut() -> Option<T>) -> T {
    let end = Instant::now() + deadline;
    let mut poll = POLL;
    loop {
        if let Some(found) = search() {
            return found;
        }
        assert!(
            Instant::now() < end,
            "within {} s there was not: {what}",
            deadline.as_secs()
        );
        sleep(poll);
        poll = (poll + poll / 4).min(MAX_POLL);
    }
}
