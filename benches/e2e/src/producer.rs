//! Measures Kafka alone: a bare producer with the same guarantees generates and sends the records of a backlog.

use std::ops::Range;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use rdkafka::config::ClientConfig;
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{BaseRecord, DefaultProducerContext, Producer, ThreadedProducer};

use crate::bench::Bench;
use crate::error::{BenchError, Tried};
use crate::event::{AGGREGATE_TYPE, EVENT_TYPE, Expected, Payload, Spacing, key};
use crate::process::{self, Usage};
use crate::warm::Settling;

/// The name in the result tables.
pub const NAME: &str = "a bare producer";
/// The first argument that makes this program run as the producer.
pub const ARGUMENT: &str = "produce";
const TIMEOUT: Duration = Duration::from_secs(60);

/// Produces a backlog's records to a new topic, then verifies its content. The verification is not timed.
pub fn verified(bench: &Bench, name: &str, all: &Expected) -> Result<Usage, BenchError> {
    let _topic = bench.broker.topic(name)?;
    let usage = run(&bench.broker.address, name, all, &bench.log(name))?;
    let last = bench.broker.verify(name, all)?;
    Ok(usage.until(last))
}

/// Warms up the broker's JIT compiler. While it compiles, it uses more CPU than the measured work, which would distort
/// the first result rows.
pub fn warm_up(bench: &Bench, all: &Expected) -> Result<(), BenchError> {
    let mut settling = Settling::new();
    loop {
        let usage = verified(bench, &bench.unique_name(), all)?;
        let brokers = (usage.machine_cpu_seconds - usage.cpu_seconds) * 1e6 / all.count() as f64;
        eprintln!(
            "warm-up: {:.2} s, CPU of the broker {brokers:.2} us/event",
            usage.seconds
        );
        if !settling.goes_on(brokers) {
            return Ok(());
        }
    }
}

/// Runs the producer in its own process, and measures until it exits with all records acknowledged.
fn run(address: &str, topic: &str, all: &Expected, log: &Path) -> Result<Usage, BenchError> {
    let itself = std::env::current_exe().tried("find this program")?;
    let spacing = match all.payload.spacing {
        Spacing::Written => "written",
        Spacing::Mysql => "mysql",
    };
    let mut command = Command::new(itself);
    command.args([ARGUMENT, address, topic, spacing]);
    command.args([all.numbers.start, all.numbers.end, all.payload.pad as u64].map(|number| number.to_string()));
    process::run(&mut command, log)
}

/// The entry point of the producer process.
///
/// # Errors
/// Producing fails, or the arguments are not those that [`run`] passes.
pub fn main(arguments: &[String]) -> Result<(), BenchError> {
    let parsed = || match arguments {
        [address, topic, spacing, first, past, pad] => {
            let payload = Payload {
                pad: pad.parse().ok()?,
                spacing: if spacing == "mysql" {
                    Spacing::Mysql
                } else {
                    Spacing::Written
                },
            };
            Some((address, topic, first.parse().ok()?..past.parse().ok()?, payload))
        }
        _ => None,
    };
    let Some((address, topic, numbers, payload)) = parsed() else {
        return Err(BenchError::Setting {
            name: ARGUMENT,
            found: arguments.join(" "),
            expected: "ADDRESS TOPIC SPACING FIRST PAST PAD",
        });
    };
    // Keep the client's default linger for full throughput. Only pings turn it off.
    let producer = connect(address, &[])?;
    produce(&producer, topic, numbers, payload)?;
    producer.flush(TIMEOUT).tried("wait for the acks")
}

/// A producer with the connector's guarantees.
pub fn connect(address: &str, more: &[(&str, &str)]) -> Result<ThreadedProducer<DefaultProducerContext>, BenchError> {
    let mut config = ClientConfig::new();
    config
        .set("bootstrap.servers", address)
        .set("enable.idempotence", "true")
        .set("acks", "all")
        .set("partitioner", "murmur2_random");
    for (name, value) in more {
        config.set(*name, *value);
    }
    config.create().tried("make a producer")
}

/// Sends the records of these events, and waits whenever the client's queue is full.
pub fn produce(
    producer: &ThreadedProducer<DefaultProducerContext>,
    topic: &str,
    numbers: Range<u64>,
    payload: Payload,
) -> Result<(), BenchError> {
    let mut value = Vec::new();
    for number in numbers {
        payload.write(number, &mut value);
        let (key, id) = (key(number).to_string(), number.to_string());
        let header = |key, value| Header {
            key,
            value: Some(value),
        };
        let headers = OwnedHeaders::new_with_capacity(4)
            .insert(header("df-event-id", id.as_str()))
            .insert(header("df-aggregate-type", AGGREGATE_TYPE))
            .insert(header("df-aggregate-id", key.as_str()))
            .insert(header("df-event-type", EVENT_TYPE));
        let mut record = BaseRecord::to(topic).key(&key).payload(&value).headers(headers);
        while let Err((error, back)) = producer.send(record) {
            if error != KafkaError::MessageProduction(RDKafkaErrorCode::QueueFull) {
                return Err(error).tried(format!("produce to {topic}"));
            }
            // Deliveries free room in the queue, but the client does not signal that, so poll.
            std::thread::sleep(Duration::from_millis(1));
            record = back;
        }
    }
    Ok(())
}
