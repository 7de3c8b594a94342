apiVersion: tailpost/v1
kind: Pipeline
metadata: {name: mongodb-past}
spec:
  source:
    type: mongodb
    config:
      id: mongo
      dsn: "mongodb+srv://u@h.example/"
      outbox: {tables: [shop.outbox]}
      start: {backfill: {tables: [shop.outbox], where: '{"sent": false}', order_by: [created_at]}}
  processors: [{type: outbox, topic: t}]
  sinks: [{type: kafka, config: {id: k, brokers: "k:9092"}}]
