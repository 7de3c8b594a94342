//! A message that is too large for the topic holds its key, until the topic's limit is raised.

use std::time::{Duration, Instant};

use super::PROGRESS;
use super::workload::{Outcome, Workload};
use super::world::{MAX_MESSAGE_BYTES, POLL, World};
use crate::support::beds::held_events::HOLD_ERROR;
use crate::support::cli::tailpost;
use crate::support::eventually;

/// With this limit, the topic takes an oversized message.
const RAISED_LIMIT: usize = 4 * MAX_MESSAGE_BYTES;

/// Makes the relay hold a key for this long. The raised limit stays until the next such fault.
pub fn hold_a_key(world: &World, workload: &Workload, lasts: Duration) {
    set_limit(world, MAX_MESSAGE_BYTES);
    let before = count_holds(world);
    let is_written = workload.write_oversized_to_hold() == Outcome::Committed;
    // Other faults can keep the relay from the message for minutes. A limit that is raised before then would cause no hold.
    let end = Instant::now() + PROGRESS;
    workload.set_resting(true);
    while is_written && count_holds(world) == before && Instant::now() < end && !world.is_over() {
        world.pass(POLL);
    }
    workload.set_resting(false);
    world.pass(lasts);
    set_limit(world, RAISED_LIMIT);
}

/// Tries again while another fault keeps the broker away.
fn set_limit(world: &World, bytes: usize) {
    let (bed, bytes) = (&world.bed, bytes.to_string());
    eventually(PROGRESS, "the topic's limit is set", || {
        let limit = [("max.message.bytes", bytes.as_str())];
        bed.kafka.try_alter_topic(&bed.events(), &limit).is_ok()
    });
}

/// How often a hold has begun. A restart begins each hold again.
pub fn count_holds(world: &World) -> usize {
    let of_each = (world.instances()).map(|instance| instance.relay.count_lines(|line| line.contains(HOLD_ERROR)));
    of_each.sum()
}

/// With `exactly_once`, a record that only the broker can refuse waits ten minutes for its next attempt, unless an operator
/// reloads the pipeline.
pub fn reload_holding_instances(world: &World) {
    for instance in world.instances() {
        if instance.relay.metric("tailpost_held_events", &[]) > 0.0 {
            let ended = tailpost(["reload", "--http", &instance.relay.http()]);
            assert_eq!(ended.code, 0, "{ended:?}");
        }
    }
}
