//! Measures the peak memory of busy pipelines in one process. Each pipeline has its own slot and topic.

use std::cell::RefCell;

use rdkafka::message::Message;

use super::cluster::Cluster;
use super::topic_set::{Layout, ONE_TOPIC, TopicSet};
use super::{LONG_CAP, drain};
use crate::account::Account;
use crate::backlogs_postgres::PAD;
use crate::bench::Bench;
use crate::compare::{Row, Way, alternate};
use crate::error::BenchError;
use crate::event::Expected;
use crate::many_pipelines;
use crate::postgres::Postgres;
use crate::process::Usage;
use crate::results::Results;

pub struct Load {
    pub row: &'static str,
    title: &'static str,
    layout: Layout,
    /// Number of events of each pipeline.
    events: u64,
    pad: usize,
}

pub const LOADS: [Load; 3] = [
    Load {
        row: "memory-one",
        title: "1 busy pipeline",
        layout: ONE_TOPIC,
        events: 300_000,
        pad: PAD,
    },
    Load {
        row: "memory-one-1k",
        title: "1 busy pipeline, payloads of 1 KB",
        layout: ONE_TOPIC,
        events: 200_000,
        pad: 1_000,
    },
    Load {
        row: "memory-hundred",
        title: "100 busy pipelines, together",
        layout: Layout {
            topics: 100,
            partitions: 1,
        },
        events: 5_000,
        pad: PAD,
    },
];

pub fn measure(bench: &Bench, results: &mut Results, server: &Postgres, load: &Load) -> Result<(), BenchError> {
    let cluster = Cluster::shared(0)?;
    let topics = TopicSet::create(bench, &cluster, load.layout, &[])?;
    let expected = Expected::written(0..bench.settings.events(load.events), load.pad);
    let backlog = RefCell::new(server.backlog(&bench.unique_name())?);
    backlog.borrow_mut().slot("all")?;
    backlog.borrow_mut().fill(expected.numbers.clone(), 100, load.pad)?;
    let way = Way::new("tailpost", |name| {
        let mut pipelines = many_pipelines::each(&backlog, name, "all", load.layout.topics as u64)?;
        for (pipeline, topic) in pipelines.iter_mut().zip(topics.names()) {
            pipeline.topic.clone_from(topic);
        }
        let cap = bench.settings.cap * LONG_CAP;
        let usage = drain::verified(&bench.tailpost, &pipelines, cap, |usage| {
            verify(usage, &topics, &expected)
        })?;
        backlog.borrow_mut().drop_slots_of(&pipelines).map(|()| usage)
    });
    let row = Row::new(load.row, load.title, &expected);
    results.comparisons.push(alternate(bench, row, vec![way])?);
    Ok(())
}

/// Each topic must have all the expected events.
fn verify(usage: Usage, topics: &TopicSet<'_>, expected: &Expected) -> Result<Usage, BenchError> {
    let mut accounts: Vec<_> = topics.names().iter().map(|name| Account::new(name, expected)).collect();
    let mut last_ms = usage.started_ms + 1;
    topics.read_new(|topic, record| {
        last_ms = last_ms.max(record.timestamp().to_millis().unwrap_or_default());
        accounts[topic].take(record.key().unwrap_or_default(), record.payload().unwrap_or_default())
    })?;
    for account in &accounts {
        drain::counted(usage, account)?;
    }
    Ok(Usage {
        events: Some(accounts.iter().map(|account| account.seen).sum()),
        ..usage.until(last_ms)
    })
}
