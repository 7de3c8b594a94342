//! Tracks which records are in the sink, and checks the rules that must hold at every step.

use std::collections::BTreeMap;

use tailpost_config::{ErrorPolicies, ErrorPolicy};

use super::log::{Kind, Log};

/// Which topic holds a change's record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Topic {
    Events,
    DeadLetters,
}

/// The records in the sink, and the rules for them.
#[derive(Debug)]
pub(super) struct Rules {
    /// How many times each change's record is durable in the event topic, and in the dead-letter topic.
    published: Vec<u32>,
    dead_lettered: Vec<u32>,
    /// For each key: its good changes in commit order, and how many of them are durable.
    keys: BTreeMap<u64, (Vec<usize>, usize)>,
    /// All changes before this one are settled.
    frontier: usize,
    /// Whether a record that the sink rejects is held, and so keeps its place in the order.
    holds: bool,
}

/// The error policy for a change of this kind; `None` if the change causes no error.
pub(super) fn policy(kind: Kind, policies: &ErrorPolicies) -> Option<ErrorPolicy> {
    match kind {
        Kind::Good | Kind::Foreign => None,
        Kind::Invalid => Some(policies.invalid),
        Kind::TooLarge | Kind::TooLargeForDeadLetter | Kind::UnknownTopic | Kind::Refused => Some(policies.rejected),
    }
}

fn is_ordered(kind: Kind, holds: bool) -> bool {
    kind == Kind::Good || (holds && !matches!(kind, Kind::Foreign | Kind::Invalid))
}

impl Rules {
    pub(super) fn new(log: &Log, holds: bool) -> Self {
        let mut keys: BTreeMap<u64, (Vec<usize>, usize)> = BTreeMap::new();
        for (number, change) in log.changes().iter().enumerate() {
            if is_ordered(change.kind, holds) {
                keys.entry(change.key).or_default().0.push(number);
            }
        }
        Self {
            published: vec![0; log.changes().len()],
            dead_lettered: vec![0; log.changes().len()],
            keys,
            frontier: 0,
            holds,
        }
    }

    /// Notes that a record is durable and visible to consumers.
    ///
    /// # Errors
    /// Returns the broken rule: one order per key or, with `once`, no duplicates.
    pub(super) fn durable(&mut self, log: &Log, number: usize, topic: Topic, once: bool) -> Result<(), String> {
        let counts = match topic {
            Topic::Events => &mut self.published,
            Topic::DeadLetters => &mut self.dead_lettered,
        };
        counts[number] += 1;
        let doubled = counts[number] > 1;
        if once && doubled {
            return Err(format!("change {number} is doubled in {topic:?}"));
        }
        let Change { kind, key } = (&log.changes()[number]).into();
        if topic == Topic::DeadLetters || !is_ordered(kind, self.holds) {
            return Ok(());
        }
        let (numbers, durable) = self.keys.entry(key).or_default();
        match numbers.get(*durable) {
            Some(next) if *next == number => *durable += 1,
            _ if doubled => {}
            next => return Err(format!("change {number} of key {key} overtakes {next:?}")),
        }
        Ok(())
    }

    pub(super) fn is_durable(&self, number: usize) -> bool {
        self.published[number] > 0 || self.dead_lettered[number] > 0
    }

    /// Everything before this change is settled.
    pub(super) fn frontier(&self) -> usize {
        self.frontier
    }

    pub(super) fn advance(&mut self, log: &Log, policies: &ErrorPolicies) {
        while let Some(change) = log.changes().get(self.frontier) {
            let settled = match (change.kind, policy(change.kind, policies)) {
                (Kind::Foreign, _) | (_, Some(ErrorPolicy::Skip)) => true,
                (_, None) => self.published[self.frontier] > 0,
                (_, Some(ErrorPolicy::DeadLetter)) => self.dead_lettered[self.frontier] > 0,
                (_, Some(ErrorPolicy::Halt)) => self.holds && self.published[self.frontier] > 0,
            };
            if !settled {
                return;
            }
            self.frontier += 1;
        }
    }

    /// Number of records that are durable more than once.
    pub(super) fn doubled(&self) -> usize {
        let counts = self.published.iter().chain(&self.dead_lettered);
        counts.filter(|count| **count > 1).count()
    }
}

struct Change {
    kind: Kind,
    key: u64,
}

impl From<&super::log::Change> for Change {
    fn from(change: &super::log::Change) -> Self {
        Self {
            kind: change.kind,
            key: change.key,
        }
    }
}
