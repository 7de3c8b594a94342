//! Builds the Kafka sink from the connector's brokers and the producer properties that tailpost does not manage itself.

use rdkafka::ClientConfig;
use rdkafka::error::KafkaError;

use super::ConnectorDatabase;
use super::conversion_state::{ConversionState, is_tracing_interceptor};
use super::input::Platform;
use super::settings::{ConnectorOption, split_comma_list};
use tailpost_config::yaml_writer::{YamlMapping, YamlNode};

pub(super) const PATH: &str = "spec.sinks[].config";
const CONF: &str = "spec.sinks[].config.client_conf";

/// Maps properties of the Java producer to their names in librdkafka.
const SAME: [(&str, &str); 19] = [
    ("client.id", "client.id"),
    ("client.dns.lookup", "client.dns.lookup"),
    ("compression.type", "compression.type"),
    ("connections.max.idle.ms", "connections.max.idle.ms"),
    ("max.request.size", "message.max.bytes"),
    ("metadata.max.age.ms", "metadata.max.age.ms"),
    ("reconnect.backoff.max.ms", "reconnect.backoff.max.ms"),
    ("reconnect.backoff.ms", "reconnect.backoff.ms"),
    ("request.timeout.ms", "request.timeout.ms"),
    ("retry.backoff.ms", "retry.backoff.ms"),
    ("sasl.kerberos.service.name", "sasl.kerberos.service.name"),
    ("sasl.mechanism", "sasl.mechanism"),
    ("security.protocol", "security.protocol"),
    (
        "socket.connection.setup.timeout.ms",
        "socket.connection.setup.timeout.ms",
    ),
    ("ssl.ca.location", "ssl.ca.location"),
    (
        "ssl.endpoint.identification.algorithm",
        "ssl.endpoint.identification.algorithm",
    ),
    ("transaction.timeout.ms", "transaction.timeout.ms"),
    ("sasl.username", "sasl.username"),
    ("sasl.password", "sasl.password"),
];

const NOT_NEEDED: [(&[&str], &str); 5] = [
    (
        &["key.serializer", "value.serializer"],
        "tailpost sends keys and values as bytes, and needs no serializer",
    ),
    (
        &["acks", "enable.idempotence", "max.in.flight.requests.per.connection"],
        "tailpost's producer is always idempotent, with acks=all",
    ),
    (
        &["retries", "delivery.timeout.ms", "max.block.ms"],
        "tailpost retries after temporary errors until the delivery succeeds",
    ),
    (
        &["buffer.memory"],
        "`spec.delivery.max_in_flight_bytes` limits how much is buffered",
    ),
    (
        &["linger.ms", "batch.size"],
        "tailpost delays records to fill batches only while there is a backlog; to batch always, set this property \
         in `client_conf`",
    ),
];

/// Builds the Kafka sink. `ordinary` holds the topic prefix and the database if captured tables are published as well
/// as outboxes.
pub(super) fn build_kafka_sink(
    conversion: &mut ConversionState,
    ordinary: Option<(&ConnectorOption, ConnectorDatabase)>,
) -> YamlMapping {
    let mut config = YamlMapping::default();
    config.set("id", YamlNode::text("kafka"), "");
    set_brokers(conversion, &mut config);
    if let Some((prefix, database)) = ordinary {
        set_non_outbox_topic_and_envelope(conversion, &mut config, "topic", prefix, database);
    }
    set_exactly_once(conversion, &mut config);
    set_topic_creation(conversion, &mut config);
    let conf = build_client_conf(conversion);
    if !conf.is_empty() {
        config.set("client_conf", YamlNode::Mapping(conf), "");
    }
    report_debezium_server_sink_type(conversion);
    let mut sink = YamlMapping::default();
    sink.set("type", YamlNode::text("kafka"), "");
    sink.set("config", YamlNode::Mapping(config), "");
    sink
}

fn set_brokers(conversion: &mut ConversionState, config: &mut YamlMapping) {
    // The schema history's brokers are a fallback. The option has a current name and a Debezium 1.x name.
    const HISTORY: [&str; 2] = [
        "schema.history.internal.kafka.bootstrap.servers",
        "database.history.kafka.bootstrap.servers",
    ];
    let own = conversion.take_connector_or_worker_option("producer.bootstrap.servers");
    let worker = conversion
        .worker
        .as_ref()
        .and_then(|worker| worker.get("bootstrap.servers").cloned());
    match own
        .or(worker)
        .or_else(|| HISTORY.iter().find_map(|name| conversion.take_option(name)))
    {
        Some(given) => {
            let brokers = conversion.value_in_pipeline_syntax(&given);
            conversion.set_key_and_report_converted(config, PATH, "brokers", YamlNode::text(brokers), &given.option);
        }
        None => {
            conversion.report_required_manual_step(
                "bootstrap.servers",
                "only the Connect worker's configuration names the brokers: set KAFKA_BROKERS in the environment, or \
                 convert with --worker",
            );
            config.set(
                "brokers",
                YamlNode::text("${KAFKA_BROKERS}"),
                "bootstrap.servers of the worker",
            );
        }
    }
}

/// Sets the topic and envelope for changes of captured tables, to match Debezium's format without schemas. `key`
/// is the sink's key for the topic.
pub(super) fn set_non_outbox_topic_and_envelope(
    conversion: &mut ConversionState,
    config: &mut YamlMapping,
    key: &str,
    prefix: &ConnectorOption,
    database: ConnectorDatabase,
) {
    let schema = match database {
        ConnectorDatabase::Postgres => "${source.schema}",
        ConnectorDatabase::Mysql | ConnectorDatabase::Mariadb | ConnectorDatabase::Mongodb => "${source.db}",
    };
    let delimiter = conversion.settings.get("topic.delimiter");
    let delimiter = delimiter.map_or(".", |given| &given.value).replace('$', "$$");
    let prefix = conversion.convert_to_template(prefix, |text| text.replace('$', "$$"));
    // A queue's sink may already send everything to one place.
    if !config.contains_key(key) {
        let topic = format!("{prefix}{delimiter}{schema}{delimiter}${{source.table}}");
        config.set(key, YamlNode::text(topic), "topics of non-outbox tables");
    }
    let mut envelope = YamlMapping::default();
    envelope.set("type", YamlNode::text("debezium"), "");
    envelope.set("schema", YamlNode::text("omit"), "");
    config.set("envelope", YamlNode::Mapping(envelope), "");
    conversion.report_behavior_difference(
        "non-outbox tables",
        "tailpost sends their changes as JSON without schemas, with values as the server prints them, and without a \
         tombstone after a DELETE",
    );
}

fn set_exactly_once(conversion: &mut ConversionState, config: &mut YamlMapping) {
    let Some(given) = conversion.take_option("exactly.once.support") else {
        return;
    };
    if given.value_eq_ignore_case("required") {
        conversion.set_key_and_report_converted(config, PATH, "exactly_once", YamlNode::flag(true), &given.option);
    } else {
        conversion.report_not_needed(
            &given.option,
            "tailpost delivers at least once by default: see `exactly_once` of the sink",
        );
    }
}

/// Converts the `topic.creation.default.` options, which control the topics that the connector creates.
fn set_topic_creation(conversion: &mut ConversionState, config: &mut YamlMapping) {
    let mut topics = YamlMapping::default();
    let path = format!("{PATH}.create_topics");
    for (name, key) in [
        ("partitions", "partitions"),
        ("replication.factor", "replication_factor"),
    ] {
        let Some(given) = conversion.take_option(&format!("topic.creation.default.{name}")) else {
            continue;
        };
        match given.value.parse::<i32>() {
            Ok(number) if number > 0 => conversion.set_key_and_report_converted(
                &mut topics,
                &path,
                key,
                YamlNode::number(number),
                &given.option,
            ),
            _ => conversion.report_not_needed(
                &given.option,
                "tailpost chooses the number of replicas when this value is not set",
            ),
        }
    }
    for (_, given) in conversion.settings.take_with_prefix("topic.creation.") {
        conversion.report_unsupported(
            &given.option,
            "tailpost sets only partitions and replicas when it creates a topic: create the topic by hand before the \
             first start",
        );
    }
    if !topics.is_empty() {
        config.set("create_topics", YamlNode::Mapping(topics), "");
    }
}

fn build_client_conf(conversion: &mut ConversionState) -> YamlMapping {
    let mut conf = YamlMapping::default();
    let mut producer = conversion.settings.take_with_prefix("producer.");
    if let Some(worker) = &mut conversion.worker {
        let own = producer.iter().map(|(name, _)| name.clone()).collect::<Vec<_>>();
        let of_worker = worker.take_with_prefix("producer.").into_iter();
        producer.extend(of_worker.filter(|(name, _)| !own.contains(name)));
    }
    let truststore = ssl_store_type(&producer, "truststore");
    let keystore = ssl_store_type(&producer, "keystore");
    for (name, given) in &producer {
        if let Some((_, theirs)) = SAME.iter().find(|(java, _)| java == name) {
            let value = match *theirs {
                "sasl.password" => conversion.secret_to_placeholder(given),
                "ssl.endpoint.identification.algorithm" if given.value.is_empty() => "none".to_owned(),
                _ => conversion.value_in_pipeline_syntax(given),
            };
            match librdkafka_refusal_reason(theirs, &value) {
                None => conversion.set_key_and_report_converted(
                    &mut conf,
                    CONF,
                    theirs,
                    YamlNode::text(value),
                    &given.option,
                ),
                Some(reason) => conversion.report_unsupported(
                    &given.option,
                    format!(
                        "librdkafka refuses this value ({reason}), so it was left out: if you need the property, set \
                         another value in `client_conf`"
                    ),
                ),
            }
        } else if let Some((_, why)) = NOT_NEEDED.iter().find(|(names, _)| names.contains(&name.as_str())) {
            conversion.report_not_needed(&given.option, why);
        } else {
            convert_unmapped_producer_property(conversion, &mut conf, name, given, &truststore, &keystore);
        }
    }
    set_confluent_cloud_credentials(conversion, &mut conf);
    conf
}

/// Returns the reason why librdkafka rejects a property's value, if it does. A value with a placeholder cannot be
/// checked yet.
fn librdkafka_refusal_reason(property: &str, value: &str) -> Option<String> {
    /// The SASL mechanisms that this build supports. librdkafka checks the name only when it creates a client.
    const MECHANISMS: [&str; 3] = ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"];
    if value.contains("${") {
        return None;
    }
    if property == "sasl.mechanism" && !MECHANISMS.contains(&value) {
        return Some(format!("expected one of {}", MECHANISMS.join(", ")));
    }
    let config = ClientConfig::from_iter([(property.to_owned(), value.to_owned())]);
    match config.create_native_config() {
        Ok(_) => None,
        Err(KafkaError::ClientConfig(_, reason, ..)) => Some(reason),
        Err(error) => Some(error.to_string()),
    }
}

fn ssl_store_type(producer: &[(String, ConnectorOption)], store: &str) -> String {
    let name = format!("ssl.{store}.type");
    let given = producer.iter().find(|(known, _)| *known == name);
    given.map_or("JKS".to_owned(), |(_, given)| given.value.to_ascii_uppercase())
}

fn convert_unmapped_producer_property(
    conversion: &mut ConversionState,
    conf: &mut YamlMapping,
    name: &str,
    given: &ConnectorOption,
    truststore: &str,
    keystore: &str,
) {
    let option = &given.option;
    match (name, truststore, keystore) {
        ("sasl.jaas.config", ..) => set_jaas_credentials(conversion, conf, given),
        ("ssl.truststore.location", "PEM", _) => {
            let file = conversion.value_in_pipeline_syntax(given);
            conversion.set_key_and_report_converted(conf, CONF, "ssl.ca.location", YamlNode::text(file), option);
        }
        ("ssl.keystore.location", _, "PKCS12") => {
            let file = conversion.value_in_pipeline_syntax(given);
            conversion.set_key_and_report_converted(conf, CONF, "ssl.keystore.location", YamlNode::text(file), option);
        }
        ("ssl.keystore.password", _, "PKCS12") => {
            let secret = conversion.secret_to_placeholder(given);
            conversion.set_key_and_report_converted(
                conf,
                CONF,
                "ssl.keystore.password",
                YamlNode::text(secret),
                option,
            );
        }
        ("ssl.truststore.type", "PEM", _) | ("ssl.keystore.type", _, "PKCS12") => {
            conversion.report_not_needed(option, "librdkafka needs no setting for this type of store file");
        }
        (name, ..) if name.starts_with("ssl.truststore.") => conversion.report_unsupported(
            option,
            "tailpost cannot read a Java trust store: export it as PEM with `keytool -exportcert -rfc`, and set \
             `ssl.ca.location` in `client_conf`",
        ),
        (name, ..) if name.starts_with("ssl.keystore.") || name == "ssl.key.password" => conversion.report_unsupported(
            option,
            "tailpost cannot read a Java key store: in `client_conf`, set `ssl.keystore.location` and \
             `ssl.keystore.password` for a PKCS#12 file, or `ssl.certificate.location` and `ssl.key.location` for \
             PEM files",
        ),
        ("ssl.cipher.suites", ..) => conversion.report_unsupported(
            option,
            "OpenSSL and Java name cipher suites differently: set the OpenSSL names in `client_conf`, or let the \
             client and broker choose",
        ),
        ("partitioner.class", ..) => conversion.report_unsupported(
            option,
            "tailpost partitions by key, like Java's default partitioner; to choose the partition yourself, store it \
             in a column and set `columns.partition`",
        ),
        ("interceptor.classes", ..) if split_comma_list(&given.value).all(is_tracing_interceptor) => conversion
            .report_behavior_difference(
                option,
                "tailpost creates no span for the producer: it passes the row's trace context on unchanged, in headers",
            ),
        ("interceptor.classes", ..) => conversion.report_unsupported(option, "tailpost cannot run Java code"),
        _ => conversion.report_unsupported(
            option,
            "no equivalent librdkafka property is known: look for one in librdkafka's CONFIGURATION.md, and set it \
             in `client_conf`",
        ),
    }
}

/// Extracts the SASL user and password from a JAAS configuration such as `... required username="u" password="p";`.
fn set_jaas_credentials(conversion: &mut ConversionState, conf: &mut YamlMapping, given: &ConnectorOption) {
    let quoted = |name: &str| {
        let (_, after) = given.value.split_once(&format!("{name}="))?;
        let (value, _) = after.strip_prefix(['"', '\''])?.split_once(['"', '\''])?;
        Some(value.to_owned())
    };
    let (Some(user), Some(password)) = (quoted("username"), quoted("password")) else {
        return conversion.report_unsupported(
            &given.option,
            "the JAAS configuration lacks a username or password: set librdkafka's properties for this SASL \
             mechanism in `client_conf`",
        );
    };
    let part = |end: &str, value: String| ConnectorOption {
        option: format!("{}.{end}", given.option),
        value,
    };
    let user = conversion.value_in_pipeline_syntax(&part("username", user));
    let password = conversion.secret_to_placeholder(&part("password", password));
    conversion.set_key_and_report_converted(conf, CONF, "sasl.username", YamlNode::text(user), &given.option);
    conf.set("sasl.password", YamlNode::text(password), &given.option);
}

/// Converts `kafka.api.key` and `kafka.api.secret` of Confluent's managed connectors into SASL settings.
fn set_confluent_cloud_credentials(conversion: &mut ConversionState, conf: &mut YamlMapping) {
    let key = conversion.take_option("kafka.api.key");
    let secret = conversion.take_option("kafka.api.secret");
    let (Some(key), Some(secret)) = (key, secret) else {
        return;
    };
    conf.set("security.protocol", YamlNode::text("SASL_SSL"), "");
    conf.set("sasl.mechanism", YamlNode::text("PLAIN"), "");
    let user = conversion.value_in_pipeline_syntax(&key);
    conversion.set_key_and_report_converted(conf, CONF, "sasl.username", YamlNode::text(user), &key.option);
    let password = conversion.secret_to_placeholder(&secret);
    conversion.set_key_and_report_converted(conf, CONF, "sasl.password", YamlNode::text(password), &secret.option);
}

/// Checks Debezium Server's sink type, which is not that of a queue.
fn report_debezium_server_sink_type(conversion: &mut ConversionState) {
    if let Some(given) = conversion.take_option("sink.type") {
        if given.value_eq_ignore_case("kafka") {
            conversion.report_converted(&given.option, "spec.sinks[].type");
        } else {
            conversion.report_unsupported(
                &given.option,
                "only a sink of type `kafka`, `nats-jetstream`, `rabbitmq`, `sqs`, `sns`, `pubsub` or `redis` can be converted",
            );
        }
    } else if conversion.platform == Platform::Server {
        conversion.report_unsupported(
            "debezium.sink.type",
            "the configuration names no sink type, so `kafka` is assumed",
        );
    }
    for (_, given) in conversion.settings.take_with_prefix("sink.kafka.") {
        conversion.report_not_needed(
            &given.option,
            "tailpost waits for the acknowledgement of every record, however long that takes",
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_property_value_that_librdkafka_refuses_gives_a_reason() {
        let refused = [
            ("sasl.mechanism", "AWS_MSK_IAM"),
            ("connections.max.idle.ms", "-1"),
            ("message.max.bytes", "2147483647"),
            ("request.timeout.ms", "1200000"),
            ("retry.backoff.ms", "0"),
            ("client.dns.lookup", "default"),
        ];
        for (property, value) in refused {
            let reason =
                librdkafka_refusal_reason(property, value).unwrap_or_else(|| panic!("{property}={value} is taken"));
            assert!(!reason.is_empty());
        }
        let taken = [
            ("sasl.mechanism", "SCRAM-SHA-512"),
            ("compression.type", "zstd"),
            ("message.max.bytes", "2097152"),
            ("sasl.password", "${SECRET}"),
            ("retry.backoff.ms", "${BACKOFF}"),
        ];
        for (property, value) in taken {
            assert_eq!(librdkafka_refusal_reason(property, value), None, "{property}={value}");
        }
    }
}
