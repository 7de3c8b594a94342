# The pipeline of the MySQL micro benchmarks: an outbox table, with a topic template.
apiVersion: tailpost/v1
kind: Pipeline
metadata: {name: micro-mysql}
spec:
  source:
    type: mysql
    config: {id: my, dsn: "mysql://nobody@localhost/microbench", outbox: {tables: [microbench.outbox]}}
  processors: [{type: outbox, topic: "events.${aggregate_type}", raw_payload: true}]
  sinks: [{type: kafka, config: {id: k, brokers: "localhost:9092"}}]
