//! Sinks deliver records to their targets, and report for each record whether it is stored durably.

mod any;
mod contract;
mod dead_letter_store;
mod engine;
pub(crate) mod http;
pub mod json_line;
pub mod kafka;
mod lines;
mod queues;
pub mod read_back;
mod standard_headers;
mod writer_thread;

use std::collections::BTreeMap;

pub use any::{AnySink, SinkFactory};
pub use contract::{
    ExactlyOnce, FenceFuture, ReturnReason, ReturnedRecord, Sink, poll_reports_once, send_as_plain_record,
};
use futures_util::future::BoxFuture;
pub use kafka::KafkaSinkError;
pub(crate) use lines::OpenOutputFileError;
pub(crate) use tailpost_clients::http::HttpClientError;
use tailpost_config as config;
use tailpost_config::Pipeline;
use tailpost_core::delivery::{DeliveryError, DeliveryErrorKind};
use tailpost_core::record::Record;
use tailpost_core::report::finding::Finding;
use tailpost_stores::dead_letters::DeadLetterStoreError;

/// The memory that a record in flight takes beside its own bytes, mostly in the queue of the sink's client.
pub const RECORD_OVERHEAD: u64 = 700;

/// Why a sink ended.
#[derive(Debug, thiserror::Error)]
pub enum SinkError {
    #[error(transparent)]
    Kafka(#[from] KafkaSinkError),
    #[error(transparent)]
    Http(#[from] HttpClientError),
    #[error(transparent)]
    Lines(#[from] OpenOutputFileError),
    #[error(transparent)]
    DeadLetterStore(#[from] DeadLetterStoreError),
    /// A delivery failed and this sink will not retry it. The sink must end, so that later records cannot overtake the
    /// failed record.
    #[error("delivery failed")]
    Delivery(#[from] DeliveryError),
    /// The target refuses a login or a right that has worked, so the pipeline waits for it.
    #[error("{reason}")]
    Denied { reason: String },
    /// Adds the sink's id to the error, in a pipeline with several sinks.
    #[error("sink `{id}`")]
    Of { id: String, source: Box<Self> },
}

impl SinkError {
    /// Whether this instance lost its right to write, because another instance took over or the broker timed it out.
    pub fn is_fenced(&self) -> bool {
        match self {
            Self::Kafka(error) => matches!(error, KafkaSinkError::Fenced { .. }),
            Self::Delivery(error) => error.kind == DeliveryErrorKind::Fenced,
            Self::Of { source, .. } => source.is_fenced(),
            Self::Http(_) | Self::Lines(_) | Self::DeadLetterStore(_) | Self::Denied { .. } => false,
        }
    }

    /// Whether a login, a right or a certificate has failed.
    pub fn is_access_denied(&self) -> bool {
        match self {
            Self::Kafka(error) => !error.is_transient(),
            Self::Delivery(error) => error.kind == DeliveryErrorKind::Refused,
            Self::Of { source, .. } => source.is_access_denied(),
            Self::Http(_) => true,
            Self::Lines(_) | Self::DeadLetterStore(_) | Self::Denied { .. } => false,
        }
    }

    /// Whether the cause is a server, a right or a setting.
    pub fn is_setup_error(&self) -> bool {
        match self {
            Self::Of { source, .. } => source.is_setup_error(),
            Self::Delivery(error) if error.kind == DeliveryErrorKind::PartlyWritten => false,
            _ => !self.is_fenced(),
        }
    }

    /// Whether recreating the sink can fix the error without an operator.
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Kafka(error) => error.is_transient(),
            Self::Delivery(error) => !matches!(
                error.kind,
                DeliveryErrorKind::Refused | DeliveryErrorKind::Fatal | DeliveryErrorKind::PartlyWritten
            ),
            Self::Of { source, .. } => source.is_transient(),
            Self::Denied { .. } => true,
            // The HTTP client's setup failed, for example on a certificate file. An operator must fix that.
            Self::Http(_) => false,
            Self::Lines(error) => error.is_transient(),
            Self::DeadLetterStore(error) => error.is_transient(),
        }
    }
}

/// Whether the sink can acknowledge a record long before the records that were sent earlier.
pub fn acks_in_any_order(sink: &config::SinkConfig) -> bool {
    sink.ordering().is_some()
}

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
pub fn warn_of_risky_settings(pipeline: Pipeline) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        for pipeline in Vec::from_iter(pipeline.single_sink_pipelines()) {
            let findings = match &pipeline.sink {
                config::SinkConfig::Queue(queue) => queues::check_risky_settings(queue, &pipeline).await,
                config::SinkConfig::Kafka(kafka) => Vec::from_iter(kafka::in_flight_limit_warning(kafka)),
                _ => Vec::new(),
            };
            findings.iter().for_each(Finding::log);
        }
    })
}
