//! The checks of `tailpost check` for Pub/Sub. The sink repeats the one about subscriptions while it runs.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use tailpost_config::{OrderingConfig, Pipeline, PubsubConfig};
use tailpost_core::delivery::DeliveryError;
use tailpost_core::report::diagnosis;
use tailpost_core::report::finding::Finding;

use super::api::{PubsubApi, topic_path};
use super::errors::{CallError, PubsubErrorCause};

const PUBLISH: &str = "pubsub.topics.publish";
const MAX_SUBSCRIPTIONS: usize = 20;

pub(crate) async fn check_pubsub_sink(
    config: &PubsubConfig,
    ordering: &OrderingConfig,
    pipeline: &Pipeline,
    topics: &BTreeSet<String>,
) -> Result<Vec<Finding>, DeliveryError> {
    let api = PubsubApi::new(config)?;
    let endpoint = format!("Pub/Sub {}", api.endpoint);
    // The answer that a topic is missing or hidden proves the endpoint and the credentials.
    let mut findings = vec![match api.call(&topic_path("tailpost-check", ""), None).await {
        Err(error)
            if !matches!(
                error.cause(),
                Some(PubsubErrorCause::MissingTopic | PubsubErrorCause::NoPermission)
            ) =>
        {
            return Ok(vec![Finding::bad(
                endpoint,
                error.to_delivery_verdict("the service").reason(),
            )]);
        }
        _ if api.is_emulator() => Finding::warning(endpoint, "is an emulator, because PUBSUB_EMULATOR_HOST is set"),
        _ => Finding::good(endpoint, "accepts the credentials"),
    }];
    findings.extend(warn_of_global_endpoint(&api.endpoint, ordering));
    for topic in pipeline.dynamic_topic_patterns("FIELD").union(topics) {
        let metadata = format!("Pub/Sub topic {topic}");
        if !PubsubConfig::is_valid_topic_name(topic) {
            findings.push(Finding::bad(
                metadata,
                diagnosis!("is not valid").with_remedy(format!("give the processor a name of {}", PubsubConfig::NAME)),
            ));
        } else if topics.contains(topic) {
            let checked = check_topic(&api, topic, ordering, &metadata).await;
            findings.push(
                checked
                    .unwrap_or_else(|error| Finding::bad(metadata, error.to_delivery_verdict("the service").reason())),
            );
        }
    }
    Ok(findings)
}

fn warn_of_global_endpoint(endpoint: &str, ordering: &OrderingConfig) -> Option<Finding> {
    let text = diagnosis!("chooses a region by the publisher's place, and a key's order holds only within one region")
        .with_remedy("set `endpoint` to https://REGION-pubsub.googleapis.com, or set `ordering: none`");
    (endpoint == PubsubConfig::GLOBAL_ENDPOINT && *ordering != OrderingConfig::Unordered)
        .then(|| Finding::warning(format!("Pub/Sub {endpoint}"), text))
}

/// `None` if the account may not read this.
async fn read_if_allowed(api: &PubsubApi, path: &str) -> Result<Option<Value>, CallError> {
    match api.call(path, None).await {
        Err(error) if error.cause() == Some(PubsubErrorCause::NoPermission) => Ok(None),
        answer => answer.map(Some),
    }
}

async fn check_topic(
    api: &PubsubApi,
    topic: &str,
    ordering: &OrderingConfig,
    metadata: &str,
) -> Result<Finding, CallError> {
    let finding = find_readers(api, topic, ordering).await?.to_finding(metadata);
    if !api.is_emulator() {
        // This question needs no permission.
        let question = json!({"permissions": [PUBLISH]}).to_string();
        let answer = api
            .call(&topic_path(topic, ":testIamPermissions"), Some(question.into()))
            .await?;
        if answer["permissions"][0] != PUBLISH {
            let text = diagnosis!("does not exist, or the account may not publish to it")
                .with_remedy("give it the role `roles/pubsub.publisher`");
            return Ok(Finding::bad(metadata, text));
        }
    }
    Ok(finding)
}

/// Who gets a topic's messages.
pub(super) enum Readers {
    /// The account may not read this.
    Unknown,
    /// A later subscription gets only later messages, even if the topic retains the earlier ones.
    Nobody,
    OnlyUnordered,
    Subscribed,
}

impl Readers {
    pub(super) fn to_finding(&self, metadata: &str) -> Finding {
        match self {
            Self::Unknown => Finding::good(
                metadata,
                "takes the account's messages; its subscriptions are hidden without `roles/pubsub.viewer`",
            ),
            Self::Nobody => Finding::warning(
                metadata,
                diagnosis!("has no subscription, so it would drop each message").with_remedy("subscribe first"),
            ),
            Self::OnlyUnordered => Finding::warning(
                metadata,
                diagnosis!("has no subscription with message ordering, so consumers get a key's events in any order")
                    .with_remedy("subscribe with --enable-message-ordering, or set `ordering: none`"),
            ),
            Self::Subscribed => Finding::good(metadata, "exists, and has a subscription"),
        }
    }
}

pub(super) async fn find_readers(
    api: &PubsubApi,
    topic: &str,
    ordering: &OrderingConfig,
) -> Result<Readers, CallError> {
    if read_if_allowed(api, &topic_path(topic, "")).await?.is_none() {
        return Ok(Readers::Unknown);
    }
    let Some(listed) = read_if_allowed(api, &topic_path(topic, "/subscriptions")).await? else {
        return Ok(Readers::Unknown);
    };
    let subscriptions = Vec::from_iter(
        listed["subscriptions"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(Value::as_str),
    );
    if subscriptions.is_empty() {
        return Ok(Readers::Nobody);
    }
    if *ordering != OrderingConfig::Unordered && are_all_unordered(api, &subscriptions).await {
        return Ok(Readers::OnlyUnordered);
    }
    Ok(Readers::Subscribed)
}

/// False if one of them cannot be read.
async fn are_all_unordered(api: &PubsubApi, subscriptions: &[&str]) -> bool {
    for name in subscriptions.iter().take(MAX_SUBSCRIPTIONS) {
        if !api
            .call(name, None)
            .await
            .is_ok_and(|settings| settings["enableMessageOrdering"] != true)
        {
            return false;
        }
    }
    subscriptions.len() <= MAX_SUBSCRIPTIONS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_order_on_the_global_endpoint_gets_a_warning() {
        let warns = |endpoint, ordering| warn_of_global_endpoint(endpoint, &ordering).is_some();
        assert!(warns("https://pubsub.googleapis.com", OrderingConfig::Source));
        assert!(!warns("https://pubsub.googleapis.com", OrderingConfig::Unordered));
        assert!(!warns(
            "https://europe-west1-pubsub.googleapis.com",
            OrderingConfig::Source
        ));
    }
}
