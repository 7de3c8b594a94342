//! Times single steps of an event's path. `replay.rs` counts the instructions of the whole path.

mod input;

use std::hint::black_box;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use criterion::{BatchSize, Criterion, Throughput, criterion_group, criterion_main};
use tailpost_config::{SourceConfig, Template};
use tailpost_core::acks::Seq;
use tailpost_core::event::ChangeEvent;
use tailpost_core::position::{Checkpoint, Lsn, Position, PostgresPosition};
use tailpost_core::record::Record;
use tailpost_core::record::outgoing::RecordOutcome;
use tailpost_core::skip::SkipCounts;
use tailpost_facts::progress::WatermarkProgress;
use tailpost_processors::{ProcessOutcome, ProcessorChain};
use tailpost_relay::relay::window::{InFlightWindow, WindowLimits};
use {tailpost_sink_kafka as kafka, tailpost_source_mysql as mysql, tailpost_source_postgres as postgres};

/// Number of events in one iteration of the per-event benchmarks.
const EVENTS: u64 = 1000;

/// The events of a stream of PostgreSQL.
fn events(stream: bytes::BytesMut) -> Vec<ChangeEvent> {
    let pipeline = input::pipeline("postgres.yaml");
    let SourceConfig::Postgres(config) = &pipeline.source else {
        panic!("a pipeline of PostgreSQL");
    };
    let mut events = Vec::new();
    postgres::bench::decode_replication_stream(stream, config, |batch| events.extend(batch.events)).expect("a stream");
    events
}

/// From frames to change events.
fn decode(criterion: &mut Criterion) {
    let (pg, my) = (input::pipeline("postgres.yaml"), input::pipeline("mysql.yaml"));
    let (SourceConfig::Postgres(pg), SourceConfig::Mysql(my)) = (&pg.source, &my.source) else {
        panic!("pipelines of both databases");
    };
    let mut group = criterion.benchmark_group("decode");
    group.throughput(Throughput::Elements(EVENTS));
    for (name, stream) in [
        ("pgoutput message", input::postgres_messages(EVENTS)),
        ("pgoutput row", input::postgres_rows(EVENTS)),
    ] {
        let read = |stream| postgres::bench::decode_replication_stream(stream, pg, |batch| drop(black_box(batch)));
        group.bench_function(name, |bench| {
            bench.iter_batched(|| stream.clone(), read, BatchSize::LargeInput);
        });
    }
    let log = input::mysql_rows(EVENTS);
    let read = |log| mysql::bench::decode_binlog_events(log, my, |batch| drop(black_box(batch)));
    group.bench_function("binlog row", |bench| {
        bench.iter_batched(|| log.clone(), read, BatchSize::LargeInput);
    });
    group.finish();
}

/// `{"n": 100000, "sku": "…"}` in MySQL's binary JSON.
fn jsonb_document() -> Vec<u8> {
    let text = [b'x'; 120];
    // A small object with two members. Its offsets count from the byte after the type byte.
    let (n, sku) = (18_u16, 19_u16);
    let (number, string) = (22_u16, 26_u16);
    let size = string + 1 + text.len() as u16;
    let mut document = vec![0x00];
    for value in [2, size, n, 1, sku, 3] {
        document.extend(value.to_le_bytes());
    }
    document.push(0x07);
    document.extend(number.to_le_bytes());
    document.push(0x0C);
    document.extend(string.to_le_bytes());
    document.extend(b"nsku");
    document.extend(100_000_i32.to_le_bytes());
    document.push(text.len() as u8);
    document.extend(text);
    document
}

fn json(criterion: &mut Criterion) {
    let message = input::message(7);
    criterion.bench_function("JSON field split", |bench| {
        bench.iter(|| tailpost_processors::bench::count_json_members(black_box(&message)).expect("an object"));
    });
    let (document, mut text) = (jsonb_document(), Vec::new());
    criterion.bench_function("JSONB text", |bench| {
        bench.iter(|| {
            text.clear();
            mysql::bench::write_binary_json_as_text(black_box(&document), &mut text).expect("a document");
        });
    });
}

/// From change events to records.
fn process(criterion: &mut Criterion) {
    let mut chain = ProcessorChain::new(&input::pipeline("postgres.yaml"));
    let mut process = |events: Vec<ChangeEvent>| {
        for event in events {
            black_box(chain.process(event).expect("a record"));
        }
    };
    let mut group = criterion.benchmark_group("process");
    group.throughput(Throughput::Elements(EVENTS));
    for (name, stream) in [
        ("message", input::postgres_messages(EVENTS)),
        ("row", input::postgres_rows(EVENTS)),
    ] {
        let events = events(stream);
        group.bench_function(name, |bench| {
            bench.iter_batched(|| events.clone(), &mut process, BatchSize::LargeInput);
        });
    }
    group.finish();
    let template = Template::parse("events.${aggregate_type}.${event_type}").expect("a template");
    let (template, mut out) = (tailpost_processors::bench::BenchTemplate::new(&template), String::new());
    criterion.bench_function("template", |bench| {
        bench.iter(|| assert!(template.try_render(black_box("Order"), &mut out)));
    });
}

fn window(criterion: &mut Criterion) {
    let limits = WindowLimits {
        events: EVENTS as usize,
        bytes: u64::MAX,
        uncommitted: None,
    };
    let mut window = InFlightWindow::new(limits);
    let acks = window.acks();
    let position = Position::Postgres(PostgresPosition {
        system_identifier: 1,
        timeline: 1,
        base: Lsn(1),
        partial: None,
        last_event_end: Lsn::ZERO,
        landmark: None,
    });
    let mut group = criterion.benchmark_group("window");
    group.throughput(Throughput::Elements(EVENTS));
    group.bench_function("send and ack", |bench| {
        bench.iter(|| {
            let (first, now) = (window.next_seq(), Instant::now());
            for _ in 0..EVENTS {
                window.add_sent_record(1000, 0, now, RecordOutcome::Published);
            }
            window.add_resume_point(
                Checkpoint::without_history(position.clone()),
                SkipCounts::default(),
                Default::default(),
            );
            (first.0..first.0 + EVENTS).for_each(|seq| acks.report_acked(Seq(seq)));
            let mut progress = WatermarkProgress::default();
            window.advance_watermark(&mut progress);
            assert_eq!(progress.settled.published, EVENTS);
        });
    });
    group.finish();
}

/// The work of the relay's thread to send a record, without a broker.
fn enqueue(criterion: &mut Criterion) {
    let mut chain = ProcessorChain::new(&input::pipeline("postgres.yaml"));
    let records: Vec<Record> = events(input::postgres_messages(EVENTS))
        .into_iter()
        .map(|event| match chain.process(event) {
            Ok(ProcessOutcome::Publish(record)) => Record {
                topic: Arc::from("events"),
                key: record.key.as_deref().map(Bytes::copy_from_slice),
                ..record
            },
            other => panic!("expected a record, found {other:?}"),
        })
        .collect();
    let queue = kafka::bench::BenchQueue::new(EVENTS as usize * 2).expect("a producer");
    let mut group = criterion.benchmark_group("kafka");
    group.throughput(Throughput::Elements(EVENTS));
    group.bench_function("enqueue", |bench| {
        let send = |()| {
            for record in &records {
                queue.send(record).expect("room in the queue");
            }
        };
        bench.iter_batched(|| queue.clear(), send, BatchSize::PerIteration);
    });
    group.finish();
}

criterion_group!(benches, decode, json, process, window, enqueue);
criterion_main!(benches);
