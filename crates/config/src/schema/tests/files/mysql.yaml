apiVersion: tailpost/v1
kind: Pipeline
metadata: {name: mysql}
spec:
  source:
    type: mysql
    config:
      id: m
      dsn: mysql://u@h
      tables: [shop.orders]
      outbox: {tables: ["shop.*_outbox"]}
      start: latest
      max_message_bytes: 1048576
      server_id: 5
      galera_node: node1
  processors: [{type: outbox, raw_payload: false}]
  sinks: [{type: kafka, config: {id: k, brokers: "h:9092", exactly_once: false}}]
