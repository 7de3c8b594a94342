//! Creates the checkpoint topic if it is missing and creation is allowed, and checks its settings.
//!
//! The topic must be compacted. With the cleanup policy `delete`, checkpoints would expire and the pipeline would start
//! over.

use std::time::Duration;

use rdkafka::error::RDKafkaErrorCode;
use tailpost_config::CheckpointTopic;
use tailpost_core::delivery::{DeliveryError, DeliveryErrorKind};
use tailpost_core::report::{Diagnosis, diagnosis};

use super::admin::KafkaAdmin;
use super::metadata::{contains_topic, first_broker_id, unavailable_error};
use super::native::creation::{TopicCreationError, TopicCreationMode, WantedTopic};
use super::settings::{KafkaSettings, SettingsResource, fetch_settings};
use super::wait_reason::KafkaLookupError;
use crate::kafka::durable_topic::create_durable_topic;

/// Settings for a new checkpoint topic. Small segments are compacted sooner, which keeps reading fast. Only the first
/// setting is required.
const SETTINGS: [(&str, &str); 4] = [
    ("cleanup.policy", "compact"),
    ("segment.bytes", "16777216"),
    ("segment.ms", "600000"),
    ("min.cleanable.dirty.ratio", "0.1"),
];
/// How often to look for a topic that was just created. The brokers need a moment to learn of it.
const TRIES: u32 = 25;
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Makes sure that the checkpoint topic exists and is compacted. This call blocks.
///
/// # Errors
/// `Unavailable` if a retry can succeed, and `Refused` if a person must act.
pub fn ensure_checkpoint_topic(admin: &KafkaAdmin, topic: &CheckpointTopic) -> Result<(), KafkaLookupError> {
    let name = &topic.name;
    let mut created = false;
    for _ in 0..TRIES {
        match fetch_settings_if_exists(admin, name)? {
            Some(settings) => return Ok(require_unlimited_retention(name, &settings).map_err(refused_error)?),
            None if created => std::thread::sleep(POLL_INTERVAL),
            None if topic.create => {
                create_checkpoint_topic(admin, topic, TopicCreationMode::Real)?;
                created = true;
            }
            None => return Err(missing_topic_error(name).into()),
        }
    }
    let text = diagnosis!("checkpoint topic `{name}` was created, but the brokers do not list it yet")
        .with_remedy("wait, or allow the user to describe the topic (ACL DESCRIBE)");
    Err(unavailable_error(text).into())
}

/// Finds the errors of [`ensure_checkpoint_topic`] without creating anything. Blocks: not for a task.
pub fn dry_run_checkpoint_topic_setup(admin: &KafkaAdmin, topic: &CheckpointTopic) -> Result<(), DeliveryError> {
    match fetch_settings_if_exists(admin, &topic.name)? {
        Some(settings) => require_unlimited_retention(&topic.name, &settings).map_err(refused_error),
        None if topic.create => create_checkpoint_topic(admin, topic, TopicCreationMode::ValidateOnly),
        None => Err(missing_topic_error(&topic.name)),
    }
}

fn missing_topic_error(name: &str) -> DeliveryError {
    unavailable_error(diagnosis!("checkpoint topic `{name}` does not exist").with_remedy(
        "create it with cleanup.policy=compact, or let tailpost create it (`create: true` in the checkpoint settings)",
    ))
}

/// Checks that the topic keeps the last position for ever.
///
/// # Errors
/// The setting that lets positions expire, with the remedy.
fn require_unlimited_retention(name: &str, settings: &KafkaSettings) -> Result<(), Diagnosis> {
    let is_unlimited = |setting| settings.numeric_value::<i64>(setting).is_some_and(|limit| limit < 0);
    let never_deletes = settings.has_cleanup_policy("delete") == Some(false)
        || (is_unlimited("retention.ms") && is_unlimited("retention.bytes"));
    if settings.has_cleanup_policy("compact") == Some(true) && never_deletes {
        return Ok(());
    }
    let policy = settings.text_value("cleanup.policy").unwrap_or_default();
    Err(diagnosis!(
        "checkpoint topic `{name}` has cleanup.policy={policy}, expected compact: with `{policy}`, Kafka deletes old \
         checkpoints, and events are then sent again"
    )
    .with_remedy("set cleanup.policy=compact on the topic, or name another topic"))
}

/// Reads the topic's settings; `None` if the topic does not exist or is hidden from the Kafka user.
fn fetch_settings_if_exists(admin: &KafkaAdmin, name: &str) -> Result<Option<KafkaSettings>, KafkaLookupError> {
    use RDKafkaErrorCode as Code;
    // Fetch the metadata of all topics: asking for one may create it.
    let metadata = admin.fetch_metadata(None)?;
    let broker = first_broker_id(&metadata, admin.brokers())?;
    if !contains_topic(&metadata, name) {
        return Ok(None);
    }
    let code = match fetch_settings(admin, SettingsResource::Topic(name), broker) {
        Ok(settings) => return Ok(Some(settings)),
        Err(code) => code,
    };
    let error = match code {
        Code::TopicAuthorizationFailed | Code::ClusterAuthorizationFailed => refused_error(
            diagnosis!("the Kafka user may not read the settings of checkpoint topic `{name}`").with_remedy(
                "grant ACL DESCRIBE_CONFIGS on the topic. tailpost must check that the topic is compacted, because \
                 checkpoints are lost otherwise",
            ),
        ),
        code => unavailable_error(diagnosis!(
            "cannot read cleanup.policy of checkpoint topic `{name}`: {code}"
        )),
    };
    Err(error.into())
}

fn create_checkpoint_topic(
    admin: &KafkaAdmin,
    topic: &CheckpointTopic,
    creation: TopicCreationMode,
) -> Result<(), DeliveryError> {
    use RDKafkaErrorCode as Code;
    let name = &topic.name;
    let created = create_with_settings_fallback(|settings| {
        let wanted = WantedTopic {
            name,
            partitions: 1,
            replication_factor: topic.replication_factor,
            settings,
        };
        create_durable_topic(admin.client.inner(), wanted, creation)
    });
    let error = match created {
        Ok(_) if creation == TopicCreationMode::ValidateOnly => return Ok(()),
        Ok(refusal) => {
            let refused_settings = refusal.map(tracing::field::display);
            tracing::info!(topic = name, refused_settings, "checkpoint topic created");
            return Ok(());
        }
        Err(error) => error,
    };
    let text = diagnosis!("cannot create checkpoint topic `{name}`: {error}");
    let by_hand = admin.provider().compacted_topic_remedy();
    match error.code {
        // Another instance or pipeline has created the topic meanwhile.
        Code::TopicAlreadyExists => Ok(()),
        Code::TopicAuthorizationFailed | Code::ClusterAuthorizationFailed => {
            Err(refused_error(diagnosis!("{text}").with_remedy(format!(
                "if it exists, allow the user to describe, read and write it. Otherwise allow the user to create it, \
                 or {by_hand}"
            ))))
        }
        _ if error.is_policy_or_config_error() => Err(refused_error(diagnosis!("{text}").with_remedy(by_hand))),
        // A retry can succeed: the missing brokers may come back.
        Code::InvalidReplicationFactor => Err(unavailable_error(
            diagnosis!("{text}")
                .with_remedy("start more brokers, or lower replication_factor in the checkpoint settings"),
        )),
        _ => Err(unavailable_error(text)),
    }
}

/// Tries all settings, then `cleanup.policy` alone if the cluster's rules forbid one of them: Confluent Cloud has no small
/// segments. Returns the first refusal if the second try succeeded.
fn create_with_settings_fallback(
    mut create: impl FnMut(&[(&str, &str)]) -> Result<(), TopicCreationError>,
) -> Result<Option<TopicCreationError>, TopicCreationError> {
    match create(&SETTINGS) {
        Err(refusal) if refusal.is_policy_or_config_error() => create(&SETTINGS[..1]).map(|()| Some(refusal)),
        created => created.map(|()| None),
    }
}

fn refused_error(text: Diagnosis) -> DeliveryError {
    DeliveryError::new(DeliveryErrorKind::Refused, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_topic_with_refused_settings_is_created_with_only_the_cleanup_policy() {
        use RDKafkaErrorCode as Code;
        for (code, is_tried_again) in [
            (Code::PolicyViolation, true),
            (Code::InvalidConfig, true),
            (Code::TopicAuthorizationFailed, false),
            (Code::OperationTimedOut, false),
        ] {
            let error = TopicCreationError {
                code,
                sentence: "no small segments".to_owned(),
            };
            let created = create_with_settings_fallback(|settings| match settings {
                [("cleanup.policy", "compact")] => Ok(()),
                _ => Err(error.clone()),
            });
            assert_eq!(created, if is_tried_again { Ok(Some(error)) } else { Err(error) });
        }
    }
}
