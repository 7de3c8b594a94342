//! Measures the time from process start until a waiting consumer sees the first event.

use std::time::{Duration, Instant};

use rdkafka::error::KafkaError;

use crate::bench::Bench;
use crate::error::{BenchError, Tried};
use crate::pipeline::Pipeline;

const TIMEOUT: Duration = Duration::from_secs(30);

/// Runs a pipeline with a backlog, and returns the seconds until its first event is visible.
pub fn until_visible(bench: &Bench, pipeline: Pipeline) -> Result<f64, BenchError> {
    let topic = bench.broker.topic(&pipeline.topic)?;
    let consumer = bench.broker.consumer(&pipeline.topic)?;
    let started = Instant::now();
    let running = bench.tailpost.start(&[pipeline])?;
    loop {
        match consumer.poll(Duration::from_millis(100)) {
            Some(Ok(_)) => break,
            Some(Err(KafkaError::PartitionEOF(_))) | None => {}
            Some(Err(error)) => return Err(error).tried("wait for the first event"),
        }
        if started.elapsed() > TIMEOUT {
            return Err(BenchError::Late {
                what: "a first event".to_owned(),
                seconds: TIMEOUT.as_secs(),
            });
        }
    }
    let seconds = started.elapsed().as_secs_f64();
    running.stop()?;
    drop(topic);
    Ok(seconds)
}
