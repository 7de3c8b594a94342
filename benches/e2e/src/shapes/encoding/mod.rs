//! Compares a pipeline that encodes orders by a registered schema with one that sends the same orders as raw JSON.

use serde::Deserialize;
use serde_json::json;

use super::LONG_CAP;
use super::cluster::Cluster;
use super::drain::{self, Arrivals};
use super::outbox::{Cells, Outbox};
use super::topic_set::{ONE_TOPIC, TopicSet};
use crate::account::EventNumberReader;
use crate::bench::Bench;
use crate::compare::{Row, Way, alternate};
use crate::error::BenchError;
use crate::event::{self, Keys};
use crate::pipeline::{Delivery, Pipeline, kafka_sink};
use crate::postgres::Postgres;
use crate::queues::{http, wait_for};
use crate::results::Results;
use crate::servers::OwnServer;

const EVENTS: u64 = 500_000;

struct MeasuredFormat {
    /// The row's name, and the schema's subject.
    row: &'static str,
    title: &'static str,
    type_in_pipeline: &'static str,
    type_in_registry: &'static str,
    schema: &'static str,
    /// Reads the event's number from the bytes after the schema's id.
    read_number: fn(&[u8]) -> Option<u64>,
}

const FORMATS: [MeasuredFormat; 3] = [
    MeasuredFormat {
        row: "encoding-avro",
        title: "Avro",
        type_in_pipeline: "avro",
        type_in_registry: "AVRO",
        schema: include_str!("order.avsc"),
        // Avro's zigzag form doubles a positive number.
        read_number: |body| Some(read_varint(body)? / 2),
    },
    MeasuredFormat {
        row: "encoding-protobuf",
        title: "Protobuf",
        type_in_pipeline: "protobuf",
        type_in_registry: "PROTOBUF",
        schema: include_str!("order.proto"),
        // The number follows the index of the first message, and the tag of field 1.
        read_number: |body| read_varint(body.strip_prefix(&[0, 8])?),
    },
    MeasuredFormat {
        row: "encoding-json-schema",
        title: "JSON Schema",
        type_in_pipeline: "json_schema",
        type_in_registry: "JSON",
        schema: include_str!("order.schema.json"),
        read_number: event::number,
    },
];

pub fn measure(bench: &Bench, results: &mut Results, server: &Postgres) -> Result<(), BenchError> {
    if !bench.settings.wants_any(&FORMATS.map(|format| format.row)) {
        return Ok(());
    }
    let registry = OwnServer::start("registry@bench", &[])?;
    let cluster = Cluster::shared(0)?;
    let cells = Cells::new(Keys::Usual, 1).with_payload(include_str!("order.sql"));
    let outbox = Outbox::fill(bench, server, &cells, bench.settings.events(EVENTS))?;
    let payload_bytes = outbox.database.borrow_mut().mean_payload_bytes()?;

    let run = |name: &str, sink_keys: &str, spec_key: &str, read_number: EventNumberReader<'_>| {
        // Each run has its own topic, because one topic for all runs would take gigabytes.
        let topics = TopicSet::create(bench, &cluster, ONE_TOPIC, &[])?;
        let sink = kafka_sink(cluster.address(), Delivery::AtLeastOnce, sink_keys);
        let pipeline = Pipeline {
            more: spec_key.to_owned(),
            ..outbox.pipeline(name, &topics.template(), sink)?
        };
        let arrivals = Arrivals::new(&topics, &outbox.expected).with_number_reader(read_number);
        let cap = bench.settings.cap * LONG_CAP;
        let usage = drain::verified(&bench.tailpost, &[pipeline], cap, |usage| arrivals.verify(usage))?;
        outbox.drop_slot(name).map(|()| usage)
    };
    let spec_key = format!("schema_registry: {{url: '{}'}}", registry.address());
    for format in FORMATS.iter().filter(|format| bench.settings.wants(format.row)) {
        let id = register_schema(&registry, format.row, format.type_in_registry, format.schema)?.to_be_bytes();
        let read_number = |value: &[u8]| (format.read_number)(value.strip_prefix(&[0])?.strip_prefix(&id)?);
        let sink_keys = format!(
            ", encoding: {{type: {}, subject: {}}}",
            format.type_in_pipeline, format.row
        );
        let ways = vec![
            Way::new("encoded", |name| run(name, &sink_keys, &spec_key, &read_number)),
            Way::new("raw JSON", |name| run(name, "", "", &event::number)),
        ];
        let row = Row {
            payload_bytes,
            ..Row::new(format.row, format.title, &outbox.expected)
        };
        results.comparisons.push(alternate(bench, row, ways)?);
    }
    Ok(())
}

/// Returns the schema's id.
pub fn register_schema(registry: &OwnServer, subject: &str, kind: &str, schema: &str) -> Result<u32, BenchError> {
    #[derive(Deserialize)]
    struct RegistrationAnswer {
        id: u32,
    }
    let url = format!("{}/subjects/{subject}/versions", registry.address());
    let schema = json!({"schemaType": kind, "schema": schema});
    wait_for(&format!("register {subject}"), async {
        let response = http()?.post(url).json(&schema).send().await?;
        Ok(response.error_for_status()?.json::<RegistrationAnswer>().await?.id)
    })
}

fn read_varint(bytes: &[u8]) -> Option<u64> {
    let last = bytes.iter().position(|byte| byte & 0x80 == 0)?;
    let groups = bytes.iter().take(last + 1).rev();
    Some(groups.fold(0, |number, byte| (number << 7) | u64::from(byte & 0x7f)))
}
