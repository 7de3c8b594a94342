//! The checks of `tailpost check` for SQS and SNS.

use std::collections::BTreeSet;

use tailpost_clients::aws::AwsClient;
use tailpost_config::{AwsConfig, AwsService, Pipeline};
use tailpost_core::delivery::DeliveryError;
use tailpost_core::record::Record;
use tailpost_core::report::diagnosis;
use tailpost_core::report::finding::Finding;

use super::attributes::describe_moved_headers;
use super::entry::AwsEntry;
use super::errors::{AwsErrorCause, CallError};
use super::{AwsSender, connect, entry, sns, sqs};

pub(crate) async fn check_aws_sink(
    config: &AwsConfig,
    pipeline: &Pipeline,
    topics: &BTreeSet<String>,
) -> Result<Vec<Finding>, DeliveryError> {
    let client = connect(config).await?;
    let sender = AwsSender::new(config);
    let mut findings = Vec::new();
    for name in pipeline
        .dynamic_topic_patterns("FIELD")
        .union(topics)
        .filter(|name| !AwsConfig::is_valid_queue_or_topic_name(name))
    {
        let text = diagnosis!("is not valid in AWS").with_remedy(format!("give the processor {}", AwsConfig::NAME));
        findings.push(Finding::bad(sender.describe_destination(name).replace('`', ""), text));
    }
    if topics.is_empty() {
        let endpoint = format!("AWS {}", client.endpoint.origin().ascii_serialization());
        // The answer that a queue or topic is missing proves the endpoint and the credentials.
        findings.push(
            match destination_has_receiver(&client, config, "tailpost-check").await {
                Err(error) if error.cause() != Some(AwsErrorCause::Missing) => {
                    lookup_failure_finding(config, endpoint, "the service", &error)
                }
                _ => Finding::good(endpoint, format!("accepts the credentials in region {}", client.region)),
            },
        );
    }
    for topic in topics {
        if !AwsConfig::is_valid_queue_or_topic_name(topic) {
            continue;
        }
        let subject = sender.describe_destination(topic);
        let metadata = subject.replace('`', "");
        let found = destination_has_receiver(&client, config, topic).await;
        if let Ok(false) = found {
            let text = diagnosis!("has no confirmed subscription, so it would drop each message")
                .with_remedy("subscribe first");
            findings.push(Finding::warning(&metadata, text));
        }
        findings.push(match found {
            Ok(_) if entry::is_fifo(topic) => Finding::good(metadata, "exists; FIFO keeps the order of each key"),
            Ok(_) => Finding::warning(
                metadata,
                "exists, and is not FIFO: consumers get messages in any order, and some twice",
            ),
            Err(error) => lookup_failure_finding(config, metadata, &subject, &error),
        });
    }
    Ok(findings)
}

pub(crate) fn moved_headers_warning(config: &AwsConfig, pipeline: &Pipeline, sampled: &[Record]) -> Option<Finding> {
    let moved = sampled
        .iter()
        .flat_map(|record| AwsEntry::new(record, config).attributes.moved);
    let moved = BTreeSet::from_iter(moved);
    let metadata = format!("sink {}", pipeline.sink.id());
    (!moved.is_empty()).then(|| Finding::warning(metadata, describe_moved_headers(moved.iter())))
}

async fn destination_has_receiver(client: &AwsClient, config: &AwsConfig, topic: &str) -> Result<bool, CallError> {
    let account = config.account.as_deref();
    match config.service {
        AwsService::Sqs => sqs::look_up_queue_url(client, topic, account).await.map(|_| true),
        AwsService::Sns => {
            sns::has_subscribers(client, &sns::topic_arn(client, account.unwrap_or_default(), topic)).await
        }
    }
}

/// With `account`, sending needs no permission to look a queue or topic up.
fn lookup_failure_finding(config: &AwsConfig, metadata: String, subject: &str, error: &CallError) -> Finding {
    match error.cause() {
        Some(AwsErrorCause::NoPermission) => {
            Finding::warning(metadata, "the credentials are valid, but may not look it up")
        }
        Some(AwsErrorCause::Missing) if config.service == AwsService::Sqs && config.account.is_some() => {
            Finding::warning(
                metadata,
                diagnosis!("does not exist, or the role lacks `sqs:GetQueueUrl`, which sending does not need")
                    .with_remedy("make sure that the queue exists"),
            )
        }
        _ => Finding::bad(metadata, error.to_delivery_verdict(subject).reason()),
    }
}
