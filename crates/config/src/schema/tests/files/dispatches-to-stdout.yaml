apiVersion: tailpost/v1
kind: Pipeline
metadata: {name: dispatches-to-stdout}
spec:
  source:
    type: postgres
    config: {id: pg, dsn: host=h, slot: s, publication: p, outbox: {tables: [public.outbox]}}
  processors: [{type: outbox}]
  sinks: [{type: kafka, config: {id: k, brokers: "h:9092"}}]
  audit: {path: audit/events.jsonl}
  dispatches: {type: stdout}
