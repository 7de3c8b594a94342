//! The keys `auth` and `tls` of a Kafka sink.

use super::*;

const PASSWORD: &str = "auth: {type: scram-sha-256, username: u, password: p}";

fn sink_with_keys(keys: &[&str]) -> String {
    let keys = keys.join(", ");
    format!(
        "apiVersion: tailpost/v1\nkind: Pipeline\nmetadata: {{name: a}}\nspec:\n  source: {{type: postgres, config: {{dsn: \
         host=h, outbox: {{prefixes: [o]}}}}}}\n  processors: [{{type: outbox}}]\n  sinks: [{{type: kafka, config: \
         {{brokers: 'kafka://h:1', {keys}}}}}]\n"
    )
}

#[test]
fn auth_and_tls_give_the_properties_of_librdkafka() {
    const LOGIN: &str = "sasl.mechanism=SCRAM-SHA-256 sasl.username=u sasl.password=p";
    for (keys, expected) in [
        (&[PASSWORD][..], format!("security.protocol=SASL_SSL {LOGIN}")),
        (
            &[PASSWORD, "tls: false"],
            format!("security.protocol=SASL_PLAINTEXT {LOGIN}"),
        ),
        (&["tls: true"], "security.protocol=SSL".to_owned()),
        (&["tls: false"], String::new()),
        (
            &["tls: {ca: /a, cert: /c, key: /k}"],
            "security.protocol=SSL ssl.ca.location=/a ssl.certificate.location=/c ssl.key.location=/k".to_owned(),
        ),
    ] {
        let loaded = loaded(&sink_with_keys(keys));
        let properties = kafka(&loaded).client_properties();
        let properties = Vec::from_iter(properties.iter().map(|(name, value)| format!("{name}={value}")));
        assert_eq!(
            (properties.join(" "), kafka(&loaded).brokers.as_str()),
            (expected, "h:1")
        );
    }
}

#[test]
fn a_login_that_is_written_twice_or_with_the_words_of_kafka_is_refused_with_a_hint() {
    for (keys, expected) in [
        (
            &[PASSWORD, "client_conf: {sasl.username: v}"][..],
            "clashes with `sasl.username`",
        ),
        (
            &["tls: true", "client_conf: {security.protocol: PLAINTEXT}"],
            "clashes with `security.protocol`",
        ),
        (
            &["tls: {ca: /a}", "client_conf: {ssl.ca.location: /b}"],
            "clashes with `ssl.ca.location`",
        ),
        (&["sasl: {}"], "did you mean `auth`"),
        (&["ssl: true"], "did you mean `tls`"),
        (&["client_conf: {partitioner: random}"], "consistent_random"),
    ] {
        let found = violation(&sink_with_keys(keys));
        assert!(found.contains(expected), "{keys:?}: {found}");
    }
}
