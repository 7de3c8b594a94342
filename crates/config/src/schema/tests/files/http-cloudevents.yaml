apiVersion: tailpost/v1
kind: Pipeline
metadata: {name: http-cloudevents}
spec:
  source:
    type: postgres
    config: {id: pg, dsn: host=h, slot: s, publication: p, outbox: {tables: [public.outbox]}}
  processors: [{type: outbox}]
  sinks: [{type: http, config: {id: h, url: "http://h/", envelope: {type: cloudevents, mode: binary, type_prefix: a, source: /b}}}]
