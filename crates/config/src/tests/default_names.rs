//! The defaults of `id`, `slot` and `publication`.

use super::*;

const SHORT: &str = "
apiVersion: tailpost/v1
kind: Pipeline
metadata: {name: order-events}
spec:
  source: {type: postgres, config: {dsn: '${POSTGRES_DSN}', outbox: {prefixes: [outbox]}}}
  processors: [{type: outbox}]
  replay: {keep: 1h}
  sinks:
    - {type: kafka, config: {brokers: 'k:9092'}}
    - {type: file, config: {path: a.jsonl}}
";

fn source_of_pipeline_named(name: &str) -> Box<PostgresSourceConfig> {
    match loaded(&SHORT.replace("order-events", name)).pipeline.source {
        SourceConfig::Postgres(source) => source,
        other => panic!("{other:?}"),
    }
}

#[test]
fn the_default_names_of_a_source_stay_the_same_in_every_version() {
    let source = source_of_pipeline_named("order-events");
    assert_eq!(source.id, "order-events");
    assert_eq!([source.slot, source.publication], ["tailpost_order_events_684dc626"; 2]);
}

#[test]
fn pipelines_with_similar_names_get_different_slots_that_fit_the_length_limit() {
    let long = ["a", "b"].map(|end| "x".repeat(62) + end);
    let mut seen = BTreeSet::new();
    for name in ["a-b", "a_b", "a.b", "a", "a-replay", "a_replay", &long[0], &long[1]] {
        let source = source_of_pipeline_named(name);
        for slot in [source.replay_slot_name(), source.slot] {
            assert!(slot.len() <= PostgresSourceConfig::MAX_SLOT, "{slot}");
            assert!(seen.insert(slot), "{name}");
        }
    }
}

#[test]
fn a_sink_is_named_after_its_type_and_a_second_sink_of_that_type_needs_an_id() {
    let pipeline = loaded(SHORT).pipeline;
    assert_eq!(Vec::from_iter(pipeline.sinks().map(SinkConfig::id)), ["kafka", "file"]);
    let refusal = violation(&format!("{SHORT}    - {{type: file, config: {{path: b.jsonl}}}}\n"));
    assert!(
        refusal.ends_with("also has the id `file`: give each sink its own id"),
        "{refusal}"
    );
}
