//! The keys that are held, each with the event that cannot be sent.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use tailpost_config::OrderingConfig;
use tailpost_core::acks::Seq;
use tailpost_core::position::EventPosition;
use tailpost_core::receipt::DeliveryReceipt;
use tailpost_core::record::{OrderingKey, Record};
use tailpost_facts::{BlockingEvent, GiveUpRequest};
use tailpost_processors::ProcessError;
use tokio::time::Instant;

use super::ledger::EventMark;

/// Which later events must wait behind a held one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::relay) enum HeldOrder {
    RecordKey,
    /// The text of the sink's `ordering_key`.
    Template,
    Unordered,
}

/// An event's place in the order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum HoldKey<'r> {
    Key(&'r [u8]),
    /// No event waits for it.
    Unordered,
    Unknown,
}

impl HeldOrder {
    pub(super) fn of_sink(ordering: Option<&OrderingConfig>) -> Self {
        match ordering {
            // No pipeline with `ordering: source` holds events.
            None | Some(OrderingConfig::Key | OrderingConfig::Source) => Self::RecordKey,
            Some(OrderingConfig::Template(_)) => Self::Template,
            Some(OrderingConfig::Unordered) => Self::Unordered,
        }
    }

    /// `is_whole` is false for the outline of an event that has no record. Its key may be missing because of its fault.
    pub(super) fn key_of(self, record: &Record, is_whole: bool) -> HoldKey<'_> {
        let of_sink = match record.metadata.as_deref().map(|metadata| &metadata.ordering) {
            Some(OrderingKey::Key(key)) => Some(key),
            _ => None,
        };
        let key = match self {
            Self::RecordKey => record.unencoded_key(),
            Self::Template => of_sink,
            Self::Unordered => return HoldKey::Unordered,
        };
        match key {
            Some(key) => HoldKey::Key(key),
            None if is_whole && of_sink.is_none() && record.partition.is_none() => HoldKey::Unordered,
            None => HoldKey::Unknown,
        }
    }
}

impl HoldKey<'_> {
    pub(super) fn checksum(self) -> u32 {
        match self {
            Self::Key(key) => crc32fast::hash(key),
            Self::Unordered | Self::Unknown => 0,
        }
    }
}

/// The relay's copy of an event that cannot be sent. The relay needs it for a retry or a dead letter.
#[derive(Debug)]
pub(in crate::relay) enum KeptEvent {
    Refused(Record),
    Unprocessed(ProcessError),
}

impl KeptEvent {
    pub(super) fn byte_len(&self) -> usize {
        match self {
            Self::Refused(record) => record.byte_len(),
            Self::Unprocessed(error) => error.change.byte_len(),
        }
    }
}

/// The first held event of its key. The key's later events are only counted.
#[derive(Debug)]
pub(super) struct Blocker {
    pub(super) mark: EventMark,
    pub(super) at: EventPosition,
    pub(super) commit_time_us: i64,
    pub(super) receipt: Option<Arc<DeliveryReceipt>>,
    /// `None` during a retry.
    pub(super) kept: Option<KeptEvent>,
    pub(super) key: Option<Arc<[u8]>>,
    pub(super) shown: BlockingEvent,
    /// When the event was first held, in seconds since 1970.
    pub(super) since: u32,
    /// Whether the pipeline waits for the cause to pass, and does not halt, once a hold is no longer possible.
    pub(super) is_worth_waiting: bool,
    /// Whether only the target could tell that it refuses the record, and that has ended a session.
    pub(super) has_ended_session: bool,
    /// The operator who waits for the event's dead letter.
    pub(super) give_up: Option<GiveUpRequest>,
    pub(super) retry_delay: Duration,
    /// `None` if only a change of the pipeline file can help.
    pub(super) retry_at: Option<Instant>,
    /// The record of the present retry, and when the sink must give it back.
    pub(super) in_flight: Option<(Seq, Instant)>,
}

#[derive(Debug, Default)]
pub(super) struct HeldKeys {
    /// By their ordinals.
    pub(super) blockers: BTreeMap<u64, Blocker>,
    ordinals: HashMap<Arc<[u8]>, u64>,
}

impl HeldKeys {
    pub(super) fn is_empty(&self) -> bool {
        self.blockers.is_empty()
    }

    /// The earlier event that holds this key.
    pub(super) fn blocker_before(&mut self, key: HoldKey<'_>, mark: &EventMark) -> Option<&mut Blocker> {
        let HoldKey::Key(key) = key else { return None };
        let ordinal = self.ordinals.get(key).filter(|ordinal| **ordinal < mark.ordinal)?;
        self.blockers.get_mut(ordinal)
    }

    /// A target can refuse an event after a later one of its key was held. That one then waits behind it.
    pub(super) fn insert(&mut self, mut blocker: Blocker) {
        let ordinal = blocker.mark.ordinal;
        let replaced = (blocker.key.clone()).and_then(|key| self.ordinals.insert(key, ordinal));
        if let Some(later) = replaced.and_then(|later| self.blockers.remove(&later)) {
            blocker.shown.events_behind += later.shown.events_behind + 1;
        }
        self.blockers.insert(ordinal, blocker);
    }

    pub(super) fn remove(&mut self, ordinal: u64) -> Option<Blocker> {
        let blocker = self.blockers.remove(&ordinal)?;
        if let Some(key) = &blocker.key {
            self.ordinals.remove(key);
        }
        Some(blocker)
    }
}
