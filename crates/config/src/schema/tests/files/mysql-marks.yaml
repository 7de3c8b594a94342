apiVersion: tailpost/v1
kind: Pipeline
metadata: {name: marks}
spec:
  source: {type: mysql, config: {id: my, dsn: "mysql://u@h/shop", outbox: {tables: [shop.outbox]}}}
  processors: [{type: outbox, topic: events}]
  sinks: [{type: kafka, config: {id: k, brokers: "k:9092"}}]
  marks:
    published: {status: SENT, sent_at: "${now}", done: true, tries: 0, last_error: null}
    dead_letter: {status: DEAD, last_error: "${error}"}
    max_pending_bytes: 1MiB
