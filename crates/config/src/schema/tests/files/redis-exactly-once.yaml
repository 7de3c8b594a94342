apiVersion: tailpost/v1
kind: Pipeline
metadata: {name: once}
spec:
  source:
    type: mysql
    config: {id: my, dsn: "mysql://u@h/", outbox: {tables: [shop.outbox]}}
  processors: [{type: outbox}]
  sinks:
    - type: redis
      config: {id: s, url: "redis://h", max_age: 24h, exactly_once: true}
  dead_letter: {type: mysql, config: {dsn: "mysql://u@h/ops"}}
