//! Chooses the producer of a `kafka` sink: the direct one, unless the file needs something that only librdkafka has.

use std::fmt;

use secrecy::{ExposeSecret, SecretString};

/// The properties that have their effect with the direct producer.
const USED: &[&str] = &[
    "allow.auto.create.topics",
    "batch.size",
    "client.id",
    "compression.codec",
    "compression.level",
    "compression.type",
    "connections.max.idle.ms",
    "enable.ssl.certificate.verification",
    "linger.ms",
    "message.max.bytes",
    "partitioner",
    "queue.buffering.max.ms",
    "reconnect.backoff.max.ms",
    "reconnect.backoff.ms",
    "request.timeout.ms",
    "sasl.mechanism",
    "sasl.mechanisms",
    "sasl.password",
    "sasl.username",
    "security.protocol",
    "socket.connection.setup.timeout.ms",
    "socket.timeout.ms",
    "ssl.ca.location",
    "ssl.ca.pem",
    "ssl.certificate.location",
    "ssl.certificate.pem",
    "ssl.cipher.suites",
    "ssl.crl.location",
    "ssl.curves.list",
    "ssl.endpoint.identification.algorithm",
    "ssl.key.location",
    "ssl.key.password",
    "ssl.key.pem",
    "ssl.keystore.location",
    "ssl.keystore.password",
    "ssl.sigalgs.list",
    "topic.metadata.refresh.interval.ms",
    "transaction.timeout.ms",
];

/// The properties whose absence changes nothing that a user relies on. They still reach the librdkafka clients.
const HARMLESS: &[&str] = &[
    "auto.commit.interval.ms",
    "check.crcs",
    "client.rack",
    "enable.metrics.push",
    "heartbeat.interval.ms",
    "max.partition.fetch.bytes",
    "max.poll.interval.ms",
    "metadata.max.age.ms",
    "partition.assignment.strategy",
    "session.timeout.ms",
    "socket.keepalive.enable",
    "socket.nagle.disable",
    "statistics.interval.ms",
];
const HARMLESS_PREFIXES: [&str; 6] = ["fetch.", "log.", "log_", "max.in.flight", "queued.", "retry.backoff."];

const EVENT_HUBS_DOMAINS: [&str; 3] = [
    ".servicebus.windows.net",
    ".servicebus.chinacloudapi.cn",
    ".servicebus.usgovcloudapi.net",
];

pub fn is_event_hubs_host(host: &str) -> bool {
    let host = host.trim_end_matches('.').to_ascii_lowercase();
    EVENT_HUBS_DOMAINS.iter().any(|domain| host.ends_with(domain))
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KafkaProducer {
    Librdkafka,
    /// Our own, which puts several partitions into one request.
    Direct,
}

/// A sink's producer, with the reason for it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProducerChoice {
    Named(KafkaProducer),
    Fastest,
    /// The direct producer has not been tried there.
    ForEventHubs,
    /// The direct producer lacks these things.
    ForMissing(String),
}

impl ProducerChoice {
    /// `properties` include those of `auth`.
    pub(super) fn automatic(brokers: &str, properties: &[(&str, &str)], missing: Option<String>) -> Self {
        let mut hosts = brokers.split(',').filter_map(|broker| Some(broker.rsplit_once(':')?.0));
        match missing {
            Some(missing) => Self::ForMissing(missing),
            None if hosts.any(is_event_hubs_host) || properties.contains(&("sasl.username", "$ConnectionString")) => {
                Self::ForEventHubs
            }
            None => Self::Fastest,
        }
    }

    pub fn producer(&self) -> KafkaProducer {
        match self {
            Self::Named(producer) => *producer,
            Self::Fastest => KafkaProducer::Direct,
            Self::ForEventHubs | Self::ForMissing(_) => KafkaProducer::Librdkafka,
        }
    }
}

impl fmt::Display for ProducerChoice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Named(KafkaProducer::Direct) => f.write_str("`direct`, as the file says"),
            Self::Named(KafkaProducer::Librdkafka) => f.write_str("`librdkafka`, as the file says"),
            Self::Fastest => f.write_str("`direct`, which is the fastest"),
            Self::ForEventHubs => f.write_str("`librdkafka`, because `direct` is untested on Azure Event Hubs"),
            Self::ForMissing(missing) => write!(f, "`librdkafka`, because the faster `direct` lacks {missing}"),
        }
    }
}

/// Names the login or the properties of `client_conf` that only librdkafka has; `None` if there are none.
pub(super) fn describe_missing_in_direct(client_conf: &[(String, SecretString)], has_auth: bool) -> Option<String> {
    let value = |names: &[&str]| {
        let (_, value) = client_conf.iter().find(|(name, _)| names.contains(&name.as_str()))?;
        Some(value.expose_secret().to_ascii_uppercase())
    };
    let uses_sasl = value(&["security.protocol"]).is_some_and(|protocol| protocol.starts_with("SASL"));
    // librdkafka's default is Kerberos.
    let mechanism = value(&["sasl.mechanism", "sasl.mechanisms"]).unwrap_or_else(|| "GSSAPI".to_owned());
    let lacks_login = uses_sasl && !has_auth && !["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"].contains(&&*mechanism);
    let unknown = client_conf.iter().filter(|(name, value)| {
        let is_harmless = HARMLESS.contains(&name.as_str())
            || HARMLESS_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
            || name == "client.dns.lookup" && value.expose_secret() == "use_all_dns_ips";
        !is_harmless && !USED.contains(&name.as_str())
    });
    let login = lacks_login.then(|| format!("the SASL mechanism {mechanism}"));
    let missing = Vec::from_iter(login.into_iter().chain(unknown.map(|(name, _)| format!("`{name}`"))));
    (!missing.is_empty()).then(|| missing.join(", "))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use crate::{SinkConfig, load_text};

    /// The choice for a sink with these keys, or the file's error.
    fn choose(keys: &str) -> String {
        let brokers = if keys.contains("brokers") {
            ""
        } else {
            "brokers: 'b:1',"
        };
        let file = format!(
            "{{apiVersion: tailpost/v1, kind: Pipeline, metadata: {{name: p}}, spec: {{source: {{type: postgres, config: \
             {{dsn: 'postgres://u@localhost/shop', outbox: {{prefixes: [o]}}}}}}, processors: [{{type: outbox, default_topic: t}}], \
             sinks: [{{type: kafka, config: {{id: k, {brokers} {keys}}}}}]}}}}"
        );
        match load_text("p.yaml".as_ref(), &file, &BTreeMap::<String, String>::new()).map(|loaded| loaded.pipeline.sink)
        {
            Ok(SinkConfig::Kafka(kafka)) => kafka.choose_producer().to_string(),
            Ok(_) => unreachable!(),
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn the_direct_producer_is_chosen_unless_the_file_needs_librdkafka() {
        for keys in [
            "",
            "producer: auto, exactly_once: true",
            "auth: {type: scram-sha-512, username: u, password: p}, client_conf: {security.protocol: SASL_PLAINTEXT}",
            "auth: {type: aws-iam, region: eu-west-1}",
            "client_conf: {security.protocol: sasl_ssl, sasl.mechanisms: PLAIN, sasl.username: u, sasl.password: p}",
            "client_conf: {sasl.mechanism: GSSAPI}",
            "client_conf: {max.in.flight: 5, log_level: 3, session.timeout.ms: 45000, client.dns.lookup: use_all_dns_ips}",
            "client_conf: {topic.metadata.refresh.interval.ms: 60000}",
        ] {
            assert_eq!(choose(keys), "`direct`, which is the fastest", "{keys}");
        }
        for keys in [
            "brokers: 'b:1,Shop.servicebus.windows.net:9093'",
            "auth: {type: plain, username: $ConnectionString, password: p}",
        ] {
            assert!(
                choose(keys).starts_with("`librdkafka`, because `direct` is untested"),
                "{}",
                choose(keys)
            );
            assert_eq!(
                choose(&format!("{keys}, producer: direct")),
                "`direct`, as the file says"
            );
        }
    }

    #[test]
    fn a_login_or_property_of_librdkafka_chooses_it_and_is_refused_with_direct() {
        for (properties, named) in [
            ("security.protocol: SASL_PLAINTEXT", "the SASL mechanism GSSAPI"),
            (
                "security.protocol: SSL, ssl.engine.id: e, ssl.ca.locaton: c",
                "`ssl.engine.id`, `ssl.ca.locaton`",
            ),
            (
                "client.dns.lookup: resolve_canonical_bootstrap_servers_only",
                "`client.dns.lookup`",
            ),
            ("batch.num.messages: 1", "`batch.num.messages`"),
            ("topic.blacklist: x", "`topic.blacklist`"),
        ] {
            let keys = format!("client_conf: {{{properties}}}");
            assert_eq!(
                choose(&keys),
                format!("`librdkafka`, because the faster `direct` lacks {named}")
            );
            let error = choose(&format!("producer: direct, {keys}"));
            assert!(
                error.contains(&format!("producer: `direct` lacks {named}: ")),
                "{error}"
            );
        }
    }

    #[test]
    fn exactly_once_with_an_openssl_engine_is_refused_if_it_must_ask_for_the_release() {
        let keys = "exactly_once: true, client_conf: {security.protocol: SSL, ssl.engine.location: e}";
        assert!(
            choose(keys).contains("clashes with `ssl.engine.location`"),
            "{}",
            choose(keys)
        );
        assert!(choose(&format!("{keys}, allow_half_commits: true")).starts_with("`librdkafka`"));
    }

    #[test]
    fn the_prefix_topic_and_a_needless_permission_are_refused() {
        for (keys, words) in [
            ("client_conf: {topic.acks: 1}", "expected `acks`"),
            ("client_conf: {topic.partitioner: random}", "expected `partitioner`"),
            ("allow_half_commits: true", "only with `exactly_once`"),
            ("exactly_once: true, allow_half_commits: 4.4", "allow_half_commits: "),
            ("producer: fast", "producer: "),
        ] {
            assert!(choose(keys).contains(words), "{}", choose(keys));
        }
    }
}
