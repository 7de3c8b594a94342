apiVersion: tailpost/v1
kind: Pipeline
metadata: {name: file}
spec:
  source:
    type: mariadb
    config:
      id: m
      dsn: mysql://u@h
      tables: [shop.orders]
      outbox: {tables: ["shop.*_outbox"]}
      start: {file: binlog.000123, pos: 157}
      max_message_bytes: 1048576
      server_id: 5
      galera_node: node1
  processors: [{type: outbox}]
  sinks: [{type: kafka, config: {id: k, brokers: "h:9092"}}]
