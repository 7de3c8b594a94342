//! Derives the faults and their times from a seed.

use std::ops::RangeInclusive;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};

use super::Mode;

/// A fault, which is either instant or lasts for a while.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// SIGKILL; the relay stays down for a while.
    KillRelay,
    /// SIGTERM, then a new start.
    RestartRelay,
    /// SIGSTOP, and SIGCONT after a while.
    StopRelay,
    /// Another process with the same state directory is started.
    SecondInstance,
    KillBroker,
    RestartBroker,
    StopBroker,
    KillDatabase,
    RestartDatabase,
    StopDatabase,
    CutDatabaseLink,
    HalfOpenDatabaseLink,
    SlowDatabaseLink,
    CutBrokerLink,
    HalfOpenBrokerLink,
    SlowBrokerLink,
    /// Fills the disk of the state directory.
    FillDisk,
    /// [`HUGE`] messages in one transaction.
    HugeTransaction,
    /// A column is added to the outbox table.
    AlterTable,
    /// A message that the broker refuses, among others. If the relay holds it, the topic's limit is raised after a while.
    OversizedMessage,
}

/// The part of the system that a fault hits. Each part has one fault at a time; faults of different parts overlap.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Part {
    Relay,
    Broker,
    Database,
    DatabaseLink,
    BrokerLink,
    Disk,
    Application,
}

impl Part {
    /// Whether the servers stay reachable during a fault of this part.
    fn is_beside_links(self) -> bool {
        matches!(self, Self::Relay | Self::Disk | Self::Application)
    }
}

/// A scheduled fault. It begins at `at` after the start of the run, or when the previous fault of its part ends,
/// whichever is later.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Event {
    pub at: Duration,
    pub fault: Fault,
    /// How long the fault lasts.
    pub lasts: Duration,
    /// The instance that the fault hits, if there are several.
    pub which: usize,
    /// Whether the fault waits until events are being published, however long that takes. Other faults begin on time,
    /// even while another fault blocks all progress.
    pub in_motion: bool,
}

/// Number of messages in a huge transaction. It is long enough for most faults to happen during it.
pub const HUGE: u64 = 100_000;

/// No faults at the start and the end of a run: there must be traffic to disturb, and the last fault must end in time.
const CALM: Duration = Duration::from_secs(2);

struct Rule {
    part: Part,
    /// Seconds between two faults, on average.
    gap: f64,
    /// The faults, each with its duration in seconds. They are dealt like cards: all occur before any is repeated.
    deck: Vec<(Fault, RangeInclusive<f64>)>,
}

fn rules(mode: Mode) -> Vec<Rule> {
    use Fault::*;
    let (at_once, soon) = (0.0..=0.0, 0.0..=2.0);
    let rule = |part, gap, deck: &[(Fault, &RangeInclusive<f64>)]| Rule {
        part,
        gap,
        deck: deck.iter().map(|(fault, lasts)| (*fault, (*lasts).clone())).collect(),
    };
    let kills = [
        (KillRelay, &at_once),
        (KillRelay, &at_once),
        (KillRelay, &soon),
        (KillRelay, &soon),
    ];
    let others = if mode.is_shared() {
        // Another instance takes over after ten seconds.
        [
            (RestartRelay, &at_once),
            (StopRelay, &(0.5..=8.0)),
            (StopRelay, &(11.0..=16.0)),
        ]
    } else {
        // After a pause of five seconds, the relay assumes that another instance has taken over.
        [
            (RestartRelay, &at_once),
            (StopRelay, &(0.5..=8.0)),
            (SecondInstance, &at_once),
        ]
    };
    let mut rules = vec![
        rule(Part::Relay, 3.0, &[&kills[..], &others[..]].concat()),
        rule(
            Part::Broker,
            18.0,
            &[(KillBroker, &soon), (RestartBroker, &soon), (StopBroker, &(1.0..=6.0))],
        ),
        rule(
            Part::Database,
            18.0,
            &[
                (KillDatabase, &soon),
                (RestartDatabase, &soon),
                (StopDatabase, &(1.0..=6.0)),
            ],
        ),
        rule(
            Part::DatabaseLink,
            15.0,
            &[
                (CutDatabaseLink, &(0.0..=3.0)),
                (CutDatabaseLink, &(0.0..=3.0)),
                (SlowDatabaseLink, &(2.0..=6.0)),
                (HalfOpenDatabaseLink, &(0.5..=3.0)),
            ],
        ),
        rule(
            Part::BrokerLink,
            15.0,
            &[
                (CutBrokerLink, &(0.0..=3.0)),
                (CutBrokerLink, &(0.0..=3.0)),
                (SlowBrokerLink, &(2.0..=6.0)),
                (HalfOpenBrokerLink, &(0.5..=3.0)),
            ],
        ),
        rule(
            Part::Application,
            8.0,
            &[
                (HugeTransaction, &at_once),
                (AlterTable, &at_once),
                (OversizedMessage, &soon),
                (OversizedMessage, &(4.0..=12.0)),
            ],
        ),
    ];
    if mode == Mode::File {
        rules.push(rule(Part::Disk, 6.0, &[(FillDisk, &(1.0..=6.0))]));
    }
    rules
}

/// The faults for a run of this length. The same seed gives the same faults.
pub fn schedule(seed: u64, length: Duration, mode: Mode) -> Vec<(Part, Vec<Event>)> {
    let with_events = |rule: Rule| {
        // Each part has its own random generator, so a change to one part's faults does not shift the others.
        let mut random = StdRng::seed_from_u64(seed.wrapping_mul(31).wrapping_add(rule.part as u64));
        let mut events = Vec::new();
        let mut hand: Vec<(Fault, RangeInclusive<f64>)> = Vec::new();
        let mut at = CALM;
        loop {
            // The first fault comes early, so that a short run has a fault for each part.
            let gap = random.random_range(0.2..1.8) * rule.gap * if events.is_empty() { 0.5 } else { 1.0 };
            at += Duration::from_secs_f64(gap);
            if hand.is_empty() {
                hand.clone_from(&rule.deck);
                hand.shuffle(&mut random);
            }
            let Some((fault, lasts)) = hand.pop() else { break };
            let lasts = Duration::from_secs_f64(random.random_range(lasts));
            if at + lasts + CALM > length {
                break;
            }
            let which = random.random_range(0..2);
            let in_motion = rule.part.is_beside_links() && random.random_ratio(2, 3);
            events.push(Event {
                at,
                fault,
                lasts,
                which,
                in_motion,
            });
            at += lasts;
        }
        (rule.part, events)
    };
    rules(mode).into_iter().map(with_events).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "make test-all"]
    fn the_fault_schedule_repeats_for_the_same_seed_and_differs_for_another() {
        let of = |seed| format!("{:?}", schedule(seed, Duration::from_secs(60), Mode::File));
        assert_eq!(of(1), of(1));
        assert_ne!(of(1), of(2));
    }

    #[test]
    #[ignore = "make test-all"]
    fn a_longer_fault_schedule_starts_with_the_shorter_schedule_of_the_same_seed() {
        let of = |seconds| schedule(7, Duration::from_secs(seconds), Mode::File);
        for ((_, short), (part, long)) in of(60).into_iter().zip(of(600)) {
            assert!(long.starts_with(&short), "{part:?}: {short:?} and {long:?}");
        }
    }

    #[test]
    #[ignore = "make test-all"]
    fn a_ten_minute_schedule_contains_every_kind_of_fault() {
        let events = schedule(3, Duration::from_secs(600), Mode::File);
        let mut faults: Vec<Fault> = events
            .iter()
            .flat_map(|(_, events)| events.iter().map(|event| event.fault))
            .collect();
        faults.sort();
        faults.dedup();
        assert_eq!(faults.len(), 20, "{faults:?}");
    }
}
