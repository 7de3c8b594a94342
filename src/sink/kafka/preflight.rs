//! What `tailpost check` looks at on a Kafka cluster.

use rdkafka::admin::{AdminOptions, ResourceSpecifier};
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::error::RDKafkaErrorCode;
use rdkafka::producer::BaseProducer;
use tokio::runtime::Handle;

use crate::config;
use crate::preflight::Finding;

use super::admin::Admin;
use super::client::{producer_config, transaction_timeout, wanted_batch_size};
use super::error::{client_error, refusal_remedy};
use super::topics::{REQUEST, TopicSettings, first_broker};
use super::{checkpoint_topic, reach};

/// Looks at the brokers and at the topics that the pipeline names outright, and makes nothing. Only the cluster of the sink that
/// `leads` keeps the checkpoint.
pub async fn preflight(kafka: &config::Kafka, pipeline: &config::Pipeline, leads: bool) -> Vec<Finding> {
    let subject = format!("Kafka {}", kafka.brokers);
    let (kafka, pipeline) = (kafka.clone(), pipeline.clone());
    let looked = tokio::task::spawn_blocking(move || look(&kafka, &pipeline, leads)).await;
    looked
        .unwrap_or_else(|panic| Err(panic.to_string()))
        .unwrap_or_else(|text| vec![Finding::bad(subject, text)])
}

fn look(kafka: &config::Kafka, pipeline: &config::Pipeline, leads: bool) -> Result<Vec<Finding>, String> {
    let unusable = |error| client_error(&error, kafka).to_string();
    let transactional = leads && pipeline.transactional_id().is_some();
    // librdkafka compares settings with each other only when it makes a client. This one has no brokers to connect to.
    producer_config(kafka, 1, wanted_batch_size(kafka), transactional)
        .remove("bootstrap.servers")
        .set("log_level", "0")
        .set_log_level(RDKafkaLogLevel::Emerg)
        .create::<BaseProducer>()
        .map_err(unusable)?;
    let metadata = reach::metadata(kafka, REQUEST)?;
    if let Some(fault) = reach::advertised_fault(&metadata, &kafka.brokers) {
        return Err(fault);
    }
    let admin = Admin::new(kafka).map_err(unusable)?;
    let mut findings = vec![Finding::good(
        format!("Kafka {}", kafka.brokers),
        format!("answers; brokers in the cluster: {}", metadata.brokers().len()),
    )];
    if leads
        && let config::Checkpoint::Kafka(topic) = &pipeline.checkpoint
        && let Err(error) = checkpoint_topic::check(&admin, topic)
    {
        findings.push(Finding::bad("checkpoint", error.text));
    }
    if transactional && let Ok(broker) = first_broker(&metadata, &kafka.brokers) {
        findings.extend(transaction_limit(&admin, kafka, broker));
    }
    for name in named_topics(kafka, pipeline) {
        let known = metadata.topics().iter().find(|topic| topic.name() == name);
        findings.push(match known {
            Some(topic) => {
                let limit = settings(&admin, ResourceSpecifier::Topic(&name)).and_then(|settings| settings.number::<u64>("max.message.bytes"));
                let limit = limit.map(|bytes| format!(", records up to {bytes} bytes")).unwrap_or_default();
                Finding::good(format!("topic {name}"), format!("{} partitions{limit}", topic.partitions().len()))
            }
            None if kafka.create_topics.is_some() => {
                Finding::good(format!("topic {name}"), "does not exist; it is created when the first event comes")
            }
            None => Finding::warning(
                format!("topic {name}"),
                "does not exist: the broker makes it if auto.create.topics.enable is on; else create it, or set create_topics",
            ),
        });
    }
    Ok(findings)
}

/// Compares the timeouts. To try a transaction would shut a running instance out.
fn transaction_limit(admin: &Admin, kafka: &config::Kafka, broker: i32) -> Option<Finding> {
    let limit: u128 = settings(admin, ResourceSpecifier::Broker(broker))?.number("transaction.max.timeout.ms")?;
    let wanted = transaction_timeout(kafka).as_millis();
    let remedy = refusal_remedy(RDKafkaErrorCode::InvalidTransactionTimeout, &kafka.transactional_id)?;
    (wanted > limit).then(|| Finding::bad("transactions", format!("{wanted} ms is over {limit} ms; {remedy}")))
}

/// Templates with fields name a topic only once an event is there.
fn named_topics(kafka: &config::Kafka, pipeline: &config::Pipeline) -> Vec<String> {
    let constant = |template: Option<&config::Template>| {
        template
            .filter(|template| template.is_constant())
            .map(ToString::to_string)
    };
    let mut names: Vec<String> = constant(kafka.topic.as_ref()).into_iter().collect();
    let dead_letter = pipeline.dead_letter.as_ref();
    names.extend(dead_letter.and_then(|dead_letter| dead_letter.topic().map(str::to_owned)));
    for processor in &pipeline.processors {
        let config::Processor::Outbox(outbox) = processor else {
            continue;
        };
        names.extend(constant(outbox.topic.as_ref().and_then(config::TopicRule::template)));
        names.extend(outbox.default_topic.clone());
    }
    names.sort();
    names.dedup();
    names
}

/// `None` if the topic or broker does not exist, or its settings may not be read.
fn settings(admin: &Admin, of: ResourceSpecifier<'_>) -> Option<TopicSettings> {
    let options = AdminOptions::new().request_timeout(Some(REQUEST));
    let described = Handle::current().block_on(admin.client.describe_configs([&of], &options));
    let resource = described.ok()?.into_iter().next()?.ok()?;
    (!resource.entries.is_empty()).then(|| resource.into())
}
