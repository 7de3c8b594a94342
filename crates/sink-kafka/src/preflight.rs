//! The checks that `tailpost check` runs against a Kafka cluster.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

use rdkafka::error::RDKafkaErrorCode;
use rdkafka::metadata::Metadata;
use tailpost_clients::kafka::admin::KafkaAdmin;
use tailpost_clients::kafka::metadata::{REQUEST_TIMEOUT, first_broker_id};
use tailpost_clients::kafka::native::creation::TopicCreationMode;
use tailpost_clients::kafka::remedies::advice_for_rejection;
use tailpost_clients::kafka::replicas::ReplicaShortage;
use tailpost_clients::kafka::settings::{KafkaSettings, SettingsResource, fetch_settings};
use tailpost_clients::kafka::{checkpoint_topic, replicas};
use tailpost_config as config;
use tailpost_core::record::Record;
use tailpost_core::report::finding::Finding;
use tailpost_core::report::plural::count_of;
use tailpost_core::report::{Diagnosis, Failure, diagnosis};

use super::client::{configured_client_property, transaction_timeout, validate_client_conf};
use super::diagnosis::reachability;
use super::error::producer_creation_error;
use super::exactly_once::half_commits;
use super::parts::dead_letter_topic;
use super::request_limit;
use super::size::{RecordSizeChecker, single_record_batch_bytes};
use super::topics::creation::{create_event_topic, topic_creation_error};
use super::topics::dead_letters::{
    LargeEventLimits, describe_compacted_dead_letter_topic, limit_for_new_dead_letter_topic,
};
use super::topics::limits::DEFAULT_LIMIT;
use super::topics::risks::check_risky_topic_settings;

/// Limits how many further topics are checked for missing replicas. Each costs a request, and a cluster that lost a
/// broker can have thousands of degraded topics.
const MAX_OTHER_TOPICS: usize = 20;

/// Checks the brokers and the `topics` of the events, without creating anything. The checkpoint topic is
/// checked only if this sink `leads`, because only that sink's cluster stores the checkpoint.
pub async fn check_kafka_sink(
    kafka: &config::KafkaConfig,
    pipeline: &config::Pipeline,
    topics: BTreeSet<String>,
    samples: Vec<Record>,
    leads: bool,
) -> Vec<Finding> {
    let subject = format!("Kafka {}", kafka.brokers);
    let (copy, pipeline) = (kafka.clone(), pipeline.clone());
    let looked = tokio::task::spawn_blocking(move || check_cluster(&copy, &pipeline, topics, &samples, leads)).await;
    let mut findings = match looked.unwrap_or_else(|panic| Err(panic.to_string().into())) {
        Ok(findings) => findings,
        Err(text) => return vec![Finding::bad(subject, text)],
    };
    findings.insert(1, check_producer(kafka).await);
    if kafka.exactly_once && !kafka.allow_half_commits {
        findings.extend(match Box::pin(half_commits::ask_brokers(kafka)).await {
            Some(false) => None,
            Some(true) => Some(Finding::bad("exactly_once", half_commits::refusal())),
            None => Some(Finding::bad(
                "exactly_once",
                diagnosis!("no broker has said which release it runs").with_remedy(
                    "run `tailpost check` again; a broker before Kafka 2.4 needs `allow_half_commits: true`",
                ),
            )),
        });
    }
    findings
}

/// Names the sink's producer. The client for the look-ups has logged in already, but the direct producer has its own code for that.
async fn check_producer(kafka: &config::KafkaConfig) -> Finding {
    let choice = kafka.choose_producer();
    if choice.producer() == config::pipeline::KafkaProducer::Direct
        && let Err(error) = Box::pin(super::direct::try_login(kafka)).await
    {
        return Finding::bad("producer", error);
    }
    Finding::good("producer", choice.to_string())
}

fn check_cluster(
    kafka: &config::KafkaConfig,
    pipeline: &config::Pipeline,
    topics: BTreeSet<String>,
    samples: &[Record],
    leads: bool,
) -> Result<Vec<Finding>, Diagnosis> {
    let unusable = |error| producer_creation_error(&error, kafka).diagnosis();
    let transactional = leads && pipeline.transactional_id().is_some();
    validate_client_conf(kafka, transactional).map_err(|error| error.diagnosis())?;
    reachability::fetch_cluster_metadata(kafka, REQUEST_TIMEOUT).map_err(|error| error.diagnosis())?;
    let admin = KafkaAdmin::new(kafka).map_err(unusable)?;
    // The admin client can only query brokers that it knows from its own metadata request.
    let metadata = admin.fetch_metadata(None).map_err(|error| error.diagnosis())?;
    let broker = first_broker_id(&metadata, admin.brokers()).map_err(|error| error.text)?;
    let provider = admin.provider().name().map(|name| format!(" ({name})"));
    let mut findings = vec![Finding::good(
        format!("Kafka {}", kafka.brokers),
        format!(
            "answers; brokers in the cluster: {}{}",
            metadata.brokers().len(),
            provider.unwrap_or_default()
        ),
    )];
    if leads && let config::CheckpointConfig::Kafka(topic) = &pipeline.checkpoint {
        if let Err(error) = checkpoint_topic::dry_run_checkpoint_topic_setup(&admin, topic) {
            findings.push(Finding::bad("checkpoint", error.text));
        }
        findings.extend(check_topic_replicas(&admin, &metadata, &topic.name));
    }
    if transactional {
        findings.extend(check_transaction_timeout(&admin, kafka, broker));
    }
    findings.extend(check_topics(
        &admin,
        (&metadata, broker),
        kafka,
        pipeline,
        topics,
        samples,
    ));
    Ok(findings)
}

fn check_topics(
    admin: &KafkaAdmin,
    (metadata, broker): (&Metadata, i32),
    kafka: &config::KafkaConfig,
    pipeline: &config::Pipeline,
    mut topics: BTreeSet<String>,
    samples: &[Record],
) -> Vec<Finding> {
    let defaults = LazyCell::new(|| fetch_settings(admin, SettingsResource::Broker, broker).unwrap_or_default());
    let default_limit = || defaults.numeric_value("message.max.bytes").unwrap_or(DEFAULT_LIMIT);
    let request_limit = request_limit::fetch_request_size_limit(admin, kafka, broker);
    let room = |name: &str| {
        request_limit.map_or(u64::MAX, |limit| {
            request_limit::max_batch_bytes_in_request(limit, kafka, name)
        })
    };
    let dead_letters = dead_letter_topic(pipeline);
    topics.extend(dead_letters.map(str::to_owned));
    let named = Vec::from_iter(topics);
    let (mut findings, mut size_limits) = (Vec::new(), BTreeMap::new());
    for name in named.iter().map(String::as_str) {
        let samples = Vec::from_iter(samples.iter().filter(|record| *record.topic == *name));
        let Some(topic) = metadata.topics().iter().find(|topic| topic.name() == name) else {
            let wanted_limit = limit_for_new_dead_letter_topic(&defaults).filter(|_| dead_letters == Some(name));
            let (finding, limit) = check_missing_topic(admin, kafka, name, wanted_limit, &defaults);
            size_limits.insert(name, limit.unwrap_or_else(default_limit));
            findings.push(finding);
            findings.extend(check_sample_records(kafka, &samples, &defaults));
            continue;
        };
        let settings = fetch_settings(admin, SettingsResource::Topic(name), broker).unwrap_or_default();
        let limit = settings.numeric_value::<u64>("max.message.bytes");
        size_limits.extend(limit.map(|bytes| (name, bytes)));
        let limit = limit.map(|bytes| format!(", records up to {} bytes", bytes.min(room(name))));
        let text = count_of(topic.partitions().len(), "partitions") + &limit.unwrap_or_default();
        findings.push(Finding::good(format!("topic {name}"), text));
        if dead_letters == Some(name) && settings.has_cleanup_policy("compact") == Some(true) {
            findings.push(Finding::bad(
                format!("topic {name}"),
                describe_compacted_dead_letter_topic(name),
            ));
        } else {
            findings.extend(check_risky_topic_settings(name, topic.into(), &settings));
        }
        findings.extend(check_sample_records(kafka, &samples, &settings));
        findings.extend(check_topic_replicas(admin, metadata, name));
    }
    if let Some(name) = dead_letters.filter(|_| stores_large_events_whole(pipeline)) {
        let limits = LargeEventLimits {
            dead_letters: size_limits.remove(name).unwrap_or(u64::MAX),
            events: size_limits
                .into_values()
                .max()
                .unwrap_or_else(default_limit)
                .min(pipeline.source.max_message_bytes()),
            client: RecordSizeChecker::new(kafka).client_limit,
            request: room(name),
        };
        findings.extend(
            limits
                .describe_halt()
                .map(|text| Finding::warning(format!("topic {name}"), text)),
        );
    }
    if has_dynamic_topics(kafka, pipeline) {
        findings.extend(check_replicas_of_unlisted_topics(admin, metadata, &named));
    }
    findings
}

fn stores_large_events_whole(pipeline: &config::Pipeline) -> bool {
    let oversized = pipeline.dead_letter.as_ref().map(|dead_letter| dead_letter.oversized);
    pipeline.errors.rejected == config::ErrorPolicy::DeadLetter && oversized == Some(config::OversizedDeadLetter::Halt)
}

/// Also returns `size_limit`, if the topic will be created with it.
fn check_missing_topic(
    admin: &KafkaAdmin,
    kafka: &config::KafkaConfig,
    name: &str,
    size_limit: Option<u64>,
    broker_settings: &KafkaSettings,
) -> (Finding, Option<u64>) {
    let subject = format!("topic {name}");
    let Some(wanted) = kafka.create_topics else {
        let switches = [
            broker_settings.text_value("auto.create.topics.enable"),
            configured_client_property(kafka, &["allow.auto.create.topics"]),
        ];
        let remedy = admin.provider().missing_topic_remedy();
        let finding = if switches.contains(&Some("false")) {
            Finding::bad(
                subject,
                diagnosis!("does not exist, and automatic creation is off").with_remedy(remedy),
            )
        } else {
            Finding::warning(subject, diagnosis!("does not exist").with_remedy(remedy))
        };
        return (finding, None);
    };
    match create_event_topic(
        admin.client.inner(),
        name,
        wanted,
        size_limit,
        false,
        TopicCreationMode::ValidateOnly,
    ) {
        Ok(limit) => (
            Finding::good(subject, "does not exist; it is created when the first event comes"),
            limit,
        ),
        Err(error) => (Finding::bad(subject, topic_creation_error(name, &error).text), None),
    }
}

/// Finds a record that its topic would refuse. For a missing topic, `settings` are those of a broker.
fn check_sample_records(kafka: &config::KafkaConfig, samples: &[&Record], settings: &KafkaSettings) -> Option<Finding> {
    let subject = format!("topic {}", samples.first()?.topic);
    if settings.has_cleanup_policy("compact") == Some(true) && samples.iter().any(|record| record.key.is_none()) {
        let text = diagnosis!("is compacted, and refuses the tried rows that have no key")
            .with_remedy("give each event a key, or set cleanup.policy=delete");
        return Some(Finding::bad(subject, text));
    }
    let limit: u64 = settings
        .numeric_value("max.message.bytes")
        .or_else(|| settings.numeric_value("message.max.bytes"))?;
    let largest = samples.iter().copied().map(single_record_batch_bytes).max()?;
    let text = diagnosis!("takes up to {limit} bytes, but a tried row has {largest} before any compression")
        .with_remedy("raise max.message.bytes of the topic, or make the payload smaller");
    (largest > limit).then(|| {
        if RecordSizeChecker::new(kafka).is_compressed() {
            Finding::warning(subject, text)
        } else {
            Finding::bad(subject, text)
        }
    })
}

fn check_topic_replicas(admin: &KafkaAdmin, metadata: &Metadata, topic: &str) -> Option<Finding> {
    let ReplicaShortage { text, is_certain } = replicas::find_replica_shortage(admin, metadata, |name| name == topic)?;
    Some(if is_certain {
        Finding::bad("replicas", text)
    } else {
        Finding::warning("replicas", text)
    })
}

/// Looks for a lack of in-sync replicas in topics that the pipeline file does not name, but that an event may choose.
fn check_replicas_of_unlisted_topics(admin: &KafkaAdmin, metadata: &Metadata, named: &[String]) -> Option<Finding> {
    let degraded = metadata
        .topics()
        .iter()
        .filter(|topic| replicas::has_under_replicated_partition(topic));
    let others = degraded.map(|topic| topic.name());
    let others = others.filter(|name| !name.starts_with("__") && !named.iter().any(|named| named == name));
    let others: Vec<&str> = others.take(MAX_OTHER_TOPICS).collect();
    let shortage = replicas::find_replica_shortage(admin, metadata, |name| others.contains(&name))?;
    Some(Finding::warning(
        "replicas",
        diagnosis!("events may be routed to this topic: {}", shortage.text),
    ))
}

/// Whether events can choose topics that the file does not name.
fn has_dynamic_topics(kafka: &config::KafkaConfig, pipeline: &config::Pipeline) -> bool {
    let mut outboxes = pipeline
        .processors
        .iter()
        .filter_map(config::ProcessorConfig::as_outbox);
    kafka.topic.as_ref().is_some_and(|topic| !topic.is_constant())
        || outboxes.any(|outbox| {
            let template = outbox.topic.as_ref().and_then(config::TopicRule::template);
            !template.is_some_and(config::Template::is_constant)
        })
}

/// Compares the transaction timeout with the broker's maximum. A test transaction would fence a running instance.
fn check_transaction_timeout(admin: &KafkaAdmin, kafka: &config::KafkaConfig, broker: i32) -> Option<Finding> {
    let limit: u128 = fetch_settings(admin, SettingsResource::Broker, broker)
        .ok()?
        .numeric_value("transaction.max.timeout.ms")?;
    let wanted = transaction_timeout(kafka).as_millis();
    let remedy = advice_for_rejection(
        RDKafkaErrorCode::InvalidTransactionTimeout,
        &kafka.transactional_id,
        admin.provider(),
    )?;
    (wanted > limit).then(|| {
        Finding::bad(
            "transactions",
            diagnosis!("transaction.timeout.ms is {wanted} ms, which is over the brokers' limit of {limit} ms")
                .with_remedy(remedy),
        )
    })
}
