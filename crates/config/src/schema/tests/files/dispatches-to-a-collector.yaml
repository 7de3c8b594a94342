apiVersion: tailpost/v1
kind: Pipeline
metadata: {name: dispatches-to-a-collector}
spec:
  source:
    type: postgres
    config: {id: pg, dsn: host=h, slot: s, publication: p, outbox: {tables: [public.outbox]}}
  processors: [{type: outbox}]
  sinks: [{type: kafka, config: {id: k, brokers: "h:9092"}}]
  dispatches: {type: otlp, config: {endpoint: "http://127.0.0.1:4318"}}
