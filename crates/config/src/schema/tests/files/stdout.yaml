apiVersion: tailpost/v1
kind: Pipeline
metadata: {name: stdout}
spec:
  source:
    type: postgres
    config: {id: pg, dsn: host=h, slot: s, publication: p, outbox: {tables: [public.outbox]}}
  processors: [{type: outbox}]
  sinks: [{type: stdout, config: {id: x, required: true, topic: t, key: "${id}", envelope: {type: cloudevents, mode: structured, type_prefix: a, source: /b}}}]
