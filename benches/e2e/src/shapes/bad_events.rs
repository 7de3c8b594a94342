//! Compares a backlog in which one event of 1,000 is bad with a clean backlog. Both use the same topic and settings.

use super::cluster::Cluster;
use super::drain::{self, Arrivals};
use super::outbox::{Cells, Outbox};
use super::topic_set::{ONE_TOPIC, TopicSet};
use crate::bench::Bench;
use crate::compare::{Row, Way, alternate};
use crate::error::BenchError;
use crate::event::{IS_BAD_SQL, Keys};
use crate::pipeline::{Delivery, Pipeline, kafka_sink};
use crate::postgres::Postgres;
use crate::results::Results;

const EVENTS: u64 = 200_000;
const ROUND_TRIP_MS: u64 = 5;

pub struct Kind {
    pub row: &'static str,
    title: &'static str,
    /// The cell that makes an event bad, and its bad value in SQL.
    cell: fn(&mut Cells) -> &mut String,
    value: &'static str,
    topic_settings: &'static [(&'static str, &'static str)],
    sink_keys: &'static str,
}

/// The limit is low, because events above Kafka's default limit would be four fifths of the backlog's bytes.
pub const LOW_SIZE_LIMIT: &[(&str, &str)] = &[("max.message.bytes", "65536")];
/// These 100 KB of hashes are still above the limit when they are compressed.
pub const LARGE_TEXT_SQL: &str =
    "(SELECT string_agg(encode(sha256(int4send(i)), 'base64'), '') FROM generate_series(1, 2273) i)";

const TOO_LARGE: Kind = Kind {
    row: "bad-large-plain",
    title: "too large",
    cell: |cells| &mut cells.pad,
    value: LARGE_TEXT_SQL,
    topic_settings: LOW_SIZE_LIMIT,
    sink_keys: "",
};

pub const KINDS: [Kind; 4] = [
    Kind {
        row: "bad-missing-topic",
        title: "the topic is missing",
        cell: |cells| &mut cells.aggregate_type,
        value: "1",
        topic_settings: &[],
        sink_keys: "",
    },
    TOO_LARGE,
    Kind {
        row: "bad-large-zstd",
        title: "too large, with zstd",
        sink_keys: ", client_conf: {compression.type: zstd}",
        ..TOO_LARGE
    },
    Kind {
        row: "bad-no-key",
        title: "no key in a compacted topic",
        cell: |cells| &mut cells.key,
        value: "NULL",
        // The lag keeps all records for the verification.
        topic_settings: &[("cleanup.policy", "compact"), ("min.compaction.lag.ms", "86400000")],
        sink_keys: "",
    },
];

pub fn measure(bench: &Bench, results: &mut Results, server: &Postgres, kind: &Kind) -> Result<(), BenchError> {
    let cluster = Cluster::shared(ROUND_TRIP_MS)?;
    let topics = TopicSet::create(bench, &cluster, ONE_TOPIC, kind.topic_settings)?;
    let dead_letters = TopicSet::create(bench, &cluster, ONE_TOPIC, &[])?;
    let (mut cells, events) = (Cells::new(Keys::Usual, 1), bench.settings.events(EVENTS));
    let clean = Outbox::fill(bench, server, &cells, events)?;
    let cell = (kind.cell)(&mut cells);
    *cell = format!("CASE WHEN {IS_BAD_SQL} THEN {} ELSE {cell} END", kind.value);
    let bad = Outbox::fill(bench, server, &cells, events)?;

    let run = |name: &str, outbox: &Outbox<'_>, arrivals: Arrivals<'_>| {
        let sink = kafka_sink(cluster.address(), Delivery::AtLeastOnce, kind.sink_keys);
        let pipeline = Pipeline {
            more: format!(
                "dead_letter: {{type: kafka, config: {{topic: {}}}}}",
                dead_letters.template()
            ),
            ..outbox.pipeline(name, &topics.by_aggregate_type(), sink)?
        };
        let usage = drain::verified(&bench.tailpost, &[pipeline], bench.settings.cap, |usage| {
            arrivals.verify(usage)
        })?;
        outbox.drop_slot(name).map(|()| usage)
    };
    let arrivals = || Arrivals::new(&topics, &clean.expected);
    let ways = vec![
        Way::new("no bad event", |name| run(name, &clean, arrivals())),
        Way::new("1 in 1,000", |name| {
            run(name, &bad, arrivals().with_bad_events(&dead_letters))
        }),
    ];
    let row = Row::new(kind.row, kind.title, &clean.expected);
    results.comparisons.push(alternate(bench, row, ways)?);
    Ok(())
}
