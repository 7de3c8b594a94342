//! Measures what a held key or an unavailable sink costs the other keys and sinks.

use std::collections::HashSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use rdkafka::consumer::BaseConsumer;

use super::bad_events::{LARGE_TEXT_SQL, LOW_SIZE_LIMIT};
use super::cluster::Cluster;
use super::drain::Arrivals;
use super::outbox::{Cells, Outbox};
use super::topic_set::{ONE_TOPIC, TopicSet};
use crate::account::Account;
use crate::backlogs_postgres::{MANY, PAD, table_pipeline};
use crate::bench::Bench;
use crate::compare::{Row, Way, alternate};
use crate::error::BenchError;
use crate::event::{AGGREGATE_TYPE, Keys, number};
use crate::latency::{self, Rate, quantiles};
use crate::pipeline::{Delivery, kafka_sink};
use crate::postgres::{self, Postgres};
use crate::results::{Latency, LatencySide, Results, Start};
use crate::servers::start_http_target;
use crate::wait::{wait_until, wait_until_within};

type Measure = fn(&Bench, &mut Results, &Postgres, &str) -> Result<(), BenchError>;

pub const ROWS: [(&str, Measure); 3] = [
    ("holds-backlog", measure_backlog),
    ("holds-release", measure_release),
    ("holds-webhook", measure_webhook_outage),
];

const HELD_KEYS: u64 = 100;
/// The pipeline halts at 1 GiB.
const HELD_LOG_BYTES: u64 = (1 << 30) / 100 * 95;
const EVENTS_PER_SECOND: u64 = 150;
const STEADY: Rate = Rate::new(EVENTS_PER_SECOND, 1);
const WEBHOOK_PAD: usize = 1000;
const OUTAGE: Duration = Duration::from_mins(10);
/// A round is long enough for a new instance to stand by, or to take over.
const ROUND: Duration = Duration::from_secs(5);

/// Both sides read the same events. The slot of one side begins earlier, before the events that are too large.
fn measure_backlog(bench: &Bench, results: &mut Results, server: &Postgres, row: &str) -> Result<(), BenchError> {
    let cluster = Cluster::shared(0)?;
    let topics = TopicSet::create(bench, &cluster, ONE_TOPIC, LOW_SIZE_LIMIT)?;
    let mut outbox = Outbox::fill(bench, server, &Cells::new(Keys::Usual, 1), 0)?;
    outbox.database.get_mut().execute(&format!(
        "INSERT INTO outbox SELECT to_json({LARGE_TEXT_SQL}), 'held' || n, 0, 'held' || n, 'Placed' \
         FROM generate_series(1, {HELD_KEYS}) n"
    ))?;
    outbox.database.get_mut().slot("clean")?;
    for first in (0..bench.settings.events(MANY)).step_by(100) {
        outbox.append(first..first + 100)?;
    }

    let run = |name: &str, slot: &str, exit_code| {
        let slot = outbox.database.borrow_mut().twin(slot, name)?;
        let dsn = outbox.database.borrow().dsn(postgres::Way::Tcp);
        let pipelines = [table_pipeline(name, &dsn, &slot, &topics.template())];
        let usage = bench.tailpost.drain_with_exit_code(&pipelines, exit_code)?;
        let usage = Arrivals::new(&topics, &outbox.expected).verify(usage);
        let usage = usage.inspect_err(|_| eprintln!("{}", bench.tailpost.log(&pipelines)))?;
        outbox.drop_slot(name).map(|()| usage)
    };
    let ways = vec![
        Way::new("no held key", |name| run(name, "clean", 0)),
        Way::new("100 held keys", |name| run(name, "all", 1)),
    ];
    let row = Row::new(row, "held events that are too large", &outbox.expected);
    results.comparisons.push(alternate(bench, row, ways)?);
    Ok(())
}

/// Two events of one key wait for their topic at the start of a long log. The creation of the topic releases them.
fn measure_release(bench: &Bench, results: &mut Results, server: &Postgres, row: &str) -> Result<(), BenchError> {
    let mut outbox = Outbox::fill(bench, server, &Cells::new(Keys::Usual, 1), 0)?;
    let database = outbox.database.get_mut();
    database.execute("INSERT INTO outbox SELECT '{}', n, 'held', 'held', 'Placed' FROM generate_series(-2, -1) n")?;
    let log_bytes = format!(
        "SELECT (pg_current_wal_lsn() - confirmed_flush_lsn)::int8 FROM pg_replication_slots WHERE slot_name = '{}'",
        database.slot_name("all")
    );
    let mut backlog = 0;
    while database.count(&log_bytes)? < bench.settings.events(HELD_LOG_BYTES) {
        database.fill_table(backlog..backlog + 10_000, 100, PAD)?;
        backlog += 10_000;
    }

    let mut seconds = Vec::new();
    for _ in 0..bench.settings.pairs {
        let (name, broker) = (bench.unique_name(), &bench.broker);
        let [of_backlog, of_stream, of_held] = [AGGREGATE_TYPE, "0", "held"].map(|kind| format!("{name}-{kind}"));
        let _topics = [broker.topic(&of_backlog)?, broker.topic(&of_stream)?];
        let sink = kafka_sink(&broker.address, Delivery::AtLeastOnce, "");
        let pipeline = outbox.pipeline(&name, &format!("{name}-${{aggregate_type}}"), sink)?;
        let running = bench.tailpost.start(&[pipeline])?;
        wait_until("the backlog", || Ok(broker.count(&of_backlog)? >= backlog))?;
        let consumer = broker.consumer(&of_stream)?;
        write_steadily(&mut outbox, &consumer, STEADY, ROUND)?;

        let _held_topic = broker.topic(&of_held)?;
        let mut latencies = Vec::new();
        wait_until("the released events", || {
            // The reading goes on after the released events, so one more round must follow.
            let is_released = broker.count(&of_held)? >= 2;
            latencies.extend(write_steadily(&mut outbox, &consumer, STEADY, ROUND)?);
            Ok(is_released)
        })?;
        running.stop()?;
        outbox.drop_slot(&name)?;
        for (topic, expected) in [(of_backlog, backlog), (of_held, 2)] {
            let found = broker.count(&topic)?;
            if found != expected {
                let (found, expected) = (format!("{found} records"), expected.to_string());
                return Err(BenchError::Wrong { topic, found, expected });
            }
        }
        broker.verify(&of_stream, &outbox.expected)?;
        seconds.push(longest_seconds(&latencies));
    }
    let megabytes = outbox.database.get_mut().count(&log_bytes)? >> 20;
    results.start.push(Start {
        row: row.to_owned(),
        title: format!("the longest delay in a release, with {megabytes} MiB of log and {backlog} events"),
        seconds,
    });
    Ok(())
}

/// A webhook beside Kafka answers 503, and a standby instance takes over in the middle of that outage.
fn measure_webhook_outage(
    bench: &Bench,
    results: &mut Results,
    server: &Postgres,
    row: &str,
) -> Result<(), BenchError> {
    let mut cells = Cells::new(Keys::Hundred, 1);
    cells.pad = format!("repeat('x', {WEBHOOK_PAD})");
    let mut outbox = Outbox::fill(bench, server, &cells, 0)?;
    outbox.expected.payload.pad = WEBHOOK_PAD;
    let (name, webhook) = (bench.unique_name(), Webhook::default());
    let _topic = bench.broker.topic(&name)?;
    let sinks = format!(
        "{}, {{type: http, config: {{id: webhook, url: 'http://{}/in'}}}}",
        kafka_sink(&bench.broker.address, Delivery::AtLeastOnce, ""),
        webhook.listen()?
    );
    let pipelines = [outbox.pipeline(&name, &name, sinks)?];
    let consumer = bench.broker.consumer(&name)?;
    // A quick run writes as many events, or they would fit into the webhook's queue, and the log would not be read again.
    let speed: u32 = if bench.settings.quick { 10 } else { 1 };
    let (outage, per_second) = (OUTAGE / speed, EVENTS_PER_SECOND * u64::from(speed));
    let mut write = |time| write_steadily(&mut outbox, &consumer, Rate::new(per_second, speed.into()), time);

    let first = bench.start_container(&pipelines)?;
    // The broker's JVM must first compile its code for small requests.
    write(outage / 10)?;
    let before = write(outage / 10)?;
    webhook.lock().is_down = true;
    let mut during = write(outage / 2 - ROUND)?;
    let second = bench.start_container(&pipelines)?;
    during.extend(write(ROUND)?);
    first.ask_to_stop();
    let deploy = write(ROUND)?;
    during.extend(&deploy);
    during.extend(write(outage / 2 - ROUND)?);
    first.stop()?;

    webhook.lock().is_down = false;
    let (recovered, mut catching_up) = (Instant::now(), Vec::new());
    wait_until_within("the webhook's backlog", OUTAGE, || {
        let written = outbox.expected.count();
        let round = write_steadily(&mut outbox, &consumer, STEADY, ROUND)?;
        let (received, delay) = (webhook.event_count(), longest_seconds(&round));
        eprintln!("{row}: the webhook has {received} events, Kafka's longest delay is {delay:.3} s");
        catching_up.extend(round);
        Ok(received >= written)
    })?;
    let catch_up_seconds = recovered.elapsed().as_secs_f64();
    wait_until("the webhook's last events", || {
        Ok(webhook.event_count() >= outbox.expected.count())
    })?;
    second.stop()?;
    bench.broker.verify(&name, &outbox.expected)?;
    webhook.verify(&outbox)?;

    let delays = [
        ("Kafka's longest delay in the outage", longest_seconds(&during)),
        ("Kafka's longest delay in the deploy", longest_seconds(&deploy)),
        ("Kafka's longest delay in the catch-up", longest_seconds(&catching_up)),
        ("the webhook's catch-up, in whole rounds", catch_up_seconds),
    ];
    results.start.extend(delays.map(|(title, seconds)| Start {
        row: row.to_owned(),
        title: title.to_owned(),
        seconds: vec![seconds],
    }));
    let sides = [("before", before), ("outage", during), ("catch-up", catching_up)];
    results.latencies.push(Latency {
        row: row.to_owned(),
        title: format!("Kafka beside a webhook that is down for {} s", outage.as_secs()),
        per_second,
        sides: Vec::from(sides.map(|(name, latencies)| LatencySide {
            name: name.to_owned(),
            rounds: vec![quantiles(latencies)],
        })),
    });
    Ok(())
}

/// Writes events for this time, and waits until the consumer has them. Returns their latencies in milliseconds.
fn write_steadily(
    outbox: &mut Outbox<'_>,
    consumer: &BaseConsumer,
    rate: Rate,
    time: Duration,
) -> Result<Vec<f64>, BenchError> {
    let mut next = outbox.expected.numbers.end;
    let commit = &mut |first, past| outbox.append(first..past);
    latency::time_events(consumer, &mut next, rate.transactions_in(time), rate, commit)
}

fn longest_seconds(latencies_ms: &[f64]) -> f64 {
    latencies_ms.iter().copied().fold(0.0, f64::max) / 1e3
}

#[derive(Clone, Default)]
struct Webhook(Arc<Mutex<WebhookState>>);

#[derive(Default)]
struct WebhookState {
    is_down: bool,
    /// The numbers and payloads of the accepted events in the order of their arrival, without duplicates.
    events: Vec<(u64, Vec<u8>)>,
    numbers: HashSet<u64>,
    duplicates: u64,
}

impl Webhook {
    fn lock(&self) -> MutexGuard<'_, WebhookState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the server's address.
    fn listen(&self) -> Result<String, BenchError> {
        let webhook = self.clone();
        start_http_target(move |body| {
            let mut state = webhook.lock();
            match number(&body) {
                _ if state.is_down => return "503 Service Unavailable",
                Some(number) if state.numbers.insert(number) => state.events.push((number, body)),
                Some(_) => state.duplicates += 1,
                None => {}
            }
            "200 OK"
        })
    }

    fn event_count(&self) -> u64 {
        self.lock().events.len() as u64
    }

    /// Each event must have arrived intact, and after the earlier events of its key. Duplicates are only counted.
    fn verify(&self, outbox: &Outbox<'_>) -> Result<(), BenchError> {
        let (state, mut account) = (self.lock(), Account::new("webhook", &outbox.expected));
        eprintln!(
            "webhook: {} events, {} duplicates",
            state.events.len(),
            state.duplicates
        );
        for (number, payload) in &state.events {
            let key = outbox.expected.keys.of(*number).unwrap_or_default();
            account.take(key.to_string().as_bytes(), payload)?;
        }
        account.close()
    }
}
