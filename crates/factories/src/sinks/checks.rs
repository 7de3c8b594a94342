//! Runs each sink's own checks.

use std::collections::BTreeMap;

use futures_util::future::BoxFuture;
use tailpost_config as config;
use tailpost_config::Pipeline;
use tailpost_core::record::Record;
use tailpost_core::report::finding::Finding;
use tailpost_sink_file as lines;
use tailpost_sink_http as http;
use tailpost_sink_kafka as kafka;
use tailpost_sink_queues as queues;

/// Runs the checks of `tailpost check` for each sink of the pipeline.
///
/// `sampled` has the records of stored rows, by the id of their sink.
pub fn check_sink_setup<'a>(
    pipeline: &'a Pipeline,
    sampled: &'a BTreeMap<String, Vec<Record>>,
) -> BoxFuture<'a, Vec<Finding>> {
    Box::pin(async move {
        let mut findings = Vec::new();
        let leader = pipeline.sink.id();
        for pipeline in pipeline.single_sink_pipelines() {
            let mut topics = pipeline.literal_topics();
            let records = sampled.get(pipeline.sink.id()).cloned().unwrap_or_default();
            topics.extend(records.iter().map(|record| record.topic.to_string()));
            findings.extend(match &pipeline.sink {
                config::SinkConfig::Kafka(kafka) => {
                    kafka::check_kafka_sink(kafka, &pipeline, topics, records, kafka.id == leader).await
                }
                config::SinkConfig::Http(http) => http::check_http_sink(http).await,
                config::SinkConfig::Queue(queue) => queues::check_queue_sink(queue, &pipeline, &topics, &records).await,
                config::SinkConfig::File(file) => vec![lines::check_output_file(file)],
                config::SinkConfig::Stdout(_) => Vec::new(),
            });
        }
        findings
    })
}

/// Logs the warnings of `tailpost check` about the sinks. The Kafka sink warns of a topic at its first record.
pub(crate) fn warn_of_risky_settings(pipeline: Pipeline) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        for pipeline in Vec::from_iter(pipeline.single_sink_pipelines()) {
            if let config::SinkConfig::Queue(queue) = &pipeline.sink {
                queues::check_risky_settings(queue, &pipeline)
                    .await
                    .iter()
                    .for_each(Finding::log);
            }
        }
    })
}
