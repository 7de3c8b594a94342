//! The settings of a sink of type `kafka`.

use secrecy::{ExposeSecret, SecretString};
use tailpost_core::client_cache::ClientCache;
use tailpost_core::report::diagnosis;

use super::client_conf::{KeyHash, PARTITIONER, client_conf_parser};
use super::encoding::{EncodableParts, SinkEncoding, encoding_section};
use super::kafka_producer::{KafkaProducer, ProducerChoice, describe_missing_in_direct};
use crate::key::{
    ConfigKey, ConfigValueParser, Section, boolean, describe_text_format, integer, is_mapping, keys, keyword_enum,
    mapping, text_parsed_with, validated_text,
};
use crate::pipeline::connection::login::{client_cache_section, define_kafka_login_key};
use crate::pipeline::connection::tls::tls_files_parser;
use crate::pipeline::template::{remember_topic_if_constant, topic_template_with_metadata_parser};
use crate::pipeline::{
    Envelope, KafkaAuth, KafkaLogin, SinkConfig, SinkPayloadSource, SslMode, TlsSettings,
    define_ignored_deltaforge_key, define_secret_reference_key,
};
use crate::reader::{ConfigField, ConfigReader};
use crate::syntax::template::Template;

keys! {
    /// A sink of type `kafka`.
    #[derive(Debug, Clone)]
    pub struct KafkaConfig from KafkaKeys {
        id: String = super::define_sink_id_key(),
        /// The brokers, as `host:port` with commas between them.
        brokers: String = brokers_parser().required(),
        // The topic template for events that have no topic of their own.
        topic: Option<Template> = topic_template_with_metadata_parser().and_then(remember_topic_if_constant).optional().with_description(super::TOPIC),
        key: Option<Template> = super::define_fallback_record_key(),
        envelope: Envelope = super::define_envelope_key(),
        payload: SinkPayloadSource = super::payload_section(),
        encoding: SinkEncoding = encoding_section(EncodableParts::KeyAndValue),
        /// Creates missing topics; without this setting, the broker decides.
        create_topics: Option<CreateTopics> = mapping(CreateTopicsKeys::section().map_to_settings()).optional(),
        auth: Option<Box<KafkaAuth>> = define_kafka_login_key(),
        /// Whether the connection uses TLS, or its certificate files in PEM format.
        tls: Option<Box<TlsSettings>> = kafka_tls_parser().map(Box::new).optional().with_documented_default("`true` with `auth`, else `false`"),
        /// The [producer](../connect/kafka.md#producers) that writes the records.
        producer: Option<KafkaProducer> = keyword_enum([("auto", None), ("direct", Some(KafkaProducer::Direct)), ("librdkafka", Some(KafkaProducer::Librdkafka))]).with_default("auto"),
        /// More librdkafka properties, such as `compression.type`.
        client_conf: Vec<(String, SecretString)> = client_conf_parser().or_empty(),
        /// Writes records and checkpoint in [one transaction](../guarantees.md#exactly-once). Consumers must set
        /// `isolation.level=read_committed`.
        exactly_once: bool = boolean().with_default(false),
        /// Permits `exactly_once` on Kafka 4.3 and 4.4. Set it only if your release has [the fix](../guarantees.md#exactly-once).
        allow_half_commits: bool = boolean().with_default(false),
        /// The id with which Kafka shuts out older instances, for `exactly_once` or a checkpoint in Kafka. Each
        /// pipeline needs its own, of at most 200 characters, and all its instances the same.
        transactional_id: String = transactional_id_parser()
            .with_computed_default(|reader| format!("tailpost-{}", reader.facts.pipeline_name))
            .with_documented_default("`tailpost-` followed by the pipeline's name"),
        /// The action if another instance shuts this one out twice in a row. `stand_by` retries at long intervals.
        on_fenced: OnFenced = keyword_enum([("stand_by", OnFenced::StandBy), ("stop", OnFenced::Stop)]).with_default("stand_by"),
        memory: ClientCache = client_cache_section(),
    }
}

impl KafkaConfig {
    /// `None` unless the sink logs in with tokens.
    pub fn token_login(&self) -> Option<&KafkaLogin> {
        match self.auth.as_deref() {
            Some(KafkaAuth::Token(login)) => Some(login),
            Some(KafkaAuth::Password { .. }) | None => None,
        }
    }

    /// The librdkafka properties that `auth`, `tls` and `client_conf` give, with their secrets. A later one wins.
    pub fn client_properties(&self) -> Vec<(&str, &str)> {
        let has_tls = self.tls.as_ref().map(|tls| tls.mode != SslMode::Disable);
        let mut properties = match (&self.auth, has_tls) {
            (Some(_), Some(false)) => vec![(PROTOCOL, "SASL_PLAINTEXT")],
            (Some(_), _) => vec![(PROTOCOL, "SASL_SSL")],
            (None, Some(true)) => vec![(PROTOCOL, "SSL")],
            (None, _) => Vec::new(),
        };
        match self.auth.as_deref() {
            Some(KafkaAuth::Password {
                mechanism,
                username,
                password,
            }) => properties.extend([
                ("sasl.mechanism", *mechanism),
                ("sasl.username", username),
                ("sasl.password", password.expose_secret()),
            ]),
            Some(KafkaAuth::Token(_)) => properties.push(("sasl.mechanism", "OAUTHBEARER")),
            None => {}
        }
        properties.extend(self.tls.as_deref().into_iter().flat_map(certificate_properties));
        let given = self.client_conf.iter();
        properties.extend(given.map(|(name, value)| (name.as_str(), value.expose_secret())));
        properties
    }

    /// Whether both sinks have the same brokers, login and client properties.
    pub fn has_same_connection_settings(&self, other: &Self) -> bool {
        (&self.brokers, self.token_login()) == (&other.brokers, other.token_login())
            && self.client_properties() == other.client_properties()
    }

    pub fn choose_producer(&self) -> ProducerChoice {
        self.producer.map(ProducerChoice::Named).unwrap_or_else(|| {
            let missing = describe_missing_in_direct(&self.client_conf, self.auth.is_some());
            ProducerChoice::automatic(&self.brokers, &self.client_properties(), missing)
        })
    }

    pub fn is_partitioner_stated(&self) -> bool {
        self.client_conf.iter().any(|(name, _)| name == PARTITIONER)
    }

    pub fn key_hash(&self) -> KeyHash {
        let given = self.client_conf.iter().find(|(name, _)| name == PARTITIONER);
        let named = given.and_then(|(_, value)| {
            KeyHash::NAMED
                .into_iter()
                .find(|(name, _)| *name == value.expose_secret())
        });
        named.map_or(KeyHash::Murmur2, |(_, hash)| hash)
    }
}

const PROTOCOL: &str = "security.protocol";

fn certificate_properties(tls: &TlsSettings) -> impl Iterator<Item = (&str, &str)> {
    let files = [
        ("ssl.ca.location", &tls.root_cert),
        ("ssl.certificate.location", &tls.client_cert),
        ("ssl.key.location", &tls.client_key),
    ];
    files
        .into_iter()
        .filter_map(|(name, path)| Some((name, path.as_ref()?.to_str()?)))
}

fn kafka_tls_parser() -> ConfigValueParser<TlsSettings> {
    let switch = boolean().map(|is_on| TlsSettings {
        mode: if is_on { SslMode::VerifyFull } else { SslMode::Disable },
        ..TlsSettings::SYSTEM
    });
    switch.or(tls_files_parser(), is_mapping)
}

/// The action to take when Kafka fences this instance again right after it restarted from being fenced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OnFenced {
    /// Wait as a standby instance, and try again at long intervals.
    StandBy,
    /// Stop the pipeline with an error.
    Stop,
}

keys! {
    /// The settings for creating missing Kafka topics.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct CreateTopics from CreateTopicsKeys {
        /// The partitions of a new topic.
        partitions: i32 = integer(1..=100_000).required(),
        // The replication factor of a new topic: at least 1, or -1 for the default.
        replication_factor: i32 = define_replication_factor_key(),
    }
}

pub(super) fn kafka_section() -> Section<SinkConfig> {
    KafkaKeys::section()
        .with_cross_key_check(|reader, _, keys| {
            let facts = &mut reader.facts.sink;
            facts.exactly_once = keys.exactly_once.value;
            facts.transaction_keys.extend(keys.transactional_id.location().cloned());
            facts.transaction_keys.extend(keys.on_fenced.location().cloned());
            let is_allowed = !matches!(keys.exactly_once.value, Ok(false));
            keys.allow_half_commits.reject_if_set_but_not_allowed(
                is_allowed,
                reader,
                "has an effect only with `exactly_once`: remove it",
            );
        })
        .with_cross_key_check(check_login_conflicts)
        .with_cross_key_check(check_tls_conflicts)
        .with_cross_key_check(check_direct_producer)
        .with_cross_key_check(check_exactly_once_with_engine)
        .with_cross_key_check(warn_of_deltaforge_partitioner)
        .map_to_settings()
        .with_validation_only_keys([
            define_ignored_deltaforge_key("send_timeout_secs"),
            define_secret_reference_key(
                "secret_refs",
                "References to secrets, by their property of `client_conf`.",
            ),
        ])
        .map(SinkConfig::Kafka)
}

/// The default cannot follow DeltaForge, because that would move the keys of everybody who has switched already.
fn warn_of_deltaforge_partitioner(reader: &mut ConfigReader<'_>, whole: &ConfigField<'_>, keys: &mut KafkaKeys) {
    let mut given = keys.client_conf.value.iter().flatten();
    if reader.is_deltaforge_file() && !given.any(|(name, _)| name == PARTITIONER) {
        reader.add_warning(
            whole,
            diagnosis!(
                "unlike DeltaForge, tailpost hashes keys with murmur2, so a switch moves most keys to other partitions"
            )
            .with_remedy(
                "before the first start, add `client_conf: {partitioner: consistent_random}`. If tailpost has already \
                 replaced DeltaForge, write `murmur2_random` instead",
            ),
        );
    }
}

/// Rejects `auth` if `client_conf` asks for another login, or for none.
fn check_login_conflicts(reader: &mut ConfigReader<'_>, _: &ConfigField<'_>, keys: &mut KafkaKeys) {
    let clashes = |(name, value): &&(String, SecretString)| match name.as_str() {
        PROTOCOL => !value.expose_secret().to_ascii_uppercase().starts_with("SASL"),
        name => name.contains("sasl."),
    };
    if let Some((name, _)) = keys.client_conf.value.iter().flatten().find(clashes) {
        let message = format!("clashes with `{name}` in `client_conf`: remove that property");
        keys.auth.reject_if_set_but_not_allowed(false, reader, &message);
    }
}

fn check_direct_producer(reader: &mut ConfigReader<'_>, _: &ConfigField<'_>, keys: &mut KafkaKeys) {
    if let (Ok(Some(KafkaProducer::Direct)), Ok(properties)) = (&keys.producer.value, &keys.client_conf.value)
        && let Some(missing) = describe_missing_in_direct(properties, !matches!(keys.auth.value, Ok(None)))
    {
        let message = format!("`direct` lacks {missing}: remove `producer`, or change `client_conf`");
        keys.producer.reject_if_set_but_not_allowed(false, reader, &message);
    }
}

/// Only the direct producer's connections can ask a broker for its release, and they have no OpenSSL engine.
fn check_exactly_once_with_engine(reader: &mut ConfigReader<'_>, _: &ConfigField<'_>, keys: &mut KafkaKeys) {
    let mut given = keys.client_conf.value.iter().flatten().map(|(name, _)| name);
    if let (Ok(true), Ok(false)) = (&keys.exactly_once.value, &keys.allow_half_commits.value)
        && let Some(name) = given.find(|name| name.starts_with("ssl.engine."))
    {
        let message = format!(
            "clashes with `{name}` in `client_conf`, with which tailpost cannot ask the brokers for their release: \
             remove one of them, or set `allow_half_commits: true` if no broker runs Kafka 4.3 or 4.4"
        );
        keys.exactly_once.reject_if_set_but_not_allowed(false, reader, &message);
    }
}

/// Rejects `tls` if `client_conf` sets the same thing.
fn check_tls_conflicts(reader: &mut ConfigReader<'_>, _: &ConfigField<'_>, keys: &mut KafkaKeys) {
    let Ok(Some(tls)) = &keys.tls.value else { return };
    let mut given = keys.client_conf.value.iter().flatten().map(|(name, _)| name);
    let clash = given.find(|name| *name == PROTOCOL || certificate_properties(tls).any(|(own, _)| own == *name));
    if let Some(name) = clash {
        let message = format!("clashes with `{name}` in `client_conf`: remove that property");
        keys.tls.reject_if_set_but_not_allowed(false, reader, &message);
    }
}

/// Kafka accepts any text as a transactional id, but our limits leave room for a suffix and keep the broker's log lines
/// readable.
fn transactional_id_parser() -> ConfigValueParser<String> {
    const EXPECTED: &str = "a transactional id of 1 to 200 characters, none of them a control character";
    validated_text(
        describe_text_format("text", r"^[^\x00-\x1f\x7f]{1,200}$"),
        EXPECTED,
        |id| (1..=200).contains(&id.chars().count()) && !id.contains(char::is_control),
    )
}

/// The list of brokers. The spaces around commas and the `kafka://` of `init --to` are removed, to get librdkafka's format.
fn brokers_parser() -> ConfigValueParser<String> {
    let takes = describe_text_format("text", r"^\s*\S+:[0-9]+\s*(,\s*\S+:[0-9]+\s*)*$");
    text_parsed_with(takes, "`host:port`, comma separated", |text| {
        let list = text.strip_prefix("kafka://").unwrap_or(text);
        let brokers: Vec<&str> = list.split(',').map(str::trim).collect();
        brokers
            .iter()
            .all(|broker| is_broker_address(broker))
            .then(|| brokers.join(","))
    })
    .with_dummy_value("unset#.invalid:9092")
}

fn is_broker_address(broker: &str) -> bool {
    let Some((host, port)) = broker.rsplit_once(':') else {
        return false;
    };
    let host_is_sound = match host.strip_prefix('[') {
        Some(address) => address
            .strip_suffix(']')
            .is_some_and(|address| address.parse::<std::net::Ipv6Addr>().is_ok()),
        None => !host.is_empty() && host.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c)),
    };
    let digits = port.bytes().all(|byte| byte.is_ascii_digit());
    host_is_sound && digits && port.parse::<u16>().is_ok_and(|port| port > 0)
}

/// The key `replication_factor`, for topics that tailpost creates.
pub(in crate::pipeline) fn define_replication_factor_key() -> ConfigKey<i32> {
    let factor = integer(-1..=1000).and_then(|reader, field, factor| match factor {
        0 => Err(reader.report_unexpected_value(field, "1 or more, or -1 for the broker's default", "0".to_owned())),
        factor => Ok(factor),
    });
    factor
        .with_default(-1)
        .with_description("The replicas of a new topic. `-1` gives three if there are enough brokers, or their default if that is higher.")
}
