apiVersion: tailpost/v1
kind: Pipeline
metadata: {name: mongodb}
spec:
  source:
    type: mongodb
    config:
      id: mongo
      dsn: "mongodb://u:p@a:27017,b/shop?replicaSet=rs"
      outbox: {tables: [outbox]}
      start: {cluster_time: "1767225600:1"}
      max_message_bytes: 4096
      documents_as: expanded
  processors: [{type: outbox, topic: t}]
  sinks: [{type: kafka, config: {id: k, brokers: "k:9092"}}]
