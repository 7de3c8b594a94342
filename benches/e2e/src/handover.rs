//! Measures how long no event arrives while a standby instance takes over. Each instance has a new state directory, and the
//! pipeline file names no store.

use std::time::{Duration, Instant};

use rdkafka::consumer::BaseConsumer;
use rdkafka::error::KafkaError;
use rdkafka::message::Message;
use rustix::process::{Signal, kill_process};

use crate::bench::Bench;
use crate::error::{BenchError, Tried};
use crate::event::number;
use crate::kafka::PARTITIONS;
use crate::latency::Subject;
use crate::results::{Results, Start};

const WRITE_INTERVAL: Duration = Duration::from_millis(10);
/// A new instance stands by after this time.
const START_TIME: Duration = Duration::from_secs(3);
/// Events must flow for this long after a handover, because the old instance may still send some.
const OBSERVED_TIME: Duration = Duration::from_secs(2);
const TIMEOUT: Duration = Duration::from_secs(60);

struct SteadyStream<'a> {
    subject: Subject<'a>,
    consumer: BaseConsumer,
    written: u64,
    /// The number after the newest event that has arrived.
    arrived: u64,
}

impl SteadyStream<'_> {
    /// Writes events until they have arrived for `time`. Returns the longest time without a new event.
    fn longest_silence(&mut self, time: Duration) -> Result<Duration, BenchError> {
        let begun = Instant::now();
        let (mut last_arrival, mut longest) = (begun, Duration::ZERO);
        while last_arrival - begun < time + longest {
            if begun.elapsed() > TIMEOUT {
                let (what, seconds) = ("the events after a handover".to_owned(), TIMEOUT.as_secs());
                return Err(BenchError::Late { what, seconds });
            }
            (self.subject.commit)(self.written, self.written + 1)?;
            self.written += 1;
            let next_write = Instant::now() + WRITE_INTERVAL;
            while let Some(record) = self.consumer.poll(next_write.saturating_duration_since(Instant::now())) {
                if let Err(KafkaError::PartitionEOF(_)) = record {
                    continue;
                }
                let found = record.tried("read a record")?.payload().and_then(number);
                if let Some(found) = found.filter(|found| *found >= self.arrived) {
                    longest = longest.max(last_arrival.elapsed());
                    (self.arrived, last_arrival) = (found + 1, Instant::now());
                }
            }
        }
        Ok(longest)
    }
}

pub fn measure(bench: &Bench, results: &mut Results, subject: Subject<'_>) -> Result<(), BenchError> {
    let pipelines = [subject.pipeline.clone()];
    let _topics = bench.broker.topics(vec![pipelines[0].topic.clone()], PARTITIONS)?;
    let mut active = bench.start_container(&pipelines)?;
    let mut stream = SteadyStream {
        consumer: bench.broker.consumer(&pipelines[0].topic)?,
        subject,
        written: 0,
        arrived: 0,
    };
    stream.longest_silence(START_TIME)?;
    for (signal, what) in [
        (Signal::TERM, "a rolling deploy"),
        (Signal::KILL, "a takeover after kill -9"),
    ] {
        let mut seconds = Vec::new();
        for _ in 0..bench.settings.pairs {
            let standby = bench.start_container(&pipelines)?;
            stream.longest_silence(START_TIME)?;
            kill_process(active.pid(), signal)
                .map_err(std::io::Error::from)
                .tried("signal the active instance")?;
            seconds.push(stream.longest_silence(OBSERVED_TIME)?.as_secs_f64());
            active = standby;
        }
        results.start.push(Start {
            row: stream.subject.row.to_owned(),
            title: format!("{}, {what}", stream.subject.database),
            seconds,
        });
    }
    active.stop()
}
