apiVersion: tailpost/v1
kind: Pipeline
metadata: {name: http-by-name}
spec:
  source:
    type: postgres
    config: {id: pg, dsn: host=h, slot: s, publication: p, outbox: {tables: [public.outbox]}}
  processors: [{type: outbox}]
  sinks: [{type: http, config: {url: "http://h/", id: x, envelope: debezium}}]
