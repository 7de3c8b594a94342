//! Warns if a start would move the keys that the topics have now, or would send again what another relay has sent.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tailpost_config::pipeline::KeyHash;
use tailpost_config::{Pipeline, SinkConfig};
use tailpost_core::position::Checkpoint;
use tailpost_core::record::Record;
use tailpost_core::report::diagnosis;
use tailpost_core::report::finding::Finding;
use tailpost_core::report::plural::count_of;
use tailpost_read_back::{TopicSample, TopicSampler};
use tailpost_readers::scan::{EventScan, ScanOutcome};
use tailpost_verify::sent_records::{
    BuiltRow, KeyPlacement, build_records, has_own_id_header, list_topics, pair_rows_with_records, read_newest_rows,
};

use crate::cli::shared::foreign_records::{list_matching_topics, list_topic_patterns};

const PARTITIONS: &str = "partitions";
const REPEATS: &str = "duplicates";
const MAX_COUNT: Duration = Duration::from_secs(10);
const MAX_TOPIC_SEARCH: Duration = Duration::from_secs(5);

/// `tried` has the records of the newest rows, by the id of their sink.
pub(super) async fn compare_with_topics(
    pipeline: &Pipeline,
    tried: &BTreeMap<String, Vec<Record>>,
    saved: Option<&Checkpoint>,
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
        let patterns = list_topic_patterns(&single, built.is_empty() && saved.is_none());
        if names.is_empty() && patterns.is_empty() {
            continue;
        }
        // A pipeline needs no right to read its topics.
        let Ok((topics, sampler)) = TopicSampler::connect(kafka, &single)
            .and_then(|sampler| Ok((sampler.read_newest_records(&names)?, sampler)))
        else {
            findings.push(Finding::good(
                PARTITIONS,
                "not compared, because the sink's user cannot read the topics",
            ));
            continue;
        };
        if is_placed_by_key && (built.is_empty() || KeyPlacement::of(&topics, []).keys == 0) {
            let mut matching = list_matching_topics(&sampler, &patterns, 2);
            matching.retain(|topic| !names.contains(topic));
            findings.extend(check_matching_topics(
                kafka.key_hash(),
                &sampler,
                &matching,
                saved.is_none(),
            ));
        }
        drop(sampler);
        if topics.iter().all(|topic| topic.records.is_empty()) {
            continue;
        }
        let rows = read_newest_rows(&single).await.unwrap_or_default();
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

/// Judges each topic alone, because only its name connects it with the pipeline.
fn check_matching_topics(
    hash: KeyHash,
    sampler: &TopicSampler,
    topics: &[Arc<str>],
    is_first_start: bool,
) -> Option<Finding> {
    let deadline = Instant::now() + MAX_TOPIC_SEARCH;
    let in_time = topics.iter().take_while(|_| Instant::now() < deadline);
    let (mut unread, mut fitting, mut moved) = (topics.len(), 0_usize, Vec::new());
    for sample in in_time.filter_map(|topic| sampler.read_newest_keys(topic)) {
        unread -= 1;
        let placement = KeyPlacement::of(std::slice::from_ref(&sample), []);
        match placement.describe_moved_keys(hash) {
            _ if !is_worth_reporting(&placement, is_first_start) => {}
            Some(text) => moved.push((placement.keys, sample.topic, text)),
            None => fitting += 1,
        }
    }
    if let Some((_, topic, text)) = moved.iter().max() {
        let count = count_of(moved.len(), "topics");
        let text = diagnosis!("keys would move in {count} that the file can name. If events go to `{topic}`, {text}");
        return Some(Finding::warning(PARTITIONS, text));
    }
    let text = match (fitting, unread) {
        (0, 0) => return None,
        (_, 0) => format!(
            "the partitioner fits the keys of {} that the file can name",
            count_of(fitting, "topics")
        ),
        _ => format!("not compared for {unread} of the possible topics, for lack of time or ACLs"),
    };
    Some(Finding::good(PARTITIONS, text))
}

/// After a first start, keys that fit no partitioner have moved already, or the topic has got more partitions.
fn is_worth_reporting(placement: &KeyPlacement, is_first_start: bool) -> bool {
    placement.keys > 0 && (is_first_start || !placement.fitting_partitioners().is_empty())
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
    is_worth_reporting(&placement, is_first_start).then(|| match placement.describe_moved_keys(hash) {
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
    saved: &Checkpoint,
) -> Option<Finding> {
    let started_ms = saved.reader_identity()?.retention.first_run.as_ref()?.started_us / 1000;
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
        let text = diagnosis!(
            "the pipeline has run before, and another relay has sent at least {} since then. A start sends them again",
            count_of(count, "rows")
        )
        .with_remedy(
            "if that run was a trial, end it with `tailpost remove FILE --yes --force`, delete FILE, and run `init` \
             again",
        );
        Finding::warning(REPEATS, text)
    })
}

/// Counts the events between the position in `start` and the end of the log. `None` if there are none.
pub(super) async fn count_events_of_first_start(pipeline: &Pipeline) -> Option<Finding> {
    let (mut scan, deadline) = (
        EventScan::open_events_of_first_start(pipeline),
        Instant::now() + MAX_COUNT,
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
        let text = diagnosis!(
            "the first start sends {precision}{} from the time since `start`. They arrive twice if a poller has sent \
             them",
            count_of(count, "events")
        )
        .with_remedy("while the poller still runs, delete the file, run `init` again, and start at once");
        Finding::warning(REPEATS, text)
    })
}
