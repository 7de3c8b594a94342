apiVersion: deltaforge/v1
kind: Pipeline
metadata: {name: theirs}
spec:
  source:
    type: postgres
    config:
      id: pg
      dsn: host=h
      slot: s
      publication: p
      outbox: {prefixes: [outbox]}
      start_position: {lsn: 16/B374D848}
      snapshot: {mode: never, chunk_size: 5}
      on_schema_drift: adapt
  processors:
    - type: outbox
    - type: filter
      tables: {include: [shop.*], exclude: ["*.tmp"]}
      ops: [create, update, delete, truncate, read]
      match: any
      fields:
        - {path: status, op: eq, value: active}
        - {path: level, op: in, value: [1, true, low]}
        - {path: level, op: gt, value: 1}
        - {path: rush, op: ne, value: false}
        - {path: note, op: exists}
  sinks: [{type: kafka, config: {id: k, brokers: "h:9092", encoding: json, send_timeout_secs: 5}}]
  sharding: {}
  connection_policy: {}
  batch: {max_events: 500}
  schema_sensing: {}
  journal: {}
  sink_batch_deadline_secs: 5
