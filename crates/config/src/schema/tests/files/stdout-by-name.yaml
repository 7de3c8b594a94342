apiVersion: tailpost/v1
kind: Pipeline
metadata: {name: stdout-by-name}
spec:
  source:
    type: postgres
    config: {id: pg, dsn: host=h, slot: s, publication: p, outbox: {tables: [public.outbox]}}
  processors: [{type: outbox}]
  sinks: [{type: stdout, config: {id: x, envelope: debezium}}]
