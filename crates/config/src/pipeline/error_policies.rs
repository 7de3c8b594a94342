//! The settings of `spec.errors` and `spec.dead_letter`.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use secrecy::SecretString;

use super::connection::http_client::headers_parser;
use super::shared_stores;
use super::sink::ParsedSink;
use super::sinks::ParsedSinks;
use super::template::non_checkpoint_topic_parser;
use crate::key::{
    ConfigKey, ConfigValueParser, DAY, DummyValuePattern, HOUR, KeyValue, SECOND, Section, TypeTagKey, TypeTagVariant,
    duration, file_path, keys, keyword_enum, mapping, secret,
};
use crate::pipeline::{OrderingConfig, ProcessorConfig, SharedStorage};
use crate::reader::{ConfigReader, ReadResult};
use crate::syntax::url::parse_url;

/// The policy for each kind of event that cannot be delivered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ErrorPolicies {
    pub invalid: ErrorPolicy,
    pub unroutable: ErrorPolicy,
    pub rejected: ErrorPolicy,
}

/// The action to take for an event that cannot be delivered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ErrorPolicy {
    /// Stop the pipeline and report the cause.
    Halt,
    /// Store the event as a dead letter in `spec.dead_letter` and continue.
    DeadLetter,
    /// Count the event as skipped and continue.
    Skip,
}

/// The kinds of event that hold their key. A hold is a postponed halt, so their [`ErrorPolicy`] is `Halt`. That policy applies
/// where a hold is not safe, and in commands that keep no checkpoint.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct HoldPolicies {
    pub invalid: bool,
    pub unroutable: bool,
    pub rejected: bool,
}

impl HoldPolicies {
    pub fn any(self) -> bool {
        self.invalid || self.unroutable || self.rejected
    }
}

/// A value of a key in `spec.errors`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StatedPolicy {
    Hold,
    Other(ErrorPolicy),
}

/// The settings for dead letters (`spec.dead_letter`).
#[derive(Debug, Clone)]
pub struct DeadLetterConfig {
    pub place: DeadLetterStorage,
    pub oversized: OversizedDeadLetter,
    pub unmasked: UnmaskedDeadLetter,
    /// The webhook to notify about dead letters. `None` disables notifications.
    pub notify: Option<WebhookConfig>,
}

/// Where dead letters are kept.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DeadLetterStorage {
    /// A Kafka topic in the same cluster as the sink.
    Topic(String),
    /// A local SQLite file.
    File(DeadLetterFile),
    Shared(Arc<SharedStorage>),
}

impl DeadLetterConfig {
    /// Returns the dead letter topic, or `None` if dead letters are stored elsewhere.
    pub fn topic(&self) -> Option<&str> {
        match &self.place {
            DeadLetterStorage::Topic(topic) => Some(topic),
            DeadLetterStorage::File(_) | DeadLetterStorage::Shared(_) => None,
        }
    }
}

/// The action to take when a dead letter is too large for the dead letter topic, or the source had to discard its
/// content.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OversizedDeadLetter {
    /// Stop the pipeline. The event is not lost, because the database's log still has it.
    Halt,
    /// Store a stub as the dead letter, with the event's size, hash and position but without its content.
    Stub,
}

/// The action to take when a dead letter would hold a value that a mask hides.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnmaskedDeadLetter {
    /// Run all masks before the event is stored, and stop the pipeline if one fails.
    Halt,
    /// Store the event as it was refused.
    Store,
}

keys! {
    pub(super) struct ErrorPolicyKeys {
        /// The policy for an event with a missing or malformed value.
        invalid: Option<StatedPolicy> = define_error_policy_key(),
        /// The policy for an event that has no valid topic or URL, or that no processor takes.
        unroutable: Option<StatedPolicy> = define_error_policy_key(),
        /// The policy for an event that exceeds a limit, or that the target refuses.
        rejected: Option<StatedPolicy> = define_error_policy_key(),
    }
}

keys! {
    struct DeadLetterKeys(config: ConfigKey<DeadLetterConfigKeys>) {
        config: DeadLetterConfigKeys = config,
        /// A webhook that is [notified](../operate/dead-letters.md#notifications) of new dead letters.
        notify: Option<WebhookConfig> = mapping(NotifyKeys::section().map_to_settings()).optional(),
    }
}

keys! {
    struct DeadLetterConfigKeys(place: Section<DeadLetterStorage>) {
        place: DeadLetterStorage = place,
        /// The action if a dead letter is too large, or the source had to discard its content. `stub` stores it without
        /// its value.
        oversized: OversizedDeadLetter =
            keyword_enum([("halt", OversizedDeadLetter::Halt), ("stub", OversizedDeadLetter::Stub)]).with_default("halt"),
        /// The action if a [mask](../operate/filters.md#masks-and-dead-letters) cannot hide a dead letter's values.
        unmasked: Option<UnmaskedDeadLetter> = keyword_enum([("halt", UnmaskedDeadLetter::Halt), ("store", UnmaskedDeadLetter::Store)])
            .optional()
            .with_documented_default("`store` for `sqlite`, else `halt`"),
    }
}

keys! {
    struct DeadLetterTopicKeys {
        /// A topic in the sink's cluster, other than the checkpoint topic.
        topic: String = non_checkpoint_topic_parser().with_missing_key_hint("the topic for dead letters").required(),
    }
}

keys! {
    /// `spec.dead_letter` of type `sqlite`.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct DeadLetterFile from DeadLetterFileKeys {
        /// The SQLite file, relative to the state directory.
        path: PathBuf = file_path().with_missing_key_hint("the path of the SQLite file for dead letters").required(),
        /// Older dead letters that a replay has delivered are deleted once an hour, while the pipeline stores new ones.
        retention: Option<Duration> = duration(HOUR..=3650 * DAY).optional().with_documented_default("until you purge them"),
    }
}

keys! {
    /// The webhook that is notified about dead letters.
    #[derive(Debug, Clone)]
    pub struct WebhookConfig from NotifyKeys {
        /// The URL that receives the notifications as JSON.
        webhook: SecretString = webhook_url_parser().required(),
        /// The headers of each notification.
        headers: Vec<(String, SecretString)> = headers_parser().or_empty(),
        /// The minimum time between two notifications.
        interval: Duration = duration(SECOND..=HOUR).with_default("1m"),
    }
}

pub(super) fn error_policies_parser() -> ConfigValueParser<ErrorPolicyKeys> {
    mapping(ErrorPolicyKeys::section())
}

fn define_error_policy_key() -> ConfigKey<Option<StatedPolicy>> {
    let policies = [
        ("hold", StatedPolicy::Hold),
        ("halt", StatedPolicy::Other(ErrorPolicy::Halt)),
        ("dead_letter", StatedPolicy::Other(ErrorPolicy::DeadLetter)),
        ("skip", StatedPolicy::Other(ErrorPolicy::Skip)),
    ];
    keyword_enum(policies)
        .optional()
        .with_documented_default("`dead_letter` if `spec.dead_letter` is set, else `hold`")
}

pub(super) fn dead_letter_parser() -> ConfigValueParser<DeadLetterConfig> {
    // `expected` describes `config`, if that key is required.
    let stored_in = |place, expected: Option<&str>| {
        let config = mapping(DeadLetterConfigKeys::section(place));
        let config = match expected {
            Some(expected) => config.with_missing_key_hint(expected).required(),
            None => config.or_empty_mapping(),
        };
        DeadLetterKeys::section(config).and_then(|_, _, keys| {
            let config = keys.config.value?;
            let place = config.place.value?;
            Ok(DeadLetterConfig {
                unmasked: config.unmasked.value?.unwrap_or(match place {
                    DeadLetterStorage::File(_) => UnmaskedDeadLetter::Store,
                    DeadLetterStorage::Topic(_) | DeadLetterStorage::Shared(_) => UnmaskedDeadLetter::Halt,
                }),
                place,
                oversized: config.oversized.value?,
                notify: keys.notify.value?,
            })
        })
    };
    let topic = DeadLetterTopicKeys::section().and_then(|_, _, keys| keys.topic.value.map(DeadLetterStorage::Topic));
    let file = DeadLetterFileKeys::section()
        .map_to_settings()
        .map(DeadLetterStorage::File);
    let named = Some("a mapping with a topic or a path");
    let mut choices = vec![
        TypeTagVariant::new(&["kafka"], stored_in(topic, named)),
        TypeTagVariant::new(&["sqlite"], stored_in(file, named)),
    ];
    choices.extend(shared_stores::shared_storage_types().map(|shared| {
        let expected = shared.needs_config.then_some("a mapping with a dsn");
        TypeTagVariant::new(
            shared.words,
            stored_in(shared.keys.map(DeadLetterStorage::Shared), expected),
        )
    }));
    let types = TypeTagKey {
        what: "dead letter type",
        meaning: "The store: a Kafka topic, a local SQLite file or a [shared \
                  store](../operate/several-machines.md#shared-stores).",
        choices,
        unsupported: &[],
        guess: |_| Some("kafka"),
    };
    types.into_mapping_parser()
}

fn webhook_url_parser() -> ConfigValueParser<SecretString> {
    const URL: &str = "an http or https URL";
    secret(URL)
        .with_dummy_value(DummyValuePattern::HTTP_URL)
        .and_then(|reader, field, url| match parse_url(&url) {
            Some(_) => Ok(SecretString::from(url)),
            // Do not show the invalid URL in the message, because it can contain a secret.
            None => Err(reader.refuse_value(field, format!("the webhook URL is invalid: expected {URL}"))),
        })
}

const NO_PLACE: &str = "`dead_letter` needs a store for dead letters: add `spec.dead_letter: {type: kafka, config: \
                        {topic: ...}}`. Without Kafka, name the store that has the checkpoint, or `sqlite` beside a checkpoint file";

/// Why no event of this pipeline can be held; `None` if events can.
pub(super) fn describe_obstacle_to_holds(sinks: &ParsedSinks, processors: &[ProcessorConfig]) -> Option<&'static str> {
    let keeps_order_of_log =
        |sink: &ParsedSink| matches!(&sink.sink, Ok(sink) if sink.ordering() == Some(&OrderingConfig::Source));
    if processors.iter().any(ProcessorConfig::has_stateful_rule) {
        Some("the rules `sequence` and `unique` need every event in the log's order")
    } else if keeps_order_of_log(&sinks.leading) && sinks.further.iter().all(keeps_order_of_log) {
        Some("with `ordering: source`, no event may overtake another")
    } else {
        None
    }
}

/// Fills in the default policy, which is `dead_letter` if `spec.dead_letter` is set. Otherwise it is `hold`, or `halt` if
/// no event can be held.
pub(super) fn fill_in_default_error_policies(
    reader: &mut ConfigReader<'_>,
    keys: ErrorPolicyKeys,
    dead_letter: &KeyValue<Option<DeadLetterConfig>>,
    obstacle_to_holds: Option<&str>,
) -> ReadResult<(ErrorPolicies, HoldPolicies)> {
    let default = match (dead_letter.is_set(), obstacle_to_holds) {
        (true, _) => StatedPolicy::Other(ErrorPolicy::DeadLetter),
        (false, None) => StatedPolicy::Hold,
        (false, Some(_)) => StatedPolicy::Other(ErrorPolicy::Halt),
    };
    let [invalid, unroutable, rejected] = [keys.invalid, keys.unroutable, keys.rejected].map(|mut key| {
        let refusal = match key.value {
            Ok(Some(StatedPolicy::Other(ErrorPolicy::DeadLetter))) if !dead_letter.is_set() => {
                Some(format!("{NO_PLACE}, or write `hold`, `halt` or `skip`"))
            }
            Ok(Some(StatedPolicy::Hold)) => {
                obstacle_to_holds.map(|obstacle| format!("no event can be held, because {obstacle}: write `halt`"))
            }
            _ => None,
        };
        key.reject_if_set_but_not_allowed(refusal.is_none(), reader, &refusal.unwrap_or_default());
        key.value.map(|policy| match policy.unwrap_or(default) {
            StatedPolicy::Hold => (ErrorPolicy::Halt, true),
            StatedPolicy::Other(policy) => (policy, false),
        })
    });
    let (invalid, unroutable, rejected) = (invalid?, unroutable?, rejected?);
    let policies = ErrorPolicies {
        invalid: invalid.0,
        unroutable: unroutable.0,
        rejected: rejected.0,
    };
    let holds = HoldPolicies {
        invalid: invalid.1,
        unroutable: unroutable.1,
        rejected: rejected.1,
    };
    let is_used = [policies.invalid, policies.unroutable, policies.rejected].contains(&ErrorPolicy::DeadLetter);
    if let Some(at) = dead_letter.location().filter(|_| !is_used && !holds.any()) {
        reader.add_warning(
            at,
            "no error policy stores dead letters here: no key in `spec.errors` is set to `dead_letter`",
        );
    }
    Ok((policies, holds))
}

/// Rejects each `dead_letter` action of a processor if `spec.dead_letter` is not set.
pub(super) fn require_dead_letter_store_if_used(
    reader: &mut ConfigReader<'_>,
    dead_letter: &KeyValue<Option<DeadLetterConfig>>,
) {
    if !dead_letter.is_set() {
        for at in std::mem::take(&mut reader.facts.dead_letter_actions) {
            reader.refuse_value(&at, format!("{NO_PLACE}, or write `halt` or `warn`"));
        }
    }
}
