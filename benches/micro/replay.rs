//! Replays a fixed stream through decoder, processors and in-flight window. It uses no sockets or threads, so its
//! instruction count is repeatable. `benches/micro/instructions.sh` counts and compares the instructions.
//!
//!     replay SCENARIO    postgres_messages, postgres_rows or mysql_rows

mod input;

use std::hint::black_box;
use std::process::ExitCode;
use std::time::Instant;

use tailpost_config::{Pipeline, SourceConfig};
use tailpost_core::acks::{Acks, Seq};
use tailpost_core::batch::LogBatch;
use tailpost_core::record::outgoing::RecordOutcome;
use tailpost_facts::progress::WatermarkProgress;
use tailpost_processors::{ProcessOutcome, ProcessorChain};
use tailpost_relay::relay::window::{InFlightWindow, WindowLimits};
use tailpost_sink::RECORD_OVERHEAD;
use tailpost_source_mysql as mysql;
use tailpost_source_postgres as postgres;

const EVENTS: u64 = 10_000;

/// The relay's work on a batch, with a sink that acknowledges the whole batch at once.
struct Replay {
    chain: ProcessorChain,
    window: InFlightWindow,
    acks: Acks,
    published: u64,
}

impl Replay {
    fn new(pipeline: &Pipeline) -> Self {
        let window = InFlightWindow::new(WindowLimits {
            events: pipeline.delivery.max_in_flight_events,
            bytes: u64::MAX,
            uncommitted: None,
        });
        Self {
            chain: ProcessorChain::new(pipeline),
            acks: window.acks(),
            window,
            published: 0,
        }
    }

    fn batch(&mut self, batch: LogBatch) {
        let (first, sent) = (self.window.next_seq(), Instant::now());
        for event in batch.events {
            let commit_time_us = event.commit_time_us;
            match self.chain.process(event) {
                Ok(ProcessOutcome::Publish(record)) => {
                    let bytes = record.byte_len() as u64 + RECORD_OVERHEAD;
                    black_box(&record);
                    self.window
                        .add_sent_record(bytes, commit_time_us, sent, RecordOutcome::Published);
                }
                other => panic!("expected a record, found {other:?}"),
            }
        }
        self.window
            .add_resume_point(batch.end, batch.skipped, Default::default());
        (first.0..self.window.next_seq().0).for_each(|seq| self.acks.report_acked(Seq(seq)));
        let mut progress = WatermarkProgress::default();
        self.window.advance_watermark(&mut progress);
        self.published += progress.settled.published;
    }
}

/// The counted part. The counting tool finds this function by its name.
#[inline(never)]
fn counted(read: impl FnOnce(&mut Replay), replay: &mut Replay) {
    read(replay);
}

fn main() -> ExitCode {
    let scenario = std::env::args().nth(1).unwrap_or_default();
    let (pipeline, fault) = match scenario.as_str() {
        "postgres_messages" | "postgres_rows" => (input::pipeline("postgres.yaml"), "a stream of PostgreSQL"),
        "mysql_rows" => (input::pipeline("mysql.yaml"), "a binlog of MySQL"),
        // Without a scenario, as in a plain `cargo bench`, there is nothing to do.
        _ => return ExitCode::SUCCESS,
    };
    let mut replay = Replay::new(&pipeline);
    match &pipeline.source {
        SourceConfig::Postgres(config) => {
            let stream = match scenario.as_str() {
                "postgres_rows" => input::postgres_rows(EVENTS),
                _ => input::postgres_messages(EVENTS),
            };
            let read = |replay: &mut Replay| {
                postgres::bench::decode_replication_stream(stream, config, |batch| replay.batch(batch)).expect(fault);
            };
            counted(read, &mut replay);
        }
        SourceConfig::Mysql(config) => {
            let log = input::mysql_rows(EVENTS);
            let read = |replay: &mut Replay| {
                mysql::bench::decode_binlog_events(log, config, |batch| replay.batch(batch)).expect(fault);
            };
            counted(read, &mut replay);
        }
        SourceConfig::Mongodb(_) => unreachable!("no scenario reads MongoDB"),
    }
    assert_eq!(replay.published, EVENTS, "every event is published");
    ExitCode::SUCCESS
}
