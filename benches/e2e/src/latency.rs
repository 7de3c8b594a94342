//! Measures the latency from commit to consumer at a steady rate. The baseline is a ping: a bare producer's record
//! through the same broker.
//!
//! Events are written on schedule, whether or not earlier events have arrived. An event's latency starts when its
//! COMMIT returns, and a ping's just before it is given to the client. Both end when a consumer has the record.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use rdkafka::consumer::BaseConsumer;
use rdkafka::error::KafkaError;
use rdkafka::message::Message;
use rustix::process::Pid;

use crate::bench::Bench;
use crate::error::{BenchError, Tried};
use crate::event::{Expected, Keys, Payload, number};
use crate::kafka::PARTITIONS;
use crate::pipeline::Pipeline;
use crate::process::{BrokerProcesses, Frozen};
use crate::producer;
use crate::results::{Latency, LatencySide, Quantiles, Results};
use crate::warm::Settling;

/// The shortest round.
const ROUND: Duration = Duration::from_secs(2);
/// A slow rate makes a round longer, so that ten samples lie beyond the p99.
const FEWEST_EVENTS: u64 = 1_000 + COLD as u64;
/// Length of a warm-up round, which does not count.
const WARM_UP: Duration = Duration::from_secs(1);
/// The JVMs compile other code for small requests than for a backlog.
const MIN_WARM_UP: Duration = Duration::from_secs(60);
const QUICK_ROUND: Duration = Duration::from_millis(500);
/// Time allowed for the last events of a round to arrive. The release of a held key can delay them for long.
const TIMEOUT: Duration = Duration::from_secs(90);
/// Number of samples at the start of a round that do not count, because caches and connections are cold.
const COLD: usize = 100;
/// The usual rates.
pub const RATES: &[Rate] = &[Rate::new(1_000, 1), Rate::new(10_000, 10)];

/// A steady stream of transactions.
#[derive(Debug, Clone, Copy)]
pub struct Rate {
    events_per_second: u64,
    events_per_transaction: u64,
}

impl Rate {
    pub const fn new(events_per_second: u64, events_per_transaction: u64) -> Self {
        Self {
            events_per_second,
            events_per_transaction,
        }
    }

    /// The time in which this number of events is written.
    fn time_for(self, events: u64) -> Duration {
        Duration::from_secs_f64(events as f64 / self.events_per_second as f64)
    }

    pub fn transactions_in(self, time: Duration) -> u64 {
        time.div_duration_f64(self.time_for(self.events_per_transaction)).ceil() as u64
    }
}

/// Commits the events in this range of numbers in one transaction, and waits for the commit.
pub type Commit<'a> = &'a mut dyn FnMut(u64, u64) -> Result<(), BenchError>;

/// The pipeline to measure, and how its events are written.
pub struct Subject<'a> {
    pub row: &'a str,
    pub database: &'a str,
    pub pipeline: Pipeline,
    pub payload: Payload,
    pub commit: Commit<'a>,
}

/// Measures a pipeline at 1,000 and at 10,000 events per second.
pub fn measure(bench: &Bench, results: &mut Results, subject: Subject<'_>) -> Result<(), BenchError> {
    let Subject {
        row,
        database,
        pipeline,
        payload,
        commit,
    } = subject;
    let topic = pipeline.topic.clone();
    let pings = format!("{topic}-ping");
    let _topics = bench.broker.topics(vec![topic.clone(), pings.clone()], PARTITIONS)?;
    let pinger = producer::connect(&bench.broker.address, &[("linger.ms", "0")])?;
    let mut ping = |first: u64, past: u64| producer::produce(&pinger, &pings, first..past, payload);
    let running = bench.tailpost.start(&[pipeline])?;
    let mut sides = [
        Contender::new("tailpost", bench.broker.consumer(&topic)?, commit)?,
        Contender::new("ping", bench.broker.consumer(&pings)?, &mut ping)?,
    ];
    let latencies = in_turn(bench, row, database, RATES, &BrokerProcesses::default(), &mut sides)?;
    running.stop()?;
    let all = Expected {
        numbers: 0..sides[0].count,
        payload,
        keys: Keys::Usual,
    };
    bench.broker.verify(&topic, &all)?;
    results.latencies.extend(latencies);
    Ok(())
}

/// One side of a comparison of latencies.
pub struct Contender<'a> {
    name: &'a str,
    consumer: BaseConsumer,
    commit: Commit<'a>,
    /// Number of events that were written so far.
    pub count: u64,
    /// A process of this side that uses the CPU even without events. It is frozen during the other sides' rounds.
    pub polling_process: Option<Pid>,
}

impl<'a> Contender<'a> {
    /// Writes the first event and waits for it, which shows that this side is running.
    pub fn new(name: &'a str, consumer: BaseConsumer, commit: Commit<'a>) -> Result<Self, BenchError> {
        let mut side = Self {
            name,
            consumer,
            commit,
            count: 0,
            polling_process: None,
        };
        side.wait_for_one_event()?;
        Ok(side)
    }

    fn wait_for_one_event(&mut self) -> Result<(), BenchError> {
        round(&self.consumer, &mut self.count, 1, Rate::new(1, 1), self.commit).map(drop)
    }

    pub fn round(&mut self, length: Duration, rate: Rate, brokers: &BrokerProcesses) -> Result<Quantiles, BenchError> {
        self.wait_for_one_event()?;
        let (first, ticks, broker_cpu) = (self.count, rate.transactions_in(length), brokers.start_cpu_clock());
        let quantiles = round(&self.consumer, &mut self.count, ticks, rate, self.commit)?;
        Ok(Quantiles {
            broker_cpu_us: broker_cpu().map(|seconds| seconds * 1e6 / (self.count - first) as f64),
            ..quantiles
        })
    }
}

/// Runs rounds of all sides in turn, at each of these rates.
pub fn in_turn(
    bench: &Bench,
    row: &str,
    title: &str,
    rates: &[Rate],
    brokers: &BrokerProcesses,
    sides: &mut [Contender<'_>],
) -> Result<Vec<Latency>, BenchError> {
    let (mut latencies, began) = (Vec::new(), Instant::now());
    for &rate in rates {
        let (per_second, batch) = (rate.events_per_second, rate.events_per_transaction);
        let mut counted = Vec::from_iter(sides.iter().map(|side| LatencySide {
            name: side.name.to_owned(),
            rounds: Vec::new(),
        }));
        let (mut settling, mut is_settled) = (Settling::new(), false);
        while counted[0].rounds.len() < bench.settings.pairs {
            let length = match (bench.settings.quick, is_settled) {
                (true, _) => QUICK_ROUND,
                (false, true) => ROUND.max(rate.time_for(FEWEST_EVENTS)),
                (false, false) => WARM_UP.max(rate.time_for(FEWEST_EVENTS / 4)),
            };
            let (note, mut medians) = (if is_settled { "" } else { " (warm-up)" }, 0.0);
            for (at, counted) in counted.iter_mut().enumerate() {
                let others = sides.iter().enumerate().filter(|(other, _)| *other != at);
                let polling = others.filter_map(|(_, side)| side.polling_process);
                let _frozen = polling.map(Frozen::new).collect::<Result<Vec<_>, _>>()?;
                let round = sides[at].round(length, rate, brokers)?;
                eprintln!("{row} at {per_second}/s{note}: {}: {round}", counted.name);
                medians += round.p50;
                counted.rounds.extend(is_settled.then_some(round));
            }
            let is_warm = began.elapsed() > MIN_WARM_UP && !settling.goes_on(medians);
            is_settled = is_settled || bench.settings.quick || is_warm;
        }
        latencies.push(Latency {
            row: row.to_owned(),
            title: format!("{title}, {per_second} events/s, {batch} a transaction"),
            per_second,
            sides: counted,
        });
    }
    Ok(latencies)
}

/// Runs one round of `ticks` transactions, with event numbers from `next` on.
fn round(
    consumer: &BaseConsumer,
    next: &mut u64,
    ticks: u64,
    rate: Rate,
    commit: Commit<'_>,
) -> Result<Quantiles, BenchError> {
    let mut times = time_events(consumer, next, ticks, rate, commit)?;
    Ok(quantiles(times.split_off(COLD.min(times.len() - 1))))
}

/// Like [`round`], but returns the latency of each event in milliseconds.
pub fn time_events(
    consumer: &BaseConsumer,
    next: &mut u64,
    ticks: u64,
    rate: Rate,
    commit: Commit<'_>,
) -> Result<Vec<f64>, BenchError> {
    let batch = rate.events_per_transaction;
    let (first, count) = (*next, ticks * batch);
    *next += count;
    let start = Instant::now();
    let failed = AtomicBool::new(false);
    let (committed, arrived) = thread::scope(|scope| {
        let receiver = scope.spawn(|| receive(consumer, first, count, &failed));
        let committed = write(start, first, ticks, rate, commit);
        if committed.is_err() {
            failed.store(true, Ordering::Relaxed);
        }
        (committed, receiver.join())
    });
    let committed = committed?;
    let Ok(arrived) = arrived else {
        return Err(BenchError::Late {
            what: "the consumer's thread".to_owned(),
            seconds: 0,
        });
    };
    let arrived = arrived?;
    let times = arrived.iter().enumerate().map(|(at, arrived)| {
        let committed = committed[at / usize::try_from(batch).unwrap_or(1)];
        // A record can arrive before its COMMIT returns.
        arrived.saturating_duration_since(committed).as_secs_f64() * 1e3
    });
    Ok(times.collect())
}

/// Writes the transactions on schedule, and returns the time at which each COMMIT returned.
fn write(start: Instant, first: u64, ticks: u64, rate: Rate, commit: Commit<'_>) -> Result<Vec<Instant>, BenchError> {
    let (batch, mut committed) = (rate.events_per_transaction, Vec::new());
    for tick in 0..ticks {
        let due = start + rate.time_for(tick * batch);
        thread::sleep(due.saturating_duration_since(Instant::now()));
        let first = first + tick * batch;
        commit(first, first + batch)?;
        committed.push(Instant::now());
    }
    Ok(committed)
}

/// Returns the arrival time of each event.
fn receive(consumer: &BaseConsumer, first: u64, count: u64, failed: &AtomicBool) -> Result<Vec<Instant>, BenchError> {
    let size = usize::try_from(count).unwrap_or(usize::MAX);
    let mut arrived: Vec<Option<Instant>> = vec![None; size];
    let mut missing = size;
    let mut heard = Instant::now();
    while missing > 0 && !failed.load(Ordering::Relaxed) {
        match consumer.poll(Duration::from_millis(100)) {
            Some(Ok(message)) => {
                heard = Instant::now();
                let at = number(message.payload().unwrap_or_default()).and_then(|number| number.checked_sub(first));
                let place = at.and_then(|at| arrived.get_mut(usize::try_from(at).ok()?));
                // Ignore duplicates and events of other rounds. The final verification reports them.
                if let Some(place @ None) = place {
                    *place = Some(heard);
                    missing -= 1;
                }
            }
            Some(Err(KafkaError::PartitionEOF(_))) | None => {}
            Some(Err(error)) => return Err(error).tried("read events"),
        }
        if heard.elapsed() > TIMEOUT {
            return Err(BenchError::Late {
                what: format!("{missing} of {count} events"),
                seconds: TIMEOUT.as_secs(),
            });
        }
    }
    Ok(arrived.into_iter().flatten().collect())
}

pub fn quantiles(mut times: Vec<f64>) -> Quantiles {
    times.sort_by(f64::total_cmp);
    // The nearest-rank method.
    let at = |quantile: f64| {
        let rank = (quantile * times.len() as f64).ceil() as usize;
        times.get(rank.saturating_sub(1)).copied().unwrap_or_default()
    };
    Quantiles {
        p50: at(0.5),
        p99: at(0.99),
        p999: at(0.999),
        broker_cpu_us: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latency_percentiles_are_computed_by_the_nearest_rank_method() {
        let of = quantiles((1..=1000).rev().map(f64::from).collect());
        assert_eq!((of.p50, of.p99, of.p999), (500.0, 990.0, 999.0));
        let of = quantiles(vec![7.0]);
        assert_eq!((of.p50, of.p999), (7.0, 7.0));
    }
}
