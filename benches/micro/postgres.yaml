# The pipeline of the PostgreSQL micro benchmarks: messages and an outbox table, with a topic template.
apiVersion: tailpost/v1
kind: Pipeline
metadata: {name: micro-postgres}
spec:
  source:
    type: postgres
    config:
      id: pg
      dsn: postgres://nobody@localhost/shop
      publication: p
      slot: s
      outbox: {prefixes: [outbox], tables: [public.outbox]}
  processors: [{type: outbox, topic: "events.${aggregate_type}", raw_payload: true}]
  sinks: [{type: kafka, config: {id: k, brokers: "localhost:9092"}}]
