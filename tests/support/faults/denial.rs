//! Takes a pipeline's right to write away under load, and gives it back.

use std::time::Duration;

use crate::support::Bed;
use crate::support::load::{Committed, Load, Plan};
use crate::support::relay::Relay;

/// A sink's keys with which a single failure that counts would make a dead letter.
pub const ONE_ATTEMPT: &str = ", retry: {max_attempts: 1, base_delay: 50ms, max_delay: 500ms}";
const SECONDS: u64 = 10;
const STEP: u64 = 40;

/// `allow` gives or takes the right, and `answer` is a part of the target's refusal. Returns the events, which are all
/// published.
pub fn outlast_denial(bed: &Bed, relay: &mut Relay, answer: &str, allow: impl Fn(bool)) -> Committed {
    let plan = Plan {
        connections: 2,
        keys: 20,
        messages: (SECONDS + 2) * STEP,
        batch: 10,
    };
    relay.start_ready();
    let load = Load::start_held(bed, plan);
    load.allow(STEP);
    relay.wait_published(STEP);
    load.allow(STEP);
    allow(false);
    for _ in 0..SECONDS {
        // This is the length of the fault, and no wait for a condition.
        std::thread::sleep(Duration::from_secs(1));
        load.allow(STEP);
    }
    let alert = relay.wait_alert("denied");
    assert!(alert.contains(answer) && alert.contains("Remedy: "), "{alert}");
    relay.wait_not_ready(answer);
    allow(true);
    relay.wait_published(plan.messages);
    relay.wait_ready();
    assert_eq!(relay.metric("tailpost_access_denied", &[]), 0.0);
    assert_eq!(relay.metric("tailpost_events_dead_lettered_total", &[]), 0.0);
    relay.stop();
    load.finish()
}
