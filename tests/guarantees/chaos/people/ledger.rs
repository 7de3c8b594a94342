//! The events that were committed, and which of them tailpost still owes.

use std::collections::{BTreeMap, BTreeSet};

/// A prefix on PostgreSQL, and a table on MySQL and MariaDB.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outbox {
    /// The pipeline always selects this one.
    Orders,
    /// People add this one to the pipeline file, and take it out again.
    Payments,
}

#[derive(Debug, Default)]
pub(super) struct Ledger {
    last: u64,
    /// The events since the last count that must arrive.
    owed: BTreeMap<u64, Outbox>,
    /// The events since the last count that lie in a named gap.
    excused: BTreeSet<u64>,
    arrived: usize,
    in_gaps: usize,
    pub(super) halts: usize,
}

impl Ledger {
    /// The number for a new event.
    pub(super) fn commit(&mut self, outbox: Outbox) -> u64 {
        self.last += 1;
        self.owed.insert(self.last, outbox);
        self.last
    }

    pub(super) fn last(&self) -> u64 {
        self.last
    }

    /// The database was put back to a copy from after this event, so the later events were never committed.
    pub(super) fn undo_after(&mut self, last_kept: u64) {
        self.owed.retain(|number, _| *number <= last_kept);
    }

    /// tailpost has named a gap with the events so far of this outbox, or of all outboxes.
    pub(super) fn excuse(&mut self, only: Option<Outbox>) {
        self.excuse_up_to(self.last, only);
    }

    pub(super) fn excuse_up_to(&mut self, last: u64, only: Option<Outbox>) {
        let in_gap = self
            .owed
            .extract_if(..=last, |_, outbox| only.is_none_or(|only| only == *outbox));
        self.excused.extend(in_gap.map(|(number, _)| number));
    }

    /// Closes the account up to now, and returns the events that are missing.
    pub(super) fn settle(&mut self, arrived: &BTreeSet<u64>) -> Vec<u64> {
        let (owed, excused) = (std::mem::take(&mut self.owed), std::mem::take(&mut self.excused));
        self.arrived = arrived.len();
        self.in_gaps += excused.difference(arrived).count();
        owed.into_keys().filter(|number| !arrived.contains(number)).collect()
    }

    pub(super) fn summary(&self) -> String {
        let (written, arrived, in_gaps, halts) = (self.last, self.arrived, self.in_gaps, self.halts);
        format!("{written} written, {arrived} arrived, {in_gaps} in named gaps, {halts} halts")
    }
}
