//! Warns if a start would move the keys that the topics have now, or would send again what another relay has sent.

use std::collections::{BTreeMap, HashSet};
use std::time::{Duration, Instant};

use tailpost_base::config::{Pipeline, SinkConfig};
use tailpost_base::model::position::Position;
use tailpost_base::model::record::Record;
use tailpost_base::model::report::finding::Finding;
use tailpost_engine::readers::scan::{EventScan, ScanOutcome};
use tailpost_sinks::read_back::{TopicSample, TopicSampler};

use crate::cli::shared::output::format_count_with_noun;
use crate::cli::shared::sent_records::{
    KeyPlacement, build_record, has_own_id_header, list_topics, pair_rows_with_records, read_newest_rows,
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
        let built = tried.get(single.sink.id()).cloned().unwrap_or_default();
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
        let placement = KeyPlacement::of(&topics);
        // After a first start, keys that fit no partitioner have moved already, or the topic has got more partitions.
        if is_placed_by_key && placement.keys > 0 && (saved.is_none() || !placement.fitting_partitioners().is_empty()) {
            findings.push(match placement.describe_moved_keys(kafka.key_hash()) {
                Some(text) => Finding::warning(PARTITIONS, text),
                None => Finding::good(PARTITIONS, "the present keys stay in their partitions"),
            });
        }
        if let Some(saved) = saved.filter(|saved| pipeline.has_same_targets_as_last_run(saved)) {
            findings.extend(find_rows_sent_since_trial(&single, &topics, saved).await);
        }
    }
    findings
}

/// Finds the rows that only another relay has sent, after this pipeline's newest record.
async fn find_rows_sent_since_trial(pipeline: &Pipeline, topics: &[TopicSample], saved: &Position) -> Option<Finding> {
    let started_ms = saved.reader_identity()?.history.first_run.as_ref()?.started_us / 1000;
    let records = topics.iter().flat_map(|topic| &topic.records);
    let (own, mut foreign): (Vec<_>, Vec<_>) = records.partition(|record| has_own_id_header(pipeline, record));
    foreign.retain(|record| record.timestamp_ms > started_ms);
    foreign.first()?;
    let rows = read_newest_rows(pipeline, None).await?;
    let built = Vec::from_iter(
        rows.iter()
            .map(|row| (row, build_record(pipeline, row).and_then(Result::ok))),
    );
    let sendable = built.iter().filter_map(|(_, record)| record.as_ref());
    // Without the id's header, this pipeline's records look like those of another relay.
    sendable
        .into_iter()
        .find(|record| has_own_id_header(pipeline, record))?;
    let newest_own = pair_rows_with_records(&built, &own)
        .first()
        .map_or(rows.len(), |pair| pair.row);
    let pairs = pair_rows_with_records(&built, &foreign);
    let count = HashSet::<usize>::from_iter(pairs.iter().map(|pair| pair.row).filter(|row| *row < newest_own)).len();
    (count > 0).then(|| {
        let text = format!(
            "the pipeline has run before, and another relay has sent at least {} since then. A start sends them again. \
             Remedy: if that run was a trial, end it with `tailpost remove FILE --yes --force`, and run `init` again",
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
    (count > 0 || !precision.is_empty()).then(|| {
        let text = format!(
            "the first start sends {precision}{} from the time since `start`. They arrive twice if a poller has sent them. \
             Remedy: while the poller still runs, write the file again with `tailpost init`, and start at once",
            format_count_with_noun(count, "event")
        );
        Finding::warning(REPEATS, text)
    })
}
