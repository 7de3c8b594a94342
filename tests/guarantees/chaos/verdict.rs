//! Judges the result of a run: compares the delivered records with what is allowed.

use std::collections::HashMap;
use std::fmt;
use std::time::Duration;

use super::world::{Happened, Rewind};
use crate::support::kafka::Record;
use crate::support::load::{Account, Committed, identity};
use crate::support::relay::event_position::Place;

/// The result of a run.
pub struct Report {
    pub title: String,
    pub seed: u64,
    /// How long faults were injected, and how long the whole run took.
    pub faulty: Duration,
    pub lasted: Duration,
    /// How often saving the checkpoint began to fail.
    pub saves_failed: usize,
    /// How often a hold began.
    pub holds: usize,
    pub committed: u64,
    pub account: Account,
    /// Deliveries beyond the first.
    pub repeated: u64,
    /// Events that were delivered more often than the rewinds explain.
    pub unexplained: Vec<String>,
    pub records: usize,
    pub looks_at_slot: usize,
    pub happened: Happened,
}

impl Report {
    pub fn violations(&self) -> Vec<String> {
        let mut violations = self.happened.violations.clone();
        if !self.account.is_sound() {
            violations.push(self.account.to_string());
        }
        // The election of another leader can repeat a record without a rewind.
        if !super::brokers::is_cluster_wanted() {
            violations.extend(self.unexplained.iter().take(3).cloned());
        }
        violations
    }
}

/// Returns the number of repeated deliveries, and the duplicates that no rewind explains. After its commit, an event
/// may be repeated once for each time that the relay began at a position before it. So an event that a checkpoint
/// covers is never repeated.
pub fn unexplained(records: &[Record], committed: &Committed, rewinds: &[Rewind]) -> (u64, Vec<String>) {
    let account = committed.account(records);
    let mut firsts = HashMap::new();
    for record in records {
        if let Some(id) = identity(record).filter(|id| account.doubled.contains_key(id)) {
            firsts.entry(id).or_insert(record);
        }
    }
    let mut repeated = 0;
    let mut unexplained = Vec::new();
    for (id, count) in &account.doubled {
        repeated += count - 1;
        let place = Place::of(firsts[id].header("df-event-id").expect("an event id"));
        let explained = rewinds.iter().filter(|rewind| {
            let done = rewind.saved.as_ref().is_some_and(|saved| place.is_done(saved));
            rewind.at >= firsts[id].timestamp_ms && !done
        });
        let explained = explained.count() as u64;
        if count - 1 > explained {
            unexplained.push(format!(
                "{id:?} came {count} times, and {explained} begins from before it explain {explained} more than one: {:?}",
                firsts[id]
            ));
        }
    }
    (repeated, unexplained)
}

/// Lists all deliveries of the first few duplicated events.
pub fn doubles(records: &[Record], account: &Account) -> Vec<String> {
    let first = account.doubled.keys().take(5);
    let deliveries = first.flat_map(|id| records.iter().filter(move |record| identity(record) == Some(*id)));
    let deliveries = deliveries.map(|record| {
        let id = record.header("df-event-id").unwrap_or_default();
        format!("partition {} offset {} event {id}", record.partition, record.offset)
    });
    deliveries.collect()
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = self.lasted.as_secs_f64();
        writeln!(
            f,
            "chaos: {}, seed {}, {:.0} s of faults, drained after {seconds:.0} s",
            self.title,
            self.seed,
            self.faulty.as_secs_f64()
        )?;
        writeln!(
            f,
            "  committed {}, {:.0} a second; records {}",
            self.committed,
            self.committed as f64 / seconds,
            self.records
        )?;
        writeln!(
            f,
            "  lost {}, out of order {}, torn {}, made up {}",
            self.account.lost.len(),
            self.account.out_of_order.len(),
            self.account.torn.len(),
            self.account.unexpected.len()
        )?;
        writeln!(
            f,
            "  repeated {} of {} events, unexplained {}; {} begins anew",
            self.repeated,
            self.account.doubled.len(),
            self.unexplained.len(),
            self.happened.rewinds.len()
        )?;
        writeln!(
            f,
            "  looks at what is confirmed {}; saves that failed {}; holds {}",
            self.looks_at_slot, self.saves_failed, self.holds
        )?;
        write!(f, "  faults {:?}", self.happened.faults)
    }
}
