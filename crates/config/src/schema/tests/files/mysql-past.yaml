apiVersion: tailpost/v1
kind: Pipeline
metadata: {name: past}
spec:
  source:
    type: mysql
    config:
      id: my
      dsn: "mysql://u@h/"
      outbox: {tables: [shop.outbox]}
      start: {backfill: {tables: [shop.outbox], where: "1 = 1", order_by: [created_at]}}
  processors: [{type: outbox, topic: t}]
  sinks: [{type: kafka, config: {id: k, brokers: "k:9092"}}]
