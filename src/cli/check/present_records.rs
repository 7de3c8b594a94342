//! Warns if a start would move the keys that the topics have now, or would send again what another relay has sent.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use tailpost_base::config::pipeline::KeyHash;
use tailpost_base::config::{Pipeline, SinkConfig};
use tailpost_base::model::position::Position;
use tailpost_base::model::record::Record;
use tailpost_base::model::report::finding::Finding;
use tailpost_engine::readers::scan::{EventScan, ScanOutcome};
use tailpost_sinks::read_back::{TopicSample, TopicSampler};

use crate::cli::shared::output::format_count_with_noun;
use crate::cli::shared::sent_records::{
    BuiltRow, KeyPlacement, build_records, has_own_id_header, list_topics, pair_rows_with_records, read_newest_rows,
};

const PARTITIONS: &str = "partitions";
const REPEATS: &str = "repeats";
const LONGEST_COUNT: Duration = Duration::from_secs(10);

/// `tried` has the records of the newest rows, by the id of their sink.
pub(super) async fn compare_with_topics(
    pipeline: &Pipeline,
    tried: &BTreeMap<String, Vec<Record>>,
    saved: Option<&Position>,
) -> Vec<Finding> {
    let mut findings = Vec::new();
    for single in Vec::from_iter(pipeline.single_sink_pipelines()) {
        let SinkConfig::Kafka(kafka) = &single.sink else {
            continue;
        };
        let built = tried.get(single.sink.id()).map_or(&[][..], Vec::as_slice);
        let is_placed_by_key = built.is_empty()
            || built
                .iter()
                .any(|record| record.key.is_some() && record.partition.is_none());
        let names = list_topics(&single, built);
        if names.is_empty() {
            continue;
        }
        // A pipeline needs no right to read its topics.
        let Ok(topics) = TopicSampler::connect(kafka, &single).and_then(|sampler| sampler.read_newest_records(&names))
        else {
            findings.push(Finding::good(
                PARTITIONS,
                "not compared, because the sink's user cannot read the topics",
            ));
            continue;
        };
        if topics.iter().all(|topic| topic.records.is_empty()) {
            continue;
        }
        let rows = read_newest_rows(&single, None).await.unwrap_or_default();
        let built = build_records(&single, &rows);
        if is_placed_by_key {
            findings.extend(check_partitions(kafka.key_hash(), &topics, &built, saved.is_none()));
        }
        if let Some(saved) = saved.filter(|saved| pipeline.has_same_targets_as_last_run(saved)) {
            findings.extend(find_rows_sent_since_trial(&single, &topics, &built, saved));
        }
    }
    findings
}

/// The keys of the newest rows decide. If the topics have none of them, the other keys can only give a warning.
fn check_partitions(
    hash: KeyHash,
    topics: &[TopicSample],
    built: &[BuiltRow<'_>],
    is_first_start: bool,
) -> Option<Finding> {
    let own = Vec::from_iter(built.iter().filter_map(|(_, record)| record.as_ref()));
    let of_rows = Some(KeyPlacement::of(topics, own.iter().copied())).filter(|found| !own.is_empty() && found.keys > 0);
    let has_own_keys = of_rows.is_some();
    let placement = of_rows.unwrap_or_else(|| KeyPlacement::of(topics, []));
    // After a first start, keys that fit no partitioner have moved already, or the topic has got more partitions.
    let matters = placement.keys > 0 && (is_first_start || !placement.fitting_partitioners().is_empty());
    matters.then(|| match placement.describe_moved_keys(hash) {
        Some(text) => Finding::warning(PARTITIONS, text),
        None if has_own_keys => Finding::good(PARTITIONS, "the present keys stay in their partitions"),
        None => Finding::good(
            PARTITIONS,
            "the partitioner fits the topic's keys, but no new row has one of these keys",
        ),
    })
}

/// Finds the rows that only another relay has sent, after this pipeline's newest record.
fn find_rows_sent_since_trial(
    pipeline: &Pipeline,
    topics: &[TopicSample],
    built: &[BuiltRow<'_>],
    saved: &Position,
) -> Option<Finding> {
    let started_ms = saved.reader_identity()?.history.first_run.as_ref()?.started_us / 1000;
    let records = topics.iter().flat_map(|topic| &topic.records);
    let (own, mut foreign): (Vec<_>, Vec<_>) = records.partition(|record| has_own_id_header(pipeline, record));
    foreign.retain(|record| record.timestamp_ms > started_ms);
    foreign.first()?;
    let mut sendable = built.iter().filter_map(|(_, record)| record.as_ref());
    // Without the id's header, this pipeline's records look like those of another relay.
    sendable.find(|record| has_own_id_header(pipeline, record))?;
    let newest_own = pair_rows_with_records(built, &own)
        .first()
        .map_or(built.len(), |pair| pair.row);
    let pairs = pair_rows_with_records(built, &foreign);
    let count = pairs.iter().filter(|pair| pair.row < newest_own).count();
    (count > 0).then(|| {
        let text = format!(
            "the pipeline has run before, and another relay has sent at least {} since then. A start sends them again. \
             Remedy: if that run was a trial, end it with `tailpost remove FILE --yes --force`, delete FILE, and run `init` again",
            format_count_with_noun(count, "row")
        );
        Finding::warning(REPEATS, text)
    })
}

/// Counts the events between the position in `start` and the end of the log. `None` if there are none.
pub(super) async fn count_events_of_first_start(pipeline: &Pipeline) -> Option<Finding> {
    let (mut scan, deadline) = (
        EventScan::open_events_of_first_start(pipeline),
        Instant::now() + LONGEST_COUNT,
    );
    let mut count = 0;
    let precision = loop {
        match scan.next_events().await {
            Ok(None) => break "",
            Ok(Some(events)) if Instant::now() < deadline => {
                count += events
                    .iter()
                    .filter(|event| matches!(event.outcome, ScanOutcome::Record(_)))
                    .count();
            }
            _ => break "at least ",
        }
    };
    scan.close().await;
    (count > 0).then(|| {
        let text = format!(
            "the first start sends {precision}{} from the time since `start`. They arrive twice if a poller has sent them. \
             Remedy: while the poller still runs, delete the file, run `init` again, and start at once",
            format_count_with_noun(count, "event")
        );
        Finding::warning(REPEATS, text)
    })
}
