use super::*;

const MARK: &str = "hunter2hunter2";

/// All that a person could see of a load, whichever way it went.
fn all_output(text: &str) -> String {
    let mut variables = environment();
    variables.insert("MARK".to_owned(), MARK.to_owned());
    variables.insert("POSTGRES_DSN".to_owned(), format!("postgres://u:{MARK}@h/d"));
    match load_with(text, &variables) {
        Ok(loaded) => {
            let notes: String = loaded.notes.iter().map(|note| format!("{note} {note:?}")).collect();
            format!("{loaded:?} {loaded:#?} {notes}")
        }
        Err(err) => format!("{err} {err:?}"),
    }
}

#[test]
fn secrets_never_appear_in_errors_or_debug_output() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("secret");
    std::fs::write(&file, MARK).unwrap();
    let from_file = format!("\"${{file:{}}}\"", file.display());
    let dsns = [
        format!("postgres://u:{MARK}@h/d"),
        format!("postgres://u:{MARK}@h/d?sslmode=no&foo=bar"),
        format!("host=h password={MARK} port=x"),
        format!("host=h password=a {MARK}=b"),
        format!("host=h passwort={MARK}"),
        format!("postgres://u:a/{MARK}@h"),
        format!("postgres://u:%{MARK}@h"),
        format!("[{MARK}]"),
        format!("{{postgres://u:{MARK}@h: 1}}"),
        MARK.to_owned(),
    ];
    let mut texts: Vec<String> = dsns.iter().map(|dsn| with("${POSTGRES_DSN}", dsn)).collect();
    texts.push(with("tenant: acme", &format!("labels: {{db_password: [{MARK}]}}")));
    texts.push(with("dsn: ${POSTGRES_DSN}", &format!("postgres://u:{MARK}@h: x")));
    texts.push(with("slot: orders_slot", &format!("slot: postgres://u:{MARK}@h/d")));
    texts.push(with("slot: orders_slot", &format!("slot: host=h password={MARK}")));
    for conf in [
        "sasl.password",
        "ssl.key.password",
        "linger.ms",
        "acks",
        "max.in.flight",
    ] {
        for value in [
            MARK,
            "${MARK}",
            &from_file,
            &format!("[{MARK}]"),
            &format!("{{{MARK}: 1}}"),
        ] {
            texts.push(sink_with(
                &format!("client_conf: {{\"{conf}\": {value}}}").replace("${MARK}", "\"${MARK}\""),
            ));
        }
    }
    // `max.in.flight` wants a number, so a literal there is a mistake that is shown, not a secret.
    texts.retain(|text| !text.contains(&format!("\"max.in.flight\": {MARK}")));
    for value in ["${MARK} !", from_file.trim_matches('"')] {
        for (from, to) in [
            ("slot: orders_slot", format!("slot: \"{value}-\"")),
            ("name: order-events", format!("name: \"{value} \"")),
            ("kind: Pipeline", format!("kind: \"{value}\"")),
            ("type: postgres", format!("type: \"{value}\"")),
            ("type: kafka", format!("type: \"{value}\"")),
            ("raw_payload: true", format!("raw_payload: \"{value}\"")),
            ("\"events.unrouted\"", format!("\"{value}/\"")),
            ("${KAFKA_BROKERS}", format!("\"{value}\"")),
            ("tables: [public.orders]", format!("tables: [\"{value}.b.c\"]")),
            ("prefixes: [outbox]", format!("prefixes: {value}")),
            (
                "\"events.fallback\"",
                format!("\"${{env:MARK}} {}\"", value.replace("${MARK}", "")),
            ),
        ] {
            texts.push(with(from, &to));
        }
        for key in [
            "create",
            "max_message_bytes",
            "start",
            "server_id",
            "start: {lsn",
            "unknown",
        ] {
            let close = if key.contains('{') { "}" } else { "" };
            texts.push(source_with(&format!("{key}: \"{value}\"{close}")));
        }
        for delivery in [
            "max_in_flight_events",
            "max_in_flight_bytes",
            "drain_timeout",
            "stall_timeout",
        ] {
            texts.push(spec_with(&format!("delivery: {{{delivery}: \"{value}\"}}")));
        }
    }
    texts.push(ours());
    for text in texts {
        let output = all_output(&text);
        assert!(!output.contains(MARK), "{output}\n{text}");
    }
}

#[test]
fn misplaced_http_credentials_never_appear_in_error_messages() {
    let registry = |keys: &str| {
        let validate = format!("    - {{type: validate, schemas: {{registry: {{{keys}}}}}}}\n");
        with("  processors:\n", &format!("  processors:\n{validate}"))
    };
    let webhook = |keys: &str| {
        let notify = format!("notify: {{webhook: 'http://h/', {keys}}}");
        spec_with(&format!(
            "dead_letter: {{type: kafka, config: {{topic: dead}}, {notify}}}"
        ))
    };
    let cases = [
        (registry(&format!("url: 'u:{MARK}@h'")), "registry.url: expected"),
        (registry("url: '${MARK}'"), "registry.url: expected"),
        (
            registry(&format!("url: 'http://h', auth: 'Bearer {MARK}'")),
            "auth: expected",
        ),
        (
            registry("url: 'http://h', auth: {type: basic, username: 'u:${MARK}', password: p}"),
            "username: expected",
        ),
        (
            webhook(&format!("headers: 'Authorization: {MARK}'")),
            "headers: expected",
        ),
    ];
    for (text, violation) in cases {
        let output = all_output(&text);
        assert!(output.contains(violation) && !output.contains(MARK), "{output}\n{text}");
    }
}

#[test]
fn a_config_error_hides_a_number_whose_setting_name_suggests_a_secret() {
    for line in ["labels: {db_password: 271828}", "annotations: {api_token: 271828}"] {
        let text = with("tenant: acme", line);
        assert!(
            violation(&text).ends_with("expected text, found a number; quote it"),
            "{}",
            violation(&text)
        );
    }
}

fn load_without_secrets(text: &str) -> Result<LoadedPipeline, ConfigError> {
    load_text(
        Path::new("orders.yaml"),
        text,
        &crate::environment::OptionalSecrets(variables(&[])),
    )
}

#[test]
fn validating_without_secrets_reports_each_missing_value_as_not_checked_instead_of_failing() {
    let dsns = [
        "postgres://${USER}:${file:/no/such/file}@${HOST}:${PORT}/${DB}?sslmode=${MODE}",
        "host=db user=app sslmode=verify-full sslrootcert=/no/ca.crt sslcert=/no/a.crt sslkey=/no/a.key",
    ];
    let sinks = [
        "kafka, config: {brokers: '${H}:${P}', auth: {type: aws-iam, region: '${R}'}, client_conf: {security.protocol: '${S}'}}",
        "kafka, config: {brokers: '${B}', exactly_once: '${E}', client_conf: {max.in.flight: '${N}'}}",
        "http, config: {url: '${env:URL}/${id}', signature: {secrets: ['${S}']}, connect_timeout: '${T}'}",
        "http, config: {url: 'https://${env:H}:${env:P}/', concurrency: '${N}', method: '${M}', headers: {x: '${X}'}}",
        "nats, config: {url: '${URL}', token: '${T}', tls: {ca: '${CA}'}}",
        "redis, config: {url: 'redis://:${P}@cache/${N}'}",
        "sns, config: {account: '${A}', endpoint: '${E}', topic: '${env:T}'}",
    ];
    let with_dsns = dsns.map(|dsn| ours().replace("${POSTGRES_DSN}", dsn));
    let with_sinks = sinks.map(|sink| format!("{}    - {{type: {sink}}}\n", ours()));
    for text in with_dsns.iter().chain(&with_sinks) {
        let notes = load_without_secrets(text)
            .unwrap_or_else(|error| panic!("{error}\n{text}"))
            .notes;
        assert!(
            notes.len() >= 2 && notes.iter().all(|note| note.message.line().starts_with("not checked")),
            "{notes:?}"
        );
    }
}

#[test]
fn validating_without_secrets_still_reports_all_other_config_errors() {
    for (text, expected) in [
        (
            ours().replace("events.fallback", "${env:STAGE} events"),
            "expected a topic name",
        ),
        (
            ours().replace("raw_payload: true", "on_update: halt"),
            "the source has no `outbox.tables`",
        ),
        (
            ours().replace("${POSTGRES_DSN}", "${POSTGRES DSN}"),
            "expected `${NAME}`",
        ),
    ] {
        let error = load_without_secrets(&text).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn validating_without_secrets_reports_a_slot_conflict_only_for_the_same_dsn_variable() {
    let conflicts = |variable| {
        let second = ours()
            .replace("order-events", "other")
            .replace("POSTGRES_DSN", variable);
        find_conflicts(&[ours(), second].map(|text| load_without_secrets(&text).unwrap())).len()
    };
    assert_eq!([conflicts("POSTGRES_DSN"), conflicts("OTHER_DSN")], [1, 0]);
}
