//! The frontiers of a checkpoint. The position stays before the first event that a sink holds or lacks. A sink's frontier
//! says that it has settled the next events, except for the listed ones.
//!
//! A frontier counts events and names no place in the log. After a failover or a restore, other events can have the same
//! places. So a session trusts the frontier only if it reads events with the same digest.

use std::collections::BTreeMap;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};

use super::EventPosition;
use crate::event::ChangeEvent;

/// The longest hold. A user without alerts must notice it while the database still has its log.
pub const MAX_HOLD_AGE: Duration = Duration::from_secs(12 * 3600);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Frontiers {
    /// A checksum of the settings that select the events.
    pub selection: u32,
    /// The frontier of each sink of the pipeline, by the sink's id.
    pub sinks: BTreeMap<String, Frontier>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Frontier {
    /// The events between the position and the frontier.
    pub tally: Tally,
    pub held: HeldEvents,
    /// Names the first held event and its fault, for `tailpost check`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<String>,
    /// `None` unless rows are marked or deleted once this sink and another one have their events.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rows: Option<RowEvidence>,
}

/// Says which events of a frontier its sink has acknowledged.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RowEvidence {
    /// The number of sinks that had to sign a row.
    pub signatures: usize,
    /// A checksum of the filters, if they may have dropped one of the events. Such events are not listed.
    pub filters: Option<u32>,
    /// The first and the last index of each run of events that the sink may have settled without an acknowledgement.
    pub unacknowledged: Vec<(u64, u64)>,
    /// The indexes of those events that are known to have a dead letter.
    pub dead_lettered: Vec<u64>,
}

/// A summary of consecutive events of the log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tally {
    pub events: u64,
    /// The wrapping sum of the events' hashes.
    pub digest: u64,
    /// No event was committed after this time, in microseconds since 1970.
    pub newest_us: i64,
    /// The approximate size of the log that has these events.
    pub log_bytes: u64,
}

impl Tally {
    /// Adds the next event, and returns its [`HeldEvent::check`].
    #[inline]
    pub fn add_event(&mut self, event: &ChangeEvent) -> u32 {
        // A message outside a transaction gets a new time on each delivery.
        let time_us = if event.position.is_outside_transaction() {
            0
        } else {
            event.commit_time_us
        };
        let hash = mix(hash_position(&event.position), time_us.cast_unsigned());
        self.events += 1;
        self.digest = self.digest.wrapping_add(hash);
        self.newest_us = self.newest_us.max(time_us);
        hash as u32
    }

    /// The summary of these events and the `next` ones.
    pub fn plus(self, next: Self) -> Self {
        Self {
            events: self.events + next.events,
            digest: self.digest.wrapping_add(next.digest),
            newest_us: self.newest_us.max(next.newest_us),
            log_bytes: self.log_bytes.saturating_add(next.log_bytes),
        }
    }

    /// The summary of the events that were added after `earlier`.
    pub fn since(self, earlier: Self) -> Self {
        Self {
            events: self.events - earlier.events,
            digest: self.digest.wrapping_sub(earlier.digest),
            newest_us: self.newest_us,
            log_bytes: self.log_bytes.saturating_sub(earlier.log_bytes),
        }
    }
}

/// Checkpoints store sums of this hash, so it must never change. A row of a binlog has the same hash on each replica.
fn hash_position(position: &EventPosition) -> u64 {
    let of_text = |text: &str| u64::from(crc32fast::hash(text.as_bytes()));
    match position {
        EventPosition::Postgres(event) => match event.partial {
            Some(partial) => mix(mix(partial.commit.0, partial.change.0), partial.index.into()),
            None => mix(event.base.0, event.stamp.cast_unsigned()),
        },
        EventPosition::Mysql(event) => mix(mix(event.transaction.id.number(), event.row), of_text(&event.table)),
        EventPosition::Mongodb(event) => of_text(&event.token),
        EventPosition::Backfill(row) => row.number,
        EventPosition::Part(part) => mix(hash_position(&part.row), part.number.into()),
    }
}

fn mix(one: u64, other: u64) -> u64 {
    const ODD: u64 = 0x9E37_79B9_7F4A_7C15;
    let spread = |value: u64| (value ^ (value >> 32)).wrapping_mul(ODD);
    let mixed = spread(spread(one.wrapping_add(ODD)) ^ other);
    mixed ^ (mixed >> 29)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HeldEvent {
    /// The number of events between the checkpoint's position and this event.
    pub index: u32,
    /// Tells the event from another one at the same index.
    pub check: u32,
    /// A checksum of its key, which a changed pipeline file can change.
    pub key_check: u32,
    /// When the event was first held, in seconds since 1970.
    pub since: u32,
}

/// The held events in the log's order. They are stored in Base64, as four big-endian numbers each, because a checkpoint can
/// list a thousand of them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct HeldEvents(pub Vec<HeldEvent>);

impl From<HeldEvents> for String {
    fn from(held: HeldEvents) -> Self {
        let numbers = held
            .0
            .iter()
            .flat_map(|event| [event.index, event.check, event.key_check, event.since]);
        STANDARD.encode(Vec::from_iter(numbers.flat_map(u32::to_be_bytes)))
    }
}

impl TryFrom<String> for HeldEvents {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        const DAMAGED: &str = "the list of held events is damaged";
        let bytes = STANDARD.decode(text).map_err(|_| DAMAGED)?;
        let (numbers, []) = bytes.as_chunks::<4>() else {
            return Err(DAMAGED);
        };
        let (events, []) = numbers.as_chunks::<4>() else {
            return Err(DAMAGED);
        };
        Ok(Self(Vec::from_iter(events.iter().map(|numbers| {
            let [index, check, key_check, since] = numbers.map(u32::from_be_bytes);
            HeldEvent {
                index,
                check,
                key_check,
                since,
            }
        }))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STORED: &str = r#"{"tally":{"events":3,"digest":18446744073709551615,"newest_us":5,"log_bytes":7},"held":"AAAAAQAAAAIAAAADAAAABA==","rows":{"signatures":2,"filters":null,"unacknowledged":[[0,2]],"dead_lettered":[1]}}"#;

    #[test]
    fn a_stored_frontier_opens_and_a_cut_list_is_refused() {
        let frontier: Frontier = serde_json::from_str(STORED).unwrap();
        let [event] = frontier.held.0[..] else {
            panic!("one event")
        };
        assert_eq!([event.index, event.check, event.key_check, event.since], [1, 2, 3, 4]);
        assert_eq!(serde_json::to_string(&frontier).unwrap(), STORED);
        assert!(serde_json::from_str::<Frontier>(&STORED.replace("AAAABA==", "")).is_err());
    }

    #[test]
    fn the_hash_stays_the_same_in_each_release() {
        assert_eq!(mix(1, 2), 4_377_274_746_739_567_115);
    }
}
