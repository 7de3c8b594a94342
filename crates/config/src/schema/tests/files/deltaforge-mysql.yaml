apiVersion: deltaforge/v1
kind: Pipeline
metadata: {name: theirs}
spec:
  source:
    type: mysql
    config:
      id: m
      dsn: mysql://u@h
      outbox: {tables: [outbox]}
      start_position: latest
      snapshot: never
      on_schema_drift: adapt
  processors: [{type: outbox}]
  sinks: [{type: kafka, config: {id: k, brokers: "h:9092"}}]
