//! The promises of delivery: no loss, one order for each key, and one reader at a time.
//!
//! README.md in this directory names the tests of each guarantee in the manual.

mod chaos;
mod comparison;
mod crash;
mod delivery;
mod denied_access;
mod event_ids;
mod exactly_once;
mod failpoints;
pub(crate) mod group;
mod group_files;
mod holds;
mod holds_and_changes;
mod locks;
mod lost_answer;
mod memory;
mod no_disk;
mod no_progress;
mod no_silent_gap;
mod ordering;
mod ordinary_year;
mod outage;
mod refill;
mod restarted_counters;
pub(crate) mod resume;
mod several_sinks;
mod shutdown;
mod standby;
mod stopped_replica;
mod stuck;
mod synchronous;
mod takeover;
