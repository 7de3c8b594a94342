apiVersion: tailpost/v1
kind: Pipeline
metadata: {name: gtid}
spec:
  source:
    type: mysql
    config:
      id: m
      dsn: mysql://u@h
      tables: [shop.orders]
      outbox: {tables: ["shop.*_outbox"]}
      start: {gtid: "3e11fa47-71ca-11e1-9e33-c80aa9429562:1-5"}
      max_message_bytes: 1048576
      server_id: 5
  processors: [{type: outbox}]
  sinks: [{type: kafka, config: {id: k, brokers: "h:9092"}}]
