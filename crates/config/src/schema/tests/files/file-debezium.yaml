apiVersion: tailpost/v1
kind: Pipeline
metadata: {name: file-debezium}
spec:
  source:
    type: postgres
    config: {id: pg, dsn: host=h, slot: s, publication: p, outbox: {tables: [public.outbox]}}
  processors: [{type: outbox}]
  sinks: [{type: file, config: {path: events.jsonl, id: x, envelope: {type: debezium, schema: omit}}}]
