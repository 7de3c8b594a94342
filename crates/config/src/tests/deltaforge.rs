use super::*;
use crate::pipeline::PostgresStart;

/// The example as a DeltaForge file, with one text replaced.
fn theirs(from: &str, to: &str) -> String {
    assert!(EXAMPLE.contains(from), "{from}");
    EXAMPLE.replacen(from, to, 1)
}

fn their_source(line: &str) -> String {
    theirs("      id: pg1\n", &format!("      id: pg1\n      {line}\n"))
}

fn their_sink(line: &str) -> String {
    theirs("        id: k1\n", &format!("        id: k1\n        {line}\n"))
}

#[test]
fn deltaforge_keys_without_effect_are_accepted_with_one_warning_each() {
    for name in ["sharding", "connection_policy", "batch", "schema_sensing", "secrets"] {
        let line = format!("  {name}: {{mode: all, deep: [1, {{x: y}}]}}\n");
        let text = theirs("spec:\n", &format!("spec:\n{line}"));
        assert_eq!(
            notes(&text),
            [format!("7:3: spec.{name}: accepted, but has no effect in tailpost")]
        );
        let ours = text.replace("deltaforge/v1", "tailpost/v1");
        assert!(violation(&ours).contains("unknown key"), "{name}");
    }
    let text = theirs("spec:\n", "spec:\n  sink_batch_deadline_secs: 5\n");
    assert_eq!(
        notes(&text),
        ["7:3: spec.sink_batch_deadline_secs: accepted, but has no effect in tailpost"]
    );
    assert_eq!(
        notes(&their_sink("send_timeout_secs: 5")),
        ["26:9: spec.sinks[0].config.send_timeout_secs: accepted, but has no effect in tailpost"]
    );
    for line in [
        "snapshot: {mode: never, chunk_size: 5}",
        "snapshot: never",
        "snapshot: {}",
        "on_schema_drift: adapt",
    ] {
        let key = line.split(':').next().unwrap();
        assert_eq!(
            notes(&their_source(line)),
            [format!(
                "11:7: spec.source.config.{key}: accepted, but has no effect in tailpost"
            )]
        );
        assert!(!violations(&source_with(line)).is_empty(), "{line}");
    }
    assert_eq!(notes(&their_sink("encoding: json")), Vec::<String>::new());
}

#[test]
fn unsupported_deltaforge_options_are_refused_by_name() {
    for (text, expected) in [
        (
            their_source("snapshot: initial"),
            "11:17: spec.source.config.snapshot: a snapshot of the tables' rows is not supported",
        ),
        (
            their_source("snapshot: {mode: initial}"),
            "11:24: spec.source.config.snapshot.mode: a snapshot of the tables' rows is not supported",
        ),
        (
            their_source("snapshot: {mode: always}"),
            "a snapshot of the tables' rows is not supported",
        ),
        (their_source("snapshot: {mode: sometimes}"), "expected `never`"),
        (
            their_source("on_schema_drift: halt"),
            "`on_schema_drift: halt` is not supported",
        ),
        (theirs("type: kafka", "type: nats"), "sink type `nats` is not supported"),
        (
            theirs("- type: outbox", "- type: flatten"),
            "processor type `flatten` is not supported",
        ),
    ] {
        let line = violation(&text);
        assert!(line.contains(expected), "{line}");
    }
}

#[test]
fn start_position_is_an_alias_of_start_only_in_deltaforge_files() {
    assert_eq!(
        postgres(&loaded(&their_source("start_position: latest"))).start,
        PostgresStart::Latest
    );
    assert!(matches!(
        postgres(&loaded(&their_source("start_position: {lsn: 0/10}"))).start,
        PostgresStart::Lsn(_)
    ));
    assert!(violation(&source_with("start_position: latest")).contains("unknown key"));
    assert!(
        violation(&their_source("start: latest\n      start_position: latest")).contains("set only one of the two")
    );
}

#[test]
fn an_empty_tables_list_in_a_deltaforge_file_selects_all_tables() {
    let loaded = loaded(&theirs("[public.orders]", "[]"));
    assert!(postgres(&loaded).tables[0].matches("any", "table"));
    assert_eq!(loaded.notes.len(), 1);
    assert!(
        postgres(&super::loaded(&theirs("      tables: [public.orders]\n", "")))
            .tables
            .is_empty()
    );
    assert!(
        postgres(&super::loaded(&with("[public.orders]", "[]")))
            .tables
            .is_empty()
    );
}

#[test]
fn an_upper_case_placeholder_in_a_deltaforge_file_expands_if_its_variable_is_set() {
    let mut variables = environment();
    variables.insert("REGION".to_owned(), "eu".to_owned());
    let loaded = load_with(&theirs("${aggregate_type}", "${REGION}.${UNSET}.${Mixed}"), &variables).unwrap();
    assert_eq!(topic(&loaded), "eu.${UNSET}.${Mixed}.${event_type}");
    let notes: Vec<_> = loaded.notes.iter().map(ConfigNote::to_string).collect();
    assert_eq!(
        notes,
        [
            "orders.yaml:19:7: spec.processors[0].topic: `${REGION}` is taken from the environment; write `${env:REGION}`"
        ]
    );
}

#[test]
fn a_wrong_deltaforge_api_version_causes_no_extra_errors_about_unknown_keys() {
    let text = theirs("spec:\n", "spec:\n  batch: {}\n").replace("deltaforge/v1", "deltaforge/v2");
    assert!(violation(&text).contains("did you mean `deltaforge/v1`?"));
}

#[test]
fn a_postgres_outbox_pattern_wider_than_the_tables_list_gives_a_warning() {
    let notes = notes(&theirs("prefixes: [outbox]", "tables: ['*.orders']"));
    assert!(
        matches!(&notes[..], [note] if note.contains("reads all tables that `*.orders` matches")),
        "{notes:?}"
    );
}

#[test]
fn a_deltaforge_file_gets_the_lines_that_keep_its_partitions_and_its_header_until_it_has_them() {
    const HEADER: &str = "fixed_headers: {df-source-kind: outbox}";
    const PARTITIONER: &str = "client_conf: {partitioner: consistent_random}";
    let with_header = theirs("raw_payload: true", HEADER);
    for (text, lines) in [
        (EXAMPLE.to_owned(), &[HEADER, PARTITIONER][..]),
        (
            their_sink("client_conf: {compression.type: lz4}"),
            &[HEADER, PARTITIONER],
        ),
        (their_sink("client_conf: {partitioner: murmur2_random}"), &[HEADER]),
        (format!("{with_header}        {PARTITIONER}\n"), &[]),
        (ours(), &[]),
    ] {
        let notes = load_text(Path::new("orders.yaml"), &text, &environment())
            .unwrap()
            .notes;
        assert_eq!(notes.len(), lines.len(), "{notes:?}");
        for (note, line) in notes.iter().zip(lines) {
            assert!(note.message.line().contains(line), "{note}");
        }
    }
}

#[test]
fn references_to_variables_and_files_give_the_secrets() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), "p@:/' ${x}\n").unwrap();
    let in_file = format!(
        "{{provider: file, location: '{}', purpose: login}}",
        file.path().display()
    );
    let credentials =
        format!("credentials: {{username: {{provider: env, location: HOOK_TOKEN}}, password: {in_file}}}");
    for dsn in [
        "postgres://db/shop?application_name=a@b",
        "postgres://old@db/shop",
        "host=db dbname=shop",
    ] {
        let loaded = loaded(&their_source(&credentials).replace("${POSTGRES_DSN}", dsn));
        let dsn = &postgres(&loaded).dsn.config;
        assert_eq!(
            (dsn.get_user(), dsn.get_password(), dsn.get_dbname()),
            (Some("token"), Some(&b"p@:/' ${x}"[..]), Some("shop"))
        );
    }
    let whole = |reference: &str| theirs("dsn: ${POSTGRES_DSN}", &format!("dsn_secret: {reference}"));
    let of_variable = loaded(&whole("{provider: env, location: POSTGRES_DSN}"));
    assert_eq!(postgres(&of_variable).dsn.config.get_user(), Some("app"));
    let refusal = violation(&whole("{provider: vault, location: secret/pg, selector: dsn}"));
    assert!(
        refusal.contains("config.dsn_secret: ") && refusal.contains("`${file:/path}`"),
        "{refusal}"
    );

    let references = format!("secret_refs: {{sasl.password: {in_file}}}");
    let sink = loaded(&their_sink(&references));
    assert!(
        kafka(&sink)
            .client_properties()
            .contains(&("sasl.password", "p@:/' ${x}"))
    );
    assert!(violation(&sink_with(&references)).contains("unknown key"));
}

#[test]
fn the_journal_points_to_dead_letters() {
    let noted = notes(&theirs("spec:\n", "spec:\n  journal: {enabled: true}\n"));
    assert!(noted[0].contains("set `spec.dead_letter`"), "{noted:?}");
}
