//! Looks at the records that another producer has left in a pipeline's Kafka topics, before a first start. A topic that cannot be
//! read shows nothing.

use std::sync::Arc;
use std::time::Duration;

use tailpost_config::{KafkaConfig, Pipeline, PrefixPattern, ProcessorConfig, SinkConfig, Template};
use tailpost_core::report::Diagnosis;
use tailpost_read_back::{TopicSample, TopicSampler};
use tailpost_stores::checkpoints::kafka::in_turn;
use tailpost_verify::sent_records::{KeyPlacement, build_records, has_own_id_header, list_topics, read_newest_rows};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

const SAMPLE_TIMEOUT: Duration = Duration::from_secs(5);

/// The name of a topic that has records, if no record in the pipeline's topics is the pipeline's own.
pub(super) async fn find_topic_of_other_producer(pipeline: &Pipeline) -> Option<String> {
    let samples = sample_topics(pipeline, |_| true, 1).await;
    let mut topics = samples.iter().flat_map(|(_, topics)| topics);
    Some(topics.find(|topic| !topic.records.is_empty())?.topic.to_string())
}

/// Says how many keys the default partitioner would move, if another partitioner keeps them all.
pub(super) async fn describe_moved_keys(pipeline: &Pipeline) -> Option<Diagnosis> {
    let samples = sample_topics(pipeline, |kafka| !kafka.is_partitioner_stated(), 2).await;
    samples.iter().find_map(|(kafka, topics)| {
        let placement = KeyPlacement::of(topics, []);
        let is_evidence = !placement.fitting_partitioners().is_empty();
        placement.describe_moved_keys(kafka.key_hash()).filter(|_| is_evidence)
    })
}

/// Samples the topics of each Kafka sink that `is_wanted`. Leaves out a sink whose topics may have the pipeline's own records, as
/// after a lost checkpoint.
async fn sample_topics(
    pipeline: &Pipeline,
    is_wanted: fn(&KafkaConfig) -> bool,
    min_partitions: usize,
) -> Vec<(KafkaConfig, Vec<TopicSample>)> {
    let mut outboxes = pipeline.processors.iter().filter_map(ProcessorConfig::as_outbox);
    let has_id_header = outboxes.any(|outbox| outbox.header_names.event_id.is_some());
    let Some(first_kafka) = pipeline
        .sinks()
        .find_map(SinkConfig::as_kafka)
        .filter(|_| has_id_header)
    else {
        return Vec::new();
    };
    let singles = Vec::from_iter(pipeline.single_sink_pipelines());
    // Only the rows show the topics of a template without a word, such as `${aggregate_type}`.
    let is_wordless = |pattern: &String| !pattern.contains(char::is_alphanumeric);
    let needs_rows = pipeline.sink.as_kafka().is_some() && pipeline.dynamic_topic_patterns("").iter().any(is_wordless);
    let reading = async {
        if needs_rows {
            read_newest_rows(pipeline).await
        } else {
            None
        }
    };
    let rows = timeout(SAMPLE_TIMEOUT, Box::pin(reading))
        .await
        .ok()
        .flatten()
        .unwrap_or_default();
    let sample = move |single: &Pipeline| {
        let built = build_records(single, &rows);
        let kafka = single.sink.as_kafka().filter(|kafka| is_wanted(kafka))?;
        let sampler = TopicSampler::connect(kafka, single).ok()?;
        let (mut names, large) = (
            list_topics(single, built.iter().filter_map(|(_, record)| record.as_ref())),
            sampler.list_topics(min_partitions),
        );
        names.retain(|name| large.contains(name));
        let matching = list_matching_topics(&sampler, &list_topic_patterns(single, false), min_partitions);
        names.extend(Vec::from_iter(
            matching.into_iter().filter(|topic| !names.contains(topic)),
        ));
        let topics = sampler.read_newest_records(&names).ok()?;
        let mut records = topics.iter().flat_map(|topic| &topic.records);
        (!records.any(|record| has_own_id_header(single, record))).then(|| (kafka.clone(), topics))
    };
    let sampling = async {
        timeout(
            SAMPLE_TIMEOUT,
            spawn_blocking(move || singles.iter().filter_map(sample).collect()),
        )
        .await
    };
    let sampled = in_turn(&first_kafka.brokers, Box::pin(sampling)).await;
    sampled.ok().and_then(Result::ok).unwrap_or_default()
}

/// The file's topic templates and routes as patterns. A pattern without a word, such as `*.*`, also matches the topics
/// of other applications, so it counts only if neither a row nor an earlier run gives evidence.
pub(in crate::cli) fn list_topic_patterns(pipeline: &Pipeline, lacks_evidence: bool) -> Vec<PrefixPattern> {
    let destinations = pipeline.describe_destinations(&pipeline.sink);
    // Each processor without a rule would read a field `topic`, but most outboxes have none.
    let texts = destinations
        .iter()
        .filter(|text| destinations.len() == 1 || *text != "${topic}");
    texts
        .filter_map(|text| Some(Template::parse(text).ok()?.render_with_all_fields_as("*")))
        .filter(|text| text.contains('*') && (lacks_evidence || text.contains(char::is_alphanumeric)))
        .filter_map(|text| PrefixPattern::parse(&text).ok())
        .collect()
}

/// The topics that fit one of the patterns, and have at least this many partitions.
pub(in crate::cli) fn list_matching_topics(
    sampler: &TopicSampler,
    patterns: &[PrefixPattern],
    min_partitions: usize,
) -> Vec<Arc<str>> {
    let mut topics = sampler.list_topics(min_partitions);
    // Kafka and its tools begin the names of their own topics with an underscore.
    topics.retain(|topic| !topic.starts_with('_') && patterns.iter().any(|pattern| pattern.matches(topic)));
    topics
}
